//! Overlay networks under adverse conditions: other firewalls, low MTUs, NAT, clock skew and power cuts.
//!
//! This file holds the helpers that the submodules share.

mod drivers;
mod firewalls;
mod keys;
mod mtu;
mod peers;
mod power_cut;

use crate::cluster::encrypted::{task_on_each, wait_all_reachable};
use anyhow::{Context, Result};
use shoal_tests::{Host, Netns, WAIT_TIMEOUT, until};
use std::net::{IpAddr, SocketAddr};

/// Addresses of the first hosts on a `Lan`.
const HOSTS: [&str; 3] = ["198.51.100.11", "198.51.100.12", "198.51.100.13"];

/// Creates a network and a global web service, both called `name`. Returns the tasks' namespaces in host
/// order.
fn deploy(hosts: &[Host], name: &str, network_flags: &[&str], service_flags: &[&str]) -> Result<Vec<Netns>> {
    hosts[0].shoal(&[&["network", "create", name], network_flags].concat())?;
    hosts[0].create_web(
        name,
        &[&["--mode", "global", "--network", name], service_flags].concat(),
    )?;
    task_on_each(hosts, name)
}

/// Returns the IPv4 address and port of a task's web server.
fn web_address(task: &Netns) -> Result<String> {
    let address = task.addresses()?.into_iter().find(IpAddr::is_ipv4);
    Ok(SocketAddr::new(address.context("no IPv4 address")?, 80).to_string())
}

fn wait_verified(manager: &Host) -> Result<()> {
    until("network verify to pass", WAIT_TIMEOUT, || {
        manager.shoal(&["network", "verify"])
    })
    .map(drop)
}
