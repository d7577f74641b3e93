//! Autolock: a restarted manager waits for the unlock key, and its state directory is of no use without it.

use super::{finish, join, managers::wait_manager, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, PATIENCE, SLEEP, dist, until};
use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
};

#[test]
fn managers_lock_and_follow_the_unlock_key() -> Result<()> {
    let lan = Lan::new()?;
    let (mut one, mut two, mut three) = (lan.host("one")?, lan.host("two")?, lan.host("three")?);
    let old = key_in(&one.shoal(&["cluster", "init", "--autolock"])?)?;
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
    let new = key_in(&one.shoal(&["cluster", "unlock-key", "--rotate"])?)?;
    ensure!(new != old);
    refuses_everything(&two, &new)?;
    ensure!(key_file(&two)? == sealed);
    two.run("test", &format!("-d /proc/{pid}"))?;
    // It was down during the rotation: it opens with the old key, and then takes the new one.
    unlock(&two, &old)?;
    until("the key file to be sealed anew", PATIENCE, || {
        ensure!(key_file(&two)? != sealed);
        Ok(())
    })?;
    restart_locked(&mut two)?;
    ensure!(unlock(&two, &old).is_err());
    // The manager starts and the worker does not: the next attempt must find the manager's port and log free.
    let worker = two.outside(&two.state_dir().join("worker"));
    let aside = worker.with_extension("aside");
    fs::rename(&worker, &aside)?;
    fs::write(&worker, "")?;
    expect_refusal(unlock(&two, &new), "worker")?;
    fs::remove_file(&worker)?;
    fs::rename(&aside, &worker)?;
    unlock(&two, &new)?;
    wait_nodes(&one, 3)?;

    one.shoal(&["node", "demote", "three"])?;
    wait_sealed(&three, false)?;
    ensure!(!three.outside(&three.state_dir().join("raft.retired")).exists());
    ensure!(fs::read_dir(three.outside(&three.state_dir().join("raft")))?.count() == 0);
    three.restart_daemon()?;

    // Without `two` there is no majority.
    restart_locked(&mut two)?;
    let said = two.shoal_fails(1, &["cluster", "leave"])?;
    ensure!(said.contains("locked") && said.contains("--force"), "{said}");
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
    let said = one.shoal_fails(1, &["cluster", "unlock-key", "--rotate"])?;
    ensure!(said.contains("autolock is off"), "{said}");
    ensure!(key_in(&one.shoal(&["cluster", "update", "--autolock"])?)? != new);
    wait_sealed(&one, true)?;
    finish(vec![one, two, three])
}

#[test]
fn dockers_client_locks_and_unlocks() -> Result<()> {
    let lan = Lan::new()?;
    let mut host = lan.host("one")?;
    let state = |host: &Host| docker(host, "info --format {{.Swarm.LocalNodeState}}", "");
    until("Docker's API to answer", PATIENCE, || {
        ensure!(state(&host)?.trim() == "inactive");
        Ok(())
    })?;
    let old = key_in(&docker(&host, "swarm init --autolock", "")?)?;
    let sealed = key_file(&host)?;
    let new = key_in(&docker(&host, "swarm unlock-key --rotate", "")?)?;
    until("the key file to be sealed anew", PATIENCE, || {
        ensure!(key_file(&host)? != sealed);
        Ok(())
    })?;
    restart_locked(&mut host)?;
    ensure!(state(&host)?.trim() == "locked");
    expect_refusal(docker(&host, "service ls", ""), "is locked")?;
    expect_refusal(docker(&host, "swarm unlock", &old), "unlock key is wrong")?;
    docker(&host, "swarm unlock", &new)?;
    ensure!(state(&host)?.trim() == "active");
    docker(&host, "swarm update --autolock=false", "")?;
    wait_sealed(&host, false)?;
    host.finish()
}

/// Commands say that the node is locked, and bad keys are refused for what they are.
fn refuses_everything(host: &Host, wrong_key: &str) -> Result<()> {
    for words in [
        &["service", "ls"][..],
        &["ps"],
        &["cluster", "recover", "--force"],
    ] {
        let said = host.shoal_fails(1, words)?;
        ensure!(
            said.contains("is locked") && said.contains("shoal cluster unlock"),
            "{said}"
        );
    }
    expect_refusal(unlock(host, "hunter2"), "unlock key is malformed")?;
    expect_refusal(unlock(host, wrong_key), "unlock key is wrong")
}

fn expect_refusal(outcome: Result<String>, expected: &str) -> Result<()> {
    let said = outcome.err().context("it was not refused")?.to_string();
    ensure!(said.contains(expected), "expected {expected:?}, found {said}");
    Ok(())
}

fn restart_locked(host: &mut Host) -> Result<()> {
    host.kill_daemon()?;
    host.spawn_daemon()?;
    until("the daemon to say that it is locked", PATIENCE, || {
        let said = host.shoal(&["cluster", "info"])?;
        ensure!(said.contains("is locked"), "{said}");
        Ok(())
    })
    .with_context(|| host.daemon_log())
}

fn unlock(host: &Host, key: &str) -> Result<String> {
    run(host.shoal_command(&["cluster", "unlock"]), key)
}

fn docker(host: &Host, words: &str, input: &str) -> Result<String> {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":");
    path.push(dist().join("../clients/docker/usr/bin"));
    let socket = host.run_dir().join("docker.sock");
    let mut command = host.command("docker");
    command
        .args(words.split(' '))
        .env("PATH", path)
        .env("DOCKER_HOST", format!("unix://{}", socket.display()))
        .env("DOCKER_CONFIG", host.folder().join("docker"));
    run(command, input)
}

/// Gives the command one line of input. Returns its output, or its error output as the error.
fn run(mut command: Command, line: &str) -> Result<String> {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = piped.stderr(Stdio::piped()).spawn()?;
    // A command that reads nothing closes its end.
    drop(writeln!(child.stdin.take().context("no input")?, "{line}"));
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn key_in(said: &str) -> Result<String> {
    let key = said
        .split_whitespace()
        .find(|word| word.starts_with("SHOALKEY-1-"));
    Ok(key.with_context(|| said.to_owned())?.to_owned())
}

fn key_file(host: &Host) -> Result<String> {
    Ok(fs::read_to_string(
        host.outside(&host.state_dir().join("node/key.pem")),
    )?)
}

fn is_sealed(host: &Host) -> Result<bool> {
    Ok(!key_file(host)?.contains("PRIVATE KEY"))
}

fn wait_sealed(host: &Host, sealed: bool) -> Result<()> {
    until(
        &format!("the key file of {} to change", host.name()),
        PATIENCE,
        || {
            ensure!(is_sealed(host)? == sealed);
            Ok(())
        },
    )
    .with_context(|| host.daemon_log())
}
