//! The test hosts behave like separate machines: they share no files, and they can lose power.
//!
//! Other tests rely on these properties without checking them.

use anyhow::{Context, Result, ensure};
use shoal_tests::{HostOptions, Lan, Netns, WAIT_TIMEOUT, echo_over, finish, text, until};
use std::{
    fs,
    io::{ErrorKind, Read},
    path::Path,
};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[test]
fn hosts_share_no_files() -> Result<()> {
    let lan = Lan::new()?;
    let one = lan.client("one")?;
    let two = lan.client("two")?;
    let in_host_dir = one.dir().join("file");
    fs::write(&in_host_dir, "one")?;
    ensure!(one.read_file(&in_host_dir)? == "one" && two.read_file(&in_host_dir).is_err());
    for dir in ["/etc", "/srv/site", "/tmp", "/var/tmp", "/run", "/dev/shm"] {
        let file = Path::new(dir).join("only-on-one");
        one.write_file(&file, "one")?;
        ensure!(one.read_file(&file)? == "one");
        ensure!(two.read_file(&file).is_err() && !file.exists(), "{dir}");
    }
    two.mount_shared(one.dir())?;
    ensure!(two.read_file(&in_host_dir)? == "one");
    two.finish_bare()?;
    one.finish_bare()
}

#[test]
fn power_off_sends_no_reset_and_keeps_only_files() -> Result<()> {
    let lan = Lan::new()?;
    let options = HostOptions {
        disk: Some("64m"),
        ..HostOptions::default()
    };
    let mut hosts = shoal_tests::cluster_with(&lan, &["one"], &[], &options)?;
    let host = &mut hosts[0];
    let flags = ["--network", "bridge", "-p", "7007:7"];
    host.create("echo", &flags, &shoal_tests::ECHO)?;
    let echo = || {
        until("the published port", WAIT_TIMEOUT, || {
            let mut connection = lan.net.connect("198.51.100.11:7007")?;
            echo_over(&mut connection, "hello").map(|()| connection)
        })
    };
    let mut connection = echo()?;
    let pid = text(host.containers()?.first().context("no container")?, "Pid");
    host.write_file("/etc/kept", "")?;
    host.write_file("/run/lost", "")?;
    let boot = host.read_file(BOOT_ID)?;

    host.power_off()?;
    ensure!(Netns::from_pid(&pid).is_err(), "the container survived");
    connection.set_nonblocking(true)?;
    let read = connection.read(&mut [0]).map_err(|error| error.kind());
    ensure!(read == Err(ErrorKind::WouldBlock), "{read:?}");

    host.start_daemon()?;
    ensure!(host.read_file(BOOT_ID)? != boot);
    ensure!(host.read_file("/etc/kept").is_ok() && host.read_file("/run/lost").is_err());
    echo()?;
    finish(hosts)
}
