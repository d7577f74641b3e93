//! Docker's swarm commands against a cluster: nodes, services, stacks, secrets and configs.

use super::{docker, docker_fails, docker_output, docker_with, inspected, request, rows};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, text, until, wait_nodes};
use std::{io::Read, process::Stdio};

#[test]
fn service_create_update_and_rollback() -> Result<()> {
    let host = Host::with_busybox("swarm")?;
    let nodes = rows(&host, &["node", "ls"])?;
    ensure!(
        nodes.len() == 1 && nodes[0]["ManagerStatus"] == "Leader",
        "{nodes:#?}"
    );
    docker(&host, &["node", "update", "--label-add", "zone=a", "swarm"])?;
    docker_with(&host, &["secret", "create", "key", "-"], b"s3cret\n")?;
    docker_with(&host, &["config", "create", "page", "-"], b"hello\n")?;
    docker(&host, &["network", "create", "-d", "overlay", "back"])?;
    let create = [
        "service",
        "create",
        "-q",
        "--name",
        "web",
        "--network",
        "back",
        "--secret",
        "key",
        "--config",
        "page",
    ];
    let more = [
        "--constraint",
        "node.labels.zone==a",
        "--stop-signal",
        "KILL",
        "--health-interval",
        "1s",
        "--health-cmd",
        "true",
        "busybox:1",
    ];
    let program = ["sh", "-c", "cat /run/secrets/key /page; exec sleep 1000"];
    docker(&host, &[&create[..], &more, &program].concat())?;
    let listed = rows(&host, &["service", "ls"])?;
    ensure!(
        listed[0]["Replicas"] == "1/1" && listed[0]["Image"] == "busybox:1",
        "{listed:#?}"
    );
    let logged = docker(&host, &["service", "logs", "--raw", "web"])?;
    ensure!(logged == "s3cret\nhello\n", "{logged}");

    check_updates(&host)?;
    docker(&host, &["service", "rm", "web"])?;
    docker(&host, &["secret", "rm", "key"])?;
    docker(&host, &["config", "rm", "page"])?;
    docker_fails(&host, &["service", "inspect", "web"], "no such service: web")?;
    host.finish()
}

fn check_updates(host: &Host) -> Result<()> {
    let first = host.running("web", 1)?;
    docker(host, &["service", "scale", "-d", "web=2"])?;
    let both = host.running("web", 2)?;
    ensure!(both.contains(&first[0]), "scaling replaced a task");
    docker(
        host,
        &[
            "service",
            "update",
            "-q",
            "--env-add",
            "A=b",
            "--update-parallelism",
            "0",
            "web",
        ],
    )?;
    let shown = inspected(host, "service", "web")?;
    let container = &shown["Spec"]["TaskTemplate"]["ContainerSpec"];
    ensure!(container["Env"][0] == "A=b", "{shown:#}");
    ensure!(container["Healthcheck"]["Test"][1] == "true", "{shown:#}");
    let before_rollback = shown;
    docker(host, &["service", "rollback", "-q", "web"])?;
    let shown = inspected(host, "service", "web")?;
    ensure!(
        shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"].is_null(),
        "{shown:#}"
    );
    let tasks = rows(host, &["service", "ps", "web"])?;
    ensure!(tasks.len() == 5 || tasks.len() == 6, "{tasks:#?}");
    ensure!(
        !rows(host, &["node", "ps", "self"])?.is_empty(),
        "node ps lists no tasks"
    );
    check_stale_update_is_rejected(host, &before_rollback)
}

fn check_stale_update_is_rejected(host: &Host, shown: &Value) -> Result<()> {
    let path = format!(
        "http://docker/services/web/update?version={}",
        shown["Version"]["Index"]
    );
    let body = shown["Spec"].to_string();
    let output = request(host, "500", &["-X", "POST", "-d", &body, &path])?;
    ensure!(output.contains("update out of sequence"), "{output}");
    Ok(())
}

