//! Resolves a client's container reference to a standalone container or a service task.
//!
//! A task can be referred to by the container name or id that Swarm would give it, or by `SERVICE.SLOT`. On its
//! own node, it can also be referred to by its `container_name`.

use super::task_names;
use crate::{calls::App, error::ApiError, shoald::Route};
use http::StatusCode;
use shoal_api::v1;
use std::{cmp::Reverse, collections::BTreeSet};

#[derive(Clone, Debug)]
pub(crate) enum ResolvedContainer {
    Standalone(Box<v1::OwnContainer>),
    Task(Box<v1::GetTaskResponse>),
    /// A container as its node knows it: a service's task, or any container while no manager is available.
    Local(Box<v1::Container>),
}

/// Node reference for the node that receives the request.
pub(crate) const SELF: &str = "self";

/// The length of the ids that `docker ps` shows.
const SHORT_ID_LENGTH: usize = 12;

pub(crate) fn local_reference(container: &str) -> v1::ContainerReference {
    v1::ContainerReference {
        node: SELF.to_owned(),
        container: container.to_owned(),
    }
}

impl ResolvedContainer {
    pub(crate) async fn get(app: &App, reference: &str) -> Result<Self, ApiError> {
        let response = app
            .shoald
            .containers()
            .get_container(local_reference(reference))
            .await;
        let response = response.map(|response| Self::Standalone(Box::new(response.into_inner())));
        let name = reference.trim_start_matches('/');
        // As in Docker, a name takes precedence over the prefix of an id.
        let is_exact = |found: &Self| found.name() == name || name.len() >= SHORT_ID_LENGTH;
        if !response.as_ref().is_ok_and(is_exact)
            && let Some(task) = Self::get_named_task(app, name).await?
        {
            return Ok(task);
        }
        let unavailable = match response {
            Ok(found) => return Ok(found),
            Err(status) if status.code() == tonic::Code::NotFound => None,
            Err(status) if status.code() == tonic::Code::Unavailable => Some(ApiError::from(status)),
            Err(status) => return Err(status.into()),
        };
        let status = app.shoald.status().await?;
        if status.cluster_id.is_empty() {
            return Err(no_such_container(reference));
        }
        let is_worker = status.role() == v1::Role::Worker;
        match unavailable {
            None if !is_worker => Self::get_task(app, reference).await,
            Some(error) if !is_worker => Err(error),
            None => Self::get_local(list_with_specs(app, false).await?, reference),
            // A container that the node does not know may still exist, if it has never been started.
            Some(error) => Self::get_local(list_with_specs(app, true).await?, reference).or(Err(error)),
        }
    }

    /// Resolves the `container_name` of one of this node's tasks.
    async fn get_named_task(app: &App, name: &str) -> Result<Option<Self>, ApiError> {
        let containers = list_with_specs(app, true).await?;
        if containers
            .iter()
            .any(|it| !it.own.is_empty() && it.service_name == name)
        {
            return Ok(None);
        }
        let task = task_names::find(&containers, name)?;
        Ok(task.map(|task| Self::Local(Box::new(task.clone()))))
    }

    fn get_local(containers: Vec<v1::Container>, reference: &str) -> Result<Self, ApiError> {
        Ok(Self::Local(Box::new(choose(containers, reference)?)))
    }

    /// Resolves a service's task. The standalone containers of other nodes are not found.
    async fn get_task(app: &App, reference: &str) -> Result<Self, ApiError> {
        let mut control = app.shoald.control();
        for reference in task_references(reference) {
            let Ok(response) = control.get_task(v1::GetTaskRequest { reference }).await else {
                continue;
            };
            let found = Self::Task(Box::new(response.into_inner()));
            let rpc = v1::ContainerReference {
                node: String::new(),
                container: found.task().map(|task| task.service.clone()).unwrap_or_default(),
            };
            if app.shoald.containers().get_container(rpc).await.is_err() {
                return Ok(found);
            }
        }
        Err(no_such_container(reference))
    }

