//! Forwards queries to upstream resolvers, unchanged except for a random id and source port.
//!
//! Queries in flight are bounded for each container and in total, so a resolver that does not answer delays only the
//! containers that use it. `race` decides which resolver is asked when.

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
use super::answer::{Transport, answers};
use super::resolvers::{HostResolvers, MOST as MAX_RESOLVERS, PORT};

/// Queries in flight for one container: 1,024 parallel lookups of both address families, each retried once by libc.
const MAX_QUERIES_PER_CONTAINER: usize = 4096;
/// Queries in flight on the node. Each holds a few KiB, and a socket for each resolver that it has asked.
const MAX_QUERIES: usize = 8192;
/// Until a datagram is sent again.
const RETRANSMIT: Duration = Duration::from_millis(1500);
/// How long a resolver's lag is remembered, unless it answers earlier.
const LAG_MEMORY: Duration = Duration::from_secs(30);
/// Resolvers whose lag is remembered: more than any host has.
const MAX_LAGGING: usize = 64;
/// Longer than any datagram.
const ANSWER_MOST: usize = 65_535;

/// Passes questions on.
#[derive(Debug)]
pub(super) struct Forwarder {
    host: HostResolvers,
    all: Arc<Semaphore>,
    /// Resolvers that lagged, and since when.
    lagging: RefCell<BTreeMap<SocketAddr, (Lag, Instant)>>,
    scratch: RefCell<Box<[u8]>>,
}

/// The right to have one question under way.
#[derive(Debug)]
pub(super) struct Permit {
    _own: OwnedSemaphorePermit,
    _all: OwnedSemaphorePermit,
}

impl Forwarder {
    pub(super) fn new(resolv_conf: &Path) -> Self {
        Self {
            host: HostResolvers::of(resolv_conf),
            all: Arc::new(Semaphore::new(MAX_QUERIES)),
            lagging: RefCell::default(),
            scratch: RefCell::new(vec![0; ANSWER_MOST].into()),
        }
    }

    /// For one more question of an asker; none if too many are under way.
    pub(super) fn permit(&self, asker: &Arc<Semaphore>) -> Option<Permit> {
        Some(Permit {
            _own: Arc::clone(asker).try_acquire_owned().ok()?,
            _all: Arc::clone(&self.all).try_acquire_owned().ok()?,
        })
    }

    /// Returns the answer of these resolvers, or else of the host's, or `None` if none answers in time.
    pub(super) async fn ask(
        self: &Rc<Self>,
        own: &[IpAddr],
        question: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let servers = self.servers(own);
        let lags = servers.iter().map(|server| self.lag(*server));
        let mut race = Race::new(lags.collect(), Instant::now());
        let mut attempts = JoinSet::new();
        let answer = loop {
            match race.next(Instant::now()) {
                Step::Ask(index) => {
                    let (forwarder, server, question) = (Rc::clone(self), servers[index], question.to_vec());
                    attempts.spawn_local(async move {
                        (index, forwarder.attempt(server, &question, transport).await)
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
            return self.host.now(Instant::now()).to_vec();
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

    /// Asks one resolver and waits for its answer without a limit. Returns `None` if it cannot be reached.
    async fn attempt(&self, server: SocketAddr, question: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let answer = match transport {
            Transport::Udp => self.datagram(server, question).await,
            Transport::Tcp => stream(server, question).await,
        };
        match &answer {
            Ok(_) => drop(self.lagging.borrow_mut().remove(&server)),
            Err(error) => tracing::debug!(%server, %error, "a resolver cannot be reached"),
        }
        answer.ok()
    }

    async fn datagram(&self, server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
        let any = match server {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(server).await?;
        let (number, renumbered) = renumber(question)?;
        loop {
            // With the same socket and id, a late answer to an earlier datagram still counts.
            socket.send(&renumbered).await?;
            if let Ok(answer) = timeout(RETRANSMIT, self.receive(&socket, question, number)).await {
                return answer;
            }
        }
    }

    async fn receive(&self, socket: &UdpSocket, question: &[u8], number: u16) -> io::Result<Vec<u8>> {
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
                Ok(length) if answers(&scratch[..length], question, number) => {
                    return numbered_as(question, scratch[..length].to_vec());
                }
                // Somebody guesses.
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

async fn stream(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let (number, renumbered) = renumber(question)?;
    let length = u16::try_from(renumbered.len()).map_err(io::Error::other)?;
    let mut message = length.to_be_bytes().to_vec();
    message.extend_from_slice(&renumbered);
    stream.write_all(&message).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await?;
    if answers(&answer, question, number) {
        return numbered_as(question, answer);
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// A question under a number that nobody can guess from the asker's.
fn renumber(question: &[u8]) -> io::Result<(u16, Vec<u8>)> {
    let mut number = [0; 2];
    rustix::rand::getrandom(&mut number, rustix::rand::GetRandomFlags::empty())?;
    let renumbered = numbered(question, number)?;
    Ok((u16::from_be_bytes(number), renumbered))
}

fn numbered_as(question: &[u8], answer: Vec<u8>) -> io::Result<Vec<u8>> {
    let number = question.first_chunk::<2>().ok_or(io::ErrorKind::InvalidInput)?;
    numbered(&answer, *number)
}

fn numbered(message: &[u8], number: [u8; 2]) -> io::Result<Vec<u8>> {
    let mut bytes = message.to_vec();
    let place = bytes.first_chunk_mut::<2>().ok_or(io::ErrorKind::InvalidInput)?;
    *place = number;
    Ok(bytes)
}

/// Bounds for one asker.
pub(super) fn bounds() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(MAX_QUERIES_PER_CONTAINER))
}

/// What all askers share.
pub(super) type SharedForwarder = Rc<Forwarder>;
