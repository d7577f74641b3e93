//! The worker's handle to the node's network.
//!
//! The supervisor task and the engine's thread do the work. Dropping the last handle stops both but leaves
//! the kernel and `shoal-net` unchanged: links, tables, DNS, ports and connections keep working.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use crate::conntrack::Conntrack;
use crate::desired::{Desired, Endpoint, EndpointId, Tables, Tag};
use crate::engine::{self, ApplyError, AttachError, EngineThread, Findings, KernelError, NetStatus};
use crate::namespace::{self, Namespace, NamespaceError};
use crate::nodes::{CONFIRM_TIMEOUT, Nodes, PathMtus};
use crate::plan::tunnel::{mark, mesh_address};
use crate::process::{self, Process, ProcessConfig};
use crate::supervisor::{Activity, Command, NetSupervisor, QUEUE_CAPACITY};
use crate::wireguard::{self, Keys, MeshConfig, PublicKey};

/// The configuration of a node's network.
#[derive(Debug, Clone)]
pub struct NetConfig {
    /// The tag that marks this installation's kernel objects.
    pub tag: Tag,
    /// A private directory that is cleared on reboot.
    pub run_dir: PathBuf,
    /// The path of the `shoal-net` program.
    pub program: PathBuf,
    /// The node's WireGuard keys. Without them, encrypted networks do not extend beyond this node.
    pub keys: Option<Keys>,
    /// Userspace WireGuard devices for `shoal-net` to run: each link name in the router, with its
    /// configuration socket.
    pub devices: BTreeMap<String, PathBuf>,
}

/// A handle to the node's network.
#[derive(Debug, Clone)]
pub struct Net {
    engine: Arc<EngineThread>,
    supervisor: mpsc::Sender<Command>,
    nodes: Arc<Nodes>,
    activity: Activity,
    router: PathBuf,
}

