//! Data that was synced survives a power failure.
//!
//! The data directory is on a disk image. A copy of the mounted image has only the blocks that reached the device.

use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, SLEEP, WAIT_TIMEOUT, until};

/// Mounts the image with a long commit interval, so that only a sync commits the journal.
fn mount(host: &Host, image: &str) -> Result<()> {
    let state = host.state_dir().display().to_string();
    host.run("mkdir", &format!("-p {state}"))?;
    host.run("mount", &format!("-o loop,commit=600 {image} {state}"))
        .map(drop)
}

#[test]
fn synced_files_of_containers_volumes_and_images_survive_a_power_failure() -> Result<()> {
    let mut host = Host::new("durable", HostOptions::default())?;
    host.run("mkfs.ext4", "-q /tmp/disk 100M")?;
    mount(&host, "/tmp/disk")?;
    host.start_daemon()?;
    host.load_busybox()?;
    let run = "run -d --name db --restart always --stop-signal KILL --network none -v data:/home busybox:1";
    host.shoal(&run.split(' ').chain(SLEEP).collect::<Vec<_>>())?;
    host.shoal(&["exec", "db", "sh", "-c", "echo image > /committed"])?;
    host.shoal(&["commit", "db", "copy:1"])?;
    for (text, file) in [("volume", "/home/file"), ("layer", "/file")] {
        let script = format!("echo {text} | dd of={file} conv=fsync");
        host.shoal(&["exec", "db", "sh", "-c", &script])?;
    }
    host.run("cp", "--sparse=always /tmp/disk /tmp/crashed")?;
    host.power_off()?;

    mount(&host, "/tmp/crashed")?;
    host.start_daemon()?;
    let files = until("the container to restart", WAIT_TIMEOUT, || {
        host.shoal(&["exec", "db", "sh", "-c", "cat /home/file /file; true"])
    })?;
    ensure!(files == "volume\nlayer\n", "{files}");
    let file = host.shoal(&["run", "--rm", "--network=none", "copy:1", "cat", "/committed"])?;
    ensure!(file == "image\n", "{file}");
    host.shoal(&["rm", "-f", "db"])?;
    host.power_off()?;
    host.finish_bare()
}
