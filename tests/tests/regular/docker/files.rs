//! Container files: `docker cp`, `diff`, `export` and `commit`.
//!
//! Docker's CLI packs and unpacks the archives, which checks that Shoal's format is compatible.

use super::{docker, docker_fails, docker_output, docker_with, inspected};
use anyhow::{Result, ensure};
use shoal_tests::{Host, SLEEP};
use std::fs;

#[test]
fn cp_diff_export_and_commit() -> Result<()> {
    let host = Host::with_busybox("files")?;
    let run = ["run", "--pull=never", "-d", "--name", "web", "busybox:1"];
    docker(&host, &[&run[..], &SLEEP].concat())?;
    let script = "echo kept >/etc/made; rm /etc/passwd";
    docker(&host, &["exec", "web", "sh", "-c", script])?;
    let changes = ["commit", "-m", "why", "-c", "ENV A=b", "web", "made:2"];
    let id = docker(&host, &changes)?;
    let image = inspected(&host, "image", "made:2")?;
    ensure!(image["Id"] == id.trim() && image["Comment"] == "why", "{image:#}");
    let run = [
        "run",
        "--pull=never",
        "--rm",
        "made:2",
        "sh",
        "-c",
        "echo $A; cat /etc/made",
    ];
    let output = docker_with(&host, &run, b"")?;
    ensure!(output == "b\nkept\n", "{output}");

    let dir = host.dir().join("copied");
    fs::create_dir(&dir)?;
    let file = dir.join("in");
    let destination = dir.display().to_string();
    fs::write(&file, "from outside")?;

    for state in ["running", "ended"] {
        let inside = format!("web:/tmp/{state}");
        docker(&host, &["cp", &file.display().to_string(), &inside])?;
        docker(&host, &["cp", &inside, &destination])?;
        ensure!(fs::read(dir.join(state))? == b"from outside", "{state}");
        docker_fails(&host, &["cp", "web:/nosuch", &destination], "/nosuch")?;
        let changed = docker(&host, &["diff", "web"])?;
        for line in ["A /etc/made", "D /etc/passwd", "C /etc"] {
            ensure!(changed.lines().any(|found| found == line), "{line}: {changed}");
        }
        let exported = docker_output(&host, &["export", "web"], b"")?.stdout;
        let name = format!("tmp/{state}");
        ensure!(
            exported.windows(name.len()).any(|found| found == name.as_bytes()),
            "{state} is not exported"
        );
        docker(&host, &["stop", "-t", "0", "web"])?;
    }
    docker(&host, &["rm", "web"])?;
    host.finish()
}

/// A copy before the first start uses a task of its own, whose end is not the container's exit.
#[test]
fn a_copy_does_not_change_the_exit_code_of_a_removed_container() -> Result<()> {
    let host = Host::with_busybox("copy-exit")?;
    let file = host.dir().join("in");
    fs::write(&file, "from outside")?;
    // The tasks are deleted in the order of their random ids.
    for _ in 0..6 {
        let id = docker(
            &host,
            &[
                "create",
                "--rm",
                "--network=none",
                "busybox:1",
                "sh",
                "-c",
                "exit 3",
            ],
        )?;
        let target = format!("{}:/in", id.trim());
        docker(&host, &["cp", &file.display().to_string(), &target])?;
        let output = docker_output(&host, &["start", "-a", id.trim()], b"")?;
        ensure!(output.status.code() == Some(3), "{output:?}");
    }
    host.finish()
}
