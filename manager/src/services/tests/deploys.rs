//! Deploys that change nothing.

use super::{admin, spec};
use crate::testing::TestManager;
use shoal_api::{
    access::FIRST_TRY,
    v1::{self, StackAction, control_client::ControlClient},
};
use shoal_core::model::{IdGen, RequestId};
use tonic::Request;

#[tokio::test]
async fn noop_write_is_logged_only_on_retry() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let mut ids = IdGen::from_number(1);
    for (image, is_first, action, is_logged) in [
        ("a", true, StackAction::Create, true),
        ("a", true, StackAction::Keep, false),
        ("a", false, StackAction::Keep, true),
        ("b", true, StackAction::Update, true),
    ] {
        let id = RequestId::mint(&mut ids);
        let stack = v1::StackSpec {
            name: "shop".to_owned(),
            services: [("web".to_owned(), spec("shop_web", image, 2))].into(),
            ..v1::StackSpec::default()
        };
        let mut request = Request::new(v1::DeployStackRequest {
            spec: Some(stack),
            request_id: id.to_string(),
            ..v1::DeployStackRequest::default()
        });
        if is_first {
            request.metadata_mut().insert(FIRST_TRY, "true".parse().unwrap());
        }
        let done = control.deploy_stack(request).await.unwrap().into_inner();
        let case = format!("{image}, first try: {is_first}");
        assert_eq!(done.changes[0].action(), action, "{case}");
        let view = manager.manager.handle().view();
        assert_eq!(done.id, view.stack_by_name("shop").unwrap().id.to_string());
        // The id is recorded only if the write produced a log entry.
        assert_eq!(view.request_outcome(&id).is_some(), is_logged, "{case}");
    }
    manager.stop().await;
}

#[tokio::test]
async fn the_retry_of_a_deploy_names_the_revisions_to_wait_for() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let mut ids = IdGen::from_number(1);
    for (image, revision) in [("a", 1), ("b", 2)] {
        let request = v1::DeployStackRequest {
            spec: Some(v1::StackSpec {
                name: "shop".to_owned(),
                services: [("web".to_owned(), spec("shop_web", image, 2))].into(),
                ..v1::StackSpec::default()
            }),
            request_id: RequestId::mint(&mut ids).to_string(),
            ..v1::DeployStackRequest::default()
        };
        let first = control.deploy_stack(request.clone()).await.unwrap().into_inner();
        let retry = control.deploy_stack(request).await.unwrap().into_inner();
        assert_eq!(
            [first.changes[0].revision, retry.changes[0].revision],
            [revision; 2]
        );
        assert_eq!(first.changes[0].service_id, retry.changes[0].service_id);
        assert_eq!(retry.review.unwrap().findings[0].code, "review-lost");
    }
    manager.stop().await;
}
