//! Calls that change a container: made, started, stopped, renamed, removed.
//!
//! The managers answer once a change is written; Docker's clients expect that it has happened. So these calls wait for it.

use super::{
    create::{self, asked, restart_policy},
    found::{Found, own},
    links, mounts,
    view::DEFAULT_NETWORK,
};
use crate::{
    alone,
    answer::{Answer, created, empty, json, json_lines},
    calls::App,
    refusal::Refusal,
    request::Request,
    shoald::request_id,
};
use http::StatusCode;
use serde_json::json;
use shoal_api::{
    convert::details_of,
    v1::{self, ContainerCondition},
};
use shoal_core::model::{ContainerSpec, INGRESS, MountSource, REMOVE_AT_END, RestartPolicy, Service};
use std::collections::BTreeSet;

/// What a shell says of a program that is not there, or may not be run. Clients end with these codes.
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;

/// A shell's exit code of a program that was ended by `SIGKILL`.
const KILLED: i32 = 128 + 9;

pub(super) async fn create(app: App, request: Request) -> Result<Answer, Refusal> {
    let name = Some(request.text("name").to_owned()).filter(|name| !name.is_empty());
    let body = request.json().await?;
    let mut asked = asked(&name.unwrap_or_else(create::random_name), body.clone())?;
    let container = &mut asked.spec.task.container;
    let reference = container.image.clone();
    let found = app
        .shoald
        .local()
        .image_inspect(v1::ImageInspectRequest { reference })
        .await;
    let Ok(found) = found else {
        // The client pulls it then, and asks again.
        return Err(Refusal::not_found(format!("No such image: {}", container.image)));
    };
    let found = found.into_inner();
    let image = found.image.unwrap_or_default();
    // It may be named by its id.
    if !image.references.contains(&container.image)
        && let Some(name) = image.references.first()
        && image
            .id
            .trim_start_matches("sha256:")
            .starts_with(container.image.trim_start_matches("sha256:"))
    {
        container.image.clone_from(name);
    }
    container.image_digest = Some(image.digest);
    let stored: serde_json::Value = serde_json::from_slice(&found.config_json).unwrap_or_default();
    let inherited = stored["config"]["Env"].as_array().into_iter().flatten();
    let inherited = inherited.filter_map(|pair| pair.as_str()?.split('=').next());
    if let Some(name) = inherited
        .into_iter()
        .find(|name| asked.without.iter().any(|other| other == name))
    {
        return Err(Refusal::unsupported(format!(
            "Env: {name} without a value, which would take it from the image's variables,"
        )));
    }
    for text in &asked.volumes_from {
        add_mounts(&app, text, container).await?;
    }
    if asked.all_ports {
        let exposed = stored["config"]["ExposedPorts"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        create::publish_all(&mut asked.spec, exposed.keys())?;
    }
    alone::begin(&app).await?;
    links::join(&app, &mut asked.spec, &asked.links).await?;
    let message = v1::CreateContainerRequest {
        node: super::SELF.to_owned(),
        spec: Some(asked.spec.into()),
        request_id: request_id(),
        no_resolve_image: true,
        unless_stopped: asked.unless_stopped,
        awaits_client: false,
        created_with: body.to_string(),
        listed: false,
    };
    let made = app
        .shoald
        .containers()
        .create_container(message)
        .await
        .map_err(not_the_image)?
        .into_inner();
    Ok(created(&json!({"Id": made.id, "Warnings": []})))
}

/// Mounts what another container has, where there is nothing yet: `NAME[:ro|:rw]`.
async fn add_mounts(app: &App, text: &str, container: &mut ContainerSpec) -> Result<(), Refusal> {
    let (name, read_only) = match text.rsplit_once(':') {
        Some((name, "ro")) => (name, true),
        Some((name, "rw")) => (name, false),
        _ => (text, false),
    };
    let other = Found::own(app, name).await?;
    let service: Service = other.service.unwrap_or_default().try_into()?;
    let spec = service.spec.task.container;
    let reference = spec.image_digest.clone().unwrap_or_else(|| spec.image.clone());
    let asked = v1::ImageInspectRequest { reference };
    let image = app.shoald.local().image_inspect(asked).await.ok();
    let image = image.map(|found| serde_json::from_slice(&found.into_inner().config_json));
    let image: serde_json::Value = image.and_then(Result::ok).unwrap_or_default();
    let mut targets: BTreeSet<String> = container
        .mounts
        .iter()
        .map(|mount| mount.target.clone())
        .collect();
    for mut mount in mounts::all(&other.id, &spec, &image) {
        let is_shared = matches!(
            mount.source,
            MountSource::Bind { .. } | MountSource::Volume { .. }
        );
        mount.read_only |= read_only;
        if is_shared && targets.insert(mount.target.clone()) {
            container.mounts.push(mount);
        }
    }
    Ok(())
}

/// Clients pull the image and ask again when they are told 404, which may mean a network here.
fn not_the_image(status: tonic::Status) -> Refusal {
    let mut refusal = Refusal::from(status);
    if refusal.status == StatusCode::NOT_FOUND {
        refusal.status = StatusCode::BAD_REQUEST;
    }
    refusal
}

/// One answer to what is waited for.
pub(super) async fn until(
    app: &App,
    id: &str,
    condition: ContainerCondition,
) -> Result<v1::OwnContainer, Refusal> {
    let asked = v1::WaitContainerRequest {
        container: Some(own(id)),
        condition: condition.into(),
    };
    let mut answers = app.shoald.containers().wait_container(asked).await?.into_inner();
    let answer = answers.message().await?;
    answer.ok_or_else(|| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the manager went away"))
}

pub(super) async fn start(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::own(&app, &request.name()).await?;
    let clients = app.attachments.take(&found.id);
    let asked = v1::StartContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        awaits_client: !clients.is_empty(),
    };
    let started = app.shoald.containers().start_container(asked).await?.into_inner();
    if !started.changed {
        return Ok(empty(StatusCode::NOT_MODIFIED));
    }
    for client in clients {
        client.begin(&started);
    }
    let ran = until(&app, &found.id, ContainerCondition::Started).await?;
    match not_run(&ran) {
        None => Ok(empty(StatusCode::NO_CONTENT)),
        Some(reason) => {
            let spec = found.service.and_then(|service| service.spec).unwrap_or_default();
            if spec.labels.contains_key(REMOVE_AT_END) {
                remove_by_force(&app, &found.id).await;
            }
            Err(Refusal::bad(reason))
        }
    }
}

/// Why the program of the last task could not be run, in the words that clients look for.
fn not_run(container: &v1::OwnContainer) -> Option<String> {
    let status = container.task.as_ref()?.status.as_ref()?;
    let has_run = status.pid.is_some() || status.started.is_some();
    if container.removed || has_run || status.state() <= v1::TaskState::Running {
        return None;
    }
    let reason = status.error.clone().unwrap_or_else(|| status.message.clone());
    let words = match status.exit_code {
        Some(NOT_FOUND) => "executable file not found in $PATH",
        Some(NOT_EXECUTABLE) => "permission denied",
        _ => "",
    };
    Some(match reason.contains(words) {
        true => reason,
        false => format!("{reason}: {words}"),
    })
}

async fn remove_by_force(app: &App, id: &str) {
    let asked = v1::RemoveContainerRequest {
        container: Some(own(id)),
        request_id: request_id(),
        force: true,
    };
    // The managers may have been faster.
    drop(app.shoald.containers().remove_container(asked).await);
}

fn stop_options(request: &Request) -> Result<v1::StopOptions, Refusal> {
    let seconds: Option<i64> = request.number("t")?;
    // -1 is for ever.
    let grace = seconds.map(|seconds| {
        u64::try_from(seconds).map_or(u64::MAX, |seconds| seconds.saturating_mul(1_000_000_000))
    });
    Ok(v1::StopOptions {
        grace_ns: grace,
        signal: Some(request.text("signal").to_owned()).filter(|signal| !signal.is_empty()),
    })
}

pub(super) async fn stop(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::own(&app, &request.name()).await?;
    let asked = v1::StopContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        options: Some(stop_options(&request)?),
    };
    let stopped = app.shoald.containers().stop_container(asked).await?.into_inner();
    if !stopped.changed {
        return Ok(empty(StatusCode::NOT_MODIFIED));
    }
    until(&app, &found.id, ContainerCondition::NotRunning).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn restart(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::own(&app, &request.name()).await?;
    let asked = v1::StopContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        options: Some(stop_options(&request)?),
    };
    app.shoald.containers().restart_container(asked).await?;
    let ran = until(&app, &found.id, ContainerCondition::Started).await?;
    not_run(&ran).map_or_else(
        || Ok(empty(StatusCode::NO_CONTENT)),
        |reason| Err(Refusal::bad(reason)),
    )
}

