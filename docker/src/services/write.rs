//! Renders a service in Docker's JSON.
//!
//! Empty values are omitted, as in Docker. Settings without a Docker equivalent are not shown; `shoal service
//! inspect` has them all.

use super::read::NO_LOG;
use crate::{images::split, stacks, time::rfc3339};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{
    BindRecursive, ContainerSpec, EndpointMode, FailureAction, HealthCheck, HealthTest, LogSpec, Mode, Mount,
    MountSource, NetworkMode, PayloadKey, PayloadKind, PayloadUse, Preference, Propagation, PublishedPort,
    ResolvedNetworkUse, RestartCondition, Service, TaskSpec, Ulimit, UpdateConfig, UpdateOrder, UpdateState,
};
use std::time::Duration;

/// Renders a service. `stack` is the owning stack's name, or empty. Default update and rollback configs
/// appear only `with_defaults`.
pub(crate) fn service(service: &Service, stack: &str, with_defaults: bool) -> Value {
    let spec = &service.spec;
    let labels = stacks::with_stack_label(spec.labels.clone(), stack);
    let mode = match spec.mode {
        Mode::Replicated { replicas } => json!({"Replicated": {"Replicas": replicas}}),
        Mode::Global => json!({"Global": {}}),
        Mode::ReplicatedJob {
            completions,
            concurrent,
        } => json!({"ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": completions}}),
        Mode::GlobalJob => json!({"GlobalJob": {}}),
    };
    let endpoint_mode = match spec.endpoint_mode {
        EndpointMode::Vip => "vip",
        EndpointMode::DnsRoundRobin => "dnsrr",
    };
    let ports = |ports: &[PublishedPort]| -> Vec<Value> {
        ports
            .iter()
            .map(|port| self::port(&v1::PublishedPort::from(*port)))
            .collect()
    };
    let endpoint = omit_empty(json!({"Mode": endpoint_mode, "Ports": ports(&spec.ports)}));
    let vips = service.endpoint.vips.iter();
    let vips: Vec<Value> = vips
        .filter_map(|vip| {
            Some(json!({"NetworkID": vip.network.as_str(), "Addr": format!("{}/32", vip.addresses.v4?)}))
        })
        .collect();
    let mut details = json!({
        "ID": service.id.as_str(),
        "Version": {"Index": service.meta.version.0},
        "CreatedAt": rfc3339(service.meta.created_at.0),
        "UpdatedAt": rfc3339(service.meta.updated_at.0),
        "Spec": {
            "Name": spec.name,
            "Labels": labels,
            "TaskTemplate": template(&spec.task, &service.endpoint.networks, &service.payloads),
            "Mode": mode,
            "EndpointSpec": endpoint,
        },
        "Endpoint": omit_empty(json!({"Spec": endpoint, "Ports": ports(&service.endpoint.ports), "VirtualIPs": vips})),
    });
    // Clients older than API 1.25 expect the networks here.
    let networks = details["Spec"]["TaskTemplate"]["Networks"].clone();
    if !networks.is_null() {
        details["Spec"]["Networks"] = networks;
    }
    if !spec.mode.is_job() {
        for (key, config) in [("UpdateConfig", &spec.update), ("RollbackConfig", &spec.rollback)] {
            if with_defaults || *config != UpdateConfig::default() {
                details["Spec"][key] = update(config);
            }
        }
    }
    if let Some(status) = &service.update {
        details["UpdateStatus"] = json!({
            "State": state_name(status.state), "StartedAt": rfc3339(status.started_at.0), "Message": status.message,
        });
        if let Some(finished) = status.finished_at {
            details["UpdateStatus"]["CompletedAt"] = rfc3339(finished.0).into();
        }
    }
    if spec.mode.is_job() {
        let updated = rfc3339(service.meta.updated_at.0);
        details["JobStatus"] = json!({"JobIteration": {"Index": service.revision}, "LastExecution": updated});
    }
    details
}

fn state_name(state: UpdateState) -> &'static str {
    match state {
        UpdateState::Updating => "updating",
        UpdateState::Paused => "paused",
        UpdateState::Completed => "completed",
        UpdateState::RollingBack => "rollback_started",
        UpdateState::RollbackPaused => "rollback_paused",
        UpdateState::RolledBack => "rollback_completed",
    }
}

