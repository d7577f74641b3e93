//! Tests of registries that require authentication, redirect or rate-limit.

use std::time::{Duration, Instant};

use super::server::{MockRequest, MockResponse, MockServer};
use super::{DockerRegistry, layers, open};
use crate::error_chain;
use crate::fixtures::{gzip, oci_image};
use crate::image::{Credential, Digest, ImageEvent, Images, Progress, Reference};

/// Returns the response of a well-behaved registry that has `app:1`.
pub(super) fn serve_image(request: &MockRequest) -> MockResponse {
    let image = oci_image(&layers()[..1], gzip);
    let name = request.path.rsplit('/').next().unwrap_or_default();
    let all = [&image.manifest, &image.config].into_iter().chain(&image.blobs);
    let found = all
        .into_iter()
        .find(|bytes| Digest::of(bytes).to_string() == name);
    match found {
        Some(bytes) => MockResponse(200, Vec::new(), bytes.clone()),
        None if name == "1" => {
            let digest = format!("docker-content-digest: {}", Digest::of(&image.manifest));
            MockResponse(200, vec![digest], image.manifest)
        }
        None if request.path == "/v2/" => MockResponse(200, Vec::new(), b"{}".to_vec()),
        None => MockResponse(404, Vec::new(), Vec::new()),
    }
}

pub(super) fn image_digest() -> Digest {
    Digest::of(&oci_image(&layers()[..1], gzip).manifest)
}

/// Returns a 401 response that points at this server's token endpoint.
fn bearer_challenge(address: &str) -> MockResponse {
    let challenge = format!(
        "www-authenticate: Bearer realm=\"http://{address}/token\",service=\"test\",scope=\"repository:app:pull\""
    );
    let body = br#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#;
    MockResponse(401, vec![challenge], body.to_vec())
}

fn token(text: &str) -> MockResponse {
    MockResponse(200, Vec::new(), format!("{{\"token\":{text:?}}}").into_bytes())
}

fn has_token(request: &MockRequest, text: &str) -> bool {
    request.authorization.as_deref() == Some(&format!("Bearer {text}"))
}

pub(super) struct Outcome {
    pub(super) pulled: Result<Digest, String>,
    retries: Vec<String>,
    /// The reasons for falling back to another source.
    pub(super) waits: Vec<String>,
    elapsed: Duration,
}

/// Pulls `app:1` into a new store.
async fn pull(server: &MockServer, credential: Option<&Credential>) -> Outcome {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), "none").await;
    pull_into(&images, &server.address, credential).await
}

