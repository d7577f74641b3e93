//! Other firewalls on the host: known ones are opened automatically, and an unknown one is reported with a
//! command that fixes it.

use crate::network::with_blue;
use anyhow::{Context, Result, ensure};
use shoal_tests::{HOST_V4, HOST_V6, Host, Lan, OUTSIDE_V4, Outside, WAIT_TIMEOUT, until};
use std::{io::Write, process::Stdio, time::Duration};

/// Deadline for reacting to a rule change.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

fn setup(name: &str) -> Result<(Host, Outside)> {
    let host = with_blue(name)?;
    let outside = Outside::new(&host)?;
    outside.serve(8000)?;
    Ok((host, outside))
}

/// Checks ingress through the published port, and egress.
fn check_traffic(host: &Host, outside: &Outside) -> Result<()> {
    for address in [format!("{HOST_V4}:8080"), format!("[{HOST_V6}]:8080")] {
        outside.net.get(&address).context("in")?;
    }
    let task = host.task_net(&host.running("web", 1)?[0])?;
    task.get(&format!("{OUTSIDE_V4}:8000")).context("out")?;
    Ok(())
}

#[test]
fn forward_drop_policy_is_opened() -> Result<()> {
    let (host, outside) = setup("iptables")?;
    // Set Docker's FORWARD DROP policy before Shoal adds any rule.
    for tool in ["iptables-nft", "ip6tables-nft"] {
        host.run(tool, "-P FORWARD DROP")?;
    }
    host.create_web("web", &["--network", "blue", "-p", "8080:80"])?;
    until("ingress and egress to work", WAIT_TIMEOUT, || {
        check_traffic(&host, &outside)
    })?;
    // Flush the chain, as a firewall reload does. This removes Shoal's rules.
    for tool in ["iptables-nft", "ip6tables-nft"] {
        host.run(tool, "-F FORWARD")?;
    }
    until("ingress and egress to work again", REPAIR_TIMEOUT, || {
        check_traffic(&host, &outside)
    })?;
    // Docker's layout, with a last rule as the default verdict.
    for tool in ["iptables-nft", "ip6tables-nft"] {
        host.run(tool, "-F FORWARD")?;
        host.run(tool, "-N DOCKER-USER")?;
        host.run(tool, "-A FORWARD -j DOCKER-USER")?;
        host.run(tool, "-A FORWARD -j DROP")?;
    }
    until("traffic to pass Docker's rules", REPAIR_TIMEOUT, || {
        check_traffic(&host, &outside)
    })?;
    host.finish()
}

#[test]
fn an_operators_rule_is_never_overtaken() -> Result<()> {
    let (host, outside) = setup("operator")?;
    let iptables = |args: &str| host.run("iptables-nft", args);
    iptables("-P FORWARD DROP")?;
    for chain in ["DOCKER-USER", "ufw-before-forward", "ufw-reject-forward"] {
        iptables(&format!("-N {chain}"))?;
        iptables(&format!("-A FORWARD -j {chain}"))?;
    }
    iptables("-A ufw-reject-forward -j DROP")?;
    host.create_web("web", &["--network", "blue", "-p", "8080:80"])?;
    for (flag, chain) in [
        ("-A", "DOCKER-USER"),
        ("-A", "ufw-before-forward"),
        ("-I", "FORWARD"),
        ("-A", "FORWARD"),
    ] {
        until("traffic to pass", WAIT_TIMEOUT, || check_traffic(&host, &outside))?;
        iptables(&format!("{flag} {chain} -s {OUTSIDE_V4} -j DROP"))?;
        // A check that passes shows that the node has nothing left to change.
        until("the node to settle", WAIT_TIMEOUT, || {
            host.shoal(&["network", "verify"])
        })?;
        ensure!(
            outside.net.get(&format!("{HOST_V4}:8080")).is_err(),
            "{}",
            iptables("-S")?
        );
        iptables(&format!("-D {chain} -s {OUTSIDE_V4} -j DROP"))?;
    }
    host.finish()
}

