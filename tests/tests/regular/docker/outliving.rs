//! The Docker API socket survives daemon restarts, including in containers that mount it.

use super::{docker, docker_fails};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, SLEEP, WAIT_TIMEOUT, until};
use std::{fs, process::Stdio};

/// Sends a request through the socket mounted in a container.
fn from_container(host: &Host, pid: &str) -> Result<()> {
    let mut command = super::docker_command(host, &["images", "-q"]);
    command.env("DOCKER_HOST", format!("unix:///proc/{pid}/root/docker.sock"));
    let output = command.stdout(Stdio::piped()).stderr(Stdio::piped()).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && !output.stdout.is_empty(), "{stderr}");
    Ok(())
}

#[test]
fn mounted_socket_survives_restarts_and_upgrades() -> Result<()> {
    let mut host = Host::with_busybox("keeps")?;
    // The path that Docker tools mount. It does not exist on this host.
    let mount = "type=bind,src=/var/run/docker.sock,dst=/docker.sock,ro";
    host.create("client", &["--mount", mount], &SLEEP)?;
    let task = host.running("client", 1)?;
    let pid = host.task_pid(&task[0])?;
    from_container(&host, &pid)?;

    let first = host.only_process("shoal-docker")?;
    host.kill_daemon()?;
    host.start_daemon()?;
    from_container(&host, &pid).context("after the daemon was killed")?;
    ensure!(
        host.only_process("shoal-docker")? == first,
        "shoal-docker was restarted"
    );

    host.signal("-KILL", &first.to_string())?;
    // The daemon also keeps the listening socket open, so clients wait until `shoal-docker` has restarted.
    from_container(&host, &pid).context("after shoal-docker was killed")?;

    let dir = host.reinstall()?;
    host.restart_daemon()?;
    from_container(&host, &pid).context("after an upgrade")?;
    until("the new program to have taken over", WAIT_TIMEOUT, || {
        let serving = host.only_process("shoal-docker")?;
        let program = fs::read_link(format!("/proc/{serving}/exe"))?;
        ensure!(program.starts_with(&dir), "{}", program.display());
        Ok(())
    })?;
    from_container(&host, &pid).context("after the old process exited")?;
    ensure!(host.running("client", 1)? == task, "the container was replaced");
    host.finish()
}

#[test]
fn docker_api_can_be_disabled() -> Result<()> {
    let mut host = Host::with_cluster("off")?;
    until("the socket to be served", WAIT_TIMEOUT, || {
        docker(&host, &["version"]).map(drop)
    })?;
    host.set_daemon_args(&["--docker-api=false"]);
    host.restart_daemon()?;
    ensure!(host.processes("shoal-docker")?.is_empty(), "it still runs");
    docker_fails(&host, &["version"], "Cannot connect to the Docker daemon")?;
    host.finish()
}
