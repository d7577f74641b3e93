//! Tests of image distribution between two nodes, including authorization.

use super::*;
use crate::testing::{wait_for, wait_until};
use shoal_api::{call::Managers, v1::images_client::ImagesClient};

/// Joins a worker and opens its session.
async fn join(manager: &TestManager) -> (Channel, Session) {
    join_as(manager, description("two")).await
}

pub(super) async fn join_as(manager: &TestManager, description: v1::NodeDescription) -> (Channel, Session) {
    let (token, _) = manager.manager.tokens().unwrap();
    let managers = Managers::joining(vec![manager.address.to_string()], &token).unwrap();
    let mut ca = CaClient::new(managers.connect().await.unwrap().channel);
    let key = NewKey::generate().unwrap();
    let request = v1::JoinRequest {
        token: token.to_string(),
        csr: key.csr_pem.clone(),
        ..v1::JoinRequest::default()
    };
    let joined = ca.join(request).await.unwrap().into_inner();
    let credentials = key.into_credentials(joined.certificate, joined.root_certificate);
    let channel = manager.client(&credentials).await.unwrap();
    let session = Session::try_open(channel.clone(), description).await.unwrap();
    (channel, session)
}

pub(super) fn find(image: &str) -> v1::ImageFindRequest {
    v1::ImageFindRequest {
        image: image.to_owned(),
        ..v1::ImageFindRequest::default()
    }
}

pub(super) async fn report(session: &Session, task: &v1::TaskAssignment, state: v1::TaskState) {
    let status = v1::TaskStatus {
        state: state.into(),
        ..v1::TaskStatus::default()
    };
    let report = v1::TaskReport {
        task: task.task.as_ref().unwrap().id.clone(),
        status: Some(status),
        wait: None,
    };
    let reports = v1::Reports {
        sequence: 1,
        reports: vec![report],
    };
    assert!(session.send(Up::Reports(reports)).await);
}

async fn store_login(
    images: &mut ImagesClient<Channel>,
    service: &str,
    credential: &str,
) -> Result<(), v1::ErrorDetails> {
    let login = v1::RegistryLogin {
        registry: "private.example".to_owned(),
        credential: credential.as_bytes().to_vec(),
    };
    let request = v1::KeepLoginRequest {
        login: Some(login),
        services: vec![service.to_owned()],
        ..v1::KeepLoginRequest::default()
    };
    let result = images.keep_login(request).await;
    result.map(drop).map_err(|status| error_details(&status))
}

#[tokio::test]
async fn stored_login_is_given_to_pulling_node() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let own = manager.client(&manager.credentials).await.unwrap();
    let mut one = Session::open(own.clone()).await;
    let mut node = ImagesClient::new(own);
    let admin = admin(&manager, state.path()).await;
    let mut control = ControlClient::new(admin.clone());
    let mut images = ImagesClient::new(admin);
    let create = |name: &str, image: &str| v1::CreateServiceRequest {
        spec: Some(spec(name, image, 1)),
        ..v1::CreateServiceRequest::default()
    };
    let private = "private.example/app:1";
    for (owner, expect) in [(None, false), (Some("other"), false), (Some("web"), true)] {
        if let Some(owner) = owner {
            store_login(&mut images, owner, "right").await.unwrap();
        }
        let created = control.create_service(create("web", private)).await;
        assert_eq!(created.is_ok(), expect, "{owner:?}");
    }
    let error = store_login(&mut node, "web", "mine").await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Forbidden, "a node cannot store a login");
    let error = store_login(&mut images, "new", "").await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Invalid);

    one.task().await;
    let found = node.find(find(&digest_of(private))).await.unwrap().into_inner();
    let login = found.login.unwrap();
    assert_eq!(
        (login.registry.as_str(), login.credential.as_slice()),
        ("private.example", &b"right"[..])
    );
    // An image from another registry gets no login.
    control.create_service(create("open", "app:1")).await.unwrap();
    one.task().await;
    let found = node.find(find(&digest_of("app:1"))).await.unwrap().into_inner();
    assert_eq!(found, v1::ImageFindResponse::default());
    manager.stop().await;
}

#[tokio::test]
async fn one_node_pulls_while_the_other_waits() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let own = manager.client(&manager.credentials).await.unwrap();
    let mut one = Session::open(own.clone()).await;
    let (channel, mut two) = join(&manager).await;
    let mut for_one = ImagesClient::new(own);
    let mut for_two = ImagesClient::new(channel);
    let image = digest_of("app:1");
    let error = error_details(&for_two.find(find(&image)).await.unwrap_err());
    assert_eq!(error.code(), ErrorCode::NotFound, "{error:?}");

    wait_until("both nodes are ready", async || {
        let view = manager.manager.handle().view();
        view.nodes().filter(|node| node.description.is_some()).count() == 2
    })
    .await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let request = v1::CreateServiceRequest {
        spec: Some(spec("web", "app:1", 2)),
        ..v1::CreateServiceRequest::default()
    };
    control.create_service(request).await.unwrap();
    let task = one.task().await;
    two.task().await;

    let first = for_one.find(find(&image)).await.unwrap().into_inner();
    assert_eq!(
        first,
        v1::ImageFindResponse::default(),
        "the first node pulls from the registry"
    );
    let second = for_two.find(find(&image)).await.unwrap().into_inner();
    assert_eq!((second.fetched_by.as_str(), second.nodes.len()), ("one", 0));

    // The first node is a source as soon as it reports the image, before its task runs.
    let finish = v1::ImageFinishRequest {
        image: image.clone(),
        succeeded: true,
    };
    for_one.finish(finish).await.unwrap();
    let assign = v1::ImageFindRequest {
        assign: true,
        ..find(&image)
    };
    let assigned = for_two.find(assign).await.unwrap().into_inner();
    assert_eq!(assigned.nodes, [manager.node.to_string()]);
    assert_eq!(assigned.source_address, manager.address.to_string());

    // An older node does not ask for an assignment, and gets the nodes that run the image.
    report(&one, &task, v1::TaskState::Running).await;
    let nodes = wait_for("the first node has it", async || {
        let found = for_two.find(find(&image)).await.unwrap().into_inner();
        (!found.nodes.is_empty()).then_some(found.nodes)
    })
    .await;
    assert_eq!(nodes, [manager.node.to_string()]);

    // A node cannot read an image that none of its tasks uses.
    let blob = v1::ImageBlobRequest {
        image: digest_of("secret:1"),
        ..v1::ImageBlobRequest::default()
    };
    let request = v1::ImageReadRequest {
        node: manager.node.to_string(),
        blob: Some(blob),
    };
    let error = error_details(&for_two.read(request).await.unwrap_err());
    assert_eq!(error.code(), ErrorCode::NotFound, "{error:?}");
    manager.stop().await;
}
