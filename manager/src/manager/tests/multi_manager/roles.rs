//! Calls every RPC with the token of every role, inside and outside the user's stacks, and after a revocation.

use super::TestCluster;
use crate::{
    access::peek_message,
    testing::{TEST_TIMEOUT, wait_for},
};
use http_body_util::{BodyExt as _, Full};
use prost_reflect::{DescriptorPool, DynamicMessage, prost::Message as _};
use serde_json::{Value, json};
use shoal_api::{
    access::{Access, Route, TABLE},
    convert::error_details,
    identity::{UserToken, joining_config},
    v1::{self, ErrorCode, audit_client::AuditClient, users_client::UsersClient},
};
use shoal_core::model::{
    HttpRoute, Labels, Mode, Mount, MountSource, NetworkSpec, PROJECT_REPOSITORY, PayloadKind, PayloadSpec,
    STACK_LABEL, ServiceSpec, StackNetwork, StackPayload, StackSpec, UserRights, UserRole,
};
use std::sync::LazyLock;
use tokio::time::timeout;
use tonic::{Status, body::Body, transport::Channel};
use tower::ServiceExt as _;

const SECRET: &str = "hunter2";
const WATCH: &str = "/shoal.v1.Watch/Watch";

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| DescriptorPool::decode(v1::DESCRIPTORS).unwrap());

/// A user's connection to a follower.
struct TokenClient {
    channel: Channel,
    token: String,
}

impl TokenClient {
    async fn create(cluster: &TestCluster, role: UserRole, lifetime_seconds: u64) -> Self {
        let mut users = UsersClient::new(cluster.channel(0).await);
        let user = role.name().to_owned();
        let only = |is_set: bool, text: &str| Vec::from_iter(is_set.then(|| text.to_owned()));
        let stacks = only(role != UserRole::Admin, "sh*");
        let hosts = only(role == UserRole::Operator, "shop.test");
        let rights = Some(
            UserRights {
                role,
                stacks,
                hosts,
                ..Default::default()
            }
            .into(),
        );
        users
            .set_user(v1::SetUserRequest {
                name: user.clone(),
                rights,
                ..Default::default()
            })
            .await
            .unwrap();
        let token = users
            .create_token(v1::CreateTokenRequest {
                user,
                lifetime_seconds,
            })
            .await
            .unwrap()
            .into_inner()
            .token;
        Self::connect(cluster, token).await
    }

    async fn connect(cluster: &TestCluster, token: String) -> Self {
        let (tls, name) = joining_config(UserToken::parse(&token).unwrap().0.root_digest()).unwrap();
        let channel = cluster.managers[cluster.follower().await]
            .connect(tls, name)
            .await
            .unwrap();
        Self { channel, token }
    }

    async fn open(&self, path: &str, request: Value) -> Result<Body, ErrorCode> {
        let (service, method) = path[1..].split_once('/').unwrap();
        let method = POOL
            .get_service_by_name(service)
            .unwrap()
            .methods()
            .find(|it| it.name() == method)
            .unwrap();
        let message = DynamicMessage::deserialize(method.input(), request)
            .expect(path)
            .encode_to_vec();
        let frame = [
            &[0],
            &u32::try_from(message.len()).unwrap().to_be_bytes()[..],
            &message,
        ]
        .concat();
        let request = http::Request::post(path)
            .header("content-type", "application/grpc")
            .header("authorization", format!("Bearer {}", self.token));
        let response = self
            .channel
            .clone()
            .oneshot(
                request
                    .body(Body::new(Full::<bytes::Bytes>::from(frame)))
                    .unwrap(),
            )
            .await
            .unwrap();
        match Status::from_header_map(response.headers()) {
            Some(error) => Err(error_details(&error).code()),
            None => Ok(response.into_body()),
        }
    }

