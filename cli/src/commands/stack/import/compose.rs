//! Loads a Compose project from the files that its containers' labels name.
//!
//! Compose does not record the shell's variables, and the files may have changed, so the result is compared with the containers.

use super::{
    Import,
    engine::{Container, Engine, items, keys, text},
};
use crate::{
    compose_files::{ComposeArgs, StackName},
    connect::{Connection, ssh::Destination},
    failure::hinted,
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_core::model::{Mode, MountSource, ServiceSpec, StackNetwork};

pub(super) async fn read<'a>(
    connection: &Connection,
    engines: &'a [Engine],
    name: &str,
) -> Result<Import<'a>> {
    let mut containers = containers(engines, name).await?;
    let newest = containers
        .iter()
        .filter(|it| it.is_running())
        .max_by_key(|it| text(&it.json["Created"]));
    let newest = newest.with_context(|| format!("Docker runs no stack or project {name} on these machines; for a stack, one must be a Swarm manager"))?;
    let home = newest.engine;
    ensure!(
        home.server.destination == Destination::this_machine(),
        "the project's files are on {}: run `shoal stack import {name}` there, on a manager",
        home.server.destination
    );
    let list = |key: &str| {
        Vec::from_iter(
            label(newest, key)
                .split(',')
                .filter(|it| !it.is_empty())
                .map(|it| {
                    std::path::Path::new(label(newest, "project.working_dir"))
                        .join(it)
                        .display()
                        .to_string()
                }),
        )
    };
    let args = ComposeArgs {
        files: list("project.config_files"),
        env_files: Some(list("project.environment_file")).filter(|it| !it.is_empty()),
        project_directory: Some(label(newest, "project.working_dir").into()),
        ..ComposeArgs::default()
    };
    let mut files = args.read(
        StackName {
            explicit: Some(name),
            fallback: None,
        },
        false,
    )?;
    files.activate(&Vec::from_iter(
        containers
            .iter()
            .filter(|it| it.is_running())
            .map(|it| label(it, "service")),
    ));
    let mut loaded = files.load()?;
    let mut import = Import::new(home, loaded.stack.take().context("the files have no stack")?);
    import.project = Some(loaded);
    containers.sort_by_key(|it| (!it.is_running(), text(&it.json["State"]["StartedAt"]).to_owned()));
    for container in containers {
        add(&mut import, container).await?;
    }
    for (key, declared) in import.spec.networks.clone() {
        if let StackNetwork::External(name) = declared {
            import
                .add_network(connection, key, &home.get(&format!("networks/{name}")).await?)
                .await?;
        }
    }
    Ok(import)
}

async fn containers<'a>(engines: &'a [Engine], name: &str) -> Result<Vec<Container<'a>>> {
    let mut containers = Vec::new();
    for engine in engines {
        for row in engine
            .list(
                "containers/json?all=1",
                "label",
                &format!("com.docker.compose.project={name}"),
            )
            .await?
        {
            containers.extend(engine.container(text(&row["Id"])).await?);
        }
    }
    Ok(containers)
}

fn label<'a>(container: &'a Container<'_>, key: &str) -> &'a str {
    text(&container.json["Config"]["Labels"][format!("com.docker.compose.{key}")])
}

async fn add<'a>(import: &mut Import<'a>, container: Container<'a>) -> Result<()> {
    let name = label(&container, "service").to_owned();
    let is_one_off = label(&container, "oneoff") == "True";
    let spec = if is_one_off {
        None
    } else {
        import.spec.services.get_mut(&name)
    };
    let Some(spec) = spec else {
        ensure!(
            !container.is_running(),
            "the container {} is no replica of a service in the files: stop it first",
            container.json["Name"]
        );
        return Ok(());
    };
    let all = import.containers.entry(name.clone()).or_default();
    if container.is_running() {
        let image = container
            .engine
            .get(&format!("images/{}/json", text(&container.json["Image"])))
            .await?;
        let differences = differences(spec, &container, &image["Config"]).join(", ");
        if !differences.is_empty() {
            return Err(hinted(
                format!("Docker runs service {name} with other settings than its files give: {differences}"),
                "Set the variables that Compose had, in its folder, or apply the files with `docker compose up -d`.",
            ));
        }
        spec.mode = Mode::Replicated {
            replicas: u32::try_from(all.len())? + 1,
        };
        import.handover.containers.push((
            container.id().to_owned(),
            container.json["HostConfig"]["RestartPolicy"].clone(),
        ));
    } else if !all.is_empty() {
        return Ok(());
    }
    all.push(container);
    Ok(())
}

/// Names the settings that differ, without their values.
fn differences(service: &ServiceSpec, container: &Container<'_>, image: &Value) -> Vec<String> {
    let spec = &service.task.container;
    let config = &container.json["Config"];
    let changed = spec
        .env
        .iter()
        .filter(|(key, value)| !items(&config["Env"]).contains(&json!(format!("{key}={value}"))))
        .map(|it| it.0.as_str());
    let extra = items(&config["Env"])
        .iter()
        .filter(|it| !items(&image["Env"]).contains(it))
        .filter_map(|it| Some(text(it).split_once('=')?.0));
    let mut found = Vec::from_iter(
        changed
            .chain(extra.filter(|it| !spec.env.contains_key(*it)))
            .map(|it| format!("variable {it}")),
    );
    for (key, value) in [
        ("Cmd", json!(spec.args)),
        ("Entrypoint", json!(spec.command)),
        ("User", json!(spec.user)),
    ] {
        found
            .extend((shoal_docker_json::is_non_zero(&value) && value != config[key]).then(|| key.to_owned()));
    }
    let ports = &container.json["HostConfig"]["PortBindings"];
    let published = keys(ports)
        .flat_map(|it| items(&ports[it]))
        .filter_map(|it| text(&it["HostPort"]).parse::<u16>().ok());
    found.extend(
        published
            .filter(|port| {
                !service
                    .ports
                    .iter()
                    .any(|it| (it.published..=it.published_last.max(it.published)).contains(port))
            })
            .map(|it| format!("port {it}")),
    );
    for mount in container.mounts() {
        let target = text(&mount["Destination"]);
        let real = |path: &str| std::fs::canonicalize(path).ok();
        let is_same = match spec
            .mounts
            .iter()
            .find(|it| it.target.trim_end_matches('/') == target)
            .map(|it| &it.source)
        {
            Some(MountSource::Volume { name: Some(name), .. }) => mount["Name"] == *name,
            Some(MountSource::Bind { path, .. }) => real(text(&mount["Source"])) == real(path),
            // Compose mounts secrets and configs from their files.
            _ => mount["Type"] != "bind" || spec.payloads.iter().any(|it| it.target == target),
        };
        found.extend((!is_same).then(|| format!("mount {target}")));
    }
    found
}
