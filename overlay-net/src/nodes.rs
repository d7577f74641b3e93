//! Speaks with the networks of the cluster's other nodes, by UDP through the tunnels that containers' packets take.
//!
//! A task of its own, which decides nothing: `talk` does. Its socket is in the router's namespace and on the tunnel's link
//! alone, so that it hears nodes and nobody else. Without IPv6 in the router there is no such socket, and nobody waits.

mod quality;
mod talk;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddrV6};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot, watch};

pub use self::quality::Defect;
pub(crate) use self::talk::PATIENCE;
pub use self::talk::Silence;
use self::talk::{Input, Matter, Message, Output, STEPS, Talk};
use crate::desired::{Tables, Tunnel};
use crate::engine::NetStatus;
use crate::namespace::Namespace;
use crate::nft::Family;
use crate::plan::mesh::is_in_the_mesh;
use crate::plan::tunnel::{INNER_LINK, TUNNEL_LINK, in_the_mesh, next_hop};
use crate::rtnl::{LinkState, RouteSocket};

/// Matters that come while the task is at work; more wait.
const QUEUE: usize = 256;
/// The longest datagram: a question about the addresses of one node's containers.
const LONGEST: usize = 60_000;
/// Addresses in one question. At 17 bytes each they fit into the shortest packet between nodes, which is never fragmented.
const ADDRESSES_PER_QUESTION: usize = 60;
/// The link's MTU is read again before a round of probes, but not for each node of the round.
const MTU_AGE: Duration = Duration::from_millis(200);

/// The way to the task, which ends with it.
#[derive(Debug)]
pub(crate) struct Nodes {
    tables: watch::Sender<Arc<Tables>>,
    matters: mpsc::Sender<ToSettle>,
    /// That to the task of the mesh, which knows no tables.
    within: mpsc::Sender<ToSettle>,
}

#[derive(Debug)]
struct ToSettle {
    /// Nothing: how the ways to the others are.
    about: Option<Matter>,
    settled: oneshot::Sender<()>,
}

/// The two ways to other nodes; each is tried by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// The tunnel between the hosts. Nodes agree with each other on it.
    Plain,
    /// The one within the encrypted mesh.
    Mesh,
}

struct Task {
    way: Way,
    /// As they are in force, by the nodes' own addresses.
    tables: Arc<Tables>,
    /// The file that the router's namespace is mounted on.
    router: PathBuf,
    talk: Talk,
    socket: Option<Socket>,
    /// The MTU of the tunnel's link, which follows the host's, and when it was read.
    mtu: Option<(u32, Instant)>,
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    ticket: u64,
    narrow: watch::Sender<Narrow>,
    /// Gets the backends that other nodes are about to stop, and the tables still have.
    leaving: mpsc::Sender<Vec<IpAddr>>,
    tell: watch::Sender<NetStatus>,
}

/// The longest packets that get through to nodes, where these are shorter than the tunnel's link takes.
pub(crate) type Narrow = BTreeMap<IpAddr, u32>;

struct Socket {
    socket: UdpSocket,
    /// The number of the tunnel's link.
    link: u32,
    tunnel: Tunnel,
}

/// Headers of IPv6 and UDP.
const HEADERS: u32 = 48;

impl Nodes {
    /// Starts the task with the tables that are in force.
    pub(crate) fn start(
        router: PathBuf,
        tables: Arc<Tables>,
        narrow: watch::Sender<Narrow>,
        leaving: mpsc::Sender<Vec<IpAddr>>,
        tell: watch::Sender<NetStatus>,
    ) -> Self {
        let (sender, receiver) = watch::channel(tables);
        let (matters, queue) = mpsc::channel(QUEUE);
        let task = |way| Task {
            way,
            tables: Arc::default(),
            router: router.clone(),
            talk: Talk::default(),
            socket: None,
            mtu: None,
            waiting: BTreeMap::new(),
            ticket: 0,
            narrow: narrow.clone(),
            leaving: leaving.clone(),
            tell: tell.clone(),
        };
        let (within, tests) = mpsc::channel(QUEUE);
        tokio::spawn(task(Way::Mesh).run(receiver.clone(), tests));
        tokio::spawn(task(Way::Plain).run(receiver, queue));
        Self {
            tables: sender,
            matters,
            within,
        }
    }

