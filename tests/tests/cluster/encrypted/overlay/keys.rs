//! Keys of nodes: the daily change, and a change on demand while the manager stalls.
//!
//! That connections survive a change is tested in `tests/tests/cluster/encrypted.rs`.

use super::{all_meet, deploy};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, PATIENCE, cluster, finish, text, until};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{Read, Write},
    process::{Child, Command, Stdio},
    time::{Duration, SystemTime},
};

#[test]
fn a_key_that_is_a_day_old_is_replaced() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let tasks = deploy(&hosts, "web", &[], &[])?;
    let key = |manager: &Host| -> Result<String> {
        let node = manager.inspect("node", "two")?;
        Ok(text(&node["Description"]["Encryption"], "PublicKey"))
    };
    let old = key(&hosts[0])?;
    let file = File::open(hosts[1].outside(&hosts[1].state_dir().join("worker/wireguard.key")))?;
    file.set_modified(SystemTime::now() - Duration::from_secs(24 * 3600))?;
    // A running daemon looks only every ten seconds.
    hosts[1].restart_daemon()?;
    until("a new key", PATIENCE, || {
        ensure!(key(&hosts[0])? != old);
        Ok(())
    })?;
    all_meet(&tasks, "web")?;
    finish(hosts)
}

#[test]
fn commands_survive_a_manager_that_stalls() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let (manager, worker) = (&hosts[0], &hosts[1]);
    manager.create_web("web", &["--constraint", "node.hostname==two"])?;
    let context = worker.folder().join("context.toml");
    fs::write(&context, manager.shoal(&["cluster", "client-cert"])?)?;
    let remote = |words: &[&str]| {
        let mut command = worker.shoal_command(words);
        command.env("XDG_CONFIG_HOME", worker.folder());
        command
    };
    succeeds(spawn(remote(&[
        "context",
        "import",
        "far",
        &context.display().to_string(),
    ]))?)?;
    let mut cats = [
        spawn(manager.shoal_command(&["exec", "-i", "web.1", "cat"]))?,
        spawn(remote(&["--context", "far", "exec", "-i", "web.1", "cat"]))?,
    ];
    cats.iter_mut().try_for_each(echo)?;
    let rotation = spawn(manager.shoal_command(&["cluster", "rotate-keys", "two"]))?;
    let next_key = worker.outside(&worker.state_dir().join("worker/wireguard.next"));
    until("the next key", PATIENCE, || Ok(fs::metadata(&next_key)?))?;

    let (before, pid) = (connections(worker)?, manager.daemon_pid()?.to_string());
    manager.signal("-STOP", &pid)?;
    let stalled = until("the worker to give up its session", PATIENCE, || {
        ensure!(!connections(worker)?.is_subset(&before));
        spawn(manager.shoal_command(&["exec", "web.1", "true"]))
    });
    manager.signal("-CONT", &pid)?;

    succeeds(rotation).context("rotate-keys")?;
    succeeds(stalled?).context("a command that began during the stall")?;
    cats.iter_mut().try_for_each(echo)?;
    cats.into_iter().try_for_each(succeeds)?;
    finish(hosts)
}

/// The local ends of the host's connections to managers.
fn connections(host: &Host) -> Result<BTreeSet<String>> {
    let listed = host.run("ss", "-Htn state established dport = :2377")?;
    let ends = listed.lines().filter_map(|line| line.split_whitespace().nth(2));
    Ok(ends.map(str::to_owned).collect())
}

fn spawn(mut command: Command) -> Result<Child> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    Ok(command.stderr(Stdio::piped()).spawn()?)
}

fn echo(cat: &mut Child) -> Result<()> {
    cat.stdin.as_mut().context("no input")?.write_all(b"hello\n")?;
    let mut line = [0; 6];
    let output = cat.stdout.as_mut().context("no output")?;
    output.read_exact(&mut line).context("exec has ended")?;
    ensure!(&line == b"hello\n");
    Ok(())
}

fn succeeds(command: Child) -> Result<()> {
    let output = command.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
