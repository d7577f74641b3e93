//! Manages the `shoal-net` process: starts it, sends it the desired state, restarts it when it dies, and
//! replaces it when another build is installed.
//!
//! Updates are diffs against the last acknowledged state, or the full state if that is unknown.

mod connection;
mod diff;
mod start;
mod stop;
mod timeout;

use crate::message::BindFailure;
use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use self::connection::ProcessConnection;
use self::diff::ProcessState;
pub(crate) use self::diff::without_ports;
pub(crate) use self::stop::{DRAINING_NAME, NAME, stop_all as end};
use crate::desired::{EndpointId, PortKey, Tables, Tag};
use crate::engine::{MAX_REASON_LEN, NamesState, sanitize_line};
use crate::message::{DnsClient, Reply, Request, VERSION};
use crate::plan::mesh::MESH_LINK;

/// Interval between liveness pings.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Number of immediate attempts to sync. The first may reach a process that is about to die.
const SYNC_ATTEMPTS: usize = 2;
/// Delay between attempts to restart the process.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// Number of starts within [`CRASH_LOOP_WINDOW`] that indicates a crash loop.
const CRASH_LOOP_STARTS: usize = 6;
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(10);
const CRASH_LOOP_BACKOFF: Duration = Duration::from_secs(5);
/// Delay before retrying the DNS setup of a container.
const DNS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The connection to `shoal-net` and the state sent to it.
#[derive(Debug)]
pub(crate) struct Process {
    config: ProcessConfig,
    link: Option<ProcessConnection>,
    /// The state that the process has acknowledged, if known.
    acked: Option<ProcessState>,
    /// The state that the process should have.
    desired: ProcessState,
    /// The configuration socket of the userspace mesh device, if the kernel has no WireGuard.
    mesh: Option<PathBuf>,
    number: u64,
    taken: BTreeMap<PortKey, BindFailure>,
    /// Containers whose DNS setup failed, with the reason.
    dns_failures: BTreeMap<EndpointId, String>,
    down: Option<String>,
    starts: Vec<Instant>,
    retry_at: Option<Instant>,
    ping_at: Instant,
    /// The reason why the process must be restarted, if one was detected.
    gone: Option<String>,
    /// Whether the process has stopped responding.
    hangs: bool,
}

/// An event returned by [`Process::wait`].
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// The process sent a message.
    Reply(Reply),
    /// The process has been silent long enough to ping it.
    PingDue,
    /// Failed work is due for a retry.
    RetryDue,
    /// The process must be restarted.
    Gone(String),
}

/// The tag and paths with which `shoal-net` runs.
#[derive(Debug, Clone)]
pub(crate) struct ProcessConfig {
    pub(crate) tag: Tag,
    /// The file that the router's namespace is mounted on.
    pub(crate) router: PathBuf,
    pub(crate) program: PathBuf,
    pub(crate) socket: PathBuf,
    pub(crate) log: PathBuf,
}

/// The result of a sync: the containers whose DNS setup failed, or the reason why the sync failed.
pub(crate) type SyncResult = Result<BTreeMap<EndpointId, String>, String>;

impl Process {
    /// Creates a handle without starting the process.
    ///
    /// `devices` maps router link names to the configuration sockets of WireGuard devices to run. If `mesh`
    /// is set, the process also runs the mesh's device while there is a mesh.
    pub(crate) fn new(
        config: ProcessConfig,
        devices: BTreeMap<String, PathBuf>,
        mesh: Option<PathBuf>,
    ) -> Self {
        Self {
            config,
            mesh,
            link: None,
            acked: None,
            desired: ProcessState {
                devices,
                ..ProcessState::default()
            },
            number: 0,
            taken: BTreeMap::new(),
            dns_failures: BTreeMap::new(),
            down: None,
            starts: Vec::new(),
            retry_at: None,
            ping_at: Instant::now(),
            gone: None,
            hangs: false,
        }
    }

    /// Sends the published ports and DNS records in `tables` to `shoal-net`. Afterwards, `taken` lists the
    /// ports that could not be bound.
    pub(crate) async fn serve(&mut self, tables: &Arc<Tables>) -> SyncResult {
        self.desired.names = Arc::clone(tables);
        self.set_ports(tables).await
    }

    /// Sends the published ports in `tables` to `shoal-net`, and whether it must run the mesh's WireGuard
    /// device.
    pub(crate) async fn set_ports(&mut self, tables: &Arc<Tables>) -> SyncResult {
        self.desired.ports = Arc::clone(tables);
        if let Some(socket) = &self.mesh {
            // Run the WireGuard device only while there are peers.
            match tables.others.mesh() {
                Some(_) => drop(self.desired.devices.insert(MESH_LINK.to_owned(), socket.clone())),
                None => drop(self.desired.devices.remove(MESH_LINK)),
            }
        }
        self.sync().await
    }

    /// Sends the DNS records in `tables` to `shoal-net`.
    pub(crate) async fn set_names(&mut self, tables: &Arc<Tables>) -> SyncResult {
        self.desired.names = Arc::clone(tables);
        self.sync().await
    }

