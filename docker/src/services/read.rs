//! Parses a service spec from Docker's JSON.
//!
//! Every field is either consumed or rejected by its path. Semantic validation is left to the managers.

pub(super) mod container;

use crate::{error::ApiError, fields::Fields};
use shoal_core::model::{
    Bytes, CpuNanos, EndpointMode, FailureAction, LogSpec, Mode, NetworkMode, NetworkUse, Placement,
    PortMode, Preference, Protocol, PublishedPort, Resources, RestartCondition, RestartPolicy, STACK_LABEL,
    ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder,
};
use std::{collections::BTreeMap, time::Duration};

/// Id and name of a cluster network.
#[derive(Clone, Debug)]
pub(super) struct NamedNetwork {
    pub(super) id: String,
    pub(super) name: String,
}

pub(super) fn spec(mut fields: Fields, networks: &[NamedNetwork]) -> Result<ServiceSpec, ApiError> {
    let labels: BTreeMap<String, String> = fields.take("Labels")?;
    let mut template = fields.object("TaskTemplate")?;
    let in_template = template.has("Networks");
    let mut targets = template.objects("Networks")?;
    // Older clients send networks next to the template, and Docker returns them there too. The template's
    // take precedence.
    let legacy = fields.objects("Networks")?;
    if !in_template {
        targets = legacy;
    }
    let mut task = task(template)?;
    let stack = labels.get(STACK_LABEL).map(String::as_str);
    for target in targets {
        attach_network(&mut task, target, networks, stack)?;
    }
    let mut endpoint = fields.object("EndpointSpec")?;
    let endpoint_mode = take_enum(
        &mut endpoint,
        "Mode",
        &[("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::DnsRoundRobin)],
    )?;
    let ports = endpoint
        .objects("Ports")?
        .into_iter()
        .map(port)
        .collect::<Result<_, _>>()?;
    let spec = ServiceSpec {
        name: fields.take("Name")?,
        labels,
        mode: mode(fields.object("Mode")?)?,
        task,
        ports,
        endpoint_mode: endpoint_mode.unwrap_or_default(),
        update: update(fields.object("UpdateConfig")?)?,
        rollback: update(fields.object("RollbackConfig")?)?,
        ..ServiceSpec::default()
    };
    endpoint.finish()?;
    fields.finish()?;
    Ok(spec)
}

/// Takes a string field and maps it to one of `choices`. Returns `None` if it is empty.
pub(super) fn take_enum<T: Copy>(
    fields: &mut Fields,
    name: &str,
    choices: &[(&str, T)],
) -> Result<Option<T>, ApiError> {
    let found: String = fields.take(name)?;
    if found.is_empty() {
        return Ok(None);
    }
    let entry = choices.iter().find(|(choice, _)| *choice == found);
    entry.map(|(_, value)| Some(*value)).ok_or_else(|| {
        let choices: Vec<&str> = choices.iter().map(|(choice, _)| *choice).collect();
        ApiError::bad_request(format!(
            "{}: expected {}, found {found:?}",
            fields.path(name),
            choices.join(", ")
        ))
    })
}

pub(super) fn duration(fields: &mut Fields, name: &str) -> Result<Option<Duration>, ApiError> {
    let nanoseconds: Option<u64> = fields.take_optional(name)?;
    Ok(nanoseconds.map(Duration::from_nanos))
}

fn mode(mut fields: Fields) -> Result<Mode, ApiError> {
    let mut mode = Mode::default();
    if fields.has("Replicated") {
        let mut inner = fields.object("Replicated")?;
        mode = Mode::Replicated {
            replicas: inner.take_optional("Replicas")?.unwrap_or(1),
        };
        inner.finish()?;
    } else if fields.has("Global") {
        fields.object("Global")?.finish()?;
        mode = Mode::Global;
    } else if fields.has("ReplicatedJob") {
        let mut inner = fields.object("ReplicatedJob")?;
        let concurrent = inner.take_optional("MaxConcurrent")?.unwrap_or(1);
        mode = Mode::ReplicatedJob {
            completions: inner.take_optional("TotalCompletions")?.unwrap_or(concurrent),
            concurrent,
        };
        inner.finish()?;
    } else if fields.has("GlobalJob") {
        fields.object("GlobalJob")?.finish()?;
        mode = Mode::GlobalJob;
    }
    fields.finish()?;
    Ok(mode)
}

fn port(mut fields: Fields) -> Result<PublishedPort, ApiError> {
    let protocol = take_enum(
        &mut fields,
        "Protocol",
        &[
            ("tcp", Protocol::Tcp),
            ("udp", Protocol::Udp),
            ("sctp", Protocol::Sctp),
        ],
    )?;
    let mode = take_enum(
        &mut fields,
        "PublishMode",
        &[("ingress", PortMode::Ingress), ("host", PortMode::Host)],
    )?;
    fields.ignore(&["Name"]);
    let port = PublishedPort {
        published_last: 0,
        target: fields.take("TargetPort")?,
        published: fields.take("PublishedPort")?,
        protocol: protocol.unwrap_or(Protocol::Tcp),
        mode: mode.unwrap_or(PortMode::Ingress),
        host_ip: None,
    };
    fields.finish()?;
    Ok(port)
}

fn update(mut fields: Fields) -> Result<UpdateConfig, ApiError> {
    let default = UpdateConfig::default();
    let actions = [
        ("pause", FailureAction::Pause),
        ("continue", FailureAction::Continue),
        ("rollback", FailureAction::Rollback),
    ];
    let orders = [
        ("stop-first", UpdateOrder::StopFirst),
        ("start-first", UpdateOrder::StartFirst),
    ];
    let ratio: f64 = fields.take("MaxFailureRatio")?;
    if !(0.0..=1.0).contains(&ratio) {
        let path = fields.path("MaxFailureRatio");
        return Err(ApiError::bad_request(format!(
            "{path}: expected a number from 0 to 1, found {ratio}"
        )));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the value is between 0 and 1000"
    )]
    let permille = (ratio * 1000.0).round() as u32;
    let config = UpdateConfig {
        parallelism: fields
            .take_optional("Parallelism")?
            .unwrap_or(default.parallelism),
        delay: duration(&mut fields, "Delay")?.unwrap_or(default.delay),
        monitor: duration(&mut fields, "Monitor")?
            .filter(|monitor| !monitor.is_zero())
            .unwrap_or(default.monitor),
        failure_action: take_enum(&mut fields, "FailureAction", &actions)?.unwrap_or(default.failure_action),
        max_failure_ratio_permille: permille,
        order: take_enum(&mut fields, "Order", &orders)?.unwrap_or(default.order),
    };
    fields.finish()?;
    Ok(config)
}

fn task(mut fields: Fields) -> Result<TaskSpec, ApiError> {
    fields.expect("Runtime", &["container"])?;
    let mut container = container::container(fields.object("ContainerSpec")?)?;
    container.log = log(fields.object("LogDriver")?)?;
    let mut resources = fields.object("Resources")?;
    let mut limits = resources.object("Limits")?;
    let amount = |number: u64| (number > 0).then_some(number);
    container.limits.cpu = amount(limits.take("NanoCPUs")?).map(CpuNanos);
    container.limits.memory = amount(limits.take("MemoryBytes")?).map(Bytes);
    container.limits.pids = amount(limits.take("Pids")?);
    container.memory_swap = resources.take_optional("SwapBytes")?;
    container.memory_swappiness = resources.take_optional("MemorySwappiness")?;
    let mut reservations = resources.object("Reservations")?;
    let task = TaskSpec {
        container,
        networks: Vec::new(),
        reservations: Resources {
            cpu: CpuNanos(reservations.take("NanoCPUs")?),
            memory: Bytes(reservations.take("MemoryBytes")?),
        },
        generic_reservations: generic(reservations.objects("GenericResources")?)?,
        placement: placement(fields.object("Placement")?)?,
        restart: restart(fields.object("RestartPolicy")?)?,
        force_update: fields.take("ForceUpdate")?,
    };
    for part in [limits, reservations, resources, fields] {
        part.finish()?;
    }
    Ok(task)
}

fn generic(resources: Vec<Fields>) -> Result<BTreeMap<String, u64>, ApiError> {
    let mut all = BTreeMap::new();
    for mut resource in resources {
        let mut amount = resource.object("DiscreteResourceSpec")?;
        all.insert(amount.take("Kind")?, amount.take("Value")?);
        amount.finish()?;
        resource.finish()?;
    }
    Ok(all)
}

fn log(mut fields: Fields) -> Result<LogSpec, ApiError> {
    let driver: String = fields.take("Name")?;
    let log = parse_log_driver(&driver, fields.object("Options")?)?;
    let log = log.ok_or_else(|| ApiError::unsupported(format!("{} {driver:?}", fields.path("Name"))))?;
    fields.finish()?;
    Ok(log)
}

/// Log limits for the `none` driver: the minimum, which keeps only the last lines.
pub(crate) const NO_LOG: LogSpec = LogSpec {
    max_size: Some(Bytes(1 << 10)),
    max_files: Some(1),
};

/// Parses log limits. `json-file` and `local` both mean the node's log files. Returns `None` for an
/// unsupported driver.
pub(crate) fn parse_log_driver(driver: &str, options: Fields) -> Result<Option<LogSpec>, ApiError> {
    match driver {
        "" | "json-file" | "local" => Ok(Some(log_options(options)?)),
        "none" => {
            options.finish()?;
            Ok(Some(NO_LOG))
        }
        _ => Ok(None),
    }
}

fn log_options(mut options: Fields) -> Result<LogSpec, ApiError> {
    let size: String = options.take("max-size")?;
    let files: String = options.take("max-file")?;
    let fail = |name: &str, found: &str| {
        ApiError::bad_request(format!(
            "{}: expected a number, found {found:?}",
            options.path(name)
        ))
    };
    let log = LogSpec {
        max_size: match size.as_str() {
            "" => None,
            text => Some(text.parse().or(Err(fail("max-size", text)))?),
        },
        max_files: match files.as_str() {
            "" => None,
            text => Some(text.parse().or(Err(fail("max-file", text)))?),
        },
    };
    options.finish()?;
    Ok(log)
}

fn placement(mut fields: Fields) -> Result<Placement, ApiError> {
    let mut preferences = Vec::new();
    for mut preference in fields.objects("Preferences")? {
        let mut spread = preference.object("Spread")?;
        preferences.push(Preference::Spread(spread.take("SpreadDescriptor")?));
        spread.finish()?;
        preference.finish()?;
    }
    // The managers determine the image's platforms themselves.
    fields.ignore(&["Platforms"]);
    let placement = Placement {
        constraints: fields.take("Constraints")?,
        preferences,
        max_replicas_per_node: fields.take("MaxReplicas")?,
        platforms: Vec::new(),
    };
    fields.finish()?;
    Ok(placement)
}

fn restart(mut fields: Fields) -> Result<RestartPolicy, ApiError> {
    let conditions = [
        ("any", RestartCondition::Any),
        ("on-failure", RestartCondition::OnFailure),
        ("none", RestartCondition::None),
    ];
    let policy = RestartPolicy {
        condition: take_enum(&mut fields, "Condition", &conditions)?.unwrap_or(RestartCondition::Any),
        delay: duration(&mut fields, "Delay")?,
        max_attempts: fields
            .take_optional("MaxAttempts")?
            .filter(|attempts| *attempts > 0),
        window: duration(&mut fields, "Window")?.filter(|window| !window.is_zero()),
    };
    fields.finish()?;
    Ok(policy)
}

/// Attaches the task spec to one network.
fn attach_network(
    task: &mut TaskSpec,
    mut target: Fields,
    networks: &[NamedNetwork],
    stack: Option<&str>,
) -> Result<(), ApiError> {
    let reference: String = target.take("Target")?;
    let aliases = target.take("Aliases")?;
    target.finish()?;
    match reference.as_str() {
        "host" => task.container.network = NetworkMode::Host,
        "none" => task.container.network = NetworkMode::None,
        _ => {
            let network = networks.iter().find(|network| network.id == reference);
            // In a stack, a name without the stack prefix would be resolved against the stack's own networks,
            // so keep the id.
            let is_unambiguous = |network: &&NamedNetwork| {
                stack.is_none_or(|stack| network.name.starts_with(&format!("{stack}_")))
            };
            task.networks.push(NetworkUse {
                network: network
                    .filter(is_unambiguous)
                    .map_or(reference, |network| network.name.clone()),
                aliases,
                ..NetworkUse::default()
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn networks() -> Vec<NamedNetwork> {
        let network = |id: &str, name: &str| NamedNetwork {
            id: id.to_owned(),
            name: name.to_owned(),
        };
        vec![network("id1", "back"), network("id2", "st_default")]
    }

    fn read(body: serde_json::Value) -> Result<ServiceSpec, ApiError> {
        spec(Fields::new("", body).unwrap(), &networks())
    }

    #[test]
    fn parses_docker_service_create() {
        let body = json!({
            "Name": "web", "Labels": {}, "TaskTemplate": {
                "ContainerSpec": {"Image": "bench:1@sha256:00", "Args": ["sh"], "Init": false, "DNSConfig": {}},
                "Resources": {"Limits": {"NanoCPUs": 500_000_000}, "Reservations": {}}, "Placement": {"Constraints": ["node.role==manager"]},
                "Networks": [{"Target": "id1"}], "ForceUpdate": 0, "RestartPolicy": {"Condition": "on-failure", "MaxAttempts": 3},
            },
            "Mode": {"Replicated": {"Replicas": 2}},
            "EndpointSpec": {"Mode": "vip", "Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}]},
        });
        let spec = read(body).unwrap();
        assert_eq!(
            (spec.name.as_str(), spec.mode),
            ("web", Mode::Replicated { replicas: 2 })
        );
        assert_eq!(spec.task.container.image, "bench:1");
        assert_eq!(spec.task.container.image_digest.as_deref(), Some("sha256:00"));
        assert_eq!(spec.task.container.limits.cpu, Some(CpuNanos(500_000_000)));
        assert_eq!(spec.task.networks[0].network, "back");
        assert_eq!(spec.task.restart.max_attempts, Some(3));
        assert_eq!((spec.ports[0].target, spec.ports[0].published), (80, 8080));
    }

    #[test]
    fn stack_service_keeps_ids_of_foreign_networks() {
        for (target, expect) in [("id1", "id1"), ("id2", "st_default"), ("other", "other")] {
            let spec = read(json!({
                "Labels": {STACK_LABEL: "st"}, "TaskTemplate": {"Networks": [{"Target": target}]},
            }));
            assert_eq!(spec.unwrap().task.networks[0].network, expect);
        }
        let host = read(json!({"TaskTemplate": {"Networks": [{"Target": "host"}]}})).unwrap();
        assert_eq!(host.task.container.network, NetworkMode::Host);
    }

    #[test]
    fn falls_back_to_legacy_networks_field() {
        let names = |template: serde_json::Value| {
            let body = json!({"TaskTemplate": template, "Networks": [{"Target": "id1"}]});
            let uses = read(body).unwrap().task.networks.into_iter();
            uses.map(|used| used.network).collect::<Vec<_>>()
        };
        assert_eq!(names(json!({})), ["back"]);
        assert_eq!(names(json!({"Networks": [{"Target": "id2"}]})), ["st_default"]);
        assert!(names(json!({"Networks": []})).is_empty());
    }

    #[test]
    fn errors_name_the_unsupported_field() {
        for (body, expect) in [
            (
                json!({"TaskTemplate": {"PluginSpec": {"Name": "x"}}}),
                "TaskTemplate.PluginSpec is not supported by Shoal",
            ),
            (
                json!({"TaskTemplate": {"LogDriver": {"Name": "syslog"}}}),
                "TaskTemplate.LogDriver.Name \"syslog\" is not supported by Shoal",
            ),
            (
                json!({"Mode": {"Replicated": {"Replicas": "x"}}}),
                "Mode.Replicated.Replicas: ",
            ),
            (
                json!({"EndpointSpec": {"Mode": "lvs"}}),
                "EndpointSpec.Mode: expected vip, dnsrr, found \"lvs\"",
            ),
            (
                json!({"TaskTemplate": {"ContainerSpec": {"Privileges": {"CredentialSpec": {"Config": "x"}}}}}),
                "TaskTemplate.ContainerSpec.Privileges.CredentialSpec is not supported by Shoal",
            ),
        ] {
            let error = read(body).unwrap_err();
            assert!(error.message.starts_with(expect), "{error:?}");
        }
    }
}
