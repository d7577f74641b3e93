//! Networks across hosts in difficult surroundings: other firewalls, narrow paths, NAT, wrong clocks, a power cut.
//!
//! One file for each, and here the checks that they share.

mod drivers;
mod firewalls;
mod keys;
mod mtu;
mod peers;
mod power_cut;

use crate::encrypted::{all_meet, task_on_each};
use anyhow::{Context, Result};
use shoal_tests::{Host, Netns, PATIENCE, until};
use std::net::{IpAddr, SocketAddr};

/// The addresses of the first hosts on a switch.
const HOSTS: [&str; 3] = ["198.51.100.11", "198.51.100.12", "198.51.100.13"];

/// Makes a network and a global web service, both called `name`. Returns the tasks' namespaces in the order of the hosts.
fn deploy(hosts: &[Host], name: &str, network_flags: &[&str], service_flags: &[&str]) -> Result<Vec<Netns>> {
    hosts[0].shoal(&[&["network", "create", name], network_flags].concat())?;
    hosts[0].create_web(
        name,
        &[&["--mode", "global", "--network", name], service_flags].concat(),
    )?;
    task_on_each(hosts, name)
}

/// The IPv4 address and port of a task's web server.
fn web_address(task: &Netns) -> Result<String> {
    let address = task.addresses()?.into_iter().find(IpAddr::is_ipv4);
    Ok(SocketAddr::new(address.context("no IPv4 address")?, 80).to_string())
}

fn wait_verified(manager: &Host) -> Result<()> {
    until("network verify to pass", PATIENCE, || {
        manager.shoal(&["network", "verify"])
    })
    .map(drop)
}
