//! Joining a cluster, and the reasons why a join is rejected.
//!
//! A rejection names its cause and the next step, and changes nothing.

use super::{cluster, finish, join, nodes, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Lan, SLEEP, WAIT_TIMEOUT, text, until};

#[test]
fn worker_runs_its_share_of_a_service() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    one.create("web", &["--replicas", "4"], &SLEEP)?;
    let spread = spread(one, "web", 4)?;
    ensure!(
        spread == [("one".to_owned(), 2), ("two".to_owned(), 2)].into(),
        "{spread:?}"
    );
    ensure!(two.containers()?.len() == 2, "{:?}", two.containers()?);
    // A manager can exec into tasks on every node.
    for task in one.running("web", 4)? {
        let output = one.shoal(&["exec", &task, "echo", "here"])?;
        ensure!(output.trim_end() == "here", "{output}");
    }
    // A worker serves node commands but not cluster commands.
    let output = two.shoal_fails(1, &["service", "ls"])?;
    ensure!(
        output.contains("is a worker") && output.contains("node promote"),
        "{output}"
    );
    // On a worker, `stack deploy` fails before it builds the stack's image.
    std::fs::write(two.dir().join("Dockerfile"), "FROM busybox:1\nRUN true\n")?;
    let file = two.dir().join("compose.yaml");
    std::fs::write(&file, "services: {app: {build: ., image: app:1}}\n")?;
    let output = two.shoal_fails(1, &["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    ensure!(
        output.contains("is a worker") && !output.contains("Building"),
        "{output}"
    );
    let output = two.shoal(&["cluster", "info"])?;
    ensure!(
        output.contains("(worker)") && output.contains("198.51.100.11:2377"),
        "{output}"
    );
    let again = join(two, one, "manager")?;
    ensure!(
        again.contains("already belongs to cluster") && again.contains("as a worker"),
        "{again}"
    );
    finish(hosts)
}

#[test]
fn restarted_worker_reconnects() -> Result<()> {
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
fn rejected_join_reports_cause_and_next_step() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let candidate = lan.host("stranger")?;
    let other = lan.host("other")?;
    other.shoal(&["cluster", "init"])?;
    let token = |host: &shoal_tests::Host| -> Result<String> {
        Ok(host
            .shoal(&["cluster", "join-token", "-q", "worker"])?
            .trim_end()
            .to_owned())
    };
    let valid = token(&hosts[0])?;
    let foreign = token(&other)?;
    let (start, _) = valid.rsplit_once('-').context("no token")?;
    let wrong = format!("{start}-{}", "0".repeat(25));
    let manager = "198.51.100.11";
    for (token, address, expected) in [
        ("nonsense", manager, &["--token", "copy the whole"][..]),
        (&wrong, manager, &["join token is not", "shoal cluster"]),
        (
            &foreign,
            manager,
            &["belongs to a different cluster", "join-token"],
        ),
        (&valid, "198.51.100.99", &["198.51.100.99:2377", "firewall"]),
        (&valid, "198.51.100.1", &["refused", "shoald runs there"]),
    ] {
        let code = if token == "nonsense" { 2 } else { 1 };
        let output = candidate.shoal_fails(code, &["cluster", "join", "--token", token, address])?;
        for part in expected {
            ensure!(output.contains(part), "{part:?} is missing: {output}");
        }
    }
    hosts[0].shoal(&["cluster", "join-token", "--rotate", "-q", "worker"])?;
    let output = candidate.shoal_fails(1, &["cluster", "join", "--token", &valid, manager])?;
    ensure!(output.contains("no longer"), "a rotated token: {output}");
    // The join is rejected if a route on the host overlaps a cluster subnet, because containers could not use
    // that route.
    candidate.run("ip", "route add 10.129.4.0/24 dev lan")?;
    let output = format!("{:#}", join(&candidate, &hosts[0], "worker").unwrap_err());
    ensure!(
        output.contains("ingress (10.128.0.0/15) overlaps 10.129.4.0/24")
            && output.contains("--default-addr-pool"),
        "{output}"
    );
    candidate.run("ip", "route del 10.129.4.0/24")?;
    // An address conflicts even if no route covers it.
    candidate.run("ip", "address add 10.129.4.5/32 dev lo")?;
    let output = format!("{:#}", join(&candidate, &hosts[0], "worker").unwrap_err());
    ensure!(
        output.contains("(10.128.0.0/15) overlaps 10.129.4.5/32"),
        "{output}"
    );
    candidate.run("ip", "address del 10.129.4.5/32 dev lo")?;
    // An overlap with an unused part of the pool does not block the join below.
    candidate.run("ip", "address add 10.132.0.5/20 dev lan")?;
    ensure!(nodes(&hosts[0])?.len() == 1, "a rejected machine became a node");
    let output = candidate.shoal_fails(1, &["cluster", "info"])?;
    ensure!(output.contains("in no cluster"), "{output}");
    // The failed attempts left no state behind.
    join(&candidate, &hosts[0], "worker")?;
    let rows = super::wait_nodes(&hosts[0], 2)?;
    ensure!(text(&rows["stranger"], "ManagerStatus").is_empty(), "{rows:#?}");
    candidate.finish()?;
    other.finish()?;
    finish(hosts)
}