    /// The kernel has these tables.
    pub(crate) fn in_force(&self, tables: Arc<Tables>) {
        self.tables.send_replace(tables);
    }

    /// Waits until no other node gives new connections to these addresses, for `PATIENCE` at most.
    pub(crate) async fn leave(&self, mut addresses: Vec<IpAddr>) {
        let tables = Arc::clone(&self.tables.borrow());
        addresses.retain(|address| tables.is_reached_from_other_nodes(*address));
        if addresses.is_empty() {
            return;
        }
        // Connections that were given before may still wait to be encrypted. Answers through the mesh queue behind them.
        let flush_mesh = || ask(&self.within, Some(Matter::Unserved(Vec::new())));
        // Both paths are tried together first, so that an absent node costs one timeout instead of two.
        tokio::join!(self.settle(Matter::Unserved, &addresses), flush_mesh());
        flush_mesh().await;
    }

    /// Waits briefly until the nodes that share a network with these addresses route them to this node.
    pub(crate) async fn arrive(&self, mut addresses: Vec<IpAddr>) {
        let tables = Arc::clone(&self.tables.borrow());
        addresses.retain(|address| tables.shared_network(*address).is_some());
        self.settle(Matter::Mine, &addresses).await;
    }

    async fn settle(&self, about: fn(Vec<IpAddr>) -> Matter, addresses: &[IpAddr]) {
        if self.tables.borrow().others.tunnel().is_none() {
            return;
        }
        let mut answers = Vec::new();
        for part in addresses.chunks(ADDRESSES_PER_QUESTION) {
            answers.push(submit(&self.matters, Some(about(part.to_vec()))).await);
        }
        for answer in answers {
            let _ended = answer.await;
        }
    }

    /// Tries the ways to all other nodes. The status says how they are when this returns.
    pub(crate) async fn test(&self) {
        tokio::join!(ask(&self.matters, None), ask(&self.within, None));
    }
}

async fn ask(task: &mpsc::Sender<ToSettle>, about: Option<Matter>) {
    let _ended = submit(task, about).await.await;
}

/// Queues a matter. The receiver fails if the task has ended, and then no node can be asked.
async fn submit(task: &mpsc::Sender<ToSettle>, about: Option<Matter>) -> oneshot::Receiver<()> {
    let (settled, answer) = oneshot::channel();
    let _ended = task.send(ToSettle { about, settled }).await;
    answer
}

impl Task {
    async fn run(mut self, mut tables: watch::Receiver<Arc<Tables>>, mut queue: mpsc::Receiver<ToSettle>) {
        tables.mark_changed();
        let mut bytes = vec![0; LONGEST];
        loop {
            let deadline = self.talk.next_deadline();
            let input = tokio::select! {
                changed = tables.changed() => match changed {
                    Ok(()) => self.take_tables(&tables.borrow_and_update().clone()),
                    Err(_closed) => return,
                },
                matter = queue.recv() => match matter {
                    Some(matter) => self.take_matter(matter),
                    None => return,
                },
                said = receive(self.socket.as_ref(), &mut bytes) => match self.understand(&bytes, said) {
                    Some(input) => input,
                    None => continue,
                },
                () = until(deadline) => Input::Wake,
            };
            for output in self.talk.handle(input, Instant::now()) {
                self.perform(output).await;
            }
        }
    }

