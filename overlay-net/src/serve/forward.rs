//! Forwards queries to upstream resolvers, unchanged except for a random id and source port.
//!
//! Queries in flight are limited per container and in total, so an unresponsive resolver delays only the
//! containers that use it. `race` decides when to query each resolver.

mod race;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};

use self::race::{Lag, Race, Step};
use super::answer::{Transport, is_response_to};
use super::resolvers::{HostResolvers, MAX_SERVERS as MAX_RESOLVERS, PORT};

/// Maximum number of queries in flight for one container. Enough for 1,024 parallel lookups of both address
/// families, each retried once by libc.
const MAX_QUERIES_PER_CONTAINER: usize = 4096;
/// Maximum number of queries in flight on the node. Each holds a few KiB, and one socket per resolver that it
/// was sent to.
const MAX_QUERIES: usize = 8192;
/// Retransmission interval for UDP queries.
const RETRANSMIT: Duration = Duration::from_millis(1500);
/// How long a resolver is remembered as slow or silent. A response from it clears that earlier.
const LAG_MEMORY: Duration = Duration::from_secs(30);
/// Maximum number of resolvers whose lag is remembered: more than any host has.
const MAX_LAGGING: usize = 64;
/// Large enough for any datagram.
const MAX_RESPONSE_LEN: usize = 65_535;

/// Forwards queries upstream.
#[derive(Debug)]
pub(super) struct Forwarder {
    host: HostResolvers,
    all: Arc<Semaphore>,
    /// The resolvers that were recently slow or silent, and when that was noticed.
    lagging: RefCell<BTreeMap<SocketAddr, (Lag, Instant)>>,
    scratch: RefCell<Box<[u8]>>,
}

/// A permit for one query in flight.
#[derive(Debug)]
pub(super) struct Permit {
    _own: OwnedSemaphorePermit,
    _all: OwnedSemaphorePermit,
}

impl Forwarder {
    pub(super) fn new(resolv_conf: &Path) -> Self {
        Self {
            host: HostResolvers::new(resolv_conf),
            all: Arc::new(Semaphore::new(MAX_QUERIES)),
            lagging: RefCell::default(),
            scratch: RefCell::new(vec![0; MAX_RESPONSE_LEN].into()),
        }
    }

    /// Acquires a permit from the client's limit and the global one. Returns `None` if either is exhausted.
    pub(super) fn permit(&self, client_limit: &Arc<Semaphore>) -> Option<Permit> {
        Some(Permit {
            _own: Arc::clone(client_limit).try_acquire_owned().ok()?,
            _all: Arc::clone(&self.all).try_acquire_owned().ok()?,
        })
    }

    /// Sends a query to the container's own DNS servers, `own`, or to the host's resolvers if it has none.
    /// Returns `None` if no server responds in time.
    pub(super) async fn forward(
        self: &Rc<Self>,
        own: &[IpAddr],
        query: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let servers = self.servers(own);
        let lags = servers.iter().map(|server| self.lag(*server));
        let mut race = Race::new(lags.collect(), Instant::now());
        let mut attempts = JoinSet::new();
        let answer = loop {
            match race.next(Instant::now()) {
                Step::Ask(index) => {
                    let forwarder = Rc::clone(self);
                    let server = servers[index];
                    let query = query.to_vec();
                    attempts.spawn_local(async move {
                        (index, forwarder.attempt(server, &query, transport).await)
                    });
                }
                Step::Wait(until) => match timeout_at(until.into(), attempts.join_next()).await {
                    Ok(Some(Ok((index, answer)))) => race.record(index, answer),
                    Ok(Some(Err(_)) | None) => break None,
                    Err(_elapsed) => {}
                },
                Step::Finish(answer) => break answer,
            }
        };
        for (index, lag) in race.lagging(Instant::now()) {
            self.remember(servers[index], lag);
        }
        answer
    }