/// Recursively removes null, false and empty values from objects.
fn omit_empty(value: Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::String(text) => text.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    };
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(key, value)| (key, omit_empty(value)));
            Value::Object(fields.filter(|(_, value)| !is_empty(value)).collect())
        }
        other => other,
    }
}

pub(crate) fn protocol(protocol: v1::Protocol) -> &'static str {
    match protocol {
        v1::Protocol::Tcp | v1::Protocol::Unspecified => "tcp",
        v1::Protocol::Udp => "udp",
        v1::Protocol::Sctp => "sctp",
    }
}

pub(crate) fn port(port: &v1::PublishedPort) -> Value {
    json!({
        "Protocol": protocol(port.protocol()),
        "TargetPort": port.target,
        "PublishedPort": port.published,
        "PublishMode": if port.mode() == v1::PortMode::Host { "host" } else { "ingress" },
    })
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn update(update: &UpdateConfig) -> Value {
    json!({
        "Parallelism": update.parallelism,
        "Delay": nanos(update.delay),
        "FailureAction": match update.failure_action {
            FailureAction::Pause => "pause",
            FailureAction::Continue => "continue",
            FailureAction::Rollback => "rollback",
        },
        "Monitor": nanos(update.monitor),
        "MaxFailureRatio": f64::from(update.max_failure_ratio_permille) / 1000.0,
        "Order": match update.order {
            UpdateOrder::StopFirst => "stop-first",
            UpdateOrder::StartFirst => "start-first",
        },
    })
}

/// Renders a task template. `networks` and `payloads` are the resolved references, in the spec's order.
pub(crate) fn template(task: &TaskSpec, networks: &[ResolvedNetworkUse], payloads: &[PayloadKey]) -> Value {
    let container = &task.container;
    let amount = |amount: u64| (amount > 0).then_some(amount);
    let preferences = task.placement.preferences.iter();
    let preferences: Vec<Value> = preferences
        .map(|Preference::Spread(label)| json!({"Spread": {"SpreadDescriptor": label}}))
        .collect();
    let generic = task.generic_reservations.iter();
    let generic: Vec<Value> = generic
        .map(|(kind, count)| json!({"DiscreteResourceSpec": {"Kind": kind, "Value": count}}))
        .collect();
    let mut template = omit_empty(json!({
        "Resources": {
            "Limits": {
                "NanoCPUs": container.limits.cpu.map(|cpu| cpu.0),
                "MemoryBytes": container.limits.memory.map(|memory| memory.0),
                "Pids": container.limits.pids,
            },
            "Reservations": {
                "NanoCPUs": amount(task.reservations.cpu.0),
                "MemoryBytes": amount(task.reservations.memory.0),
                "GenericResources": generic,
            },
            "SwapBytes": container.memory_swap,
            "MemorySwappiness": container.memory_swappiness,
        },
        "RestartPolicy": {
            "Condition": match task.restart.condition {
                RestartCondition::None => "none",
                RestartCondition::OnFailure => "on-failure",
                RestartCondition::Any => "any",
            },
            "Delay": task.restart.delay.map(nanos),
            "MaxAttempts": task.restart.max_attempts,
            // Docker reports an unbounded window as 0.
            "Window": task.restart.window.map(nanos).or(task.restart.max_attempts.map(|_| 0)),
        },
        "Placement": {
            "Constraints": task.placement.constraints,
            "Preferences": preferences,
            "MaxReplicas": amount(u64::from(task.placement.max_replicas_per_node)),
        },
        "Networks": self::networks(task, networks),
        "LogDriver": log(&container.log),
    }));
    // Clients expect these keys even when empty.
    template["ContainerSpec"] = self::container(container, payloads);
    template["ForceUpdate"] = task.force_update.into();
    template["Runtime"] = "container".into();
    template
}

fn networks(task: &TaskSpec, resolved: &[ResolvedNetworkUse]) -> Vec<Value> {
    match task.container.network {
        NetworkMode::Host => vec![json!({"Target": "host"})],
        NetworkMode::None => vec![json!({"Target": "none"})],
        // Docker services have no equivalent of this mode.
        NetworkMode::Service => Vec::new(),
        NetworkMode::Networks => {
            let mut resolved = resolved.iter().map(|used| used.network.as_str());
            let uses = task.networks.iter();
            uses.map(|used| {
                omit_empty(
                    json!({"Target": resolved.next().unwrap_or(&used.network), "Aliases": used.aliases}),
                )
            })
            .collect()
        }
    }
}

fn log(log: &LogSpec) -> Option<Value> {
    if *log == NO_LOG {
        return Some(json!({"Name": "none"}));
    }
    let options = json!({
        "max-size": log.max_size.map(|size| size.0.to_string()),
        "max-file": log.max_files.map(|files| files.to_string()),
    });
    (*log != LogSpec::default()).then(|| json!({"Name": "json-file", "Options": options}))
}

fn pinned(image: &str, digest: Option<&String>) -> String {
    match digest {
        Some(digest) if !image.contains('@') => {
            // The Docker CLI always includes a tag when it pins an image.
            let tag = if split(image).1.is_none() { ":latest" } else { "" };
            format!("{image}{tag}@{digest}")
        }
        _ => image.to_owned(),
    }
}

fn container(container: &ContainerSpec, payloads: &[PayloadKey]) -> Value {
    let env = container.env.iter();
    let env: Vec<String> = env.map(|(name, value)| format!("{name}={value}")).collect();
    let hosts = container.extra_hosts.iter();
    let hosts: Vec<String> = hosts.map(|(name, address)| format!("{address} {name}")).collect();
    let apparmor = container
        .apparmor
        .as_deref()
        .filter(|profile| *profile == "unconfined");
    let dns = &container.dns;
    let mut rendered = omit_empty(json!({
        "Labels": container.labels,
        "Command": container.command,
        "Args": container.args,
        "Hostname": container.hostname,
        "Env": env,
        "Dir": container.workdir,
        "User": container.user,
        "Groups": container.groups,
        "Privileges": {
            "NoNewPrivileges": container.no_new_privileges,
            "Seccomp": seccomp(container),
            "AppArmor": {"Mode": apparmor.map(|_| "disabled")},
            // Shoal never sets SELinux labels.
            "SELinuxContext": {"Disable": true},
        },
        "Secrets": payload_list(container, payloads, PayloadKind::Secret),
        "Configs": payload_list(container, payloads, PayloadKind::Config),
        "TTY": container.tty,
        "OpenStdin": container.stdin_open,
        "ReadOnly": container.read_only,
        "Mounts": container.mounts.iter().map(mount).collect::<Vec<_>>(),
        "StopSignal": container.stop_signal,
        "StopGracePeriod": container.stop_grace.map(nanos),
        "Healthcheck": container.health.as_ref().map(health),
        "Hosts": hosts,
        "DNSConfig": {"Nameservers": dns.servers, "Search": dns.search, "Options": dns.options},
        "Sysctls": container.sysctls,
        "CapabilityAdd": container.cap_add,
        "CapabilityDrop": container.cap_drop,
        "Ulimits": container.ulimits.iter().map(ulimit).collect::<Vec<_>>(),
        "OomScoreAdj": (container.oom_score_adj != 0).then_some(container.oom_score_adj),
    }));
    rendered["Image"] = pinned(&container.image, container.image_digest.as_ref()).into();
    rendered["Init"] = container.init.into();
    rendered["Isolation"] = "default".into();
    rendered
}

/// Renders the secrets or the configs of a container, with their resolved ids.
fn payload_list(container: &ContainerSpec, keys: &[PayloadKey], kind: PayloadKind) -> Vec<Value> {
    let mut keys = keys.iter().map(|key| key.payload.as_str());
    let all = container.payloads.iter().map(|used| (used, keys.next()));
    let of_kind = all.filter(|(used, _)| used.kind == kind);
    of_kind
        .map(|(used, id)| payload(used, id.unwrap_or(&used.source)))
        .collect()
}

fn payload(used: &PayloadUse, id: &str) -> Value {
    let (root, id_key, name_key) = match used.kind {
        PayloadKind::Secret => ("/run/secrets/", "SecretID", "SecretName"),
        PayloadKind::Config => ("/", "ConfigID", "ConfigName"),
    };
    let relative = used.target.strip_prefix(root).filter(|name| !name.contains('/'));
    let file = json!({
        "Name": relative.unwrap_or(&used.target), "UID": used.uid.to_string(), "GID": used.gid.to_string(), "Mode": used.mode,
    });
    json!({"File": file, id_key: id, name_key: used.source})
}

fn ulimit((name, limit): (&String, &Ulimit)) -> Value {
    let number = |limit: u64| i64::try_from(limit).unwrap_or(-1);
    json!({"Name": name, "Soft": number(limit.soft), "Hard": number(limit.hard)})
}

fn seccomp(container: &ContainerSpec) -> Value {
    match &container.seccomp_profile {
        Some(profile) => json!({"Mode": "custom", "Profile": STANDARD.encode(profile)}),
        None => json!({"Mode": container.seccomp_unconfined.then_some("unconfined")}),
    }
}

fn mount(mount: &Mount) -> Value {
    let mut rendered = match &mount.source {
        MountSource::Bind {
            path,
            create,
            propagation,
            recursive,
        } => {
            let propagation = match propagation {
                Propagation::Private => None,
                Propagation::Slave => Some("rslave"),
                Propagation::Shared => Some("rshared"),
            };
            json!({"Type": "bind", "Source": path, "BindOptions": {
                "CreateMountpoint": create, "Propagation": propagation,
                "NonRecursive": *recursive == BindRecursive::Disabled,
                "ReadOnlyNonRecursive": *recursive == BindRecursive::Writable,
                "ReadOnlyForceRecursive": *recursive == BindRecursive::Readonly,
            }})
        }
        MountSource::Volume {
            name,
            no_copy,
            subpath,
            driver,
            labels,
        } => json!({
            "Type": "volume", "Source": name,
            "VolumeOptions": {
                "NoCopy": no_copy, "Labels": labels, "Subpath": subpath,
                "DriverConfig": {"Name": driver.name, "Options": driver.options},
            },
        }),
        MountSource::Tmpfs { size, mode } => {
            json!({"Type": "tmpfs", "TmpfsOptions": {"SizeBytes": size.map(|size| size.0), "Mode": mode}})
        }
        MountSource::Image {
            image,
            digest,
            subpath,
        } => {
            json!({"Type": "image", "Source": pinned(image, digest.as_ref()), "ImageOptions": {"Subpath": subpath}})
        }
    };
    rendered["Target"] = mount.target.clone().into();
    rendered["ReadOnly"] = mount.read_only.into();
    omit_empty(rendered)
}

pub(crate) fn health(health: &HealthCheck) -> Value {
    let with = |first: &str, rest: &[String]| [&[first.to_owned()], rest].concat();
    let test = health.test.as_ref().map(|test| match test {
        HealthTest::None => with("NONE", &[]),
        HealthTest::Cmd(words) => with("CMD", words),
        HealthTest::CmdShell(command) => with("CMD-SHELL", std::slice::from_ref(command)),
    });
    json!({
        "Test": test,
        "Interval": health.interval.map(nanos),
        "Timeout": health.timeout.map(nanos),
        "StartPeriod": health.start_period.map(nanos),
        "StartInterval": health.start_interval.map(nanos),
        "Retries": health.retries,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fields::Fields, services::read};

    /// A spec is unchanged after a client reads it and sends it back.
    #[test]
    fn spec_round_trips() {
        let body = json!({
            "Name": "web", "Labels": {"a": "b"},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "bench:1@sha256:00", "Command": ["sh"], "Args": ["-c", "true"], "Env": ["A=b"], "Dir": "/srv",
                    "User": "7", "Groups": ["8"], "Hostname": "h", "Labels": {"x": "y"}, "Init": true, "TTY": true, "OpenStdin": true,
                    "ReadOnly": true, "StopSignal": "SIGINT", "StopGracePeriod": 5, "Hosts": ["10.0.0.1 a"],
                    "Privileges": {"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}, "AppArmor": {"Mode": "disabled"}},
                    "DNSConfig": {"Nameservers": ["1.1.1.1"], "Search": ["x"], "Options": ["ndots:2"]},
                    "Sysctls": {"net.core.somaxconn": "9"}, "CapabilityAdd": ["CAP_NET_ADMIN"], "CapabilityDrop": ["CAP_CHOWN"],
                    "Ulimits": [{"Name": "nofile", "Soft": 5, "Hard": -1}], "OomScoreAdj": -5,
                    "Healthcheck": {"Test": ["CMD", "true"], "Interval": 7, "Retries": 3},
                    "Secrets": [{"File": {"Name": "s1", "UID": "0", "GID": "0", "Mode": 292}, "SecretID": "s1", "SecretName": "s1"}],
                    "Mounts": [
                        {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": true, "BindOptions": {"Propagation": "rslave"}},
                        {"Type": "volume", "Source": "v", "Target": "/c", "VolumeOptions": {"NoCopy": true, "Labels": {"l": "m"}}},
                        {"Type": "tmpfs", "Target": "/d", "TmpfsOptions": {"SizeBytes": 9, "Mode": 448}},
                    ],
                },
                "Resources": {
                    "Limits": {"NanoCPUs": 1, "MemoryBytes": 2, "Pids": 3},
                    "Reservations": {"NanoCPUs": 4, "MemoryBytes": 5, "GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]},
                },
                "RestartPolicy": {"Condition": "on-failure", "Delay": 6, "MaxAttempts": 7, "Window": 8},
                "Placement": {"Constraints": ["a==b"], "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.z"}}], "MaxReplicas": 2},
                "Networks": [{"Target": "back", "Aliases": ["w"]}],
                "LogDriver": {"Name": "json-file", "Options": {"max-file": "3", "max-size": "10"}},
                "ForceUpdate": 2,
            },
            "Mode": {"Replicated": {"Replicas": 2}},
            "UpdateConfig": {"Parallelism": 2, "Delay": 1, "FailureAction": "rollback", "Monitor": 3, "MaxFailureRatio": 0.25, "Order": "start-first"},
            "EndpointSpec": {"Mode": "dnsrr", "Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 53, "PublishMode": "host"}]},
        });
        let read = |body: Value| read::spec(Fields::new("", body).unwrap(), &[]).unwrap();
        let spec = read(body);
        let service = Service {
            spec: spec.clone(),
            ..testing_service()
        };
        let rendered = super::service(&service, "", false)["Spec"].clone();
        assert_eq!(read(rendered), spec);
    }

    #[test]
    fn seccomp_and_recursive_bind_options_round_trip() {
        let read = |container: &Value| {
            let body = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}});
            read::spec(Fields::new("", body).unwrap(), &[])
        };
        let with = |seccomp: &Value, options: Value| {
            json!({"Image": "x", "Privileges": {"Seccomp": seccomp}, "Mounts": [
                {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": true, "BindOptions": options},
            ]})
        };
        let custom =
            json!({"Mode": "custom", "Profile": STANDARD.encode(r#"{"defaultAction":"SCMP_ACT_LOG"}"#)});
        for option in ["NonRecursive", "ReadOnlyNonRecursive", "ReadOnlyForceRecursive"] {
            let spec = read(&with(&custom, json!({option: true}))).unwrap();
            let rendered = service(
                &Service {
                    spec,
                    ..testing_service()
                },
                "",
                false,
            );
            let rendered = &rendered["Spec"]["TaskTemplate"]["ContainerSpec"];
            assert_eq!(rendered["Privileges"]["Seccomp"], custom);
            assert_eq!(rendered["Mounts"][0]["BindOptions"][option], true, "{option}");
        }
        for wrong in [
            with(&json!({"Mode": "custom"}), json!({})),
            with(&json!({"Mode": "custom", "Profile": "?"}), json!({})),
            with(
                &json!({"Mode": "custom", "Profile": STANDARD.encode("{}")}),
                json!({}),
            ),
            with(
                &json!({"Mode": "default", "Profile": custom["Profile"]}),
                json!({}),
            ),
            with(
                &custom,
                json!({"ReadOnlyNonRecursive": true, "ReadOnlyForceRecursive": true}),
            ),
        ] {
            assert!(read(&wrong).is_err(), "{wrong}");
        }
    }

    fn testing_service() -> Service {
        let id = "0".repeat(25);
        let sent = v1::Service {
            id,
            meta: Some(v1::Meta::default()),
            spec: Some(shoal_core::model::ServiceSpec::default().into()),
            endpoint: Some(v1::ServiceEndpoint::default()),
            ..v1::Service::default()
        };
        sent.try_into().unwrap()
    }

    #[test]
    fn stack_member_has_stack_label() {
        let rendered = service(&testing_service(), "st", false);
        assert_eq!(
            rendered["Spec"]["Labels"],
            json!({shoal_core::model::STACK_LABEL: "st"})
        );
        assert_eq!(rendered["Spec"]["TaskTemplate"]["Runtime"], "container");
        assert_eq!(rendered.get("UpdateStatus"), None);
    }
}
