//! Translates a task from the cluster's model into the runtime's container spec.
//!
//! Pure, and the only code that knows both models. A service's spec was validated when it was created. Errors
//! that only the node can detect, such as an unknown signal or a missing digest, name their field.

mod limits;
mod mounts;

pub use limits::limits;
pub use mounts::{
    all_mounts, anonymous_paths, anonymous_volumes, bind_sources_to_create, files_id, image_volumes,
    is_anonymous_of, plugin_mounts,
};

use crate::network::has_links;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::stop_order::{self, SERVICE_NAME_LABEL};
use crate::tasks::task::{Failure, ImageFacts};
use limits::log_limits;
use mounts::{mounts, volumes};
use shoal_agent_runtime::{
    ContainerId, ContainerSpec, Device, Dns, Network, PinnedImage, Signal, TerminalSize,
};
use shoal_core::model::{self, HealthCheck, HealthTest, IpcMode, Labels, NetworkMode, Slot};
use shoal_core::plan::devices;
use shoal_images::image::{ImageConfig, ImageHealthcheck};
use std::net::IpAddr;
use std::path::PathBuf;

/// Docker's name in `extra_hosts` for the host's address.
const HOST_GATEWAY: &str = "host-gateway";

/// Returns the runtime's spec for one attempt of a task. `host` is the host's address as seen from
/// containers.
#[expect(clippy::too_many_lines, reason = "names every field of both specs")]
pub fn container_spec(
    id: &ContainerId,
    task: &AssignedTask,
    attempt: u32,
    host: IpAddr,
) -> Result<ContainerSpec, Failure> {
    let container = &task.spec.container;
    // Destructure without `..`, here and in the helpers, so that a new field fails to compile until it is
    // translated.
    let model::ContainerSpec {
        command,
        args,
        env,
        workdir,
        user,
        groups,
        hostname,
        domainname,
        // Read by `shown_labels`.
        labels: _,
        lifecycle: _,
        network,
        sysctls,
        cap_add,
        cap_drop,
        read_only,
        init,
        tty,
        stdin_open,
        no_new_privileges,
        stop_signal,
        stop_grace,
        dns,
        extra_hosts,
        oom_score_adj,
        privileged,
        devices,
        device_rules,
        host_pid,
        ipc,
        seccomp_unconfined,
        seccomp_profile,
        system_paths_unconfined,
        apparmor,
        log,
        pid_service,
        ipc_service,
        annotations,
        sandbox,
        unset_env,
        console_size,
        // Translated by `pinned`, `shared_container` and `mounts`.
        image: _,
        image_digest: _,
        network_service: _,
        mounts: _,
        shm_size: _,
        // Translated by `limits`.
        limits: _,
        ulimits: _,
        cpuset: _,
        cpu_shares: _,
        memory_swap: _,
        memory_swappiness: _,
        oom_kill_disable: _,
        block_io: _,
        cgroup: _,
        // `NodeRuntime` adds these when it creates the container.
        payloads: _,
        cdi: _,
        // Handled by the task's state machine and the network.
        health: _,
        post_start: _,
        pre_stop: _,
        mac_address: _,
        // The managers expand templates.
        literal: _,
        // Performed by the worker.
        probe: _,
        // Read by `has_private_users`.
        user_namespace: _,
    } = container;
    let model::Sandbox {
        host_uts,
        private_cgroup_namespace,
        masked_paths,
        read_only_paths,
    } = sandbox.clone();
    let image = pinned(task)?;
    let shared = shared_container(task)?;
    let files = files_id(id, task);
    Ok(ContainerSpec {
        id: id.clone(),
        image,
        layer: task.layer(),
        auto_remove: task.service_lifecycle.is_removed_at_end,
        labels: with_task_labels(container.shown_labels(), task, attempt),
        hostname: hostname.clone().or_else(|| standalone_hostname(task)),
        domainname: domainname.clone(),
        entrypoint: command.clone(),
        command: args.clone(),
        env: env.clone().into_iter().collect(),
        workdir: workdir.clone(),
        user: user.clone(),
        groups: groups.clone(),
        mounts: mounts(&files, task),
        volumes: volumes(&files, task),
        network: translate_network(*network),
        network_of: if *network == NetworkMode::Service {
            shared.clone()
        } else {
            None
        },
        pid_of: if pid_service.is_some() {
            shared.clone()
        } else {
            None
        },
        ipc_of: if ipc_service.is_some() { shared } else { None },
        addresses: addresses(task),
        limits: limits(container),
        cap_add: cap_add.clone(),
        cap_drop: cap_drop.clone(),
        read_only_root: *read_only,
        init: *init,
        tty: *tty,
        terminal_size: console_size
            .map(|model::ConsoleSize { rows, columns }| TerminalSize { columns, rows }),
        stdin_open: *stdin_open,
        stop_signal: parse_stop_signal(stop_signal.as_deref())?,
        stop_grace: *stop_grace,
        payloads: Vec::new(),
        sysctls: sysctls.clone(),
        dns: translate_dns(dns, extra_hosts, host),
        oom_score_adj: Some(*oom_score_adj).filter(|adjust| *adjust != 0),
        no_new_privileges: *no_new_privileges,
        privileged: *privileged,
        devices: devices.iter().map(device).collect(),
        cdi_devices: Vec::new(),
        device_rules: device_rules.clone(),
        host_pid: *host_pid,
        host_ipc: *ipc == IpcMode::Host,
        seccomp_unconfined: *seccomp_unconfined,
        seccomp_profile: seccomp_profile.clone(),
        system_paths_unconfined: *system_paths_unconfined,
        apparmor: apparmor.clone(),
        log_limits: log_limits(*log),
        unset_env: unset_env.clone(),
        annotations: annotations.clone(),
        host_uts,
        private_cgroup_namespace,
        user_namespace: container.has_private_users(),
        without_shm: *ipc == IpcMode::None,
        masked_paths,
        read_only_paths,
        marker_files: true,
    })
}

