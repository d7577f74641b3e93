//! HTTP load generators that record failed requests, using new or keep-alive connections.
//!
//! They run while a test changes the cluster, to show whether clients were affected.

use crate::{Netns, RESPONSE_TIMEOUT, get_over};
use anyhow::{Context, Result, ensure};
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// Average time between request starts. Later requests catch up after a slow response.
const PERIOD: Duration = Duration::from_millis(20);

/// Maximum number of failures included in an error.
const MAX_FAILURES_SHOWN: usize = 10;

/// Maximum length of a response line.
const MAX_LINE_BYTES: u64 = 64 * 1024;

#[derive(Debug)]
pub struct Hammer {
    stats: Arc<Stats>,
    thread: Option<thread::JoinHandle<()>>,
}

/// A group of load generators.
#[derive(Debug)]
pub struct Hammers(Vec<Hammer>);

#[derive(Debug, Default)]
struct Stats {
    stop: AtomicBool,
    succeeded: AtomicUsize,
    /// Highest latency so far, in milliseconds.
    max_latency: AtomicU64,
    failures: Mutex<Vec<String>>,
}

/// Connection strategy of a client.
enum Connections {
    /// A new connection per request.
    New,
    /// One connection until the server sends `Connection: close`. Any other disconnect fails the request.
    KeepAlive(Option<BufReader<TcpStream>>),
}

impl Stats {
    fn record_failure(&self, message: String) {
        self.failures
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(message);
    }
}

impl Hammer {
    /// Starts sending 50 requests per second from a namespace, each on a new connection.
    pub fn start(from: &Netns, to: &str) -> Result<Self> {
        Self::start_with(from, to, Connections::New, PERIOD)
    }

    /// Like `start`, but on a keep-alive connection.
    pub fn start_keep_alive(from: &Netns, to: &str) -> Result<Self> {
        Self::start_with(from, to, Connections::KeepAlive(None), PERIOD)
    }

    fn start_with(from: &Netns, to: &str, connections: Connections, period: Duration) -> Result<Self> {
        let address: SocketAddr = to.parse().with_context(|| to.to_owned())?;
        let net = from.try_clone()?;
        let stats = Arc::<Stats>::default();
        let shared = stats.clone();
        let thread = thread::spawn(move || {
            let hammering = net.inside(|| hammer(address, connections, period, &shared));
            if let Err(error) = hammering {
                shared.record_failure(format!("{error:#}"));
            }
        });
        Ok(Self {
            stats,
            thread: Some(thread),
        })
    }

    /// Returns the number of successful requests so far.
    pub fn succeeded(&self) -> usize {
        self.stats.succeeded.load(Ordering::Relaxed)
    }

    /// Returns the highest latency so far.
    pub fn max_latency(&self) -> Duration {
        Duration::from_millis(self.stats.max_latency.load(Ordering::Relaxed))
    }

    /// Stops the client. Fails if any request failed or none was sent.
    pub fn finish(self) -> Result<usize> {
        let (succeeded, failures) = self.stop_and_count();
        ensure!(
            failures.is_empty(),
            "{} requests failed, {succeeded} succeeded: {:#?}",
            failures.len(),
            &failures[..failures.len().min(MAX_FAILURES_SHOWN)]
        );
        ensure!(succeeded > 0, "no request was sent");
        Ok(succeeded)
    }

    /// Stops the client and returns the number of successes and the failures.
    fn stop_and_count(mut self) -> (usize, Vec<String>) {
        self.stop();
        let failures = self.stats.failures.lock();
        let failures = std::mem::take(&mut *failures.unwrap_or_else(PoisonError::into_inner));
        (self.succeeded(), failures)
    }

    fn stop(&mut self) {
        self.stats.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

impl Hammers {
    /// Starts `per_kind` clients of each connection strategy for every address.
    pub fn start(from: &Netns, addresses: &[String], per_kind: usize) -> Result<Self> {
        let mut hammers = Vec::new();
        for _ in 0..per_kind {
            for address in addresses {
                hammers.push(Hammer::start(from, address)?);
                hammers.push(Hammer::start_keep_alive(from, address)?);
            }
        }
        Ok(Self(hammers))
    }

    /// Starts one client of each connection strategy for every address, with `period` between its requests.
    pub fn with_period(from: &Netns, addresses: &[String], period: Duration) -> Result<Self> {
        let kinds = |address| [Connections::New, Connections::KeepAlive(None)].map(|kind| (address, kind));
        let clients = addresses.iter().flat_map(kinds);
        clients
            .map(|(address, kind): (&String, _)| Hammer::start_with(from, address, kind, period))
            .collect::<Result<_>>()
            .map(Self)
    }

    pub fn max_latency(&self) -> Duration {
        self.0.iter().map(Hammer::max_latency).max().unwrap_or_default()
    }

    /// Stops all clients and returns the number of successes and the failures.
    pub fn finish(self) -> (usize, Vec<String>) {
        for hammer in &self.0 {
            hammer.stats.stop.store(true, Ordering::Relaxed);
        }
        let results = self.0.into_iter().map(Hammer::stop_and_count);
        results.fold((0, Vec::new()), |(sum, mut all), (succeeded, failures)| {
            all.extend(failures);
            (sum + succeeded, all)
        })
    }
}

fn hammer(address: SocketAddr, mut connections: Connections, period: Duration, stats: &Stats) {
    let mut due = Instant::now();
    loop {
        let started = Instant::now();
        match connections.request(address) {
            Ok(()) => {
                let took = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                stats.max_latency.fetch_max(took, Ordering::Relaxed);
                stats.succeeded.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => stats.record_failure(format!("{address} after {:?}: {error:#}", started.elapsed())),
        }
        if stats.stop.load(Ordering::Relaxed) {
            return;
        }
        due += period;
        thread::park_timeout(due.saturating_duration_since(Instant::now()));
    }
}

impl Connections {
    fn request(&mut self, address: SocketAddr) -> Result<()> {
        let Self::KeepAlive(cached) = self else {
            return get_over(connect(address)?).map(drop);
        };
        let (how, mut stream) = match cached.take() {
            Some(stream) => ("a reused", stream),
            None => ("a new", BufReader::new(connect(address)?)),
        };
        let local = stream.get_ref().local_addr()?;
        let keep_alive =
            request_keep_alive(&mut stream).with_context(|| format!("on {how} connection from {local}"))?;
        *cached = keep_alive.then_some(stream);
        Ok(())
    }
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT).context("connecting")?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

/// Sends `GET /` on a keep-alive connection and returns whether it stays open.
fn request_keep_alive(stream: &mut BufReader<TcpStream>) -> Result<bool> {
    stream
        .get_mut()
        .write_all(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
        .context("asking")?;
    let mut length = None;
    let mut keep_alive = true;
    let mut line = String::new();
    stream
        .take(MAX_LINE_BYTES)
        .read_line(&mut line)
        .context("no response")?;
    ensure!(
        line.split(' ').nth(1) == Some("200"),
        "unexpected status line {line:?}"
    );
    loop {
        line.clear();
        stream.take(MAX_LINE_BYTES).read_line(&mut line)?;
        let header = line.trim_end().to_ascii_lowercase();
        match header.split_once(": ") {
            Some(("content-length", value)) => length = Some(value.parse()?),
            Some(("connection", value)) => keep_alive = value != "close",
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length.context("response without Content-Length")?];
    stream.read_exact(&mut body).context("truncated response")?;
    Ok(keep_alive)
}

impl Drop for Hammer {
    fn drop(&mut self) {
        self.stop();
    }
}