    fn take_tables(&mut self, tables: &Arc<Tables>) -> Input {
        self.tables = Arc::clone(tables);
        let tables = match self.way {
            Way::Plain => Arc::clone(tables),
            Way::Mesh => Arc::new(Tables {
                others: tables.others.within(),
                ..Tables::default()
            }),
        };
        let tunnel = tables.others.tunnel();
        if self.socket.as_ref().map(|socket| &socket.tunnel) != tunnel {
            self.socket = tunnel.and_then(|tunnel| self.open(*tunnel));
        }
        Input::Tables(tables)
    }

    fn take_matter(&mut self, matter: ToSettle) -> Input {
        self.ticket += 1;
        self.waiting.insert(self.ticket, matter.settled);
        let ticket = self.ticket;
        match matter.about {
            Some(about) => Input::Settle { ticket, about },
            None => Input::Test { ticket },
        }
    }

    /// What is no message of a node's is nothing.
    fn understand(&mut self, bytes: &[u8], said: io::Result<(usize, IpAddr)>) -> Option<Input> {
        let (length, from) = match said {
            Ok(said) => said,
            Err(error) => {
                tracing::debug!(%error, "the socket to other nodes is opened anew");
                self.socket = None;
                return None;
            }
        };
        let from = self.talk.node_with(|node| next_hop(node, Family::V6) == from)?;
        let (message, _filling) = postcard::take_from_bytes(bytes.get(..length)?).ok()?;
        Some(Input::Message { from, message })
    }

    async fn perform(&mut self, output: Output) {
        match output {
            Output::Send { to, message } => self.send(to, &message).await,
            Output::Settled { ticket } => {
                if let Some(settled) = self.waiting.remove(&ticket) {
                    // Whoever asked may have stopped waiting.
                    let _heard = settled.send(());
                }
            }
            Output::Late { nodes, about } => self.name_late(nodes, &about),
            // What finds the queue full is said again.
            Output::Leaving(addresses) => drop(self.leaving.try_send(addresses)),
            Output::Silent(silent) => {
                let port = self.port();
                let silent = silent.into_iter();
                let silent: BTreeMap<_, _> = silent
                    .filter_map(|(node, silence)| Some((self.outside(node)?, silence)))
                    .collect();
                self.tell
                    .send_if_modified(|status| status.take_silent(port, silent));
            }
            Output::Defective(defective) => {
                let port = self.port();
                let defective = defective.into_iter();
                let defective: BTreeMap<_, _> = defective
                    .filter_map(|(node, defect)| Some((self.outside(node)?, defect)))
                    .collect();
                self.tell
                    .send_if_modified(|status| status.take_defective(port, defective));
            }
            Output::Narrow(shorter) => {
                let Some((mtu, _)) = self.mtu else { return };
                let narrow = shorter.into_iter();
                let narrow: Narrow = narrow
                    .map(|(node, less)| (node, mtu.saturating_sub(less)))
                    .collect();
                let within = self.way == Way::Mesh;
                self.tell
                    .send_if_modified(|status| status.take_narrow(within, narrow.clone(), mtu));
                self.narrow.send_modify(|all| {
                    all.retain(|node, _| is_in_the_mesh(*node) != within);
                    all.extend(narrow);
                });
            }
        }
    }

    /// Whoever looks for the cause of a refused connection finds it in the log.
    fn name_late(&self, nodes: BTreeSet<IpAddr>, about: &Matter) {
        let nodes: Vec<_> = nodes.into_iter().filter_map(|node| self.outside(node)).collect();
        let (addresses, what) = match about {
            Matter::Unserved(none) if none.is_empty() => {
                (none, "still have encrypted connections on their way here")
            }
            Matter::Unserved(addresses) => {
                (addresses, "still send connections to containers that are stopped")
            }
            Matter::Mine(addresses) => (addresses, "not reach new containers yet"),
        };
        tracing::warn!(?nodes, ?addresses, "nodes did not answer in time, and may {what}");
    }

    /// The UDP port that this way needs between the hosts.
    fn port(&self) -> u16 {
        let others = &self.tables.others;
        match self.way {
            Way::Plain => others.tunnel.map_or(0, |tunnel| tunnel.port),
            Way::Mesh => others.mesh.map_or(0, |mesh| mesh.port),
        }
    }