/// An error from opening or purging the node's network.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The run directory could not be created.
    #[error("create {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The router's namespace could not be created or opened.
    #[error("the router's network namespace")]
    Router(#[source] NamespaceError),
    /// The namespace that takes the host's place could not be entered.
    #[error("the rootless daemon's network namespace")]
    Host(#[source] NamespaceError),
    /// `shoal-net` could not be stopped.
    #[error("stop shoal-net")]
    Process(#[source] std::io::Error),
    /// The kernel rejected a change.
    #[error(transparent)]
    Kernel(#[from] KernelError),
}

impl NetConfig {
    /// Returns the file that the router's namespace is mounted on.
    pub fn router(&self) -> PathBuf {
        self.run_dir.join("router")
    }

    fn mesh(&self) -> Option<MeshConfig> {
        self.keys.clone().map(|keys| MeshConfig {
            keys,
            socket: self.run_dir.join("wireguard.sock"),
        })
    }

    fn process_config(&self) -> ProcessConfig {
        ProcessConfig {
            tag: self.tag.clone(),
            router: self.router(),
            program: self.program.clone(),
            socket: self.run_dir.join("shoal-net.sock"),
            log: self.run_dir.join("shoal-net.log"),
        }
    }
}

impl Net {
    /// Opens the node's network.
    ///
    /// Creates the router and its link to the host, or adopts existing ones without breaking connections.
    /// Removes this installation's objects that are not in `desired`. Starts `shoal-net` or adopts the
    /// running one; a failure to start it is reported in the status and retried.
    ///
    /// Must be called in the host's network namespace, on a Tokio runtime with all drivers enabled. The
    /// background tasks run on that runtime.
    pub async fn open(config: NetConfig, desired: Desired) -> Result<Self, OpenError> {
        fs::create_dir_all(&config.run_dir).map_err(|source| OpenError::Directory {
            path: config.run_dir.clone(),
            source,
        })?;
        let mesh = match config.mesh() {
            Some(end) if !wireguard::kernel_has_wireguard() => Some(end.socket),
            _ => None,
        };
        let process = Process::new(config.process_config(), config.devices.clone(), mesh);
        let router = config.router();
        let tables = Arc::clone(&desired.tables);
        let start = async |desired| start(config, desired).await;
        let (path_mtus_tx, path_mtus_rx) = watch::channel(PathMtus::default());
        let (task, engine) = NetSupervisor::open(process, desired, path_mtus_rx, start).await?;
        let (supervisor, queue) = mpsc::channel(QUEUE_CAPACITY);
        let (leaving, leaving_rx) = mpsc::channel(QUEUE_CAPACITY);
        let nodes = Arc::new(Nodes::start(
            router.clone(),
            tables,
            path_mtus_tx,
            leaving,
            engine.status_tx.clone(),
        ));
        let activity = task.activity();
        tokio::spawn(task.run(queue, leaving_rx, Arc::downgrade(&nodes)));
        Ok(Self {
            engine,
            supervisor,
            nodes,
            activity,
            router,
        })
    }

    /// Returns the addresses of the clients whose connections to local containers have come through these nodes. They
    /// include the nodes' own hosts. The result is empty if the kernel cannot list them.
    pub async fn clients_through(&self, nodes: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        let marks = nodes
            .into_iter()
            .flat_map(|node| [node, mesh_address(node)])
            .map(mark)
            .collect();
        let router = self.router.clone();
        let list = move || {
            Namespace::open(&router)
                .ok()?
                .enter(|| Conntrack::open()?.clients_by_marks(&marks))
                .ok()?
                .ok()
        };
        tokio::task::spawn_blocking(list)
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// Applies new network state and returns once both the kernel and DNS use it.
    ///
    /// `tables` may have the same revision as the current state, so that a backend known to be dead can be
    /// removed immediately ([`Tables::without`]). Older revisions are rejected. The change is applied even if
    /// the caller stops waiting.
    pub async fn apply(&self, tables: Arc<Tables>) -> Result<(), ApplyError> {
        let applied = self.call_supervisor(|reply| Command::Apply(tables, reply)).await;
        applied.unwrap_or(Err(ApplyError::Closed))
    }

    /// Prepares to stop the containers with these addresses. Waits up to a second until no other node sends
    /// them new connections and pending handshakes are complete.
    pub async fn leave(&self, addresses: Vec<IpAddr>) {
        let drained = async {
            self.nodes.leave(addresses.clone()).await;
            let (reply, response) = oneshot::channel();
            let command = engine::Command::Namespaces(addresses.into_iter().collect(), reply);
            if self.engine.send(command).await
                && let Ok(namespaces) = response.await
            {
                engine::await_handshakes(namespaces).await;
            }
        };
        let _late = tokio::time::timeout(CONFIRM_TIMEOUT, drained).await;
    }

    /// Sets up a container's links and DNS. Idempotent.
    ///
    /// Also waits briefly until the nodes that share a network with the container route its addresses here;
    /// slow nodes are not waited for. A caller that drops the future must call again.
    pub async fn attach(&self, endpoint: Endpoint) -> Result<(), AttachError> {
        let attachments = endpoint.routed();
        let addresses = attachments
            .flat_map(|attachment| attachment.addresses.iter())
            .collect();
        let attach = self.call_supervisor(|reply| Command::Attach(Box::new(endpoint), reply));
        let (attached, ()) = tokio::join!(attach, self.nodes.arrive(addresses));
        attached.unwrap_or(Err(AttachError::Closed))
    }

    /// Removes an exited container from all tables. Its links disappear with its namespace.
    pub async fn detach(&self, id: &EndpointId) -> Result<(), KernelError> {
        let closed = || Err(KernelError::closed());
        self.call_supervisor(|reply| Command::Detach(id.clone(), reply))
            .await
            .unwrap_or_else(closed)
    }

    /// Starts a rotation of the WireGuard key and returns the next public key. Connections are not
    /// interrupted.
    pub async fn change_key(&self) -> Result<PublicKey, KernelError> {
        let (reply, response) = oneshot::channel();
        let sent = self.engine.send(engine::Command::ChangeKey(reply)).await;
        let changed = if sent { response.await.ok() } else { None };
        changed.unwrap_or_else(|| Err(KernelError::closed()))
    }

    /// Checks the kernel against the desired state, repairs differences and probes the paths to other nodes.
    pub async fn verify(&self) -> Result<Findings, KernelError> {
        let (reply, response) = oneshot::channel();
        let sent = self.engine.send(engine::Command::Verify(reply)).await;
        self.nodes.probe_all().await;
        let verified = if sent { response.await.ok() } else { None };
        verified.unwrap_or_else(|| Err(KernelError::closed()))
    }

    /// Describes why a request is still pending: the busy component, and for how long.
    pub fn delay_reason(&self) -> String {
        self.activity.reason()
    }

    /// Subscribes to the network's status.
    pub fn status(&self) -> watch::Receiver<NetStatus> {
        self.engine.status_tx.subscribe()
    }

    async fn call_supervisor<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.supervisor.send(command(reply)).await.ok()?;
        response.await.ok()
    }
}

/// Starts the engine. Its threads stay in the host's namespace.
async fn start(config: NetConfig, desired: Desired) -> Result<EngineThread, OpenError> {
    let opened = tokio::task::spawn_blocking(move || {
        let router = open_router(&config.router()).map_err(OpenError::Router)?;
        let mesh = config.mesh();
        let started = namespace::in_host(|| EngineThread::start(config.tag, router, mesh, desired));
        Ok(started.map_err(OpenError::Host)??)
    });
    opened
        .await
        .unwrap_or_else(|_ended| Err(OpenError::Kernel(KernelError::closed())))
}

/// Stops `shoal-net` and removes all network objects with this tag from the kernel, whichever process created
/// them. Breaks existing connections.
pub async fn purge(config: NetConfig) -> Result<(), OpenError> {
    let done = tokio::task::spawn_blocking(move || {
        process::end(&config.process_config()).map_err(OpenError::Process)?;
        crate::floating::Leases::new(&config.run_dir).clear();
        namespace::in_host(|| engine::purge(&config.tag)).map_err(OpenError::Host)??;
        namespace::unpin(&config.router()).map_err(OpenError::Router)
    });
    done.await
        .unwrap_or_else(|_ended| Err(OpenError::Kernel(KernelError::closed())))
}

/// Opens the router's namespace, creating it if necessary.
fn open_router(path: &Path) -> Result<Namespace, NamespaceError> {
    match Namespace::open(path) {
        Ok(existing) => Ok(existing),
        Err(error) if error.is_gone() => {
            namespace::unpin(path)?;
            Namespace::create(path)
        }
        Err(error) => Err(error),
    }
}
