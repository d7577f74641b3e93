//! Translates the services of a Swarm stack, as its managers store them.

use super::{
    Import,
    engine::{Container, Engine, items, text},
    handover::SwarmService,
    secrets,
};
use crate::connect::Connection;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_core::model::{STACK_LABEL, ServiceSpec, StackSpec};
use std::collections::{BTreeMap, BTreeSet};

/// Returns `None` if no manager among the engines has the stack.
pub(super) async fn read<'a>(
    connection: &Connection,
    engines: &'a [Engine],
    name: &str,
    plan: bool,
) -> Result<Option<Import<'a>>> {
    let Some(home) = engines
        .iter()
        .find(|it| it.info["Swarm"]["ControlAvailable"] == true)
    else {
        return Ok(None);
    };
    let services = home
        .list("services", "label", &format!("{STACK_LABEL}={name}"))
        .await?;
    if services.is_empty() {
        return Ok(None);
    }
    let mut import = Import::new(
        home,
        StackSpec {
            name: name.to_owned(),
            ..StackSpec::default()
        },
    );
    let nodes = home.get("nodes").await?;
    for service in &services {
        let full = text(&service["Spec"]["Name"]);
        let result = async {
            let key = full
                .strip_prefix(&format!("{name}_"))
                .context("its name does not start with the stack's")?;
            let spec = translate(&mut import, connection, &service["Spec"]).await?;
            let containers = containers(home, engines, service).await?;
            if containers.iter().any(Container::is_running)
                || (spec.mode.replicas() == Some(0) && !spec.mode.is_job())
            {
                ensure!(!spec.mode.is_job(), "the job is running: wait for its end");
                let pins = if spec.mode.is_global() {
                    Vec::new()
                } else {
                    pins(&containers, items(&nodes))
                };
                import.handover.services.push(SwarmService {
                    id: text(&service["ID"]).to_owned(),
                    spec: service["Spec"].clone(),
                    running: containers.iter().filter(|it| it.is_running()).count(),
                    pins,
                    is_scattered: !spec.mode.is_global() && is_scattered(service, &containers),
                });
            } else {
                ensure!(
                    spec.ports.is_empty(),
                    "it has ended, but holds ports: scale it to 0 in Docker"
                );
            }
            import.spec.services.insert(key.to_owned(), spec);
            import.containers.insert(key.to_owned(), containers);
            anyhow::Ok(())
        };
        result
            .await
            .with_context(|| format!("cannot import service {full}"))?;
    }
    secrets::add_all(&mut import, connection, &services, plan).await?;
    Ok(Some(import))
}

async fn translate(
    import: &mut Import<'_>,
    connection: &Connection,
    original: &Value,
) -> Result<ServiceSpec> {
    let mut body = original.clone();
    for pointer in ["/Networks", "/TaskTemplate/Networks"] {
        for used in body
            .pointer_mut(pointer)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            let network = import
                .home
                .get(&format!("networks/{}", text(&used["Target"])))
                .await?;
            let name = text(&network["Name"]);
            if !["host", "none", "bridge"].contains(&name) {
                import.add_network(connection, name.to_owned(), &network).await?;
            }
            used["Target"] = name.into();
        }
    }
    Ok(ServiceSpec {
        docker_spec: String::new(),
        ..shoal_docker_json::service::notation::read(body, &BTreeMap::new())?
    })
}

/// Returns the running containers, or else the last one. Fails unless the service is at rest.
async fn containers<'a>(home: &Engine, engines: &'a [Engine], service: &Value) -> Result<Vec<Container<'a>>> {
    let state = text(&service["UpdateStatus"]["State"]);
    let mut tasks = home.list("tasks", "service", text(&service["ID"])).await?;
    ensure!(
        !state.ends_with("paused"),
        "its update is paused: complete it or roll it back in Docker"
    );
    tasks.sort_by_key(|it| (it["Slot"].as_u64(), it["Version"]["Index"].as_u64()));
    let is_live = |it: &&Value| {
        ["running", "ready", "complete"].contains(&text(&it["DesiredState"]))
            && it["Status"]["State"] != "complete"
    };
    let live = Vec::from_iter(tasks.iter().filter(is_live));
    let mut found = Vec::new();
    for task in &live {
        ensure!(
            task["Status"]["State"] == "running",
            "a task is {}: wait for it, or scale the service down in Docker",
            text(&task["Status"]["State"])
        );
        let host =
            home.get(&format!("nodes/{}", text(&task["NodeID"]))).await?["Description"]["Hostname"].take();
        found.push(container(engines, task).await?.with_context(|| {
            format!("it runs on {host}: name all of Docker's machines after the stack, such as root@a root@b")
        })?);
    }
    if let Some(last) = tasks.last()
        && live.is_empty()
    {
        found.extend(container(engines, last).await?);
    }
    ensure!(
        found
            .windows(2)
            .all(|it| it[0].json["Image"] == it[1].json["Image"]
                || it[0].json["Config"]["Image"] == it[1].json["Config"]["Image"]),
        "it is being updated: wait for that"
    );
    Ok(found)
}

pub(super) async fn container<'a>(engines: &'a [Engine], task: &Value) -> Result<Option<Container<'a>>> {
    let id = text(&task["Status"]["ContainerStatus"]["ContainerID"]);
    match engines
        .iter()
        .find(|it| task["NodeID"] == it.swarm_id() && !id.is_empty())
    {
        Some(engine) => engine.container(id).await,
        None => Ok(None),
    }
}

fn is_scattered(service: &Value, containers: &[Container<'_>]) -> bool {
    items(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"])
        .iter()
        .any(|it| text(&it["Source"]).contains(".Task.Slot"))
        && containers
            .windows(2)
            .any(|it| it[0].engine.node.id != it[1].engine.node.id)
}

fn pins(containers: &[Container<'_>], nodes: &[Value]) -> Vec<String> {
    let has_data = containers
        .iter()
        .flat_map(Container::mounts)
        .any(|it| it["Type"] != "tmpfs");
    let used = BTreeSet::from_iter(containers.iter().map(|it| it.engine.swarm_id()));
    nodes
        .iter()
        .map(|it| text(&it["ID"]))
        .filter(|it| has_data && !used.contains(it))
        .map(|it| format!("node.id!={it}"))
        .collect()
}
