//! The I/O layer of the node-to-node protocol, which runs over UDP through the same tunnels as container
//! traffic.
//!
//! `protocol` makes the decisions. Each task's socket is in the router's namespace and bound to a tunnel
//! link, so only other nodes can reach it. The protocol needs IPv6 in the router.

mod paths;
mod protocol;
mod quality;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddrV6};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot, watch};

pub use self::paths::Unreachable;
use self::paths::{MTU_STEPS, probe_size};
pub(crate) use self::protocol::CONFIRM_TIMEOUT;
use self::protocol::{Condition, Input, Message, NodeProtocol, Output, same_nodes};
pub use self::quality::Defect;
use crate::desired::{Tables, Tunnel};
use crate::engine::NetStatus;
use crate::namespace::Namespace;
use crate::nft::Family;
use crate::plan::mesh::is_mesh_address;
use crate::plan::tunnel::{INNER_LINK, TUNNEL_LINK, mesh_address, next_hop};
use crate::rtnl::{LinkState, RouteSocket};

/// Capacity of the request queue. Callers wait when it is full.
const QUEUE_CAPACITY: usize = 256;
/// Size of the receive buffer: an upper bound on the length of a datagram.
const MAX_DATAGRAM_LEN: usize = 60_000;
/// Size of the socket's receive buffer. During a check, each node sends 8 probes of up to 2 KiB at once, and
/// a probe that is dropped here would count as a lossy path.
const RECEIVE_BUFFER: usize = 8 << 20;
/// Maximum number of addresses per request. At 17 bytes each, they fit the smallest MTU between nodes; the
/// packets are never fragmented.
const ADDRESSES_PER_REQUEST: usize = 60;
/// How long the tunnel link's MTU is cached, so that it is read once per round of probes and not once per
/// node.
const MTU_AGE: Duration = Duration::from_millis(200);

/// A handle to the protocol tasks. Dropping it stops them.
#[derive(Debug)]
pub(crate) struct Nodes {
    tables: watch::Sender<Arc<Tables>>,
    plain_requests: mpsc::Sender<NodeRequest>,
    /// Requests for the task that uses the WireGuard mesh. That task does not know the containers' locations.
    mesh_requests: mpsc::Sender<NodeRequest>,
}

#[derive(Debug)]
struct NodeRequest {
    action: Action,
    /// Receives the unresponsive nodes when the request is done.
    done_tx: oneshot::Sender<BTreeSet<IpAddr>>,
}

#[derive(Debug)]
enum Action {
    Confirm(Condition),
    /// Wait for the packets that the other nodes have already sent to these addresses. Skips the nodes in the set.
    Flush(Vec<IpAddr>, BTreeSet<IpAddr>),
    /// Probe the paths to all nodes.
    Check,
}

/// The two paths to other nodes. Each has its own task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transport {
    /// The plain VXLAN tunnel. Requests to confirm a container's start or stop use this path.
    Plain,
    /// The VXLAN tunnel inside the encrypted mesh.
    Mesh,
}

struct Task {
    transport: Transport,
    /// The applied tables, with the nodes' advertised addresses.
    tables: Arc<Tables>,
    /// The file that the router's namespace is mounted on.
    router: PathBuf,
    protocol: NodeProtocol,
    socket: Option<Socket>,
    /// The MTU of the tunnel link, which follows the host's, and when it was read.
    mtu: Option<(u32, Instant)>,
    waiting: BTreeMap<u64, oneshot::Sender<BTreeSet<IpAddr>>>,
    ticket: u64,
    path_mtus: watch::Sender<PathMtus>,
    /// Channel for reporting backends that another node is about to stop but that are still active on this
    /// node.
    leaving: mpsc::Sender<Vec<IpAddr>>,
    status_tx: watch::Sender<NetStatus>,
}

/// The path MTU to each node for which it is below the tunnel link's MTU.
pub(crate) type PathMtus = BTreeMap<IpAddr, u32>;

