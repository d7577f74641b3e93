//! Tests of image platforms in a cluster with an amd64 and an arm64 node.

use super::image_distribution::{find, join_as, report};
use super::*;
use crate::testing::wait_until;
use shoal_api::v1::images_client::ImagesClient;

fn arm64(hostname: &str) -> v1::NodeDescription {
    v1::NodeDescription {
        arch: "arm64".to_owned(),
        ..description(hostname)
    }
}

/// Waits until `count` nodes have reported their platform.
async fn wait_for_nodes(manager: &TestManager, count: usize) {
    wait_until("all nodes are described", async || {
        let view = manager.manager.handle().view();
        view.nodes().filter(|node| node.description.is_some()).count() == count
    })
    .await;
}

/// Resolves the image of `web` again and returns the architectures in its spec.
async fn redeploy(control: &mut ControlClient<Channel>, image: &str) -> Vec<String> {
    let request = v1::UpdateServiceRequest {
        reference: "web".to_owned(),
        version: images::service(control, "web").await.meta.unwrap().version,
        spec: Some(spec("web", image, 0)),
        ..v1::UpdateServiceRequest::default()
    };
    control.update_service(request).await.unwrap();
    let task = images::service(control, "web").await.spec.unwrap().task.unwrap();
    let platforms = task.placement.unwrap().platforms;
    platforms.into_iter().map(|platform| platform.arch).collect()
}

#[tokio::test]
async fn platforms_are_recorded_once_they_select_nodes() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let _one = Session::open(manager.client(&manager.credentials).await.unwrap()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let mut request = create("web", "app:amd64");
    request.spec = Some(spec("web", "app:amd64", 0));
    control.create_service(request).await.unwrap();
    assert!(redeploy(&mut control, "app:amd64").await.is_empty());

    let _two = join_as(&manager, arm64("two")).await;
    wait_for_nodes(&manager, 2).await;
    assert_eq!(redeploy(&mut control, "app:amd64").await, ["amd64"]);
    assert_eq!(
        redeploy(&mut control, "app:amd64-arm64").await,
        ["amd64", "arm64"]
    );
    manager.stop().await;
}

#[tokio::test]
async fn tasks_avoid_nodes_without_a_variant() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let _one = Session::open(manager.client(&manager.credentials).await.unwrap()).await;
    let (_, mut two) = join_as(&manager, arm64("two")).await;
    wait_for_nodes(&manager, 2).await;
    let mut request = create("web", "app:arm64");
    request.spec = Some(spec("web", "app:arm64", 4));
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    control.create_service(request).await.unwrap();
    let arm_node = two.task().await.task.unwrap().node.unwrap();
    wait_until("all tasks are on the arm64 node", async || {
        let view = manager.manager.handle().view();
        let nodes = view.tasks().filter_map(|task| task.node.as_ref());
        nodes.filter(|node| node.as_str() == arm_node).count() == 4
    })
    .await;
    manager.stop().await;
}

#[tokio::test]
async fn variant_is_copied_only_between_nodes_of_one_architecture() {
    const IMAGE: &str = "app:amd64-arm64";
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let own = manager.client(&manager.credentials).await.unwrap();
    let mut one = Session::open(own.clone()).await;
    let (_, mut two) = join_as(&manager, arm64("two")).await;
    let (third, mut three) = join_as(&manager, arm64("three")).await;
    wait_for_nodes(&manager, 3).await;
    let mut request = create("web", IMAGE);
    request.spec = Some(spec("web", IMAGE, 3));
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    control.create_service(request).await.unwrap();
    let first = one.task().await;
    let second = two.task().await;
    three.task().await;
    report(&one, &first, v1::TaskState::Running).await;
    report(&two, &second, v1::TaskState::Running).await;
    wait_until("two tasks run", async || {
        let view = manager.manager.handle().view();
        view.tasks()
            .filter(|task| task.status.state == TaskState::Running)
            .count()
            == 2
    })
    .await;
    let found = ImagesClient::new(third).find(find(&digest_of(IMAGE))).await;
    assert_eq!(
        found.unwrap().into_inner().nodes,
        [second.task.unwrap().node.unwrap()]
    );
    manager.stop().await;
}
