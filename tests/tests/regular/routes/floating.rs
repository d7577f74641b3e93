//! A floating address, as a client on the switch sees it.

use super::{address, create_web, curl, fails, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, finish, until, wait_nodes};
use std::time::{Duration, Instant};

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