    /// Adds a DNS client. It is sent with the next sync.
    pub(crate) fn add(&mut self, id: EndpointId, client: DnsClient) {
        let port = self
            .desired
            .endpoints
            .get(&id)
            .filter(|before| before.id == client.id);
        let port = port.and_then(|before| before.port);
        self.desired.endpoints.insert(id, DnsClient { port, ..client });
    }

    /// Removes a DNS client. Returns false if it was not registered.
    pub(crate) fn remove(&mut self, id: &EndpointId) -> bool {
        self.dns_failures.remove(id);
        self.desired.endpoints.remove(id).is_some()
    }

    /// Sends the desired state, starting the process if necessary. Returns the containers whose DNS setup
    /// failed.
    pub(crate) async fn sync(&mut self) -> SyncResult {
        if self.gone.take().is_some() {
            self.link = None;
        }
        let mut result = Err(String::new());
        for _ in 0..SYNC_ATTEMPTS {
            result = self.try_sync().await;
            if result.is_ok() {
                break;
            }
            self.link = None;
        }
        self.down = result
            .as_ref()
            .err()
            .map(|reason| sanitize_line(reason, MAX_REASON_LEN));
        self.retry_at = if self.down.is_some() {
            Some(self.next_retry())
        } else if self.dns_failures.is_empty() {
            None
        } else {
            Some(Instant::now() + DNS_RETRY_INTERVAL)
        };
        if let Some(reason) = &self.down {
            tracing::error!(reason, "shoal-net is unavailable; retrying");
        }
        result
    }

    /// Waits for the next event. Cancel safe.
    pub(crate) async fn wait(&mut self) -> ProcessEvent {
        if let Some(reason) = &self.gone {
            return ProcessEvent::Gone(reason.clone());
        }
        let retry_at = self.retry_at;
        let retry = async move {
            match retry_at {
                Some(at) => sleep_until(at).await,
                None => pending().await,
            }
        };
        let Some(link) = &mut self.link else {
            retry.await;
            return ProcessEvent::Gone("not running".to_owned());
        };
        tokio::select! {
            biased;
            event = link.next() => event.map_or_else(|error| ProcessEvent::Gone(error.to_string()), ProcessEvent::Reply),
            () = sleep_until(self.ping_at) => ProcessEvent::PingDue,
            () = retry => ProcessEvent::RetryDue,
        }
    }

    /// Handles an event. Returns whether the set of ports that could not be bound changed.
    pub(crate) async fn handle_event(&mut self, event: ProcessEvent) -> bool {
        let before = self.taken.clone();
        match event {
            ProcessEvent::Reply(reply) => self.record_reply(reply),
            // Only record a failed ping, and let the next `wait` report it. That way a supervisor that is
            // shutting down does not restart the process.
            ProcessEvent::PingDue => self.gone = self.ping().await.err(),
            // A failure is reported in the status and retried.
            ProcessEvent::RetryDue => drop(self.sync().await),
            ProcessEvent::Gone(reason) => {
                tracing::warn!(reason, "shoal-net is gone; restarting it");
                self.link = None;
                drop(self.sync().await);
            }
        }
        before != self.taken
    }

    /// Checks that the process responds.
    async fn ping(&mut self) -> Result<(), String> {
        self.number += 1;
        let number = self.number;
        self.send(&Request::Ping { number }).await?;
        while self.reply().await? != (Reply::Pong { number }) {}
        Ok(())
    }

    async fn send(&mut self, request: &Request) -> Result<(), String> {
        let link = self.link.as_mut().ok_or("not connected to shoal-net")?;
        let sent = link.send(request).await;
        self.check_io(sent)
    }

    /// Receives the next reply.
    async fn reply(&mut self) -> Result<Reply, String> {
        let link = self.link.as_mut().ok_or("not connected to shoal-net")?;
        let reply = link.next_with_timeout().await;
        let reply = self.check_io(reply)?;
        self.record_reply(reply.clone());
        Ok(reply)
    }

    fn check_io<T>(&mut self, result: io::Result<T>) -> Result<T, String> {
        result.map_err(|error| {
            self.hangs = error.kind() == io::ErrorKind::TimedOut;
            let log = self.config.log.display();
            format!("request to shoal-net failed: {error}; see {log}")
        })
    }

    /// Records a reply. Any reply also counts as a sign of life.
    fn record_reply(&mut self, reply: Reply) {
        self.ping_at = Instant::now() + PING_INTERVAL;
        match reply {
            Reply::Taken(taken) => self.taken = taken.into_iter().collect(),
            // `shoal-net` also sends `Done` without a request, after it has reopened a container's DNS
            // sockets.
            Reply::Done { ports, .. } => self.record_ports(&ports),
            Reply::Hello { .. } | Reply::Pong { .. } => {}
        }
    }

