//! The engine's I/O layer: holds the netlink sockets and executes changes. It makes no decisions.
//!
//! Sockets in the host and router namespaces stay open. Sockets in endpoint namespaces do not, because an
//! open socket keeps its namespace alive.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, AsRawFd as _, RawFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::desired::{EndpointId, Tag};
use crate::namespace::{Namespace, NamespaceError, NamespaceId};
use crate::netlink::{Failure, Listener, NetlinkError, Protocol};
use crate::nft::{Family, NftSocket, Operation, TableName};
use crate::observed::{Location, Side};
use crate::plan::mesh::MESH_LINK;
use crate::plan::{self, Change, Setting};
use crate::rtnl::{LinkState, Request, RouteSocket};
use crate::wireguard::{Device, DeviceError, Kind, MeshConfig, PeerChange};

/// Access to the host, router and endpoint namespaces.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) tag: Tag,
    pub(super) host: Sockets,
    pub(super) router: Sockets,
    pub(super) endpoints: BTreeMap<EndpointId, NamespaceRef>,
    /// The netlink port id of our sockets in endpoint namespaces, by which we recognize our own changes in
    /// notifications. The default, our PID, is unsuitable because a process in a container may have the same
    /// PID.
    pub(super) endpoint_port_id: u32,
    /// Receives link notifications from the router.
    pub(super) carriers: Listener,
    /// The WireGuard device, if this node has a key.
    pub(super) device: Option<Device>,
    /// Whether the kernel supports conntrack timeout policies.
    pub(super) timeout_policies: bool,
}

/// Maximum wait for a link or address to become usable. It normally takes microseconds, but a busy machine
/// delays the kernel's worker thread.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// Sockets in one namespace.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) namespace: Namespace,
    pub(super) links: RouteSocket,
    pub(super) tables: NftSocket,
}

/// The path of an endpoint's namespace, and the namespace's identity at the time it was attached.
#[derive(Debug, Clone)]
pub(super) struct NamespaceRef {
    pub(super) path: PathBuf,
    pub(super) id: NamespaceId,
}

