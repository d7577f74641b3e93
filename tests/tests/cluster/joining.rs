//! Machines that join: what they then do, and why some are refused.
//!
//! A refusal names its cause and what to do, and changes nothing.

use super::{cluster, finish, join, nodes, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Lan, PATIENCE, SLEEP, text, until};

#[test]
fn a_worker_takes_its_part_of_a_service() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let (one, two) = (&hosts[0], &hosts[1]);
    one.create("web", &["--replicas", "4"], &SLEEP)?;
    let spread = spread(one, "web", 4)?;
    ensure!(
        spread == [("one".to_owned(), 2), ("two".to_owned(), 2)].into(),
        "{spread:?}"
    );
    ensure!(two.containers()?.len() == 2, "{:?}", two.containers()?);
    // A manager leads to the tasks of every node.
    for task in one.running("web", 4)? {
        let said = one.shoal(&["exec", &task, "echo", "here"])?;
        ensure!(said.trim_end() == "here", "{said}");
    }
    // On a worker the cluster is not seen, the node itself is.
    let said = two.shoal_fails(1, &["service", "ls"])?;
    ensure!(
        said.contains("is a worker") && said.contains("node promote"),
        "{said}"
    );
    // The image of a stack that it cannot deploy is not built first.
    std::fs::write(two.folder().join("Dockerfile"), "FROM busybox:1\nRUN true\n")?;
    let file = two.folder().join("compose.yaml");
    std::fs::write(&file, "services: {app: {build: ., image: app:1}}\n")?;
    let said = two.shoal_fails(1, &["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    ensure!(
        said.contains("is a worker") && !said.contains("Building"),
        "{said}"
    );
    let said = two.shoal(&["cluster", "info"])?;
    ensure!(
        said.contains("(worker)") && said.contains("198.51.100.11:2377"),
        "{said}"
    );
    let again = join(two, one, "manager")?;
    ensure!(
        again.contains("already belongs to cluster") && again.contains("as a worker"),
        "{again}"
    );
    finish(hosts)
}

#[test]
fn a_worker_that_was_restarted_finds_its_managers_again() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].create("web", &["--mode", "global"], &SLEEP)?;
    let before = hosts[0].running("web", 2)?;
    hosts[1].kill_daemon()?;
    hosts[1].start_daemon()?;
    super::wait_nodes(&hosts[0], 2)?;
    let after = hosts[0].running("web", 2)?;
    ensure!(before == after, "{before:?} became {after:?}");
    finish(hosts)
}

#[test]
fn who_may_not_join_hears_why_and_what_to_do() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let stranger = lan.host("stranger")?;
    let other = lan.host("other")?;
    other.shoal(&["cluster", "init"])?;
    let token = |host: &shoal_tests::Host| -> Result<String> {
        Ok(host
            .shoal(&["cluster", "join-token", "-q", "worker"])?
            .trim_end()
            .to_owned())
    };
    let (own, foreign) = (token(&hosts[0])?, token(&other)?);
    let (start, _) = own.rsplit_once('-').context("no token")?;
    let wrong = format!("{start}-{}", "0".repeat(25));
    let manager = "198.51.100.11";
    for (token, address, expected) in [
        ("nonsense", manager, &["--token", "copy the whole"][..]),
        (&wrong, manager, &["join token is not", "shoal cluster"]),
        (&foreign, manager, &["not of the cluster", "join-token"]),
        (&own, "198.51.100.99", &["198.51.100.99:2377", "firewall"]),
        (&own, "198.51.100.1", &["refused", "does shoald run there"]),
    ] {
        let code = if token == "nonsense" { 2 } else { 1 };
        let said = stranger.shoal_fails(code, &["cluster", "join", "--token", token, address])?;
        for part in expected {
            ensure!(said.contains(part), "{part:?} is missing: {said}");
        }
    }
    hosts[0].shoal(&["cluster", "join-token", "--rotate", "-q", "worker"])?;
    let said = stranger.shoal_fails(1, &["cluster", "join", "--token", &own, manager])?;
    ensure!(said.contains("no longer"), "a token that was replaced: {said}");
    // Containers could not reach what it reaches by this route.
    stranger.run("ip", "route add 10.129.4.0/24 dev lan")?;
    let said = format!("{:#}", join(&stranger, &hosts[0], "worker").unwrap_err());
    ensure!(
        said.contains("ingress (10.128.0.0/15) overlaps 10.129.4.0/24")
            && said.contains("--default-addr-pool"),
        "{said}"
    );
    stranger.run("ip", "route del 10.129.4.0/24")?;
    // An address counts even if no route covers it.
    stranger.run("ip", "address add 10.129.4.5/32 dev lo")?;
    let said = format!("{:#}", join(&stranger, &hosts[0], "worker").unwrap_err());
    ensure!(said.contains("(10.128.0.0/15) overlaps 10.129.4.5/32"), "{said}");
    stranger.run("ip", "address del 10.129.4.5/32 dev lo")?;
    // The unused part of the pool is no obstacle to the join below.
    stranger.run("ip", "address add 10.132.0.5/20 dev lan")?;
    ensure!(nodes(&hosts[0])?.len() == 1, "a refused machine is a node");
    let said = stranger.shoal_fails(1, &["cluster", "info"])?;
    ensure!(said.contains("in no cluster"), "{said}");
    // What was refused did not spoil it.
    join(&stranger, &hosts[0], "worker")?;
    let rows = super::wait_nodes(&hosts[0], 2)?;
    ensure!(text(&rows["stranger"], "ManagerStatus").is_empty(), "{rows:#?}");
    stranger.finish()?;
    other.finish()?;
    finish(hosts)
}