    /// Returns the desired ports that could not be bound, with the reason.
    pub(crate) fn taken(&self) -> BTreeMap<PortKey, BindFailure> {
        let desired = &self.desired.ports.ports;
        let taken = self.taken.iter().filter(|(key, _)| desired.contains_key(key));
        taken.map(|(key, reason)| (*key, reason.clone())).collect()
    }

    /// Returns the containers whose DNS setup failed, with the reason.
    pub(crate) fn dns_failures(&self) -> &BTreeMap<EndpointId, String> {
        &self.dns_failures
    }

    /// Returns the state of the process.
    pub(crate) fn state(&self) -> NamesState {
        match (&self.down, &self.link) {
            (Some(reason), _) => NamesState::Down {
                reason: reason.clone(),
            },
            (None, Some(link)) => NamesState::Serving { pid: link.pid() },
            (None, None) => NamesState::Starting,
        }
    }

    async fn try_sync(&mut self) -> SyncResult {
        if self.link.is_none() {
            self.acked = None;
            let link = self.open().await.map_err(|error| error.to_string())?;
            self.link = Some(link);
        }
        let parts = self.desired.diff(self.acked.as_ref(), self.number + 1);
        if parts.is_empty() {
            return Ok(BTreeMap::new());
        }
        self.number += 1;
        self.acked = None;
        let acked = self.desired.clone();
        let number = self.number;
        for part in parts {
            self.send(&Request::Update(part)).await?;
        }
        loop {
            if let Reply::Done {
                number: done,
                ports,
                failures,
            } = self.reply().await?
                && done == number
            {
                self.acked = Some(acked);
                self.record_ports(&ports);
                return Ok(self.record_failures(failures));
            }
        }
    }

    /// Records the resolver port of each container.
    fn record_ports(&mut self, ports: &[(EndpointId, u16)]) {
        let Self {
            desired,
            acked,
            dns_failures,
            ..
        } = self;
        for (id, port) in ports {
            dns_failures.remove(id);
            let acked = acked.as_mut().and_then(|acked| acked.endpoints.get_mut(id));
            for client in desired.endpoints.get_mut(id).into_iter().chain(acked) {
                client.port = Some(*port);
            }
        }
    }

    /// Records the containers whose DNS setup failed and marks them as unacknowledged, so that the next sync
    /// sends them again.
    fn record_failures(&mut self, failures: Vec<(EndpointId, String)>) -> BTreeMap<EndpointId, String> {
        let failures: BTreeMap<EndpointId, String> = failures.into_iter().collect();
        for (id, reason) in &failures {
            if let Some(acked) = &mut self.acked {
                acked.endpoints.remove(id);
            }
            let reason = sanitize_line(reason, MAX_REASON_LEN);
            if self.dns_failures.get(id) != Some(&reason) {
                tracing::warn!(%id, reason, "cannot set up DNS for a container; retrying");
            }
            self.dns_failures.insert(id.clone(), reason);
        }
        failures
    }

    /// Connects to the running process if it is this build. Otherwise replaces it or starts a new one.
    async fn open(&mut self) -> io::Result<ProcessConnection> {
        let existing = if std::mem::take(&mut self.hangs) {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            ProcessConnection::open(&self.config.socket, &stop::pids(&self.config)).await
        };
        if let Err(error) = &existing
            && error.kind() == io::ErrorKind::TimedOut
        {
            tracing::error!("shoal-net hangs; replacing it");
            stop::kill_serving(&self.config)?;
        }
        if let Ok(link) = existing {
            let same = start::is_program(link.pid(), &self.config.program);
            if same && link.version() == VERSION {
                return Ok(link);
            }
            tracing::info!("shoal-net is from another build; replacing it");
            let successor = match start::start_successor(&self.config, &link) {
                Err(error) if link.version() == VERSION => {
                    tracing::error!(%error, "cannot replace shoal-net; keeping the running process");
                    return Ok(link);
                }
                Err(error) => return Err(error),
                Ok(successor) => successor,
            };
            self.starts.push(Instant::now());
            match start::hand_over(&self.config, link, successor).await {
                Ok(link) if link.pid() == successor => return Ok(link),
                Ok(link) if link.version() == VERSION => {
                    let log = self.config.log.display();
                    tracing::error!(%log, "the new shoal-net exited before taking over; keeping the running process");
                    return Ok(link);
                }
                Ok(_older) => tracing::error!("the new shoal-net exited before taking over"),
                Err(error) => tracing::error!(%error, "cannot replace shoal-net without interruption"),
            }
        }
        // Stop any unresponsive process first.
        stop::stop_serving(&self.config)?;
        self.starts.push(Instant::now());
        start::start_fresh(&self.config).await
    }

    fn next_retry(&mut self) -> Instant {
        let now = Instant::now();
        self.starts.retain(|start| now - *start < CRASH_LOOP_WINDOW);
        let crash_looping = self.starts.len() >= CRASH_LOOP_STARTS;
        now + if crash_looping {
            CRASH_LOOP_BACKOFF
        } else {
            RETRY_INTERVAL
        }
    }
}
