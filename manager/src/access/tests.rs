//! Calls every RPC with every role, anonymously, and with certificates that are foreign, expired, from
//! another cluster, or of a demoted or removed node.

use super::{AccessGuard, Peer};
use crate::driver::{DriverHandle, LeaderState};
use crate::testing::{TEST_TIMEOUT, TestManager, issue, now};
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use shoal_api::{
    access::{Access, TABLE},
    convert::error_details,
    identity::{Credentials, Identity, LEAF_LIFETIME, Principal, Root, joining_config},
    v1::ErrorCode,
};
use shoal_core::{
    model::{
        Availability, ClusterId, IdGen, Labels, Meta, Node, NodeId, NodeSpec, NodeState, NodeStatus, Role,
        Timestamp, WallTime,
    },
    request::Request as Write,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::{net::UnixStream, time::timeout};
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::{Channel, Endpoint, Server, Uri},
};

/// A codec that sends an empty message and decodes nothing. Sufficient to test authorization.
#[derive(Clone, Copy, Default)]
struct EmptyCodec;

impl Encoder for EmptyCodec {
    type Item = ();
    type Error = Status;

    fn encode(&mut self, (): (), _buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        Ok(())
    }
}

impl Decoder for EmptyCodec {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, _buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        Ok(Some(()))
    }
}

