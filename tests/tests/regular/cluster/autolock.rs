//! Autolock: a restarted manager waits for the unlock key, and its state directory is useless without it.

use super::{finish, join, managers::wait_manager, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, dist, until};
use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
};

#[test]
fn autolock_and_key_rotation() -> Result<()> {
    let lan = Lan::new()?;
    let mut one = lan.host("one")?;
    let mut two = lan.host("two")?;
    let mut three = lan.host("three")?;
    let old = extract_key(&one.shoal(&["cluster", "init", "--autolock"])?)?;
    ensure!(is_sealed(&one)?);
    join(&two, &one, "manager")?;
    join(&three, &one, "worker")?;
    ensure!(is_sealed(&two)? && !is_sealed(&three)?);
    one.shoal(&["node", "promote", "three"])?;
    wait_manager(&one, "three", &["Reachable"])?;
    ensure!(is_sealed(&three)?);
    two.load_busybox()?;
    one.create("web", &["--constraint", "node.hostname==two"], &SLEEP)?;
    let pid = two.task_pid(&one.running("web", 1)?[0])?;

    restart_locked(&mut two)?;
    let sealed = key_file(&two)?;
    let new = extract_key(&one.shoal(&["cluster", "unlock-key", "--rotate"])?)?;
    ensure!(new != old);
    expect_locked(&two, &new)?;
    ensure!(key_file(&two)? == sealed);
    two.run("test", &format!("-d /proc/{pid}"))?;
    // `two` was locked during the rotation, so it unlocks with the old key and then adopts the new one.
    unlock(&two, &old)?;
    until("the key file to be resealed", WAIT_TIMEOUT, || {
        ensure!(key_file(&two)? != sealed);
        Ok(())
    })?;
    restart_locked(&mut two)?;
    ensure!(unlock(&two, &old).is_err());
    // Replace the worker's directory with a file, so that unlocking starts the manager but fails to start the
    // worker. The manager must release its port and Raft log, or the next unlock would fail too.
    let worker = two.external_path(&two.state_dir().join("worker"));
    let aside = worker.with_extension("aside");
    fs::rename(&worker, &aside)?;
    fs::write(&worker, "")?;
    expect_error(unlock(&two, &new), "worker")?;
    fs::remove_file(&worker)?;
    fs::rename(&aside, &worker)?;
    unlock(&two, &new)?;
    wait_nodes(&one, 3)?;

    one.shoal(&["node", "demote", "three"])?;
    wait_sealed(&three, false)?;
    ensure!(
        !three
            .external_path(&three.state_dir().join("raft.retired"))
            .exists()
    );
    ensure!(fs::read_dir(three.external_path(&three.state_dir().join("raft")))?.count() == 0);
    three.restart_daemon()?;

    // Lock `two`, which costs the cluster its quorum. `one` has to recover it below.
    restart_locked(&mut two)?;
    let message = two.shoal_fails(1, &["cluster", "leave"])?;
    ensure!(
        message.contains("locked") && message.contains("--force"),
        "{message}"
    );
    two.shoal(&["cluster", "leave", "--force"])?;
    ensure!(two.containers()?.is_empty());
    restart_locked(&mut one)?;
    unlock(&one, &new)?;
    one.shoal(&["cluster", "recover", "--force"])?;
    ensure!(one.shoal(&["cluster", "unlock-key", "-q"])?.trim() == new && is_sealed(&one)?);

    let mut shown = one.shoal(&["cluster", "info", "--format", "json"])?;
    shown.extend([&one, &two, &three].map(Host::daemon_log));
    ensure!(!shown.contains(&old) && !shown.contains(&new), "{shown}");
    one.shoal(&["cluster", "update", "--autolock=false"])?;
    wait_sealed(&one, false)?;
    one.restart_daemon()?;
    let message = one.shoal_fails(1, &["cluster", "unlock-key", "--rotate"])?;
    ensure!(message.contains("autolock is off"), "{message}");
    ensure!(extract_key(&one.shoal(&["cluster", "update", "--autolock"])?)? != new);
    wait_sealed(&one, true)?;
    finish(vec![one, two, three])
}

