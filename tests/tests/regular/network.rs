//! Single-node networking tests: DNS names, VIPs and published ports.
//!
//! Each test has its own host. Requests come from where a user's would: a container, the host, or an external
//! machine.

mod absence;
mod bad;
mod clients;
mod firewall;
mod heal;
mod lifecycle;
mod macvlan;
mod names;
mod ports;
mod providers;
mod reach;
mod stacks;
mod subnets;

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Netns, WAIT_TIMEOUT, until};
use std::{
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Serializes flood tests. Each saturates the machine and would miss its deadlines next to another.
static FLOOD: Mutex<()> = Mutex::new(());

/// Creates a host with a cluster, `busybox:1` and the network `blue`.
fn with_blue(name: &str) -> Result<Host> {
    let host = Host::with_busybox(name)?;
    host.shoal(&["network", "create", "--ipv6", "blue"])?;
    Ok(host)
}

/// Loads the image of a server that also responds over UDP.
fn load_hello(host: &Host) -> Result<()> {
    let archive = shoal_tests::hello_image(&shoal_tests::dist())?;
    host.shoal(&["image", "load", "--input", &archive.display().to_string()])
        .map(drop)
}

/// Creates a service of that server, on TCP and UDP port 80.
fn create_hello(host: &Host, name: &str, flags: &[&str]) -> Result<()> {
    let mut args = vec!["service", "create", "-q", "--name", name, "--stop-signal", "KILL"];
    if !flags.contains(&"--update-monitor") {
        args.push("--update-monitor=1s");
    }
    args.extend(flags);
    args.extend(["hello:1", "serve", "[::]:80"]);
    host.shoal(&args).map(drop)
}

/// Creates an idle single-task service and returns its network namespace.
fn client(host: &Host, name: &str, networks: &[&str]) -> Result<Netns> {
    let mut flags = Vec::new();
    for network in networks {
        flags.extend(["--network", network]);
    }
    host.create(name, &flags, &shoal_tests::SLEEP)?;
    host.task_net(&host.running(name, 1)?[0])
}

/// Waits until a name resolves to `count` addresses and returns them.
fn addresses(from: &Netns, name: &str, count: usize) -> Result<Vec<IpAddr>> {
    until(&format!("{count} addresses of {name}"), WAIT_TIMEOUT, || {
        let found = from.lookup(name)?;
        ensure!(found.len() == count, "{found:?}");
        Ok(found)
    })
}

/// Waits until no other flood test is running.
fn lock_flood() -> MutexGuard<'static, ()> {
    FLOOD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Formats an address and a port for connecting.
fn socket_addr(address: IpAddr, port: u16) -> String {
    std::net::SocketAddr::new(address, port).to_string()
}

/// Formats the first IPv4 address with this port.
fn v4(found: &[IpAddr], port: u16) -> Result<String> {
    let first = found.iter().find(|address| address.is_ipv4());
    Ok(socket_addr(*first.with_context(|| format!("{found:?}"))?, port))
}
