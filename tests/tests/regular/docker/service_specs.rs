//! Services, tasks, secrets and configs through Docker's API: specs come back as sent, with Swarm's errors.

use super::{call, get_json};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::Host;

#[test]
fn specs_come_back_as_sent() -> Result<()> {
    let host = Host::with_busybox("specs")?;
    let sent = json!({
        "Name": "web", "Labels": {}, "Mode": {"Replicated": {"Replicas": 1}},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "busybox:1", "Args": ["sleep", "1000"], "Env": ["Z=1", "A=2"], "StopSignal": "KILL",
                "Isolation": "default",
            },
            "Resources": {}, "ForceUpdate": 7, "Runtime": "container",
        },
    });
    call(&host, "201", "POST /services/create", &sent)?;
    let first = host.running("web", 1)?;
    update(&host, "200", "", &sent)?;
    let shown = get_json(&host, "/services/web")?;
    ensure!(
        shown["Spec"] == sent && shown["PreviousSpec"].is_null(),
        "{shown:#}"
    );
    ensure!(host.running("web", 1)? == first, "the same spec replaced a task");
    ensure!(shown["Endpoint"] == json!({"Spec": {}}), "{shown:#}");
    check_update_by_shoal(&host, &sent, &first[0])?;
    check_service_errors(&host, &sent)?;
    check_configs(&host)?;
    let unnamed = json!({"TaskTemplate": {"ContainerSpec": {"Image": "localhost:1/absent"}}, "Mode": {"Replicated": {"Replicas": 0}}});
    let id = call(&host, "201", "POST /services/create", &unnamed)?["ID"].take();
    let shown = get_json(&host, &format!("/services/{}", id.as_str().context("no ID")?))?;
    ensure!(
        shown["Spec"]["Name"]
            .as_str()
            .is_some_and(|name| !name.is_empty()),
        "{shown:#}"
    );
    host.finish()
}

/// Updates the service `web` from its current version.
fn update(host: &Host, status: &str, query: &str, spec: &Value) -> Result<Value> {
    let version = get_json(host, "/services/web")?["Version"]["Index"].take();
    call(
        host,
        status,
        &format!("POST /services/web/update?version={version}{query}"),
        spec,
    )
}

fn check_update_by_shoal(host: &Host, sent: &Value, first_task: &str) -> Result<()> {
    let flags = "service update -q --update-monitor 1ms --env-add B=3 --replicas 2 web";
    host.shoal(&flags.split(' ').collect::<Vec<_>>())?;
    let shown = get_json(host, "/services/web")?;
    let template = &shown["Spec"]["TaskTemplate"];
    ensure!(
        template["ContainerSpec"]["Env"] == json!(["Z=1", "A=2", "B=3"]),
        "{shown:#}"
    );
    ensure!(shown["PreviousSpec"] == *sent, "{shown:#}");
    let tasks = get_json(host, r#"/tasks?filters={"service":["web"]}"#)?;
    let tasks = tasks.as_array().context("no list")?;
    ensure!(tasks.len() == 3, "{tasks:#?}");
    for task in tasks {
        let expected = if task["ID"] == first_task {
            &sent["TaskTemplate"]
        } else {
            template
        };
        ensure!(
            task["Spec"]["ContainerSpec"] == expected["ContainerSpec"],
            "{task:#}"
        );
    }
    let old = tasks
        .iter()
        .find(|task| task["ID"] == first_task)
        .context("the first task is not listed")?;
    let container = old["Status"]["ContainerStatus"]["ContainerID"]
        .as_str()
        .context("no container")?;
    let config = get_json(host, &format!("/containers/{container}/json"))?["Config"].take();
    let is_own_spec = config["Env"]
        .as_array()
        .is_some_and(|env| !env.contains(&json!("B=3")));
    ensure!(
        is_own_spec && config["Labels"]["com.docker.swarm.node.id"] == old["NodeID"],
        "{config:#}"
    );
    update(host, "200", "&rollback=previous", sent)?;
    let back = get_json(host, "/services/web")?;
    ensure!(
        back["Spec"] == *sent && back["PreviousSpec"] == shown["Spec"],
        "{back:#}"
    );
    Ok(())
}

fn check_error(host: &Host, status: &str, line: &str, body: &Value, phrase: &str) -> Result<()> {
    let error = call(host, status, line, body)?;
    ensure!(
        error["message"]
            .as_str()
            .is_some_and(|message| message.contains(phrase)),
        "{line}: {error}"
    );
    Ok(())
}

fn check_service_errors(host: &Host, sent: &Value) -> Result<()> {
    let create = "POST /services/create";
    let with_secret = json!({"TaskTemplate": {"ContainerSpec": {"Image": "busybox:1", "Secrets": [{"SecretName": "key"}]}}});
    let with_network =
        json!({"TaskTemplate": {"ContainerSpec": {"Image": "busybox:1"}, "Networks": [{"Target": "back"}]}});
    let node = get_json(host, "/nodes")?[0].take();
    let id = node["ID"].as_str().context("no ID")?;
    let version = &node["Version"]["Index"];
    let demote = format!("POST /nodes/{id}/update?version={version}");
    for (status, line, body, phrase) in [
        ("409", create, sent, "service web already exists"),
        ("400", create, &with_secret, "secret not found: key"),
        ("404", create, &with_network, "network back not found"),
        (
            "400",
            "POST /services/web/update",
            sent,
            "invalid service version",
        ),
        (
            "404",
            r#"GET /tasks?filters={"service":["db"]}"#,
            &Value::Null,
            "service db not found",
        ),
        (
            "400",
            &demote,
            &json!({"Role": "worker"}),
            "attempting to demote the last manager",
        ),
    ] {
        check_error(host, status, line, body, phrase)?;
    }
    Ok(())
}

fn check_configs(host: &Host) -> Result<()> {
    let name = "c".repeat(64);
    let mut spec = json!({"Name": name, "Labels": {}, "Data": "b25l"});
    call(host, "201", "POST /configs/create", &spec)?;
    let listed = get_json(host, "/configs")?;
    ensure!(listed[0]["Spec"] == spec, "{listed:#}");
    let line = format!(
        "POST /configs/{name}/update?version={}",
        listed[0]["Version"]["Index"]
    );
    spec["Data"] = "dHdv".into();
    spec["Labels"]["a"] = "b".into();
    call(host, "200", &line, &spec)?;
    let listed = get_json(host, r#"/configs?filters={"label":["a="]}"#)?;
    ensure!(listed[0]["Spec"] == spec, "{listed:#}");
    Ok(())
}