#[test]
fn the_host_routes_for_others_only_if_its_operator_enabled_that() -> Result<()> {
    let lan = Lan::new()?;
    let mut host = lan.host("gateway")?;
    host.run("ip", "route del default")?;
    let outside = Outside::new(&host)?;
    outside.serve(8000)?;
    outside.run("ip", &format!("route replace default via {HOST_V4}"))?;
    lan.net
        .run("ip", &format!("route add {OUTSIDE_V4} via 198.51.100.11"))?;
    let cross = || lan.net.get(&format!("{OUTSIDE_V4}:8000"));
    host.run("sysctl", "-w net.ipv4.ip_forward=0")?;
    host.shoal(&["cluster", "init"])?;
    ensure!(host.run("sysctl", "-n net.ipv4.ip_forward")?.trim() == "1" && cross().is_err());
    host.kill_daemon()?;
    host.run("nft", "flush ruleset")?;
    host.start_daemon()?;
    ensure!(cross().is_err(), "the host routes after a restart");
    host.shoal(&["cluster", "leave", "--force"])?;
    ensure!(cross().is_err(), "the host routes after leaving");

    host.run("sysctl", "-w net.ipv4.ip_forward=1 net.ipv4.conf.lo.forwarding=1")?;
    host.shoal(&["cluster", "init"])?;
    until("the host to route", WAIT_TIMEOUT, cross)?;
    host.finish()
}

#[test]
fn unknown_firewall_is_reported_with_fix() -> Result<()> {
    let (host, outside) = setup("unknown")?;
    host.create_web("web", &["--network", "blue", "-p", "8080:80"])?;
    until("ingress and egress to work", WAIT_TIMEOUT, || {
        check_traffic(&host, &outside)
    })?;
    host.run("nft", "add table inet wall")?;
    host.run(
        "nft",
        "add chain inet wall gate { type filter hook forward priority 0 ; policy drop ; }",
    )?;
    let node = host.shoal(&["node", "ls", "-q"])?;
    let help = until("the node to report the firewall", REPAIR_TIMEOUT, || {
        let output = host.shoal(&["node", "inspect", node.trim()])?;
        ensure!(output.contains("wall") && output.contains("gate"), "{output}");
        ensure!(
            outside.net.get(&format!("{HOST_V4}:8080")).is_err(),
            "traffic still passes"
        );
        remedies(&output)
    })?;
    for command in help {
        let status = host.command("sh").args(["-c", &command]).output()?;
        ensure!(status.status.success(), "{command}: {status:?}");
    }
    until("the suggested commands to take effect", REPAIR_TIMEOUT, || {
        check_traffic(&host, &outside)
    })?;
    until("the node's problem to clear", REPAIR_TIMEOUT, || {
        let output = host.shoal(&["node", "inspect", node.trim()])?;
        ensure!(!output.contains("gate"), "{output}");
        Ok(())
    })?;
    // Rules that the user added remain until the user removes them.
    host.run("nft", "delete table inet wall")?;
    host.finish()
}

#[test]
fn locked_firewalld_table_is_reported_with_fix() -> Result<()> {
    let (host, outside) = setup("locked")?;
    host.create_web("web", &["--network", "blue", "-p", "8080:80"])?;
    // An interactive `nft` stands in for firewalld 2.2. While it runs, it owns the table, so no other process
    // can change it.
    let mut owner = host
        .command("nft")
        .arg("-i")
        .env("HOME", host.dir())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()?;
    let mut rules = owner.stdin.take().context("no input")?;
    writeln!(
        rules,
        "add table inet firewalld {{ flags owner; chain filter_FORWARD_POLICIES {{ }}; chain filter_FORWARD {{ \
         type filter hook forward priority 10; ct state established accept; ct status dnat accept; \
         jump filter_FORWARD_POLICIES; reject; }}; }}"
    )?;
    let link = host
        .links()?
        .into_iter()
        .find(|link| link.starts_with("shoal"))
        .context("no link")?;
    until("the node to name the command", WAIT_TIMEOUT, || {
        let output = host.shoal(&["node", "inspect", "self"])?;
        ensure!(
            output.contains(&format!("--zone=trusted --add-interface={link}")),
            "{output}"
        );
        Ok(())
    })?;
    writeln!(
        rules,
        "add rule inet firewalld filter_FORWARD_POLICIES iifname {link} accept"
    )?;
    until("ingress and egress to work", WAIT_TIMEOUT, || {
        check_traffic(&host, &outside)
    })?;
    until("network verify to pass", WAIT_TIMEOUT, || {
        host.shoal(&["network", "verify"])
    })?;
    drop(rules);
    owner.wait()?;
    host.finish()
}

/// Returns the `nft` commands suggested in a node's problems.
fn remedies(inspected: &str) -> Result<Vec<String>> {
    let value: serde_json::Value = serde_json::from_str(inspected)?;
    let mut found = Vec::new();
    let mut pending = vec![&value];
    while let Some(value) = pending.pop() {
        match value {
            serde_json::Value::Object(fields) => pending.extend(fields.values()),
            serde_json::Value::Array(values) => pending.extend(values),
            serde_json::Value::String(text) if text.starts_with("nft ") => found.push(text.clone()),
            _ => {}
        }
    }
    ensure!(!found.is_empty(), "no command is named: {inspected}");
    Ok(found)
}