#[test]
fn of_two_namesakes_that_join_at_once_one_is_refused() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let twins = [lan.host("twin")?, lan.host("twin")?];
    let joined = std::thread::scope(|scope| {
        let joining = twins
            .each_ref()
            .map(|twin| scope.spawn(|| join(twin, &hosts[0], "worker")));
        joining.map(|thread| thread.join().unwrap())
    });
    let refused: Vec<_> = joined.into_iter().filter_map(Result::err).collect();
    ensure!(refused.len() == 1, "{refused:?}");
    ensure!(
        format!("{:#}", refused[0]).contains("host name \"twin\""),
        "{refused:?}"
    );
    super::wait_nodes(&hosts[0], 2)?;
    finish(twins.into_iter().chain(hosts).collect())
}

#[test]
fn a_name_or_an_address_that_is_taken_is_refused() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let namesake = lan.host("two")?;
    let refused = format!("{:#}", join(&namesake, &hosts[0], "worker").unwrap_err());
    ensure!(
        refused.contains("host name \"two\"") && refused.contains("node rm"),
        "{refused}"
    );
    let third = lan.host("three")?;
    let manager = "198.51.100.11";
    // A worker's address is as taken as a manager's.
    let token = hosts[0].shoal(&["cluster", "join-token", "-q", "worker"])?;
    let joining = ["cluster", "join", "--token", token.trim_end()];
    let said = third.shoal_fails(
        1,
        &[&joining[..], &["--advertise-addr", "198.51.100.12", manager]].concat(),
    )?;
    ensure!(
        said.contains("has a node with the address 198.51.100.12 already"),
        "{said}"
    );
    let token = hosts[0].shoal(&["cluster", "join-token", "-q", "manager"])?;
    let token = token.trim_end();
    let said = third.shoal_fails(
        1,
        &[
            "cluster",
            "join",
            "--token",
            token,
            "--advertise-addr",
            manager,
            manager,
        ],
    )?;
    ensure!(said.contains("198.51.100.11:2377"), "{said}");
    // Its own port is taken: it could not be a manager.
    third.net()?.listen("0.0.0.0:2377", drop)?;
    let said = third.shoal_fails(1, &["cluster", "join", "--token", token, manager])?;
    ensure!(
        said.contains("listening on 0.0.0.0:2377") && said.contains("--listen-addr"),
        "{said}"
    );
    ensure!(nodes(&hosts[0])?.len() == 2, "a refused machine is a node");
    // A worker needs none.
    join(&third, &hosts[0], "worker")?;
    namesake.finish()?;
    third.finish()?;
    finish(hosts)
}

#[test]
fn a_copy_of_a_node_does_not_start() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let mut copy = lan.host("copy")?;
    copy.kill_daemon()?;
    let (from, to) = (hosts[1].state_dir(), copy.state_dir());
    copy.run("rm", &format!("-r {}", to.display()))?;
    let status = std::process::Command::new("cp")
        .arg("-a")
        .args([from, to])
        .status()?;
    ensure!(status.success(), "cp: {status}");
    copy.spawn_daemon()?;
    until("the daemon to say why it does not start", PATIENCE, || {
        let log = copy.daemon_log();
        ensure!(
            log.contains("was copied from elsewhere") && log.contains("join anew"),
            "{log}"
        );
        Ok(())
    })?;
    // The node itself is not disturbed.
    hosts[1].kill_daemon()?;
    hosts[1].start_daemon()?;
    super::wait_nodes(&hosts[0], 2)?;
    copy.finish()?;
    finish(hosts)
}
