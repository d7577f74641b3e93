//! The worker's public door: everything put together, started and stopped.
//!
//! Called by the node; owns no decision of its own.

use crate::board::Board;
use crate::clients::Clients;
use crate::crash;
use crate::dial::Dial;
use crate::disk::{Disk, DiskError, Kept};
use crate::docker_socket::DockerSocket;
use crate::local::{LocalService, NodeFacts, WorkerView};
use crate::membership::Membership;
use crate::name::task_of;
use crate::network::{
    HostState, NetworkHub, NodeSide, Opening, Overlay, PortsTaken, cdi_devices, encryption, has_links,
    keep_described, watch_host,
};
use crate::node_runtime::NodeRuntime;
use crate::other_nodes::OtherNodes;
use crate::pauses::Pauses;
use crate::payloads::Payloads;
use crate::runtime::TaskRuntime;
use crate::session::{Contact, Leaving, SessionParts, keep_open};
use crate::space::ImageLimits;
use crate::storage::{Storage, Tidying};
use crate::streams::Streams;
use crate::supervisor::{Parts, Supervisor};
use crate::task::{Failure, Found, Link};
use crate::volumes;
use futures::future::BoxFuture;
use shoal_agent_runtime::volumes::VolumeError;
use shoal_agent_runtime::{ContainerId, Runtime};
use shoal_core::model::{Bytes, CpuNanos, GenericResources, NodeDescription, NodeId, Platform, Resources};
use shoal_overlay_net::wireguard::{KeyError, Keys};
use shoal_overlay_net::{Net, NetConfig};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// Updates that wait for the supervisor; a session sends one at a time.
const MESSAGES: usize = 8;

/// A manager that is there hears a goodbye at once.
const GOODBYE: Duration = Duration::from_secs(3);

/// What a worker is started with.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// `<state>/worker`.
    pub state_dir: PathBuf,
    pub facts: NodeFacts,
    pub hostname: String,
    /// The address by which other nodes reach this one; empty where it listens locally only.
    pub address: String,
    pub node: NodeId,
    /// The node's engine labels.
    pub labels: BTreeMap<String, String>,
    /// What its operator says that it has.
    pub generic: GenericResources,
    /// What is the node's own in its network.
    pub side: NodeSide,
    pub net: NetConfig,
    /// When images that nothing uses are removed.
    pub images: ImageLimits,
}

