//! Secrets stay off the disk: they can be piped in, and the processes that they pass through write no core dump.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, SLEEP, dist};
use std::{
    io::{Read, Write},
    os::{
        fd::OwnedFd,
        unix::{
            net::{UnixListener, UnixStream},
            process::ExitStatusExt,
        },
    },
    process::{ExitStatus, Stdio},
};

const SIGABRT: i32 = 6;

/// Sends SIGABRT after lifting the core size limit, so that only the process itself can prevent a dump.
fn abort(host: &Host, pid: u32) -> Result<()> {
    host.run("prlimit", &format!("--core=unlimited --pid {pid}"))?;
    host.signal("-ABRT", &pid.to_string())
}

fn expect_no_dump(status: ExitStatus) -> Result<()> {
    ensure!(
        status.signal() == Some(SIGABRT) && !status.core_dumped(),
        "{status}"
    );
    Ok(())
}

#[test]
fn neither_the_daemon_nor_the_docker_api_dumps_core() -> Result<()> {
    let mut host = Host::with_cluster("dumps")?;
    abort(&host, host.daemon_pid()?)?;
    expect_no_dump(host.wait_daemon()?)?;
    host.start_daemon()?;

    // Only the parent learns whether a process dumped core, so the test starts its own `shoal-docker`.
    let socket = host.dir().join("docker.sock");
    let mut api = host
        .command(dist().join("dev/shoal-docker"))
        .arg("dumps")
        .arg(host.run_dir().join("shoal.sock"))
        .stdin(OwnedFd::from(UnixListener::bind(&socket)?))
        .spawn()?;
    let mut client = UnixStream::connect(&socket)?;
    client.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n")?;
    client.read_exact(&mut [0])?;
    abort(&host, api.id())?;
    expect_no_dump(api.wait()?)?;
    host.finish()
}

#[test]
fn a_secret_from_standard_input_arrives_unchanged() -> Result<()> {
    let host = Host::with_busybox("piped")?;
    let mut create = host.shoal_command(&["secret", "create", "key", "-"]);
    let mut create = create.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let content = b"\xff\0two\r\nlines\n";
    create.stdin.take().context("no input")?.write_all(content)?;
    ensure!(create.wait()?.success(), "secret create failed");
    host.create("web", &["--secret", "key"], &SLEEP)?;
    let found = host.shoal_output(&["exec", "web.1", "cat", "/run/secrets/key"])?;
    ensure!(found.stdout == content, "{found:?}");
    host.finish()
}
