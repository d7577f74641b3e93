//! The worker's public entry point: assembles, starts and stops its components.

use crate::crash;
use crate::data::storage::{DiskMaintenance, Storage};
use crate::data::volumes;
use crate::images::image_gc::ImageLimits;
use crate::images::image_server::ImageServer;
use crate::local::events::NodeEvents;
use crate::local::{LocalService, NodeFacts, WorkerView};
use crate::network::proxy;
use crate::network::{
    HostState, HubConfig, NetworkHub, NodeNetConfig, Overlay, PortConflicts, cdi_devices, encryption,
    has_links, update_description, watch_host,
};
use crate::session::board::Board;
use crate::session::dial::Dial;
use crate::session::membership::Membership;
use crate::session::streams::Streams;
use crate::session::{self, Contact, LeaveState, SessionContext, cloned::keep_open_unless_cloned};
use crate::tasks::clients::AttachedClients;
use crate::tasks::disk::{Disk, DiskError, StoredState};
use crate::tasks::docker_socket::DockerSocket;
use crate::tasks::name::task_of;
use crate::tasks::node_runtime::NodeRuntime;
use crate::tasks::pauses::PausedContainers;
use crate::tasks::payloads::PayloadCache;
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::supervisor::{Supervisor, SupervisorConfig};
use crate::tasks::task::{Connectivity, ExistingContainer, Failure};
use futures::future::BoxFuture;
use shoal_agent_runtime::volumes::VolumeError;
use shoal_agent_runtime::{ContainerId, Runtime};
use shoal_api::call::Peers;
use shoal_core::model::{Bytes, CpuNanos, GenericResources, NodeDescription, NodeId, Platform, Resources};
use shoal_overlay_net::wireguard::{KeyError, Keys};
use shoal_overlay_net::{Net, NetConfig};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// Capacity of the supervisor's queue. A session sends one update at a time.
const SUPERVISOR_QUEUE: usize = 8;

/// How long to wait for a manager to acknowledge that this node is leaving. A reachable one does so at once.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(3);

/// The configuration of a worker.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// The worker's state directory, `<state>/worker`.
    pub state_dir: PathBuf,
    pub facts: NodeFacts,
    pub hostname: String,
    /// The address at which other nodes reach this one. Empty if it only listens on loopback.
    pub address: String,
    pub node: NodeId,
    /// The node's engine labels.
    pub labels: BTreeMap<String, String>,
    /// The generic resources that the operator configured.
    pub generic: GenericResources,
    /// The node-local network settings.
    pub side: NodeNetConfig,
    pub net: NetConfig,
    /// The path of `shoal-http`, which need not exist until there are routes.
    pub http_program: PathBuf,
    /// Thresholds for image garbage collection.
    pub images: ImageLimits,
    pub logs: crate::LogRetention,
    /// Direct connections to other nodes. Without them, all images pass through a manager.
    pub peers: Option<Peers>,
    pub events: NodeEvents,
    /// Whether managers know that the daemon has started. It outlives the worker, so that a change of clusters
    /// does not start stopped containers whose restart policy is `always`.
    pub start_reported: Arc<AtomicBool>,
}

