//! Tests of the image server over mutual TLS on loopback.
//!
//! The store is empty, so a read that passes authorization fails with `NotFound`.

use super::grants::GRANT_LIFETIME;
use super::*;
use shoal_api::identity::{Credentials, Identity, LEAF_LIFETIME, LiveCredentials, NewKey, Root};
use shoal_api::v1::{self, images_client::ImagesClient};
use shoal_core::model::{ClusterId, IdGen, Role, WallTime};
use shoal_images::image::ImagesConfig;
use std::net::Ipv4Addr;
use tonic::Code;

fn node(number: u64) -> NodeId {
    NodeId::mint(&mut IdGen::from_number(number))
}

fn cluster(number: u64) -> ClusterId {
    ClusterId::mint(&mut IdGen::from_number(number))
}

fn image(number: u8) -> Digest {
    Digest::of(&[number])
}

fn now() -> WallTime {
    WallTime(i64::try_from(jiff::Timestamp::now().as_nanosecond()).unwrap())
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn worker(number: u64) -> Identity {
    Identity::node(cluster(1), node(number), Role::Worker)
}

fn issue(root: &Root, identity: &Identity) -> Credentials {
    let key = NewKey::generate().unwrap();
    let certificate = root.issue(&key.csr_pem, identity, now(), LEAF_LIFETIME).unwrap();
    key.into_credentials(certificate, root.certificate_pem().to_owned())
}

fn peers(credentials: &Credentials) -> Peers {
    Peers::new(&LiveCredentials::new(credentials).unwrap(), &cluster(1)).unwrap()
}

/// The server of node 0.
struct Source {
    root: Root,
    live: Arc<LiveCredentials>,
    server: ImageServer,
    _dir: tempfile::TempDir,
}

impl Source {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = ImagesConfig {
            dir: dir.path().join("runtime"),
            registries: Default::default(),
        };
        let root = Root::generate(&cluster(1), now()).unwrap();
        let live = LiveCredentials::new(&issue(&root, &worker(0))).unwrap();
        let peers = Peers::new(&live, &cluster(1)).unwrap();
        let server = ImageServer::new(Images::open(config).await.unwrap(), Some(peers));
        server.set_address(Some(loopback(0))).await;
        Self {
            root,
            live,
            server,
            _dir: dir,
        }
    }
}

/// Returns the status of a read from node 0, or `None` if the connection is rejected.
async fn read(credentials: &Credentials, port: u16, image: &Digest) -> Option<Code> {
    let channel = peers(credentials)
        .connect(&node(0), &loopback(port).to_string())
        .await;
    let request = v1::ImageReadRequest {
        node: node(0).to_string(),
        blob: Some(v1::ImageBlobRequest {
            image: image.to_string(),
            blob: image.to_string(),
            offset: 0,
        }),
    };
    let status = ImagesClient::new(channel.ok()?).read(request).await.unwrap_err();
    Some(status.code()).filter(|code| matches!(code, Code::NotFound | Code::PermissionDenied))
}

#[tokio::test]
async fn grant_is_valid_for_one_node_and_one_image() {
    let source = Source::new().await;
    let port = source.server.grant(node(1), image(1)).await.unwrap();
    assert_eq!(source.server.grant(node(2), image(2)).await, Some(port));
    for (caller, wanted, expect) in [
        (worker(1), 1, Some(Code::NotFound)),
        (worker(1), 2, Some(Code::PermissionDenied)),
        (worker(2), 1, Some(Code::PermissionDenied)),
        (worker(3), 1, None),
        (Identity::node(cluster(2), node(1), Role::Worker), 1, None),
        (Identity::admin(cluster(1), "ann"), 1, None),
    ] {
        let found = read(&issue(&source.root, &caller), port, &image(wanted)).await;
        assert_eq!(found, expect, "{caller:?} reads image {wanted}");
    }
    let foreign = Credentials {
        root_pem: source.root.certificate_pem().to_owned(),
        ..issue(&Root::generate(&cluster(1), now()).unwrap(), &worker(1))
    };
    assert_eq!(
        read(&foreign, port, &image(1)).await,
        None,
        "signed by another root"
    );
}

#[tokio::test]
async fn receiver_checks_the_current_certificate_of_the_source() {
    let source = Source::new().await;
    let port = source.server.grant(node(1), image(1)).await.unwrap();
    let receiver = issue(&source.root, &worker(1));
    let other_root = Root::generate(&cluster(1), now()).unwrap();
    for (presented, expect) in [
        (issue(&source.root, &worker(5)), None),
        (issue(&other_root, &worker(0)), None),
        (issue(&source.root, &worker(0)), Some(Code::NotFound)),
    ] {
        source.live.replace(&presented).unwrap();
        assert_eq!(read(&receiver, port, &image(1)).await, expect, "{presented:?}");
    }
}

#[tokio::test]
async fn port_is_released_for_a_manager_and_may_be_taken() {
    let source = Source::new().await;
    let port = source.server.grant(node(1), image(1)).await.unwrap();
    source.server.set_address(None).await;
    let manager = TcpListener::bind(loopback(port)).await.unwrap();
    assert_eq!(source.server.grant(node(1), image(1)).await, None);
    source.server.set_address(Some(loopback(port))).await;
    assert_eq!(source.server.grant(node(1), image(1)).await, None);
    drop(manager);
    assert_eq!(source.server.grant(node(1), image(1)).await, Some(port));
}

#[test]
fn grants_expire() {
    let grants = Grants::default();
    let start = Instant::now();
    grants.insert(node(1), image(1), start);
    assert!(grants.allows(&node(1), &image(1), start + GRANT_LIFETIME / 2));
    assert_eq!(grants.last_expiry(start), Some(start + GRANT_LIFETIME));
    assert!(!grants.allows(&node(1), &image(1), start + GRANT_LIFETIME));
    assert_eq!(grants.last_expiry(start + GRANT_LIFETIME), None);
}