pub(super) async fn pull_into(images: &Images, address: &str, credential: Option<&Credential>) -> Outcome {
    let reference: Reference = format!("{address}/app:1").parse().expect("reference");
    let start = Instant::now();
    let (progress, events) = Progress::channel();
    let pulled = images.pull_as(&reference, credential, &progress).await;
    drop(progress);
    let events: Vec<ImageEvent> = tokio_stream::StreamExt::collect(events).await;
    let mut retries = Vec::new();
    let mut waits = Vec::new();
    for event in events {
        match event {
            ImageEvent::Retrying { reason, .. } => retries.push(reason),
            ImageEvent::Waiting { reason } => waits.push(reason),
            _ => {}
        }
    }
    Outcome {
        pulled: pulled
            .map(|image| image.digest)
            .map_err(|error| error_chain(&error)),
        retries,
        waits,
        elapsed: start.elapsed(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_challenge_on_any_request() {
    // `/v2/` is open but the repository is not, and the token server is busy at first.
    let late = MockServer::start(|address, request| match request.path.as_str() {
        "/v2/" => serve_image(request),
        path if path.starts_with("/token") && request.count <= 2 => {
            MockResponse(503, Vec::new(), b"upstream busy".to_vec())
        }
        path if path.starts_with("/token") => token("sesame"),
        _ if has_token(request, "sesame") => serve_image(request),
        _ => bearer_challenge(address),
    })
    .await;
    let outcome = pull(&late, None).await;
    assert_eq!(outcome.pulled, Ok(image_digest()));
    assert_eq!(outcome.retries.len(), 2, "{:?}", outcome.retries);
    assert!(outcome.retries[0].contains("503") && outcome.retries[0].contains("upstream busy"));
    // The token is cached: two failed token requests and one successful one.
    let tokens = late
        .requests()
        .into_iter()
        .filter(|request| request.path.starts_with("/token"));
    assert_eq!(tokens.count(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn credential_does_not_follow_redirect() {
    let second = MockServer::start(|address, request| match request.path.as_str() {
        path if path.starts_with("/token") => token("second"),
        _ if has_token(request, "second") => serve_image(request),
        _ => bearer_challenge(address),
    })
    .await;
    let target = second.address.replace("127.0.0.1", "localhost");
    let first = MockServer::start(move |address, request| match request.path.as_str() {
        "/v2/" => serve_image(request),
        path if path.starts_with("/token") => token("first"),
        path if has_token(request, "first") => {
            MockResponse(307, vec![format!("location: http://{target}{path}")], Vec::new())
        }
        _ => bearer_challenge(address),
    })
    .await;
    let credential = Credential {
        username: "ada".to_owned(),
        password: "secret".to_owned(),
        ..Credential::default()
    };
    let outcome = pull(&first, Some(&credential)).await;
    assert_eq!(outcome.pulled, Ok(image_digest()));
    let token_requests = |server: &MockServer| {
        let mut tokens = server.requests();
        tokens.retain(|request| request.path.starts_with("/token"));
        tokens
    };
    // "ada:secret" in base64.
    let basic = Some("Basic YWRhOnNlY3JldA==".to_owned());
    assert!(
        token_requests(&first)
            .iter()
            .all(|request| request.authorization == basic)
    );
    assert!(
        token_requests(&second)
            .iter()
            .all(|request| request.authorization.is_none())
    );
    assert!(!token_requests(&first).is_empty() && !token_requests(&second).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn honours_retry_after() {
    let limited = |seconds: u64, times: usize| {
        MockServer::start(move |_, request| {
            if request.path.contains("/manifests/") && request.count <= times {
                let body =
                    br#"{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your limit."}]}"#;
                return MockResponse(429, vec![format!("retry-after: {seconds}")], body.to_vec());
            }
            serve_image(request)
        })
    };
    let soon = pull(&limited(1, 1).await, None).await;
    assert_eq!(soon.pulled, Ok(image_digest()));
    assert!(
        soon.retries[0].contains("You have reached your limit."),
        "{:?}",
        soon.retries
    );
    assert!(soon.elapsed >= Duration::from_secs(1), "{:?}", soon.elapsed);
    let later = pull(&limited(7200, usize::MAX).await, None).await;
    let error = later.pulled.expect_err("given up");
    assert!(
        error.contains("reached your limit") && error.contains("7200 s"),
        "{error}"
    );
    assert!(later.retries.is_empty());
    // `resolve` does not wait for a 60 s `Retry-After`. It fails at once, because creating a service waits
    // for it.
    let server = limited(60, usize::MAX).await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let reference: Reference = format!("{}/app:1", server.address).parse().expect("reference");
    let result = open(scratch.path(), "none").await.resolve(&reference).await;
    let error = error_chain(&result.expect_err("refused"));
    assert!(error.contains("reached your limit"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn resolve_falls_back_to_get() {
    let server = MockServer::start(|_, request| match request.method.as_str() {
        "HEAD" => MockResponse(405, Vec::new(), Vec::new()),
        _ => serve_image(request),
    })
    .await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let reference: Reference = format!("{}/app:1", server.address).parse().expect("reference");
    let resolved = open(scratch.path(), "none").await.resolve(&reference).await;
    assert_eq!(resolved.expect("resolve").digest, image_digest());
}

#[tokio::test(flavor = "multi_thread")]
async fn token_with_huge_lifetime_is_accepted() {
    let server = MockServer::start(|address, request| {
        if request.path.starts_with("/token") {
            let body = format!(r#"{{"token":"sesame","expires_in":{}}}"#, u64::MAX);
            MockResponse(200, Vec::new(), body.into_bytes())
        } else if has_token(request, "sesame") {
            serve_image(request)
        } else {
            bearer_challenge(address)
        }
    })
    .await;
    assert_eq!(pull(&server, None).await.pulled, Ok(image_digest()));
}

#[tokio::test(flavor = "multi_thread")]
async fn identity_token_is_exchanged_and_never_shown() {
    let server = MockServer::start(|address, request| {
        let grants = [
            "grant_type=refresh_token",
            "refresh_token=id-123",
            "scope=repository%3Aapp%3Apull",
        ];
        match request.path.as_str() {
            "/token" if request.method == "POST" && grants.iter().all(|part| request.body.contains(part)) => {
                MockResponse(
                    200,
                    Vec::new(),
                    br#"{"access_token":"sesame","expires_in":300}"#.to_vec(),
                )
            }
            "/token" => MockResponse(401, Vec::new(), b"unknown token".to_vec()),
            _ if has_token(request, "sesame") => serve_image(request),
            _ => bearer_challenge(address),
        }
    })
    .await;
    let identity = |token: &str| Credential {
        username: "ada".to_owned(),
        identity_token: token.to_owned(),
        ..Credential::default()
    };
    assert_eq!(
        pull(&server, Some(&identity("id-123"))).await.pulled,
        Ok(image_digest())
    );
    let error = pull(&server, Some(&identity("id-old")))
        .await
        .pulled
        .expect_err("expired");
    assert!(
        error.contains("\"ada\"") && error.contains("has expired"),
        "{error}"
    );
    assert!(
        error.contains(&format!("shoal login {}", server.address)),
        "{error}"
    );
    assert!(!error.contains("id-old") && !format!("{:?}", identity("id-old")).contains("id-old"));
}

#[tokio::test(flavor = "multi_thread")]
async fn real_registry_requires_valid_login() {
    let registry = DockerRegistry::start_with_login().await;
    registry.push(&oci_image(&layers()[..1], gzip), "app:1");
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), "none").await;
    let login = |password: &str| Credential {
        username: "ada".to_owned(),
        password: password.to_owned(),
        ..Credential::default()
    };
    let right = login(super::PASSWORD);
    let wrong = login("open says me");
    for (credential, expected) in [(None, "needs a login"), (Some(&wrong), "\"ada\"")] {
        let error = pull_into(&images, &registry.address, credential)
            .await
            .pulled
            .expect_err(expected);
        assert!(error.contains(expected) && !error.contains("says me"), "{error}");
    }
    let reference: Reference = format!("{}/app:1", registry.address).parse().expect("reference");
    images
        .check_login(&registry.address, &right)
        .await
        .expect("a right login");
    let error = images
        .check_login(&registry.address, &wrong)
        .await
        .expect_err("a wrong one");
    assert!(
        error_chain(&error).contains("does not accept this user name and password"),
        "{error}"
    );
    let resolved = images
        .resolve_as(&reference, Some(&right))
        .await
        .expect("resolve");
    assert_eq!(resolved.digest, image_digest());
    let pulled = pull_into(&images, &registry.address, Some(&right)).await.pulled;
    assert_eq!(pulled, Ok(image_digest()));
    // An anonymous pull into another store still fails: the login above is not reused.
    let scratch = tempfile::tempdir().expect("temporary directory");
    let others = open(scratch.path(), "none").await;
    assert!(pull_into(&others, &registry.address, None).await.pulled.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_login_gives_way_to_the_next_and_then_to_none() {
    let login = |user: &str, fallback: Option<Credential>| Credential {
        username: user.to_owned(),
        password: "secret".to_owned(),
        fallback: fallback.map(Box::new),
        ..Credential::default()
    };
    let logins = login("ci", Some(login("team", None)));
    for (admitted, token_requests) in [("account=team", 2), ("anonymous", 3), ("nobody", 3)] {
        let server = MockServer::start(move |address, request| match request.path.as_str() {
            path if path.contains(admitted) => token("good"),
            path if path.starts_with("/token") && admitted == "anonymous" && !path.contains("account") => {
                token("good")
            }
            path if path.starts_with("/token") => MockResponse(403, Vec::new(), Vec::new()),
            _ if has_token(request, "good") => serve_image(request),
            _ => bearer_challenge(address),
        })
        .await;
        match pull(&server, Some(&logins)).await.pulled {
            Ok(digest) => assert!(admitted != "nobody" && digest == image_digest()),
            Err(error) => assert!(
                admitted == "nobody" && error.contains("\"ci\"") && error.contains("\"team\""),
                "{error}"
            ),
        }
        let requests = server.requests();
        assert_eq!(
            requests
                .iter()
                .filter(|request| request.path.starts_with("/token"))
                .count(),
            token_requests
        );
    }
}
