//! The options of `docker run` and `docker update`, as a process in the container sees them.

use super::{docker, docker_fails, get_json, inspected};
use anyhow::{Result, ensure};
use serde_json::json;
use shoal_tests::{Host, WAIT_TIMEOUT, until};

#[test]
fn options_take_effect_and_come_back() -> Result<()> {
    let host = Host::with_busybox("options")?;
    let name = format!("{}_", "long".repeat(30));
    let options = "--ipc shareable --tmpfs /t:exec,uid=7,noatime --cgroupns private --stop-timeout -1 --pids-limit 32 \
                   --cpu-period 50000 --cpu-quota 10000 --memory-reservation 8m --cpuset-mems 0 --log-opt tag=x \
                   -e A={{.Task.ID}} --health-interval 50ms --health-retries 2 --health-cmd";
    let rest = ["echo sick; false", "--name", &name, "busybox:1", "sleep", "1000"];
    let args: Vec<&str> = ["run", "-d"]
        .into_iter()
        .chain(options.split_whitespace())
        .chain(rest)
        .collect();
    let id = docker(&host, &args)?.trim().to_owned();
    let script = "echo $A; stat -c %u /t; grep ' /t ' /proc/mounts | grep -v noexec | grep -o noatime; \
                  readlink /etc/mtab; ls /.dockerenv; grep -v name= /proc/self/cgroup | cut -d: -f3 | sort -u";
    let printed = docker(&host, &["exec", &name, "sh", "-c", script])?;
    ensure!(
        printed == "{{.Task.ID}}\n7\nnoatime\n/proc/mounts\n/.dockerenv\n/\n",
        "{printed}"
    );
    let changes = docker(&host, &["diff", &id])?;
    ensure!(
        !changes.contains("dockerenv") && !changes.contains("/etc"),
        "{changes}"
    );
    let listed = get_json(&host, "/containers/json")?;
    ensure!(
        listed[0]["Command"] == "sleep 1000" && listed[0]["Mounts"] == json!([]),
        "{listed:#}"
    );
    check_health_log(&host, &id)?;
    check_update(&host, &id)?;
    check_sharing(&host, &id)?;
    docker(&host, &["rm", "-f", &name])?;
    Ok(())
}

fn check_health_log(host: &Host, id: &str) -> Result<()> {
    let health = until("the container is unhealthy", WAIT_TIMEOUT, || {
        let health = inspected(host, "container", id)?["State"]["Health"].take();
        ensure!(health["Status"] == "unhealthy", "{health:#}");
        Ok(health)
    })?;
    ensure!(health["FailingStreak"].as_u64() >= Some(2), "{health:#}");
    ensure!(
        health["Log"][0]["Output"] == "sick\n" && health["Log"][0]["ExitCode"] == 1,
        "{health:#}"
    );
    Ok(())
}

fn check_update(host: &Host, id: &str) -> Result<()> {
    // Prints the same values with either cgroup version. Recent kernels ignore the soft memory limit of v1.
    let script = "cd /sys/fs/cgroup; echo $(cat pids.max cpu.max pids/pids.max cpu/cpu.cfs_quota_us \
                  cpu/cpu.cfs_period_us 2>/dev/null)";
    let limits = docker(host, &["exec", id, "sh", "-c", script])?;
    ensure!(limits == "32 10000 50000\n", "{limits}");
    docker(
        host,
        &[
            "update",
            "--pids-limit=-1",
            "--cpu-quota=20000",
            "--memory-reservation=16m",
            id,
        ],
    )?;
    let limits = docker(host, &["exec", id, "sh", "-c", script])?;
    ensure!(limits == "max 20000 50000\n", "{limits}");
    let config = inspected(host, "container", id)?["HostConfig"].take();
    let found = [
        "PidsLimit",
        "CpuQuota",
        "CpuPeriod",
        "NanoCpus",
        "MemoryReservation",
    ]
    .map(|key| config[key].clone());
    ensure!(found == [0, 20_000, 50_000, 0, 16 << 20], "{found:?}");
    docker_fails(
        host,
        &["update", "--cpus=1", id],
        "CPU Period has already been set",
    )
}

fn check_sharing(host: &Host, id: &str) -> Result<()> {
    let script = "for kind in net pid ipc; do readlink /proc/self/ns/$kind; done";
    let owner = format!("container:{}", &id[..12]);
    let modes = ["--network", &owner, "--pid", &owner, "--ipc", &owner];
    let shared = docker(
        host,
        &[&["run", "--rm"], &modes[..], &["busybox:1", "sh", "-c", script]].concat(),
    )?;
    ensure!(
        shared == docker(host, &["exec", id, "sh", "-c", script])?,
        "{shared}"
    );
    let script = "readlink /proc/self/ns/uts; grep -c /dev/shm /proc/mounts; true";
    let printed = docker(
        host,
        &[
            "run",
            "--rm",
            "--uts=host",
            "--ipc=none",
            "busybox:1",
            "sh",
            "-c",
            script,
        ],
    )?;
    let own = host.command("readlink").arg("/proc/self/ns/uts").output()?.stdout;
    ensure!(printed == format!("{}0\n", String::from_utf8(own)?), "{printed}");
    docker(host, &["stop", "-t", "0", id])?;
    docker_fails(
        host,
        &["run", "--rm", "--pid", &owner, "busybox:1", "true"],
        "is not running",
    )
}
