//! Degraded machines: a full disk, a missing cgroup controller, an unprivileged user.

use anyhow::{Result, bail, ensure};
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, dist, hello_image, install, until};
use std::{fs, os::unix::fs::PermissionsExt};

#[test]
fn full_disk_serves_reads_rejects_writes_and_recovers() -> Result<()> {
    let mut host = Host::new(
        "full",
        HostOptions {
            disk: Some("96m"),
            ..HostOptions::default()
        },
    )?;
    host.start_daemon()?;
    host.shoal(&[
        "image",
        "load",
        "--input",
        &hello_image(&dist())?.display().to_string(),
    ])?;
    let create = |name: &str| {
        host.shoal_output(&[
            "service",
            "create",
            "-q",
            "-d",
            "--name",
            name,
            "--network",
            "none",
            "--stop-signal",
            "KILL",
            "hello:1",
            "stamp",
        ])
    };
    ensure!(create("before")?.status.success(), "{}", host.daemon_log());
    host.wait_running("before", 1)?;

    host.fill_disk()?;
    let mut acknowledged = vec!["before".to_owned()];
    // The store may have free space in allocated pages, so some writes can succeed. Those must be durable.
    let error = until("a write to be rejected", WAIT_TIMEOUT, || {
        let name = format!("full{}", acknowledged.len());
        let output = create(&name)?;
        if output.status.success() {
            acknowledged.push(name);
            bail!("accepted");
        }
        Ok(String::from_utf8(output.stderr)?)
    })?;
    ensure!(error.contains("disk") && error.contains("full"), "{error}");
    ensure!(
        host.shoal(&["service", "ls"])?.contains("before"),
        "reads are not served"
    );

    host.free_disk()?;
    until("writes to be accepted again", WAIT_TIMEOUT, || {
        let output = create("after")?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    })?;
    acknowledged.push("after".to_owned());
    host.wait_running("after", 1)?;
    host.kill_daemon()?;
    host.start_daemon()?;
    let listed = host.shoal(&["service", "ls", "--format", "{{.Name}}"])?;
    for name in acknowledged {
        ensure!(
            listed.lines().any(|line| line == name),
            "{name} was acknowledged and is lost: {listed}"
        );
    }
    host.finish()
}

#[test]
fn missing_cgroup_controller_is_reported() -> Result<()> {
    let mut host = Host::new("controller", HostOptions::default())?;
    let hidden = host.command("umount").arg("/sys/fs/cgroup/pids").status()?;
    ensure!(hidden.success(), "umount: {hidden}");
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;
    host.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "a",
        "--network",
        "none",
        "--limit-pids",
        "50",
        "--restart-condition",
        "none",
        "busybox:1",
        "sleep",
        "1000",
    ])?;
    host.wait_running("a", 1)?;
    until("the reason", WAIT_TIMEOUT, || {
        let report = String::from_utf8(host.shoal_output(&["status"])?.stdout)?;
        let parts = ["service a: limit-ignored", "pids", "controller"];
        ensure!(parts.iter().all(|part| report.contains(part)), "{report}");
        Ok(())
    })?;
    // A service without that limit runs too.
    host.shoal(&[
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--name",
        "b",
        "--network",
        "none",
        "--stop-signal",
        "KILL",
        "busybox:1",
        "sleep",
        "1000",
    ])?;
    host.wait_running("b", 1)?;
    host.finish()
}

#[test]
fn client_and_daemon_report_missing_privileges() -> Result<()> {
    let host = Host::with_cluster("nobody")?;
    // Copy the binaries, which may be in a directory that only root can read.
    let dir = host.dir().join("programs");
    fs::create_dir(&dir)?;
    for path in [host.dir().to_owned(), dir.clone()] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
    }
    for name in [
        "shoal",
        "shoald",
        "shoal-net",
        "shoal-docker",
        "shoal-data",
        "shoal-http",
        "shoal-shim",
        "shoal-spawn",
    ] {
        install(&dist().join("dev").join(name), &dir.join(name))?;
    }
    let run_as_nobody = |name: &str, args: &[&str]| {
        let mut command = host.command("setpriv");
        command
            .args(["--reuid", "65534", "--regid", "65534", "--clear-groups", "--"])
            .arg(dir.join(name))
            .args(args);
        command.output()
    };
    let client = run_as_nobody("shoal", &["node", "ls"])?;
    let message = String::from_utf8(client.stderr)?;
    ensure!(client.status.code() == Some(1), "{}: {message}", client.status);
    ensure!(
        message.contains("permission denied on") && message.contains("group"),
        "{message}"
    );
    let daemon = run_as_nobody(
        "shoald",
        &[
            "--state-dir",
            "/var/tmp/shoal-nobody",
            "--run-dir",
            "/run/shoal-nobody",
        ],
    )?;
    let message = String::from_utf8(daemon.stderr)?;
    ensure!(
        daemon.status.code() == Some(1) && message.contains("root"),
        "{}: {message}",
        daemon.status
    );
    host.finish()
}
