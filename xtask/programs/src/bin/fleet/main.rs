//! The load generators of `cargo xtask bench --only fleet`. Both run until their standard input ends.
//!
//! - `fleet workers COUNT TOKEN MANAGER` runs light-weight workers, and answers each input line with their totals
//!   as JSON.
//! - `fleet writes SOCKET` sends small writes at a fixed rate, and finally prints the milliseconds that each took.

#![expect(clippy::print_stdout, reason = "a command-line tool")]

mod session;
mod tasks;
mod worker;

use hyper_util::rt::TokioIo;
use shoal_api::v1::{self, payloads_client::PayloadsClient};
use shoal_core::model::{IdGen, RequestId, WallTime};
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncBufReadExt, BufReader, stdin},
    net::UnixStream,
    sync::Semaphore,
    task::JoinSet,
    time::interval,
};
use tonic::transport::Endpoint;
use worker::Worker;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Number of workers that are between joining and receiving their first assignments. With more, this process falls
/// behind, and the workers that have joined really are silent.
const CONCURRENT_JOINS: usize = 8;

/// A write starts at this interval even if earlier ones are pending, so that a stall is sampled fairly.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The totals of all workers.
#[derive(Debug, Default, serde::Serialize)]
struct Totals {
    /// Open sessions that have received their first assignments.
    sessions: usize,
    /// Sessions that have ended.
    lost_sessions: usize,
    /// How often a connection or a session failed, by reason.
    failures: BTreeMap<String, usize>,
    assigned: usize,
    /// Tasks whose `running` report was acknowledged.
    running: usize,
    /// The addresses of the nodes that the managers have ever listed as down or unknown.
    down: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
struct SharedTotals(Arc<Mutex<Totals>>);

impl SharedTotals {
    fn lock(&self) -> MutexGuard<'_, Totals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn main() -> Outcome<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let runtime = tokio::runtime::Runtime::new()?;
    let result = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["workers", count, token, manager] => runtime.block_on(run_workers(count.parse()?, token, manager)),
        ["writes", socket] => runtime.block_on(run_writes(socket.to_owned())),
        _ => Err("usage: fleet workers COUNT TOKEN MANAGER | fleet writes SOCKET".into()),
    };
    // After an error, a thread is still reading the standard input.
    runtime.shutdown_background();
    result
}

async fn run_workers(count: u16, token: &str, manager: &str) -> Outcome<()> {
    let totals = SharedTotals::default();
    let joins = Arc::new(Semaphore::new(CONCURRENT_JOINS));
    let mut workers: JoinSet<Outcome<()>> = JoinSet::new();
    for number in 1..=count {
        let totals = totals.clone();
        let joins = Arc::clone(&joins);
        let token = token.to_owned();
        let manager = manager.to_owned();
        workers.spawn(async move {
            let permit = joins.acquire_owned().await?;
            Worker::join(number, &token, manager, totals)
                .await?
                .run(permit)
                .await
        });
    }
    let mut requests = BufReader::new(stdin()).lines();
    loop {
        tokio::select! {
            Some(ended) = workers.join_next() => return ended?,
            request = requests.next_line() => match request? {
                Some(_) => println!("{}", serde_json::to_string(&*totals.lock())?),
                None => return Ok(()),
            },
        }
    }
}

async fn run_writes(socket: String) -> Outcome<()> {
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { Ok::<_, io::Error>(TokioIo::new(UnixStream::connect(socket).await?)) }
    });
    let endpoint = Endpoint::from_static("http://shoald.local");
    let client = PayloadsClient::new(endpoint.connect_with_connector(connector).await?);
    let mut input = BufReader::new(stdin()).lines();
    let mut ticks = interval(WRITE_INTERVAL);
    let mut writes = JoinSet::new();
    // As with the CLI's writes, the request ID lets a follower send one again if its connection to the leader breaks.
    let mut ids = IdGen::new(rand::random());
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            _ = input.next_line() => break,
        }
        let request = v1::CreatePayloadRequest {
            spec: Some(v1::PayloadSpec {
                kind: v1::PayloadKind::Config.into(),
                name: format!("write-{}-{}", std::process::id(), writes.len()),
                ..v1::PayloadSpec::default()
            }),
            content: b"small".to_vec(),
            request_id: RequestId::mint_at(&mut ids, WallTime(worker::wall_now())).to_string(),
        };
        let mut client = client.clone();
        let start = Instant::now();
        writes.spawn(async move { client.create_payload(request).await.map(|_| start.elapsed()) });
    }
    for time in writes.join_all().await {
        println!("{}", time?.as_secs_f64() * 1000.0);
    }
    Ok(())
}
