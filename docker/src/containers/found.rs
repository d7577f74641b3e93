//! The container that a client means: one of the node's own, or a service's task.
//!
//! Tasks go by the names and ids that Swarm gives their containers, and by `SERVICE.SLOT`.

use crate::{calls::App, refusal::Refusal, shoald::Route};
use http::StatusCode;
use shoal_api::v1;

#[derive(Clone, Debug)]
pub(crate) enum Found {
    Own(Box<v1::OwnContainer>),
    Task(Box<v1::GetTaskResponse>),
    /// A task on a worker, where no manager can be asked.
    Local(Box<v1::Container>),
}

/// The containers of the node that is asked.
pub(crate) const SELF: &str = "self";

pub(crate) fn own(container: &str) -> v1::ContainerReference {
    v1::ContainerReference {
        node: SELF.to_owned(),
        container: container.to_owned(),
    }
}

impl Found {
    pub(crate) async fn get(app: &App, reference: &str) -> Result<Self, Refusal> {
        match app.shoald.containers().get_container(own(reference)).await {
            Ok(found) => return Ok(Self::Own(Box::new(found.into_inner()))),
            Err(status) if status.code() == tonic::Code::NotFound => {}
            // Without a cluster there are none.
            Err(status)
                if status.code() == tonic::Code::Unavailable
                    && app.shoald.status().await?.cluster_id.is_empty() => {}
            Err(status) if status.code() == tonic::Code::Unavailable && app.shoald.is_worker().await? => {
                let found = choose(with_specs(app).await?, reference)?;
                return Ok(Self::Local(Box::new(found)));
            }
            Err(status) => return Err(status.into()),
        }
        for reference in tasks_of(reference) {
            let found = app
                .shoald
                .control()
                .get_task(v1::GetTaskRequest { reference })
                .await;
            if let Ok(found) = found {
                return Ok(Self::Task(Box::new(found.into_inner())));
            }
        }
        Err(Refusal::not_found(format!("No such container: {reference}")))
    }

    /// The same for what only a container of the node's own can do.
    pub(crate) async fn own(app: &App, reference: &str) -> Result<v1::OwnContainer, Refusal> {
        match Self::get(app, reference).await? {
            Self::Own(own) => Ok(*own),
            Self::Task(_) | Self::Local(_) => Err(Refusal::new(
                StatusCode::CONFLICT,
                format!(
                    "{reference} is a task of a service: change its service, as with `docker service update`"
                ),
            )),
        }
    }

    /// Its task, as the managers know it.
    fn task(&self) -> Option<&v1::Task> {
        match self {
            Self::Own(own) => own.task.as_ref(),
            Self::Task(found) => found.task.as_ref()?.task.as_ref(),
            Self::Local(_) => None,
        }
    }

    /// The id of its last task; none before its first start.
    pub(crate) fn task_id(&self) -> Option<String> {
        match self {
            Self::Local(local) => Some(local.task.clone()),
            Self::Own(_) | Self::Task(_) => self.task().map(|task| task.id.clone()),
        }
    }

    /// Who serves its logs and streams.
    pub(crate) fn route(&self) -> Route {
        match self {
            Self::Local(_) => Route::Node,
            Self::Own(_) | Self::Task(_) => Route::Manager,
        }
    }

    /// 64 hexadecimal digits.
    pub(crate) fn id(&self) -> String {
        match self {
            Self::Own(own) => own.id.clone(),
            Self::Task(_) => self.task().map(id_of_task).unwrap_or_default(),
            Self::Local(local) => local.id.clone(),
        }
    }

    /// The spec that its program is, or was, run by.
    pub(crate) fn spec(&self) -> v1::ContainerSpec {
        let task = match self {
            Self::Own(own) => own
                .service
                .as_ref()
                .and_then(|service| service.spec.as_ref()?.task.as_ref()),
            Self::Task(found) => found
                .revision
                .as_ref()
                .and_then(|revision| revision.task.as_ref()),
            Self::Local(local) => return local.spec.clone().unwrap_or_default(),
        };
        task.and_then(|task| task.container.clone()).unwrap_or_default()
    }

    pub(crate) fn name(&self) -> String {
        match self {
            Self::Own(own) => own
                .service
                .as_ref()
                .and_then(|service| service.spec.as_ref())
                .map(|spec| spec.name.clone())
                .unwrap_or_default(),
            Self::Task(found) => {
                let service = found.task.as_ref().map(|summary| summary.service_name.as_str());
                self.task()
                    .map(|task| name_of_task(service.unwrap_or_default(), task.slot.as_ref(), &task.id))
                    .unwrap_or_default()
            }
            Self::Local(local) => name_of_task(&local.service_name, local.slot.as_ref(), &local.task),
        }
    }

