//! The main loop of `shoal-net`: serves DNS to containers, binds published ports and proxies them on the
//! loopback device.
//!
//! It serves on one thread, takes updates from one `shoald` at a time, and keeps serving without one. It
//! changes the router's nftables only to remove dead backends while `shoald` is not connected. During an
//! upgrade, the old process (the predecessor) hands its sockets to the new one (the successor).

pub mod answer;
mod bind;
mod checks;
mod control;
mod endpoint;
mod exited;
mod forward;
mod handover;
mod ipv6_relay;
pub mod names;
mod ports;
mod redirect;
mod resolvers;
mod tcp_proxy;
mod udp_listener;
mod udp_proxy;
mod wireguard;

use crate::message::BindFailure;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use self::checks::Checks;
use self::control::{Connection, Control};
use self::endpoint::{Endpoint, Shared};
use self::forward::Forwarder;
use self::handover::Item;
use self::ipv6_relay::Relays;
use self::ports::Ports;
use self::redirect::Sockets;
use self::wireguard::Devices;
use crate::desired::{EndpointId, PortKey, Tag};
use crate::error_chain::error_chain;
use crate::floating::{Leases, Renewer};
use crate::message::{DnsClient, Reply, Request, Update, VERSION};
use crate::process::{DRAINING_NAME, NAME};

/// Interval between checks for exited containers and freed ports. If `shoald` does not report an exit, our
/// DNS sockets keep the container's namespace alive until the next check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of parts in one update. A cluster with 5,000 services needs about 40.
const MAX_UPDATE_PARTS: usize = 256;
/// The update number of unsolicited replies. Real updates start at 1.
const UNSOLICITED: u64 = 0;
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// How the process starts.
#[derive(Debug)]
pub enum Start {
    /// With only the listening control socket.
    Fresh(UnixListener),
    /// With the state that a predecessor sends over this connection.
    TakeOver(UnixStream),
}

/// Identifies the router that this process belongs to.
#[derive(Debug)]
pub struct Router {
    /// The node's tag, which is part of the names of its nftables tables.
    pub tag: Tag,
    /// The file that the router's namespace is mounted on.
    pub path: PathBuf,
}

/// The state of the process.
struct Server {
    shared: Rc<Shared>,
    endpoints: BTreeMap<EndpointId, Endpoint>,
    /// DNS sockets received from the previous process. They are served once an update lists their container.
    adopted: BTreeMap<EndpointId, (DnsClient, Sockets)>,
    ports: Ports,
    relays: Relays,
    floating: Renewer,
    /// Clients whose sockets were forcibly closed and could not be reopened yet.
    broken: BTreeMap<EndpointId, DnsClient>,
    /// The parts of an incomplete update.
    parts: Vec<Update>,
    reported_taken: BTreeMap<PortKey, BindFailure>,
    /// Addresses of exited containers that may still be load balancer backends. Kept until `shoald` or this
    /// process removes them.
    gone: BTreeMap<EndpointId, Vec<IpAddr>>,
    router: Router,
    /// Userspace WireGuard devices, for kernels without WireGuard.
    devices: Devices,
    checks: Checks,
}

/// The reason why the loop ends.
enum ExitReason {
    Requested,
    /// Holds the connection to the successor.
    HandedOver(UnixStream),
}

/// Serves until asked to exit, or until a successor has taken over and all connections have drained.
pub async fn run(start: Start, router: Router) -> io::Result<()> {
    let (stop_tx, stop) = watch::channel(false);
    let forwarder = Rc::new(Forwarder::new(Path::new(RESOLV_CONF)));
    let mut server = Server {
        shared: Rc::new(Shared::new(forwarder, stop.clone())),
        endpoints: BTreeMap::new(),
        adopted: BTreeMap::new(),
        broken: BTreeMap::new(),
        ports: Ports::new(stop),
        relays: Relays::default(),
        floating: Renewer::new(Leases::new(router.path.parent().unwrap_or(&router.path))),
        parts: Vec::new(),
        reported_taken: BTreeMap::new(),
        gone: BTreeMap::new(),
        router,
        devices: Devices::default(),
        checks: Checks::default(),
    };
    let (listener, predecessor) = match start {
        Start::Fresh(listener) => (listener, None),
        Start::TakeOver(from) => (server.take_over(&from)?, Some(from)),
    };
    let mut control = Control::new(listener)?;
    let end = server.main_loop(&mut control).await?;
    match end {
        ExitReason::Requested => {
            if let Some(predecessor) = predecessor {
                control::request_exit(predecessor);
            }
            Ok(())
        }
        ExitReason::HandedOver(successor) => {
            drop(control);
            stop_tx.send_replace(true);
            server.drain(successor, predecessor).await
        }
    }
}

