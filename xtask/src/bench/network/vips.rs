//! Compares a service's VIP with its container's address: round-trip time and connections per second.
//!
//! The two alternate over the same links, and the figures are ratios of VIP to direct.

use super::Pair;
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Context, Result};
use shoal_tests::Netns;
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

const PORT: u16 = 9000;

const ROUNDS: usize = 20;

/// Per round: the number of one-byte round trips on one connection, and the number of sequential connections.
const EXCHANGES: usize = 2_000;
const CONNECTIONS: usize = 500;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Measures the round-trip time and the connection rate. `location` is inserted into the figures' names to
/// show where the containers are.
pub(crate) fn measure(pair: &Pair, location: &str, report: &mut Report) -> Result<()> {
    pair.target.listen(&format!("0.0.0.0:{PORT}"), |stream| {
        // The client ends the exchange by closing the connection.
        drop(echo(stream));
    })?;
    let socket =
        |name: &str| -> Result<SocketAddr> { Ok(format!("{}:{PORT}", pair.address(name)?).parse()?) };
    let vip = socket("target")?;
    let direct = socket("tasks.target")?;
    let mut latencies = Vec::new();
    let mut rates = Vec::new();
    let mut medians = Vec::new();
    for _ in 0..ROUNDS {
        let through = exchange(&pair.client, vip)?;
        let straight = exchange(&pair.client, direct)?;
        medians.push(straight);
        latencies.push(through.as_secs_f64() / straight.as_secs_f64());
        let through = connect(&pair.client, vip)?;
        let straight = connect(&pair.client, direct)?;
        rates.push(straight.as_secs_f64() / through.as_secs_f64());
    }
    medians.sort();
    report.add(Figure {
        name: &format!("Round trip through a VIP{location}, relative to a direct one"),
        unit: "×",
        better: Better::Less,
        samples: latencies,
        remark: format!(
            "direct: {:.1} µs; median of {EXCHANGES} one-byte round trips on one connection",
            medians[ROUNDS / 2].as_secs_f64() * 1e6
        ),
    })?;
    report.add(Figure {
        name: &format!("Connection rate through a VIP{location}, relative to direct connections"),
        unit: "×",
        better: Better::More,
        samples: rates,
        remark: format!("{CONNECTIONS} sequential connections of one round trip each"),
    })
}

fn echo(mut stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut byte = [0];
    while stream.read(&mut byte)? == 1 {
        stream.write_all(&byte)?;
    }
    Ok(())
}

fn open(to: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, TIMEOUT).with_context(|| to.to_string())?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn round_trip(stream: &mut TcpStream) -> Result<()> {
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])?;
    Ok(())
}

/// Returns the median round-trip time.
fn exchange(from: &Netns, to: SocketAddr) -> Result<Duration> {
    let measure = || -> Result<Duration> {
        let mut stream = open(to)?;
        let mut times = Vec::with_capacity(EXCHANGES);
        for _ in 0..EXCHANGES {
            let start = Instant::now();
            round_trip(&mut stream)?;
            times.push(start.elapsed());
        }
        times.sort();
        Ok(times[EXCHANGES / 2])
    };
    from.inside(measure)?
}

/// Returns the total time of all connections.
fn connect(from: &Netns, to: SocketAddr) -> Result<Duration> {
    let measure = || -> Result<Duration> {
        let start = Instant::now();
        for _ in 0..CONNECTIONS {
            round_trip(&mut open(to)?)?;
        }
        Ok(start.elapsed())
    };
    from.inside(measure)?
}