struct Socket {
    socket: UdpSocket,
    /// The index of the tunnel link.
    link: u32,
    tunnel: Tunnel,
}

/// Length of the IPv6 and UDP headers.
const HEADERS_LEN: u32 = 48;

impl Nodes {
    /// Starts the tasks with the applied tables.
    pub(crate) fn start(
        router: PathBuf,
        tables: Arc<Tables>,
        path_mtus: watch::Sender<PathMtus>,
        leaving: mpsc::Sender<Vec<IpAddr>>,
        status_tx: watch::Sender<NetStatus>,
    ) -> Self {
        let (sender, receiver) = watch::channel(tables);
        let (plain_requests, queue) = mpsc::channel(QUEUE_CAPACITY);
        let task = |transport| Task {
            transport,
            tables: Arc::default(),
            router: router.clone(),
            protocol: NodeProtocol::default(),
            socket: None,
            mtu: None,
            waiting: BTreeMap::new(),
            ticket: 0,
            path_mtus: path_mtus.clone(),
            leaving: leaving.clone(),
            status_tx: status_tx.clone(),
        };
        let (mesh_requests, tests) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(task(Transport::Mesh).run(receiver.clone(), tests));
        tokio::spawn(task(Transport::Plain).run(receiver, queue));
        Self {
            tables: sender,
            plain_requests,
            mesh_requests,
        }
    }

    /// Notifies the tasks that the kernel now has these tables.
    pub(crate) fn set_applied(&self, tables: Arc<Tables>) {
        self.tables.send_replace(tables);
    }

    /// Waits up to `CONFIRM_TIMEOUT` until no other node sends new connections to these addresses.
    pub(crate) async fn leave(&self, mut addresses: Vec<IpAddr>) {
        let tables = Arc::clone(&self.tables.borrow());
        addresses.retain(|address| tables.is_reached_from_other_nodes(*address));
        if addresses.is_empty() {
            return;
        }
        let unresponsive = self.confirm(Condition::Unserved, &addresses).await;
        // Packets of earlier connections may still be queued for encryption on another node. Flush them with
        // a request through the mesh, whose response queues behind them. It also reaches the nodes behind NAT.
        // Skip the unresponsive nodes, so that a dead node costs one timeout instead of two.
        let except = BTreeSet::from_iter(unresponsive.into_iter().map(mesh_address));
        for part in addresses.chunks(ADDRESSES_PER_REQUEST) {
            submit_and_wait(&self.mesh_requests, Action::Flush(part.to_vec(), except.clone())).await;
        }
    }

    /// Waits briefly until the nodes that share a network with these addresses route them to this node.
    pub(crate) async fn arrive(&self, mut addresses: Vec<IpAddr>) {
        let tables = Arc::clone(&self.tables.borrow());
        addresses.retain(|address| tables.shared_network(*address).is_some());
        self.confirm(Condition::Mine, &addresses).await;
    }

    /// Has the other nodes confirm a condition, and returns those that are unresponsive.
    async fn confirm(
        &self,
        condition: fn(Vec<IpAddr>) -> Condition,
        addresses: &[IpAddr],
    ) -> BTreeSet<IpAddr> {
        let mut unresponsive = BTreeSet::new();
        if self.tables.borrow().others.tunnel().is_none() {
            return unresponsive;
        }
        let mut responses = Vec::new();
        for part in addresses.chunks(ADDRESSES_PER_REQUEST) {
            responses.push(submit(&self.plain_requests, Action::Confirm(condition(part.to_vec()))).await);
        }
        for response in responses {
            unresponsive.extend(response.await.unwrap_or_default());
        }
        unresponsive
    }

    /// Probes the paths to all other nodes. On return, the status contains the results.
    pub(crate) async fn probe_all(&self) {
        tokio::join!(
            submit_and_wait(&self.plain_requests, Action::Check),
            submit_and_wait(&self.mesh_requests, Action::Check)
        );
    }
}