/// An update through Docker's CLI must keep Shoal-only settings and must not replace tasks needlessly.
#[test]
fn docker_update_keeps_shoal_only_settings() -> Result<()> {
    let host = Host::with_busybox("words")?;
    host.create(
        "web",
        &["--cpu-shares", "512", "--host", "gate:host-gateway"],
        &SLEEP,
    )?;
    let task = host.running("web", 1)?;
    docker(&host, &["service", "update", "-q", "--label-add", "a=b", "web"])?;
    let service = host.inspect("service", "web")?;
    let container = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
    ensure!(container["CpuShares"] == 512, "{service:#}");
    ensure!(service["Spec"]["Labels"]["a"] == "b", "{service:#}");
    ensure!(host.running("web", 1)? == task, "a label replaced a task");
    host.finish()
}

/// Only `up` makes a service keep its files, and the compose file does not say so.
#[test]
fn stack_deploys_of_both_clients_keep_the_anonymous_volume_of_a_project() -> Result<()> {
    let host = Host::with_busybox("modes")?;
    let file = host.dir().join("stack.yaml").display().to_string();
    let stack = "version: '3.8'\nservices:\n  db:\n    image: busybox:1\n    command: sleep 1000\n    \
        stop_signal: KILL\n    volumes: [/data]\n";
    std::fs::write(&file, stack)?;
    host.shoal(&["compose", "-f", &file, "-p", "shop", "up", "-d"])?;
    let old = host.running("shop_db", 1)?;
    host.shoal(&["exec", &old[0], "sh", "-c", "echo rows >/data/table"])?;

    std::fs::write(&file, format!("{stack}    environment: [A=1]\n"))?;
    docker(&host, &["stack", "deploy", "-c", &file, "shop"])?;
    let new = until("the new task", WAIT_TIMEOUT, || {
        let tasks = host.running("shop_db", 1)?;
        ensure!(tasks != old, "the old task still runs");
        Ok(tasks)
    })?;
    let table = host.shoal(&["exec", &new[0], "cat", "/data/table"])?;
    ensure!(table == "rows\n", "{table}");

    std::fs::write(&file, format!("{stack}    environment: [A=2]\n"))?;
    host.shoal(&["stack", "deploy", "-q", "-c", &file, "shop"])?;
    let newest = host.running("shop_db", 1)?;
    ensure!(newest != new, "the task was not replaced");
    let table = host.shoal(&["exec", &newest[0], "cat", "/data/table"])?;
    ensure!(table == "rows\n", "{table}");
    host.finish()
}

/// Docker 20.10 requires a `version` key.
const STACK: &str = "version: '3.8'\n\
    services:\n  web:\n    image: busybox:1\n    command: sh -c 'cat /page; exec sleep 1000'\n    \
    stop_signal: KILL\n    configs: [page]\nconfigs: {page: {file: ./page}}\n";

