//! A floating address, as a client on the switch sees it.

use super::{address, create_web, curl, fails, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, finish, until, wait_nodes};
use std::{
    io::{Read, Write},
    time::{Duration, Instant},
};

const FLOATING: &str = "198.51.100.50";

/// Longer than the lifetime of an address in the kernel.
const OUTAGE: Duration = Duration::from_secs(12);

fn page(lan: &Lan, address: &str) -> Result<String> {
    curl(&lan.net, address, "-fk --connect-timeout 2 https://shop.test/")
}

/// Waits until exactly one host has the address, and returns its index.
fn holder(hosts: &[Host], address: &str) -> Result<usize> {
    until("one holder", WAIT_TIMEOUT, || {
        let has = |host: &Host| {
            host.run("ip", &format!("addr show to {address}"))
                .is_ok_and(|it| !it.is_empty())
        };
        let found = Vec::from_iter((0..hosts.len()).filter(|index| has(&hosts[*index])));
        ensure!(found.len() == 1, "{found:?}");
        Ok(found[0])
    })
}

#[test]
fn an_address_survives_its_node_a_partition_and_the_quorum() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    create_web(&hosts[0], "--route shop.test:8000 --mode global")?;
    wait_for("up", || page(&lan, &address(0)))?;
    for taken in ["198.51.100.1", "198.51.100.12"] {
        fails(&hosts[0], &format!("address create {taken}"), taken)?;
    }
    fails(&hosts[0], "address create 203.0.113.9", "subnet")?;
    ensure!(shoal(&hosts[0], "address ls -q")?.is_empty());
    shoal(&hosts[0], &format!("address create {FLOATING}"))?;
    page(&lan, FLOATING)?;

    let first = holder(&hosts, FLOATING)?;
    hosts[first].power_off()?;
    wait_for("up", || page(&lan, FLOATING))?;
    hosts[first].start_daemon()?;
    wait_nodes(&hosts[first], 3)?;
    let second = holder(&hosts, FLOATING)?;
    ensure!(second != first);

    // Without its daemon, the old holder can learn of the new one only from the announcements.
    lan.net
        .run("ip", &format!("link set host{} nomaster", 11 + second))?;
    hosts[second].kill_daemon()?;
    wait_for("up", || page(&lan, FLOATING))?;
    lan.net
        .run("ip", &format!("link set host{} master lan", 11 + second))?;
    let third = holder(&hosts, FLOATING)?;
    ensure!(third != second);

    let last = 3 - second - third;
    hosts[last].kill_daemon()?;
    hosts[third].restart_daemon()?;
    let start = Instant::now();
    while start.elapsed() < OUTAGE {
        page(&lan, FLOATING)?;
        #[expect(clippy::disallowed_methods, reason = "paces a client, and waits for nothing")]
        std::thread::sleep(Duration::from_millis(300));
    }
    hosts[second].start_daemon()?;
    hosts[last].start_daemon()?;
    wait_nodes(&hosts[0], 3)?;
    shoal(&hosts[0], &format!("address rm {FLOATING}"))?;
    until("the address to vanish", WAIT_TIMEOUT, || {
        ensure!(page(&lan, FLOATING).is_err());
        Ok(())
    })?;
    finish(hosts)
}

#[test]
fn a_drain_moves_an_ipv6_address_and_runs_a_hook() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    lan.net.run("ip", "addr add 2001:db8::1/64 dev lan nodad")?;
    for (index, host) in hosts.iter().enumerate() {
        host.run("ip", &format!("addr add 2001:db8::1{index}/64 dev lan nodad"))?;
        host.write_file("/srv/provider/expected", "203.0.113.7 one")?;
    }
    create_web(&hosts[0], "--route shop.test:8000 --mode global")?;
    wait_for("up", || page(&lan, &address(0)))?;
    fails(&hosts[0], "address create 2001:db8::1", "2001:db8::1")?;
    shoal(&hosts[0], "address create 2001:db8::50")?;
    page(&lan, "[2001:db8::50]")?;
    shoal(&hosts[0], "node update --availability drain one")?;
    wait_for("two", || shoal(&hosts[0], "address ls"))?;
    wait_for("up", || page(&lan, "[2001:db8::50]"))?;
    ensure!(holder(&hosts, "2001:db8::50")? == 1);

    fails(&hosts[0], "address create 203.0.113.7 --hook move", "move")?;
    let flags = [
        "--mode=replicated-job",
        "--replicas=0",
        "--mount=type=bind,src=/srv/provider,dst=/api,readonly",
    ];
    hosts[0].create(
        "move",
        &flags,
        &[
            "sh",
            "-c",
            r#"grep -x "$SHOAL_ADDRESS $SHOAL_NODE" /api/expected"#,
        ],
    )?;
    fails(
        &hosts[0],
        "address create 203.0.113.7 --hook move",
        "the hook move has failed",
    )?;
    wait_for("address-failed", || {
        Ok(String::from_utf8(
            hosts[0].shoal_output(&["status", "--format=json"])?.stdout,
        )?)
    })?;
    fails(&hosts[0], "service rm move", "hook")?;
    fails(
        &hosts[0],
        "service update --mount-add src=state,dst=/state move",
        "one node",
    )?;
    shoal(&hosts[0], "node update --availability active one")?;
    // The hook fails on its node, so the other one gets a turn.
    wait_for("move,one,active", || {
        shoal(&hosts[0], "address ls --format {{.Hook}},{{.Node}},{{.State}}")
    })?;
    lan.net
        .run("ip", &format!("route add 203.0.113.7 via {}", address(0)))?;
    wait_for("up", || page(&lan, "203.0.113.7"))?;
    finish(hosts)
}

