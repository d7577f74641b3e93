//! Measures DNS latency while one container sends 10,000 queries a second.
//!
//! Queries are sent on a fixed schedule regardless of responses, as they would be from many programs.

use super::Pair;
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{RESOLVER, dns_query};
use std::{
    collections::BTreeMap,
    io::ErrorKind,
    net::UdpSocket,
    time::{Duration, Instant},
};

const RATE: u32 = 10_000;
const ROUNDS: usize = 10;
/// Minimum number of responses in a one-second round for the rate to count as sustained.
const MIN_RESPONSES: usize = 9_900;
/// Maximum time to send a round's queries. Any longer and the rate was too low.
const MAX_SEND_TIME: Duration = Duration::from_millis(1_010);

/// A response that has not arrived this long after the last query is lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn measure(pair: &Pair, report: &mut Report) -> Result<()> {
    let mut samples = Vec::new();
    for _ in 0..ROUNDS {
        let Round { send_time, mut times } = pair.client.inside(run_round)??;
        ensure!(
            send_time <= MAX_SEND_TIME,
            "sending {RATE} queries took {send_time:?}, expected at most {MAX_SEND_TIME:?} for a rate \
             of {RATE} a second: measure on an idle machine"
        );
        ensure!(
            times.len() >= MIN_RESPONSES,
            "{} of {RATE} queries were answered",
            times.len()
        );
        times.sort();
        samples.push(times[times.len() / 2].as_secs_f64() * 1000.0);
    }
    report.add(Figure {
        name: "DNS latency at 10,000 queries per second",
        unit: "ms",
        better: Better::Less,
        samples,
        remark: "one client over UDP, on the same cores".to_owned(),
    })
}

struct Round {
    /// Time from the first query to the last.
    send_time: Duration,
    /// The latency of each response.
    times: Vec<Duration>,
}

fn run_round() -> Result<Round> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(RESOLVER)?;
    socket.set_nonblocking(true)?;
    let mut question = dns_query("target", 1)?;
    let mut pending: BTreeMap<u16, Instant> = BTreeMap::new();
    let mut times = Vec::new();
    let start = Instant::now();
    let mut send_time = Duration::ZERO;
    let mut next: u16 = 0;
    while u32::from(next) < RATE || start.elapsed() < Duration::from_secs(1) + RESPONSE_TIMEOUT {
        if u32::from(next) < RATE && start.elapsed() >= Duration::from_secs(1) / RATE * u32::from(next) {
            question[..2].copy_from_slice(&next.to_be_bytes());
            pending.insert(next, Instant::now());
            socket.send(&question)?;
            send_time = start.elapsed();
            next += 1;
        }
        let mut response = [0; 512];
        match socket.recv(&mut response) {
            Ok(_) => {
                let id = u16::from_be_bytes([response[0], response[1]]);
                times.extend(pending.remove(&id).map(|then| then.elapsed()));
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                if u32::from(next) == RATE && pending.is_empty() {
                    break;
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Round { send_time, times })
}
