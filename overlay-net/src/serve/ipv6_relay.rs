//! Lets IPv6 clients reach a published port whose program listens only on IPv4.
//!
//! Their packets take the usual path to the container, so the hosts' firewall rules apply. There, DNAT hands them to a
//! proxy on a random port, which leaves the program free to listen on IPv6 later. A program that does so gets no proxy
//! and sees its clients' addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::bind::bind_port;
use super::endpoint::Endpoint;
use super::ports::{self, Backends, BoundPort, Limits, Ports};
use crate::desired::{EndpointId, PortKey, Protocol};
use crate::message::DnsClient;
use crate::namespace::Namespace;
use crate::nft::{
    BaseChain, ChainType, Compare, Expression, Family, Hook, Meta, NftSocket, Operation, Register, Rule,
    TableName, Word,
};
use crate::sockets;

const TABLE: &str = "shoal-ipv6";
const CHAIN: &str = "relay";
/// `NF_IP6_PRI_NAT_DST`.
const DNAT_PRIORITY: i32 = -100;
/// The pause between two looks at a container's sockets grows by an eighth from here, so that the delay is in proportion to
/// the program's startup time. It is also the shortest time between two passes over all backends.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The watchers of the local containers that have published ports.
#[derive(Debug, Default)]
pub(super) struct Relays {
    watchers: BTreeMap<EndpointId, (Targets, JoinSet<()>)>,
    refreshed_at: Option<Instant>,
    /// When to call `refresh`.
    pub(super) due: Option<Instant>,
    /// Limits the blocking calls of all watchers to one thread.
    turn: Rc<Mutex<()>>,
}

/// A container's backend addresses for each target port.
type Targets = BTreeMap<(Protocol, u16), BTreeSet<IpAddr>>;

/// A port that a container serves only at `v4`, although its IPv6 clients arrive at `v6`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Gap {
    protocol: Protocol,
    v4: SocketAddr,
    v6: IpAddr,
}

struct Watcher {
    container: DnsClient,
    targets: Targets,
    limits: Limits,
    turn: Rc<Mutex<()>>,
    /// Each proxy with the port that it listens on.
    proxies: BTreeMap<Gap, (u16, BoundPort)>,
    /// The ports that the container's rules redirect. `None` at first, when an earlier process may have left rules.
    redirected: Option<BTreeSet<Gap>>,
}

impl Relays {
    /// Schedules a refresh after the containers or backends have changed.
    pub(super) fn invalidate(&mut self) {
        self.due = Some(self.refreshed_at.map_or_else(Instant::now, |at| at + MIN_PAUSE));
    }

    /// Closes the sockets of removed containers, which keep their namespaces alive.
    pub(super) fn retain(&mut self, endpoints: &BTreeMap<EndpointId, Endpoint>) {
        self.watchers.retain(|id, _| endpoints.contains_key(id));
    }

    /// Starts a watcher for each container whose target ports have changed.
    pub(super) fn refresh(&mut self, endpoints: &BTreeMap<EndpointId, Endpoint>, ports: &Ports) {
        (self.due, self.refreshed_at) = (None, Some(Instant::now()));
        for (id, endpoint) in endpoints {
            let container = endpoint.client();
            let mut targets = Targets::new();
            for (protocol, backend) in container.addresses.iter().flat_map(|it| ports.backends_at(*it)) {
                targets
                    .entry((protocol, backend.port()))
                    .or_default()
                    .insert(backend.ip());
            }
            targets.retain(|(protocol, _), addresses| {
                addresses.len() > 1 && Protocol::PROXIED.contains(protocol)
            });
            if targets.is_empty() {
                self.watchers.remove(id);
            } else if self.watchers.get(id).is_none_or(|(known, _)| *known != targets) {
                let watcher = Watcher {
                    container,
                    targets: targets.clone(),
                    limits: ports.limits(),
                    turn: Rc::clone(&self.turn),
                    proxies: BTreeMap::new(),
                    redirected: None,
                };
                let mut task = JoinSet::new();
                task.spawn_local(watcher.run());
                self.watchers.insert(id.clone(), (targets, task));
            }
        }
    }

    /// Returns the tasks, which finish their open connections after the stop signal.
    pub(super) fn into_tasks(self) -> impl Iterator<Item = JoinSet<()>> {
        self.watchers.into_values().map(|(_, task)| task)
    }
}

impl Watcher {
    async fn run(mut self) {
        let mut pause = MIN_PAUSE;
        let mut stop = self.limits.stop.clone();
        let mut has_warned = false;
        loop {
            match self.reconcile().await {
                Ok(true) => break,
                Err(error) if !has_warned && error.kind() != io::ErrorKind::NotFound => {
                    has_warned = true;
                    tracing::warn!(%error, addresses = ?self.container.addresses, "cannot relay IPv6 clients to IPv4");
                }
                Ok(false) | Err(_) => {}
            }
            if tokio::time::timeout(pause, stop.wait_for(|stop| *stop))
                .await
                .is_ok()
            {
                break;
            }
            pause = if self.proxies.len() == self.targets.len() {
                MAX_PAUSE.min(pause * 8)
            } else {
                MAX_PAUSE.min(pause + pause / 8)
            };
        }
        for (_, proxy) in self.proxies.into_values() {
            proxy.into_tasks().join_all().await;
        }
    }

