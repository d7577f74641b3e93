//! Cleanup when a client goes away: for `run --rm`, and for a cluster in the foreground.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, SLEEP, WAIT_TIMEOUT, dist, install, script, until};
use std::{
    fs,
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

fn services(host: &Host) -> Result<Vec<String>> {
    let listed = host.shoal(&["service", "ls", "--format", "{{.Name}}"])?;
    Ok(listed.lines().map(str::to_owned).collect())
}

fn wait_for_services(host: &Host, expect: &[&str]) -> Result<()> {
    until(&format!("the services to be {expect:?}"), WAIT_TIMEOUT, || {
        let listed = services(host)?;
        ensure!(listed == expect, "{listed:?}");
        Ok(())
    })
}

const RUN: [&str; 4] = ["run", "--rm", "--network", "none"];

/// Starts `run` with this name and returns once the program has printed its first line.
fn start_run(host: &Host, name: &str) -> Result<(Child, BufReader<ChildStdout>)> {
    let mut command = host.shoal_command(&RUN);
    command.args([
        "--name",
        name,
        "busybox:1",
        "sh",
        "-c",
        "echo up; exec sleep 100000",
    ]);
    let mut client = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut line = String::new();
    let mut reader = BufReader::new(client.stdout.take().context("no output")?);
    reader.read_line(&mut line)?;
    ensure!(line == "up\n", "{line:?}");
    Ok((client, reader))
}

#[test]
fn sighup_ends_waiting_run_unless_ignored() -> Result<()> {
    let host = Host::with_busybox("hangup")?;
    // With SIGHUP ignored, as under `nohup`, the client keeps waiting.
    for (setting, code) in [("--default-signal=HUP", 129), ("--ignore-signal=HUP", 143)] {
        let mut command = host.command("env");
        command.arg(setting).arg(dist().join("dev/shoal")).args(RUN);
        command.args([
            "--name",
            "waits",
            "--constraint",
            "node.labels.room==yes",
            "busybox:1",
        ]);
        command.args(SLEEP).stdin(Stdio::null());
        let mut client = command.stderr(Stdio::piped()).spawn()?;
        // Wait for the client's first line. Its signal handlers are installed by then.
        let mut line = String::new();
        let mut reader = BufReader::new(client.stderr.take().context("no standard error")?);
        reader.read_line(&mut line)?;
        ensure!(line.starts_with("Waiting: "), "{line:?}");
        let pid = client.id().to_string();
        host.signal("-HUP", &pid)?;
        if code == 143 {
            host.signal("-TERM", &pid)?;
        }
        let ended = client.wait()?;
        ensure!(ended.code() == Some(code), "{setting}: {ended:?}");
        wait_for_services(&host, &[])?;
    }
    host.finish()
}

#[test]
fn managers_remove_container_of_killed_client() -> Result<()> {
    let host = Host::with_busybox("killed")?;
    let (mut client, reader) = start_run(&host, "box")?;
    let labelled = ["service", "inspect", "--format", "{{.Spec.Labels}}", "box"];
    until("the managers to know", WAIT_TIMEOUT, || {
        let labels = host.shoal(&labelled)?;
        ensure!(labels.contains("shoal.remove-at-end"), "{labels}");
        Ok(())
    })?;
    client.kill()?;
    client.wait()?;
    drop(reader);
    let task = host.wait_running("box", 1)?;
    let pid = host.task_pid(&shoal_tests::text(&task[0], "ID"))?;
    host.signal("-KILL", &pid)?;
    wait_for_services(&host, &[])?;
    host.finish()
}

#[test]
fn broken_session_reports_leftover_container() -> Result<()> {
    let mut host = Host::with_busybox("broken")?;
    let (client, reader) = start_run(&host, "box")?;
    host.kill_daemon()?;
    let output = client.wait_with_output()?;
    drop(reader);
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1), "{output:?}");
    for part in ["broke", "box was not removed", "`shoal rm --force box`"] {
        ensure!(printed.contains(part), "{part:?} is not in {printed}");
    }
    host.start_daemon()?;
    host.wait_running("box", 1)?;
    host.finish()
}

/// Returns a foreground `dev up` command for the binaries in `programs`, with SIGHUP reset to its default.
fn up_in_foreground(host: &Host, programs: &Path) -> Command {
    let mut command = host.command("env");
    command
        .arg("--default-signal=HUP")
        .arg(programs.join("shoal"))
        .args(["dev", "up"])
        .env_remove("SHOAL_HOST")
        .env("SHOAL_STATE_DIR", host.state_dir())
        .env("SHOAL_RUN_DIR", host.run_dir())
        .stdin(Stdio::null())
        .stderr(Stdio::piped());
    command
}

#[test]
fn interrupted_dev_up_stops_its_daemon() -> Result<()> {
    let host = Host::new("unborn", HostOptions::default())?;
    // A fake daemon that never becomes ready and logs its arguments.
    let programs = host.dir().join("programs");
    fs::create_dir(&programs)?;
    install(&dist().join("dev/shoal"), &programs.join("shoal"))?;
    let calls = host.dir().join("asked");
    let daemon = programs.join("shoald");
    let text = format!(
        "#!/bin/sh\necho \"$$ $1 $2\" >> {}\n[ \"$2\" = down ] && exit\ntrap 'kill $!; exit' TERM\nsleep 1000 &\nwait\n",
        calls.display()
    );
    script(&text, &daemon)?;
    fs::create_dir_all(host.external_path(&host.run_dir()))?;
    let mut up = up_in_foreground(&host, &programs).spawn()?;
    let first = until("the daemon to be started", WAIT_TIMEOUT, || {
        let calls = fs::read_to_string(&calls)?;
        let line = calls.lines().next().context("the daemon was not called")?;
        Ok(line.to_owned())
    })?;
    let (pid, args) = first.split_once(' ').context("no process")?;
    ensure!(args == "--dev --state-dir", "{first}");
    host.signal("-INT", &up.id().to_string())?;
    let ended = up.wait()?;
    ensure!(ended.code() == Some(130), "{ended:?}");
    ensure!(!Path::new("/proc").join(pid).exists(), "{pid} is still there");
    let calls = fs::read_to_string(&calls)?;
    ensure!(calls.trim_end().ends_with(" down"), "{calls}");
    host.finish_bare()
}

#[test]
fn foreground_cluster_stops_on_signal() -> Result<()> {
    let host = Host::new("foreground", HostOptions::default())?;
    for signal in ["-HUP", "-TERM", "-INT"] {
        let mut up = up_in_foreground(&host, &dist().join("dev")).spawn()?;
        let mut reader = BufReader::new(up.stderr.take().context("no standard error")?);
        let mut printed = String::new();
        while !printed.contains("Press Ctrl-C to stop") {
            ensure!(reader.read_line(&mut printed)? > 0, "{printed}");
        }
        host.signal(signal, &up.id().to_string())?;
        reader.read_to_string(&mut printed)?;
        let ended = up.wait()?;
        ensure!(ended.success(), "{signal}: {ended:?} {printed}");
        ensure!(printed.contains("The cluster is down"), "{signal}: {printed}");
        ensure!(
            !host.external_path(&host.run_dir()).join("shoal.sock").exists(),
            "{signal}"
        );
    }
    host.finish_bare()
}
