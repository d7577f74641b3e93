//! Binds published ports in the host's namespace and proxies the connections that the kernel does not
//! forward.
//!
//! DNAT handles connections to a published port before any process sees them, except over the loopback
//! device, and on a rootless node, which has no rules in the machine's namespace. A port that another process has bound is retried until it is free.

use crate::message::BindFailure;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::rc::Rc;

use rustix::net::Shutdown;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::bind::{bind_port, describe_error};
use super::{tcp_proxy, udp_proxy};
use crate::desired::{PortKey, Protocol};
use crate::message::{BackendState, PortBackends};

/// Maximum number of proxied TCP connections and UDP flows in total. Each needs two descriptors and about 20
/// KiB.
const MAX_FLOWS: usize = 4096;
/// A failed bind looks up the process that uses the port only once in this many retries, because that scans
/// all processes.
const OWNER_LOOKUP_PERIOD: u32 = 30;

/// All published ports.
#[derive(Debug)]
pub(super) struct Ports {
    wanted: BTreeMap<PortKey, Rc<Backends>>,
    bound: BTreeMap<PortKey, BoundPort>,
    taken: BTreeMap<PortKey, BindFailure>,
    attempts: u32,
    /// The addresses that can be bound although the host may not have them.
    pub(super) floating: BTreeSet<IpAddr>,
    /// Sockets received from the previous process. The next update keeps those of the ports that it lists.
    adopted: BTreeMap<PortKey, Vec<OwnedFd>>,
    limits: Limits,
}

/// The limit and stop signal shared by all proxies.
#[derive(Debug, Clone)]
pub(super) struct Limits {
    pub(super) all: std::sync::Arc<Semaphore>,
    pub(super) stop: watch::Receiver<bool>,
}

/// A bound port and its proxy tasks.
#[derive(Debug)]
pub(super) struct BoundPort {
    sockets: Vec<OwnedFd>,
    tasks: JoinSet<()>,
}

/// A port's backends, in round-robin order.
#[derive(Debug, Default)]
pub(super) struct Backends {
    current: RefCell<BTreeMap<SocketAddr, BackendState>>,
    turn: Cell<usize>,
}

impl BoundPort {
    /// Releases the sockets and returns the tasks.
    pub(super) fn into_tasks(self) -> JoinSet<()> {
        self.tasks
    }
}

impl Backends {
    pub(super) fn single(backend: SocketAddr) -> Self {
        Self {
            current: RefCell::new([(backend, BackendState::Active)].into()),
            turn: Cell::default(),
        }
    }

    /// Returns all active backends, starting with the next in round-robin order. Those of the client's family
    /// come first.
    pub(super) fn round_robin(&self, client: SocketAddr) -> Vec<SocketAddr> {
        let current = self.current.borrow();
        let active = current
            .iter()
            .filter(|(_, state)| **state == BackendState::Active);
        let mut all: Vec<_> = active.map(|(backend, _)| *backend).collect();
        if !all.is_empty() {
            let turn = self.turn.get() % all.len();
            self.turn.set(turn + 1);
            all.rotate_left(turn);
        }
        all.sort_by_key(|backend| backend.is_ipv4() != client.ip().to_canonical().is_ipv4());
        all
    }

    /// Returns whether a backend is active or draining.
    pub(super) fn contains(&self, backend: SocketAddr) -> bool {
        self.current.borrow().contains_key(&backend)
    }
}

impl Ports {
    pub(super) fn new(stop: watch::Receiver<bool>) -> Self {
        let all = std::sync::Arc::new(Semaphore::new(MAX_FLOWS));
        Self {
            wanted: BTreeMap::new(),
            bound: BTreeMap::new(),
            taken: BTreeMap::new(),
            attempts: 0,
            floating: BTreeSet::new(),
            adopted: BTreeMap::new(),
            limits: Limits { all, stop },
        }
    }

    pub(super) fn limits(&self) -> Limits {
        self.limits.clone()
    }

    /// Returns the backends of all ports that have this address.
    pub(super) fn backends_at(&self, address: IpAddr) -> impl Iterator<Item = (Protocol, SocketAddr)> {
        self.wanted.iter().filter_map(move |(key, backends)| {
            let current = backends.current.borrow();
            let (backend, _) = current.range(SocketAddr::new(address, 0)..).next()?;
            (backend.ip() == address).then_some((key.protocol, *backend))
        })
    }

    /// Stores sockets received from a predecessor.
    pub(super) fn adopt(&mut self, key: PortKey, sockets: Vec<OwnedFd>) {
        self.adopted.insert(key, sockets);
    }

    /// Applies an update, in which `None` removes a port. If `full` is set, ports that are not listed are
    /// removed too.
    pub(super) fn apply(&mut self, changes: Vec<(PortKey, Option<PortBackends>)>, full: bool) {
        if full {
            let keep: BTreeSet<PortKey> = changes.iter().map(|(key, _)| *key).collect();
            let gone: Vec<_> = self
                .wanted
                .keys()
                .filter(|key| !keep.contains(key))
                .copied()
                .collect();
            gone.iter().for_each(|key| self.remove(key));
            self.adopted.retain(|key, _| keep.contains(key));
        }
        // Remove first, so that the new ports can be bound.
        let (added, removed): (Vec<_>, Vec<_>) = changes.into_iter().partition(|(_, value)| value.is_some());
        removed.iter().for_each(|(key, _)| self.remove(key));
        for (key, serving) in added {
            let known = self.wanted.entry(key).or_default();
            let PortBackends { backends, draining } = serving.unwrap_or_default();
            let draining = draining
                .into_iter()
                .map(|backend| (backend, BackendState::Draining));
            let active = backends
                .into_iter()
                .map(|backend| (backend, BackendState::Active));
            known.current.replace(draining.chain(active).collect());
            if !self.bound.contains_key(&key) {
                self.try_bind(key);
            }
        }
    }