    /// Makes the proxies and rules match the container's sockets. Returns whether it serves all ports over IPv6 itself.
    async fn reconcile(&mut self) -> io::Result<bool> {
        let targets = self.targets.clone();
        let (gaps, is_complete) = self.inside(move || find_gaps(&targets)).await?;
        for gap in gaps.iter().copied() {
            if !self.proxies.contains_key(&gap) {
                let key = PortKey {
                    protocol: gap.protocol,
                    address: Some(gap.v6),
                    port: 0,
                };
                let sockets = self.inside(move || bind_port(&key)).await?;
                let port = local_port(&sockets)?;
                let proxy = ports::serve(&key, sockets, &Rc::new(Backends::single(gap.v4)), &self.limits)?;
                self.proxies.insert(gap, (port, proxy));
            }
        }
        if self.redirected.as_ref() != Some(&gaps) {
            let needed = self.proxies.iter().filter(|(gap, _)| gaps.contains(gap));
            let rules = needed.map(|(gap, (port, _))| redirect(gap, *port)).collect();
            self.inside(move || set_rules(rules)).await?;
            self.redirected = Some(gaps);
        }
        Ok(is_complete)
    }

    /// Runs `call` in the container's namespace, on another thread: changing rules can block for 30 ms.
    async fn inside<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = self.container.namespace.clone();
        let id = self.container.id;
        let _turn = self.turn.lock().await;
        tokio::task::spawn_blocking(move || {
            let namespace = Namespace::open(&path).ok().filter(|it| it.id() == id);
            namespace
                .ok_or(io::ErrorKind::NotFound)?
                .enter(call)
                .map_err(io::Error::other)?
        })
        .await?
    }
}

/// Returns the gaps in the calling thread's namespace, and whether all targets have an IPv6 listener.
fn find_gaps(targets: &Targets) -> io::Result<(BTreeSet<Gap>, bool)> {
    let mut listeners = BTreeSet::new();
    for protocol in BTreeSet::from_iter(targets.keys().map(|(protocol, _)| *protocol)) {
        listeners.extend(sockets::listeners(protocol)?.into_iter().map(|it| (protocol, it)));
    }
    let mut gaps = BTreeSet::new();
    let mut is_complete = true;
    for (&(protocol, port), addresses) in targets {
        let listens = |address: IpAddr| {
            let wildcard = super::bind::wildcard_for((address, port).into()).ip();
            [address, wildcard]
                .into_iter()
                .any(|it| listeners.contains(&(protocol, (it, port).into())))
        };
        if let (Some(&v4), Some(&v6)) = (addresses.first(), addresses.last())
            && !listens(v6)
        {
            is_complete = false;
            gaps.extend(listens(v4).then_some(Gap {
                protocol,
                v4: (v4, port).into(),
                v6,
            }));
        }
    }
    Ok((gaps, is_complete))
}

fn local_port(sockets: &[OwnedFd]) -> io::Result<u16> {
    let address = rustix::net::getsockname(sockets.first().ok_or(io::ErrorKind::Unsupported)?)?;
    Ok(SocketAddr::try_from(address)?.port())
}

fn redirect(gap: &Gap, port: u16) -> Rule {
    let first = Register(0);
    let after_address = Register(4);
    let steps = vec![
        Expression::meta(Meta::Protocol, first),
        Expression::compare(first, Compare::Equal, &[gap.protocol.number()]),
        Expression::destination_port(first),
        Expression::compare(first, Compare::Equal, &gap.v4.port().to_be_bytes()),
        Expression::destination(Family::V6, first),
        Expression::compare(first, Compare::Equal, Word::from(gap.v6).as_bytes()),
        Expression::load(Word::new(&port.to_be_bytes()), after_address),
        Expression::destination_nat(Family::V6, first, Some(after_address)),
    ];
    Rule::new(TABLE, steps)
}

/// Replaces the rules in the calling thread's namespace.
fn set_rules(rules: Vec<Rule>) -> io::Result<()> {
    let table = TableName {
        family: Family::V6.into(),
        name: TABLE.to_owned(),
    };
    let mut socket = NftSocket::open().map_err(io::Error::other)?;
    let exists = socket
        .tables(Family::V6)
        .map_err(io::Error::other)?
        .contains(&table.name);
    if !exists && rules.is_empty() {
        return Ok(());
    }
    // The chain stays even without rules, because the kernel translates open connections only while there is one.
    let base = Some(BaseChain {
        kind: ChainType::Nat,
        hook: Hook::Prerouting,
        priority: DNAT_PRIORITY,
    });
    let mut operations = Vec::from_iter(exists.then_some(Operation::RemoveTable));
    operations.extend([
        Operation::AddTable,
        Operation::AddChain {
            chain: CHAIN.to_owned(),
            base,
        },
    ]);
    operations.extend(rules.into_iter().map(|rule| Operation::AppendRule {
        chain: CHAIN.to_owned(),
        rule,
    }));
    socket
        .commit(operations.iter().map(|operation| (&table, operation)))
        .map_err(io::Error::other)
}