    /// What its node knows its files by: its last task.
    pub(crate) fn files(&self) -> Result<String, Refusal> {
        let never = || {
            Refusal::new(
                StatusCode::CONFLICT,
                format!("container {} has no files before its first start", self.id()),
            )
        };
        self.task_id().ok_or_else(never)
    }

    /// The id of the task that runs.
    pub(crate) fn running_task(&self) -> Result<String, Refusal> {
        let running = |task: &&v1::Task| {
            let status = task.status.clone().unwrap_or_default();
            status.state() <= v1::TaskState::Running && status.pid.is_some()
        };
        let runs = match self {
            Self::Local(local) => local.state() <= v1::TaskState::Running && local.pid.is_some(),
            Self::Own(_) | Self::Task(_) => self.task().filter(running).is_some(),
        };
        match self.task_id().filter(|_| runs) {
            Some(task) => Ok(task),
            None => Err(Refusal::new(
                StatusCode::CONFLICT,
                format!("container {} is not running", self.id()),
            )),
        }
    }
}

/// This node's containers with their specs, which a worker can learn from nobody else.
pub(super) async fn with_specs(app: &App) -> Result<Vec<v1::Container>, Refusal> {
    let asked = v1::ContainerListRequest {
        all: true,
        mounts: true,
    };
    Ok(app
        .shoald
        .local()
        .container_list(asked)
        .await?
        .into_inner()
        .containers)
}

/// The container of a task with this name, else the latest of this slot, else the only one whose id begins so.
fn choose(mut containers: Vec<v1::Container>, reference: &str) -> Result<v1::Container, Refusal> {
    let wanted = reference.trim_start_matches('/');
    containers.retain(|container| container.own.is_empty());
    let named = containers.iter().filter(|container| {
        let name = name_of_task(&container.service_name, container.slot.as_ref(), &container.task);
        name == wanted || name.rsplit_once('.').is_some_and(|(slot, _)| slot == wanted)
    });
    if let Some(latest) = named.max_by_key(|container| (container.pid.is_some(), container.created_at)) {
        return Ok(latest.clone());
    }
    containers.retain(|container| {
        !wanted.is_empty() && (container.id.starts_with(wanted) || container.task.starts_with(wanted))
    });
    if containers.len() > 1 {
        let message = format!("{reference} stands for more than one container; give the whole id");
        return Err(Refusal::bad(message));
    }
    containers
        .pop()
        .ok_or_else(|| Refusal::not_found(format!("No such container: {reference}")))
}

/// What a reference to a task's container may mean, as managers know tasks.
fn tasks_of(reference: &str) -> Vec<String> {
    let name = reference.trim_start_matches('/');
    let mut references = Vec::new();
    if name.bytes().all(|byte| byte.is_ascii_hexdigit()) && name.len() >= 4 {
        references.extend(task_of_id(name));
    }
    references.push(name.to_owned());
    // `web.1.0123456789abcdefghijklmno`.
    if let Some((_, task)) = name.rsplit_once('.').filter(|(rest, _)| rest.contains('.')) {
        references.push(task.to_owned());
    }
    references
}

/// The id of a container begins with the characters of its task's id.
pub(crate) fn id_of_task(task: &v1::Task) -> String {
    let container = task.status.as_ref().and_then(|status| status.container.clone());
    container.unwrap_or_else(|| {
        let digits: String = task.id.bytes().map(|byte| format!("{byte:02x}")).collect();
        format!("{digits:0<64}")
    })
}

/// `SERVICE.SLOT.TASK`, as Swarm names a task's container.
pub(crate) fn name_of_task(service: &str, slot: Option<&v1::Slot>, task: &str) -> String {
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

fn task_of_id(id: &str) -> Option<String> {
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
    fn tasks_by_the_names_and_ids_of_their_containers() {
        let task = v1::Task {
            id: "wo95oynaddvl5byg8ndlqjufq".to_owned(),
            ..v1::Task::default()
        };
        let id = id_of_task(&task);
        assert_eq!(
            id,
            "776f39356f796e616464766c35627967386e646c716a75667100000000000000"
        );
        assert_eq!(tasks_of(&id)[0], task.id);
        assert_eq!(tasks_of(&id[..13])[0], "wo95oy");
        assert_eq!(tasks_of("/web.1.abc"), ["web.1.abc", "abc"]);
        assert_eq!(tasks_of("web.1"), ["web.1"]);
    }
}
