//! Tests of mirrors that have an image, lack it, fail partway or are unreachable.

use super::challenges::{Outcome, image_digest, pull_into, serve_image};
use super::open_with;
use super::server::{MockRequest, MockResponse, MockServer};
use crate::image::{Credential, Reference, RegistrySettings};

fn settings(mirrors: &[String]) -> RegistrySettings {
    RegistrySettings {
        mirrors: mirrors.iter().map(|text| text.parse().expect(text)).collect(),
        ..RegistrySettings::default()
    }
}

/// Pulls `app:1` from `registry`, configured with a mirror at the address `mirror`.
async fn pull(registry: &MockServer, mirror: &str) -> Outcome {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let mirrors = [format!("{}=http://{mirror}/cache", registry.address)];
    let images = open_with(scratch.path(), settings(&mirrors)).await;
    let login = Credential {
        username: "ada".to_owned(),
        password: "secret".to_owned(),
        ..Credential::default()
    };
    pull_into(&images, &registry.address, Some(&login)).await
}

async fn working_server() -> MockServer {
    MockServer::start(|_, request| serve_image(request)).await
}

fn paths(server: &MockServer, part: &str) -> Vec<String> {
    let requests = server.requests().into_iter();
    let paths = requests.map(|request| request.path);
    paths.filter(|path| path.contains(part)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_from_mirror_without_contacting_registry() {
    let registry = working_server().await;
    let mirror = working_server().await;
    let outcome = pull(&registry, &mirror.address).await;
    assert_eq!(outcome.pulled, Ok(image_digest()));
    assert!(registry.requests().is_empty(), "{:?}", registry.requests());
    let requests = mirror.requests();
    let is_plain =
        |request: &MockRequest| request.path.starts_with("/cache/v2/app/") && request.authorization.is_none();
    assert!(
        !requests.is_empty() && requests.iter().all(is_plain),
        "{requests:?}"
    );

    // A mirror without a registry name mirrors Docker Hub, also for resolving tags.
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open_with(scratch.path(), settings(&[format!("http://{}", mirror.address)])).await;
    let reference: Reference = "app:1".parse().expect("reference");
    let resolved = images.resolve(&reference).await.expect("resolve");
    assert_eq!(resolved.digest, image_digest());
    assert_eq!(paths(&mirror, "/v2/library/"), ["/v2/library/app/manifests/1"]);

    // A mirror that serves the images under a project path.
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open_with(
        scratch.path(),
        settings(&[format!("http://{}/v2/hub", mirror.address)]),
    )
    .await;
    images.resolve(&reference).await.expect("resolve");
    assert_eq!(paths(&mirror, "/hub/"), ["/v2/hub/library/app/manifests/1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn falls_back_to_registry_and_reports_mirror() {
    let unreachable = working_server().await.address.clone();
    let empty = MockServer::start(|_, _| MockResponse(404, Vec::new(), Vec::new())).await;
    for (mirror, expected) in [(&unreachable, "cannot be reached"), (&empty.address, "has no")] {
        let registry = working_server().await;
        let outcome = pull(&registry, mirror).await;
        assert_eq!(outcome.pulled, Ok(image_digest()));
        let [reason] = outcome.waits.as_slice() else {
            panic!("{:?}", outcome.waits);
        };
        assert!(
            reason.contains(&format!("mirror http://{mirror}/cache")) && reason.contains(expected),
            "{reason}"
        );
    }
    assert!(
        paths(&empty, "/blobs/").is_empty(),
        "a mirror that lacks the image should not be asked for layers"
    );

    let without_blobs = MockServer::start(|_, request| {
        if request.path.contains("/blobs/") {
            MockResponse(500, Vec::new(), b"disk full".to_vec())
        } else {
            serve_image(request)
        }
    })
    .await;
    let registry = working_server().await;
    let outcome = pull(&registry, &without_blobs.address).await;
    assert_eq!(outcome.pulled, Ok(image_digest()));
    assert!(paths(&registry, "/manifests/").is_empty() && !paths(&registry, "/blobs/").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn error_names_mirror_and_registry() {
    let empty = || MockServer::start(|_, _| MockResponse(404, Vec::new(), Vec::new()));
    let registry = empty().await;
    let mirror = empty().await;
    let error = pull(&registry, &mirror.address)
        .await
        .pulled
        .expect_err("neither has the image");
    for expected in [
        format!("mirror http://{}/cache did not give", mirror.address),
        format!("registry {} has no", registry.address),
    ] {
        assert!(error.contains(&expected), "{expected}: {error}");
    }
}