pub(super) async fn kill(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::get(&app, &request.name()).await?;
    let container = found.running_task()?;
    let signal = request.text("signal").to_owned();
    let is_kill = matches!(
        signal.to_ascii_uppercase().as_str(),
        "" | "9" | "KILL" | "SIGKILL"
    );
    if let (true, Found::Own(found)) = (is_kill, &found) {
        // Its restart policy must not bring it back.
        let asked = v1::StopContainerRequest {
            container: Some(own(&found.id)),
            request_id: request_id(),
            options: Some(v1::StopOptions {
                signal: Some("KILL".to_owned()),
                ..v1::StopOptions::default()
            }),
        };
        app.shoald.containers().stop_container(asked).await?;
        until(&app, &found.id, ContainerCondition::NotRunning).await?;
    } else {
        app.shoald
            .local()
            .container_kill(v1::ContainerKillRequest { container, signal })
            .await?;
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn pause(app: App, request: Request) -> Result<Answer, Refusal> {
    let container = Found::get(&app, &request.name()).await?.running_task()?;
    app.shoald
        .local()
        .container_pause(v1::ContainerPauseRequest { container })
        .await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn unpause(app: App, request: Request) -> Result<Answer, Refusal> {
    let container = Found::get(&app, &request.name()).await?.running_task()?;
    app.shoald
        .local()
        .container_unpause(v1::ContainerUnpauseRequest { container })
        .await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn rename(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::own(&app, &request.name()).await?;
    let asked = v1::RenameContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        name: request.text("name").trim_start_matches('/').to_owned(),
    };
    app.shoald.containers().rename_container(asked).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn remove(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::own(&app, &request.name()).await?;
    mounts::keep_anonymous(&app, &found.id, request.flag("v")).await?;
    let asked = v1::RemoveContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        force: request.flag("force"),
    };
    let removed = app.shoald.containers().remove_container(asked).await;
    removed.map_err(|status| match details_of(&status).code() {
        v1::ErrorCode::InUse => {
            let name = found.service.and_then(|service| service.spec).unwrap_or_default().name;
            let message = format!(
                "cannot remove container \"/{name}\": container is running: stop the container before removing or force remove"
            );
            Refusal::new(StatusCode::CONFLICT, message)
        }
        _ => status.into(),
    })?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn update(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::own(&app, &request.name()).await?;
    let mut fields = request.fields().await?;
    let mut policy = RestartPolicy::default();
    let has_policy = fields.has("RestartPolicy");
    let mut restart = fields.object("RestartPolicy")?;
    // Docker's client sends an empty one where nothing is to change.
    let has_policy = has_policy && restart.says("Name");
    let unless_stopped = restart_policy(&mut restart, &mut policy)?;
    let mut container = ContainerSpec::default();
    create::limits(&mut fields, &mut container)?;
    fields.finish()?;
    if let Ok(task) = Found::Own(Box::new(found.clone())).running_task() {
        // Its node may refuse them, and says why.
        let asked = v1::ContainerLimitRequest {
            container: task,
            limits: Some(container.limits.into()),
            memory_swap: container.memory_swap,
            cpu_shares: container.cpu_shares,
            cpuset: container.cpuset.clone(),
        };
        app.shoald.local().container_limit(asked).await?;
    }
    let asked = v1::UpdateContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        restart: has_policy.then(|| policy.into()),
        unless_stopped,
        limits: Some(container.limits.into()),
        memory_swap: container.memory_swap,
        cpu_shares: container.cpu_shares,
        cpuset: container.cpuset,
    };
    app.shoald.containers().update_container(asked).await?;
    Ok(json(&json!({"Warnings": null})))
}

/// The headers are there at once, and the end of the container when it comes.
pub(super) async fn wait(app: App, request: Request) -> Result<Answer, Refusal> {
    let condition = match request.text("condition") {
        "" | "not-running" => ContainerCondition::NotRunning,
        "next-exit" => ContainerCondition::NextExit,
        "removed" => ContainerCondition::Removed,
        other => return Err(Refusal::bad(format!("invalid condition: {other:?}"))),
    };
    let found = Found::own(&app, &request.name()).await?;
    let asked = |condition: ContainerCondition| v1::WaitContainerRequest {
        container: Some(own(&found.id)),
        condition: condition.into(),
    };
    let mut containers = app.shoald.containers();
    let mut answers = containers.wait_container(asked(condition)).await?.into_inner();
    // One that is started again by its policy has ended too.
    let other = match condition {
        ContainerCondition::NotRunning => ContainerCondition::NextExit,
        condition => condition,
    };
    let mut others = containers.wait_container(asked(other)).await?.into_inner();
    let end = async move {
        let answer = tokio::select! {
            answer = answers.message() => answer,
            answer = others.message() => answer,
        };
        match answer {
            Ok(Some(end)) => {
                // What is removed while it runs is killed, and nobody is told how it ended.
                let killed = end.removed && end.started_at > 0;
                let code = end.exit_code.unwrap_or(if killed { KILLED } else { 0 });
                json!({"StatusCode": code})
            }
            Ok(None) => json!({"StatusCode": 125, "Error": {"Message": "the manager went away"}}),
            Err(status) => json!({"StatusCode": 125, "Error": {"Message": Refusal::from(status).message}}),
        }
    };
    Ok(json_lines(futures::stream::once(end)))
}

/// The default network as the managers know it.
fn stored_network(name: String) -> String {
    match name == DEFAULT_NETWORK {
        true => INGRESS.to_owned(),
        false => name,
    }
}

pub(super) async fn connect(app: App, request: Request) -> Result<Answer, Refusal> {
    let network = stored_network(request.name());
    let mut fields = request.fields().await?;
    let found = Found::own(&app, &fields.take::<String>("Container")?).await?;
    let place = fields.take("EndpointConfig")?;
    fields.finish()?;
    let asked = v1::ConnectContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        network: Some(create::endpoint(&network, place)?.into()),
    };
    app.shoald.containers().connect_container(asked).await?;
    Ok(empty(StatusCode::OK))
}

pub(super) async fn disconnect(app: App, request: Request) -> Result<Answer, Refusal> {
    let network = stored_network(request.name());
    let mut fields = request.fields().await?;
    let found = Found::own(&app, &fields.take::<String>("Container")?).await?;
    fields.pass_over(&["Force"]);
    fields.finish()?;
    let asked = v1::DisconnectContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        network,
    };
    app.shoald.containers().disconnect_container(asked).await?;
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_is_not_there_is_told_in_the_words_of_docker() {
        let container = |exit_code, pid, state: v1::TaskState| v1::OwnContainer {
            task: Some(v1::Task {
                status: Some(v1::TaskStatus {
                    state: state.into(),
                    error: Some("nope: no such program".to_owned()),
                    exit_code,
                    pid,
                    ..v1::TaskStatus::default()
                }),
                ..v1::Task::default()
            }),
            ..v1::OwnContainer::default()
        };
        let failed = v1::TaskState::Failed;
        let missing = not_run(&container(Some(127), None, failed)).unwrap();
        assert_eq!(
            missing,
            "nope: no such program: executable file not found in $PATH"
        );
        assert_eq!(
            not_run(&container(None, None, failed)).unwrap(),
            "nope: no such program"
        );
        assert_eq!(not_run(&container(Some(127), Some(7), failed)), None);
        assert_eq!(not_run(&container(None, None, v1::TaskState::Running)), None);
    }
}
