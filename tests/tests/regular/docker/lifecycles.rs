//! What libraries do around a container's start and end, and the errors that they match.

use super::{call, docker, docker_command, docker_fails, docker_with, get_json, inspected, request};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, SLEEP, WAIT_TIMEOUT, until};
use std::{
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
};

/// A command that runs until SIGTERM, and logs when it is ready for the signal.
const TRAPPING: [&str; 3] = ["sh", "-c", "trap 'exit 3' TERM; echo up; sleep 1000 & wait"];

#[test]
fn containers_images_and_volumes_follow_dockers_lifecycles() -> Result<()> {
    let host = Host::with_busybox("lifecycles")?;
    copy_and_attach_before_start(&host)?;
    stop_signal_overrides_restart_policy(&host)?;
    exec_outlives_its_client(&host)?;
    stopped_containers_hold_images_and_volumes(&host)?;
    service_replaces_a_stopped_task(&host)?;
    for (args, phrase) in [
        ("volume inspect x", "get x: no such volume"),
        ("service rm x", "service x not found"),
        ("tag x y", "No such image: x"),
        ("pull UPPER/Case", "invalid reference format"),
    ] {
        docker_fails(&host, &words(args), phrase)?;
    }
    call(
        &host,
        "500",
        "POST /images/create?fromImage=127.0.0.1:1/app&tag=1",
        &Value::Null,
    )?;
    host.finish()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn run_with(host: &Host, line: &str, command: &[&str]) -> Result<String> {
    Ok(docker(host, &[&words(line)[..], command].concat())?
        .trim()
        .to_owned())
}

/// Sends a request and returns the connection once the response has begun with `status`.
fn open(host: &Host, head: &str, status: &str) -> Result<UnixStream> {
    let mut stream = UnixStream::connect(host.external_path(&host.run_dir().join("docker.sock")))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    write!(stream, "{head}\r\nHost: docker\r\n\r\n")?;
    let mut line = [0; 12];
    stream.read_exact(&mut line)?;
    ensure!(
        line.ends_with(status.as_bytes()),
        "{head}: {}",
        line.escape_ascii()
    );
    Ok(stream)
}

fn copy_and_attach_before_start(host: &Host) -> Result<()> {
    let body = json!({"image": "busybox:1", "name": "x", "Cmd": ["cat", "/tmp/in"], "AutoRemove": true});
    call(host, "201", "POST /containers/create?name=early&Image=x", &body)?;
    let file = host.dir().join("in");
    fs::write(&file, "copied")?;
    docker(host, &["cp", &file.display().to_string(), "early:/tmp/in"])?;
    let missing = request(host, "404", &["http://docker/containers/early/archive?path=/x"])?;
    ensure!(
        missing.contains("Could not find the file /x in container early"),
        "{missing}"
    );
    let plain = "POST /containers/early/attach?stream=1&stdout=1 HTTP/1.1\r\nConnection: close";
    let websocket = "GET /containers/early/attach/ws?stream=1&stdout=1&logs=1 HTTP/1.1\r\n\
                     Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a2V5";
    for (head, status, expected) in [
        (plain, "200", "\\x06copied"),
        (websocket, "101", "\\x82\\x06copied"),
    ] {
        let mut stream = open(host, head, status)?;
        docker(host, &["start", "early"])?;
        let mut output = Vec::new();
        stream.read_to_end(&mut output)?;
        let output = output.escape_ascii().to_string();
        ensure!(output.contains(expected), "{output}");
        until("the automatic removal", WAIT_TIMEOUT, || {
            call(host, "404", "GET /containers/early/json", &Value::Null)
        })?;
        run_with(host, "create --rm --name early busybox:1 echo -n copied", &[])?;
    }
    docker(host, &["rm", "early"]).map(drop)
}

fn stop_signal_overrides_restart_policy(host: &Host) -> Result<()> {
    run_with(host, "run -d --name app --restart always busybox:1", &TRAPPING)?;
    until("the signal handler", WAIT_TIMEOUT, || {
        ensure!(docker(host, &["logs", "app"])? == "up\n");
        Ok(())
    })?;
    docker_fails(host, &words("kill -s SIG42 app"), "invalid signal: SIG42")?;
    docker(host, &words("kill -s TERM app"))?;
    ensure!(docker(host, &["wait", "app"])? == "3\n");
    let state = inspected(host, "container", "app")?;
    ensure!(state["State"]["Status"] == "exited", "{state:#}");
    docker(host, &["rm", "app"]).map(drop)
}

fn exec_outlives_its_client(host: &Host) -> Result<()> {
    run_with(host, "run -d --name app busybox:1", &SLEEP)?;
    docker(host, &words("exec app mkfifo /tmp/gate"))?;
    let body = json!({"Cmd": ["sh", "-c", "cat /tmp/gate; exit 5"], "AttachStdout": true});
    let exec = call(host, "201", "POST /containers/app/exec", &body)?;
    let id = exec["Id"].as_str().context("no id")?;
    drop(open(host, &format!("POST /exec/{id}/start HTTP/1.1"), "200")?);
    ensure!(get_json(host, &format!("/exec/{id}/json"))?["Running"] == true);
    docker_with(host, &words("exec -i app tee /tmp/gate"), b"go")?;
    until("the exit code", WAIT_TIMEOUT, || {
        let exec = get_json(host, &format!("/exec/{id}/json"))?;
        ensure!(exec["ExitCode"] == 5 && exec["Running"] == false, "{exec}");
        Ok(())
    })?;
    docker(host, &["pause", "app"])?;
    docker_fails(
        host,
        &words("exec app true"),
        "is paused, unpause the container before exec",
    )?;
    docker(host, &words("rm -f app")).map(drop)
}

fn stopped_containers_hold_images_and_volumes(host: &Host) -> Result<()> {
    run_with(host, "create --name base --expose 81 -e A=1 busybox:1 true", &[])?;
    let commit = "POST /commit?container=base&repo=made&changes=ENV+B%3D$A$C";
    call(host, "201", commit, &json!({"Env": ["C=2"], "Hostname": "h"}))?;
    let image = inspected(host, "image", "made")?;
    let env = image["Config"]["Env"].as_array().context("no variables")?;
    ensure!(env.contains(&json!("B=12")), "{image:#}");
    ensure!(
        image["Config"]["ExposedPorts"] == json!({"81/tcp": {}}),
        "{image:#}"
    );
    run_with(host, "run --name ended -v data:/data made", &[])?;
    let usage = get_json(host, "/system/df")?;
    ensure!(usage["Containers"][0]["Names"] == json!(["/ended"]), "{usage:#}");
    docker_fails(host, &words("volume rm data"), "volume is in use")?;
    docker_fails(host, &words("rmi made"), "(must force)")?;
    ensure!(docker(host, &words("rmi -f made"))? == "Untagged: made:latest\n");
    docker(host, &words("start -a ended"))?;
    docker(host, &words("rm ended base"))?;
    docker(host, &words("volume rm data"))?;
    let id = image["Id"].as_str().context("no id")?;
    ensure!(docker(host, &["rmi", id])? == format!("Deleted: {id}\n"));
    Ok(())
}

fn service_replaces_a_stopped_task(host: &Host) -> Result<()> {
    run_with(
        host,
        "service create -d --name web --restart-delay 1ms busybox:1",
        &SLEEP,
    )?;
    let mut previous = String::new();
    for action in ["stop -t 0", "rm -f", "restart -t 0"] {
        previous = until("a new task", WAIT_TIMEOUT, || {
            let id = run_with(host, "ps -q -f name=web.1", &[])?;
            ensure!(!id.is_empty() && id != previous);
            ensure!(docker_command(host, &["top", &id]).output()?.status.success());
            Ok(id)
        })?;
        docker_fails(host, &["rm", &previous], "container is running")?;
        run_with(host, action, &[&previous])?;
    }
    let tasks = run_with(host, "service ps -q --no-trunc web", &[])?;
    let task = tasks.lines().next().context("no task")?;
    ensure!(run_with(host, "inspect -f {{.Slot}}", &[task])? == "1");
    docker(host, &words("service rm web")).map(drop)
}
