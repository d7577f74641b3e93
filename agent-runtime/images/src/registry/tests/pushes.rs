//! Pushes to registries with strict front ends, redirects, separate upload servers and limited logins.

use super::challenges::{image_digest, pull_into, serve_image};
use super::server::{MockRequest, MockResponse, MockServer};
use super::{layers, open, open_with};
use crate::error_chain;
use crate::fixtures::docker_save;
use crate::image::tests::load;
use crate::image::{Credential, Progress, Proxies, RegistrySettings};

fn login() -> Credential {
    Credential {
        username: "ada".to_owned(),
        password: "secret".to_owned(),
        ..Credential::default()
    }
}

async fn push(registry: &MockServer) -> Result<(), String> {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), "none").await;
    let name = format!("{}/app:1", registry.address);
    load(&images, docker_save(&layers()[..1], &[&name]))
        .await
        .expect("load");
    let reference = name.parse().expect("reference");
    let pushed = images.push(&reference, Some(&login()), &Progress::none()).await;
    pushed.map(drop).map_err(|error| error_chain(&error))
}

fn status(code: u16) -> MockResponse {
    MockResponse(code, Vec::new(), Vec::new())
}

fn with_header(code: u16, header: String) -> MockResponse {
    MockResponse(code, vec![header], Vec::new())
}

fn basic_challenge() -> MockResponse {
    with_header(401, "www-authenticate: Basic realm=\"test\"".to_owned())
}

fn bearer_challenge(address: &str) -> MockResponse {
    let challenge =
        format!("www-authenticate: Bearer realm=\"http://{address}/token\",scope=\"repository:app:pull\"");
    with_header(401, challenge)
}

fn token(text: &str) -> MockResponse {
    MockResponse(200, Vec::new(), format!("{{\"token\":{text:?}}}").into_bytes())
}

/// Returns the response of an empty registry that accepts everything.
fn accept(request: &MockRequest) -> MockResponse {
    match request.method.as_str() {
        "HEAD" => status(404),
        "POST" => with_header(202, "location: /v2/app/blobs/uploads/1?state=a".to_owned()),
        "PUT" => status(201),
        _ => status(200),
    }
}

fn puts(server: &MockServer) -> Vec<MockRequest> {
    let mut requests = server.requests();
    requests.retain(|request| request.method == "PUT");
    requests
}