    /// Returns the encoded responses as text.
    async fn call(&self, path: &str, request: Value) -> Result<String, ErrorCode> {
        let mut body = self.open(path, request).await?;
        let bytes = match path {
            WATCH => peek_message(&mut body).await,
            _ => timeout(TEST_TIMEOUT, body.collect())
                .await
                .expect(path)
                .unwrap()
                .to_bytes(),
        };
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn stack_json(name: &str) -> Value {
    let mut web = ServiceSpec {
        name: "web".to_owned(),
        mode: Mode::Replicated { replicas: 1 },
        ..Default::default()
    };
    web.labels.insert(STACK_LABEL.to_owned(), name.to_owned());
    web.routing.routes.push(HttpRoute {
        host: format!("{name}.test"),
        port: 80,
        ..Default::default()
    });
    let container = &mut web.task.container;
    container.image = "a".to_owned();
    container.env.insert("PASSWORD".to_owned(), SECRET.to_owned());
    container.mounts.push(Mount {
        source: MountSource::volume(Some(format!("{name}_web")), false),
        target: "/data".to_owned(),
        read_only: false,
    });
    let spec = PayloadSpec {
        kind: PayloadKind::Config,
        name: String::new(),
        labels: Labels::new(),
        template: false,
    };
    let stack = StackSpec {
        name: name.to_owned(),
        services: [("web".to_owned(), web)].into(),
        networks: [("web".to_owned(), StackNetwork::Own(NetworkSpec::default()))].into(),
        configs: [(
            "web".to_owned(),
            StackPayload::Own {
                spec,
                content: Some(SECRET.as_bytes().to_vec().into()),
            },
        )]
        .into(),
        ..Default::default()
    };
    let descriptor = POOL.get_message_by_name("shoal.v1.StackSpec").unwrap();
    json!(DynamicMessage::decode(descriptor, &*v1::StackSpec::from(stack).encode_to_vec()).unwrap())
}

/// Deploys a stack, and returns the ID of its task.
async fn deploy(cluster: &TestCluster, admin: &TokenClient, name: &str) -> String {
    admin
        .call("/shoal.v1.Control/DeployStack", json!({"spec": stack_json(name)}))
        .await
        .unwrap();
    wait_for("a task", async || {
        let view = cluster.managers[0].manager.handle().read_index().await.ok()?;
        Some(
            view.tasks_of_service(&view.service_by_name(&format!("{name}_web"))?.id)
                .next()?
                .id
                .to_string(),
        )
    })
    .await
}

/// Returns a request about a stack, whose service, network, config and volume are all named `<stack>_web`.
fn request(path: &str, stack: &str, task: &str) -> Value {
    let name = format!("{stack}_web");
    let kind = "PAYLOAD_KIND_CONFIG";
    let spec = stack_json(stack);
    let files = format!("{PROJECT_REPOSITORY}:0-{stack}");
    let labelled = |spec: &Value| {
        let mut spec = spec.clone();
        (spec["name"], spec["labels"]) = (json!(name), json!({STACK_LABEL: stack}));
        spec
    };
    match path.rsplit('/').next().unwrap() {
        "Explain" | "Rebalance" | "GetService" | "RemoveService" | "RollbackService" | "ServiceHistory"
        | "RunService" | "ServiceWhy" | "PauseUpdate" | "Promote" | "GetNetwork" | "RemoveNetwork" => {
            json!({"reference": name})
        }
        "GetStack" | "StackHistory" | "RemoveStack" | "SetMaintenance" => json!({"reference": stack}),
        "TakeDown" | "CheckProject" => json!({"stack": stack}),
        "RollbackStack" => json!({"reference": stack, "plan": true}),
        "GetPayload" | "UpdatePayload" | "RemovePayload" => json!({"reference": name, "kind": kind}),
        "Stream" | "GetUsage" | "GetTimeline" => json!({"service": name}),
        "GetUsageHistory" => json!({"stack": stack, "seconds": 60}),
        "ChangeJob" => json!({"reference": name, "action": "JOB_ACTION_RUN"}),
        "ScaleServices" => json!({"scales": [{"reference": name, "replicas": 1}]}),
        "ChangeServices" => json!({"references": [name], "action": "SERVICE_ACTION_START"}),
        "CreateService" => json!({"spec": labelled(&spec["services"]["web"])}),
        "UpdateService" => json!({"reference": name, "spec": labelled(&spec["services"]["web"])}),
        "CreateNetwork" => json!({"spec": labelled(&spec["networks"]["web"]["own"])}),
        "CreatePayload" => json!({"spec": labelled(&json!({"kind": kind})), "content": "eA=="}),
        "DeployStack" => json!({"spec": spec}),
        "GetTask" => json!({"reference": task}),
        "Run" => {
            json!({"start": {"task": task, "options": {"command": ["login", SECRET], "env": {"A": SECRET}}}})
        }
        "Attach" => json!({"attach": {"task": task}}),
        "ForwardPort" => json!({"task": task, "port": 80}),
        "BackUpVolumes" => json!({"names": [name]}),
        "ImageBuild" => {
            json!({"options": {"stack": "shop", "references": [shoal_core::model::built_image(stack, "web")]}})
        }
        "UndeleteVolumes" => json!({"references": [name]}),
        "ListBackups" => json!({"volume": name}),
        "ProjectVolumeInspect" => json!({"name": name}),
        "ImageImport" => json!({"options": {"reference": files}}),
        "ImageResolve" => json!({"reference": files}),
        // The rest name no stack.
        "ProjectFilesFetch" => json!({"image": format!("{PROJECT_REPOSITORY}:0")}),
        "GetNode" | "ResolveImage" => json!({"reference": "self"}),
        "ListPayloads" => json!({"kind": kind}),
        "Watch" => {
            json!({"snapshot": true, "kinds": Vec::from_iter((1..100).filter(|it| v1::Kind::try_from(*it).is_ok()))})
        }
        "Events" => json!({"since": 0, "until": crate::driver::wall_now().0}),
        "ListServices" | "ListStacks" | "ListNetworks" | "ListTasks" | "ListNodes" | "ListRoutes"
        | "AwaitChange" | "AwaitOperation" | "ListQuotas" | "ListProblems" | "ListVerdicts"
        | "ListVolumes" | "Version" | "ListDeletedVolumes" | "WhoAmI" | "CreateLoginCode" | "Logout"
        | "Tunnel" => {
            json!({})
        }
        other => panic!("add a request for {other}"),
    }
}

fn guarded() -> impl Iterator<Item = &'static (&'static str, &'static [Access], Route)> {
    TABLE
        .iter()
        .filter(|(_, allow, _)| !allow.contains(&Access::Anyone))
}

async fn check_removal(cluster: &TestCluster, admin: &TokenClient, user: TokenClient, role: UserRole) {
    let stream = user.open(WATCH, json!({})).await.unwrap();
    admin
        .call("/shoal.v1.Users/RemoveUser", json!({"name": role.name()}))
        .await
        .unwrap();
    timeout(TEST_TIMEOUT, stream.collect())
        .await
        .unwrap()
        .unwrap_err();
    let user = TokenClient::connect(cluster, user.token).await;
    for (path, ..) in guarded() {
        assert_eq!(
            user.call(path, json!({})).await,
            Err(ErrorCode::Unauthenticated),
            "{path}"
        );
    }
}

#[tokio::test]
async fn every_rpc_is_limited_to_the_role_and_its_stacks() {
    let cluster = TestCluster::start(2).await;
    let admin = TokenClient::create(&cluster, UserRole::Admin, 3600).await;
    let foreign = deploy(&cluster, &admin, "banking").await;
    for (role, access) in [
        (UserRole::Viewer, Access::Viewer),
        (UserRole::Operator, Access::Operator),
    ] {
        let user = TokenClient::create(&cluster, role, 3600).await;
        for (path, allow, _) in guarded() {
            if !allow.contains(&Access::Viewer) && !allow.contains(&access) {
                assert_eq!(
                    user.call(path, json!({})).await,
                    Err(ErrorCode::Forbidden),
                    "{role:?} {path}"
                );
                continue;
            }
            let inside = request(path, "shop", &deploy(&cluster, &admin, "shop").await);
            match user.call(path, inside.clone()).await {
                Ok(text) => {
                    assert!(
                        !text.contains("banking") && !text.contains(&foreign),
                        "{role:?} {path}: {text}"
                    );
                    assert!(
                        role == UserRole::Operator || !text.contains(SECRET),
                        "{path}: {text}"
                    );
                }
                // There is no worker or backup store, for example.
                Err(code) => assert_eq!(admin.call(path, inside).await, Err(code), "{role:?} {path}"),
            }
            let outside = request(path, "banking", &foreign);
            if ["banking", &foreign]
                .iter()
                .any(|name| outside.to_string().contains(name))
            {
                let result = user.call(path, outside).await;
                assert!(
                    matches!(result, Err(ErrorCode::Forbidden | ErrorCode::NotFound)),
                    "{role:?} {path}: {result:?}"
                );
            }
        }
        check_removal(&cluster, &admin, user, role).await;
    }
    let log = admin.call("/shoal.v1.Audit/List", json!({})).await.unwrap();
    assert!(
        log.contains("Exec/Run")
            && log.contains("further refusals")
            && !log.contains(SECRET)
            && !log.contains("SHOAL-USER")
    );
    cluster.stop().await;
}

#[tokio::test]
async fn streams_end_when_the_token_expires_or_the_rights_change() {
    let cluster = TestCluster::start(2).await;
    let admin = TokenClient::create(&cluster, UserRole::Admin, 3600).await;
    let viewer = TokenClient::create(&cluster, UserRole::Viewer, 5).await;
    let streams = [
        viewer.open(WATCH, json!({})).await,
        admin.open(WATCH, json!({})).await,
    ];
    let version = cluster.managers[0]
        .manager
        .handle()
        .view()
        .user("admin")
        .unwrap()
        .meta
        .version
        .0;
    let rights = Some(
        UserRights {
            role: UserRole::Viewer,
            stacks: vec!["*".to_owned()],
            ..Default::default()
        }
        .into(),
    );
    let demotion = v1::SetUserRequest {
        name: "admin".to_owned(),
        rights,
        version: Some(version),
        ..Default::default()
    };
    UsersClient::new(cluster.channel(0).await)
        .set_user(demotion)
        .await
        .unwrap();
    for stream in streams {
        timeout(TEST_TIMEOUT, stream.unwrap().collect())
            .await
            .unwrap()
            .unwrap_err();
    }
    let expired = TokenClient::connect(&cluster, viewer.token).await;
    assert_eq!(
        expired.call(WATCH, json!({})).await,
        Err(ErrorCode::Unauthenticated)
    );
    cluster.stop().await;
}

#[tokio::test]
async fn a_record_outlives_the_manager_that_received_the_call() {
    let mut cluster = TestCluster::start(3).await;
    let operator = TokenClient::create(&cluster, UserRole::Operator, 3600).await;
    deploy(&cluster, &operator, "shop").await;
    let query = v1::AuditQuery {
        user: "operator".to_owned(),
        result: "ok".to_owned(),
        ..Default::default()
    };
    let leader = &cluster.managers[cluster.leader().await];
    let mut own_log = AuditClient::new(leader.client(&leader.credentials).await.unwrap());
    wait_for("the copy", async || {
        own_log
            .read(query.clone())
            .await
            .unwrap()
            .into_inner()
            .records
            .pop()
    })
    .await;
    let follower = cluster.follower().await;
    cluster.managers.remove(follower).stop().await;
    let log = AuditClient::new(cluster.channel(0).await)
        .list(query)
        .await
        .unwrap()
        .into_inner();
    let rows = Vec::from_iter(log.records.iter().map(|it| [&*it.call, &it.object, &it.details]));
    let details = "config shop_web (created), shop_web (created), network shop_web (created)";
    assert_eq!(rows, [["Control/DeployStack", "shop", details]]);
    cluster.stop().await;
}
