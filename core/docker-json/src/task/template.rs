//! `TaskTemplate`, with its resources, restart policy and placement.
//!
//! Docker keeps a container's limits, log settings and network mode here, not in its `ContainerSpec`.

use super::networks;
use crate::{
    Dialect, Fields, ReadError,
    container::{self, log},
    value::{list, nanos, non_default, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::model::{
    Bytes, CpuNanos, Limits, PayloadKey, Placement, Platform, Preference, ResolvedNetworkUse, Resources,
    RestartCondition, RestartPolicy, TaskSpec,
};
use std::{collections::BTreeMap, time::Duration};

/// Writes a task template. `resolved_networks` and `payloads` hold the IDs of its networks, secrets and
/// configs in the template's order, or are empty if they are not known.
pub(crate) fn write(
    task: &TaskSpec,
    resolved_networks: &[ResolvedNetworkUse],
    payloads: &[PayloadKey],
    dialect: Dialect,
) -> Value {
    let TaskSpec {
        container,
        reservations,
        generic_reservations,
        restart,
        placement,
        force_update,
        // Written by `networks::write`.
        networks: _,
    } = task;
    let mut object = omit_empty(json!({
        "Resources": {
            "Limits": write_limits(&container.limits),
            "Reservations": write_reservations(reservations, generic_reservations),
            "SwapBytes": container.memory_swap,
            "MemorySwappiness": container.memory_swappiness,
        },
        "LogDriver": log::write(&container.log, dialect),
        "RestartPolicy": write_restart(restart, dialect),
        "Placement": write_placement(placement),
        "ForceUpdate": force_update,
        "Networks": networks::write(task, resolved_networks, dialect),
    }));
    object["ContainerSpec"] = container::write(container, payloads, dialect);
    if dialect == Dialect::Engine {
        object["Runtime"] = "container".into();
    }
    object
}

/// Reads a template whose `Networks` the caller has already taken.
pub(crate) fn read(mut fields: Fields) -> Result<TaskSpec, ReadError> {
    fields.expect("Runtime", &["container"])?;
    let mut container = container::read(fields.object("ContainerSpec")?)?;
    let mut resources = fields.object("Resources")?;
    container.limits = read_limits(resources.object("Limits")?)?;
    let (reservations, generic_reservations) = read_reservations(resources.object("Reservations")?)?;
    container.memory_swap = resources.take_optional("SwapBytes")?;
    container.memory_swappiness = resources.take_optional("MemorySwappiness")?;
    resources.finish()?;
    container.log = log::read(fields.object("LogDriver")?)?;
    let task = TaskSpec {
        container,
        reservations,
        generic_reservations,
        restart: read_restart(fields.object("RestartPolicy")?)?,
        placement: read_placement(fields.object("Placement")?)?,
        force_update: fields.take("ForceUpdate")?,
        networks: Vec::new(),
    };
    fields.finish()?;
    Ok(task)
}

fn write_limits(limits: &Limits) -> Value {
    json!({
        "NanoCPUs": limits.cpu.map(|cpu| cpu.0),
        "MemoryBytes": limits.memory.map(|memory| memory.0),
        "Pids": limits.pids.map(|pids| if pids == 0 { json!(-1) } else { json!(pids) }),
    })
}

fn read_limits(mut fields: Fields) -> Result<Limits, ReadError> {
    let limits = Limits {
        cpu: fields.take_non_zero("NanoCPUs")?.map(CpuNanos),
        memory: fields.take_non_zero("MemoryBytes")?.map(Bytes),
        pids: Limits::pids_from_number(fields.take("Pids")?),
    };
    fields.finish()?;
    Ok(limits)
}

fn write_reservations(resources: &Resources, generic: &BTreeMap<String, u64>) -> Value {
    json!({
        "NanoCPUs": non_default(resources.cpu.0),
        "MemoryBytes": non_default(resources.memory.0),
        "GenericResources": list(generic, |(kind, count)| json!({"DiscreteResourceSpec": {"Kind": kind, "Value": count}})),
    })
}

fn read_reservations(mut fields: Fields) -> Result<(Resources, BTreeMap<String, u64>), ReadError> {
    let resources = Resources {
        cpu: CpuNanos(fields.take("NanoCPUs")?),
        memory: Bytes(fields.take("MemoryBytes")?),
    };
    let generic = fields.take_list("GenericResources", |mut resource| {
        let mut discrete = resource.object("DiscreteResourceSpec")?;
        let entry = (discrete.take("Kind")?, discrete.take("Value")?);
        discrete.finish()?;
        resource.finish()?;
        Ok(entry)
    })?;
    fields.finish()?;
    Ok((resources, generic))
}

fn write_restart(policy: &RestartPolicy, dialect: Dialect) -> Value {
    // Docker reports an unbounded window as 0.
    let unbounded = (dialect == Dialect::Engine && policy.max_attempts.is_some()).then_some(0);
    json!({
        "Condition": policy.condition.name(),
        "Delay": policy.delay.map(nanos),
        "MaxAttempts": policy.max_attempts,
        "Window": policy.window.map(nanos).or(unbounded),
    })
}

fn read_restart(mut fields: Fields) -> Result<RestartPolicy, ReadError> {
    let policy = RestartPolicy {
        condition: fields
            .take_enum("Condition", &RestartCondition::NAMES)?
            .unwrap_or(RestartCondition::Any),
        delay: fields.take_duration("Delay")?,
        max_attempts: fields.take_non_zero("MaxAttempts")?,
        window: fields.take_non_zero("Window")?.map(Duration::from_nanos),
    };
    fields.finish()?;
    Ok(policy)
}

fn write_placement(placement: &Placement) -> Value {
    let preference = |Preference::Spread(label): &Preference| json!({"Spread": {"SpreadDescriptor": label}});
    json!({
        "Constraints": placement.constraints,
        "Preferences": list(&placement.preferences, preference),
        "MaxReplicas": non_default(placement.max_replicas_per_node),
    })
}

fn read_placement(mut fields: Fields) -> Result<Placement, ReadError> {
    let preference = |mut preference: Fields| {
        let mut spread = preference.object("Spread")?;
        let label = spread.take("SpreadDescriptor")?;
        spread.finish()?;
        preference.finish()?;
        Ok(Preference::Spread(label))
    };
    let platform = |mut fields: Fields| {
        let platform = Platform {
            os: fields.take("OS")?,
            arch: fields.take("Architecture")?,
        };
        fields.finish().map(|()| platform)
    };
    let placement = Placement {
        constraints: fields.take("Constraints")?,
        preferences: fields.take_list("Preferences", preference)?,
        max_replicas_per_node: fields.take("MaxReplicas")?,
        // The managers determine the platforms of the image.
        platforms: Vec::new(),
        selected_platforms: fields.take_list("Platforms", platform)?,
    };
    fields.finish()?;
    Ok(placement)
}
