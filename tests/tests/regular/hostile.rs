//! A hostile image or container cannot access, fill or hold on to resources of its node.
//!
//! The containers run as root with the default confinement.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, busybox_root, until};
use std::{fs, process::Stdio};

/// Creates a service with one task and returns the task id.
fn run(host: &Host, name: &str, image: &str, script: &str) -> Result<String> {
    host.shoal(&[
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--name",
        name,
        "--network",
        "none",
        "--restart-condition",
        "none",
        "--stop-signal",
        "KILL",
        image,
        "sh",
        "-c",
        script,
    ])?;
    let tasks = host.shoal(&["service", "ps", "-q", name])?;
    Ok(tasks.lines().next().context("no task")?.to_owned())
}

/// Returns the used space of the host's /run, in KiB.
fn run_dir_usage(host: &Host) -> Result<u64> {
    let output = host
        .command("df")
        .args(["-k", "--output=used", "/run"])
        .output()?;
    let text = String::from_utf8(output.stdout)?;
    text.lines()
        .nth(1)
        .and_then(|line| line.trim().parse().ok())
        .with_context(|| text.clone())
}

#[test]
fn a_container_cannot_fill_the_run_directory() -> Result<()> {
    let host = Host::with_cluster("fill-run")?;
    host.import_busybox("busybox:1")?;
    let task = run(&host, "a", "busybox:1", "sleep 1000000")?;
    let before = run_dir_usage(&host)?;
    for file in ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"] {
        let fill = format!("dd if=/dev/zero of={file} bs=1M count=8");
        host.shoal(&["exec", &task, "sh", "-c", &fill])?;
    }
    let after = run_dir_usage(&host)?;
    ensure!(after < before + 1024, "/run: {before} KiB became {after}");
    host.finish()
}

#[test]
fn exit_is_recorded_when_run_is_full() -> Result<()> {
    let host = Host::with_cluster("full-run")?;
    host.import_busybox("busybox:1")?;
    let script = "while [ ! -e /go ]; do sleep 0.1; done; exit 42";
    let task = run(&host, "a", "busybox:1", script)?;
    let shrunk = host
        .command("mount")
        .args(["-o", "remount,size=4m", "/run"])
        .status()?;
    ensure!(shrunk.success(), "mount: {shrunk}");
    for size in ["64k", "1"] {
        // `dd` is expected to fail once the file system is full.
        host.command("dd")
            .args([
                "if=/dev/zero",
                &format!("of=/run/filler{size}"),
                &format!("bs={size}"),
            ])
            .stderr(Stdio::null())
            .status()?;
    }
    host.shoal(&["exec", &task, "touch", "/go"])?;
    until("the exit", WAIT_TIMEOUT, || {
        let tasks = host.tasks("a")?;
        let error = tasks
            .first()
            .and_then(|task| task["Error"].as_str())
            .unwrap_or_default();
        ensure!(error.contains("exited with code 42"), "{tasks:#?}");
        Ok(())
    })?;
    let freed = host
        .command("rm")
        .args(["/run/filler64k", "/run/filler1"])
        .status()?;
    ensure!(freed.success(), "rm: {freed}");
    host.shoal(&["service", "rm", "a"])?;
    host.finish()
}

#[test]
fn containers_inherit_only_standard_streams() -> Result<()> {
    let host = Host::with_cluster("descriptors")?;
    host.import_busybox("busybox:1")?;
    let task = run(&host, "a", "busybox:1", "sleep 1000000")?;
    let first = host.shoal(&["exec", &task, "ls", "/proc/1/fd"])?;
    ensure!(first.split_whitespace().eq(["0", "1", "2"]), "{first:?}");
    // The shell's descriptors, listed by its child.
    let shell_fds = host.shoal(&["exec", &task, "sh", "-c", "ls /proc/$$/fd; true"])?;
    ensure!(shell_fds.split_whitespace().eq(["0", "1", "2"]), "{shell_fds:?}");
    let environ = host.shoal(&["exec", &task, "cat", "/proc/1/environ"])?;
    let mut names: Vec<_> = environ
        .split('\0')
        .filter_map(|word| word.split_once('='))
        .map(|(name, _)| name)
        .collect();
    names.sort_unstable();
    // The shell sets `PWD` and `SHLVL`.
    ensure!(names == ["HOME", "HOSTNAME", "PATH", "PWD", "SHLVL"], "{names:?}");
    host.finish()
}

#[test]
fn image_with_proc_symlink_is_rejected() -> Result<()> {
    let host = Host::with_cluster("proc-link")?;
    let root = busybox_root()?;
    let mut archive = tar::Archive::new(&root[..]);
    let mut hostile = tar::Builder::new(Vec::new());
    for entry in archive.entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        if !path.components().any(|part| part.as_os_str() == "proc") {
            let header = entry.header().clone();
            hostile.append(&header, entry)?;
        }
    }
    let mut link = tar::Header::new_gnu();
    link.set_entry_type(tar::EntryType::Symlink);
    link.set_size(0);
    link.set_mode(0o777);
    hostile.append_link(&mut link, "proc", "/tmp")?;
    let path = host.dir().join("hostile.tar");
    fs::write(&path, hostile.into_inner()?)?;
    host.shoal(&["image", "import", &path.display().to_string(), "hostile:1"])?;
    host.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "a",
        "--network",
        "none",
        "--restart-condition",
        "none",
        "hostile:1",
        "true",
    ])?;
    until("the reason", WAIT_TIMEOUT, || {
        let tasks = host.tasks("a")?;
        let error = tasks
            .first()
            .and_then(|task| task["Error"].as_str())
            .unwrap_or_default();
        ensure!(
            error.contains("/proc of the image is a symbolic link"),
            "{tasks:#?}"
        );
        Ok(())
    })?;
    host.finish()
}
