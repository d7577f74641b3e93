//! Commands that must work at the first attempt after a change of the cluster, and a join that can be repeated.

use super::{cluster, finish, nodes, wait_nodes};
use anyhow::{Result, ensure};
use shoal_tests::{Lan, WAIT_TIMEOUT, address, until};

#[test]
fn a_rebooted_node_answers_the_first_call_and_a_demoted_one_leaves_at_once() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two"], &["three"])?;
    let list_images = ["image", "ls", "--node", "three"];
    hosts[0].shoal(&list_images)?;
    hosts[2].power_off()?;
    hosts[2].start_daemon()?;
    until("the next session", WAIT_TIMEOUT, || {
        ensure!(hosts[2].daemon_log().matches("in session with a manager").count() > 1);
        wait_nodes(&hosts[0], 3)
    })?;
    ensure!(hosts[0].shoal(&list_images)?.contains("busybox"));

    hosts[0].shoal(&["node", "demote", "two"])?;
    hosts[1].shoal(&["cluster", "leave"])?;
    finish(hosts)
}

#[test]
fn a_join_whose_response_was_lost_is_repeated_with_the_spent_token() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    hosts.push(lan.host("two")?);
    let (one, two) = (&hosts[0], &hosts[1]);
    let token = one.shoal(&["cluster", "join-token", "-q", "--once", "worker"])?;
    let join = ["cluster", "join", "--token", token.trim(), &address(0)];
    // The connection breaks later each time, until the manager has accepted the request.
    for bytes in (2900..5000).step_by(300) {
        let rule = format!("tcp sport 2377 quota over {bytes} bytes reject with tcp reset");
        let table = format!(
            "add table inet cut {{ chain in {{ type filter hook input priority -9 ; {rule} ; }} ; }}"
        );
        two.run("nft", &table)?;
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
