//! A complete manager for tests, bootstrapped in a temporary directory and served on a free port, with client
//! helpers.
//!
//! Only image resolution is faked.

use crate::{
    BootstrapConfig, ImageResolver, Manager, ManagerConfig, RequestedPools, ResolveError, ResolvedImage,
    driver::{DriverExit, wall_now},
    prepare_joining,
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use shoal_api::{
    call::Managers,
    identity::{
        Credentials, Identity, LEAF_LIFETIME, LiveCredentials, NewKey, Root, client_config,
        manager_server_name,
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

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Resolves every image except those named `missing`. The tag `moving` resolves to a new digest each time.
#[derive(Default)]
pub(crate) struct FakeImages {
    lookups: AtomicU64,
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
        let lookups = self.lookups.fetch_add(1, Ordering::Relaxed);
        let digest = if reference.ends_with(":moving") {
            digest_of(&format!("{reference} {lookups}"))
        } else {
            digest_of(reference)
        };
        Ok(ResolvedImage {
            digest,
            platforms: Vec::new(),
        })
    }

    async fn registry_volumes(&self, _: &str, _: &str, _: Option<&[u8]>) -> Option<Vec<String>> {
        None
    }

    /// Returns the architectures named in the reference: `app:amd64-arm64` has both.
    async fn registry_platforms(
        &self,
        reference: &str,
        _: &str,
        _: Option<&[u8]>,
    ) -> Vec<shoal_core::model::Platform> {
        let listed = ["amd64", "arm64"]
            .into_iter()
            .filter(|arch| reference.contains(arch));
        let linux = |arch: &str| shoal_core::model::Platform {
            os: "linux".to_owned(),
            arch: arch.to_owned(),
        };
        listed.map(linux).collect()
    }

    async fn is_local(&self, reference: &str) -> bool {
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
    /// Bootstraps a new cluster in `<state>/raft`.
    pub(crate) async fn bootstrap(state: &Path) -> Self {
        let bootstrapped = Box::pin(Manager::bootstrap(BootstrapConfig {
            containers: Default::default(),
            dir: state.join("raft"),
            spec: shoal_core::model::ClusterSpec {
                name: "test".to_owned(),
                ..Default::default()
            },
            address: "127.0.0.1:2377".to_owned(),
            availability: Availability::Active,
            pools: RequestedPools::default(),
            routes: Vec::new(),
        }))
        .await
        .unwrap();
        Self::start(state, bootstrapped.credentials).await
    }

    /// Joins a new manager in `<state>/raft` to the cluster of `other`. It is serving on return, but may not
    /// be a voter yet.
    pub(crate) async fn join(other: &Self, state: &Path) -> Self {
        let (_, token) = other.manager.tokens().unwrap();
        let listener = listen_on_unique_address().await;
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
        let credentials = key.into_credentials(joined.certificate, joined.root_certificate);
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
        let listener = listen_on_unique_address().await;
        Self::start_at(state, credentials, listener, Vec::new()).await
    }

    /// Restarts a manager at its previous address, so that the others find it.
    pub(crate) async fn restart_at(state: &Path, credentials: Credentials, address: SocketAddr) -> Self {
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
            data_program: Default::default(),
            dir: state.join("raft"),
            live: LiveCredentials::new(&credentials).unwrap(),
            credentials: credentials.clone(),
            address: address.to_string(),
            managers,
            version: "0.0.0-test".to_owned(),
            kernel: "test".to_owned(),
            is_development: false,
        };
        let manager = Manager::start(
            config,
            listener,
            Arc::new(FakeImages::default()),
            shutdown.clone(),
        )
        .await
        .unwrap();
        assert!(
            tokio::time::timeout(TEST_TIMEOUT, manager.wait_until_serving())
                .await
                .unwrap()
        );
        let identity = credentials.identity().unwrap();
        let shoal_api::identity::Principal::Node { id, .. } = identity.party else {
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

    pub(crate) async fn stop(self) -> DriverExit {
        self.shutdown.cancel();
        tokio::time::timeout(TEST_TIMEOUT, self.manager.wait())
            .await
            .unwrap()
    }

    /// Decrypts the cluster's root from the data directory, as the manager does.
    pub(crate) fn root(&self, state: &Path) -> Root {
        let wrapping = crate::storage::WrappingKey::from_node_key(self.credentials.key_pem.as_bytes());
        let dir = state.join("raft");
        let key = crate::storage::ClusterKey::load_or_create(&dir, self.cluster.as_str(), &wrapping).unwrap();
        let view = self.manager.handle().view();
        let status = &view.cluster().unwrap().status;
        let pem = key.open(&status.sealed_root_key).unwrap();
        Root::from_pem(&status.root_certificate, std::str::from_utf8(&pem).unwrap()).unwrap()
    }

    pub(crate) async fn client(&self, credentials: &Credentials) -> Result<Channel, tonic::transport::Error> {
        let live = LiveCredentials::new(credentials).unwrap();
        self.connect(client_config(&live).unwrap(), manager_server_name(&self.cluster))
            .await
    }

    pub(crate) async fn connect(
        &self,
        tls: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Channel, tonic::transport::Error> {
        let address = self.address;
        let connector = tower::service_fn(move |_: Uri| {
            let tls = TlsConnector::from(Arc::clone(&tls));
            let name = name.clone();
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
    let certificate = root.issue(&key.csr_pem, identity, at, LEAF_LIFETIME).unwrap();
    key.into_credentials(certificate, root.certificate_pem().to_owned())
}

pub(crate) fn now() -> WallTime {
    wall_now()
}

/// Polls until the condition holds.
pub(crate) async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    wait_for(description, async || condition().await.then_some(())).await;
}

/// Polls until `poll` returns a value.
pub(crate) async fn wait_for<T>(description: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            if let Some(found) = poll().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let found = tokio::time::timeout(TEST_TIMEOUT, waiting).await;
    found.unwrap_or_else(|_elapsed| panic!("timed out waiting for: {description}"))
}

/// Listens on a loopback address used by no other test, so that the port is still free when a manager
/// restarts.
pub(crate) async fn listen_on_unique_address() -> TcpListener {
    static COUNT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = COUNT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    TcpListener::bind((Ipv4Addr::new(127, 1, high, low), 0))
        .await
        .unwrap()
}