/// An error from executing a change.
#[derive(Debug, thiserror::Error)]
pub(super) enum ChangeError {
    #[error("{change}: {failure}")]
    Refused { change: &'static str, failure: Failure },
    #[error("{change}")]
    Netlink {
        change: &'static str,
        #[source]
        source: NetlinkError,
    },
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    #[error("the encrypted mesh")]
    Mesh(#[from] DeviceError),
    #[error("the container has ended")]
    Ended,
    #[error("this host has no link {0:?}, which is the network's parent")]
    NoParent(String),
    #[error("this host's kernel has no module {0}, which the network needs (modprobe {0})")]
    MissingModule(&'static str),
    #[error("write {path}")]
    Setting {
        path: String,
        #[source]
        source: io::Error,
    },
}

impl NamespaceRef {
    /// Opens the namespace. Returns `None` if it is no longer the one that was attached.
    pub(super) fn namespace(&self) -> Result<Option<Namespace>, NamespaceError> {
        match Namespace::open(&self.path) {
            Ok(namespace) => Ok(Some(namespace).filter(|namespace| namespace.id() == self.id)),
            Err(error) if error.is_exhaustion() => Err(error),
            // The namespace is gone, or the path now refers to something else.
            Err(_) => Ok(None),
        }
    }
}

impl Sockets {
    fn open(namespace: &Namespace, guard: &str) -> Result<Self, ChangeError> {
        let failed = |source| ChangeError::Netlink {
            change: "open a netlink socket",
            source,
        };
        let open = || -> Result<Self, NetlinkError> {
            let mut tables = NftSocket::open()?;
            if let Err(error) = tables.create_guard(guard) {
                tracing::warn!(%error, "cannot create the guard table; connections would not survive a ruleset flush");
            }
            Ok(Self {
                namespace: namespace.clone(),
                links: RouteSocket::open()?,
                tables,
            })
        };
        namespace.enter(open)?.map_err(failed)
    }

    /// Returns whether the kernel supports conntrack timeout policies, by trying to create one. It is created
    /// in the table `guard`, which the kernel removes when this socket closes.
    fn has_timeout_policies(&mut self, guard: &str) -> bool {
        let table = TableName {
            family: Family::V4.into(),
            name: guard.to_owned(),
        };
        let created = self.tables.commit([(&table, &Operation::AddIdleTimeouts)]);
        created
            .inspect_err(|error| tracing::info!(%error, "no conntrack timeout policies"))
            .is_ok()
    }

    /// Returns the port ids that identify these sockets' changes in notifications.
    pub(super) fn port_ids(&self) -> Result<[u32; 2], ChangeError> {
        let ids = || -> Result<_, NetlinkError> { Ok([self.links.port_id()?, self.tables.port_id()?]) };
        ids().map_err(|source| ChangeError::Netlink {
            change: "get the port id of a netlink socket",
            source,
        })
    }
}

impl Kernel {
    pub(super) fn open(tag: Tag, router: &Namespace, mesh: Option<MeshConfig>) -> Result<Self, ChangeError> {
        let host = Namespace::current()?;
        let guard = format!("{}-guard", plan::host_link(&tag));
        // RTNLGRP_LINK.
        let carriers = router.enter(|| Listener::open(Protocol::Route, &[1]))?;
        let device = mesh.map(|end| Device::new(end, router.clone()));
        let mut router_sockets = Sockets::open(router, &guard)?;
        Ok(Self {
            tag,
            timeout_policies: router_sockets.has_timeout_policies(&guard),
            device,
            host: Sockets::open(&host, &guard)?,
            router: router_sockets,
            endpoints: BTreeMap::new(),
            endpoint_port_id: random_port_id()?,
            carriers: carriers.map_err(|source| ChangeError::Netlink {
                change: "subscribe to kernel notifications",
                source,
            })?,
        })
    }

    pub(super) fn side(&mut self, side: Side) -> &mut Sockets {
        match side {
            Side::Host => &mut self.host,
            Side::Router => &mut self.router,
        }
    }

    /// Opens an endpoint's namespace. Returns `None` if it is no longer the one that was attached.
    pub(super) fn namespace_of(&self, id: &EndpointId) -> Result<Option<Namespace>, NamespaceError> {
        let Some(namespace_ref) = self.endpoints.get(id) else {
            return Ok(None);
        };
        namespace_ref.namespace()
    }

    /// Executes one change.
    pub(super) fn execute(&mut self, change: &Change) -> Result<(), ChangeError> {
        match change {
            Change::Setting { side, setting, value } => self.write_sysctl(*side, setting, value),
            Change::Links { location, requests } => self.change_links(location, requests),
            Change::Tables { side, operations } => {
                let operations = operations.iter().map(|(table, operation)| (table, operation));
                let done = self.side(*side).tables.commit(operations);
                done.map_err(|source| ChangeError::Netlink {
                    change: "change tables",
                    source,
                })
            }
            Change::Peers(changes) => self.change_peers(changes),
            // Handled by the flush thread.
            Change::FlushConntrack { .. } => Ok(()),
        }
    }

    fn change_peers(&mut self, changes: &[PeerChange]) -> Result<(), ChangeError> {
        let link = self.mesh_link()?;
        let (Some(device), Some(link)) = (&mut self.device, link) else {
            return Err(ChangeError::Ended);
        };
        let changed = device.change(changes);
        let kind = device.kind();
        // If the link was deleted during the change, `wireguard-control` has created a new one. Remove it,
        // because its UDP socket is in the router's namespace instead of the host's.
        if kind == Kind::Kernel
            && let Some(stray) = self.mesh_link()?.filter(|now| *now != link)
        {
            self.change_links(&Location::Side(Side::Router), &[Request::RemoveLink(stray)])?;
            return Err(ChangeError::Ended);
        }
        Ok(changed?)
    }

    /// Returns the index of the mesh link, if it exists.
    pub(super) fn mesh_link(&mut self) -> Result<Option<u32>, ChangeError> {
        let link = self.router.links.link(MESH_LINK);
        let link = link.map_err(|source| ChangeError::Netlink {
            change: "look for the link of the encrypted mesh",
            source,
        })?;
        Ok(link.map(|link| link.index))
    }

    /// Waits until each of these router links has a carrier or is gone. Returns those that exist.
    pub(super) fn wait_for_carrier(&mut self, mut links: Vec<u32>) -> Result<Vec<LinkState>, ChangeError> {
        let Self { router, carriers, .. } = self;
        let mut states = BTreeMap::new();
        let ready = || {
            for link in std::mem::take(&mut links) {
                if let Some(state) = router.links.link_by_index(link)? {
                    links.extend((!state.has_carrier).then_some(link));
                    states.insert(link, state);
                }
            }
            Ok(links.is_empty())
        };
        wait(carriers, ready).map_err(|source| ChangeError::Netlink {
            change: "wait for a link",
            source,
        })?;
        Ok(states.into_values().collect())
    }

    fn write_sysctl(&mut self, side: Side, setting: &Setting, value: &str) -> Result<(), ChangeError> {
        let path = format!("/proc/sys/net/{}", setting.path());
        let written = self.side(side).namespace.enter(|| fs::write(&path, value))?;
        written.map_err(|source| ChangeError::Setting { path, source })
    }

    fn change_links(
        &mut self,
        location: &Location,
        requests: &[Request<Location>],
    ) -> Result<(), ChangeError> {
        let mut others = BTreeMap::new();
        for request in requests {
            if let Request::AddVeth { namespace, .. }
            | Request::AddTunnel { namespace, .. }
            | Request::AddMesh { namespace, .. }
            | Request::AddSubinterface { namespace, .. } = request
            {
                others.insert(namespace.clone(), self.namespace(namespace)?);
            }
        }
        check_parents(requests)?;
        let descriptor = |location: &Location| -> RawFd {
            others
                .get(location)
                .map_or(-1, |namespace| namespace.as_fd().as_raw_fd())
        };
        let namespace = self.namespace(location)?;
        let sent = match location {
            Location::Side(side) => {
                let socket = &mut self.side(*side).links;
                namespace.enter(|| send(socket, requests, descriptor))?
            }
            Location::Endpoint(_) => {
                let endpoint_port_id = self.endpoint_port_id;
                namespace
                    .enter(|| send(&mut RouteSocket::open_as(endpoint_port_id)?, requests, descriptor))?
            }
        };
        let change = "change links";
        let failures = sent.map_err(|source| ChangeError::Netlink { change, source })?;
        match failures.into_iter().next() {
            None => Ok(()),
            Some(failure) => {
                Err(missing_module(requests, &failure).unwrap_or(ChangeError::Refused { change, failure }))
            }
        }
    }

    fn namespace(&self, location: &Location) -> Result<Namespace, ChangeError> {
        match location {
            Location::Side(Side::Host) => Ok(self.host.namespace.clone()),
            Location::Side(Side::Router) => Ok(self.router.namespace.clone()),
            Location::Endpoint(id) => match self.namespace_of(id)? {
                Some(namespace) => Ok(namespace),
                None => Err(ChangeError::Ended),
            },
        }
    }
}

/// Fails if the parent of a new macvlan or ipvlan link does not exist.
fn check_parents(requests: &[Request<Location>]) -> Result<(), ChangeError> {
    let missing = requests.iter().find_map(|request| match request {
        Request::AddSubinterface { link, .. } if link.parent.is_none() => Some(link.parent_name.clone()),
        _ => None,
    });
    missing.map_or(Ok(()), |name| Err(ChangeError::NoParent(name)))
}

/// Maps `EOPNOTSUPP` to an error that names the missing kernel module.
fn missing_module(requests: &[Request<Location>], failure: &Failure) -> Option<ChangeError> {
    if failure.errno != Errno::OPNOTSUPP {
        return None;
    }
    let mut kinds = requests.iter().filter_map(|request| match request {
        Request::AddVlan(_) => Some("8021q"),
        Request::AddSubinterface { link, .. } => Some(link.kind_name()),
        _ => None,
    });
    kinds.next().map(ChangeError::MissingModule)
}

/// Returns a random netlink port id above every PID, so that neither a process nor another Shoal instance is
/// likely to use it.
fn random_port_id() -> Result<u32, ChangeError> {
    let mut number = [0; 4];
    rustix::rand::getrandom(&mut number, rustix::rand::GetRandomFlags::empty()).map_err(|errno| {
        ChangeError::Setting {
            path: "a random number".to_owned(),
            source: errno.into(),
        }
    })?;
    Ok(u32::from_ne_bytes(number) | 1 << 31)
}

/// Sends requests and waits until new IPv6 addresses are usable.
fn send(
    socket: &mut RouteSocket,
    requests: &[Request<Location>],
    descriptor: impl Fn(&Location) -> RawFd,
) -> Result<Vec<Failure>, NetlinkError> {
    let new: Vec<IpAddr> = requests
        .iter()
        .filter_map(|request| match request {
            Request::AddAddress(address) if address.address.is_ipv6() => Some(address.address),
            _ => None,
        })
        .collect();
    if new.is_empty() {
        return socket.send(requests, descriptor);
    }
    // RTNLGRP_IPV6_ROUTE. The kernel accepts packets for a new address only after a worker thread has added
    // its local route.
    let mut routes = Listener::open(Protocol::Route, &[11])?;
    let failures = socket.send(requests, descriptor)?;
    if failures.is_empty() {
        wait(&mut routes, || {
            let accepted = socket.local_v6_addresses()?;
            Ok(new.iter().all(|address| accepted.contains(address)))
        })?;
    }
    Ok(failures)
}

/// Waits until `ready` returns true, checking after each notification. Gives up silently after
/// `READY_TIMEOUT`; the next reconciliation finds anything that is still missing.
fn wait(
    listener: &mut Listener,
    mut ready: impl FnMut() -> Result<bool, NetlinkError>,
) -> Result<(), NetlinkError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        listener.drain(|_| {})?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        if ready()? || remaining.is_zero() {
            return Ok(());
        }
        let timeout = Timespec::try_from(remaining).ok();
        let mut descriptors = [PollFd::new(&*listener, PollFlags::IN)];
        // The result is irrelevant, because the loop checks the condition again.
        let _ready = poll(&mut descriptors, timeout.as_ref());
    }
}
