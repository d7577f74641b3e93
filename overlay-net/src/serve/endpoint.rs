//! The DNS server of one container: answers queries from the cluster's records or forwards them.
//!
//! Each task yields after a few queries, so a container that floods its server delays only itself. Dropping
//! an `Endpoint` closes its sockets and cancels its tasks, which would otherwise keep the container's
//! namespace alive.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt::{
    set_socket_recv_buffer_size, set_socket_recv_buffer_size_force, socket_acceptconn,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::answer::{Outcome, Transport, answer_with_aliases, servfail};
use super::forward::{Permit, SharedForwarder, new_client_limit};
use super::names::Names;
use super::redirect::Sockets;
use crate::message::DnsClient;

/// Number of queries read before yielding: about 0.2 ms of work.
const BURST: usize = 16;
/// Maximum query length. Only options that no libc sends could exceed it.
const MAX_QUERY_LEN: usize = 4096;
/// Number of TCP connections guaranteed to each container.
const RESERVED_STREAMS: usize = 16;
/// Maximum number of TCP connections per container, and its listen backlog.
pub(super) const MAX_STREAMS: u16 = 2048;
/// Maximum number of TCP connections of all containers, beyond their reserved ones.
const MAX_SHARED_STREAMS: usize = 4096;
/// Receive buffer size for queries. The kernel doubles it and charges under 1 KiB per query, so a burst of
/// 4,096 is not dropped.
const RECEIVE_BUFFER: usize = 2 << 20;
/// Read and write timeout of a TCP connection.
const STREAM_IDLE: Duration = Duration::from_secs(10);
/// Delay after a failed accept, which means that descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// State shared by all endpoints.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) names: RefCell<Names>,
    pub(super) forwarder: SharedForwarder,
    pub(super) stop: watch::Receiver<bool>,
    streams: Arc<Semaphore>,
    scratch: RefCell<Box<[u8]>>,
    turn: Cell<usize>,
}

/// A container's running DNS server.
#[derive(Debug)]
pub(super) struct Endpoint {
    client: Rc<ClientState>,
    udp: Rc<UdpSocket>,
    tcp: Rc<TcpListener>,
    /// Stored because a forcibly closed socket no longer reports its port.
    port: u16,
    tasks: JoinSet<()>,
}

/// A client's current configuration and its limit on forwarded queries.
#[derive(Debug)]
struct ClientState {
    config: RefCell<DnsClient>,
    in_flight: Arc<Semaphore>,
}

impl Shared {
    pub(super) fn new(forwarder: SharedForwarder, stop: watch::Receiver<bool>) -> Self {
        Self {
            names: RefCell::default(),
            forwarder,
            stop,
            streams: Arc::new(Semaphore::new(MAX_SHARED_STREAMS)),
            scratch: RefCell::new(vec![0; MAX_QUERY_LEN].into()),
            turn: Cell::new(0),
        }
    }

    fn answer(&self, state: &ClientState, query: &[u8], transport: Transport) -> Outcome {
        let turn = self.turn.get();
        self.turn.set(turn.wrapping_add(1));
        let config = state.config.borrow();
        let client = (config.networks.as_slice(), &config.links);
        answer_with_aliases(&self.names.borrow(), client, query, transport, turn)
    }

    async fn stopped(&self) {
        let mut stop = self.stop.clone();
        // This fails only when the process is exiting.
        drop(stop.wait_for(|stop| *stop).await);
    }
}

