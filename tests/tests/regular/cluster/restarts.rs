//! Restarting the daemons one by one, as an upgrade does, must not affect a service's clients.

use super::{cluster, finish, wait_nodes};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Hammer, Host, Lan, WAIT_TIMEOUT, until};
use std::time::Duration;

/// Requests to wait for before the next restart: one second's worth.
const REQUESTS: usize = 50;

/// A request this slow may have had its first packet dropped and retransmitted.
const RETRANSMISSION: Duration = Duration::from_secs(1);

#[test]
fn no_request_is_lost_while_every_daemon_is_restarted() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &["four"])?;
    // Lengthen the heartbeat period. A node is marked down after three missed heartbeats, and a daemon
    // restarts slowly on a busy machine.
    hosts[0].shoal(&["cluster", "update", "--dispatcher-heartbeat=5s"])?;
    hosts[0].shoal(&["network", "create", "blue"])?;
    let flags = ["--network", "blue", "--replicas", "3", "-p", "8080:80"];
    hosts[0].create_web("web", &flags)?;
    let before = hosts[0].running("web", 3)?;
    let addresses = (11..15).map(|number| format!("198.51.100.{number}:8080"));
    let addresses: Vec<String> = addresses.collect();
    for address in &addresses {
        until("the port to be published", WAIT_TIMEOUT, || lan.net.get(address))?;
    }
    // 200 requests per second, a quarter to each host.
    let clients = addresses.iter().map(|address| Hammer::start(&lan.net, address));
    let clients = clients.collect::<Result<Vec<_>>>()?;
    for number in 0..hosts.len() {
        hosts[number].restart_daemon()?;
        wait_session(&hosts[number]).with_context(|| hosts[number].daemon_log())?;
        wait_nodes(&hosts[0], 4)?;
        let succeeded = clients[number].succeeded();
        until("more responses", WAIT_TIMEOUT, || {
            ensure!(clients[number].succeeded() >= succeeded + REQUESTS, "too few");
            Ok(())
        })?;
    }
    for client in clients {
        let slowest = client.max_latency();
        client.finish()?;
        ensure!(slowest < RETRANSMISSION, "a response took {slowest:?}");
    }
    let after = hosts[0].running("web", 3)?;
    ensure!(before == after, "{before:?} became {after:?}");
    finish(hosts)
}

/// Waits until the node's worker has a session with a manager. Until then the node's status is stale.
fn wait_session(host: &Host) -> Result<()> {
    until("a session with a manager", WAIT_TIMEOUT, || {
        let info: Value = serde_json::from_str(&host.shoal(&["cluster", "info", "--format", "json"])?)?;
        let manager = info["Node"]["Manager"].as_str().unwrap_or_default();
        ensure!(!manager.is_empty(), "{info:#}");
        Ok(())
    })
}
