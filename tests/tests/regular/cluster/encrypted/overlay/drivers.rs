//! Network variants across hosts: an IPv6 underlay, `bridge`, `--attachable`, a replaced `ingress`, and
//! Compose network options.
//!
//! Single-host cases are in `tests/tests/network`.

use super::{HOSTS, deploy, task_on_each, wait_all_reachable, wait_verified, web_address};
use anyhow::{Context, Result, ensure};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, recv, sendto, socket_with,
};
use shoal_tests::{Host, HostOptions, Lan, Netns, WAIT_TIMEOUT, cluster, finish, join, until, wait_nodes};
use std::{collections::BTreeSet, net::SocketAddr};

#[test]
fn overlays_work_on_ipv6_only_hosts() -> Result<()> {
    let lan = Lan::new()?;
    lan.net.run("ip", "address add 2001:db8::1/64 dev lan nodad")?;
    let mut hosts = Vec::new();
    for (name, number) in [("one", 11), ("two", 12), ("three", 13)] {
        let mut host = Host::new(
            name,
            HostOptions {
                dev: false,
                ..HostOptions::default()
            },
        )?;
        lan.join(&host)?;
        host.run("ip", "-4 address flush dev lan")?;
        host.run("ip", &format!("address add 2001:db8::{number}/64 dev lan nodad"))?;
        host.start_daemon()?;
        host.load_busybox()?;
        hosts.push(host);
    }
    hosts[0].shoal(&["cluster", "init", "--advertise-addr", "2001:db8::11"])?;
    join(&hosts[1], &hosts[0], "manager")?;
    join(&hosts[2], &hosts[0], "worker")?;
    wait_nodes(&hosts[1], 3)?;
    wait_all_reachable(&deploy(&hosts, "sealed", &[], &["-p", "8080:80"])?, "sealed")?;
    wait_all_reachable(
        &deploy(&hosts, "plain", &["--opt", "encrypted=false"], &[])?,
        "plain",
    )?;
    wait_pages(&lan, "[2001:db8::13]:8080", 3)?;
    wait_verified(&hosts[0])?;
    finish(hosts)
}

#[test]
fn bridge_network_is_node_local_except_in_stacks() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let tasks = deploy(&hosts, "web", &["--driver", "bridge"], &["-p", "8080:80"])?;
    wait_pages(&lan, &format!("{}:8080", HOSTS[0]), 2)?;
    wait_all_reachable(&tasks[..1], "web")?;
    let found = tasks[0].lookup("tasks.web")?;
    ensure!(found == tasks[0].addresses()?[..1], "{found:?}");
    ensure!(
        tasks[0].get(&web_address(&tasks[1])?).is_err(),
        "the other node's task is reachable"
    );

    let file = hosts[0].dir().join("compose.yaml");
    let stack = serde_json::json!({
        "networks": {"default": {"driver": "bridge"}},
        "services": {"page": {
            "image": "busybox:1",
            "command": shoal_tests::WEB.map(|word| word.replace('$', "$$")),
            "stop_signal": "KILL",
            "deploy": {"mode": "global"},
        }},
    });
    std::fs::write(&file, stack.to_string())?;
    hosts[0].shoal(&["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    wait_all_reachable(&task_on_each(&hosts, "app_page")?, "page")?;
    wait_verified(&hosts[0])?;
    finish(hosts)
}

#[test]
fn a_container_joins_an_attachable_network_and_reaches_another_node() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let tasks = deploy(&hosts, "web", &["--attachable"], &[])?;
    wait_all_reachable(&tasks, "web")?;
    ensure!(hosts[0].inspect("network", "web")?["Attachable"] == true);
    let url = format!("http://{}/", web_address(&tasks[1])?);
    let page = hosts[0].shoal(&[
        "run",
        "--rm",
        "--network",
        "web",
        "busybox:1",
        "wget",
        "-qO-",
        &url,
    ])?;
    ensure!(page.trim() == tasks[1].get("127.0.0.1:80")?, "{page}");
    finish(hosts)
}

#[test]
fn unused_ingress_network_can_be_replaced() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let create = [
        "network",
        "create",
        "--ingress",
        "--subnet",
        "10.11.0.0/16",
        "ingress",
    ];
    // Create a plain ingress network, then recreate it with the same subnet. This is how users switch it to
    // encrypted.
    hosts[0].shoal(&[&create[..], &["--opt", "encrypted=false"]].concat())?;
    hosts[0].shoal(&create)?;
    ensure!(hosts[0].inspect("network", "ingress")?["Encrypted"] == true);
    let service = [
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--name",
        "web",
        "--mode",
        "global",
        "-p",
        "8080:80",
        "busybox:1",
    ];
    hosts[0].shoal(&[&service[..], &shoal_tests::WEB].concat())?;
    let address = web_address(task_on_each(&hosts, "web")?.last().context("no task")?)?;
    ensure!(address.starts_with("10.11."), "{address}");
    wait_pages(&lan, &format!("{}:8080", HOSTS[0]), 2)?;
    let error = hosts[0].shoal_fails(1, &create)?;
    ensure!(error.contains("service \"web\""), "{error}");
    finish(hosts)
}