impl Endpoint {
    /// Starts serving on these sockets.
    pub(super) fn serve(shared: &Rc<Shared>, client: DnsClient, sockets: Sockets) -> io::Result<Self> {
        let port = sockets.udp.local_addr()?.port();
        // Exceeding the host's buffer size limit needs a privilege. Without it, settle for that limit.
        set_socket_recv_buffer_size_force(&sockets.udp, RECEIVE_BUFFER)
            .or_else(|_| set_socket_recv_buffer_size(&sockets.udp, RECEIVE_BUFFER))?;
        let udp = Rc::new(UdpSocket::from_std(sockets.udp)?);
        let tcp = Rc::new(TcpListener::from_std(sockets.tcp)?);
        let client = Rc::new(ClientState {
            config: RefCell::new(client),
            in_flight: new_client_limit(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn_local(serve_udp(Rc::clone(shared), Rc::clone(&client), Rc::clone(&udp)));
        tasks.spawn_local(serve_tcp(Rc::clone(shared), Rc::clone(&client), Rc::clone(&tcp)));
        Ok(Self {
            client,
            udp,
            tcp,
            port,
            tasks,
        })
    }

    /// Returns the client's current configuration.
    pub(super) fn client(&self) -> DnsClient {
        self.client.config.borrow().clone()
    }

    /// Replaces the client's configuration.
    pub(super) fn set_client(&self, client: DnsClient) {
        self.client.config.replace(client);
    }

    /// Returns the port that the sockets are bound to.
    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Returns whether one of the sockets is broken. A process in the container's namespace can forcibly
    /// close any socket there, as `ss -K` does.
    pub(super) fn is_broken(&mut self) -> bool {
        // A forced close does not wake tasks that wait for readiness, so check the sockets.
        let lost = self
            .udp
            .local_addr()
            .is_ok_and(|address| address.port() != self.port);
        let listens = socket_acceptconn(&self.tcp).unwrap_or(true);
        lost || !listens || self.tasks.try_join_next().is_some()
    }

    /// Returns the UDP and TCP sockets, in that order.
    pub(super) fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.udp.as_fd(), self.tcp.as_fd()]
    }

    /// Releases the sockets and returns the tasks, which finish their work in progress after the stop signal.
    pub(super) fn into_tasks(self) -> JoinSet<()> {
        self.tasks
    }
}

async fn serve_udp(shared: Rc<Shared>, state: Rc<ClientState>, socket: Rc<UdpSocket>) {
    let mut forwarded = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = shared.stopped() => break,
            ready = socket.readable() => {
                if let Err(error) = ready.and_then(|()| read_burst(&shared, &state, &socket, &mut forwarded)) {
                    tracing::warn!(%error, "cannot read a container's DNS queries");
                    return;
                }
            }
        }
        while forwarded.try_join_next().is_some() {}
        tokio::task::yield_now().await;
    }
    while forwarded.join_next().await.is_some() {}
}

/// Handles up to `BURST` pending queries.
fn read_burst(
    shared: &Rc<Shared>,
    state: &Rc<ClientState>,
    socket: &Rc<UdpSocket>,
    forwarded: &mut JoinSet<()>,
) -> io::Result<()> {
    for _ in 0..BURST {
        let mut scratch = shared.scratch.borrow_mut();
        let (length, from) = match socket.try_recv_from(&mut scratch) {
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        };
        let query = &scratch[..length];
        match shared.answer(state, query, Transport::Udp) {
            Outcome::Answer(answer) => send(socket, &answer, from),
            Outcome::Ignore => {}
            Outcome::Forward => match shared.forwarder.permit(&state.in_flight) {
                Some(permit) => {
                    let request = ForwardedQuery {
                        query: query.to_vec(),
                        servers: state.config.borrow().servers.clone(),
                        permit,
                    };
                    let task = forward_udp(Rc::clone(shared), request, Rc::clone(socket), from);
                    forwarded.spawn_local(task);
                }
                None => send(socket, &servfail(query).unwrap_or_default(), from),
            },
        }
    }
    Ok(())
}

/// Sends a response. It is dropped if it cannot be sent immediately, as on any network.
fn send(socket: &UdpSocket, answer: &[u8], to: SocketAddr) {
    if !answer.is_empty()
        && let Err(error) = socket.try_send_to(answer, to)
    {
        tracing::debug!(%error, "dropped a DNS response");
    }
}

