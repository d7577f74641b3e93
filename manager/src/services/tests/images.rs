//! Tests of the digest that a service gets when its image tag has moved.

use super::*;

const MOVING: &str = "app:moving";

pub(super) async fn service(control: &mut ControlClient<Channel>, name: &str) -> v1::Service {
    let reference = name.to_owned();
    let found = control.get_service(v1::GetServiceRequest { reference }).await;
    found.unwrap().into_inner().service.unwrap().service.unwrap()
}

fn digest(spec: &mut v1::ServiceSpec) -> &mut Option<String> {
    let task = spec.task.as_mut().unwrap();
    &mut task.container.as_mut().unwrap().image_digest
}

#[tokio::test]
async fn resolves_tag_again_when_digest_is_omitted() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    control.create_service(create("web", MOVING)).await.unwrap();
    let mut last = digest(service(&mut control, "web").await.spec.as_mut().unwrap()).clone();
    for (re_resolve, force) in [(false, false), (false, true), (true, false), (true, true)] {
        let found = service(&mut control, "web").await;
        let mut spec = found.spec.unwrap();
        if re_resolve {
            *digest(&mut spec) = None;
        }
        let request = v1::UpdateServiceRequest {
            reference: "web".to_owned(),
            version: found.meta.unwrap().version,
            spec: Some(spec),
            force,
            ..v1::UpdateServiceRequest::default()
        };
        control.update_service(request).await.unwrap();
        let now = digest(service(&mut control, "web").await.spec.as_mut().unwrap()).clone();
        assert!(now.is_some());
        assert_eq!(now != last, re_resolve, "anew: {re_resolve}, force: {force}");
        last = now;
    }
    manager.stop().await;
}

fn mounting(mut spec: v1::ServiceSpec, image: &str) -> v1::ServiceSpec {
    let task = spec.task.as_mut().unwrap();
    task.container.as_mut().unwrap().mounts = vec![v1::Mount {
        source: Some(v1::mount::Source::Image(v1::ImageSource {
            image: image.to_owned(),
            ..v1::ImageSource::default()
        })),
        target: "/srv".to_owned(),
        read_only: true,
    }];
    spec
}

fn mounted_digest(spec: &v1::ServiceSpec) -> Option<String> {
    let container = spec.task.as_ref().unwrap().container.as_ref().unwrap();
    match &container.mounts[0].source {
        Some(v1::mount::Source::Image(image)) => image.digest.clone(),
        _ => None,
    }
}

#[tokio::test]
async fn mounted_image_stays_pinned_until_digest_is_omitted() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let mut request = create("web", "app:1");
    request.spec = request.spec.map(|spec| mounting(spec, MOVING));
    control.create_service(request).await.unwrap();
    let found = service(&mut control, "web").await;
    let first = mounted_digest(found.spec.as_ref().unwrap());
    assert!(first.is_some());
    for re_resolve in [false, true] {
        let found = service(&mut control, "web").await;
        let mut spec = found.spec.unwrap();
        if re_resolve {
            spec = mounting(spec, MOVING);
        }
        spec.labels.insert("changed".to_owned(), re_resolve.to_string());
        let request = v1::UpdateServiceRequest {
            reference: "web".to_owned(),
            version: found.meta.unwrap().version,
            spec: Some(spec),
            ..v1::UpdateServiceRequest::default()
        };
        control.update_service(request).await.unwrap();
        let now = mounted_digest(service(&mut control, "web").await.spec.as_ref().unwrap());
        assert!(now.is_some());
        assert_eq!(now != first, re_resolve);
    }
    manager.stop().await;
}

#[tokio::test]
async fn stack_deploy_honors_image_resolution_mode() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let mut last = None;
    for (never, changed, image, moves) in [
        (false, false, MOVING, true),
        (false, false, MOVING, true),
        (false, true, MOVING, false),
        (true, false, MOVING, false),
        (false, true, "other:moving", true),
    ] {
        let mut web = mounting(spec("web", image, 1), image);
        web.name = "app_web".to_owned();
        let request = v1::DeployStackRequest {
            spec: Some(v1::StackSpec {
                name: "app".to_owned(),
                services: [("web".to_owned(), web)].into(),
                ..v1::StackSpec::default()
            }),
            no_resolve_image: never,
            resolve_changed_images: changed,
            ..v1::DeployStackRequest::default()
        };
        control.deploy_stack(request).await.unwrap();
        let mut stored = service(&mut control, "app_web").await.spec.unwrap();
        let now = (digest(&mut stored).clone(), mounted_digest(&stored));
        assert!(now.0.is_some() && now.1.is_some());
        assert_eq!(
            Some(&now) != last.as_ref(),
            moves,
            "never: {never}, changed: {changed}, {image}"
        );
        let now = Some(now);
        last = now;
    }
    manager.stop().await;
}
