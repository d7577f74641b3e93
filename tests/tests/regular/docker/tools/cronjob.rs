//! swarm-cronjob runs a labelled service once per schedule, by forcing an update of the listed spec.

use super::{ResponseStream, call, get_json, list};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, WAIT_TIMEOUT, text, until};

pub(super) fn replay(host: &Host) -> Result<()> {
    let mut events = ResponseStream::open(host, r#"/events?filters={"type":{"service":true}}"#)?;
    let spec = json!({
        "Name": "backup", "Labels": {"swarm.cronjob.enable": "true"}, "Mode": {"Replicated": {"Replicas": 0}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox:1", "Args": ["true"]}, "RestartPolicy": {"Condition": "none"},
        },
    });
    let id = text(&call(host, "201", "POST /services/create", &spec)?, "ID");
    let event = events.json()?;
    ensure!(event["Action"] == "create" && event["Actor"]["Attributes"]["name"] == "backup");
    for runs in 1..=2 {
        trigger(host, &id)?;
        // The next run is skipped while any task has another desired state.
        let is_over =
            |task: &Value| task["Status"]["State"] == "complete" && task["DesiredState"] == "shutdown";
        let tasks = until("the job to finish", WAIT_TIMEOUT, || {
            let tasks = list(host, r#"/tasks?filters={"service":{"backup":true}}"#)?;
            ensure!(tasks.len() == runs && tasks.iter().all(is_over), "{tasks:#?}");
            Ok(tasks)
        })?;
        let node = get_json(host, &format!("/nodes/{}", text(&tasks[0], "NodeID")))?;
        ensure!(node["Description"]["Hostname"] == host.name(), "{node:#}");
    }
    Ok(())
}

fn trigger(host: &Host, id: &str) -> Result<()> {
    let path = r#"/services?filters={"label":{"swarm.cronjob.enable":true}}"#;
    let service = list(host, path)?.pop().context("the service is not listed")?;
    let version = &service["Version"]["Index"];
    let mut spec = service["Spec"].clone();
    spec["Mode"]["Replicated"]["Replicas"] = json!(1);
    spec["TaskTemplate"]["ForceUpdate"] = version.clone();
    let line = format!("POST /services/{id}/update?registryAuthFrom=spec&version={version}");
    call(host, "200", &line, &spec)?;
    let updated = get_json(host, &format!("/services/{id}"))?;
    ensure!(
        updated["Spec"]["TaskTemplate"]["ForceUpdate"] == *version,
        "{updated:#}"
    );
    ensure!(updated["PreviousSpec"].is_object(), "{updated:#}");
    Ok(())
}
