//! Tests of connections to a running manager: certificate expiry and anonymous access.

use crate::testing::{TEST_TIMEOUT, TestManager, now};
use shoal_api::{
    identity::{Credentials, Identity, NewKey, joining_config, root_digest},
    v1::{
        self, WatchRequest, ca_client::CaClient, dispatcher_client::DispatcherClient,
        watch_client::WatchClient,
    },
};
use std::time::{Duration, Instant};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The certificate lifetime. Long enough to connect on a busy machine.
const CERT_LIFETIME: Duration = Duration::from_secs(4);

fn short_lived(manager: &TestManager, state: &std::path::Path, identity: &Identity) -> Credentials {
    let root = manager.root(state);
    let key = NewKey::generate().unwrap();
    let certificate = root.issue(&key.csr_pem, identity, now(), CERT_LIFETIME).unwrap();
    key.into_credentials(certificate, root.certificate_pem().to_owned())
}

#[tokio::test]
async fn connection_closes_when_certificate_expires() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let admin = Identity::admin(manager.cluster.clone(), "ann");
    let channel = manager
        .client(&short_lived(&manager, state.path(), &admin))
        .await
        .unwrap();
    let mut watch = WatchClient::new(channel)
        .watch(WatchRequest::default())
        .await
        .unwrap()
        .into_inner();
    let started = Instant::now();
    let ended = async { while let Ok(Some(_)) = watch.message().await {} };
    timeout(TEST_TIMEOUT, ended)
        .await
        .expect("the watch outlived its certificate");
    assert!(
        started.elapsed() < CERT_LIFETIME + Duration::from_secs(5),
        "{:?}",
        started.elapsed()
    );
    manager.stop().await;
}

#[tokio::test]
async fn session_closes_when_certificate_expires() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let own = manager.credentials.identity().unwrap();
    let channel = manager
        .client(&short_lived(&manager, state.path(), &own))
        .await
        .unwrap();
    let (up, messages) = mpsc::channel(4);
    let hello = v1::Hello {
        api_version: 1,
        description: Some(v1::NodeDescription {
            model_version: shoal_core::store::ENTRY_VERSION,
            ..v1::NodeDescription::default()
        }),
        ..v1::Hello::default()
    };
    up.send(v1::SessionUp {
        up: Some(v1::session_up::Up::Hello(hello)),
    })
    .await
    .unwrap();
    let mut session = DispatcherClient::new(channel)
        .session(ReceiverStream::new(messages))
        .await
        .unwrap()
        .into_inner();
    let ended = async { while let Ok(Some(_)) = session.message().await {} };
    timeout(TEST_TIMEOUT, ended)
        .await
        .expect("the session outlived its certificate");
    manager.stop().await;
}

#[tokio::test]
async fn anonymous_requests_have_small_size_limit() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let (tls, name) = joining_config(root_digest(&manager.credentials.root_pem).unwrap()).unwrap();
    let channel = manager.connect(tls, name).await.unwrap();
    let request = v1::JoinRequest {
        csr: "x".repeat(1 << 20),
        ..v1::JoinRequest::default()
    };
    let error = CaClient::new(channel.clone()).join(request).await.unwrap_err();
    assert!(error.message().contains("too large"), "{error}");
    CaClient::new(channel)
        .get_root_certificate(v1::GetRootCertificateRequest {})
        .await
        .unwrap();
    manager.stop().await;
}