/// Returns the default host name of a container whose files are kept: its short ID, as in Docker.
fn standalone_hostname(task: &AssignedTask) -> Option<String> {
    let has_own_network = matches!(
        task.spec.container.network,
        NetworkMode::Networks | NetworkMode::None
    );
    if !has_own_network {
        return None;
    }
    let layer = task.layer()?;
    Some(layer.short().to_owned())
}

/// Returns the full names of the CDI devices that a task gets, chosen from those `present`.
pub fn cdi_devices(task: &AssignedTask, present: &[String]) -> Result<Vec<String>, Failure> {
    devices::choose(&task.spec.container.cdi, present).map_err(|missing| {
        Failure::new(format!(
            "{missing}: no CDI file of this node describes it; write one with the tool of its driver (for NVIDIA's: \
             nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml)"
        ))
    })
}

/// Returns the image that a task is pinned to.
pub fn pinned(task: &AssignedTask) -> Result<PinnedImage, Failure> {
    let container = &task.spec.container;
    let Some(digest) = container.image_digest.clone() else {
        return Err(Failure::new(format!(
            "image {} has no digest: the service was stored by a version that did not pin it; update the service",
            container.image
        )));
    };
    Ok(PinnedImage {
        reference: container.image.clone(),
        digest,
    })
}

/// Extracts the image settings that the task's state machine needs.
pub fn image_facts(config: &ImageConfig) -> ImageFacts {
    ImageFacts {
        health: config.healthcheck.as_ref().map(health_check),
        shell: config.shell.clone().unwrap_or_default(),
        stop_signal: config.stop_signal.parse().ok(),
        volumes: config.volumes.clone(),
    }
}

fn health_check(image: &ImageHealthcheck) -> HealthCheck {
    let test = match image.test.split_first() {
        None => None,
        Some((kind, _)) if kind == "NONE" => Some(HealthTest::None),
        Some((kind, rest)) if kind == "CMD-SHELL" => Some(HealthTest::CmdShell(rest.join(" "))),
        Some((kind, rest)) if kind == "CMD" => Some(HealthTest::Cmd(rest.to_vec())),
        // Docker treats an unknown kind as no check.
        Some(_) => Some(HealthTest::None),
    };
    HealthCheck {
        test,
        interval: image.interval,
        timeout: image.timeout,
        start_period: image.start_period,
        start_interval: image.start_interval,
        retries: image.retries,
    }
}

/// Returns the addresses that the container's host name resolves to.
fn addresses(task: &AssignedTask) -> Vec<IpAddr> {
    if !has_links(task) {
        return Vec::new();
    }
    let attachments = task.attachments.iter();
    attachments
        .flat_map(|attachment| attachment.addresses.iter())
        .collect()
}

fn translate_network(mode: NetworkMode) -> Network {
    match mode {
        NetworkMode::Networks => Network::Private,
        NetworkMode::Host => Network::Host,
        NetworkMode::None => Network::None,
        // The network belongs to the container that `network_of` names.
        NetworkMode::Service => Network::Private,
    }
}

