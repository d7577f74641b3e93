//! `docker run` and related commands, for standalone containers and for service tasks.

use super::{call, docker, docker_command, docker_fails, docker_output, docker_with, inspected, rows};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, SLEEP, WAIT_TIMEOUT, text, until};
use std::process::Stdio;

/// Tests `--link` on the default network, where containers cannot otherwise reach each other.
fn check_links(host: &Host) -> Result<()> {
    docker_fails(
        host,
        &["run", "--pull=never", "--link", "a", "busybox:1", "true"],
        "No such container: a",
    )?;
    docker(
        host,
        &["run", "-d", "--init", "--name", "a", "busybox:1", "sleep", "1000"],
    )?;
    let linked = [
        "run",
        "--rm",
        "--link",
        "a:b",
        "busybox:1",
        "sh",
        "-c",
        "ping -c 1 b > /tmp/out && echo $B_NAME",
    ];
    ensure!(
        docker(host, &linked)?.ends_with("/b\n"),
        "the link alias b does not work"
    );
    docker(host, &["rm", "-f", "a"])?;
    Ok(())
}

#[test]
fn run_returns_exit_code_and_leaves_nothing() -> Result<()> {
    let host = Host::with_busybox("runs")?;
    let printed = docker_with(
        &host,
        &["run", "--pull=never", "--rm", "-i", "busybox:1", "cat"],
        b"abc\n",
    )?;
    ensure!(printed == "abc\n", "{printed}");
    let script = "echo out; echo err >&2; exit 3";
    for (args, code, stdout, stderr) in [
        (&["sh", "-c", script][..], 3, "out\n", "err\n"),
        (&["sh", "-c", "echo $#", "sh", "", "a"], 0, "2\n", ""),
        (&["nope"], 127, "", "executable file not found"),
        (&["/etc"], 126, "", "permission denied"),
    ] {
        let output = docker_output(
            &host,
            &[&["run", "--pull=never", "--rm", "busybox:1"], args].concat(),
            b"",
        )?;
        let found = (
            String::from_utf8(output.stdout)?,
            String::from_utf8(output.stderr)?,
        );
        ensure!(
            output.status.code() == Some(code),
            "{args:?}: {} {found:?}",
            output.status
        );
        ensure!(
            found.0 == stdout && found.1.contains(stderr),
            "{args:?}: {found:?}"
        );
    }
    docker_fails(
        &host,
        &["run", "--rm", "--network", "nosuch", "busybox:1", "true"],
        "network nosuch not found",
    )?;
    check_links(&host)?;
    // `wait` returns even if the restart policy restarts the container.
    let again = [
        "run",
        "--pull=never",
        "-d",
        "--restart",
        "always",
        "--name",
        "again",
    ];
    let ends = ["busybox:1", "sh", "-c", "sleep 1; exit 4"];
    docker(&host, &[&again[..], &ends].concat())?;
    ensure!(
        docker(&host, &["wait", "again"])? == "4\n",
        "unexpected exit code"
    );
    docker(&host, &["rm", "-f", "again"])?;
    ensure!(docker(&host, &["ps", "-aq"])?.is_empty(), "a container is left");
    host.finish()
}

