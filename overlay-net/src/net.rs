//! The node's network as the worker has it in hand.
//!
//! A handle: the work is the keeper's task's and the engine's thread's. Dropping the last one stops both and changes
//! nothing in the kernel or in `shoal-net`: links, tables, names, ports and connections go on.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use crate::desired::{Desired, Endpoint, EndpointId, Tables, Tag};
use crate::engine::{self, ApplyError, AttachError, EngineThread, Findings, KernelError, NetStatus};
use crate::keeper::{Activity, Command, Keeper, QUEUE};
use crate::namespace::{self, Namespace, NamespaceError};
use crate::nodes::{Narrow, Nodes, PATIENCE};
use crate::process::{self, Place, Process};
use crate::wireguard::{self, End, Keys, PublicKey};

/// Where a node's network keeps its files, and how it marks what it makes.
#[derive(Debug, Clone)]
pub struct NetConfig {
    /// The mark of this Shoal.
    pub tag: Tag,
    /// A directory of its own, emptied by a reboot.
    pub run_dir: PathBuf,
    /// The program `shoal-net`: the part of the network that needs a living process.
    pub program: PathBuf,
    /// The node's keys for encrypted networks; without any they end at this node.
    pub keys: Option<Keys>,
    /// WireGuard devices that `shoal-net` runs, for a kernel that has none: the names of their links in the router, and the
    /// sockets that configure them.
    pub devices: BTreeMap<String, PathBuf>,
}

/// The node's network.
#[derive(Debug, Clone)]
pub struct Net {
    engine: Arc<EngineThread>,
    keeper: mpsc::Sender<Command>,
    nodes: Arc<Nodes>,
    activity: Activity,
}