#[test]
fn both_clients_see_each_others_stacks() -> Result<()> {
    let host = Host::with_busybox("stacks")?;
    std::fs::write(host.dir().join("page"), "hello\n")?;
    let file = host.dir().join("stack.yaml").display().to_string();
    std::fs::write(&file, STACK)?;
    let names = |rows: Vec<Value>| rows.iter().map(|row| text(row, "Name")).collect::<Vec<_>>();
    let shoal_stacks = |host: &Host| -> Result<_> {
        shoal_tests::json_lines(&host.shoal(&["stack", "ls", "--format", "json"])?).map(names)
    };

    docker(&host, &["stack", "deploy", "-c", &file, "one"])?;
    host.running("one_web", 1)?;
    ensure!(shoal_stacks(&host)? == ["one"], "Shoal does not see the stack");
    ensure!(
        host.shoal(&["stack", "services", "one"])?.contains("one_web"),
        "Shoal does not see the stack's service"
    );
    // Deploying again changes nothing.
    let task = host.running("one_web", 1)?;
    docker(&host, &["stack", "deploy", "-c", &file, "one"])?;
    ensure!(
        host.running("one_web", 1)? == task,
        "the same file replaced a task"
    );

    host.shoal(&["stack", "deploy", "-c", &file, "two"])?;
    ensure!(
        names(rows(&host, &["stack", "ls"])?) == ["one", "two"],
        "Docker does not see the stack"
    );
    let services = rows(&host, &["stack", "services", "two"])?;
    ensure!(
        services.len() == 1 && services[0]["Replicas"] == "1/1",
        "{services:#?}"
    );
    ensure!(
        rows(&host, &["stack", "ps", "two"])?.len() == 1,
        "Docker does not see the stack's task"
    );
    let task = host.running("two_web", 1)?;
    docker(&host, &["service", "scale", "-d", "two_web=2"])?;
    ensure!(
        host.running("two_web", 2)?.contains(&task[0]),
        "scaling replaced a task"
    );

    docker(&host, &["stack", "rm", "two"])?;
    host.shoal(&["stack", "rm", "one"])?;
    ensure!(shoal_stacks(&host)?.is_empty(), "Shoal still has a stack");
    ensure!(
        rows(&host, &["stack", "ls"])?.is_empty(),
        "Docker still has a stack"
    );
    ensure!(
        docker(&host, &["config", "ls", "-q"])?.is_empty(),
        "a config is left"
    );
    host.finish()
}

#[test]
fn swarm_init_and_leave() -> Result<()> {
    let options = HostOptions {
        dev: false,
        ..HostOptions::default()
    };
    let mut host = Host::new("begun", options)?;
    host.start_daemon()?;
    let state = |host: &Host| docker(host, &["info", "--format", "{{.Swarm.LocalNodeState}}"]);
    until("the socket to be served", WAIT_TIMEOUT, || state(&host).map(drop))?;
    ensure!(state(&host)?.trim() == "inactive", "it is in a cluster already");
    docker_fails(&host, &["service", "ls"], "This node is not a swarm manager")?;
    let output = docker(
        &host,
        &[
            "swarm",
            "init",
            "--advertise-addr",
            "127.0.0.1",
            "--listen-addr",
            "127.0.0.1:2377",
        ],
    )?;
    ensure!(output.contains("docker swarm join --token SHOAL-1-"), "{output}");
    ensure!(state(&host)?.trim() == "active", "it is in no cluster");
    let token = || docker(&host, &["swarm", "join-token", "-q", "worker"]);
    let before = token()?;
    docker(&host, &["swarm", "join-token", "--rotate", "worker"])?;
    ensure!(token()? != before, "the token is the same");
    docker(&host, &["swarm", "update", "--task-history-limit", "2"])?;
    let shown: Value =
        serde_json::from_str(&docker(&host, &["info", "--format", "{{json .Swarm.Cluster}}"])?)?;
    let limit = shown.pointer("/Spec/Orchestration/TaskHistoryRetentionLimit");
    ensure!(limit.context("no limit")? == 2, "{shown:#}");
    docker(&host, &["swarm", "leave", "--force"])?;
    ensure!(state(&host)?.trim() == "inactive", "it is still in the cluster");
    host.finish()
}