async fn submit_and_wait(task: &mpsc::Sender<NodeRequest>, action: Action) {
    let _ended = submit(task, action).await.await;
}

/// Queues a request. The returned receiver fails if the task has exited.
async fn submit(task: &mpsc::Sender<NodeRequest>, action: Action) -> oneshot::Receiver<BTreeSet<IpAddr>> {
    let (done_tx, response) = oneshot::channel();
    let _ended = task.send(NodeRequest { action, done_tx }).await;
    response
}

impl Task {
    async fn run(mut self, mut tables: watch::Receiver<Arc<Tables>>, mut queue: mpsc::Receiver<NodeRequest>) {
        tables.mark_changed();
        let mut bytes = vec![0; MAX_DATAGRAM_LEN];
        loop {
            let deadline = self.protocol.next_deadline();
            let input = tokio::select! {
                changed = tables.changed() => match changed {
                    Ok(()) => self.set_tables(&tables.borrow_and_update().clone()),
                    Err(_closed) => return,
                },
                request = queue.recv() => match request {
                    Some(request) => self.accept_request(request),
                    None => return,
                },
                received = receive(self.socket.as_ref(), &mut bytes) => match self.decode(&bytes, received) {
                    Some(input) => input,
                    None => continue,
                },
                () = sleep_until(deadline) => Input::Wake,
            };
            for output in self.protocol.handle(input, Instant::now()) {
                self.perform(output).await;
            }
        }
    }

    fn set_tables(&mut self, tables: &Arc<Tables>) -> Input {
        let before = std::mem::replace(&mut self.tables, Arc::clone(tables));
        let tables = match self.transport {
            Transport::Plain => Arc::clone(tables),
            Transport::Mesh => Arc::new(Tables {
                others: if same_nodes(&before.others, &tables.others) {
                    self.protocol.others().clone()
                } else {
                    tables.others.inside_mesh()
                },
                ..Tables::clone(tables)
            }),
        };
        let tunnel = tables.others.tunnel();
        if self.socket.as_ref().map(|socket| &socket.tunnel) != tunnel {
            self.socket = tunnel.and_then(|tunnel| self.open(*tunnel));
        }
        Input::Tables(tables)
    }

    fn accept_request(&mut self, request: NodeRequest) -> Input {
        self.ticket += 1;
        self.waiting.insert(self.ticket, request.done_tx);
        let ticket = self.ticket;
        match request.action {
            Action::Confirm(about) => Input::Confirm { ticket, about },
            Action::Flush(addresses, except) => Input::Flush {
                ticket,
                addresses,
                except,
            },
            Action::Check => Input::Check { ticket },
        }
    }