    /// Sets the state of one backend of an existing port.
    pub(super) fn set_backend(&self, key: &PortKey, backend: SocketAddr, state: BackendState) {
        if let Some(backends) = self.wanted.get(key) {
            let mut current = backends.current.borrow_mut();
            match state {
                BackendState::Active | BackendState::Draining => current.insert(backend, state),
                BackendState::Removed => current.remove(&backend),
            };
        }
    }

    /// Removes the backends with these addresses.
    pub(super) fn remove_backends(&self, gone: &BTreeSet<IpAddr>) {
        for backends in self.wanted.values() {
            let current = &mut *backends.current.borrow_mut();
            current.retain(|backend, _| !gone.contains(&backend.ip()));
        }
    }

    /// Retries the ports that could not be bound. Returns whether their list changed.
    pub(super) fn retry(&mut self) -> bool {
        let keys: Vec<PortKey> = self.taken.keys().copied().collect();
        let before = self.taken.clone();
        self.attempts = self.attempts.wrapping_add(1);
        keys.into_iter().for_each(|key| self.try_bind(key));
        before != self.taken
    }

    /// Returns the ports that could not be bound, with the reason.
    pub(super) fn taken(&self) -> &BTreeMap<PortKey, BindFailure> {
        &self.taken
    }

    /// Returns all bound sockets.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = (PortKey, Vec<BorrowedFd<'_>>)> {
        self.bound.iter().map(|(key, bound)| {
            let sockets = bound.sockets.iter().map(|socket| socket.as_fd());
            (*key, sockets.collect())
        })
    }

    /// Releases all ports to the successor and returns the tasks, which finish their work in progress after
    /// the stop signal.
    pub(super) fn into_tasks(self) -> Vec<JoinSet<()>> {
        self.bound.into_values().map(BoundPort::into_tasks).collect()
    }

    fn remove(&mut self, key: &PortKey) {
        self.wanted.remove(key);
        if let Some(bound) = self.bound.remove(key) {
            // Shut the sockets down to free the port now, because the proxy tasks and possibly the previous
            // process hold duplicates for a little longer. The call fails for UDP sockets, which are not
            // connected.
            for socket in &bound.sockets {
                let _not_connected = rustix::net::shutdown(socket, Shutdown::Both);
            }
        }
        self.taken.remove(key);
    }

    fn try_bind(&mut self, key: PortKey) {
        let sockets = match self.adopted.remove(&key) {
            Some(adopted) => Ok(adopted),
            None => match key.address.filter(|it| self.floating.contains(it)) {
                Some(address) => super::bind::bind(key.protocol, (address, key.port).into(), true)
                    .map(|it| vec![it])
                    .map_err(Into::into),
                None => bind_port(&key),
            },
        };
        let backends = self.wanted.get(&key).cloned().unwrap_or_default();
        match sockets.and_then(|sockets| serve(&key, sockets, &backends, &self.limits)) {
            Ok(bound) => {
                if self.taken.remove(&key).is_some() {
                    tracing::info!(port = %key, "bound a port that was in use");
                }
                self.bound.insert(key, bound);
            }
            Err(error) => {
                let known = self.taken.get(&key);
                if known.is_some() && !self.attempts.is_multiple_of(OWNER_LOOKUP_PERIOD) {
                    return;
                }
                let failure = BindFailure {
                    description: describe_error(&key, &error),
                    lacks_address: error.kind() == io::ErrorKind::AddrNotAvailable,
                };
                if known != Some(&failure) {
                    tracing::warn!(port = %key, description = failure.description, "cannot bind a published port");
                }
                self.taken.insert(key, failure);
            }
        }
    }
}

/// Starts the proxies of bound sockets.
pub(super) fn serve(
    key: &PortKey,
    sockets: Vec<OwnedFd>,
    backends: &Rc<Backends>,
    limits: &Limits,
) -> io::Result<BoundPort> {
    let mut tasks = JoinSet::new();
    for socket in &sockets {
        let socket = socket.try_clone()?;
        let backends = Rc::clone(backends);
        match key.protocol {
            Protocol::Tcp => {
                let listener = tokio::net::TcpListener::from_std(TcpListener::from(socket))?;
                tasks.spawn_local(tcp_proxy::run(listener, backends, limits.clone()));
            }
            Protocol::Udp => {
                let socket = tokio::net::UdpSocket::from_std(UdpSocket::from(socket))?;
                tasks.spawn_local(udp_proxy::run(
                    super::udp_listener::UdpListener::new(socket)?,
                    backends,
                    limits.clone(),
                ));
            }
            // SCTP is not proxied. The port is bound only to keep other processes from using it.
            Protocol::Sctp => {}
        }
    }
    Ok(BoundPort { sockets, tasks })
}
