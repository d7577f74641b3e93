//! Parses the options of services, networks and stacks in scenario scripts.

use super::super::world;
use shoal_core::{model::*, request::Request};
use std::{net::IpAddr, time::Duration};

pub(super) fn stack(name: String, words: &[&str]) -> Request {
    let prune = words.first() == Some(&"prune");
    let words = &words[usize::from(prune)..];
    let networks = words
        .iter()
        .filter_map(|word| word.strip_prefix("+"))
        .map(|word| {
            let (name, options) = word.split_once(':').unwrap_or((word, ""));
            let mut spec = NetworkSpec::default();
            let mut network = None;
            for option in options.split(',').filter(|option| !option.is_empty()) {
                match option.strip_prefix("external=") {
                    Some(stored) => network = Some(StackNetwork::External(stored.to_owned())),
                    None => set_network(&mut spec, option),
                }
            }
            (name.to_owned(), network.unwrap_or(StackNetwork::Own(spec)))
        })
        .collect();
    let services = words
        .iter()
        .filter(|word| !word.starts_with('+'))
        .map(|word| {
            let (service, options) = word.split_once(':').unwrap_or((word, ""));
            let mut spec = world::service(service, Mode::Replicated { replicas: 1 });
            let options = options.split(',').filter(|option| !option.is_empty());
            options.for_each(|option| set(&mut spec, option));
            (service.to_owned(), spec)
        })
        .collect();
    Request::DeployStack {
        spec: StackSpec {
            name,
            services,
            networks,
            ..StackSpec::default()
        },
        prune,
    }
}

pub(super) fn set_network(spec: &mut NetworkSpec, option: &str) {
    let (key, value) = option.split_once('=').unwrap_or((option, ""));
    match key {
        "name" => spec.name = value.to_owned(),
        "subnet" => spec.subnets.push(value.parse().unwrap()),
        "range" => spec.ip_ranges.push(value.parse().unwrap()),
        "gateway" => spec.gateways.push(value.parse().unwrap()),
        "aux" => drop(
            spec.aux_addresses
                .insert(value.parse().unwrap(), "kept".to_owned()),
        ),
        "ipv6" => spec.ipv6 = true,
        "no-ipv4" => spec.without_ipv4 = true,
        "internal" => spec.internal = true,
        _ => panic!("unknown option {option:?}"),
    }
}

/// Parses `[host:][PUBLISHED:]TARGET[/udp][@HOST_ADDRESS]`.
fn port(text: &str) -> PublishedPort {
    let (text, host_ip) = match text.split_once('@') {
        Some((text, address)) => (text, Some(address.parse().unwrap())),
        None => (text, None),
    };
    let (text, protocol) = match text.split_once('/') {
        Some((text, "udp")) => (text, Protocol::Udp),
        Some((text, "sctp")) => (text, Protocol::Sctp),
        _ => (text, Protocol::Tcp),
    };
    let (text, mode) = match text.strip_prefix("host:") {
        Some(text) => (text, PortMode::Host),
        None => (text, PortMode::Ingress),
    };
    let (published, target) = text.split_once(':').unwrap_or(("0", text));
    PublishedPort {
        published_last: 0,
        target: target.parse().unwrap(),
        published: published.parse().unwrap(),
        protocol,
        mode,
        host_ip,
    }
}

/// Parses `COMPLETIONS[/CONCURRENCY]`. An empty string means a global job.
fn set_job(spec: &mut ServiceSpec, text: &str) {
    spec.task.restart.condition = RestartCondition::OnFailure;
    spec.mode = if text.is_empty() {
        Mode::GlobalJob
    } else {
        let (completions, concurrent) = text.split_once('/').unwrap_or((text, text));
        Mode::ReplicatedJob {
            completions: completions.parse().unwrap(),
            concurrent: concurrent.parse().unwrap(),
        }
    };
}

