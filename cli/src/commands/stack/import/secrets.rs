//! Reads a Swarm stack's configs from a manager, and its secrets from containers, since the API never returns those.

use super::{
    Import,
    engine::{Container, items, text, until},
    swarm,
};
use crate::connect::Connection;
use anyhow::{Context, Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{PayloadKind, STACK_LABEL, StackPayload};
use shoal_docker_json::{Fields, payload};
use std::collections::BTreeSet;

pub(super) async fn add_all(
    import: &mut Import<'_>,
    connection: &Connection,
    services: &[Value],
    plan: bool,
) -> Result<()> {
    for (kind, list, key) in [
        (PayloadKind::Secret, "Secrets", "SecretID"),
        (PayloadKind::Config, "Configs", "ConfigID"),
    ] {
        let uses = services
            .iter()
            .flat_map(|it| items(&it["Spec"]["TaskTemplate"]["ContainerSpec"][list]));
        for id in BTreeSet::from_iter(uses.map(|it| text(&it[key]))) {
            let mut object = import.home.get(&format!("{}s/{id}", kind.name())).await?;
            let (mut spec, content) = payload::read_spec(Fields::new("", object["Spec"].take())?, kind)?;
            let name = spec.name.clone();
            let is_own = spec.labels.remove(STACK_LABEL).as_ref() == Some(&import.spec.name);
            let request = v1::GetPayloadRequest {
                kind: v1::PayloadKind::from(kind).into(),
                reference: name.clone(),
            };
            let declared = if !is_own && connection.payloads().get_payload(request).await.is_ok() {
                import.warnings.push(format!(
                    "Shoal has a {} {name} already, which is used instead of Docker's",
                    kind.name()
                ));
                StackPayload::External(name.clone())
            } else {
                let content = match kind {
                    PayloadKind::Config => content.unwrap_or_default(),
                    PayloadKind::Secret => {
                        // A container has only the template's result.
                        spec.template = false;
                        read(import, (id, &name), plan)
                            .await
                            .with_context(|| format!("cannot read secret {name}"))?
                    }
                };
                import
                    .external
                    .extend((!is_own).then(|| (kind.name(), name.clone())));
                StackPayload::Own {
                    spec,
                    content: Some(content.into()),
                }
            };
            if kind == PayloadKind::Secret {
                &mut import.spec.secrets
            } else {
                &mut import.spec.configs
            }
            .insert(name, declared);
        }
    }
    Ok(())
}

async fn read(import: &Import<'_>, (id, name): (&str, &str), plan: bool) -> Result<Vec<u8>> {
    let running = || {
        import
            .containers
            .iter()
            .flat_map(|(key, all)| all.iter().filter(|it| it.is_running()).map(move |it| (key, it)))
    };
    let uses = |key: &String| {
        import.spec.services[key]
            .task
            .container
            .payloads
            .iter()
            .any(|it| it.kind == PayloadKind::Secret && it.source == name)
    };
    match running().find(|it| uses(it.0)) {
        Some((_, container)) => read_from(container, id).await,
        None if plan => Ok(vec![0]),
        None => {
            read_unused(
                import,
                running().next().context("no container is running")?.1,
                (id, name),
            )
            .await
        }
    }
}

/// Reads Docker's own mount, because a path inside the container could lead anywhere.
async fn read_from(container: &Container<'_>, secret: &str) -> Result<Vec<u8>> {
    let path = format!(
        "{}/containers/{}/mounts/secrets/{secret}",
        text(&container.engine.info["DockerRootDir"]),
        container.id()
    );
    let script = r#"base64 -w0 "/proc/$(cat /var/run/docker.pid 2>/dev/null || echo self)/root$1""#;
    Ok(STANDARD.decode(container.engine.server.run(script, &[&path]).await?)?)
}

/// Mounts the secret in a temporary service that sleeps in the image of `other`.
async fn read_unused(
    import: &Import<'_>,
    other: &Container<'_>,
    (id, name): (&str, &str),
) -> Result<Vec<u8>> {
    let home = import.home;
    let service = format!("shoal-import-{id}");
    let container = json!({
        "Image": other.json["Image"],
        "Command": ["sleep", "600"],
        "StopSignal": "SIGKILL",
        "Healthcheck": {"Test": ["NONE"]},
        "Secrets": [{"SecretID": id, "SecretName": name, "File": {"Name": "secret", "UID": "0", "GID": "0", "Mode": 0o400}}],
    });
    let placement = json!({"Constraints": [format!("node.id=={}", other.engine.swarm_id())]});
    let path = format!("services/{service}");
    if home.find(&path).await?.is_none() {
        home.call(
            "POST",
            "services/create",
            &json!({"Name": service, "TaskTemplate": {"ContainerSpec": container, "Placement": placement}}),
        )
        .await?;
    }
    let content = until("a temporary service", async || {
        for task in home.list("tasks", "service", &service).await? {
            ensure!(
                task["Status"]["Err"].is_null(),
                "a temporary service has failed with {}: add the secret to a running service",
                task["Status"]["Err"]
            );
            if let Some(it) = swarm::container(std::slice::from_ref(other.engine), &task)
                .await?
                .filter(Container::is_running)
            {
                return read_from(&it, id).await.map(Some);
            }
        }
        Ok(None)
    })
    .await;
    home.call("DELETE", &path, &Value::Null).await?;
    content
}