/// The worker could not be started.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("taking up the containers of this node: {0}")]
    Containers(String),
    #[error("reading the machine's boot id")]
    Boot(#[source] std::io::Error),
    #[error("opening the network of this node's containers")]
    Network(#[from] shoal_overlay_net::OpenError),
    #[error("the key for encrypted networks")]
    Key(#[from] KeyError),
    #[error("reading the volumes of this node")]
    Volumes(#[from] VolumeError),
    #[error("reading the list of held folders")]
    HostPaths(#[source] std::io::Error),
    #[error("the worker is stopping")]
    Stopped,
}

impl WorkerError {
    fn containers(failure: Failure) -> Self {
        Self::Containers(failure.message)
    }
}

/// A running worker. Dropping it stops the worker at once; containers go on in either case.
#[derive(Debug)]
pub struct Worker {
    view: WorkerView,
    identity: NodeIdentity,
    membership: watch::Receiver<Membership>,
    leaving: watch::Sender<Leaving>,
    session: JoinHandle<()>,
    supervisor: JoinHandle<()>,
    _describing: AbortOnDropHandle<()>,
}

/// Updates the host name and address that a running worker reports.
#[derive(Clone, Debug)]
pub struct NodeIdentity(watch::Sender<NodeDescription>);

impl NodeIdentity {
    pub fn set(&self, hostname: &str, address: &str) {
        self.0.send_if_modified(|description| {
            let changed = description.hostname != hostname || description.address != address;
            hostname.clone_into(&mut description.hostname);
            address.clone_into(&mut description.address);
            changed
        });
    }
}

impl Worker {
    /// Takes up what was assigned before, and opens a session as soon as a manager answers.
    ///
    /// # Errors
    /// Where the disk or the containers of an earlier daemon cannot be read.
    pub async fn start(
        config: WorkerConfig,
        runtime: Runtime,
        dial: Arc<dyn Dial>,
    ) -> Result<Self, WorkerError> {
        let boot = boot_id().await?;
        let (disk, kept) = open_disk(config.state_dir.clone()).await?;
        crash::reached("worker.open.1-disk-read");
        let description = watch::Sender::new(describe(&runtime, &config).await?);
        let storage = Storage::open(&config, &runtime, &dial, &description).await?;
        let node_runtime = Arc::new(node_runtime(&config, &runtime, &dial, &storage));
        let found = node_runtime.list().await.map_err(WorkerError::containers)?;
        crash::reached("worker.open.2-containers-listed");
        let network = Arc::new(open_network(&config, &kept, &found, &node_runtime).await?);
        description.send_modify(|described| described.encryption = encryption(&network.status().borrow()));
        crash::reached("worker.open.3-network-open");
        let (board, clients) = (Arc::new(Board::default()), Arc::new(Clients::default()));
        let pauses = paused(&runtime, &found);
        let (room, tidying) = storage.maintain(&runtime, &board, &kept, config.images);
        let (ports, describing) = describe_changes(&runtime, &network, (room.clone(), tidying), &description);
        let (link, linked) = watch::channel(Link::Lost);
        let (contact, contacted) = watch::channel(Contact::Lost("it has only just started".to_owned()));
        let (membership, member) = watch::channel(Membership::default());
        let (leaving, (messages, inbox)) = (watch::Sender::default(), mpsc::channel(MESSAGES));
        let supervisor = Supervisor::new(Parts {
            runtime: node_runtime,
            board: Arc::clone(&board),
            disk,
            kept,
            found,
            boot,
            link: linked,
            network: Arc::clone(&network),
            ports,
            clients: Arc::clone(&clients),
            pauses: Arc::clone(&pauses),
        });
        let view = WorkerView {
            board: Arc::clone(&board),
            facts: Arc::new(config.facts),
            description: description.subscribe(),
            contact: contacted,
            network: network.status(),
            steps: network.steps(),
            care: network.care(),
            pauses,
            storage,
            disk: room,
        };
        let local = LocalService::new(runtime.clone(), watch::channel(Some(view.clone())).1);
        let streams = Streams::new(Arc::clone(&dial), Arc::clone(&board), clients, runtime, local);
        let parts = SessionParts {
            streams: Arc::new(streams),
            dial,
            board,
            supervisor: messages,
            description: description.subscribe(),
            in_force: Arc::new(move || network.position_in_force()),
            contact,
            membership,
            leaving: leaving.subscribe(),
            start_is_known: Arc::default(),
            resume: watch::Sender::default(),
        };
        Ok(Self {
            view,
            identity: NodeIdentity(description),
            membership: member,
            leaving,
            session: tokio::spawn(keep_open(parts, link)),
            supervisor: tokio::spawn(supervisor.run(inbox)),
            _describing: describing,
        })
    }

    /// For the local service.
    pub fn view(&self) -> WorkerView {
        self.view.clone()
    }

    pub fn identity(&self) -> NodeIdentity {
        self.identity.clone()
    }

    /// Whether a session is open, and with whom.
    pub fn contact(&self) -> watch::Receiver<Contact> {
        self.view.contact.clone()
    }

    /// What the node says of itself.
    pub fn description(&self) -> watch::Receiver<NodeDescription> {
        self.view.description.clone()
    }

    /// What the managers say of this node itself.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.membership.clone()
    }

    /// Ends all this for good. Tasks are neither begun nor reported any more while `containers` ends them; then the managers
    /// hear that the node has left.
    pub async fn leave<T>(mut self, containers: impl Future<Output = T>) -> T {
        self.leaving.send_replace(Leaving::Quiet);
        self.supervisor.abort();
        // Aborted, which is no news.
        drop((&mut self.supervisor).await);
        let ended = containers.await;
        self.leaving.send_replace(Leaving::Goodbye);
        if timeout(GOODBYE, &mut self.session).await.is_err() {
            tracing::warn!(
                "no manager has heard that this node left: it will be down after three missed heartbeats"
            );
            self.session.abort();
        }
        ended
    }

    /// Ends the session and the keepers. Containers and their shims go on.
    pub async fn stop(self) {
        self.session.abort();
        // Ended by its session's end: the last sender of its messages is gone. A panic was logged when it was.
        drop(self.session.await);
        drop(self.supervisor.await);
    }
}

async fn boot_id() -> Result<String, WorkerError> {
    let boot = tokio::fs::read_to_string("/proc/sys/kernel/random/boot_id").await;
    Ok(boot.map_err(WorkerError::Boot)?.trim().to_owned())
}

async fn open_disk(path: PathBuf) -> Result<(Disk, Kept), WorkerError> {
    let opened = tokio::task::spawn_blocking(move || Disk::open(&path)).await;
    Ok(opened.map_err(|_stopping| WorkerError::Stopped)??)
}

fn node_runtime(
    config: &WorkerConfig,
    runtime: &Runtime,
    dial: &Arc<dyn Dial>,
    storage: &Storage,
) -> NodeRuntime {
    NodeRuntime::new(
        runtime.clone(),
        config.side.host_v4().into(),
        OtherNodes::new(Arc::clone(dial)),
        Payloads::new(Arc::clone(dial)),
        DockerSocket::new(&config.facts.run_dir),
        storage.clone(),
    )
}

/// The containers that an earlier daemon left paused.
fn paused(runtime: &Runtime, found: &[(ContainerId, Found)]) -> Arc<Pauses> {
    let containers = found.iter().map(|(id, _)| id.clone());
    Arc::new(Pauses::new(containers.filter(|id| runtime.is_paused(id))))
}

/// What runs stays attached; the network has it in hand again when this returns.
async fn open_network(
    config: &WorkerConfig,
    kept: &Kept,
    found: &[(ContainerId, Found)],
    runtime: &NodeRuntime,
) -> Result<NetworkHub, WorkerError> {
    let mut attached = Vec::new();
    for (container, found) in found {
        let task = task_of(container).and_then(|(task, _)| kept.set.tasks.get(&task));
        let Some(task) = task.filter(|task| has_links(task) && !matches!(found, Found::Exited(_))) else {
            continue;
        };
        // One that has ended meanwhile is seen by its keeper.
        if let Ok(namespace) = runtime.namespace(container).await {
            attached.push((task, container.clone(), namespace));
        }
    }
    let opening = Opening {
        node: config.node.clone(),
        side: config.side.clone(),
        tables: &kept.tables,
        at: kept.set.at,
        failing: kept.failing(),
        attached,
    };
    let key = config.state_dir.join("wireguard.key");
    let keys = tokio::task::spawn_blocking(move || Keys::open(&key)).await;
    let net = NetConfig {
        keys: Some(keys.map_err(|_stopping| WorkerError::Stopped)??),
        ..config.net.clone()
    };
    let open = |desired| -> BoxFuture<'static, _> {
        Box::pin(async move {
            let net: Arc<dyn Overlay> = Arc::new(Net::open(net, desired).await?);
            Ok(net)
        })
    };
    Ok(NetworkHub::open(opening, open).await?)
}

/// Keeps the node's description as its host and its network are; gives the ports that others have taken.
fn describe_changes(
    runtime: &Runtime,
    network: &NetworkHub,
    (of_disk, tidying): Tidying,
    description: &watch::Sender<NodeDescription>,
) -> (watch::Receiver<PortsTaken>, AbortOnDropHandle<()>) {
    let (ports, taken) = watch::channel(PortsTaken::default());
    // As it is described already, so that nothing is taken back before the first look.
    let (host, of_host) = watch::channel(HostState {
        problems: Vec::new(),
        devices: description.borrow().devices.clone(),
    });
    let watching = watch_host(runtime.clone(), of_disk, host);
    let watching_volumes = volumes::watch_volumes(runtime.clone(), description.clone());
    let keeping = keep_described(network.status(), of_host, description.clone(), ports);
    let describing = tokio::spawn(async move {
        tokio::select! {
            () = keeping => {}
            () = watching => {}
            () = watching_volumes => {}
            () = tidying => {}
        }
    });
    (taken, AbortOnDropHandle::new(describing))
}

async fn describe(runtime: &Runtime, config: &WorkerConfig) -> Result<NodeDescription, WorkerError> {
    let facts = runtime.facts();
    Ok(NodeDescription {
        hostname: config.hostname.clone(),
        platform: Platform {
            os: facts.os.clone(),
            arch: facts.architecture.clone(),
        },
        resources: Resources {
            cpu: CpuNanos(u64::from(facts.cpus) * 1_000_000_000),
            memory: Bytes(facts.memory),
        },
        generic: config.generic.clone(),
        devices: cdi_devices(runtime).await,
        engine_version: config.facts.version.clone(),
        engine_labels: config.labels.clone(),
        address: config.address.clone(),
        routes: Vec::new(),
        problems: Vec::new(),
        volumes: volumes::on_disk(runtime).await?,
        encryption: None,
        paths: BTreeMap::new(),
        host_paths: BTreeMap::new(),
        model_version: shoal_core::store::ENTRY_VERSION,
    })
}
