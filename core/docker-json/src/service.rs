//! A service: its spec, its allocated endpoint, and the status of its update or job.

mod automation;
mod canonical;
pub mod notation;
pub(crate) mod port;
mod routing;
pub mod spec;
mod update_config;

pub use canonical::insert_defaults;

use crate::{
    Dialect,
    value::{extend, list, non_default, object_header, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::model::{Attachment, Revision, Service, UpdateStatus};

/// Writes a service. `stack` is the name of its stack, or empty.
pub fn write(service: &Service, stack: &str, dialect: Dialect) -> Value {
    let mut object = object_header(service.id.as_str(), &service.meta, dialect);
    object["Spec"] = spec::write(service, stack, dialect);
    object["Endpoint"] = write_endpoint(service, dialect);
    // Docker copies the endpoint's spec from the service's, and leaves it empty if nothing is allocated.
    if dialect == Dialect::Engine {
        match object["Spec"].get("EndpointSpec").cloned() {
            Some(spec) => object["Endpoint"]["Spec"] = spec,
            None if service.endpoint.vips.is_empty() => object["Endpoint"]["Spec"] = json!({}),
            None => {}
        }
    }
    if let Some(status) = &service.update {
        object["UpdateStatus"] = write_update_status(status, dialect);
    }
    if service.spec.mode.is_job() {
        object["JobStatus"] = write_job_status(service, dialect);
    }
    if service.is_scheduled() && dialect == Dialect::Engine {
        // Docker's CLI would otherwise wait for a run, which the update has not started.
        object["UpdateStatus"] = json!({"State": "completed", "Message": "the job runs on its schedule"});
    }
    match dialect {
        Dialect::Engine => object,
        Dialect::Shoal => extend(
            json!({"Revision": service.revision, "Stack": non_default(stack), "UpdateStatus": null}),
            object,
        ),
    }
}

/// Writes `PreviousSpec`, if the service has one. `revision` is the revision of that spec.
pub fn write_previous(
    service: &Service,
    revision: &Revision,
    stack: &str,
    dialect: Dialect,
) -> Option<Value> {
    let previous = service
        .previous_spec
        .as_ref()?
        .to_spec(&revision.task, &service.spec);
    let resolved = (revision.networks.as_slice(), revision.payloads.as_slice());
    Some(spec::write_resolved(&previous, resolved, stack, dialect))
}

/// Writes `JobIteration`. Each revision of a job is one run, and Swarm counts runs from 0.
pub(crate) fn write_iteration(revision: u64) -> Value {
    json!({"Index": revision.saturating_sub(1)})
}

/// Writes `ServiceStatus`, the task counts that the managers report next to a service.
pub fn write_status(running: u32, desired: u32, completed: u32) -> Value {
    json!({"RunningTasks": running, "DesiredTasks": desired, "CompletedTasks": completed})
}

fn write_endpoint(service: &Service, dialect: Dialect) -> Value {
    let vips = service.endpoint.vips.iter();
    let endpoint = json!({
        "Spec": spec::write_endpoint(service.spec.endpoint_mode, &service.spec.ports, dialect),
        "Ports": list(&service.endpoint.ports, |port| port::write(port, dialect)),
        "VirtualIPs": vips.flat_map(|vip| write_vips(vip, dialect)).collect::<Value>(),
    });
    match dialect {
        Dialect::Engine => omit_empty(endpoint),
        Dialect::Shoal => endpoint,
    }
}

fn write_vips(vip: &Attachment, dialect: Dialect) -> Vec<Value> {
    let entry = |address: String| json!({"NetworkID": vip.network, "Addr": address});
    match dialect {
        // Docker's VIPs are IPv4 only, in CIDR notation.
        Dialect::Engine => vip
            .addresses
            .v4
            .iter()
            .map(|v4| entry(format!("{v4}/32")))
            .collect(),
        Dialect::Shoal => vip
            .addresses
            .iter()
            .map(|address| entry(address.to_string()))
            .collect(),
    }
}

fn write_update_status(status: &UpdateStatus, dialect: Dialect) -> Value {
    let mut object = json!({
        "State": status.state.name(),
        "StartedAt": dialect.time(status.started_at),
        "Message": status.message,
    });
    if let Some(finished) = status.finished_at {
        object["CompletedAt"] = dialect.time(finished).into();
    }
    object
}

/// Writes `JobStatus`. Only a new run updates a job, so its update time is the time of the last run.
fn write_job_status(service: &Service, dialect: Dialect) -> Value {
    let run = if service.is_scheduled() {
        service.automation.job.runs.last()
    } else {
        None
    };
    let (number, time) = run.map_or((service.revision, service.meta.updated_at), |run| {
        (run.number, run.started_at)
    });
    json!({"JobIteration": write_iteration(number), "LastExecution": dialect.time(time)})
}
