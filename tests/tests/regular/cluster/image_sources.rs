//! Direct image transfers between nodes, and their fallbacks. Copies are counted on each host's link.

use super::{finish, managers::wait_manager, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, until};
use std::{fs, net::TcpListener, os::unix::fs::FileExt};

/// Large enough that the cluster's other traffic is far less than one copy.
const RANDOM_BYTES: u64 = 3_000_000;

/// Runs `image` as a service of that name with these flags, and returns the whole copies that each host sent.
fn deploy(hosts: &[Host], (image, size): (&str, u64), flags: &str, tasks: usize) -> Result<Vec<u64>> {
    super::images::approve(hosts, 1, image)?;
    let sent = || hosts.iter().map(Host::bytes_sent).collect::<Result<Vec<_>>>();
    let before = sent()?;
    let create = format!(
        "service create -d --name {image} --network none --stop-signal KILL {flags} {image} sleep 100000"
    );
    hosts[0].shoal(&create.split(' ').collect::<Vec<_>>())?;
    spread(&hosts[0], image, tasks)?;
    let after = sent()?.into_iter().zip(before);
    Ok(after
        .map(|(after, before)| (after - before + size / 2) / size)
        .collect())
}

#[test]
fn receivers_pass_the_image_on_and_can_be_promoted() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three", "four", "five"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    let size = two.import_random("first", RANDOM_BYTES)?;
    let copies = deploy(
        &hosts,
        ("first", size),
        "--replicas 12 --constraint node.role==worker",
        12,
    )?;
    ensure!(
        copies[..2] == [0, 2] && copies.iter().sum::<u64>() == 3,
        "{copies:?}"
    );

    // The worker still listens on the port that its manager needs.
    lan.net.connect("198.51.100.12:2377")?;
    one.shoal(&["node", "promote", "two"])?;
    wait_manager(one, "two", &["Reachable"])?;
    ensure!(!two.daemon_log().contains("in use"), "{}", two.daemon_log());
    let to_three = "--constraint node.hostname==three";
    let size = two.import_random("second", RANDOM_BYTES)?;
    let copies = deploy(&hosts, ("second", size), to_three, 1)?;
    ensure!(copies == [0, 1, 0, 0, 0], "from a manager: {copies:?}");

    one.shoal(&["node", "demote", "two"])?;
    until("the manager to stop", WAIT_TIMEOUT, || {
        ensure!(two.daemon_log().contains("this node's manager has stopped"));
        Ok(())
    })?;
    let size = two.import_random("third", RANDOM_BYTES)?;
    let copies = deploy(&hosts, ("third", size), to_three, 1)?;
    ensure!(copies == [0, 1, 0, 0, 0], "from a demoted manager: {copies:?}");
    finish(hosts)
}

#[test]
fn manager_relays_for_an_unreachable_source_and_a_corrupt_one_is_replaced() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let two = &hosts[1];
    let to_three = "--constraint node.hostname==three";
    let listener = two.net()?.inside(|| TcpListener::bind("0.0.0.0:2377"))??;
    let size = two.import_random("taken", RANDOM_BYTES)?;
    let copies = deploy(&hosts, ("taken", size), to_three, 1)?;
    ensure!(copies == [1, 1, 0], "with the port taken: {copies:?}");
    drop(listener);

    two.run("nft", "add table inet wall")?;
    two.run(
        "nft",
        "add chain inet wall input { type filter hook input priority -300; }",
    )?;
    two.run("nft", "add rule inet wall input tcp dport 2377 drop")?;
    let size = two.import_random("dropped", 2 * RANDOM_BYTES)?;
    let copies = deploy(&hosts, ("dropped", size), to_three, 1)?;
    ensure!(copies == [1, 1, 0], "behind a firewall: {copies:?}");
    two.run("nft", "delete table inet wall")?;

    // Node three is chosen first, because it has sent no copy yet.
    corrupt_largest_blob(&hosts[2])?;
    hosts[0].shoal(&[
        "service",
        "update",
        "-d",
        "--constraint-rm",
        "node.hostname==three",
        "--constraint-add",
        "node.hostname!=two",
        "--replicas",
        "2",
        "dropped",
    ])?;
    ensure!(spread(&hosts[0], "dropped", 2)?.contains_key("one"));
    let log = hosts[0].daemon_log();
    ensure!(log.contains("cannot copy an image from other nodes"), "{log}");
    finish(hosts)
}

fn corrupt_largest_blob(host: &Host) -> Result<()> {
    let find = format!(
        "{} -path */blobs/* -type f -size +{}c",
        host.state_dir().display(),
        2 * RANDOM_BYTES
    );
    let found = host.run("find", &find)?;
    let path = found.lines().next().context("no large blob")?;
    let file = fs::File::options()
        .write(true)
        .open(host.external_path(path.as_ref()))?;
    Ok(file.write_all_at(b"corrupt data", 2 * RANDOM_BYTES - 100)?)
}