pub(super) fn set(spec: &mut ServiceSpec, option: &str) {
    let (key, value) = option.split_once('=').unwrap_or((option, ""));
    let task = &mut spec.task;
    match key {
        "replicas" => {
            spec.mode = Mode::Replicated {
                replicas: value.parse().unwrap(),
            }
        }
        "later" => {}
        "remove-at-end" => {
            spec.lifecycle.is_removed_at_end = true;
        }
        "global" => spec.mode = Mode::Global,
        "job" | "global-job" => set_job(spec, value),
        "image" => task.container.image = value.to_owned(),
        "cpu" => task.reservations.cpu = cpu(value),
        "memory" => task.reservations.memory = value.parse().unwrap(),
        "generic" | "device" | "gpus" | "privileged" | "privileged-hook" => set_devices(task, key, value),
        "arch" => task.placement.platforms.push(Platform {
            os: "linux".to_owned(),
            arch: value.to_owned(),
        }),
        "port" => spec.ports.push(port(&format!("host:{value}:{value}"))),
        "publish" => spec.ports.push(port(value)),
        "no-ports" => spec.ports.clear(),
        "dnsrr" => spec.endpoint_mode = EndpointMode::DnsRoundRobin,
        "network-mode" | "shares" | "sees" | "no-networks" | "network" => join_networks(task, key, value),
        "volume" => task.container.mounts.push(Mount {
            source: MountSource::volume(Some(value.to_owned()), false),
            target: format!("/{}", task.container.mounts.len()),
            read_only: false,
        }),
        "no-volumes" => task.container.mounts.clear(),
        "constraint" => task.placement.constraints.push(value.to_owned()),
        "spread" => task
            .placement
            .preferences
            .push(Preference::Spread(value.to_owned())),
        "max-per-node" => task.placement.max_replicas_per_node = value.parse().unwrap(),
        "restart" => {
            task.restart.condition = match value {
                "none" => RestartCondition::None,
                "on-failure" => RestartCondition::OnFailure,
                _ => RestartCondition::Any,
            }
        }
        "delay" => task.restart.delay = Some(duration(value)),
        "attempts" => task.restart.max_attempts = Some(value.parse().unwrap()),
        "window" => task.restart.window = Some(duration(value)),
        "depends" => {
            let (service, condition) = value.split_once(':').unwrap();
            spec.depends_on.push(Dependency {
                service: service.to_owned(),
                restart: false,
                condition: match condition {
                    "started" => StartCondition::Started,
                    "healthy" => StartCondition::Healthy,
                    _ => StartCondition::Completed,
                },
            });
        }
        _ if key.starts_with("rollback-") => set_update(&mut spec.rollback, &key["rollback-".len()..], value),
        _ => set_update(&mut spec.update, key, value),
    }
}

/// Applies a network or namespace option.
fn join_networks(task: &mut TaskSpec, key: &str, value: &str) {
    match key {
        "network-mode" => {
            task.container.network = match value {
                "host" => NetworkMode::Host,
                _ => NetworkMode::None,
            }
        }
        "sees" => task.container.pid_service = Some(value.to_owned()),
        "shares" => {
            task.container.network = NetworkMode::Service;
            task.container.network_service = Some(value.to_owned());
        }
        "no-networks" => task.networks.clear(),
        _ => {
            let mut words = value.split('+');
            let mut parts = words.next().unwrap().split('@');
            let network = parts.next().unwrap().to_owned();
            let mut addresses = Addresses::default();
            for address in parts {
                match address.parse().unwrap() {
                    IpAddr::V4(address) => addresses.v4 = Some(address),
                    IpAddr::V6(address) => addresses.v6 = Some(address),
                }
            }
            task.networks.push(NetworkUse {
                network,
                aliases: words.map(str::to_owned).collect(),
                addresses,
                ..NetworkUse::default()
            });
        }
    }
}

/// Applies a device or privilege option.
fn set_devices(task: &mut TaskSpec, key: &str, value: &str) {
    match key {
        "generic" => {
            let (kind, count) = value.split_once(':').unwrap();
            let count = count.parse().unwrap();
            task.generic_reservations.insert(kind.to_owned(), count);
        }
        "device" => task.container.cdi.names.push(value.to_owned()),
        "gpus" => task.container.cdi.gpus.push(GpuRequest {
            vendor: String::new(),
            choice: value.parse().map_or(GpuChoice::All, GpuChoice::Count),
        }),
        "privileged-hook" => task.container.pre_stop.push(Hook {
            command: vec!["/bin/flush".to_owned()],
            privileged: true,
            ..Hook::default()
        }),
        _ => task.container.privileged = true,
    }
}

fn set_update(config: &mut UpdateConfig, key: &str, value: &str) {
    match key {
        "parallelism" => config.parallelism = value.parse().unwrap(),
        "pause" => config.delay = duration(value),
        "monitor" => config.monitor = duration(value),
        "on-failure" => {
            config.failure_action = match value {
                "pause" => FailureAction::Pause,
                "continue" => FailureAction::Continue,
                _ => FailureAction::Rollback,
            }
        }
        "ratio" => config.max_failure_ratio_permille = value.parse().unwrap(),
        "order" => {
            config.order = match value {
                "start-first" => UpdateOrder::StartFirst,
                _ => UpdateOrder::StopFirst,
            }
        }
        _ => panic!("unknown option {key:?}"),
    }
}

pub(super) fn cpu(text: &str) -> CpuNanos {
    let tenths: u64 = (text.parse::<f64>().unwrap() * 10.0)
        .round()
        .to_string()
        .parse()
        .unwrap();
    CpuNanos(tenths * 100_000_000)
}

pub(super) fn duration(text: &str) -> Duration {
    let (number, factor) = if let Some(number) = text.strip_suffix("ms") {
        (number, 1)
    } else if let Some(number) = text.strip_suffix('h') {
        (number, 3_600_000)
    } else if let Some(number) = text.strip_suffix('m') {
        (number, 60_000)
    } else {
        (text.strip_suffix('s').unwrap(), 1000)
    };
    Duration::from_millis(number.parse::<u64>().unwrap() * factor)
}
