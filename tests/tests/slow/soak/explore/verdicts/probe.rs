//! Visits the services from outside, and compares their answers with the result that a command has asked for.

use super::{
    super::testbed::{Testbed, address},
    releases::{CRASH_AFTER, WORKER_PORT},
};
use anyhow::Result;
use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

/// A paused container never responds, and the proxy holds a request while its service has no task.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The number of visits of each node in one pass. It lets every replica answer.
const VISITS: usize = 6;

/// The result that a command asks of one service.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Wish {
    pub(super) service: &'static str,
    pub(super) version: usize,
    pub(super) replicas: usize,
    /// The processes that must no longer answer.
    pub(super) former: BTreeSet<String>,
}

impl Wish {
    pub(super) fn new(service: &'static str, version: usize, replicas: usize) -> Self {
        Self {
            service,
            version,
            replicas,
            former: BTreeSet::new(),
        }
    }
}

/// Describes how the answers of the first `nodes` nodes fall short of the wishes, now or before a late crash would be due.
pub(super) fn shortfall(testbed: &Testbed, wishes: &[Wish], nodes: usize) -> Result<Option<String>> {
    let started = Instant::now();
    let mut seen = vec![BTreeSet::new(); wishes.len()];
    while started.elapsed() < CRASH_AFTER * 2 {
        for (wish, seen) in wishes.iter().zip(&mut seen) {
            for node in (0..nodes)
                .cycle()
                .take(nodes * if wish.replicas == 0 { 1 } else { VISITS })
            {
                let answer = visit(testbed, wish.service, node)?;
                let is_right = answer.as_ref().map_or(wish.replicas == 0, |answer| {
                    answer.starts_with(&format!("{} ", wish.version)) && !wish.former.contains(answer)
                });
                if !is_right {
                    return Ok(Some(format!(
                        "after {:?}, node {node} answers {answer:?} for {wish:?}",
                        started.elapsed()
                    )));
                }
                seen.extend(answer);
            }
        }
        std::thread::park_timeout(Duration::from_millis(100));
    }
    let mut counts = wishes.iter().zip(seen);
    let wrong = counts.find(|(wish, seen)| seen.len() != wish.replicas);
    Ok(wrong.map(|(wish, seen)| format!("{seen:?} answer for {wish:?}")))
}

/// Returns the answers of the service's processes.
pub(super) fn instances(testbed: &Testbed, service: &str, nodes: usize) -> Result<BTreeSet<String>> {
    let visits = (0..nodes)
        .cycle()
        .take(nodes * VISITS)
        .map(|node| visit(testbed, service, node));
    visits.map_while(Result::transpose).collect()
}

/// Returns the release and the process that answer through a node.
fn visit(testbed: &Testbed, service: &str, node: usize) -> Result<Option<String>> {
    let port = if service == "web" { 80 } else { WORKER_PORT };
    let to = SocketAddr::new(address(node).parse()?, port);
    let Ok(mut stream) = testbed
        .lan
        .net
        .inside(|| TcpStream::connect_timeout(&to, TIMEOUT))?
    else {
        return Ok(None);
    };
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut response = String::new();
    let sent = stream.write_all(b"GET / HTTP/1.0\r\nHost: shop.test\r\n\r\n");
    if sent.and_then(|()| stream.read_to_string(&mut response)).is_err() {
        return Ok(None);
    }
    let answer = response
        .split_once("\r\n\r\n")
        .filter(|(head, _)| head.split(' ').nth(1) == Some("200"));
    Ok(answer.map(|(_, body)| body.trim().to_owned()))
}
