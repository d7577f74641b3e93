//! Commands that must work at the first attempt after a change of the cluster, and a join that can be repeated.

use super::{cluster, finish, nodes, wait_nodes};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, address, until};

/// Returns a line of the daemon's log for each of its sessions. The line has the manager's address.
fn sessions(host: &Host) -> Vec<String> {
    let log = host.daemon_log();
    let lines = log
        .lines()
        .filter(|line| line.contains("in session with a manager"));
    lines.map(str::to_owned).collect()
}

/// Returns the `nft` command that adds the table `cut`, with one rule for incoming packets.
fn filter_input(rule: &str) -> String {
    format!("add table inet cut {{ chain in {{ type filter hook input priority -9 ; {rule} ; }} ; }}")
}

#[test]
fn a_rebooted_node_answers_the_first_call_and_a_demoted_one_leaves_at_once() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two"], &["three"])?;
    let list_images = ["image", "ls", "--node", "three"];
    // The node returns to the same manager and then to the other one. The earlier session is still open both times.
    for moves in [false, true] {
        let before = sessions(&hosts[2]);
        let asked = usize::from(before.last().is_some_and(|line| line.contains(&address(1))));
        let closed = if moves { asked } else { 1 - asked };
        hosts[asked].shoal(&list_images)?;
        hosts[2].power_off()?;
        let rule = format!("ip saddr {} tcp dport 2377 tcp flags syn drop", address(2));
        hosts[closed].run("nft", &filter_input(&rule))?;
        hosts[2].start_daemon()?;
        until("the next session", WAIT_TIMEOUT, || {
            ensure!(sessions(&hosts[2]).len() > before.len());
            wait_nodes(&hosts[asked], 3)
        })?;
        hosts[closed].run("nft", "delete table inet cut")?;
        ensure!(hosts[asked].shoal(&list_images)?.contains("busybox"));
    }

    hosts[0].shoal(&["node", "demote", "two"])?;
    hosts[1].shoal(&["cluster", "leave"])?;
    finish(hosts)
}

#[test]
fn a_join_whose_response_was_lost_is_repeated_with_the_spent_token() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    hosts.push(lan.host("two")?);
    let one = &hosts[0];
    let two = &hosts[1];
    let token = one.shoal(&["cluster", "join-token", "-q", "--once", "worker"])?;
    let join = ["cluster", "join", "--token", token.trim(), &address(0)];
    // The connection breaks later each time, until the manager has accepted the request.
    for bytes in (2900..5000).step_by(300) {
        let rule = format!("tcp sport 2377 quota over {bytes} bytes reject with tcp reset");
        two.run("nft", &filter_input(&rule))?;
        let is_joined = two.shoal_output(&join)?.status.success();
        two.run("nft", "delete table inet cut")?;
        ensure!(!is_joined, "the join has survived the loss after {bytes} bytes");
        if nodes(one)?.len() > 1 {
            break;
        }
    }
    ensure!(nodes(one)?.len() == 2, "no request has reached the manager");
    two.shoal(&join)?;
    ensure!(wait_nodes(one, 2)?.len() == 2);
    finish(hosts)
}