/// Returns the container whose namespaces the task shares, if any.
fn shared_container(task: &AssignedTask) -> Result<Option<ContainerId>, Failure> {
    if task.spec.container.shares_with().is_none() {
        return Ok(None);
    }
    let other = task.network_container.as_deref().unwrap_or_default();
    let id = other.parse();
    id.map(Some).map_err(|error| {
        Failure::new(format!(
            "no container of this node is known by {other:?}, to share its namespaces: {error}"
        ))
    })
}

fn translate_dns(dns: &model::DnsSpec, extra_hosts: &[(String, String)], host: IpAddr) -> Dns {
    let model::DnsSpec {
        servers,
        search,
        options,
    } = dns;
    let address = |text: &String| match text.as_str() {
        HOST_GATEWAY => host.to_string(),
        _ => text.clone(),
    };
    Dns {
        servers: servers.iter().map(IpAddr::to_string).collect(),
        search: search.clone(),
        options: options.clone(),
        extra_hosts: extra_hosts
            .iter()
            .map(|(name, text)| (name.clone(), address(text)))
            .collect(),
    }
}

fn parse_stop_signal(name: Option<&str>) -> Result<Option<Signal>, Failure> {
    name.map(str::parse)
        .transpose()
        .map_err(|error: shoal_agent_runtime::SignalError| Failure::new(format!("stop_signal: {error}")))
}

/// Adds the labels that identify a container's task and service.
fn with_task_labels(mut labels: Labels, task: &AssignedTask, attempt: u32) -> Labels {
    let slot = match &task.slot {
        Slot::Replica(number) => number.to_string(),
        Slot::Node(node) => node.to_string(),
    };
    labels.extend([
        ("shoal.task.id".to_owned(), task.id.to_string()),
        ("shoal.task.name".to_owned(), task.name()),
        ("shoal.task.slot".to_owned(), slot),
        ("shoal.task.attempt".to_owned(), attempt.to_string()),
        ("shoal.service.id".to_owned(), task.service.to_string()),
        (SERVICE_NAME_LABEL.to_owned(), task.service_name.clone()),
    ]);
    labels.extend(stop_order::label(&task.depends_on));
    labels
}

