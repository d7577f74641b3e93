//! Watchtower replaces a container whose image tag has moved, using the container's own `inspect` output.

use super::{act, build, call, docker, get_json, inspect, list, run_idle};
use crate::docker::request;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, WAIT_TIMEOUT, text, until};

pub(super) fn replay(host: &Host) -> Result<()> {
    build(host, "app:1", "FROM busybox:1\nRUN echo old >/version\n")?;
    docker(host, &["network", "create", "front"])?;
    let flags = "--name app --restart always -p 8080:80 --network front --network-alias www -v data:/data";
    let id = run_idle(host, flags, "app:1")?;
    let old_image = text(&get_json(host, "/images/app:1/json")?, "Id");
    build(host, "app:1", "FROM busybox:1\nRUN echo new >/version\n")?;

    let running = list(
        host,
        r#"/v1.25/containers/json?filters={"status":{"running":true}}"#,
    )?;
    ensure!(running.len() == 1 && running[0]["Id"] == id, "{running:#?}");
    let old = inspect(host, &id)?;
    ensure!(old["Image"] == old_image, "{old:#}");
    ensure!(get_json(host, "/images/app:1/json")?["Id"] != old_image);
    run_hook(host, &id)?;
    stop_and_remove(host, &id)?;
    let new = inspect(host, &recreate(host, &old)?)?;
    for pointer in ["/Name", "/HostConfig", "/Mounts", "/NetworkSettings/Ports"] {
        let before = old.pointer(pointer);
        let after = new.pointer(pointer);
        ensure!(before == after, "{pointer}: {before:?} became {after:?}");
    }
    let script = "cat /version /data/hook; ping -c1 www >/dev/null";
    let found = docker(host, &["exec", "app", "sh", "-c", script])?;
    ensure!(found == "new\nran\n", "{found}");
    let line = format!("DELETE /images/{old_image}?force=1");
    let removed = call(host, "200", &line, &Value::Null)?;
    let removed = removed.as_array().context("expected a list")?;
    ensure!(removed.contains(&json!({ "Deleted": old_image })), "{removed:?}");
    Ok(())
}

/// Runs a pre-update hook. Watchtower starts the exec twice, and the command must run once.
fn run_hook(host: &Host, id: &str) -> Result<()> {
    let hook = json!({"Tty": true, "Cmd": ["sh", "-c", "echo ran >>/data/hook"]});
    let exec = call(host, "201", &format!("POST /containers/{id}/exec"), &hook)?;
    let exec = text(&exec, "Id");
    let start = format!("http://docker/exec/{exec}/start");
    let body = r#"{"Detach":false,"Tty":true}"#;
    for _ in 0..2 {
        request(
            host,
            "200",
            &["-HContent-Type:application/json", "-d", body, &start],
        )?;
    }
    until("the hook to exit", WAIT_TIMEOUT, || {
        let state = get_json(host, &format!("/exec/{exec}/json"))?;
        ensure!(state["Running"] == false && state["ExitCode"] == 0, "{state:#}");
        Ok(())
    })
}

/// Stops the container with a signal, which must not trigger its restart policy.
fn stop_and_remove(host: &Host, id: &str) -> Result<()> {
    act(host, &format!("POST /containers/{id}/kill?signal=SIGTERM"))?;
    until("the container to exit", WAIT_TIMEOUT, || {
        let state = &inspect(host, id)?["State"];
        ensure!(state["Status"] == "exited", "{state:#}");
        Ok(())
    })?;
    act(host, &format!("DELETE /containers/{id}?force=1"))?;
    call(host, "404", &format!("GET /containers/{id}/json"), &Value::Null).map(drop)
}

/// Creates the new container, reconnects it with the old endpoint, starts it and returns its id.
fn recreate(host: &Host, old: &Value) -> Result<String> {
    let networks = &old["NetworkSettings"]["Networks"];
    let mut body = old["Config"].clone();
    body["HostConfig"] = old["HostConfig"].clone();
    body["NetworkingConfig"] = json!({ "EndpointsConfig": networks });
    let created = call(host, "201", "POST /v1.25/containers/create?name=%2Fapp", &body)?;
    let id = text(&created, "Id");
    let disconnect = json!({"Container": id, "Force": true});
    call(host, "200", "POST /v1.25/networks/front/disconnect", &disconnect)?;
    let connect = json!({"Container": id, "EndpointConfig": networks["front"]});
    call(host, "200", "POST /v1.25/networks/front/connect", &connect)?;
    act(host, &format!("POST /v1.25/containers/{id}/start"))?;
    Ok(id)
}
