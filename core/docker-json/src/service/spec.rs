//! `ServiceSpec`, with its mode and endpoint. The managers validate the values that are read.

use super::{notation, port, update_config};
use crate::{
    Dialect, Fields, ReadError,
    task::{networks, template},
    value::{list, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::{
    model::{
        EndpointMode, Labels, Mode, PayloadKey, PublishedPort, ResolvedNetworkUse, STACK_LABEL, Service,
        ServiceSpec, UpdateConfig,
    },
    store::format::labels::Labelled as _,
};
use std::collections::BTreeMap;

/// Writes a service's spec, with the IDs to which its networks, secrets and configs were resolved.
pub fn write(service: &Service, stack: &str, dialect: Dialect) -> Value {
    write_resolved(
        &service.spec,
        (&service.endpoint.networks, &service.payloads),
        stack,
        dialect,
    )
}

/// Writes a spec, given its resolved networks, secrets and configs. The lists are empty if they are not known.
pub(crate) fn write_resolved(
    spec: &ServiceSpec,
    (networks, payloads): (&[ResolvedNetworkUse], &[PayloadKey]),
    stack: &str,
    dialect: Dialect,
) -> Value {
    let ServiceSpec {
        name,
        labels: _,
        task,
        mode,
        ports,
        endpoint_mode,
        update,
        rollback,
        // Neither dialect shows these.
        depends_on: _,
        own: _,
        // Used by `notation::apply`.
        docker_spec: _,
        // Written by `routing::add`.
        routing: _,
        // Written by `automation::add`.
        automation: _,
        lifecycle: _,
    } = spec;
    let mut object = json!({
        "Name": name,
        "Labels": dialect.labels(&spec.shown_labels(), stack),
        "TaskTemplate": template::write(task, networks, payloads, dialect),
        "Mode": write_mode(*mode),
        "EndpointSpec": write_endpoint(*endpoint_mode, ports, dialect),
    });
    for (key, config) in [("UpdateConfig", update), ("RollbackConfig", rollback)] {
        // Docker shows default values only on request.
        let is_omitted = dialect == Dialect::Engine && *config == UpdateConfig::default();
        if !mode.is_job() && !is_omitted {
            object[key] = update_config::write(config);
        }
    }
    match dialect {
        Dialect::Engine => notation::apply(spec, object),
        Dialect::Shoal => super::automation::add(&spec.automation, super::routing::add(spec, object)),
    }
}

/// Reads a spec. `network_names` maps the IDs of the cluster's networks to their names.
pub fn read(mut fields: Fields, network_names: &BTreeMap<String, String>) -> Result<ServiceSpec, ReadError> {
    let labels: Labels = fields.take("Labels")?;
    let mut template = fields.object("TaskTemplate")?;
    // `TaskTemplate.Networks` takes precedence over the legacy top-level `Networks`.
    let has_networks = template.has("Networks");
    let current = template.objects("Networks")?;
    let legacy = fields.objects("Networks")?;
    let mut task = template::read(template)?;
    let stack = labels.get(STACK_LABEL).map(String::as_str);
    networks::read(
        if has_networks { current } else { legacy },
        network_names,
        stack,
        &mut task,
    )?;
    let (endpoint_mode, ports) = read_endpoint(fields.object("EndpointSpec")?)?;
    let mode = read_mode(fields.object("Mode")?)?;
    if mode.is_job() {
        // Swarm never uses this for a job.
        fields.ignore(&["RollbackConfig"]);
    }
    let mut spec = ServiceSpec {
        name: fields.take("Name")?,
        labels,
        task,
        mode,
        ports,
        endpoint_mode,
        update: update_config::read(fields.object("UpdateConfig")?)?,
        rollback: update_config::read(fields.object("RollbackConfig")?)?,
        depends_on: Vec::new(),
        own: None,
        docker_spec: String::new(),
        routing: Default::default(),
        automation: Default::default(),
        lifecycle: Default::default(),
    };
    spec.decode_labels();
    fields.finish()?;
    Ok(spec)
}

pub(super) fn write_endpoint(mode: EndpointMode, ports: &[PublishedPort], dialect: Dialect) -> Value {
    let endpoint = json!({"Mode": mode.name(), "Ports": list(ports, |port| port::write(port, dialect))});
    match dialect {
        Dialect::Engine => omit_empty(endpoint),
        Dialect::Shoal => endpoint,
    }
}

fn read_endpoint(mut fields: Fields) -> Result<(EndpointMode, Vec<PublishedPort>), ReadError> {
    let mode = fields
        .take_enum("Mode", &EndpointMode::NAMES)?
        .unwrap_or_default();
    let ports = fields.take_list("Ports", port::read)?;
    fields.finish()?;
    Ok((mode, ports))
}

fn write_mode(mode: Mode) -> Value {
    match mode {
        Mode::Replicated { replicas } => json!({"Replicated": {"Replicas": replicas}}),
        Mode::Global => json!({"Global": {}}),
        Mode::ReplicatedJob {
            completions,
            concurrent,
        } => json!({"ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": completions}}),
        Mode::GlobalJob => json!({"GlobalJob": {}}),
    }
}

fn read_mode(mut fields: Fields) -> Result<Mode, ReadError> {
    let keys = ["Replicated", "Global", "ReplicatedJob", "GlobalJob"];
    let mut present = keys.into_iter().filter(|key| fields.has(key));
    let key = present.next().unwrap_or("Replicated");
    if let Some(second) = present.next() {
        return Err(fields.invalid(second, "must specify only one service mode"));
    }
    let mut options = fields.object(key)?;
    let mode = match key {
        "Global" => Mode::Global,
        "GlobalJob" => Mode::GlobalJob,
        "ReplicatedJob" => {
            let concurrent = options.take_optional("MaxConcurrent")?.unwrap_or(1);
            Mode::ReplicatedJob {
                completions: options.take_optional("TotalCompletions")?.unwrap_or(concurrent),
                concurrent,
            }
        }
        _ => Mode::Replicated {
            replicas: options.take_optional("Replicas")?.unwrap_or(1),
        },
    };
    options.finish()?;
    fields.finish()?;
    Ok(mode)
}