#[test]
fn an_address_leaves_a_node_that_misses_its_visitors_or_the_tasks() -> Result<()> {
    const NAMES: [&str; 3] = ["one", "two", "three"];
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &NAMES[..1], &NAMES[1..])?;
    create_web(
        &hosts[0],
        "--route shop.test:8000 --constraint node.hostname==three",
    )?;
    shoal(&hosts[0], "node update --label-add role=data three")?;
    shoal(
        &hosts[0],
        &format!("address create {FLOATING} --nodes node.labels.role!=data"),
    )?;
    wait_for("up", || page(&lan, FLOATING))?;

    let first = holder(&hosts, FLOATING)?;
    lan.with_dead_public_link(&hosts[first], || wait_for("up", || page(&lan, FLOATING)))?;
    let second = holder(&hosts, FLOATING)?;
    ensure!(second != first);

    // The heartbeats use TCP, so all nodes stay ready.
    let rule = format!(
        "add table inet cut {{ chain in {{ type filter hook input priority -9 ; ip saddr {} meta l4proto udp drop ; }} ; }}",
        address(second)
    );
    hosts[2].run("nft", &rule)?;
    until("the address to return", WAIT_TIMEOUT, || {
        ensure!(holder(&hosts, FLOATING)? == first);
        page(&lan, FLOATING)
    })?;
    // The task listens, so the report must blame the path.
    let blame = format!(
        "node {}: a task of web is on a node that does not answer",
        NAMES[second]
    );
    until("the blocked path to be blamed", WAIT_TIMEOUT, || {
        ensure!(page(&lan, &address(second)).is_err());
        for command in [&["status"][..], &["route", "ls"]] {
            let output = hosts[0].shoal_output(command)?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(text.contains(&blame), "{text}");
        }
        Ok(())
    })?;
    hosts[2].run("nft", "delete table inet cut")?;
    finish(hosts)
}

#[test]
fn a_drain_lets_an_open_request_finish_before_the_address_moves() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let server = r#"mkdir -p /www/cgi-bin; cd /www; echo up >index.html
        printf '#!/bin/sh\necho; echo begun; sleep 4; echo ended' >cgi-bin/slow; chmod +x cgi-bin/slow; exec httpd -f -p 8000"#;
    shoal(&hosts[0], "network create back")?;
    let flags = [
        "--network=back",
        "--route=shop.test:8000,tls=off",
        "--constraint=node.hostname==three",
    ];
    hosts[0].create("web", &flags, &["sh", "-c", server])?;
    shoal(
        &hosts[0],
        &format!("address create {FLOATING} --nodes node.hostname!=three"),
    )?;
    wait_for("up", || curl(&lan.net, FLOATING, "-f http://shop.test/"))?;
    let first = holder(&hosts, FLOATING)?;

    let mut stream = lan.net.connect(&format!("{FLOATING}:80"))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(b"GET /cgi-bin/slow HTTP/1.0\r\nHost: shop.test\r\n\r\n")?;
    stream.read_exact(&mut [0])?;
    shoal(
        &hosts[0],
        &format!("node update --availability drain {}", hosts[first].name()),
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.ends_with("begun\nended\n"), "{response}");
    until("the address to move", WAIT_TIMEOUT, || {
        ensure!(holder(&hosts, FLOATING)? != first);
        curl(&lan.net, FLOATING, "-f http://shop.test/")
    })?;
    finish(hosts)
}