impl Codec for EmptyCodec {
    type Encode = ();
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

async fn call(channel: &Channel, path: &'static str) -> Result<(), Status> {
    let mut client = Grpc::new(channel.clone());
    client
        .ready()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let messages = tokio_stream::once(());
    let response = client.streaming(
        Request::new(messages),
        PathAndQuery::from_static(path),
        EmptyCodec,
    );
    timeout(TEST_TIMEOUT, response).await.expect(path)?;
    Ok(())
}

/// Returns whether the access guard denied the call.
fn is_denied(result: Result<(), Status>) -> bool {
    let Err(error) = result else { return false };
    let details = error_details(&error);
    assert!(
        !details.message.is_empty() && !details.request_id.is_empty(),
        "{error:?}"
    );
    matches!(details.code(), ErrorCode::Forbidden | ErrorCode::Unauthenticated)
}

async fn check(caller: &str, channel: &Channel, rights: &[Access]) {
    assert!(TABLE.len() > 40, "the table holds every RPC");
    for (path, allow, _) in TABLE {
        let expected = allow.contains(&Access::Anyone) || rights.iter().any(|right| allow.contains(right));
        let actual = !is_denied(call(channel, path).await);
        assert_eq!(actual, expected, "{caller} calls {path}, which is for {allow:?}");
    }
}

fn node_id(seed: u64) -> NodeId {
    NodeId::mint(&mut IdGen::from_number(seed))
}

/// Adds a worker to the store.
async fn add_worker(manager: &TestManager, id: &NodeId) {
    let node = Node {
        id: id.clone(),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Unknown,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: None,
        root_step: 0,
    };
    let write = Write::AddNode {
        node: Box::new(node),
        hostname: String::new(),
        address: String::new(),
    };
    manager
        .manager
        .handle()
        .propose_unattended(write, None)
        .await
        .unwrap();
}

async fn start(state: &Path) -> (TestManager, Root) {
    let manager = TestManager::bootstrap(state).await;
    let root = manager.root(state);
    (manager, root)
}

#[tokio::test]
async fn authorizes_every_rpc_by_role() {
    let state = tempfile::tempdir().unwrap();
    let (manager, root) = start(state.path()).await;
    let worker = node_id(1);
    let demoted = node_id(2);
    add_worker(&manager, &worker).await;
    add_worker(&manager, &demoted).await;
    let removed = node_id(4);
    add_worker(&manager, &removed).await;
    let removal = Write::RemoveNode {
        reference: removed.to_string(),
        force: true,
    };
    manager
        .manager
        .handle()
        .propose_unattended(removal, None)
        .await
        .unwrap();
    let cluster = || manager.cluster.clone();
    let other_cluster = ClusterId::mint(&mut IdGen::from_number(3));
    const WORKER: &[Access] = &[Access::Worker, Access::Owner];
    const MANAGER: &[Access] = &[Access::Worker, Access::Owner, Access::Manager];
    for (caller, identity, rights) in [
        (
            "a worker",
            Identity::node(cluster(), worker.clone(), Role::Worker),
            WORKER,
        ),
        (
            "a manager",
            Identity::node(cluster(), manager.node.clone(), Role::Manager),
            MANAGER,
        ),
        (
            "an administrator",
            Identity::admin(cluster(), "ann"),
            &[Access::Admin],
        ),
        // In the next two cases the certificate and the store disagree on the role. The lesser role applies.
        (
            "a demoted manager",
            Identity::node(cluster(), demoted, Role::Manager),
            WORKER,
        ),
        (
            "a promoted worker",
            Identity::node(cluster(), manager.node.clone(), Role::Worker),
            WORKER,
        ),
        (
            "a removed node",
            Identity::node(cluster(), removed, Role::Manager),
            &[],
        ),
        (
            "another cluster's node",
            Identity::node(other_cluster.clone(), worker, Role::Manager),
            &[],
        ),
        (
            "another cluster's administrator",
            Identity::admin(other_cluster, "eve"),
            &[],
        ),
    ] {
        // Backdate the certificate to before the node's last change. A newer manager certificate would be
        // allowed to send Raft messages, since it could stem from a promotion that is not known here yet.
        let credentials = issue(&root, &identity, WallTime(now().0 - 60_000_000_000));
        let channel = manager.client(&credentials).await.unwrap();
        check(caller, &channel, rights).await;
    }
    let (token, _) = manager.manager.tokens().unwrap();
    let (tls, name) = joining_config(token.root_digest()).unwrap();
    let anonymous = manager.connect(tls, name).await.unwrap();
    check("nobody", &anonymous, &[]).await;
    manager.stop().await;
}

#[tokio::test]
async fn rejects_foreign_and_expired_certificates() {
    let state = tempfile::tempdir().unwrap();
    let (manager, root) = start(state.path()).await;
    let identity = Identity::node(manager.cluster.clone(), manager.node.clone(), Role::Manager);
    let long_ago = WallTime(now().0 - i64::try_from(2 * LEAF_LIFETIME.as_nanos()).unwrap());
    let foreign = Root::generate(&manager.cluster, now()).unwrap();
    let foreign = Credentials {
        root_pem: root.certificate_pem().to_owned(),
        ..issue(&foreign, &identity, now())
    };
    for (caller, credentials) in [
        ("foreign", foreign),
        ("expired", issue(&root, &identity, long_ago)),
    ] {
        for (path, _, _) in TABLE {
            // With TLS 1.3 a client may consider itself connected until it reads the alert.
            let Ok(channel) = manager.client(&credentials).await else {
                continue;
            };
            let error = call(&channel, path).await.unwrap_err();
            assert!(
                error.details().is_empty(),
                "{caller} reached the guard of {path}: {error}"
            );
        }
    }
    manager.stop().await;
}

async fn connect_socket(path: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { Ok::<_, std::io::Error>(TokioIo::new(UnixStream::connect(path).await?)) }
    });
    let endpoint = Endpoint::from_static("http://local");
    endpoint.connect_with_connector(connector).await.unwrap()
}

#[tokio::test]
async fn local_socket_has_admin_rights() {
    let state = tempfile::tempdir().unwrap();
    let (manager, _) = start(state.path()).await;
    let path = state.path().join("shoal.sock");
    let listener = tokio::net::UnixListener::bind(&path).unwrap();
    let incoming = tokio_stream::wrappers::UnixListenerStream::new(listener);
    let routes = manager.manager.local_routes();
    let serving = Server::builder().add_routes(routes).serve_with_incoming(incoming);
    let serving = tokio::spawn(serving);
    let channel = connect_socket(path).await;
    check("the socket", &channel, &[Access::Socket, Access::Admin]).await;
    serving.abort();
    manager.stop().await;
}