#[test]
fn docker_cli_locks_and_unlocks() -> Result<()> {
    let lan = Lan::new()?;
    let mut host = lan.host("one")?;
    let state = |host: &Host| docker(host, "info --format {{.Swarm.LocalNodeState}}", "");
    until("Docker's API to respond", WAIT_TIMEOUT, || {
        ensure!(state(&host)?.trim() == "inactive");
        Ok(())
    })?;
    let old = extract_key(&docker(&host, "swarm init --autolock", "")?)?;
    let sealed = key_file(&host)?;
    let new = extract_key(&docker(&host, "swarm unlock-key --rotate", "")?)?;
    until("the key file to be resealed", WAIT_TIMEOUT, || {
        ensure!(key_file(&host)? != sealed);
        Ok(())
    })?;
    restart_locked(&mut host)?;
    ensure!(state(&host)?.trim() == "locked");
    expect_error(docker(&host, "service ls", ""), "needs to be unlocked")?;
    expect_error(docker(&host, "swarm unlock", &old), "unlock key is wrong")?;
    docker(&host, "swarm unlock", &new)?;
    ensure!(state(&host)?.trim() == "active");
    docker(&host, "swarm update --autolock=false", "")?;
    wait_sealed(&host, false)?;
    host.finish()
}

/// Asserts that commands report the lock, and that malformed and wrong keys get distinct errors.
fn expect_locked(host: &Host, wrong_key: &str) -> Result<()> {
    for args in [
        &["service", "ls"][..],
        &["ps"],
        &["cluster", "recover", "--force"],
    ] {
        let message = host.shoal_fails(1, args)?;
        ensure!(
            message.contains("is locked") && message.contains("shoal cluster unlock"),
            "{message}"
        );
    }
    expect_error(unlock(host, "hunter2"), "unlock key is malformed")?;
    expect_error(unlock(host, wrong_key), "unlock key is wrong")
}

fn expect_error(outcome: Result<String>, expected: &str) -> Result<()> {
    let message = outcome.err().context("expected an error")?.to_string();
    ensure!(
        message.contains(expected),
        "expected {expected:?}, found {message}"
    );
    Ok(())
}

fn restart_locked(host: &mut Host) -> Result<()> {
    host.kill_daemon()?;
    host.spawn_daemon()?;
    until("the daemon to report that it is locked", WAIT_TIMEOUT, || {
        let message = host.shoal(&["cluster", "info"])?;
        ensure!(message.contains("is locked"), "{message}");
        Ok(())
    })
    .with_context(|| host.daemon_log())
}

pub(super) fn unlock(host: &Host, key: &str) -> Result<String> {
    run(host.shoal_command(&["cluster", "unlock"]), key)
}

fn docker(host: &Host, args: &str, input: &str) -> Result<String> {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":");
    path.push(dist().join("../clients/docker/usr/bin"));
    let socket = host.run_dir().join("docker.sock");
    let mut command = host.command("docker");
    command
        .args(args.split(' '))
        .env("PATH", path)
        .env("DOCKER_HOST", format!("unix://{}", socket.display()))
        .env("DOCKER_CONFIG", host.dir().join("docker"));
    run(command, input)
}

/// Runs the command with one line on stdin. Returns its stdout, or its stderr as the error.
fn run(mut command: Command, line: &str) -> Result<String> {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = piped.stderr(Stdio::piped()).spawn()?;
    // The write fails if the command does not read its stdin.
    drop(writeln!(child.stdin.take().context("no input")?, "{line}"));
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn extract_key(message: &str) -> Result<String> {
    let key = message
        .split_whitespace()
        .find(|word| word.starts_with("SHOALKEY-1-"));
    Ok(key.with_context(|| message.to_owned())?.to_owned())
}

fn key_file(host: &Host) -> Result<String> {
    Ok(fs::read_to_string(
        host.external_path(&host.state_dir().join("node/key.pem")),
    )?)
}

fn is_sealed(host: &Host) -> Result<bool> {
    Ok(!key_file(host)?.contains("PRIVATE KEY"))
}

fn wait_sealed(host: &Host, sealed: bool) -> Result<()> {
    until(
        &format!("the key file of {} to change", host.name()),
        WAIT_TIMEOUT,
        || {
            ensure!(is_sealed(host)? == sealed);
            Ok(())
        },
    )
    .with_context(|| host.daemon_log())
}
