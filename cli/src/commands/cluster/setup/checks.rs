//! Decides whether servers can form a cluster. Changes nothing.

use crate::{commands::cluster::servers::Server, failure::hinted};
use anyhow::Result;
use std::net::IpAddr;

/// Certificates and S3's signatures tolerate a few minutes.
const MAX_CLOCK_ERROR: u64 = 60;
const MIN_FREE_MIB: u64 = 1024;
const NEEDED_PROGRAMS: [&str; 7] = ["bash", "grep", "groupadd", "ip", "sha256sum", "ss", "timeout"];
const OLDEST_KERNEL: [u32; 2] = [5, 12];

/// `cluster` is the ID of the cluster to extend, or empty. `names` has the hostnames of its nodes and of the new servers.
pub(super) fn check(server: &Server, cluster: &str, names: &[&str], ports: &[&str]) -> Result<()> {
    let fail =
        |problem: &str, remedy: &str| Err(hinted(format!("{}: {problem}", server.destination), remedy));
    let name = server.fact("name");
    let kernel = server.fact("kernel");
    let release = kernel.split(['.', '-']).map_while(|it| it.parse::<u32>().ok());
    match server.fact("cluster") {
        "" => {}
        own if own == cluster => return Ok(()),
        other => {
            return fail(
                &format!("it is a member of another cluster, {other}"),
                "Run `shoal cluster leave` there. To extend that cluster, first run `shoal context import NAME ssh://MANAGER`.",
            );
        }
    }
    if !server.fact("member").is_empty() {
        fail(
            "it is a member of a cluster, but its daemon does not serve",
            "See `systemctl status shoald` and `shoal cluster info` there.",
        )
    } else if let Some(program) = NEEDED_PROGRAMS.iter().find(|program| server.lacks(program)) {
        fail(
            &format!("it has no {program}"),
            "Install it. `ip` and `ss` are in the package iproute2 or iproute.",
        )
    } else if server.clock_error > MAX_CLOCK_ERROR {
        fail(
            &format!(
                "its clock differs from this machine's by {} seconds",
                server.clock_error
            ),
            "Correct it with `timedatectl set-ntp true`.",
        )
    } else if names.iter().filter(|it| **it == name).count() > 1 {
        fail(
            &format!("another server or node has its hostname, {name}"),
            "Rename it with `hostnamectl hostname NAME`, or remove a lost node with `shoal node rm`.",
        )
    } else if release.lt(OLDEST_KERNEL) {
        fail(&format!("its kernel is {kernel}"), "Install Linux 5.12 or later.")
    } else if server.fact("systemd").is_empty() && server.fact("version").is_empty() {
        fail(
            "it does not run systemd",
            "Install Shoal and start shoald there yourself, and repeat the command.",
        )
    } else if server.fact("free").parse().is_ok_and(|it: u64| it < MIN_FREE_MIB) {
        fail("/var/lib/shoal has less than 1 GiB free", "Free some space.")
    } else if let Some(port) = server.facts("port").find(|it| ports.contains(it)) {
        fail(
            &format!("another program listens on port {port}"),
            if Some(&port) == ports.first() {
                "Stop it, or choose another with --port. Docker Swarm uses 2377."
            } else {
                "Stop it: `ss -ltnp` shows its name. Or add --acme and --dashboard-host later."
            },
        )
    } else {
        Ok(())
    }
}

/// Fails unless the servers could announce this floating address.
pub(super) fn check_floating(address: IpAddr, servers: &[Server]) -> Result<()> {
    let subnets = servers.iter().flat_map(|server| server.facts("subnet"));
    let subnets = Vec::from_iter(subnets.filter_map(|subnet| subnet.parse::<ipnet::IpNet>().ok()));
    if subnets.iter().any(|subnet| subnet.addr() == address) {
        Err(hinted(
            format!("--address: {address} belongs to a server"),
            "Choose a free address in the servers' subnet.",
        ))
    } else if !subnets.iter().any(|subnet| subnet.contains(&address)) {
        Err(hinted(
            format!("--address: no server's subnet contains {address}"),
            "For a cloud provider's address, run `shoal address create --hook` after the setup.",
        ))
    } else {
        Ok(())
    }
}

/// Returns the address that `ssh` connects to. Behind 1:1 NAT, the server does not know it.
pub(super) async fn public_address(server: &Server) -> Option<IpAddr> {
    let settings = String::from_utf8(
        server
            .destination
            .command(&["-G"], &[])
            .output()
            .await
            .ok()?
            .stdout,
    )
    .ok()?;
    let host = settings.lines().find_map(|it| it.strip_prefix("hostname "))?;
    tokio::net::lookup_host((host, 0))
        .await
        .ok()?
        .map(|it| it.ip())
        .filter(|it| !it.is_loopback())
        .min()
}
