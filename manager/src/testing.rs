//! A whole manager for tests: founded in a temporary folder, served on a free port, with clients.
//!
//! Images are made up; everything else is what the product runs.

use crate::{
    FoundConfig, ImageResolver, Manager, ManagerConfig, PoolsAsked, ResolveError, ResolvedImage,
    driver::{Ended, wall_now},
    prepare_joining,
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use shoal_api::{
    call::Managers,
    identity::{
        Credentials, Identity, LEAF_LIFE, LiveCredentials, NewKey, Root, client_config, server_name_of,
    },
    v1::{JoinRequest, ca_client::CaClient},
};
use shoal_core::model::{Availability, ClusterId, NodeId, WallTime};
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Uri};

pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// Knows every image but those called `missing`; a tag `moving` stands for another one each time it is asked for.
#[derive(Default)]
pub(crate) struct FakeImages {
    asked: AtomicU64,
}

pub(crate) fn digest_of(reference: &str) -> String {
    use sha2::{Digest, Sha256};
    format!("sha256:{}", hex::encode(Sha256::digest(reference)))
}

#[tonic::async_trait]
impl ImageResolver for FakeImages {
    async fn resolve(&self, reference: &str, login: Option<&[u8]>) -> Result<ResolvedImage, ResolveError> {
        let needs_login = reference.starts_with("private.example/") && login != Some(b"right");
        if needs_login || reference.starts_with("missing") {
            return Err(ResolveError {
                message: format!("image {reference:?} is neither here nor in its registry"),
                hint: "load it".to_owned(),
            });
        }
        let asked = self.asked.fetch_add(1, Ordering::Relaxed);
        let digest = if reference.ends_with(":moving") {
            digest_of(&format!("{reference} {asked}"))
        } else {
            digest_of(reference)
        };
        Ok(ResolvedImage {
            digest,
            platforms: Vec::new(),
        })
    }

    async fn is_here(&self, reference: &str) -> bool {
        !reference.starts_with("missing")
    }
}

pub(crate) struct TestManager {
    pub(crate) manager: Manager,
    pub(crate) shutdown: CancellationToken,
    pub(crate) address: SocketAddr,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) credentials: Credentials,
}

impl TestManager {
    /// A new cluster in `<state>/raft`.
    pub(crate) async fn found(state: &Path) -> Self {
        let founded = Manager::bootstrap(FoundConfig {
            folder: state.join("raft"),
            spec: shoal_core::model::ClusterSpec {
                name: "test".to_owned(),
                ..Default::default()
            },
            address: "127.0.0.1:2377".to_owned(),
            availability: Availability::Active,
            pools: PoolsAsked::default(),
            routes: Vec::new(),
        })
        .await
        .unwrap();
        Self::start(state, founded.credentials).await
    }

    /// A further manager of the cluster that another one belongs to, in `<state>/raft`. It serves when this returns, and may
    /// have no vote yet.
    pub(crate) async fn join(other: &Self, state: &Path) -> Self {
        let (_, token) = other.manager.tokens().unwrap();
        let listener = listen_alone().await;
        let managers = Managers::joining(vec![other.address.to_string()], &token).unwrap();
        let mut ca = CaClient::new(managers.connect().await.unwrap().channel);
        let key = NewKey::generate().unwrap();
        let request = JoinRequest {
            token: token.to_string(),
            csr: key.csr_pem.clone(),
            address: listener.local_addr().unwrap().to_string(),
            ..JoinRequest::default()
        };
        let joined = ca.join(request).await.unwrap().into_inner();
        let credentials = key.certified(joined.certificate, joined.root_certificate);
        prepare_joining(
            &state.join("raft"),
            &other.cluster,
            &joined.cluster_key,
            &credentials,
        )
        .unwrap();
        let managers = vec![other.address.to_string()];
        Self::start_at(state, credentials, listener, managers).await
    }

    pub(crate) async fn start(state: &Path, credentials: Credentials) -> Self {
        let listener = listen_alone().await;
        Self::start_at(state, credentials, listener, Vec::new()).await
    }