#[test]
fn a_second_node_joins_runs_a_task_and_is_removed() -> Result<()> {
    let lan = Lan::new()?;
    let one = lan.host("one")?;
    let two = lan.host("two")?;
    one.load_busybox()?;
    let output = docker(&one, &["swarm", "init"])?;
    let join = output
        .lines()
        .find_map(|line| line.trim().strip_prefix("docker "));
    let join: Vec<&str> = join.with_context(|| output.clone())?.split(' ').collect();
    let joined = docker(&two, &join)?;
    ensure!(joined.contains("as a worker"), "{joined}");
    wait_nodes(&one, 2)?;
    docker_fails(&two, &["node", "ls"], "manager")?;

    let create = "service create -d --name web --constraint node.hostname==two --stop-signal KILL --container-label a=b busybox:1 sh -c";
    let mut create: Vec<&str> = create.split(' ').collect();
    create.push("echo started; exec sleep 1000");
    docker(&one, &create)?;
    one.running("web", 1)?;
    let tasks = rows(&one, &["service", "ps", "web"])?;
    ensure!(tasks[0]["Node"] == "two", "{tasks:#?}");
    ensure!(
        rows(&one, &["ps"])?.is_empty(),
        "the manager lists another node's container"
    );
    check_worker_serves_its_containers(&two)?;
    until("the task's log on the manager", WAIT_TIMEOUT, || {
        let logged = docker(&one, &["service", "logs", "--raw", "web"])?;
        ensure!(logged == "started\n", "{logged}");
        Ok(())
    })?;

    docker(&one, &["node", "update", "--availability", "drain", "two"])?;
    until("the drained node to be empty", WAIT_TIMEOUT, || {
        ensure!(rows(&two, &["ps"])?.is_empty(), "a container runs");
        Ok(())
    })?;
    docker(&one, &["service", "rm", "web"])?;
    for (command, status) in [("promote", "Reachable"), ("demote", "")] {
        docker(&one, &["node", command, "two"])?;
        until(&format!("the node to be {command}d"), WAIT_TIMEOUT, || {
            let listed = rows(&one, &["node", "ls", "-f", "name=two"])?;
            ensure!(listed[0]["ManagerStatus"] == status, "{listed:#?}");
            let control = docker(&two, &["info", "--format", "{{.Swarm.ControlAvailable}}"])?;
            ensure!(control.trim() == (command == "promote").to_string(), "{control}");
            Ok(())
        })?;
    }
    docker(&two, &["swarm", "leave"])?;
    docker(&one, &["node", "rm", "--force", "two"])?;
    ensure!(
        rows(&one, &["node", "ls"])?.len() == 1,
        "the node is still listed"
    );
    two.finish()?;
    one.finish()
}

fn check_worker_serves_its_containers(worker: &Host) -> Result<()> {
    let listed = rows(worker, &["ps", "-f", "label=a=b"])?;
    ensure!(listed.len() == 1, "{listed:#?}");
    let id = text(&listed[0], "ID");
    let name = text(&listed[0], "Names");
    for reference in [id.as_str(), &name, "web.1"] {
        let found = inspected(worker, "container", reference)?;
        ensure!(
            found["State"]["Running"] == true && found["Config"]["Labels"]["a"] == "b",
            "{found:#}"
        );
    }
    docker_fails(worker, &["logs", "nosuch"], "No such container: nosuch")?;
    docker_fails(worker, &["rm", &id], "container is running")?;
    let output = docker_output(
        worker,
        &["exec", "-i", &id, "sh", "-c", "cat; echo err >&2; exit 4"],
        b"abc",
    )?;
    ensure!(
        output.status.code() == Some(4) && output.stdout == b"abc" && output.stderr == b"err\n",
        "{output:?}"
    );
    docker(
        worker,
        &["exec", "-d", &id, "sh", "-c", "touch /detached; exec sleep 999"],
    )?;
    until("the log, and the detached command", WAIT_TIMEOUT, || {
        ensure!(docker(worker, &["logs", &id])? == "started\n", "unexpected log");
        ensure!(
            docker(worker, &["top", &id])?.contains("sleep 999"),
            "the detached command is not running"
        );
        ensure!(docker(worker, &["diff", &id])?.contains("A /detached"), "no file");
        Ok(())
    })?;
    let attach = format!("http://docker/containers/{id}/attach?stream=1&stdout=1&logs=1");
    let socket = worker.run_dir().join("docker.sock");
    let mut curl = worker.command("curl");
    curl.args(["-sN", "--max-time", "30", "-X", "POST", &attach, "--unix-socket"])
        .arg(socket);
    let mut attached = curl.stdout(Stdio::piped()).spawn()?;
    let mut frame = [0; 16];
    attached
        .stdout
        .take()
        .context("no output")?
        .read_exact(&mut frame)?;
    attached.kill()?;
    attached.wait()?;
    ensure!(frame.ends_with(b"started\n"), "{frame:?}");
    Ok(())
}
