//! Following logs while the cluster's daemons restart.
//!
//! The task numbers its lines, so that a lost or repeated line is detected.

use super::*;
use shoal_tests::Lan;
use std::{fs, process::Stdio};

const COUNTER: &str = "n=0; while :; do n=$((n+1)); echo $n; sleep 0.05; done";

#[test]
fn followed_logs_resume_after_restarts_of_the_worker_and_the_manager() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].create(
        "counter",
        &["--constraint", "node.hostname==two"],
        &["sh", "-c", COUNTER],
    )?;
    let path = hosts[0].dir().join("followed");
    let mut follower = hosts[0]
        .shoal_command(&["service", "logs", "--raw", "-f", "-n0", "counter"])
        .stdout(fs::File::create(&path)?)
        .stderr(Stdio::null())
        .spawn()?;
    let numbers = || -> Result<Vec<u64>> {
        let text = fs::read_to_string(&path)?;
        let complete = text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'));
        complete.map(|line| Ok(line.parse()?)).collect()
    };
    let wait_for_more = || {
        let before = numbers()?.len();
        until("further lines", WAIT_TIMEOUT, || {
            ensure!(numbers()?.len() > before + 5, "only {before} lines");
            Ok(())
        })
    };
    wait_for_more()?;
    hosts[1].restart_daemon()?;
    wait_for_more()?;
    hosts[0].restart_daemon()?;
    wait_for_more()?;
    let numbers = numbers()?;
    ensure!(numbers[0] > 1, "the tail was ignored");
    ensure!(
        numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]),
        "{numbers:?}"
    );
    hosts[0].shoal(&["service", "rm", "counter"])?;
    until("the follower to exit", WAIT_TIMEOUT, || {
        ensure!(follower.try_wait()?.is_some_and(|status| status.success()));
        Ok(())
    })?;
    finish(hosts)
}

#[test]
fn logs_of_scaled_down_replicas_stay_readable() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let flags = ["--replicas", "2", "--env", "SLOT={{.Task.Slot}}", "--init"];
    hosts[0].create(
        "greeter",
        &flags,
        &["sh", "-c", "echo replica $SLOT; exec sleep 600"],
    )?;
    let check = || {
        let logs = hosts[0].shoal(&["service", "logs", "--raw", "greeter"])?;
        ensure!(logs.contains("replica 1") && logs.contains("replica 2"), "{logs}");
        Ok(())
    };
    until("both replicas to write", WAIT_TIMEOUT, check)?;
    hosts[0].shoal(&["service", "scale", "greeter=0"])?;
    until("the tasks to be deleted", WAIT_TIMEOUT, || {
        ensure!(
            hosts[0]
                .shoal(&["service", "ps", "-q", "greeter"])?
                .trim()
                .is_empty()
        );
        Ok(())
    })?;
    check()?;
    finish(hosts)
}