#[test]
fn container_keeps_its_writable_layer() -> Result<()> {
    let mut host = Host::with_busybox("kept")?;
    let program = ["busybox:1", "sh", "-c", "echo started; exec sleep 1000"];
    let run = [
        "run",
        "--pull=never",
        "-d",
        "--name",
        "web",
        "-p",
        "8080:80",
        "-v",
        "data:/data",
        "--label",
        "a=b",
        "--restart",
        "always",
    ];
    let id = docker(&host, &[&run[..], &program].concat())?;
    let listed = rows(&host, &["ps", "--no-trunc", "-f", "label=a=b"])?;
    ensure!(
        listed.len() == 1 && listed[0]["ID"] == id.trim() && listed[0]["Names"] == "web",
        "{listed:#?}"
    );
    ensure!(text(&listed[0], "Ports").contains("8080->80/tcp"), "{listed:#?}");
    ensure!(
        docker(&host, &["port", "web", "80"])?.starts_with("0.0.0.0:8080"),
        "no port"
    );
    docker_fails(
        &host,
        &["create", "--pull=never", "--name", "web", "busybox:1", "true"],
        "The container name \"/web\" is already in use",
    )?;
    let again = json!({"Image": "busybox:1", "Cmd": ["true"]});
    call(&host, "409", "POST /containers/create?name=web", &again)?;
    check_inspection(&host)?;

    host.kill_daemon()?;
    host.start_daemon()?;
    docker(&host, &["exec", "web", "touch", "/written"])?;
    docker(&host, &["rename", "web", "page"])?;
    docker(&host, &["stop", "-t", "0", "page"])?;
    let ended = rows(&host, &["ps", "-a"])?;
    ensure!(
        text(&ended[0], "Status").starts_with("Exited (137)"),
        "{ended:#?}"
    );
    docker_fails(&host, &["exec", "page", "true"], "is not running")?;
    docker(&host, &["start", "page"])?;
    docker(&host, &["restart", "-t", "0", "page"])?;
    docker(&host, &["exec", "page", "ls", "/written"])?;
    docker(&host, &["update", "--restart", "no", "--cpus", "0.5", "page"])?;
    docker(&host, &["kill", "page"])?;
    ensure!(
        docker(&host, &["wait", "page"])? == "137\n",
        "unexpected exit code"
    );
    docker(&host, &["rm", "page"])?;
    ensure!(docker(&host, &["ps", "-aq"])?.is_empty(), "a container is left");
    host.finish()
}

fn check_inspection(host: &Host) -> Result<()> {
    let found = inspected(host, "container", "web")?;
    ensure!(
        found["Path"] == "sh" && found["State"]["Running"] == true,
        "{found:#}"
    );
    ensure!(found["Mounts"][0]["Name"] == "data", "{found:#}");
    ensure!(
        found["HostConfig"]["RestartPolicy"]["Name"] == "always",
        "{found:#}"
    );
    ensure!(
        found["NetworkSettings"]["Networks"]["bridge"]["IPAddress"] != "",
        "{found:#}"
    );
    let id = text(&found, "Id");
    let bridge = inspected(host, "network", "bridge")?;
    ensure!(bridge["Containers"][&id]["Name"] == "web", "{bridge:#}");
    let sized = call(host, "200", "GET /containers/web/json?size=1", &Value::Null)?;
    ensure!(
        sized["SizeRootFs"].as_u64() > sized["SizeRw"].as_u64(),
        "{sized:#}"
    );
    ensure!(docker(host, &["logs", "web"])? == "started\n", "unexpected log");
    let output = docker_output(host, &["exec", "-i", "web", "sh", "-c", "cat; exit 4"], b"abc")?;
    ensure!(
        output.status.code() == Some(4) && output.stdout == b"abc",
        "{output:?}"
    );
    let top = docker(host, &["top", "web"])?;
    ensure!(top.contains("sleep 1000"), "{top}");
    let stats = rows(host, &["stats", "--no-stream", "web"])?;
    ensure!(stats[0]["Name"] == "web" && stats[0]["PIDs"] != "0", "{stats:#?}");
    docker(host, &["pause", "web"])?;
    ensure!(
        inspected(host, "container", "web")?["State"]["Status"] == "paused",
        "it is not paused"
    );
    docker(host, &["unpause", "web"]).map(drop)
}