/// A failure to start the worker.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("adopting this node's containers: {0}")]
    Containers(String),
    #[error("reading the machine's boot id")]
    Boot(#[source] std::io::Error),
    #[error("opening the network of this node's containers")]
    Network(#[from] shoal_overlay_net::OpenError),
    #[error("the key for encrypted networks")]
    Key(#[from] KeyError),
    #[error("reading the volumes of this node")]
    Volumes(#[from] VolumeError),
    #[error("reading the host path records")]
    HostPaths(#[source] std::io::Error),
    #[error("starting the thread for the services' history")]
    History(#[source] std::io::Error),
    #[error("the worker is stopping")]
    Stopped,
}

impl WorkerError {
    fn containers(failure: Failure) -> Self {
        Self::Containers(failure.message)
    }
}

/// A running worker. End it with [`Worker::stop`] or [`Worker::leave`]: dropping it does not stop its session
/// or its supervisor.
#[derive(Debug)]
pub struct Worker {
    view: WorkerView,
    identity: NodeIdentity,
    membership: watch::Receiver<Membership>,
    leaving: watch::Sender<LeaveState>,
    session: JoinHandle<()>,
    supervisor: JoinHandle<()>,
    mirroring: AbortOnDropHandle<()>,
    _background: [AbortOnDropHandle<()>; 4],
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
    /// Resumes the stored assignments, and opens a session as soon as a manager responds.
    ///
    /// # Errors
    /// Fails if the stored state or the containers of an earlier daemon cannot be read.
    #[expect(clippy::too_many_lines, reason = "connects every component")]
    pub async fn start(
        config: WorkerConfig,
        runtime: Runtime,
        dial: Arc<dyn Dial>,
    ) -> Result<Self, WorkerError> {
        let (disk, stored) = open_disk(config.state_dir.clone()).await?;
        crash::reached("worker.open.1-disk-read");
        let (membership, member) = watch::channel(Membership::default());
        let mirrors = Arc::new(crate::data::mirrors::MirrorContext {
            node: config.node.clone(),
            runtime: runtime.clone(),
            dial: Arc::clone(&dial),
            data_program: config.facts.data_program.clone(),
            membership: member.clone(),
            storage: std::sync::OnceLock::new(),
        });
        let mirroring = AbortOnDropHandle::new(tokio::spawn(crate::data::mirrors::supervise(Arc::clone(
            &mirrors,
        ))));
        if stored.follows_older_release {
            crate::data::ledger::DataLedger::new(&runtime).catch_up().await;
        }
        let description = watch::Sender::new(describe(&runtime, &config).await?);
        let storage = Storage::open(&config, &runtime, &dial, &description).await?;
        mirrors.storage.get_or_init(|| storage.clone());
        let node_runtime = Arc::new(node_runtime(&config, &runtime, &dial, &storage));
        let found = node_runtime.list().await.map_err(WorkerError::containers)?;
        crash::reached("worker.open.2-containers-listed");
        let network = Arc::new(open_network(&config, &stored, &found, &node_runtime).await?);
        description.send_modify(|described| described.encryption = encryption(&network.status().borrow()));
        crash::reached("worker.open.3-network-open");
        let board = open_board(&config)?;
        let clients = Arc::new(AttachedClients::default());
        let pauses = paused(&runtime, &found);
        let (disk_problem, maintenance) =
            storage.maintain(&runtime, &board, &stored, config.images, &description);
        let disk_state = (disk_problem.clone(), maintenance);
        let (ports, describing) = describe_changes(&runtime, &network, disk_state, &description);
        let (link, linked) = watch::channel(Connectivity::Lost);
        let (contact, contacted) = watch::channel(Contact::Lost("it has only just started".to_owned()));
        let leaving = watch::Sender::default();
        let (messages, inbox) = mpsc::channel(SUPERVISOR_QUEUE);
        let supervisor = Supervisor::new(SupervisorConfig {
            runtime: node_runtime,
            board: Arc::clone(&board),
            disk,
            stored,
            found,
            boot: boot_id().await?,
            link: linked,
            network: Arc::clone(&network),
            ports,
            clients: Arc::clone(&clients),
            pauses: Arc::clone(&pauses),
        });
        let (proxy_metrics, proxying) = proxy::spawn(&config, &network, &dial, &contacted, &member);
        let (usage, sampling) =
            crate::local::usage::spawn(&runtime, &board, &proxy_metrics, network.routed_services());
        let probing = crate::data::disk_health::monitor(config.facts.state_dir.clone(), description.clone());
        let blaming =
            crate::data::disk_filler::monitor(runtime.clone(), Arc::clone(&board), description.clone());
        let probing = async move { tokio::join!(probing, blaming).0 };
        let view = WorkerView {
            board: Arc::clone(&board),
            clients,
            facts: Arc::new(config.facts),
            description: description.subscribe(),
            contact: contacted,
            network: network.status(),
            steps: network.steps(),
            network_admin: network.admin(),
            network_hub: Arc::downgrade(&network),
            pauses,
            storage,
            disk: disk_problem,
            usage,
            proxy_metrics,
        };
        let session_context = SessionContext {
            streams: streams(&dial, &view, runtime),
            dial,
            board,
            supervisor: messages,
            description: description.subscribe(),
            previews: network.previews(),
            applied_position: Arc::new(move || network.applied_position()),
            contact,
            membership,
            leaving: leaving.subscribe(),
            start_reported: config.start_reported,
            resume: watch::Sender::default(),
        };
        Ok(Self {
            view,
            identity: NodeIdentity(description),
            membership: member,
            leaving,
            session: session::thread::spawn(keep_open_unless_cloned(
                session_context,
                link,
                config.state_dir.join("cloned"),
            )),
            supervisor: tokio::spawn(supervisor.run(inbox)),
            mirroring,
            _background: [
                describing,
                proxying,
                sampling,
                AbortOnDropHandle::new(session::thread::spawn(probing)),
            ],
        })
    }

    /// Returns the view for the local service.
    pub fn view(&self) -> WorkerView {
        self.view.clone()
    }

    pub fn identity(&self) -> NodeIdentity {
        self.identity.clone()
    }

    pub fn image_server(&self) -> ImageServer {
        self.view.storage.image_server.clone()
    }

    /// Subscribes to the session state.
    pub fn contact(&self) -> watch::Receiver<Contact> {
        self.view.contact.clone()
    }

    /// Subscribes to the node's description.
    pub fn description(&self) -> watch::Receiver<NodeDescription> {
        self.view.description.clone()
    }

    /// Subscribes to this node's membership as reported by the managers.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.membership.clone()
    }

    /// Stops the worker permanently. Awaits `containers`, a future that removes the node's containers,
    /// without starting or reporting any task meanwhile. Then notifies the managers that the node has left.
    pub async fn leave<T>(mut self, containers: impl Future<Output = T>) -> T {
        self.leaving.send_replace(LeaveState::StoppingTasks);
        self.supervisor.abort();
        // The join error only says that the task was aborted.
        drop((&mut self.supervisor).await);
        self.mirroring.abort();
        let result = containers.await;
        self.leaving.send_replace(LeaveState::Goodbye);
        if timeout(GOODBYE_TIMEOUT, &mut self.session).await.is_err() {
            tracing::warn!(
                "cannot notify a manager that this node left; it will be marked down after three \
                 missed heartbeats"
            );
            self.session.abort();
        }
        result
    }

    /// Stops the session and the task runners. Containers and their shims keep running.
    pub async fn stop(self) {
        self.session.abort();
        // The supervisor exits once the session drops the last sender. A panic has already been logged.
        drop(self.session.await);
        drop(self.supervisor.await);
    }
}

fn open_board(config: &WorkerConfig) -> Result<Arc<Board>, WorkerError> {
    config.events.set_node(&config.node);
    let history = crate::history::ServiceHistory::open(&config.facts.state_dir, config.logs);
    Ok(Arc::new(Board::new(
        config.events.clone(),
        history.map_err(WorkerError::History)?,
    )))
}

/// Returns the local service for the calls that managers forward.
fn local_service(runtime: &Runtime, view: &WorkerView) -> LocalService {
    let worker = watch::channel(Some(view.clone())).1;
    LocalService::new(runtime.clone(), worker, view.board.events().clone())
}

fn streams(dial: &Arc<dyn Dial>, view: &WorkerView, runtime: Runtime) -> Arc<Streams> {
    let local = local_service(&runtime, view);
    let board = Arc::clone(&view.board);
    let clients = Arc::clone(&view.clients);
    Arc::new(Streams::new(Arc::clone(dial), board, clients, runtime, local))
}

async fn boot_id() -> Result<String, WorkerError> {
    let boot = tokio::fs::read_to_string("/proc/sys/kernel/random/boot_id").await;
    Ok(boot.map_err(WorkerError::Boot)?.trim().to_owned())
}

async fn open_disk(path: PathBuf) -> Result<(Disk, StoredState), WorkerError> {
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
        storage.image_fetcher.clone(),
        PayloadCache::new(Arc::clone(dial)),
        DockerSocket::new(&config.facts.run_dir),
        storage.clone(),
        config.logs,
    )
}

/// Returns the containers that an earlier daemon left paused.
fn paused(runtime: &Runtime, found: &[(ContainerId, ExistingContainer)]) -> Arc<PausedContainers> {
    let containers = found.iter().map(|(id, _)| id.clone());
    Arc::new(PausedContainers::new(
        containers.filter(|id| runtime.is_paused(id)),
    ))
}

/// Opens the network. Running containers stay attached and are managed again when this returns.
async fn open_network(
    config: &WorkerConfig,
    stored: &StoredState,
    found: &[(ContainerId, ExistingContainer)],
    runtime: &NodeRuntime,
) -> Result<NetworkHub, WorkerError> {
    let mut attached = Vec::new();
    for (container, found) in found {
        let task = task_of(container).and_then(|(task, _)| stored.set.tasks.get(&task));
        let Some(task) =
            task.filter(|task| has_links(task) && !matches!(found, ExistingContainer::Exited(_)))
        else {
            continue;
        };
        // If the container has exited in the meantime, its task runner handles that.
        if let Ok(namespace) = runtime.namespace(container).await {
            attached.push((task, container.clone(), namespace));
        }
    }
    let hub_config = HubConfig {
        node: config.node.clone(),
        side: config.side.clone(),
        tables: &stored.tables,
        at: stored.set.at,
        failing: stored.failing(),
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
    Ok(NetworkHub::open(hub_config, open).await?)
}

/// Spawns the task that keeps the node's description up to date. Returns the port conflicts and the task's
/// handle.
fn describe_changes(
    runtime: &Runtime,
    network: &NetworkHub,
    (disk_problem, maintenance): DiskMaintenance,
    description: &watch::Sender<NodeDescription>,
) -> (watch::Receiver<PortConflicts>, AbortOnDropHandle<()>) {
    let (ports, taken) = watch::channel(PortConflicts::default());
    // Start from the description, so that its problems and devices are not reported as gone before the first poll.
    let NodeDescription {
        problems, devices, ..
    } = description.borrow().clone();
    let (host, host_state) = watch::channel(HostState { problems, devices });
    let watching = watch_host(runtime.clone(), disk_problem, host);
    let watching_plugins = volumes::watch_plugins(runtime.clone(), description.clone());
    let updating = update_description(network.status(), host_state, description.clone(), ports);
    let describing = tokio::spawn(async move {
        tokio::select! {
            () = updating => {}
            () = watching => {}
            () = watching_plugins => {}
            () = maintenance => {}
        }
    });
    (taken, AbortOnDropHandle::new(describing))
}

async fn describe(runtime: &Runtime, config: &WorkerConfig) -> Result<NodeDescription, WorkerError> {
    let facts = runtime.facts();
    let on_disk = volumes::on_disk(runtime, None).await?;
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
        problems: crate::network::host_problems(runtime).await,
        volumes: on_disk.volumes,
        unlisted_volumes: on_disk.unlisted,
        remote_volumes: on_disk.remote,
        data: on_disk.data,
        released_data: on_disk.released,
        evicted_volumes: on_disk.evicted,
        has_adopted_volumes: false,
        conditions: [].into(),
        filling_service: None,
        user_namespaces: Some(shoal_core::model::UserNamespaceSupport {
            obstacle: runtime.user_namespace_obstacle(),
        }),
        encryption: None,
        paths: BTreeMap::new(),
        host_paths: BTreeMap::new(),
        volume_drivers: runtime.volumes().plugins().available().borrow().clone(),
        model_version: shoal_core::store::ENTRY_VERSION,
        upgraded_at: None,
    })
}