struct ForwardedQuery {
    query: Vec<u8>,
    servers: Vec<IpAddr>,
    permit: Permit,
}

impl ForwardedQuery {
    async fn answer(self, shared: &Shared, transport: Transport) -> Option<Vec<u8>> {
        let answer = shared
            .forwarder
            .forward(&self.servers, &self.query, transport)
            .await;
        drop(self.permit);
        answer.or_else(|| servfail(&self.query))
    }
}

async fn forward_udp(shared: Rc<Shared>, request: ForwardedQuery, socket: Rc<UdpSocket>, from: SocketAddr) {
    let answer = request.answer(&shared, Transport::Udp).await;
    send(&socket, &answer.unwrap_or_default(), from);
}

async fn serve_tcp(shared: Rc<Shared>, state: Rc<ClientState>, listener: Rc<TcpListener>) {
    let mut open = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.stopped() => break,
            Some(_ended) = open.join_next(), if !open.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let permit = Arc::clone(&shared.streams).try_acquire_owned().ok();
                // Over the limit, the connection is closed immediately.
                if open.len() < RESERVED_STREAMS || (permit.is_some() && open.len() < MAX_STREAMS.into()) {
                    let connection = serve_connection(Rc::clone(&shared), Rc::clone(&state), stream);
                    open.spawn_local(async move {
                        connection.await;
                        drop(permit);
                    });
                }
            }
            // The socket is no longer listening.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                tracing::warn!(%error, "a container's DNS listener was closed");
                return;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a DNS connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    while open.join_next().await.is_some() {}
}

/// Serves one TCP connection. Forwarded queries run concurrently and are answered in any order (RFC 7766).
async fn serve_connection(shared: Rc<Shared>, state: Rc<ClientState>, stream: TcpStream) {
    let (mut reader, writer) = stream.into_split();
    let writer = Rc::new(Mutex::new(writer));
    let mut forwarded = JoinSet::new();
    loop {
        let query = tokio::select! {
            biased;
            read = timeout(STREAM_IDLE, read(&mut reader)) => read,
            () = shared.stopped() => break,
        };
        let Ok(Ok(query)) = query else { break };
        while forwarded.try_join_next().is_some() {}
        // Wait until earlier answers are written before handling this query. The lock is fair, so a client
        // that reads no answers cannot make them pile up.
        drop(writer.lock().await);
        let answer = match shared.answer(&state, &query, Transport::Tcp) {
            Outcome::Answer(answer) => Some(answer),
            Outcome::Ignore => None,
            Outcome::Forward => match shared.forwarder.permit(&state.in_flight) {
                Some(permit) => {
                    let servers = state.config.borrow().servers.clone();
                    let request = ForwardedQuery {
                        query,
                        servers,
                        permit,
                    };
                    let shared = Rc::clone(&shared);
                    let writer = Rc::clone(&writer);
                    forwarded.spawn_local(async move {
                        write(&writer, request.answer(&shared, Transport::Tcp).await).await
                    });
                    continue;
                }
                None => servfail(&query),
            },
        };
        if write(&writer, answer).await.is_none() {
            return;
        }
    }
    while let Some(Ok(Some(()))) = forwarded.join_next().await {}
}

/// Writes an answer. Returns `None` if there is none or the connection has failed.
async fn write(writer: &Mutex<OwnedWriteHalf>, answer: Option<Vec<u8>>) -> Option<()> {
    let answer = answer?;
    let length = u16::try_from(answer.len()).ok()?;
    let message = [&length.to_be_bytes(), answer.as_slice()].concat();
    let written = async { writer.lock().await.write_all(&message).await };
    timeout(STREAM_IDLE, written).await.ok()?.ok()
}

async fn read(stream: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > MAX_QUERY_LEN {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut query = vec![0; length];
    stream.read_exact(&mut query).await?;
    Ok(query)
}