#[test]
fn static_addresses_dnsrr_and_ports_work_across_hosts() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let command = shoal_tests::WEB.map(|word| word.replace('$', "$$"));
    let subnets = serde_json::json!([{"subnet": "10.9.0.0/24"}, {"subnet": "fd00:9::/64"}]);
    let stack = serde_json::json!({
        "networks": {"default": {"ipam": {"config": subnets}}},
        "services": {
            "fixed": {
                "image": "busybox:1", "command": command, "stop_signal": "KILL",
                "networks": {"default": {"ipv4_address": "10.9.0.77", "ipv6_address": "fd00:9::77"}},
                "ports": [
                    {"target": 80, "published": "8080", "host_ip": HOSTS[0]},
                    "8090-8091:79-80",
                    "3868:38/sctp",
                ],
                "deploy": {"placement": {"constraints": ["node.hostname==two"]}},
            },
            "each": {
                "image": "busybox:1", "command": command, "stop_signal": "KILL",
                "deploy": {"mode": "global", "endpoint_mode": "dnsrr"},
            },
        },
    });
    let file = crate::cluster::compose_file(&hosts[0], &stack.to_string())?;
    hosts[0].shoal(&["stack", "deploy", "-c", &file, "app"])?;
    let each = task_on_each(&hosts, "app_each")?;
    let fixed = hosts[1].task_net(&hosts[0].running("app_fixed", 1)?[0])?;
    let page = until("the page", WAIT_TIMEOUT, || fixed.get("127.0.0.1:80"))?;
    for (from, to) in [
        (&each[0], "10.9.0.77:80".to_owned()),
        (&each[0], "[fd00:9::77]:80".to_owned()),
        (&lan.net, format!("{}:8080", HOSTS[0])),
        (&lan.net, format!("{}:8091", HOSTS[0])),
    ] {
        ensure!(until(&to, WAIT_TIMEOUT, || from.get(&to))? == page, "{to}");
    }
    let elsewhere = lan.net.get(&format!("{}:8080", HOSTS[1]));
    ensure!(
        elsewhere.is_err(),
        "the port is reachable on an address other than its host_ip"
    );
    until("the name to resolve to both tasks", WAIT_TIMEOUT, || {
        let found = each[0].lookup("each")?.into_iter();
        let pages = found.map(|address| each[0].get(&SocketAddr::new(address, 80).to_string()));
        let pages = pages.collect::<Result<BTreeSet<_>>>()?;
        ensure!(pages.len() == 2, "{pages:?}");
        Ok(())
    })?;
    sctp_arrives(&lan.net, &fixed)?;
    finish(hosts)
}

/// Sends the first packet of an SCTP association to port 3868 of the first host. Raw sockets work without
/// kernel SCTP support.
fn sctp_arrives(client: &Netns, task: &Netns) -> Result<()> {
    /// One INIT chunk from port 5000. Conntrack ignores it unless the CRC32c is valid.
    const INIT: [u8; 32] = [
        19, 136, 15, 28, 0, 0, 0, 0, 229, 103, 81, 7, 1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0,
        0, 1,
    ];
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let open = || socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(ipproto::SCTP));
    let from = client.inside(open)??;
    let to = task.inside(open)??;
    let host = SocketAddr::new(HOSTS[0].parse()?, 0);
    sendto(&from, &INIT, SendFlags::empty(), &host)?;
    let mut packet = [0; 128];
    until("the SCTP packet", WAIT_TIMEOUT, || {
        Ok(recv(&to, &mut packet, RecvFlags::empty())?)
    })?;
    ensure!(
        packet[12..16] == [198, 51, 100, 1] && packet[22..24] == [0, 38],
        "{packet:?}"
    );
    Ok(())
}

fn wait_pages(lan: &Lan, address: &str, count: usize) -> Result<()> {
    until("the published port to reach every task", WAIT_TIMEOUT, || {
        let pages = Host::pages(&lan.net, address, 20)?;
        ensure!(pages.len() == count, "{pages:?}");
        Ok(())
    })
}
