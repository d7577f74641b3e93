//! Tests against local managers that accept, refuse or ignore connections.
//!
//! A fake manager only performs the TLS handshake, which is all that connecting requires.

use super::*;
use crate::identity::{Credentials, Identity, LEAF_LIFETIME, NewKey, Root, server_config};
use shoal_core::model::{IdGen, NodeId, Role, WallTime};
use std::{
    error::Error,
    time::{Instant, SystemTime, UNIX_EPOCH},
};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

struct Cluster {
    id: ClusterId,
    root: Root,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let id = ClusterId::mint(&mut IdGen::from_number(seed));
        let root = Root::generate(&id, now()).unwrap();
        Self { id, root }
    }

    fn credentials(&self, role: Role) -> Arc<LiveCredentials> {
        let node = NodeId::mint(&mut IdGen::from_number(9));
        let key = NewKey::generate().unwrap();
        let identity = Identity::node(self.id.clone(), node, role);
        let certificate = self.root.issue(&key.csr_pem, &identity, now(), LEAF_LIFETIME);
        let credentials: Credentials =
            key.into_credentials(certificate.unwrap(), self.root.certificate_pem().to_owned());
        LiveCredentials::new(&credentials).unwrap()
    }

    /// Starts a fake manager that serves handshakes until the test ends. Returns its address.
    async fn manager(&self) -> String {
        let (listener, address) = bind_local().await;
        let acceptor = TlsAcceptor::from(server_config(&self.credentials(Role::Manager)).unwrap());
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((socket, _)) = listener.accept().await {
                open.push(acceptor.accept(socket).await);
            }
        });
        address
    }

    fn managers(&self, addresses: &[&str]) -> Managers {
        let addresses = addresses.iter().map(ToString::to_string).collect();
        Managers::new(addresses, &self.credentials(Role::Worker), &self.id).unwrap()
    }
}

fn now() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    WallTime(i64::try_from(since.as_nanos()).unwrap())
}

async fn bind_local() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[tokio::test]
async fn connects_to_first_reachable_manager_and_remembers_it() {
    let cluster = Cluster::new(1);
    let (_listener, silent) = bind_local().await;
    let (gone, refusing) = bind_local().await;
    drop(gone);
    let one = cluster.manager().await;
    let two = cluster.manager().await;
    let managers = cluster.managers(&[&silent, &refusing, &one, &two]);
    assert_eq!(managers.connect().await.unwrap().address, one);
    let start = Instant::now();
    assert_eq!(managers.connect().await.unwrap().address, one);
    assert!(
        start.elapsed() < NEXT_ATTEMPT_DELAY,
        "the last connected manager is tried first"
    );

    managers.avoid(&one);
    assert_eq!(managers.connect().await.unwrap().address, two);
    let mut seen = managers.subscribe();
    managers.set(vec![one.clone()]);
    seen.changed().await.unwrap();
    assert_eq!(*seen.borrow_and_update(), [one.as_str()]);
    assert_eq!(
        managers.connect().await.unwrap().address,
        one,
        "an avoided manager is used if it is the only one"
    );
}

#[tokio::test]
async fn avoided_managers_are_tried_last() {
    let managers = Cluster::new(1).managers(&["a:1", "b:1", "c:1"]);
    let order = || {
        let addresses = managers.0.addresses.borrow().clone();
        managers.history().order(&addresses).concat()
    };
    assert_eq!(order(), "a:1b:1c:1");
    managers.avoid("a:1");
    assert_eq!(order(), "b:1c:1a:1");
    managers.avoid("b:1");
    assert_eq!(order(), "c:1a:1b:1");
    managers.avoid("c:1");
    assert_eq!(order(), "a:1b:1c:1");
}

#[tokio::test]
async fn error_lists_every_address_and_cause() {
    let cluster = Cluster::new(1);
    let (gone, refusing) = bind_local().await;
    drop(gone);
    let foreign = Cluster::new(2).manager().await;
    let managers = cluster.managers(&[&refusing, &foreign, "no address"]);
    let error = managers.connect().await.unwrap_err().to_string();
    for part in [&refusing, "refused", &foreign, "certificate", "\"no address\""] {
        assert!(error.contains(part), "{part} is missing: {error}");
    }
    managers.set(Vec::new());
    let error = managers.connect().await.unwrap_err();
    assert!(matches!(error, CallError::NoAddress), "{error}");
}

#[tokio::test]
async fn joining_node_trusts_only_token_root() {
    let ours = Cluster::new(1);
    let theirs = Cluster::new(2);
    let token = JoinToken::new(ours.root.certificate_pem(), "secret").unwrap();
    let one = ours.manager().await;
    let other = theirs.manager().await;
    let managers = Managers::joining(vec![one.clone()], &token).unwrap();
    assert_eq!(managers.connect().await.unwrap().address, one);
    let error = managers.connect_to(&other).await.unwrap_err();
    assert!(
        matches!(&error, CallError::Connect { address, .. } if *address == other),
        "{error}"
    );
    assert!(error.source().is_some());
}

#[tokio::test]
async fn failover_picks_another_manager_when_the_machine_accepts_no_connection() {
    let cluster = Cluster::new(1);
    let mute = cluster.manager().await;
    let other = cluster.manager().await;
    let (gone, refusing) = bind_local().await;
    drop(gone);
    let managers = cluster.managers(&[&refusing, &other]);
    // An open but unresponsive connection, as to a host that lost power.
    let current = Connection {
        address: refusing,
        ..managers.connect_to(&mute).await.unwrap()
    };
    assert_eq!(managers.failover(&current, Duration::ZERO).await.address, other);
}
