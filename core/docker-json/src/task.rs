//! Writes a task, with its status and network attachments. Clients never send tasks, so there is no `read`.

pub(crate) mod networks;
pub(crate) mod template;

use crate::{
    Dialect, network,
    service::{self, port},
    value::{extend, list, non_default, object_header, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::model::{
    Attachment, DesiredState, Network, PortMode, PublishedPort, Revision, ServiceSpec, Slot, Task, TaskState,
    WaitCode, WaitOwner,
};

/// The data of other objects that a task's JSON includes.
#[derive(Clone, Copy, Debug)]
pub struct TaskContext<'a> {
    /// The result of [`write_spec`] for the task's revision, if that is known.
    pub spec: Option<&'a Value>,
    pub image: &'a str,
    pub ports: &'a [PublishedPort],
    pub is_job: bool,
    /// The cluster's networks with the names of their stacks. Only `Dialect::Engine` uses them.
    pub networks: &'a [(&'a Network, &'a str)],
}

pub fn write(task: &Task, context: &TaskContext<'_>, dialect: Dialect) -> Value {
    let slot = match task.slot {
        Slot::Replica(number) => Some(number),
        Slot::Node(_) => None,
    };
    let mut object = object_header(task.id.as_str(), &task.meta, dialect);
    object["ServiceID"] = json!(task.service);
    object["DesiredState"] = desired_state(task, context.is_job).into();
    if context.is_job {
        object["JobIteration"] =
            service::write_iteration(if task.run > 0 { task.run } else { task.revision });
    }
    object["Status"] = write_status(task, context.ports, dialect);
    let more = match dialect {
        Dialect::Engine => {
            let only_image = || json!({"ContainerSpec": {"Image": context.image}});
            let attachments = task.attachments.iter();
            let attachments = attachments.filter_map(|attachment| write_attachment(attachment, context));
            let more = json!({
                "Spec": context.spec.cloned().unwrap_or_else(only_image),
                "NodeID": task.node.as_ref().map_or("", |node| node.as_str()),
                "NetworksAttachments": attachments.collect::<Value>(),
                "Labels": {},
                "Volumes": null,
            });
            extend(more, omit_empty(json!({"Slot": slot})))
        }
        Dialect::Shoal => {
            let attachments = task.attachments.iter().map(write_short_attachment);
            json!({
                "Spec": context.spec,
                "NodeID": task.node,
                "NetworksAttachments": non_default(attachments.collect::<Vec<_>>()),
                "Slot": slot,
                "Revision": task.revision,
                "Restarts": task.restarts.count,
                "Wait": task.wait.as_ref().map(|wait| json!({"Code": wait.code.name(), "Detail": wait.detail})),
            })
        }
    };
    extend(object, more)
}

/// Writes the `Spec` of a revision's tasks.
pub fn write_spec(revision: &Revision, dialect: Dialect) -> Value {
    let spec = ServiceSpec {
        task: revision.task.clone(),
        docker_spec: revision.docker_spec.clone(),
        ..ServiceSpec::default()
    };
    let resolved = (revision.networks.as_slice(), revision.payloads.as_slice());
    let mut template = service::spec::write_resolved(&spec, resolved, "", dialect)["TaskTemplate"].take();
    // Docker names the runtime only in a service.
    if let Value::Object(fields) = &mut template {
        fields.remove("Runtime");
    }
    template
}

/// Returns the name of the desired state. As in Docker, it is `complete` for a job's task.
pub fn desired_state(task: &Task, is_job: bool) -> &'static str {
    let has_completed = task.status.state == TaskState::Complete;
    match task.desired {
        DesiredState::Running if is_job => "complete",
        DesiredState::Shutdown if is_job && has_completed => "complete",
        DesiredState::Ready => "ready",
        DesiredState::Running => "running",
        DesiredState::Shutdown => "shutdown",
        DesiredState::Remove => "remove",
    }
}

/// Returns why a task cannot get a node or an address. Docker's clients show only a task's error, not its message.
fn obstacle(task: &Task) -> Option<String> {
    let is_unplaced = task.status.state <= TaskState::Pending;
    let wait = task
        .wait
        .as_ref()
        .filter(|wait| is_unplaced && wait.code.owner() == WaitOwner::User)?;
    Some(match wait.code {
        WaitCode::NoAddress => wait.detail.clone(),
        _ => format!("no suitable node ({})", wait.detail),
    })
}

fn write_status(task: &Task, ports: &[PublishedPort], dialect: Dialect) -> Value {
    let status = &task.status;
    let mut object = json!({
        "Timestamp": dialect.time(status.wall),
        "State": status.state.name(),
        "Message": status.message,
    });
    if let Some(error) = &status.error {
        object["Err"] = json!(error);
    }
    match dialect {
        Dialect::Engine => {
            if let Some(obstacle) = obstacle(task) {
                object["Err"] = json!(obstacle);
            }
            let host_ports = ports.iter().filter(|port| port.mode == PortMode::Host);
            object["PortStatus"] = json!({"Ports": list(host_ports, |port| port::write(port, dialect))});
            if let Some(container) = &status.container {
                object["ContainerStatus"] = json!({
                    "ContainerID": container, "PID": status.pid.unwrap_or(0), "ExitCode": status.shown_exit_code(),
                });
            }
            object
        }
        Dialect::Shoal => {
            object["ContainerStatus"] =
                json!({"ContainerID": status.container, "PID": status.pid, "ExitCode": status.exit_code});
            omit_empty(object)
        }
    }
}

/// Writes an attachment with its whole network, as Docker does. Returns `None` if the network is unknown.
fn write_attachment(attachment: &Attachment, context: &TaskContext<'_>) -> Option<Value> {
    let mut networks = context.networks.iter();
    let (network, stack) = networks.find(|(network, _)| network.id == attachment.network)?;
    Some(json!({
        "Network": network::write_swarm_object(network, stack),
        "Addresses": network::cidr_addresses(attachment.addresses, network),
    }))
}

fn write_short_attachment(attachment: &Attachment) -> Value {
    let addresses: Vec<_> = attachment.addresses.iter().collect();
    json!({"Network": {"ID": attachment.network}, "Addresses": addresses})
}
