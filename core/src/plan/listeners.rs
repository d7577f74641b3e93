//! Decides whether a task accepts the connections of its service's routes, from the ports that its node reports.
//!
//! A task that runs but does not listen keeps an update waiting, and fails it at a deadline. It is not stopped, since a
//! route's port may be the mistake.

use crate::{
    model::{Service, Task, TaskState, Timestamp},
    routing::routes,
};
use std::{collections::BTreeSet, time::Duration};

/// How long a task may take to listen, unless its `start_period` or its update's monitor period is longer.
pub const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the ports to which the service's routes lead.
pub fn route_ports(service: &Service) -> BTreeSet<u16> {
    let ports = routes::of_service(service).iter().map(|route| route.port);
    ports.filter(|port| *port != 0).collect()
}

/// Returns a port of a route on which the running task is known not to listen.
pub(crate) fn closed_port(service: &Service, task: &Task) -> Option<u16> {
    if task.status.state != TaskState::Running || task.status.listening.values().all(|is_open| *is_open) {
        return None;
    }
    let mut moved = routes::moved_ports(service);
    if task.revision == service.revision {
        moved.clear();
    }
    let own = |port: u16| {
        let old = moved.iter().find(|moved| moved.port == port);
        old.map_or(port, |moved| moved.old_port)
    };
    let mut ports = route_ports(service).into_iter().map(own);
    ports.find(|port| task.status.listening.get(port) == Some(&false))
}

/// Returns whether the task runs, and is not known to refuse the connections of a route.
pub(crate) fn is_serving(service: &Service, task: &Task) -> bool {
    task.status.state == TaskState::Running && closed_port(service, task).is_none()
}

/// Returns the time by which the running task must listen.
pub(crate) fn deadline(service: &Service, task: &Task) -> Timestamp {
    let check = service.spec.task.container.health.as_ref();
    let start_period = check.and_then(|check| check.start_period).unwrap_or_default();
    let limit = LISTEN_TIMEOUT.max(start_period).max(service.spec.update.monitor);
    task.status.started.unwrap_or(task.status.at).after(limit)
}

/// Describes a closed port.
pub(crate) fn describe(port: u16) -> String {
    format!("accepts no connections for its route: check that it listens on 0.0.0.0:{port}")
}