#[tokio::test]
async fn unknown_rpc_error_names_it() {
    let state = tempfile::tempdir().unwrap();
    let (manager, root) = start(state.path()).await;
    let identity = Identity::admin(manager.cluster.clone(), "ann");
    let channel = manager.client(&issue(&root, &identity, now())).await.unwrap();
    let error = call(&channel, "/shoal.v1.Control/NoSuch").await.unwrap_err();
    let details = error_details(&error);
    assert_eq!(details.code(), ErrorCode::Unsupported);
    assert!(
        details.message.contains("NoSuch") && details.hint.contains("version"),
        "{details:?}"
    );
    manager.stop().await;
}

fn node_peer(cluster: &ClusterId, id: NodeId, role: Role) -> Peer {
    let identity = Identity {
        cluster: cluster.clone(),
        party: Principal::Node { id, role },
    };
    Peer::Certified {
        identity,
        issued: now(),
    }
}

/// A node can appear in the store during the check of its call, while a freshly started manager applies its
/// log. It must not get `Forbidden`, which would make it stop its tasks.
#[tokio::test]
async fn node_added_during_its_call_is_never_forbidden() {
    let dir = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(dir.path()).await;
    let unknown = manager.manager.handle().view();
    add_worker(&manager, &node_id(1)).await;
    let known = manager.manager.handle().view();
    let (handle, publish) = DriverHandle::stopped(unknown.clone(), LeaderState::default());
    let guard = AccessGuard::new(manager.cluster.clone(), handle);
    let worker = node_peer(&manager.cluster, node_id(1), Role::Worker);
    manager.stop().await;

    let done = &AtomicBool::new(false);
    let errors: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(move || {
            let states = [unknown, known].into_iter().cycle();
            states
                .take_while(|_| !done.load(Ordering::Relaxed))
                .for_each(publish);
        });
        let call = |_| {
            let admitted = tokio::task::unconstrained(guard.admit("/shoal.v1.Dispatcher/Session", &worker));
            Some(futures::FutureExt::now_or_never(admitted)?.err()?.code())
        };
        let errors = (0..5000).filter_map(call).collect();
        done.store(true, Ordering::Relaxed);
        errors
    });
    assert!(!errors.contains(&ErrorCode::Forbidden));
}

#[tokio::test]
async fn unknown_manager_is_not_treated_as_the_caller() {
    let cluster = ClusterId::mint(&mut IdGen::from_number(1));
    let empty = shoal_core::store::Store::new().snapshot();
    let guard = AccessGuard::new(
        cluster.clone(),
        DriverHandle::stopped(empty, LeaderState::default()).0,
    );
    let manager = node_peer(&cluster, node_id(2), Role::Manager);
    let on_behalf_of = http::HeaderValue::from_static("nobody");
    let error = guard
        .effective_caller(manager, Some(&on_behalf_of))
        .await
        .unwrap_err();
    assert_eq!(error.code(), ErrorCode::Unavailable);
}

/// A new member learns who the managers are through Raft messages, so it must accept them from unknown ones.
#[test]
fn unknown_manager_may_send_raft_messages_but_not_writes() {
    let cluster = ClusterId::mint(&mut IdGen::from_number(1));
    let foreign = ClusterId::mint(&mut IdGen::from_number(2));
    let empty = shoal_core::store::Store::new().snapshot();
    let guard = AccessGuard::new(
        cluster.clone(),
        DriverHandle::stopped(empty, LeaderState::default()).0,
    );
    let send = "/shoal.v1.Raft/Send";
    let write = "/shoal.v1.Control/CreateService";
    for (cluster, role, path, expected) in [
        (&cluster, Role::Manager, send, true),
        (&cluster, Role::Manager, write, false),
        (&cluster, Role::Worker, send, false),
        (&foreign, Role::Manager, send, false),
    ] {
        assert!(TABLE.iter().any(|(known, ..)| *known == path), "{path}");
        let checked = guard.check(path, &node_peer(cluster, node_id(3), role));
        assert_eq!(checked.is_ok(), expected, "{role:?} calls {path}: {checked:?}");
    }
}