fn device(device: &model::Device) -> Device {
    let model::Device {
        host_path,
        path,
        permissions,
    } = device;
    Device {
        host_path: PathBuf::from(host_path),
        path: PathBuf::from(path),
        permissions: permissions.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{tasks::name::container_of, testing::assigned};
    use shoal_agent_runtime::MountKind;
    use shoal_agent_runtime::caps::{Capability, CapabilitySet};
    use shoal_core::model::{BindRecursive, Bytes, CpuNanos, MountSource, Propagation, VolumeDriver};
    use std::net::Ipv4Addr;
    use std::path::Path;
    use std::time::Duration;

    const HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 7, 2));

    fn task() -> AssignedTask {
        let mut task = assigned(3);
        let container = &mut task.spec.container;
        container.image = "web:1".to_owned();
        container.image_digest = Some("sha256:00".to_owned());
        container.command = Some(vec!["/serve".to_owned()]);
        container.limits.memory = Some(Bytes(1 << 26));
        container.limits.cpu = Some(CpuNanos(500_000_000));
        container.shm_size = Some(Bytes(4096));
        container.stop_grace = Some(Duration::from_secs(90));
        let mount = |source, target: &str| model::Mount {
            source,
            target: target.to_owned(),
            read_only: true,
        };
        container.mounts = vec![
            mount(MountSource::bind("/srv", true), "/a"),
            mount(MountSource::volume(Some("data".to_owned()), false), "/b"),
            mount(MountSource::volume(None, true), "/c"),
            mount(
                MountSource::Tmpfs {
                    size: Some(Bytes(7)),
                    mode: Some(0o1777),
                },
                "/d",
            ),
        ];
        task
    }

    #[test]
    fn translates_task_to_container_spec() {
        let task = task();
        let id = container_of(&task.id, 2).unwrap();
        let spec = container_spec(&id, &task, 2, HOST).unwrap();
        assert_eq!(spec.entrypoint, Some(vec!["/serve".to_owned()]));
        assert_eq!(
            (spec.limits.memory, spec.limits.cpu_nanos),
            (Some(1 << 26), Some(500_000_000))
        );
        assert_eq!(spec.labels["shoal.task.name"], "web.3");
        assert_eq!(spec.stop_grace, Some(Duration::from_secs(90)));
        let mounts: Vec<_> = spec
            .mounts
            .iter()
            .map(|mount| {
                (
                    mount.source.as_str(),
                    mount.target.to_str().unwrap(),
                    mount.options.join(","),
                )
            })
            .collect();
        let anonymous = format!("{id}-2");
        assert_eq!(
            mounts,
            [
                ("/srv", "/a", String::new()),
                ("data", "/b", String::new()),
                (anonymous.as_str(), "/c", "nocopy".to_owned()),
                ("", "/d", "size=7,mode=1777".to_owned()),
                ("", "/dev/shm", "mode=1777,size=4096".to_owned()),
            ]
        );
        assert!(is_anonymous_of(&id, &anonymous));
        let of_another = container_of(&task.id, 3).unwrap();
        for named in ["data".to_owned(), format!("{of_another}-2"), format!("{id}-data")] {
            assert!(!is_anonymous_of(&id, &named), "{named}");
        }
        assert_eq!(anonymous_volumes(&id, &task), [anonymous]);
        assert_eq!(bind_sources_to_create(&task), [PathBuf::from("/srv")]);
    }

    #[test]
    fn passes_on_privileges_and_volume_options() {
        let mut task = task();
        let container = &mut task.spec.container;
        container.privileged = true;
        container.host_pid = true;
        container.ipc = IpcMode::Host;
        container.cpuset = Some("0-1".to_owned());
        container.cpu_shares = Some(7);
        container.device_rules = vec!["c 1:* r".to_owned()];
        container.devices = vec![model::Device {
            host_path: "/dev/fuse".to_owned(),
            path: "/dev/f".to_owned(),
            permissions: "rw".to_owned(),
        }];
        let driver = VolumeDriver {
            name: "local".to_owned(),
            options: [("type".to_owned(), "nfs".to_owned())].into(),
        };
        container.mounts[0].source = MountSource::Bind {
            path: "/".to_owned(),
            create: false,
            propagation: Propagation::Slave,
            recursive: BindRecursive::Disabled,
        };
        container.mounts[1].source = MountSource::Volume {
            name: Some("data".to_owned()),
            no_copy: false,
            subpath: Some("a/b".to_owned()),
            driver: driver.clone(),
            labels: [("k".to_owned(), "v".to_owned())].into(),
        };
        let id = container_of(&task.id, 2).unwrap();
        let spec = container_spec(&id, &task, 2, HOST).unwrap();
        assert!(spec.privileged && spec.host_pid && spec.host_ipc && !spec.seccomp_unconfined);
        assert_eq!(
            (spec.limits.cpuset.as_deref(), spec.limits.cpu_shares),
            (Some("0-1"), Some(7))
        );
        assert_eq!(
            (spec.devices[0].permissions.as_str(), spec.device_rules.len()),
            ("rw", 1)
        );
        assert_eq!(spec.mounts[0].options, ["rslave", "bind-recursive=disabled"]);
        assert_eq!(spec.mounts[1].options, ["volume-subpath=a/b"]);
        // With `ipc: host`, `shm_size` is ignored and no `/dev/shm` is mounted.
        assert!(
            spec.mounts
                .iter()
                .all(|mount| mount.target != Path::new("/dev/shm"))
        );
        let made_with = &spec.volumes["data"];
        assert_eq!((&made_with.options, made_with.labels.len()), (&driver.options, 1));
        assert_eq!(spec.volumes.len(), 1);
    }

    #[test]
    fn refers_to_shared_containers_and_image_digests() {
        let mut task = task();
        let container = &mut task.spec.container;
        container.pid_service = Some("app".to_owned());
        container.ipc_service = Some("app".to_owned());
        container.mounts = vec![model::Mount {
            source: MountSource::Image {
                image: "site:1".to_owned(),
                digest: Some("sha256:11".to_owned()),
                subpath: Some("html".to_owned()),
            },
            target: "/srv".to_owned(),
            read_only: true,
        }];
        let id = container_of(&task.id, 2).unwrap();
        let refused = container_spec(&id, &task, 2, HOST).unwrap_err();
        assert!(
            refused.message.contains("no container of this node"),
            "{refused:?}"
        );
        let other = container_of(&assigned(4).id, 0).unwrap();
        task.network_container = Some(other.to_string());
        let spec = container_spec(&id, &task, 2, HOST).unwrap();
        assert_eq!(
            (spec.network_of, spec.pid_of, spec.ipc_of),
            (None, Some(other.clone()), Some(other))
        );
        // The shared memory belongs to the other container, so the requested size is ignored.
        let [mount] = spec.mounts.as_slice() else {
            panic!("{:?}", spec.mounts);
        };
        assert_eq!(
            (mount.kind, mount.source.as_str()),
            (MountKind::Image, "sha256:11")
        );
        assert_eq!(mount.options, ["image-subpath=html"]);
    }

    #[test]
    fn image_volumes_skip_mounted_paths() {
        let task = task();
        let id = container_of(&task.id, 2).unwrap();
        let declared = ["/a/", "/dev/shm", "/var/lib/app", "relative"].map(str::to_owned);
        let volumes = image_volumes(&id, &task, &declared.into());
        let [volume] = volumes.as_slice() else {
            panic!("{volumes:?}");
        };
        assert_eq!((volume.kind, volume.read_only), (MountKind::Volume, false));
        assert_eq!(volume.target, Path::new("/var/lib/app"));
        assert!(is_anonymous_of(&id, &volume.source));
        assert!(!anonymous_volumes(&id, &task).contains(&volume.source));
    }

    #[test]
    fn translates_addresses_and_host_gateway() {
        let id = container_of(&task().id, 0).unwrap();
        let mut task = task();
        let linked = crate::testing::linked(3);
        task.attachments = linked.attachments;
        task.spec.container.dns.servers = vec!["9.9.9.9".parse().unwrap()];
        task.spec.container.dns.search = vec!["example".to_owned()];
        task.spec.container.extra_hosts = vec![
            ("host.docker.internal".to_owned(), "host-gateway".to_owned()),
            ("db".to_owned(), "10.9.9.9".to_owned()),
        ];
        let mut spec_for = |mode| {
            task.spec.container.network = mode;
            container_spec(&id, &task, 0, HOST).unwrap()
        };
        let linked = spec_for(NetworkMode::Networks);
        assert_eq!(linked.network, Network::Private);
        let addresses: Vec<String> = linked.addresses.iter().map(IpAddr::to_string).collect();
        assert_eq!(addresses, ["10.1.0.3", "fd00::3"]);
        assert_eq!((linked.dns.servers.len(), linked.dns.search.len()), (1, 1));
        let hosts: Vec<&str> = linked
            .dns
            .extra_hosts
            .iter()
            .map(|(_, address)| address.as_str())
            .collect();
        assert_eq!(hosts, ["169.254.7.2", "10.9.9.9"]);
        for (mode, network) in [
            (NetworkMode::Host, Network::Host),
            (NetworkMode::None, Network::None),
        ] {
            let unlinked = spec_for(mode);
            assert_eq!((unlinked.network, unlinked.addresses.len()), (network, 0));
        }
    }

    #[test]
    fn node_side_errors_name_their_field() {
        let id = container_of(&task().id, 0).unwrap();
        let mut unpinned = task();
        unpinned.spec.container.image_digest = None;
        assert!(
            container_spec(&id, &unpinned, 0, HOST)
                .unwrap_err()
                .message
                .contains("web:1 has no digest")
        );
        let mut signal = task();
        signal.spec.container.stop_signal = Some("SIGNOPE".to_owned());
        let message = container_spec(&id, &signal, 0, HOST).unwrap_err().message;
        assert!(message.starts_with("stop_signal: \"SIGNOPE\""), "{message}");
    }

    #[test]
    fn parses_image_health_check() {
        let facts = |test: &[&str]| {
            let check = ImageHealthcheck {
                test: test.iter().map(|word| (*word).to_owned()).collect(),
                ..ImageHealthcheck::default()
            };
            health_check(&check).test
        };
        let config = ImageConfig {
            shell: Some(vec!["/bin/bash".to_owned(), "-c".to_owned()]),
            ..ImageConfig::default()
        };
        assert_eq!(image_facts(&config).shell, ["/bin/bash", "-c"]);
        assert_eq!(facts(&[]), None);
        assert_eq!(facts(&["NONE"]), Some(HealthTest::None));
        assert_eq!(
            facts(&["CMD", "a", "b"]),
            Some(HealthTest::Cmd(vec!["a".to_owned(), "b".to_owned()]))
        );
        assert_eq!(
            facts(&["CMD-SHELL", "a b"]),
            Some(HealthTest::CmdShell("a b".to_owned()))
        );
    }

    #[test]
    fn capability_lists_of_managers_and_runtime_match() {
        let numbers = shoal_core::request::validate::CAPABILITIES
            .iter()
            .map(|name| Capability::parse(name).map(|known| known.number()));
        let numbers: Result<Vec<u8>, _> = numbers.collect();
        assert_eq!(numbers.unwrap(), (0..41).collect::<Vec<u8>>());
        assert!(CapabilitySet::from_bits(1 << 41).iter().next().is_none());
    }
}
