//! WireGuard key rotation: daily, and on demand while the manager is stalled.
//!
//! That connections survive a rotation is tested in `tests/tests/cluster/encrypted.rs`.

use super::{deploy, wait_all_reachable};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, finish, text, until};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{Read, Write},
    process::{Child, Command, Stdio},
    time::{Duration, SystemTime},
};

#[test]
fn day_old_key_is_rotated() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let tasks = deploy(&hosts, "web", &[], &[])?;
    let key = |manager: &Host| -> Result<String> {
        let node = manager.inspect("node", "two")?;
        Ok(text(&node["Description"]["Encryption"], "PublicKey"))
    };
    let old = key(&hosts[0])?;
    let file = File::open(hosts[1].external_path(&hosts[1].state_dir().join("worker/wireguard.key")))?;
    file.set_modified(SystemTime::now() - Duration::from_secs(24 * 3600))?;
    // Restart the daemon so that it checks the key's age now. A running one checks only every ten seconds.
    hosts[1].restart_daemon()?;
    until("a new key", WAIT_TIMEOUT, || {
        ensure!(key(&hosts[0])? != old);
        Ok(())
    })?;
    wait_all_reachable(&tasks, "web")?;
    finish(hosts)
}

#[test]
fn commands_survive_a_manager_that_stalls() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let manager = &hosts[0];
    let worker = &hosts[1];
    manager.create_web("web", &["--constraint", "node.hostname==two"])?;
    let context = worker.dir().join("context.toml");
    fs::write(&context, manager.shoal(&["cluster", "client-cert"])?)?;
    let remote = |args: &[&str]| {
        let mut command = worker.shoal_command(args);
        command.env("XDG_CONFIG_HOME", worker.dir());
        command
    };
    expect_success(spawn(remote(&[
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
    let next_key = worker.external_path(&worker.state_dir().join("worker/wireguard.next"));
    until("the next key", WAIT_TIMEOUT, || Ok(fs::metadata(&next_key)?))?;

    let before = connections(worker)?;
    let pid = manager.daemon_pid()?.to_string();
    manager.signal("-STOP", &pid)?;
    let stalled = until("the worker to abandon its session", WAIT_TIMEOUT, || {
        ensure!(!connections(worker)?.is_subset(&before));
        spawn(manager.shoal_command(&["exec", "web.1", "true"]))
    });
    manager.signal("-CONT", &pid)?;

    expect_success(rotation).context("rotate-keys")?;
    expect_success(stalled?).context("a command started during the stall")?;
    cats.iter_mut().try_for_each(echo)?;
    cats.into_iter().try_for_each(expect_success)?;
    finish(hosts)
}

/// Returns the local addresses of the host's connections to managers.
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

fn expect_success(command: Child) -> Result<()> {
    let output = command.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
