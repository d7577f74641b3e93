//! Docker's commands for a swarm, against a cluster: nodes, services, stacks, secrets and configs.

use super::{docker, docker_fails, docker_with, inspected, request, rows};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, PATIENCE, SLEEP, text, until};

#[test]
fn services_are_made_changed_and_rolled_back() -> Result<()> {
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

    it_is_changed(&host)?;
    docker(&host, &["service", "rm", "web"])?;
    docker(&host, &["secret", "rm", "key"])?;
    docker(&host, &["config", "rm", "page"])?;
    docker_fails(&host, &["service", "inspect", "web"], "no such service: web")?;
    host.finish()
}

fn it_is_changed(host: &Host) -> Result<()> {
    let first = host.running("web", 1)?;
    docker(host, &["service", "scale", "-d", "web=2"])?;
    let both = host.running("web", 2)?;
    ensure!(both.contains(&first[0]), "a scale replaced a task");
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
        "the node has tasks"
    );
    a_stale_update_is_refused(host, &shown)
}

fn a_stale_update_is_refused(host: &Host, shown: &Value) -> Result<()> {
    let path = format!(
        "http://docker/services/web/update?version={}",
        shown["Version"]["Index"].as_u64().unwrap_or(0) - 1
    );
    let body = shown["Spec"].to_string();
    let said = request(host, "500", &["-X", "POST", "-d", &body, &path])?;
    ensure!(said.contains("update out of sequence"), "{said}");
    Ok(())
}

/// An update by Docker's client must not lose what only Shoal has words for, nor replace tasks for nothing.
#[test]
fn what_docker_has_no_words_for_stays() -> Result<()> {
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

/// Docker 20.10 reads no file without a version.
const STACK: &str = "version: '3.8'\n\
    services:\n  web:\n    image: busybox:1\n    command: sh -c 'cat /page; exec sleep 1000'\n    \
    stop_signal: KILL\n    configs: [page]\nconfigs: {page: {file: ./page}}\n";

#[test]
fn both_clients_see_each_others_stacks() -> Result<()> {
    let host = Host::with_busybox("stacks")?;
    std::fs::write(host.folder().join("page"), "hello\n")?;
    let file = host.folder().join("stack.yaml").display().to_string();
    std::fs::write(&file, STACK)?;
    let names = |rows: Vec<Value>| rows.iter().map(|row| text(row, "Name")).collect::<Vec<_>>();
    let shoals = |host: &Host| -> Result<_> {
        shoal_tests::json_lines(&host.shoal(&["stack", "ls", "--format", "json"])?).map(names)
    };

    docker(&host, &["stack", "deploy", "-c", &file, "one"])?;
    host.running("one_web", 1)?;
    ensure!(shoals(&host)? == ["one"], "Shoal does not see the stack");
    ensure!(
        host.shoal(&["stack", "services", "one"])?.contains("one_web"),
        "nor its service"
    );
    // Again, by either client: nothing changes.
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
    ensure!(rows(&host, &["stack", "ps", "two"])?.len() == 1, "nor its task");
    let task = host.running("two_web", 1)?;
    docker(&host, &["service", "scale", "-d", "two_web=2"])?;
    ensure!(
        host.running("two_web", 2)?.contains(&task[0]),
        "a scale replaced a task"
    );

    docker(&host, &["stack", "rm", "two"])?;
    host.shoal(&["stack", "rm", "one"])?;
    ensure!(shoals(&host)?.is_empty(), "Shoal still has a stack");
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
fn a_swarm_is_begun_and_left() -> Result<()> {
    let options = HostOptions {
        dev: false,
        ..HostOptions::default()
    };
    let mut host = Host::new("begun", options)?;
    host.start_daemon()?;
    let state = |host: &Host| docker(host, &["info", "--format", "{{.Swarm.LocalNodeState}}"]);
    until("the socket to be served", PATIENCE, || state(&host).map(drop))?;
    ensure!(state(&host)?.trim() == "inactive", "it is in a cluster already");
    docker_fails(&host, &["service", "ls"], "no manager of a cluster")?;
    let said = docker(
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
    ensure!(said.contains("docker swarm join --token SHOAL-1-"), "{said}");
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
    docker_fails(
        &host,
        &["swarm", "update", "--autolock"],
        "EncryptionConfig is not supported",
    )?;
    docker(&host, &["swarm", "leave", "--force"])?;
    ensure!(state(&host)?.trim() == "inactive", "it is still in the cluster");
    host.finish()
}