/// The node's network could not be opened, or not be removed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Its directory could not be made.
    #[error("make {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// The router's namespace could not be made or found.
    #[error("the router's network namespace")]
    Router(#[source] NamespaceError),
    /// The process could not be ended.
    #[error("end shoal-net")]
    Process(#[source] std::io::Error),
    /// The kernel refused.
    #[error(transparent)]
    Kernel(#[from] KernelError),
}

impl NetConfig {
    /// The file that the router's namespace is mounted on.
    pub fn router(&self) -> PathBuf {
        self.run_dir.join("router")
    }

    fn mesh(&self) -> Option<End> {
        self.keys.clone().map(|keys| End {
            keys,
            socket: self.run_dir.join("wireguard.sock"),
        })
    }

    fn place(&self) -> Place {
        Place {
            tag: self.tag.clone(),
            router: self.router(),
            program: self.program.clone(),
            socket: self.run_dir.join("shoal-net.sock"),
            log: self.run_dir.join("shoal-net.log"),
        }
    }
}

impl Net {
    /// Makes the router and the link to it, or takes over those that are there with all connections through them,
    /// and removes what this Shoal left and `desired` does not have. Starts `shoal-net`, or goes on with the one that
    /// is there; if it cannot be started, the status says so and it is tried again.
    ///
    /// Called in the host's network namespace, by a runtime with all drivers, on which its task goes on.
    pub async fn open(config: NetConfig, desired: Desired) -> Result<Self, OpenError> {
        fs::create_dir_all(&config.run_dir).map_err(|source| OpenError::Directory {
            path: config.run_dir.clone(),
            source,
        })?;
        let mesh = config.mesh().filter(|_| !wireguard::is_in_the_kernel());
        let mesh = mesh.map(|end| end.socket);
        let process = Process::new(config.place(), config.devices.clone(), mesh);
        let (router, tables) = (config.router(), Arc::clone(&desired.tables));
        let start = async |desired| start(config, desired).await;
        let (narrow, narrowed) = watch::channel(Narrow::default());
        let (task, engine) = Keeper::open(process, desired, narrowed, start).await?;
        let (keeper, queue) = mpsc::channel(QUEUE);
        let (leaving, left) = mpsc::channel(QUEUE);
        let nodes = Arc::new(Nodes::start(router, tables, narrow, leaving, engine.tell.clone()));
        let activity = task.activity();
        tokio::spawn(task.run(queue, left, Arc::downgrade(&nodes)));
        Ok(Self {
            engine,
            keeper,
            nodes,
            activity,
        })
    }

    /// Puts tables in force; returns when the kernel has them and names are answered from them. Tables of the revision
    /// in force replace it, so that a backend known here to be dead is taken out at once ([`Tables::without`]); older
    /// ones are refused. They are put in force also when the caller stops waiting.
    pub async fn apply(&self, tables: Arc<Tables>) -> Result<(), ApplyError> {
        let applied = self.ask(|reply| Command::Apply(tables, reply)).await;
        applied.unwrap_or(Err(ApplyError::Closed))
    }

    /// Waits until no other node gives new connections to these addresses and the last ones are established, at most a
    /// second: their containers are about to be stopped.
    pub async fn leave(&self, addresses: Vec<IpAddr>) {
        let left = async {
            self.nodes.leave(addresses.clone()).await;
            let (reply, answer) = oneshot::channel();
            let command = engine::Command::Namespaces(addresses.into_iter().collect(), reply);
            if self.engine.send(command).await
                && let Ok(namespaces) = answer.await
            {
                engine::await_handshakes(namespaces).await;
            }
        };
        let _late = tokio::time::timeout(PATIENCE, left).await;
    }

    /// Gives a container its links and names; again with the same changes nothing. When it returns, the nodes that share
    /// a network with it route its addresses here, unless they are slow. A caller that stops waiting has to ask again.
    pub async fn attach(&self, endpoint: Endpoint) -> Result<(), AttachError> {
        let places = endpoint.routed();
        let addresses = places.flat_map(|place| place.addresses.iter()).collect();
        let attach = self.ask(|reply| Command::Attach(Box::new(endpoint), reply));
        let (attached, ()) = tokio::join!(attach, self.nodes.arrive(addresses));
        attached.unwrap_or(Err(AttachError::Closed))
    }

    /// Takes a container that has ended out of all tables; its links go with its namespace.
    pub async fn detach(&self, id: &EndpointId) -> Result<(), KernelError> {
        let closed = || Err(KernelError::closed());
        self.ask(|reply| Command::Detach(id.clone(), reply))
            .await
            .unwrap_or_else(closed)
    }

    /// Has the node use another key for encrypted networks; returns it once the node is about to. Connections go on.
    pub async fn change_key(&self) -> Result<PublicKey, KernelError> {
        let (reply, answer) = oneshot::channel();
        let sent = self.engine.send(engine::Command::ChangeKey(reply)).await;
        let changed = if sent { answer.await.ok() } else { None };
        changed.unwrap_or_else(|| Err(KernelError::closed()))
    }

    /// Compares all that should be with what the kernel has and with what becomes of packets to other nodes. What is
    /// different in the kernel is put right.
    pub async fn verify(&self) -> Result<Findings, KernelError> {
        let (reply, answer) = oneshot::channel();
        let sent = self.engine.send(engine::Command::Verify(reply)).await;
        self.nodes.test().await;
        let verified = if sent { answer.await.ok() } else { None };
        verified.unwrap_or_else(|| Err(KernelError::closed()))
    }

    /// Why a request is not done yet: the part of the network that is at work, and for how long.
    pub fn delay(&self) -> String {
        self.activity.reason()
    }

    /// How the network is, and every change of that.
    pub fn status(&self) -> watch::Receiver<NetStatus> {
        self.engine.tell.subscribe()
    }

    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.keeper.send(command(reply)).await.ok()?;
        answer.await.ok()
    }
}

/// The thread must start in the host's namespace, and a pool's thread is in it as well.
async fn start(config: NetConfig, desired: Desired) -> Result<EngineThread, OpenError> {
    let opened = tokio::task::spawn_blocking(move || {
        let router = router(&config.router()).map_err(OpenError::Router)?;
        let mesh = config.mesh();
        Ok(EngineThread::start(config.tag, router, mesh, desired)?)
    });
    opened
        .await
        .unwrap_or_else(|_ended| Err(OpenError::Kernel(KernelError::closed())))
}

/// Ends `shoal-net` and takes everything of this Shoal's network out of the kernel, whoever made it; connections
/// through it end.
pub async fn purge(config: NetConfig) -> Result<(), OpenError> {
    let done = tokio::task::spawn_blocking(move || {
        process::end(&config.place()).map_err(OpenError::Process)?;
        engine::purge(&config.tag)?;
        namespace::unpin(&config.router()).map_err(OpenError::Router)
    });
    done.await
        .unwrap_or_else(|_ended| Err(OpenError::Kernel(KernelError::closed())))
}

/// The router's namespace: the one that is there, or a new one.
fn router(path: &Path) -> Result<Namespace, NamespaceError> {
    match Namespace::open(path) {
        Ok(there) => Ok(there),
        Err(error) if error.is_gone() => {
            namespace::unpin(path)?;
            Namespace::create(path)
        }
        Err(error) => Err(error),
    }
}