    fn servers(&self, own: &[IpAddr]) -> Vec<SocketAddr> {
        if own.is_empty() {
            return self.host.current(Instant::now()).to_vec();
        }
        let own = own.iter().take(MAX_RESOLVERS);
        own.map(|address| SocketAddr::new(*address, PORT)).collect()
    }

    fn lag(&self, server: SocketAddr) -> Option<Lag> {
        let (lag, since) = *self.lagging.borrow().get(&server)?;
        (since.elapsed() < LAG_MEMORY).then_some(lag)
    }

    fn remember(&self, server: SocketAddr, lag: Lag) {
        if self.lag(server) >= Some(lag) {
            return;
        }
        let mut lagging = self.lagging.borrow_mut();
        if lagging.len() >= MAX_LAGGING {
            lagging.clear();
        }
        lagging.insert(server, (lag, Instant::now()));
    }

    /// Queries one resolver, without a timeout. Returns `None` if it is unreachable.
    async fn attempt(&self, server: SocketAddr, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let answer = match transport {
            Transport::Udp => self.query_udp(server, query).await,
            Transport::Tcp => query_tcp(server, query).await,
        };
        match &answer {
            Ok(_) => drop(self.lagging.borrow_mut().remove(&server)),
            Err(error) => tracing::debug!(%server, %error, "resolver is unreachable"),
        }
        answer.ok()
    }

    async fn query_udp(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let any = match server {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(server).await?;
        let (id, renumbered) = randomize_id(query)?;
        loop {
            // Reuse the socket and id, so that a late response to an earlier datagram still counts.
            socket.send(&renumbered).await?;
            if let Ok(answer) = timeout(RETRANSMIT, self.receive(&socket, query, id)).await {
                return answer;
            }
        }
    }

    async fn receive(&self, socket: &UdpSocket, query: &[u8], id: u16) -> io::Result<Vec<u8>> {
        loop {
            if socket
                .ready(Interest::READABLE | Interest::ERROR)
                .await?
                .is_error()
            {
                return Err(socket
                    .take_error()?
                    .unwrap_or_else(|| io::ErrorKind::ConnectionRefused.into()));
            }
            let mut scratch = self.scratch.borrow_mut();
            match socket.try_recv(&mut scratch) {
                Ok(length) if is_response_to(&scratch[..length], query, id) => {
                    return restore_id(query, scratch[..length].to_vec());
                }
                // Ignore mismatched responses, which may be spoofed.
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let (id, renumbered) = randomize_id(query)?;
    let length = u16::try_from(renumbered.len()).map_err(io::Error::other)?;
    let mut message = length.to_be_bytes().to_vec();
    message.extend_from_slice(&renumbered);
    stream.write_all(&message).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await?;
    if is_response_to(&answer, query, id) {
        return restore_id(query, answer);
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// Returns a random id and a copy of the query with that id.
fn randomize_id(query: &[u8]) -> io::Result<(u16, Vec<u8>)> {
    let mut id = [0; 2];
    rustix::rand::getrandom(&mut id, rustix::rand::GetRandomFlags::empty())?;
    let renumbered = with_id(query, id)?;
    Ok((u16::from_be_bytes(id), renumbered))
}

fn restore_id(query: &[u8], answer: Vec<u8>) -> io::Result<Vec<u8>> {
    let id = query.first_chunk::<2>().ok_or(io::ErrorKind::InvalidInput)?;
    with_id(&answer, *id)
}

fn with_id(message: &[u8], id: [u8; 2]) -> io::Result<Vec<u8>> {
    let mut bytes = message.to_vec();
    let field = bytes.first_chunk_mut::<2>().ok_or(io::ErrorKind::InvalidInput)?;
    *field = id;
    Ok(bytes)
}

/// Creates the limit on queries in flight for one client.
pub(super) fn new_client_limit() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(MAX_QUERIES_PER_CONTAINER))
}

/// The forwarder shared by all clients.
pub(super) type SharedForwarder = Rc<Forwarder>;