    /// Resolves a reference that must name a standalone container.
    pub(crate) async fn get_standalone(app: &App, reference: &str) -> Result<v1::OwnContainer, ApiError> {
        match Self::get(app, reference).await? {
            Self::Standalone(standalone) => Ok(*standalone),
            Self::Local(local) if !local.own.is_empty() => Err(ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("this worker needs a manager to change container {reference}, and none is available"),
            )),
            Self::Task(_) | Self::Local(_) => Err(ApiError::new(
                StatusCode::CONFLICT,
                format!(
                    "{reference} is a task of a service: change its service, as with `docker service update`"
                ),
            )),
        }
    }

    /// Returns the task as the managers see it.
    fn task(&self) -> Option<&v1::Task> {
        match self {
            Self::Standalone(standalone) => standalone.task.as_ref(),
            Self::Task(response) => response.task.as_ref()?.task.as_ref(),
            Self::Local(_) => None,
        }
    }

    /// Returns the id of the latest task, or `None` before the first start.
    pub(crate) fn task_id(&self) -> Option<String> {
        match self {
            Self::Local(local) => Some(local.task.clone()),
            Self::Standalone(_) | Self::Task(_) => self.task().map(|task| task.id.clone()),
        }
    }

    /// Returns where to request the container's logs and streams.
    pub(crate) fn route(&self) -> Route {
        match self {
            Self::Standalone(_) | Self::Local(_) => Route::Node,
            Self::Task(_) => Route::Manager,
        }
    }

    /// Returns the container id, 64 hexadecimal digits.
    pub(crate) fn id(&self) -> String {
        match self {
            Self::Standalone(standalone) => standalone.id.clone(),
            Self::Task(_) => self.task().map(task_container_id).unwrap_or_default(),
            Self::Local(local) => local_id(local).to_owned(),
        }
    }

    /// Returns the spec that the container runs or ran with.
    pub(crate) fn spec(&self) -> v1::ContainerSpec {
        let task = match self {
            Self::Standalone(standalone) => standalone
                .service
                .as_ref()
                .and_then(|service| service.spec.as_ref()?.task.as_ref()),
            Self::Task(response) => response
                .revision
                .as_ref()
                .and_then(|revision| revision.task.as_ref()),
            Self::Local(local) => return local.spec.clone().unwrap_or_default(),
        };
        task.and_then(|task| task.container.clone()).unwrap_or_default()
    }

    pub(crate) fn name(&self) -> String {
        match self {
            Self::Standalone(standalone) => standalone
                .service
                .as_ref()
                .and_then(|service| service.spec.as_ref())
                .map(|spec| spec.name.clone())
                .unwrap_or_default(),
            Self::Task(response) => {
                let service = response
                    .task
                    .as_ref()
                    .map(|summary| summary.service_name.as_str());
                self.task()
                    .map(|task| {
                        task_container_name(service.unwrap_or_default(), task.slot.as_ref(), &task.id)
                    })
                    .unwrap_or_default()
            }
            Self::Local(local) => local_name(local),
        }
    }

    /// Returns the id of the latest task, under which the node keeps the container's files.
    pub(crate) fn files_task_id(&self) -> Result<String, ApiError> {
        let never_started = || {
            ApiError::new(
                StatusCode::CONFLICT,
                format!("container {} has no files before its first start", self.id()),
            )
        };
        self.task_id().ok_or_else(never_started)
    }

    /// Returns the request that created a standalone container through this API.
    pub(crate) fn created_with(&self) -> Option<serde_json::Value> {
        let Self::Standalone(standalone) = self else {
            return None;
        };
        let own = standalone.service.as_ref()?.spec.as_ref()?.own.as_ref()?;
        serde_json::from_str(&own.created_with).ok()
    }

    /// Returns the id of the running task, or 409 if there is none.
    pub(crate) fn running_task(&self) -> Result<String, ApiError> {
        let running = |task: &&v1::Task| {
            let status = task.status.clone().unwrap_or_default();
            status.state() <= v1::TaskState::Running && status.pid.is_some()
        };
        let runs = match self {
            Self::Local(local) => local.state() <= v1::TaskState::Running && local.pid.is_some(),
            Self::Standalone(_) | Self::Task(_) => self.task().filter(running).is_some(),
        };
        match self.task_id() {
            Some(task) if runs => Ok(task),
            _ => Err(ApiError::new(
                StatusCode::CONFLICT,
                format!("container {} is not running", self.id()),
            )),
        }
    }
}

/// Lists this node's task containers with their specs and origins. With
/// `standalone`, adds the latest run of each standalone container.
pub(crate) async fn list_with_specs(app: &App, standalone: bool) -> Result<Vec<v1::Container>, ApiError> {
    let rpc = v1::ContainerListRequest {
        all: true,
        mounts: true,
    };
    let mut containers = app
        .shoald
        .local()
        .container_list(rpc)
        .await?
        .into_inner()
        .containers;
    containers.sort_by_key(|container| Reverse((container.pid.is_some(), container.created_at)));
    let mut listed = BTreeSet::new();
    containers
        .retain(|container| container.own.is_empty() || (standalone && listed.insert(container.own.clone())));
    Ok(containers)
}