#[test]
fn anonymous_volumes_are_removed_only_on_request() -> Result<()> {
    let host = Host::with_busybox("anonymous")?;
    let run = |args: &str| docker(&host, &args.split(' ').collect::<Vec<_>>());
    let mut volumes = Vec::new();
    for name in ["removed", "pruned", "shared", "gone"] {
        run(&format!(
            "run --name {name} -v /data busybox:1 touch /data/{name}"
        ))?;
        let volume = run(&format!(
            "ps -a --no-trunc -f name={name} --format {{{{.Mounts}}}}"
        ))?;
        volumes.push((volume.trim().to_owned(), name));
    }
    let pruned = run("volume prune -f")?;
    ensure!(
        !pruned.contains("Deleted"),
        "stopped containers lost their volumes: {pruned}"
    );
    run("create --name user --volumes-from shared busybox:1 true")?;
    run("rm removed")?;
    run("rm -v shared")?;
    run("rm -v gone")?;
    run("container prune -f")?;
    let (gone, _) = volumes.pop().context("no volumes")?;
    until("the node to have removed the containers", WAIT_TIMEOUT, || {
        let layers = format!("{}/runtime/containers -name upper", host.state_dir().display());
        ensure!(host.run("find", &layers)?.is_empty(), "files are left");
        ensure!(!run("volume ls -q")?.contains(&gone), "{gone} is left");
        Ok(())
    })?;
    for (volume, file) in &volumes {
        run(&format!("run --rm -v {volume}:/data busybox:1 ls /data/{file}"))?;
    }
    until("the volumes to be unused", WAIT_TIMEOUT, || {
        run("volume prune -f")?;
        ensure!(run("volume ls -q")?.is_empty(), "a volume is left");
        Ok(())
    })?;
    host.finish()
}

#[test]
fn service_containers_are_visible_but_not_removable() -> Result<()> {
    let host = Host::with_busybox("tasks")?;
    host.create(
        "web",
        &["--container-label", "a=b"],
        &["sh", "-c", "echo started; exec sleep 1000"],
    )?;
    let listed = rows(&host, &["ps"])?;
    let name = text(&listed[0], "Names");
    ensure!(name.starts_with("web.1."), "{listed:#?}");
    ensure!(docker(&host, &["logs", &name])? == "started\n", "unexpected log");
    ensure!(
        docker(&host, &["exec", "web.1", "echo", "hi"])? == "hi\n",
        "unexpected output"
    );
    let found = inspected(&host, "container", &text(&listed[0], "ID"))?;
    ensure!(found["Config"]["Labels"]["a"] == "b", "{found:#}");
    ensure!(
        found["Config"]["Labels"]["com.docker.swarm.service.name"] == "web",
        "{found:#}"
    );
    docker_fails(&host, &["rename", "web.1", "other"], "is a task of a service")?;
    host.finish()
}

/// A client that disconnects between attach and start must not block the start.
#[test]
fn attached_client_may_disconnect_before_start() -> Result<()> {
    let host = Host::with_busybox("goes")?;
    docker(
        &host,
        &[
            &["create", "--pull=never", "--name", "web", "busybox:1"][..],
            &SLEEP,
        ]
        .concat(),
    )?;
    let socket = host.run_dir().join("docker.sock").display().to_string();
    let request = "POST /containers/web/attach?stream=1&stdout=1 HTTP/1.1\\r\\nHost: x\\r\\nConnection: Upgrade\\r\\nUpgrade: tcp\\r\\n\\r\\n";
    let script = format!(
        "import socket; s = socket.socket(socket.AF_UNIX); s.connect('{socket}'); s.send(b'{request}'); print(s.recv(99)[:12].decode())"
    );
    let printed = host.command("python3").args(["-c", &script]).output()?;
    ensure!(printed.stdout == b"HTTP/1.1 101\n", "{printed:?}");
    docker(&host, &["start", "web"])?;
    let mut attached = docker_command(&host, &["attach", "--no-stdin", "web"])
        .stdout(Stdio::piped())
        .spawn()?;
    docker(&host, &["rm", "-f", "web"])?;
    let status = attached.wait()?;
    ensure!(status.code().context("it was killed")? != 0, "{status}");
    host.finish()
}