#[test]
fn concurrent_joins_with_same_hostname_admit_one() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let twins = [lan.host("twin")?, lan.host("twin")?];
    let joined = std::thread::scope(|scope| {
        let joining = twins
            .each_ref()
            .map(|twin| scope.spawn(|| join(twin, &hosts[0], "worker")));
        joining.map(|thread| thread.join().unwrap())
    });
    let rejected: Vec<_> = joined.into_iter().filter_map(Result::err).collect();
    ensure!(rejected.len() == 1, "{rejected:?}");
    ensure!(
        format!("{:#}", rejected[0]).contains("host name \"twin\""),
        "{rejected:?}"
    );
    super::wait_nodes(&hosts[0], 2)?;
    finish(twins.into_iter().chain(hosts).collect())
}

#[test]
fn duplicate_hostname_or_address_is_rejected() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let duplicate = lan.host("two")?;
    let rejected = format!("{:#}", join(&duplicate, &hosts[0], "worker").unwrap_err());
    ensure!(
        rejected.contains("host name \"two\"") && rejected.contains("node rm"),
        "{rejected}"
    );
    let third = lan.host("three")?;
    let manager = "198.51.100.11";
    // The address of an existing node is rejected, whether that node is a worker or a manager.
    let token = hosts[0].shoal(&["cluster", "join-token", "-q", "worker"])?;
    let joining = ["cluster", "join", "--token", token.trim_end()];
    let output = third.shoal_fails(
        1,
        &[&joining[..], &["--advertise-addr", "198.51.100.12", manager]].concat(),
    )?;
    ensure!(
        output.contains("has a node with the address 198.51.100.12 already"),
        "{output}"
    );
    let token = hosts[0].shoal(&["cluster", "join-token", "-q", "manager"])?;
    let token = token.trim_end();
    let output = third.shoal_fails(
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
    ensure!(output.contains("198.51.100.11:2377"), "{output}");
    // A host whose port 2377 is in use cannot join as a manager.
    third.net()?.listen("0.0.0.0:2377", drop)?;
    let output = third.shoal_fails(1, &["cluster", "join", "--token", token, manager])?;
    ensure!(
        output.contains("listening on 0.0.0.0:2377") && output.contains("--listen-addr"),
        "{output}"
    );
    ensure!(nodes(&hosts[0])?.len() == 2, "a rejected machine became a node");
    // A worker does not need the port.
    join(&third, &hosts[0], "worker")?;
    duplicate.finish()?;
    third.finish()?;
    finish(hosts)
}

#[test]
fn cloned_state_directory_does_not_start() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let mut copy = lan.host("copy")?;
    copy.kill_daemon()?;
    let from = hosts[1].state_dir();
    let to = copy.state_dir();
    copy.run("rm", &format!("-r {}", to.display()))?;
    let status = std::process::Command::new("cp")
        .arg("-a")
        .args([from, to])
        .status()?;
    ensure!(status.success(), "cp: {status}");
    copy.spawn_daemon()?;
    until("the daemon to log why it does not start", WAIT_TIMEOUT, || {
        let log = copy.daemon_log();
        ensure!(
            log.contains("was copied from elsewhere") && log.contains("join again"),
            "{log}"
        );
        Ok(())
    })?;
    // The original node is unaffected.
    hosts[1].kill_daemon()?;
    hosts[1].start_daemon()?;
    super::wait_nodes(&hosts[0], 2)?;
    copy.finish()?;
    finish(hosts)
}