    /// Again where it was, so that others find it.
    pub(crate) async fn start_there(state: &Path, credentials: Credentials, address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        Self::start_at(state, credentials, listener, Vec::new()).await
    }

    pub(crate) async fn start_at(
        state: &Path,
        credentials: Credentials,
        listener: TcpListener,
        managers: Vec<String>,
    ) -> Self {
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let config = ManagerConfig {
            folder: state.join("raft"),
            live: LiveCredentials::new(&credentials).unwrap(),
            credentials: credentials.clone(),
            address: address.to_string(),
            managers,
            version: "0.0.0-test".to_owned(),
            kernel: "test".to_owned(),
        };
        let manager = Manager::start(
            config,
            listener,
            Arc::new(FakeImages::default()),
            shutdown.clone(),
        )
        .await
        .unwrap();
        assert!(tokio::time::timeout(PATIENCE, manager.serving()).await.unwrap());
        let identity = credentials.identity().unwrap();
        let shoal_api::identity::Party::Node { id, .. } = identity.party else {
            panic!("not a node's certificate");
        };
        Self {
            manager,
            shutdown,
            address,
            cluster: identity.cluster,
            node: id,
            credentials,
        }
    }

    pub(crate) async fn stop(self) -> Ended {
        self.shutdown.cancel();
        tokio::time::timeout(PATIENCE, self.manager.ended())
            .await
            .unwrap()
    }

    /// The cluster's root as the tests may use it: unsealed from the folder like the manager does.
    pub(crate) fn root(&self, state: &Path) -> Root {
        let wrapping = crate::storage::WrappingKey::from_node_key(self.credentials.key_pem.as_bytes());
        let folder = state.join("raft");
        let key =
            crate::storage::ClusterKey::load_or_create(&folder, self.cluster.as_str(), &wrapping).unwrap();
        let view = self.manager.handle().view();
        let status = &view.cluster().unwrap().status;
        let pem = key.open(&status.sealed_root_key).unwrap();
        Root::from_pem(&status.root_certificate, std::str::from_utf8(&pem).unwrap()).unwrap()
    }

    pub(crate) async fn client(&self, credentials: &Credentials) -> Result<Channel, tonic::transport::Error> {
        let live = LiveCredentials::new(credentials).unwrap();
        self.connect(client_config(&live).unwrap(), server_name_of(&self.cluster))
            .await
    }

    pub(crate) async fn connect(
        &self,
        tls: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Channel, tonic::transport::Error> {
        let address = self.address;
        let connector = tower::service_fn(move |_: Uri| {
            let (tls, name) = (TlsConnector::from(Arc::clone(&tls)), name.clone());
            async move {
                let socket = TcpStream::connect(address).await?;
                socket.set_nodelay(true)?;
                Ok::<_, std::io::Error>(TokioIo::new(tls.connect(name, socket).await?))
            }
        });
        let endpoint = Endpoint::from_static("http://manager.shoal");
        endpoint.connect_with_connector(connector).await
    }
}

pub(crate) fn issue(root: &Root, identity: &Identity, at: WallTime) -> Credentials {
    let key = NewKey::generate().unwrap();
    let certificate = root.issue(&key.csr_pem, identity, at, LEAF_LIFE).unwrap();
    key.certified(certificate, root.certificate_pem().to_owned())
}

pub(crate) fn now() -> WallTime {
    wall_now()
}

/// Waits for something that nobody announces.
pub(crate) async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    wait_for(what, async || is_so().await.then_some(())).await;
}

/// Looks until there is something.
pub(crate) async fn wait_for<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let found = tokio::time::timeout(PATIENCE, waiting).await;
    found.unwrap_or_else(|_elapsed| panic!("waited in vain: {what}"))
}

/// Listens on a loopback address that nobody else uses, so that the port is still free when a manager comes back to it.
pub(crate) async fn listen_alone() -> TcpListener {
    static COUNT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = COUNT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    TcpListener::bind((Ipv4Addr::new(127, 1, high, low), 0))
        .await
        .unwrap()
}
