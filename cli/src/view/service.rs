//! Renders a service as a row of `service ls`, as JSON, and as text for `inspect --pretty`.
//!
//! Task counts come from the manager, from one consistent view of its store.

use super::{format_labels, network::addresses, short_id};
use crate::{
    output::{Column, Listing},
    spec::{describe_networks, format_ports},
    units::{ago, human_size},
};
use serde_json::Value;
use shoal_core::model::{
    AutomationSpec, ContainerSpec, Hook, IpcMode, Mode, PayloadKind, PublishedPort, Service, TaskSpec,
    WallTime,
};
use shoal_docker_json::{Dialect, service};

/// A service with its task counts.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    pub(crate) service: Service,
    pub(crate) running: u32,
    pub(crate) desired: u32,
    /// Tasks that have completed and are not restarted; for a job, in its current run.
    pub(crate) completed: u32,
    /// The revision of the service's previous spec.
    pub(crate) previous: Option<shoal_core::model::Revision>,
    /// The stack's name, or empty if there is none.
    pub(crate) stack: String,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Mode", "MODE"),
    Column::new("Replicas", "REPLICAS"),
    Column::new("Image", "IMAGE"),
    Column::new("Ports", "PORTS"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("Stack", "STACK"),
];

pub(crate) fn listing(summaries: &[Summary], no_trunc: bool) -> Listing {
    let mut listing = Listing::new(COLUMNS);
    for summary in summaries {
        let spec = &summary.service.spec;
        listing.push(vec![
            short_id(summary.service.id.as_str(), no_trunc).into(),
            spec.name.as_str().into(),
            mode_name(&spec.mode).into(),
            replicas(summary).into(),
            spec.task.container.image.as_str().into(),
            format_ports(ports(&summary.service)).into(),
            format_labels(&spec.shown_labels()).into(),
            summary.stack.as_str().into(),
        ]);
    }
    listing
}

/// Returns the published ports, with allocated port numbers if available.
fn ports(service: &Service) -> &[PublishedPort] {
    if service.endpoint.ports.is_empty() {
        &service.spec.ports
    } else {
        &service.endpoint.ports
    }
}

pub(crate) fn mode_name(mode: &Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated job",
        Mode::GlobalJob => "global job",
    }
}

fn replicas(summary: &Summary) -> String {
    let text = format!("{}/{}", summary.running, summary.desired);
    let completed = summary.completed;
    let total = match summary.service.spec.mode {
        Mode::Replicated { .. } | Mode::Global if completed == 0 => None,
        Mode::Replicated { replicas } => Some(replicas),
        Mode::ReplicatedJob { completions, .. } => Some(completions),
        // In a global mode, `desired` counts only the tasks that have yet to complete.
        Mode::Global | Mode::GlobalJob => Some(summary.desired.saturating_add(completed)),
    };
    if let Some(total) = total {
        return format!("{text} ({completed}/{total} completed)");
    }
    match summary.service.spec.task.placement.max_replicas_per_node {
        0 => text,
        max => format!("{text} (max {max} per node)"),
    }
}

pub(crate) fn json(summary: &Summary) -> Value {
    let mut object = service::write(&summary.service, &summary.stack, Dialect::Shoal);
    object["ServiceStatus"] = service::write_status(summary.running, summary.desired, summary.completed);
    let write =
        |revision| service::write_previous(&summary.service, revision, &summary.stack, Dialect::Shoal);
    object["PreviousSpec"] = summary.previous.as_ref().and_then(write).into();
    object
}

/// Returns the output of `inspect --pretty`.
pub(crate) fn pretty(summary: &Summary, now: WallTime) -> String {
    let service = &summary.service;
    let spec = &service.spec;
    let container = &spec.task.container;
    let mut lines = vec![("ID", service.id.to_string()), ("Name", spec.name.clone())];
    let mut add = |name, value: String| lines.push((name, value));
    add("Stack", summary.stack.clone());
    add("Labels", format_labels(&spec.shown_labels()));
    add("Mode", mode_name(&spec.mode).to_owned());
    add("Running", replicas(summary));
    if let Some(update) = &service.update {
        add(
            "Update",
            format!(
                "{}, started {}: {}",
                update.state.name(),
                ago(update.started_at, now),
                update.message
            ),
        );
    }
    add("Revision", service.revision.to_string());
    add("Constraints", spec.task.placement.constraints.join(", "));
    add("Image", container.image.clone());
    add("Digest", container.image_digest.clone().unwrap_or_default());
    add(
        "Entrypoint",
        container.command.clone().unwrap_or_default().join(" "),
    );
    add("Args", container.args.clone().unwrap_or_default().join(" "));
    let names: Vec<_> = container.env.keys().map(String::as_str).collect();
    add("Environment", names.join(", "));
    add("User", container.user.clone().unwrap_or_default());
    let mounts: Vec<_> = container
        .mounts
        .iter()
        .map(|mount| mount.target.as_str())
        .collect();
    add("Mounts", mounts.join(", "));
    for (name, value) in payloads_and_hooks(container)
        .into_iter()
        .chain(automation(&spec.automation))
    {
        add(name, value);
    }
    add("Host access", host_access(container).join(", "));
    for (name, value) in confinement(container) {
        add(name, value);
    }
    add("Reserved", format_reservations(&spec.task));
    add("Networks", describe_networks(spec));
    add("Endpoint mode", spec.endpoint_mode.name().to_owned());
    add("Addresses", addresses(&service.endpoint.vips).join(", "));
    add("Ports", format_ports(ports(service)));
    add("Published from", join(&spec.routing.publish_from));
    add("Routes", join(&spec.routing.routes));
    add("Created", ago(service.meta.created_at, now));
    crate::output::fields(lines)
}

