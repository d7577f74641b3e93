//! macvlan networks: machines on the host's LAN reach containers directly, and containers resolve each other
//! by name.

use crate::network::{addresses, client};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, OUTSIDE_V4, Outside, WAIT_TIMEOUT, until};

#[test]
fn lan_machines_reach_containers_directly() -> Result<()> {
    let host = Host::with_busybox("wires")?;
    let outside = Outside::new(&host)?;
    outside.serve(81)?;
    let settings = [
        "--subnet",
        "192.0.2.0/24",
        "--gateway",
        OUTSIDE_V4,
        "-o",
        "parent=eth9",
    ];
    let create = ["network", "create"];
    host.shoal(&[&create[..], &["--config-only"], &settings, &["lan"]].concat())?;
    let node = host.shoal(&["node", "ls", "--format", "{{.Hostname}}"])?;
    let node_config = [
        "--config-only",
        "--node",
        node.trim(),
        "-o",
        "parent=uplink",
        "lan",
    ];
    host.shoal(&[&create[..], &node_config].concat())?;
    host.shoal(&[&create[..], &["-d", "macvlan", "--config-from", "lan", "office"]].concat())?;
    host.create_web("web", &["--network", "name=office,ip=192.0.2.30"])?;
    let page = until("the external machine to reach the task", WAIT_TIMEOUT, || {
        outside.net.get("192.0.2.30:80")
    })?;
    ensure!(!page.is_empty());
    let client_net = client(&host, "asker", &["office"])?;
    let found = addresses(&client_net, "web", 1)?;
    ensure!(found == ["192.0.2.30".parse::<std::net::IpAddr>()?], "{found:?}");
    ensure!(
        client_net.get("192.0.2.30:80")? == page,
        "the name leads to a different task"
    );
    let source = client_net.get(&format!("{OUTSIDE_V4}:81"))?;
    ensure!(source.contains("192.0.2."), "unexpected source address: {source}");
    host.finish()
}

#[test]
fn missing_parent_interface_is_reported() -> Result<()> {
    let host = Host::with_busybox("no-wire")?;
    let create = ["network", "create", "-d", "macvlan", "-o", "parent=eth9", "lan"];
    host.shoal(&create)?;
    host.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--network",
        "lan",
        "busybox:1",
        "sleep",
        "99",
    ])?;
    until("the reason", WAIT_TIMEOUT, || {
        let why = host.shoal(&["service", "why", "web"])?;
        let found = why.contains("no link \"eth9\"");
        found.then_some(()).with_context(|| why.clone())
    })?;
    host.shoal(&["service", "rm", "web"])?;
    host.finish()
}
