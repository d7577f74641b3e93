//! Lifecycle of standalone containers, as in Docker: create, start, stop, restart with the same writable
//! layer, and remove.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_api::{
    convert::error_details,
    v1::{
        self, AttachOptions, AttachStart, ContainerCondition, ContainerReference, ExecRequest, StdinClose,
        containers_client::ContainersClient, exec_client::ExecClient, exec_request, exec_response,
        local_client::LocalClient,
    },
};
use shoal_tests::{Host, SLEEP, WAIT_TIMEOUT, json_lines, text, until};
use std::{fs, path::PathBuf};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};

/// Returns the writable layers on the node.
fn layers(host: &Host) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(host.state_dir().join("runtime/containers"))?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// Returns the arguments to `run` or `create` busybox without a network.
fn busybox_args<'a>(subcommand: &[&'a str], command: &[&'a str]) -> Vec<&'a str> {
    [subcommand, &["--network", "none", "busybox:1"], command].concat()
}

/// Returns the container's row of `ps -a`, if any.
fn row(host: &Host, name: &str) -> Result<Option<Value>> {
    let listed = host.shoal(&["ps", "-a", "--no-trunc", "--format", "json"])?;
    Ok(json_lines(&listed)?
        .into_iter()
        .find(|row| text(row, "Names") == name))
}

fn status(host: &Host, name: &str) -> Result<String> {
    let row = row(host, name)?.with_context(|| format!("no container {name}"))?;
    Ok(text(&row, "Status"))
}

fn wait_status(host: &Host, name: &str, prefix: &str) -> Result<()> {
    until(&format!("{name} to be {prefix}"), WAIT_TIMEOUT, || {
        let found = status(host, name)?;
        ensure!(found.starts_with(prefix), "{found}");
        Ok(())
    })
    .with_context(|| host.daemon_log())
}

fn wait_no_layers(host: &Host) -> Result<()> {
    until("the files to be removed", WAIT_TIMEOUT, || {
        let left = layers(host)?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
}

/// A command that counts its own starts in a file, prints the count and exits with 3.
const COUNT: [&str; 3] = ["sh", "-c", "echo run >> /count; wc -l < /count; exit 3"];

#[test]
fn writable_layer_survives_restarts() -> Result<()> {
    let host = Host::with_busybox("kept")?;
    let id = host.shoal(&busybox_args(&["create", "--name", "box"], &COUNT))?;
    ensure!(id.trim().len() == 64, "{id}");
    ensure!(status(&host, "box")? == "Created");
    ensure!(host.shoal(&["ps", "-q"])?.is_empty());
    for run in 1..=3 {
        host.shoal(&["start", "box"])?;
        ensure!(host.shoal(&["wait", "box"])? == "3\n");
        wait_status(&host, "box", "Exited (3)")?;
        let printed = host.shoal(&["service", "logs", "--raw", "box"])?;
        ensure!(
            printed.lines().last() == Some(run.to_string().as_str()),
            "{printed}"
        );
    }
    // Its files are accessible while it is stopped.
    ensure!(
        host.shoal(&["diff", "box"])?.contains("/count"),
        "{}",
        host.shoal(&["diff", "box"])?
    );
    let copy = host.dir().join("count");
    host.shoal(&["cp", "box:/count", &copy.display().to_string()])?;
    ensure!(fs::read_to_string(copy)? == "run\nrun\nrun\n");
    // `start -a` prints only the output of this run.
    let output = host.shoal_output(&["start", "-a", "box"])?;
    ensure!(
        output.status.code() == Some(3) && output.stdout == b"4\n",
        "{output:?}"
    );
    let by_id = id.get(..12).context("short")?;
    host.shoal(&["rename", by_id, "other"])?;
    ensure!(row(&host, "box")?.is_none() && status(&host, "other")?.starts_with("Exited (3)"));
    ensure!(host.shoal(&["rm", "other"])? == "other\n");
    ensure!(row(&host, "other")?.is_none());
    wait_no_layers(&host)?;
    host.finish()
}

#[test]
fn stopping_and_starting_is_quick_and_in_order() -> Result<()> {
    let host = Host::with_busybox("quick")?;
    let script = "trap 'echo bye >> /log; exit 5' TERM; echo up >> /log; while :; do sleep 0.05; done";
    host.shoal(&busybox_args(
        &["run", "-d", "--name", "box"],
        &["sh", "-c", script],
    ))?;
    for _ in 0..3 {
        until("the trap to be installed", WAIT_TIMEOUT, || {
            host.shoal(&["exec", "box", "grep", "up", "/log"])
        })?;
        host.shoal(&["stop", "box"])?;
        ensure!(
            status(&host, "box")?.starts_with("Exited (5)"),
            "{}",
            status(&host, "box")?
        );
        host.shoal(&["start", "box"])?;
        ensure!(status(&host, "box")?.starts_with("Up"));
    }
    host.shoal(&["restart", "box"])?;
    host.shoal(&["restart", "-t", "0", "box"])?;
    host.shoal(&["stop", "--signal", "KILL", "box"])?;
    ensure!(status(&host, "box")?.starts_with("Exited (137)"));
    // Stopping a stopped container changes nothing.
    host.shoal(&["stop", "box"])?;
    host.shoal(&["start", "box"])?;
    let printed = host.shoal(&["exec", "box", "sh", "-c", "grep -c up /log"])?;
    ensure!(printed == "7\n" || printed == "6\n", "{printed}");
    let printed = host.shoal_fails(1, &["rm", "box"])?;
    ensure!(
        printed.contains("running") && printed.contains("--force"),
        "{printed}"
    );
    host.shoal(&["rm", "-f", "box"])?;
    wait_no_layers(&host)?;
    host.finish()
}

#[test]
fn service_and_container_may_share_a_name() -> Result<()> {
    let host = Host::with_busybox("names")?;
    host.create("web", &[], &SLEEP)?;
    host.shoal(&busybox_args(&["create", "--name", "web"], &SLEEP))?;
    host.shoal(&["start", "web"])?;
    let printed = host.shoal_fails(1, &busybox_args(&["create", "--name", "web"], &SLEEP))?;
    ensure!(printed.contains("in use by container"), "{printed}");
    host.shoal(&["service", "rm", "web"])?;
    ensure!(status(&host, "web")?.starts_with("Up"));
    let printed = host.shoal_fails(1, &["service", "rm", "web"])?;
    ensure!(printed.contains("shoal rm web"), "{printed}");
    let printed = host.shoal_fails(1, &["service", "scale", "web=3"])?;
    ensure!(printed.contains("is a container"), "{printed}");
    ensure!(host.shoal(&["service", "ls", "-q"])?.is_empty());
    host.shoal(&["rm", "-f", "web"])?;
    // Scripts may treat a container created by `run` as a service.
    let id = host.shoal(&busybox_args(&["run", "-d", "--name", "old"], &SLEEP))?;
    ensure!(host.shoal(&["service", "ls", "--format", "{{.Name}}"])? == "old\n");
    ensure!(host.shoal(&["service", "ps", "-q", id.trim()])?.lines().count() == 1);
    host.shoal(&["service", "rm", "old"])?;
    ensure!(row(&host, "old")?.is_none());
    wait_no_layers(&host)?;
    host.finish()
}

#[test]
fn restart_policies_and_files_survive_reboot() -> Result<()> {
    let mut host = Host::with_busybox("policy")?;
    let script = ["sh", "-c", "echo run >> /count; exec sleep 100000"];
    for (name, policy) in [("stays", "always"), ("ends", "no"), ("halted", "unless-stopped")] {
        host.shoal(&busybox_args(
            &["run", "-d", "--name", name, "--restart", policy],
            &script,
        ))?;
    }
    host.shoal(&["stop", "-t", "0", "halted"])?;
    let pid = |host: &Host| -> Result<String> { Ok(text(&row(host, "stays")?.context("gone")?, "Pid")) };
    let before = pid(&host)?;
    // Restarting only the daemon leaves containers running.
    host.kill_daemon()?;
    host.start_daemon()?;
    ensure!(pid(&host)? == before && status(&host, "stays")?.starts_with("Up"));
    host.power_off()?;
    host.start_daemon()?;
    wait_status(&host, "ends", "Exited")?;
    let code = host.shoal(&["wait", "ends"])?;
    ensure!(code == "255\n", "a lost container has the exit code {code}");
    wait_status(&host, "stays", "Up")?;
    ensure!(host.shoal(&["exec", "stays", "cat", "/count"])? == "run\nrun\n");
    ensure!(status(&host, "halted")?.starts_with("Exited (137)"));
    host.shoal(&["start", "ends", "halted"])?;
    for name in ["ends", "halted"] {
        ensure!(
            host.shoal(&["exec", name, "cat", "/count"])? == "run\nrun\n",
            "{name}"
        );
    }
    host.shoal(&["rm", "-f", "ends", "stays", "halted"])?;
    wait_no_layers(&host)?;
    host.finish()
}

#[test]
fn on_failure_policy_stops_at_max_attempts() -> Result<()> {
    let host = Host::with_busybox("counted")?;
    host.shoal(&busybox_args(
        &["run", "-d", "--restart", "on-failure:2", "--name", "box"],
        &COUNT,
    ))?;
    until("the last restart to finish", WAIT_TIMEOUT, || {
        let printed = host.shoal(&["service", "logs", "--raw", "box"])?;
        ensure!(
            printed == "1\n2\n3\n",
            "{printed}{}",
            host.shoal(&["service", "ps", "--no-trunc", "box"])?
        );
        Ok(())
    })?;
    wait_status(&host, "box", "Exited (3)")?;
    host.shoal(&["update", "--restart", "no", "box"])?;
    host.shoal(&["start", "box"])?;
    ensure!(host.shoal(&["wait", "box"])? == "3\n");
    ensure!(host.shoal(&["service", "logs", "--raw", "box"])? == "1\n2\n3\n4\n");
    host.shoal(&["rm", "box"])?;
    host.finish()
}

/// Returns the container's mount at `target`, as reported by its node.
fn mount_at(host: &Host, id: &str, target: &str) -> Result<v1::ContainerMount> {
    let request = v1::ContainerListRequest {
        all: false,
        mounts: true,
    };
    let listed = with_channel(host, async |channel| {
        LocalClient::new(channel).container_list(request).await
    })?;
    let listed = listed.into_inner().containers.into_iter();
    let mounts = listed
        .filter(|found| found.own == id)
        .flat_map(|found| found.mounts);
    let mut mounts = mounts.filter(|mount| mount.target == target);
    mounts.next().context("nothing is mounted there")
}

#[test]
fn container_has_dns_name_port_and_volume() -> Result<()> {
    let host = Host::with_busybox("served")?;
    host.shoal(&["network", "create", "front"])?;
    let script = "[ -f /www/index.html ] || hostname > /www/index.html; exec httpd -f -h /www";
    let run = [
        "run",
        "-d",
        "--name",
        "web",
        "--network",
        "front",
        "-p",
        "8080:80",
        "-v",
        "/www",
    ];
    let id = host.shoal(&[&run[..], &["busybox:1", "sh", "-c", script]].concat())?;
    let get = |from: &str| {
        let args = [
            "run",
            "--rm",
            "--network",
            "front",
            "busybox:1",
            "wget",
            "-qO-",
            from,
        ];
        host.shoal(&args)
    };
    let page = until("its page", WAIT_TIMEOUT, || get("http://web/"))?;
    ensure!(
        id.starts_with(page.trim()) && page.trim().len() == 12,
        "{page} {id}"
    );
    ensure!(host.shoal(&["port", "web"])? == "80/tcp -> 0.0.0.0:8080\n");
    ensure!(host.shoal(&["port", "web", "80"])? == "0.0.0.0:8080\n");
    until("its port", WAIT_TIMEOUT, || host.net()?.get("127.0.0.1:8080"))?;
    let volume = mount_at(&host, id.trim(), "/www")?;
    ensure!(
        volume.kind == "volume" && volume.name.starts_with(id.trim()),
        "{volume:?}"
    );
    // The anonymous volume survives a restart and is removed with `rm -v`.
    host.shoal(&["restart", "-t", "0", "web"])?;
    ensure!(until("its page again", WAIT_TIMEOUT, || get("http://web/"))? == page);
    let taken = [
        "run",
        "-d",
        "--network",
        "front",
        "-p",
        "8080:80",
        "busybox:1",
        "true",
    ];
    let printed = host.shoal_fails(125, &taken)?;
    ensure!(printed.contains("8080"), "{printed}");
    host.shoal(&["rm", "-fv", "web"])?;
    until("its volume to be removed", WAIT_TIMEOUT, || {
        let left = host.shoal(&["volume", "ls", "-q"])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;
    wait_no_layers(&host)?;
    host.finish()
}

#[test]
fn errors_include_next_step() -> Result<()> {
    let host = Host::with_busybox("refused")?;
    host.shoal(&busybox_args(&["run", "-d", "--name", "box"], &SLEEP))?;
    for (line, expect) in [
        ("start nobody", "no container"),
        ("rm nobody", "no container"),
        ("rename box /x", "letters"),
        ("stop --signal NOISE box", "a signal such as"),
        ("port box 80", "publishes no port"),
    ] {
        let printed = host.shoal_fails(1, &line.split(' ').collect::<Vec<_>>())?;
        ensure!(printed.contains(expect), "{line}: {printed}");
    }
    // A container that fails to start reports why, remains, and can be removed.
    host.shoal(&busybox_args(&["create", "--name", "wrong"], &["nosuch"]))?;
    let printed = host.shoal_fails(127, &["start", "wrong"])?;
    ensure!(printed.contains("nosuch"), "{printed}");
    ensure!(status(&host, "wrong")? == "Created");
    host.shoal(&["rm", "wrong"])?;
    host.shoal(&["rm", "-f", "box"])?;
    host.finish()
}

#[test]
fn update_changes_limits_without_restart() -> Result<()> {
    let host = Host::with_busybox("limits")?;
    host.shoal(&busybox_args(
        &["run", "-d", "--name", "box", "-m", "64m"],
        &SLEEP,
    ))?;
    let pid = |host: &Host| -> Result<String> { Ok(text(&row(host, "box")?.context("gone")?, "Pid")) };
    let before = pid(&host)?;
    host.shoal(&["update", "-m", "96m", "--pids-limit", "33", "-c", "512", "box"])?;
    let cgroups = host.run("cat", &format!("/proc/{before}/cgroup"))?;
    let cgroup_path = |controller: &str| {
        let line = cgroups.lines().find(|line| {
            let fields = line.split(':').nth(1).unwrap_or_default();
            fields.split(',').any(|name| name == controller) || fields.is_empty()
        });
        line.and_then(|line| line.splitn(3, ':').nth(2))
            .unwrap_or_default()
            .to_owned()
    };
    let read = |files: [String; 2]| files.iter().find_map(|file| fs::read_to_string(file).ok());
    until("the limits to be applied", WAIT_TIMEOUT, || {
        let memory = cgroup_path("memory");
        let pids = cgroup_path("pids");
        let memory = read([
            format!("/sys/fs/cgroup/memory{memory}/memory.limit_in_bytes"),
            format!("/sys/fs/cgroup{memory}/memory.max"),
        ]);
        let pids = read([
            format!("/sys/fs/cgroup/pids{pids}/pids.max"),
            format!("/sys/fs/cgroup{pids}/pids.max"),
        ]);
        ensure!(
            memory.as_deref() == Some("100663296\n") && pids.as_deref() == Some("33\n"),
            "{memory:?} {pids:?}"
        );
        Ok(())
    })?;
    ensure!(pid(&host)? == before);
    host.shoal(&["rm", "-f", "box"])?;
    host.finish()
}

/// Runs `client` with a gRPC channel to the host's daemon.
fn with_channel<T>(host: &Host, client: impl AsyncFnOnce(Channel) -> Result<T, Status>) -> Result<T> {
    let socket = host.external_path(&host.run_dir()).join("shoal.sock");
    let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let result = client(endpoint.connect().await?).await;
        result.map_err(|status| anyhow::anyhow!("{}", error_details(&status).message))
    })
}

fn input(request: exec_request::Request) -> ExecRequest {
    ExecRequest {
        request: Some(request),
    }
}

/// A container's output, the exit code from the attach stream, and the exit code from waiting.
type AttachResult = (String, Option<i32>, Option<i32>);

/// Attaches, waits and starts, in this order, with `abc` as input.
async fn attach_and_start(channel: Channel, id: &str) -> Result<AttachResult, Status> {
    let container = ContainerReference {
        node: String::new(),
        container: id.to_owned(),
    };
    let attach = AttachStart {
        container: id.to_owned(),
        options: Some(AttachOptions {
            stdin: true,
            replay: true,
            size: None,
        }),
        ..AttachStart::default()
    };
    let (sender, receiver) = tokio::sync::mpsc::channel(4);
    for request in [
        exec_request::Request::Attach(attach),
        exec_request::Request::Stdin(b"abc\n".to_vec()),
        exec_request::Request::StdinClose(StdinClose {}),
    ] {
        let sent = sender.send(input(request)).await;
        sent.map_err(|_closed| Status::internal("the receiver is closed"))?;
    }
    let requests = ReceiverStream::new(receiver);
    let mut output = ExecClient::new(channel.clone())
        .attach(requests)
        .await?
        .into_inner();
    let mut containers = ContainersClient::new(channel);
    let wait = v1::WaitContainerRequest {
        container: Some(container.clone()),
        condition: ContainerCondition::NextExit.into(),
    };
    let mut exit = containers.wait_container(wait).await?.into_inner();
    let start = v1::StartContainerRequest {
        container: Some(container),
        request_id: String::new(),
        awaits_client: true,
    };
    containers.start_container(start).await?;
    let mut printed = Vec::new();
    let mut code = None;
    while let Some(message) = output.message().await? {
        match message.response {
            Some(exec_response::Response::Stdout(bytes)) => printed.extend(bytes),
            Some(exec_response::Response::Exit(exit)) => code = Some(exit.code),
            _ => {}
        }
    }
    let waited = exit.message().await?.and_then(|ended| ended.exit_code);
    Ok((String::from_utf8_lossy(&printed).into_owned(), code, waited))
}

/// Follows the sequence of `docker run -i --rm`: create, attach, wait, start.
#[test]
fn attach_before_start_misses_no_output() -> Result<()> {
    let host = Host::with_busybox("attached")?;
    let script = ["sh", "-c", "echo first; cat; exit 4"];
    for _ in 0..3 {
        let id = host.shoal(&busybox_args(&["create", "--rm", "-i", "--name", "box"], &script))?;
        let result = with_channel(&host, async |channel| attach_and_start(channel, id.trim()).await)?;
        ensure!(
            result == ("first\nabc\n".to_owned(), Some(4), Some(4)),
            "{result:?}"
        );
        until("the container to be removed", WAIT_TIMEOUT, || {
            ensure!(row(&host, "box")?.is_none());
            Ok(())
        })?;
    }
    wait_no_layers(&host)?;
    host.finish()
}
