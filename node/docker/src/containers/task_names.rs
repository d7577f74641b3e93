//! Decides which of a node's tasks are known by their `container_name` and by Compose's labels.
//!
//! Under Compose, one container has a name and one has each number of a service. A node also lists the tasks that
//! were replaced, so those keep only Swarm's name and labels.

use crate::error::ApiError;
use http::{HeaderMap, header::USER_AGENT};
use shoal_api::v1;
use std::cmp::Reverse;

/// Returns the name of `task` from its compose file, unless a better task of its service has that name.
pub(super) fn container_name<'a>(task: &'a v1::Container, all: &[v1::Container]) -> Option<&'a str> {
    let name = requested_name(task)?;
    let rivals = all.iter().filter(|other| other.service_name == task.service_name);
    let holder = rivals
        .filter(|other| requested_name(other) == Some(name))
        .max_by_key(|other| rank(other));
    holder.is_none_or(|holder| holder.id == task.id).then_some(name)
}

/// Returns whether `task` is running, or is the last one of its slot.
pub(super) fn is_current(task: &v1::Container, all: &[v1::Container]) -> bool {
    let is_successor = |other: &v1::Container| {
        other.service_name == task.service_name && other.slot == task.slot && rank(other) > rank(task)
    };
    task.pid.is_some() || !all.iter().any(is_successor)
}

/// Returns the task with this `container_name`. Fails if several services have it, since either may be meant.
pub(super) fn find<'a>(all: &'a [v1::Container], name: &str) -> Result<Option<&'a v1::Container>, ApiError> {
    let named = all.iter().filter(|task| requested_name(task) == Some(name));
    let Some(best) = named.clone().max_by_key(|task| rank(task)) else {
        return Ok(None);
    };
    match named.clone().find(|task| task.service_name != best.service_name) {
        None => Ok(Some(best)),
        Some(other) => Err(ApiError::bad_request(format!(
            "{name} is the container_name of both {} and {}: use the container's id",
            best.service_name, other.service_name
        ))),
    }
}

/// Returns whether the client is Docker Compose. It would take tasks with its labels for its own containers.
pub(crate) fn is_compose(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    let mut products = agent.unwrap_or_default().split(' ');
    products.any(|product| product.starts_with("compose/") || product.starts_with("docker-compose/"))
}

fn requested_name(task: &v1::Container) -> Option<&str> {
    let name = task.origin.as_ref().map(|origin| origin.container_name.as_str());
    name.filter(|name| !name.is_empty())
}

/// Ranks running tasks first, then those of the lowest slot, then the newest.
fn rank(task: &v1::Container) -> (bool, Reverse<u32>, i64, &str) {
    let number = match task.slot.as_ref().and_then(|slot| slot.slot.as_ref()) {
        Some(v1::slot::Slot::Replica(number)) => *number,
        Some(v1::slot::Slot::Node(_)) | None => 0,
    };
    (task.pid.is_some(), Reverse(number), task.created_at, &task.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::Slot;

    fn task(service: &str, slot: u32, created_at: i64, pid: Option<u32>) -> v1::Container {
        v1::Container {
            id: format!("{service}.{slot}.{created_at}"),
            service_name: service.to_owned(),
            slot: Some(Slot::Replica(slot).into()),
            created_at,
            pid,
            origin: Some(v1::ContainerOrigin {
                container_name: "database".to_owned(),
                ..v1::ContainerOrigin::default()
            }),
            ..v1::Container::default()
        }
    }

    #[test]
    fn one_task_of_a_service_has_its_name() {
        let mut all = vec![
            task("shop_db", 1, 1, None),
            task("shop_db", 1, 2, Some(7)),
            task("shop_db", 1, 3, Some(8)),
            task("shop_db", 1, 4, None),
            task("shop_db", 2, 5, None),
        ];
        let named: Vec<_> = all.iter().map(|it| container_name(it, &all).is_some()).collect();
        assert_eq!(named, [false, false, true, false, false]);
        let current: Vec<_> = all.iter().map(|it| is_current(it, &all)).collect();
        assert_eq!(current, [false, true, true, false, true]);
        assert_eq!(find(&all, "database").unwrap().unwrap().id, "shop_db.1.3");
        assert!(find(&all, "data").unwrap().is_none());

        all.push(task("staging_db", 1, 6, None));
        let error = find(&all, "database").unwrap_err();
        assert!(error.message.contains("both shop_db and staging_db"), "{error:?}");
    }

    #[test]
    fn recognises_compose() {
        for (agent, expect) in [
            ("compose/v5.5.1", true),
            ("docker-compose/1.29.2 docker-py/5.0.0 Linux/6.1", true),
            ("Docker-Client/26.1.5 (linux)", false),
        ] {
            let headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().unwrap())]);
            assert_eq!(is_compose(&headers), expect, "{agent}");
        }
    }
}