    /// A node's own address.
    fn outside(&self, node: IpAddr) -> Option<IpAddr> {
        match self.way {
            Way::Plain => Some(node),
            Way::Mesh => {
                let mut peers = self.tables.others.peers().map(|(own, ..)| own);
                peers.find(|own| in_the_mesh(*own) == node)
            }
        }
    }

    /// What cannot be sent is lost, as on the way: it is said again.
    async fn send(&mut self, to: IpAddr, message: &Message) {
        if self.socket.is_none() {
            let tunnel = self.talk.tunnel();
            self.socket = tunnel.and_then(|tunnel| self.open(tunnel));
        }
        if matches!(message, Message::Test { step: None, .. }) {
            self.refresh_mtu();
        }
        let (Some(socket), IpAddr::V6(address)) = (&self.socket, next_hop(to, Family::V6)) else {
            return;
        };
        let to = SocketAddrV6::new(address, socket.tunnel.port, 0, socket.link);
        let sent = match postcard::to_stdvec(message) {
            Ok(mut bytes) => {
                if let Message::Test { step: Some(step), .. } = message {
                    // What follows a message is not read.
                    let less = STEPS.get(usize::from(*step)).copied().unwrap_or_default();
                    let length = self.mtu.map_or(0, |(mtu, _)| mtu.saturating_sub(HEADERS + less));
                    bytes.resize(usize::try_from(length).unwrap_or_default().max(bytes.len()), 0);
                }
                socket.socket.send_to(&bytes, to).await.map(drop)
            }
            Err(error) => Err(io::Error::other(error)),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "a node cannot be spoken to");
            self.socket = None;
        }
    }

    fn refresh_mtu(&mut self) {
        if self.mtu.is_some_and(|(_, read)| read.elapsed() < MTU_AGE) {
            return;
        }
        let name = self.link();
        let read = || RouteSocket::open().and_then(|mut socket| socket.link(name));
        if let Ok(router) = Namespace::open(&self.router)
            && let Ok(Ok(Some(link))) = router.enter(read)
        {
            self.mtu = Some((link.mtu, Instant::now()));
        }
    }

    fn link(&self) -> &'static str {
        match self.way {
            Way::Plain => TUNNEL_LINK,
            Way::Mesh => INNER_LINK,
        }
    }

    fn open(&self, tunnel: Tunnel) -> Option<Socket> {
        let opened = open(&self.router, self.link(), tunnel);
        opened
            .inspect_err(|error| tracing::debug!(%error, "no socket to other nodes"))
            .ok()
    }
}

fn open(router: &std::path::Path, link: &str, tunnel: Tunnel) -> io::Result<Socket> {
    let IpAddr::V6(own) = next_hop(tunnel.address, Family::V6) else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let router = Namespace::open(router).map_err(io::Error::other)?;
    let inside = || -> io::Result<(std::net::UdpSocket, LinkState)> {
        let link = RouteSocket::open().and_then(|mut socket| socket.link(link));
        let link = link.map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
        let socket = std::net::UdpSocket::bind(SocketAddrV6::new(own, tunnel.port, 0, link.index))?;
        socket.set_nonblocking(true)?;
        crate::sys::send_whole(&socket)?;
        Ok((socket, link))
    };
    let (socket, link) = router.enter(inside).map_err(io::Error::other)??;
    Ok(Socket {
        socket: UdpSocket::from_std(socket)?,
        link: link.index,
        tunnel,
    })
}

async fn receive(socket: Option<&Socket>, bytes: &mut [u8]) -> io::Result<(usize, IpAddr)> {
    match socket {
        Some(socket) => {
            let (length, from) = socket.socket.recv_from(bytes).await?;
            Ok((length, from.ip()))
        }
        None => pending().await,
    }
}

pub(crate) async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => pending().await,
    }
}
