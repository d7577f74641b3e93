//! Detached execs: their process IDs, their exit codes, and restarts of `shoal-docker`.

use super::{call, docker, get_json};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use shoal_tests::{Host, SLEEP, WAIT_TIMEOUT, until};
use std::fs;

/// Starts a detached shell script and returns the path at which it is inspected.
fn start(host: &Host, script: &str) -> Result<String> {
    let options = json!({"Cmd": ["sh", "-c", script]});
    let exec = call(host, "201", "POST /containers/web/exec", &options)?;
    let id = exec["Id"].as_str().context("no id")?;
    call(
        host,
        "200",
        &format!("POST /exec/{id}/start"),
        &json!({"Detach": true}),
    )?;
    Ok(format!("/exec/{id}/json"))
}

#[test]
fn detached_exec_has_a_pid_and_outlives_the_api_server() -> Result<()> {
    let host = Host::with_busybox("execs")?;
    docker(
        &host,
        &[&["run", "-d", "--name", "web", "busybox:1"][..], &SLEEP].concat(),
    )?;
    let short = start(&host, "exit 7")?;
    until("the exit code", WAIT_TIMEOUT, || {
        let details = get_json(&host, &short)?;
        ensure!(
            details["ExitCode"] == 7 && details["Running"] == false,
            "{details}"
        );
        Ok(())
    })?;

    // The output after the restart is more than the pipes and queues hold.
    let script = "until [ -e /go ]; do sleep 0.1; done; head -c 20000000 /dev/zero && touch /done";
    let details = get_json(&host, &start(&host, script)?)?;
    let command = fs::read_to_string(format!("/proc/{}/cmdline", details["Pid"]))?;
    ensure!(
        details["Running"] == true && command.contains("/go"),
        "{details}: {command}"
    );
    host.signal("-KILL", &host.only_process("shoal-docker")?.to_string())?;
    until("the restart", WAIT_TIMEOUT, || {
        docker(&host, &["exec", "web", "touch", "/go"])
    })?;
    until("the command to finish", WAIT_TIMEOUT, || {
        docker(&host, &["exec", "web", "ls", "/done"])
    })?;
    docker(&host, &["rm", "-f", "web"])?;
    host.finish()
}