    /// Decodes a datagram. Returns `None` unless it is a valid message from a known node.
    fn decode(&mut self, bytes: &[u8], received: io::Result<(usize, IpAddr)>) -> Option<Input> {
        let (length, from) = match received {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "reopening the socket to other nodes");
                self.socket = None;
                return None;
            }
        };
        let from = self.protocol.sender(from)?;
        let (message, _padding) = postcard::take_from_bytes(bytes.get(..length)?).ok()?;
        Some(Input::Message { from, message })
    }

    async fn perform(&mut self, output: Output) {
        match output {
            Output::Send { to, message } => self.send(to, &message).await,
            Output::Done { ticket } => {
                if let Some(done_tx) = self.waiting.remove(&ticket) {
                    // The caller may have stopped waiting.
                    let _sent = done_tx.send(self.protocol.unresponsive());
                }
            }
            Output::TimedOut {
                nodes,
                about: condition,
            } => self.log_timeout(nodes, &condition),
            // If the queue is full, the other node retransmits its request.
            Output::Leaving(addresses) => drop(self.leaving.try_send(addresses)),
            Output::Unreachable(silent) => {
                let port = self.port();
                let silent = self.by_advertised_address(silent);
                self.status_tx
                    .send_if_modified(|status| status.update_unreachable(port, silent));
            }
            Output::Degraded(defective) => {
                let port = self.port();
                let defective = self.by_advertised_address(defective);
                self.status_tx
                    .send_if_modified(|status| status.update_degraded(port, defective));
            }
            Output::MtuReductions(reductions) => {
                let Some((mtu, _)) = self.mtu else { return };
                let path_mtus = reductions.into_iter();
                let path_mtus: PathMtus = path_mtus
                    .map(|(node, reduction)| (node, probe_size(mtu, reduction)))
                    .collect();
                let in_mesh = self.transport == Transport::Mesh;
                self.status_tx
                    .send_if_modified(|status| status.update_path_mtus(in_mesh, path_mtus.clone(), mtu));
                self.path_mtus.send_modify(|all| {
                    all.retain(|node, _| is_mesh_address(*node) != in_mesh);
                    all.extend(path_mtus);
                });
            }
        }
    }

    /// Logs the nodes that did not confirm in time, which helps to explain a refused connection.
    fn log_timeout(&self, nodes: BTreeSet<IpAddr>, condition: &Condition) {
        let nodes = self.by_advertised_address(nodes.into_iter().map(|node| (node, ())).collect());
        let nodes = nodes.keys();
        let (addresses, consequence) = match condition {
            Condition::Unserved(addresses) => (addresses, "still send connections to stopped containers"),
            Condition::Mine(addresses) => (addresses, "not reach new containers yet"),
        };
        tracing::warn!(
            ?nodes,
            ?addresses,
            "nodes did not respond in time, and may {consequence}"
        );
    }

    /// Returns the UDP port that this transport uses between hosts.
    fn port(&self) -> u16 {
        let others = &self.tables.others;
        match self.transport {
            Transport::Plain => others.tunnel.map_or(0, |tunnel| tunnel.port),
            Transport::Mesh => others.mesh.map_or(0, |mesh| mesh.port),
        }
    }

    /// Replaces each node's address on this transport by its advertised address.
    fn by_advertised_address<T>(&self, mut nodes: BTreeMap<IpAddr, T>) -> BTreeMap<IpAddr, T> {
        match self.transport {
            Transport::Plain => nodes,
            Transport::Mesh => {
                let peers = self.tables.others.keys.keys();
                peers
                    .filter_map(|own| Some((*own, nodes.remove(&mesh_address(*own))?)))
                    .collect()
            }
        }
    }

    /// Sends a message. A failure is treated like packet loss: the protocol retransmits.
    async fn send(&mut self, to: IpAddr, message: &Message) {
        if self.socket.is_none() {
            let tunnel = self.protocol.tunnel();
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
                    // Pad the probe. The receiver ignores bytes after the message.
                    let reduction = MTU_STEPS.get(usize::from(*step)).copied().unwrap_or_default();
                    let length = self.mtu.map_or(0, |(mtu, _)| {
                        probe_size(mtu, reduction).saturating_sub(HEADERS_LEN)
                    });
                    bytes.resize(usize::try_from(length).unwrap_or_default().max(bytes.len()), 0);
                }
                socket.socket.send_to(&bytes, to).await.map(drop)
            }
            Err(error) => Err(io::Error::other(error)),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "cannot send to a node");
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
        match self.transport {
            Transport::Plain => TUNNEL_LINK,
            Transport::Mesh => INNER_LINK,
        }
    }

    fn open(&self, tunnel: Tunnel) -> Option<Socket> {
        let opened = open(&self.router, self.link(), tunnel);
        opened
            .inspect_err(|error| tracing::debug!(%error, "cannot open the socket to other nodes"))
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
        // Without the privilege to exceed the system's limit, the default size remains.
        let _limited = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER);
        crate::sys::disable_fragmentation(&socket)?;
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

pub(crate) async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => pending().await,
    }
}