fn confinement(container: &ContainerSpec) -> [(&'static str, String); 3] {
    let users = container.user_namespace.map_or("", |mode| mode.name());
    let memory = container.limits.memory.map(|bytes| human_size(bytes.0));
    let pids = match container.limits.pids {
        None => String::new(),
        Some(0) => "unlimited".to_owned(),
        Some(pids) => pids.to_string(),
    };
    [
        ("User namespace", users.to_owned()),
        ("Memory limit", memory.unwrap_or_default()),
        ("Pids limit", pids),
    ]
}

fn automation(spec: &AutomationSpec) -> [(&'static str, String); 4] {
    [
        (
            "Schedule",
            spec.schedule.as_ref().map(|schedule| schedule.cron.to_string()),
        ),
        (
            "Autoscale",
            spec.autoscale
                .map(|it| format!("{} to {} replicas", it.min, it.max)),
        ),
        ("Rebalance", spec.rebalance.then(|| "automatic".to_owned())),
        ("Placement", Some(spec.affinity.to_string())),
    ]
    .map(|(name, value)| (name, value.unwrap_or_default()))
}

fn join(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(", ")
}

/// Formats generic reservations as `2 gpu, 1 ssd`.
fn format_reservations(task: &TaskSpec) -> String {
    let generic = task.generic_reservations.iter();
    let texts: Vec<_> = generic.map(|(kind, count)| format!("{count} {kind}")).collect();
    texts.join(", ")
}

/// Returns rows for the container's secrets and configs with their targets, and for its hook commands.
fn payloads_and_hooks(container: &ContainerSpec) -> [(&'static str, String); 4] {
    let payloads = |kind: PayloadKind| {
        let used = container.payloads.iter().filter(|used| used.kind == kind);
        let used: Vec<_> = used
            .map(|used| format!("{} at {}", used.source, used.target))
            .collect();
        used.join(", ")
    };
    let commands = |hooks: &[Hook]| {
        let commands: Vec<_> = hooks.iter().map(|hook| hook.command.join(" ")).collect();
        commands.join("; ")
    };
    [
        ("Secrets", payloads(PayloadKind::Secret)),
        ("Configs", payloads(PayloadKind::Config)),
        ("After start", commands(&container.post_start)),
        ("Before stop", commands(&container.pre_stop)),
    ]
}

/// Returns the container's non-default access to its host.
fn host_access(container: &ContainerSpec) -> Vec<String> {
    let switches = [
        (container.privileged, "privileged"),
        (container.host_pid, "PID namespace"),
        (container.ipc == IpcMode::Host, "IPC namespace"),
        (
            [&container.post_start, &container.pre_stop]
                .into_iter()
                .flatten()
                .any(|hook| hook.privileged),
            "privileged hooks",
        ),
        (container.seccomp_unconfined, "all system calls"),
        (container.seccomp_profile.is_some(), "custom seccomp profile"),
        (container.system_paths_unconfined, "all of /proc and /sys"),
        (
            container.apparmor.as_deref() == Some("unconfined"),
            "no AppArmor profile",
        ),
    ];
    let switches = switches.into_iter().filter(|(on, _)| *on);
    let devices = container.devices.iter().map(|device| device.host_path.clone());
    switches
        .map(|(_, name)| name.to_owned())
        .chain(devices)
        .chain(container.device_rules.iter().cloned())
        .chain(container.cdi.names.iter().cloned())
        .chain((!container.cdi.gpus.is_empty()).then(|| "GPUs".to_owned()))
        .collect()
}

#[cfg(test)]
mod spec_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse_spec;
    use serde_json::json;
    use shoal_core::model::{
        Addresses, Attachment, IdGen, Meta, NetworkId, PortMode, ServiceEndpoint, ServiceId,
    };

    pub(super) fn summary() -> Summary {
        let mut ids = IdGen::from_number(1);
        let spec = parse_spec("--name web --network front --network name=back,alias=w -p 80 -p 8443:443 img")
            .unwrap();
        let mut ports = spec.ports.clone();
        ports[0].published = 30_000;
        let vip = Attachment {
            network: NetworkId::mint(&mut ids),
            number: 2,
            addresses: Addresses {
                v4: Some([10, 128, 4, 2].into()),
                v6: Some("fd00:1::2".parse().unwrap()),
            },
        };
        Summary {
            service: Service {
                pending: None,
                release: Default::default(),
                id: ServiceId::mint(&mut ids),
                meta: Meta::default(),
                spec,
                revision: 1,
                stack: None,
                endpoint: ServiceEndpoint {
                    vips: vec![vip],
                    ports,
                    ..ServiceEndpoint::default()
                },
                update: None,
                awaits_dependencies: false,
                payloads: Vec::new(),
                previous_revision: None,
                volume_nodes: Default::default(),
                removal: None,
                previous_spec: None,
                automation: Default::default(),
            },
            running: 1,
            desired: 1,
            completed: 0,
            previous: None,
            stack: String::new(),
        }
    }

    #[test]
    fn endpoint_json_has_docker_keys_and_allocated_ports() {
        let mut summary = summary();
        let shown = json(&summary);
        let network = summary.service.endpoint.vips[0].network.to_string();
        let port = |published: u16, target: u16| json!({"Protocol": "tcp", "TargetPort": target, "PublishedPort": published, "PublishMode": "ingress"});
        assert_eq!(
            shown["Endpoint"],
            json!({
                "Spec": {"Mode": "vip", "Ports": [port(0, 80), port(8443, 443)]},
                "Ports": [port(30_000, 80), port(8443, 443)],
                "VirtualIPs": [
                    {"NetworkID": network, "Addr": "10.128.4.2"},
                    {"NetworkID": network, "Addr": "fd00:1::2"},
                ],
            })
        );
        assert_eq!(
            shown["Spec"]["TaskTemplate"]["Networks"],
            json!([{"Target": "front"}, {"Target": "back", "Aliases": ["w"]}])
        );
        let ports = &mut summary.service.endpoint.ports;
        ports[0].mode = PortMode::Host;
        ports[0].host_ip = Some([127, 0, 0, 1].into());
        let shown = json(&summary);
        assert_eq!(shown["Endpoint"]["Ports"][0]["PublishMode"], "host");
        assert_eq!(shown["Endpoint"]["Ports"][0]["HostIP"], "127.0.0.1");
    }

    #[test]
    fn a_job_shows_how_many_tasks_have_completed() {
        let mut summary = summary();
        summary.service.spec =
            parse_spec("--mode replicated-job --replicas 5 --max-concurrent 2 img").unwrap();
        (summary.running, summary.desired, summary.completed) = (1, 2, 4);
        assert_eq!(replicas(&summary), "1/2 (4/5 completed)");
        let shown = json(&summary);
        assert_eq!(
            shown["Spec"]["Mode"],
            json!({"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 5}})
        );
        assert_eq!(shown["Spec"]["UpdateConfig"], Value::Null);
        assert_eq!(shown["ServiceStatus"]["CompletedTasks"], 4);
        assert_eq!(shown["JobStatus"]["JobIteration"]["Index"], 0);
        summary.service.spec = parse_spec("--mode global-job img").unwrap();
        assert_eq!(replicas(&summary), "1/2 (4/6 completed)");
        assert!(pretty(&summary, WallTime(0)).contains("Mode:          global job\n"));
    }

    #[test]
    fn pretty_shows_payloads_and_host_access() {
        let mut summary = summary();
        summary.service.spec = parse_spec(
            "--secret a --secret source=b,target=/etc/b --config c --privileged --pid host --device /dev/fuse --gpus all img",
        )
        .unwrap();
        let text = pretty(&summary, WallTime(0));
        for line in [
            "Secrets:       a at /run/secrets/a, b at /etc/b\n",
            "Configs:       c at /c\n",
            "Host access:   privileged, PID namespace, /dev/fuse, GPUs\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }

    #[test]
    fn pretty_shows_networks_addresses_and_ports() {
        let text = pretty(&summary(), WallTime(0));
        for line in [
            "Networks:      front, back\n",
            "Endpoint mode: vip\n",
            "Addresses:     10.128.4.2, fd00:1::2\n",
            "Ports:         *:8443->443/tcp, *:30000->80/tcp\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
