//! A stack's tasks as a node's socket shows them: the same on a manager and on a worker, by `container_name` and by
//! Compose's labels.

use super::{api_command, compose_program, docker, docker_fails, inspected, request, rows};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, finish, text, until};
use std::fs;

const PROJECT: &str = r#"
services:
  db:
    image: busybox:1
    init: true
    hostname: "db-{{.Node.Hostname}}"
    command: sh -c "echo begun; exec sleep 1000"
    deploy: {mode: global, restart_policy: {delay: 0s}}
    container_name: database
"#;

const BY_LABELS: &str = r#"http://docker/containers/json?all=1&filters={"label":["com.docker.compose.project=shop","com.docker.compose.service=db"]}"#;

fn deploy(manager: &Host, project: &str) -> Result<()> {
    let file = manager.dir().join("compose.yaml");
    fs::write(&file, project)?;
    manager.shoal(&["stack", "deploy", "-c", &file.display().to_string(), "shop"])?;
    manager.wait_running("shop_db", 2).map(drop)
}

fn running(host: &Host, name: &str) -> Result<Value> {
    until("a running task with the name", WAIT_TIMEOUT, || {
        let found = inspected(host, "container", name)?;
        ensure!(found["State"]["Running"] == true, "{found:#}");
        Ok(found)
    })
}

/// Checks the node's task and its network, and returns the parts that must be equal on all nodes.
fn check_task(host: &Host) -> Result<Value> {
    let task = running(host, "database")?;
    let id = text(&task, "Id");
    let labels = &task["Config"]["Labels"];
    ensure!(task["Name"] == "/database", "{task:#}");
    ensure!(
        task["Config"]["Hostname"] == format!("db-{}", host.name()),
        "{task:#}"
    );
    ensure!(labels["com.docker.swarm.node.id"].is_string(), "{labels:#}");
    let endpoint = &task["NetworkSettings"]["Networks"]["shop_default"];
    let address = format!("{}/{}", text(endpoint, "IPAddress"), endpoint["IPPrefixLen"]);
    let interfaces = docker(host, &["exec", "database", "ip", "address"])?;
    ensure!(
        interfaces.contains(&format!("inet {}/", text(endpoint, "IPAddress"))),
        "{endpoint:#}\n{interfaces}"
    );
    ensure!(docker(host, &["logs", "database"])? == "begun\n", "no log");
    for filter in ["name=^database$", "name=shop_db"] {
        let found = docker(host, &["ps", "-q", "--no-trunc", "-f", filter])?;
        ensure!(found.trim() == id, "{filter}: {found}");
    }
    let listed: Value = serde_json::from_str(&request(host, "200", &["--globoff", BY_LABELS])?)?;
    ensure!(
        listed[0]["Names"][0] == "/database" && listed[1].is_null(),
        "{listed:#}"
    );
    let network = inspected(host, "network", "shop_default")?;
    ensure!(
        network["Containers"][&id]["IPv4Address"] == address,
        "{network:#}"
    );
    let keys = [
        "stack.namespace",
        "swarm.service.id",
        "compose.container-number",
        "compose.oneoff",
    ];
    let common = keys.map(|key| &labels[format!("com.docker.{key}")]);
    ensure!(common.iter().all(|value| value.is_string()), "{labels:#}");
    let endpoint = ["NetworkID", "Aliases"].map(|key| &endpoint[key]);
    let network = ["Id", "Driver", "Labels", "IPAM"].map(|key| &network[key]);
    Ok(json!([common, endpoint, network]))
}

/// Runs a Compose project with the stack's name and service beside the task.
fn check_compose_leaves_task(host: &Host) -> Result<()> {
    let before = running(host, "database")?;
    let file = host.dir().join("local.yaml");
    let project = "services: {db: {image: 'busybox:1', init: true, network_mode: none, command: sleep 1000}}";
    fs::write(&file, project)?;
    for args in [
        &["up", "-d", "--remove-orphans"][..],
        &["down", "--remove-orphans"],
    ] {
        let mut compose = api_command(host, compose_program());
        let output = compose
            .args(["-p", "shop", "-f"])
            .arg(&file)
            .args(args)
            .output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    let after = inspected(host, "container", "database")?;
    ensure!(after["State"] == before["State"], "{after:#}");
    Ok(())
}

#[test]
fn every_node_shows_a_task_by_name_labels_and_network() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let manager = &hosts[0];
    let worker = &hosts[1];
    // An alias of the same name keeps the task spec equal, as it is after an upgrade.
    deploy(
        manager,
        &PROJECT.replace(
            "container_name: database",
            "networks: {default: {aliases: [database]}}",
        ),
    )?;
    let unnamed = text(&rows(worker, &["ps", "--no-trunc"])?[0], "ID");
    deploy(manager, PROJECT)?;
    ensure!(
        running(worker, "database")?["Id"] == unnamed,
        "the name replaced the task"
    );
    let on_manager = check_task(manager)?;
    let on_worker = check_task(worker)?;
    ensure!(on_manager == on_worker, "{on_manager:#}\n{on_worker:#}");
    docker_fails(
        worker,
        &["run", "--rm", "--network", "shop_default", "busybox:1", "true"],
        "shop_default",
    )?;

    docker(worker, &["kill", "database"])?;
    ensure!(
        running(worker, "database")?["Id"] != unnamed,
        "the task was not replaced"
    );
    check_task(worker)?;
    check_compose_leaves_task(worker)?;
    let events = docker(
        worker,
        &["events", "--since=1", "--until=0s", "-f", "container=database"],
    )?;
    ensure!(events.contains("com.docker.compose.service=db"), "{events}");

    hosts[0].kill_daemon()?;
    let offline = inspected(&hosts[1], "container", "database")?;
    let endpoint = &offline["NetworkSettings"]["Networks"]["shop_default"];
    ensure!(!text(endpoint, "IPAddress").is_empty(), "{offline:#}");
    hosts[0].start_daemon()?;
    finish(hosts)
}