fn assert_anonymous(server: &MockServer) {
    let requests = server.requests();
    assert!(
        !requests.is_empty() && requests.iter().all(|request| request.authorization.is_none()),
        "{requests:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn push_requests_both_scopes_and_sets_content_length() {
    let registry = MockServer::start(|address, request| match request.path.as_str() {
        "/token?scope=repository%3Aapp%3Apull%2Cpush&account=ada" => token("write"),
        path if path.starts_with("/token") => token("none"),
        _ if request.authorization.as_deref() != Some("Bearer write") => bearer_challenge(address),
        _ if request.method != "HEAD" && request.length.is_none() => status(411),
        _ => accept(request),
    })
    .await;
    assert_eq!(push(&registry).await, Ok(()));
    assert_eq!(
        puts(&registry).len(),
        3,
        "a layer, the configuration and the manifest"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn resends_body_after_redirect_or_expired_token() {
    for redirect in [301, 307, 308] {
        let registry = MockServer::start(move |address, request| match request.path.as_str() {
            path if path.starts_with("/token") => token("write"),
            path if request.method == "PUT" && !path.starts_with("/moved") => {
                with_header(redirect, format!("location: /moved{path}"))
            }
            _ if request.method == "PUT" && request.count == 1 => bearer_challenge(address),
            _ => accept(request),
        })
        .await;
        assert_eq!(push(&registry).await, Ok(()));
        let puts = puts(&registry);
        assert_eq!(puts.len(), 9, "{redirect}");
        for tries in puts.chunks(3) {
            assert!(!tries[0].body.is_empty() && tries.iter().all(|put| put.body == tries[0].body));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_login_without_push_access() {
    for denied_status in [401, 403] {
        let registry = MockServer::start(move |address, request| match request.method.as_str() {
            "GET" if request.path.starts_with("/token") => token("read"),
            "HEAD" if request.authorization.is_some() => status(200),
            "PUT" if denied_status == 403 => status(403),
            _ => bearer_challenge(address),
        })
        .await;
        let error = push(&registry).await.expect_err("denied");
        assert!(
            error.contains("does not allow user \"ada\" to push to app"),
            "{error}"
        );
        assert!(puts(&registry).len() <= 2, "not retried");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_server_gets_no_login() {
    let responders: [fn(&str) -> MockResponse; 3] =
        [|_| status(201), |_| basic_challenge(), bearer_challenge];
    for (index, respond) in responders.into_iter().enumerate() {
        let uploads = MockServer::start(move |address, _| respond(address)).await;
        let location = format!("location: http://{}/upload", uploads.address);
        let registry = MockServer::start(move |_, request| match request.method.as_str() {
            _ if request.authorization.is_none() => basic_challenge(),
            "POST" => with_header(202, location.clone()),
            _ => accept(request),
        })
        .await;
        match push(&registry).await {
            Ok(()) => assert_eq!(index, 0),
            Err(error) => assert!(index > 0 && error.contains("a login is sent only to"), "{error}"),
        }
        assert_anonymous(&uploads);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_target_gets_no_login() {
    let store = MockServer::start(|_, request| match request.path.strip_prefix("/first") {
        Some(path) => with_header(302, format!("location: {path}")),
        None if request.path == "/token" => token("read"),
        None => serve_image(request),
    })
    .await;
    let first = format!("location: http://{}/first", store.address);
    let registry = MockServer::start(move |address, request| match request.path.as_str() {
        path if path.starts_with("/token") => with_header(307, format!("{first}/token")),
        _ if request.authorization.is_none() => bearer_challenge(address),
        path if path.contains("/blobs/") => with_header(307, format!("{first}{path}")),
        _ => serve_image(request),
    })
    .await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), "none").await;
    let identity = Credential {
        identity_token: "refresh".to_owned(),
        ..login()
    };
    let result = pull_into(&images, &registry.address, Some(&identity))
        .await
        .pulled;
    assert!(result.expect_err("refused").contains("to which no login is sent"));
    let outcome = pull_into(&images, &registry.address, Some(&login())).await;
    assert_eq!(outcome.pulled, Ok(image_digest()));
    assert_anonymous(&store);
}

#[tokio::test(flavor = "multi_thread")]
async fn stops_redirect_loop() {
    let registry =
        MockServer::start(|_, request| with_header(308, format!("location: {}", request.path))).await;
    let error = push(&registry).await.expect_err("a loop");
    assert!(error.contains("redirects more than 10 times"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn registries_and_downloads_use_the_proxy_but_loopback_does_not() {
    let proxy = MockServer::start(|_, request| match request.method.as_str() {
        "CONNECT" => status(403),
        _ => serve_image(request),
    })
    .await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let settings = RegistrySettings {
        insecure: vec!["registry.invalid".parse().expect("registry")],
        proxies: Proxies::from_variables(|name| (name == "ALL_PROXY").then(|| proxy.address.clone())),
        ..RegistrySettings::default()
    };
    let images = open_with(scratch.path(), settings).await;
    let local = MockServer::start(|_, request| serve_image(request)).await;
    assert_eq!(
        pull_into(&images, &local.address, None).await.pulled,
        Ok(image_digest())
    );
    assert!(proxy.requests().is_empty());
    assert_eq!(
        pull_into(&images, "registry.invalid", None).await.pulled,
        Ok(image_digest())
    );
    let first = &proxy.requests()[0];
    assert_eq!(
        (&*first.method, &*first.path),
        ("CONNECT", "registry.invalid:443"),
        "HTTPS comes first"
    );
    let file = images.download("http://files.invalid/1", scratch.path()).await;
    assert_eq!(file.expect("download").digest, image_digest());
}