impl Server {
    fn take_over(&mut self, from: &UnixStream) -> io::Result<UnixListener> {
        let mut control = None;
        for (item, descriptors) in handover::receive_all(from)? {
            let mut descriptors = descriptors.into_iter();
            match item {
                Item::Control => control = descriptors.next().map(UnixListener::from),
                Item::Endpoint(id, client) => {
                    if let (Some(udp), Some(tcp)) = (descriptors.next(), descriptors.next()) {
                        let sockets = Sockets {
                            udp: udp.into(),
                            tcp: tcp.into(),
                        };
                        self.adopted.insert(id, (client, sockets));
                    }
                }
                Item::Port(key, _) => self.ports.adopt(key, descriptors.collect()),
                Item::Device {
                    name, socket, state, ..
                } => {
                    self.devices.adopt(name, socket, state, descriptors.collect());
                }
            }
        }
        control.ok_or_else(|| io::Error::other("the predecessor did not hand over its control socket"))
    }

    async fn main_loop(&mut self, control: &mut Control) -> io::Result<ExitReason> {
        let mut check = tokio::time::interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                request = control.next() => match request? {
                    Request::Hello { version } => {
                        tracing::info!(version, "shoald connected");
                        self.parts.clear();
                        let pid = std::process::id();
                        control.reply(&Reply::Hello { version: VERSION, pid }).await;
                        self.report_taken(control, true).await;
                    }
                    Request::Update(part) => self.receive_part(part, control).await,
                    Request::Ping { number } => control.reply(&Reply::Pong { number }).await,
                    Request::End => return Ok(ExitReason::Requested),
                    Request::HandOver => {
                        if let Some(successor) = self.hand_over(control)? {
                            return Ok(ExitReason::HandedOver(successor));
                        }
                    }
                },
                () = crate::nodes::sleep_until(self.relays.due.map(Into::into)) => {
                    self.relays.refresh(&self.endpoints, &self.ports);
                }
                _ = check.tick() => {
                    let due = self.checks.next_sockets(&self.endpoints);
                    self.remove_exited(&due, control.is_disconnected());
                    if let Some(reopened) = self.reopen(&due) {
                        control.reply(&reopened).await;
                    }
                    self.restore_redirects();
                    self.relays.retain(&self.endpoints);
                    self.devices.restore(&self.router.path);
                    self.ports.floating = self.floating.tick();
                    if self.ports.retry() {
                        self.report_taken(control, false).await;
                    }
                }
            }
        }
    }

    /// Buffers one part of an update, and applies the update after its last part.
    async fn receive_part(&mut self, part: Update, control: &mut Control) {
        let last = part.last.then_some(part.number);
        if self
            .parts
            .first()
            .is_some_and(|first| first.number != part.number)
        {
            self.parts.clear();
        }
        if self.parts.len() >= MAX_UPDATE_PARTS {
            tracing::error!("rejecting an update with more than {MAX_UPDATE_PARTS} parts");
            control.close();
            return;
        }
        self.parts.push(part);
        let Some(number) = last else { return };
        let parts = std::mem::take(&mut self.parts);
        for part in &parts {
            self.shared.names.borrow_mut().apply(part);
        }
        let full = parts.first().is_some_and(|first| first.fresh);
        let mut ports = Vec::new();
        let mut endpoints = Vec::new();
        let mut devices = Vec::new();
        for part in parts {
            for (key, backend, state) in part.backends {
                self.ports.set_backend(&key, backend, state);
            }
            ports.extend(part.ports);
            endpoints.extend(part.endpoints);
            devices.extend(part.devices);
        }
        self.devices.apply(&self.router.path, devices, full);
        self.ports.apply(ports, full);
        let done = self.change_endpoints(number, endpoints, full);
        self.relays.retain(&self.endpoints);
        self.relays.invalidate();
        self.report_taken(control, false).await;
        control.reply(&done).await;
    }

    fn change_endpoints(
        &mut self,
        number: u64,
        changes: Vec<(EndpointId, Option<DnsClient>)>,
        full: bool,
    ) -> Reply {
        let mut ports = Vec::new();
        let mut failures = Vec::new();
        if full {
            let keep: BTreeSet<_> = changes.iter().map(|(id, _)| id.clone()).collect();
            self.endpoints.retain(|id, _| keep.contains(id));
            self.adopted.retain(|id, _| keep.contains(id));
            self.broken.retain(|id, _| keep.contains(id));
            self.gone.clear();
        }
        for (id, client) in changes {
            self.broken.remove(&id);
            self.gone.remove(&id);
            let Some(client) = client else {
                self.endpoints.remove(&id);
                continue;
            };
            match self.serve_endpoint(&id, client) {
                Ok(port) => ports.push((id, port)),
                Err(reason) => failures.push((id, reason)),
            }
        }
        Reply::Done {
            number,
            ports,
            failures,
        }
    }

    fn serve_endpoint(&mut self, id: &EndpointId, client: DnsClient) -> Result<u16, String> {
        if let Some(known) = self.endpoints.get(id)
            && known.client().id == client.id
        {
            known.set_client(client);
            return Ok(known.port());
        }
        self.endpoints.remove(id);
        let usable = |sockets: &Sockets| sockets.udp.local_addr().is_ok_and(|address| address.port() != 0);
        let adopted = self
            .adopted
            .remove(id)
            .filter(|(known, sockets)| known.id == client.id && usable(sockets));
        let sockets = match adopted {
            Some((_, sockets)) => sockets,
            None => redirect::open(&client).map_err(|error| error_chain(&error))?,
        };
        let endpoint = Endpoint::serve(&self.shared, client, sockets).map_err(|error| error.to_string())?;
        let port = endpoint.port();
        self.endpoints.insert(id.clone(), endpoint);
        self.checks.listen(&self.router.path);
        Ok(port)
    }

    /// Reopens the forcibly closed sockets of the `due` containers. Returns a reply with their new ports, if
    /// there are any.
    fn reopen(&mut self, due: &[EndpointId]) -> Option<Reply> {
        let broken = self
            .endpoints
            .extract_if(.., |id, endpoint| due.contains(id) && endpoint.is_broken());
        self.broken.extend(broken.map(|(id, endpoint)| {
            let port = Some(endpoint.port());
            let client = endpoint.client();
            (id, DnsClient { port, ..client })
        }));
        let mut ports = Vec::new();
        for (id, client) in std::mem::take(&mut self.broken) {
            match self.serve_endpoint(&id, client.clone()) {
                Ok(port) => {
                    tracing::warn!(%id, "reopened DNS sockets that were forcibly closed");
                    ports.push((id, port));
                }
                Err(reason) => {
                    tracing::warn!(%id, reason, "cannot reopen DNS sockets");
                    self.broken.insert(id, client);
                }
            }
        }
        (!ports.is_empty()).then_some(Reply::Done {
            number: UNSOLICITED,
            ports,
            failures: Vec::new(),
        })
    }

    /// Verifies the DNS redirects of the containers that are due.
    fn restore_redirects(&mut self) {
        let due = self.checks.next_redirects(&self.endpoints, &self.router.path);
        for (id, endpoint) in due.iter().filter_map(|id| self.endpoints.get_key_value(id)) {
            match redirect::restore(&endpoint.client(), endpoint.port()) {
                Ok(false) => {}
                Ok(true) => tracing::warn!(%id, "restored a deleted DNS redirect"),
                Err(error) => {
                    tracing::warn!(%id, error = error_chain(&error), "cannot verify the DNS redirect");
                }
            }
        }
    }

    async fn report_taken(&mut self, control: &mut Control, force: bool) {
        if force || self.reported_taken != *self.ports.taken() {
            self.reported_taken = self.ports.taken().clone();
            let all = self
                .reported_taken
                .iter()
                .map(|(key, reason)| (*key, reason.clone()));
            control.reply(&Reply::Taken(all.collect())).await;
        }
    }

    /// Sends all sockets to the successor over the current connection. Returns `None` if that fails, and this
    /// process keeps serving.
    fn hand_over(&mut self, control: &mut Control) -> io::Result<Option<UnixStream>> {
        let Some(to) = control.take_connection().map(Connection::into_std).transpose()? else {
            return Ok(None);
        };
        let stopped = self.devices.stop();
        let listener = control.listener();
        let mut all = vec![(Item::Control, vec![listener])];
        for (id, endpoint) in &self.endpoints {
            let item = Item::Endpoint(id.clone(), endpoint.client());
            all.push((item, endpoint.descriptors().to_vec()));
        }
        for (key, sockets) in self.ports.descriptors() {
            all.push((Item::Port(key, sockets.len()), sockets));
        }
        all.extend(stopped.items());
        // Rename this process before the handover. If the successor fails, `shoald` finds and stops it by the
        // name `shoal-net`, which must not match this draining process.
        rustix::thread::set_name(DRAINING_NAME)?;
        match handover::send_all(&to, all).and_then(|()| handover::wait_until_read(&to)) {
            Ok(()) => Ok(Some(to)),
            Err(error) => {
                rustix::thread::set_name(NAME)?;
                tracing::error!(%error, "handover to the successor failed");
                self.devices.resume(stopped);
                Ok(None)
            }
        }
    }

    /// Finishes the work in progress after the successor has taken over.
    async fn drain(self, successor: UnixStream, predecessor: Option<UnixStream>) -> io::Result<()> {
        tracing::info!("a successor has taken over");
        // Release all sockets, so that a port is free as soon as the successor closes it.
        drop((self.adopted, self.checks));
        let mut tasks: Vec<_> = self.endpoints.into_values().map(Endpoint::into_tasks).collect();
        tasks.extend(self.ports.into_tasks());
        tasks.extend(self.relays.into_tasks());
        let rest = async {
            for mut tasks in tasks {
                while tasks.join_next().await.is_some() {}
            }
        };
        tokio::select! {
            () = rest => Ok(()),
            asked = control::wait_for_exit_request(successor) => {
                if let Some(predecessor) = predecessor {
                    control::request_exit(predecessor);
                }
                asked
            }
        }
    }
}