/// Returns the id under which Docker's clients know a container in the node's list.
pub(super) fn local_id(container: &v1::Container) -> &str {
    match container.own.as_str() {
        "" => &container.id,
        own => own,
    }
}

pub(super) fn local_name(container: &v1::Container) -> String {
    match container.own.as_str() {
        "" => task_container_name(&container.service_name, container.slot.as_ref(), &container.task),
        _ => container.service_name.clone(),
    }
}

/// Selects a container by its full name, a task's also by `SERVICE.SLOT` (the running or newest one), or else
/// by a unique id prefix.
fn choose(mut containers: Vec<v1::Container>, reference: &str) -> Result<v1::Container, ApiError> {
    let needle = reference.trim_start_matches('/');
    let named = containers.iter().filter(|container| {
        let name = local_name(container);
        let slot = name.rsplit_once('.');
        name == needle || (container.own.is_empty() && slot.is_some_and(|(slot, _)| slot == needle))
    });
    if let Some(latest) = named.max_by_key(|container| (container.pid.is_some(), container.created_at)) {
        return Ok(latest.clone());
    }
    containers.retain(|container| {
        !needle.is_empty() && (local_id(container).starts_with(needle) || container.task.starts_with(needle))
    });
    if containers.len() > 1 {
        let message = format!("{reference} matches more than one container: use the full id");
        return Err(ApiError::bad_request(message));
    }
    containers.pop().ok_or_else(|| no_such_container(reference))
}

fn no_such_container(reference: &str) -> ApiError {
    ApiError::not_found(format!("No such container: {reference}"))
}

/// Returns the task references to try for a container reference.
fn task_references(reference: &str) -> Vec<String> {
    let name = reference.trim_start_matches('/');
    let mut references = Vec::new();
    if name.bytes().all(|byte| byte.is_ascii_hexdigit()) && name.len() >= 4 {
        references.extend(decode_task_id(name));
    }
    references.push(name.to_owned());
    // A full container name, such as `web.1.0123456789abcdefghijklmno`.
    if let Some((_, task)) = name.rsplit_once('.').filter(|(rest, _)| rest.contains('.')) {
        references.push(task.to_owned());
    }
    references
}

/// Returns a task's container id, which starts with the hex-encoded task id.
pub(crate) fn task_container_id(task: &v1::Task) -> String {
    let container = task.status.as_ref().and_then(|status| status.container.clone());
    container.unwrap_or_else(|| {
        let digits: String = task.id.bytes().map(|byte| format!("{byte:02x}")).collect();
        format!("{digits:0<64}")
    })
}

/// Returns `SERVICE.SLOT.TASK`, Swarm's name for a task's container.
pub(crate) fn task_container_name(service: &str, slot: Option<&v1::Slot>, task: &str) -> String {
    let slot = match slot.and_then(|slot| slot.slot.as_ref()) {
        Some(v1::slot::Slot::Replica(number)) => number.to_string(),
        Some(v1::slot::Slot::Node(node)) => node.clone(),
        None => "0".to_owned(),
    };
    match service {
        "" => task.to_owned(),
        service => format!("{service}.{slot}.{task}"),
    }
}

fn decode_task_id(id: &str) -> Option<String> {
    let pairs = id.as_bytes().chunks_exact(2).take(25);
    let bytes = pairs.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok());
    let text = String::from_utf8(bytes.collect::<Option<_>>()?).ok()?;
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric())
        .then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_container_references_to_tasks() {
        let task = v1::Task {
            id: "wo95oynaddvl5byg8ndlqjufq".to_owned(),
            ..v1::Task::default()
        };
        let id = task_container_id(&task);
        assert_eq!(
            id,
            "776f39356f796e616464766c35627967386e646c716a75667100000000000000"
        );
        assert_eq!(task_references(&id)[0], task.id);
        assert_eq!(task_references(&id[..13])[0], "wo95oy");
        assert_eq!(task_references("/web.1.abc"), ["web.1.abc", "abc"]);
        assert_eq!(task_references("web.1"), ["web.1"]);
    }
}
