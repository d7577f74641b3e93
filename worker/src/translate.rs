//! Translates a task from the cluster's model into the runtime's container spec.
//!
//! Pure, and the only code that knows both models. A service's spec was validated when it was created. Errors
//! that only the node can detect, such as an unknown signal or a missing digest, name their field.

use crate::assignment::AssignedTask;
use crate::network::has_links;
use crate::stop_order::{self, SERVICE_NAME_LABEL};
use crate::task::{Failure, ImageFacts};
use shoal_agent_runtime::volumes::{Seed, VolumeSpec};
use shoal_agent_runtime::{
    BlockIo, ContainerId, ContainerSpec, Device, DeviceIo, Dns, Limits, LogLimits, Mount, MountKind, Network,
    PinnedImage, Signal, Ulimit,
};
use shoal_core::devices;
use shoal_core::model::{
    self, BindRecursive, HealthCheck, HealthTest, IpcMode, MountSource, NetworkMode, Propagation, Slot,
    VolumeDriver,
};
use shoal_images::image::{ImageConfig, ImageHealthcheck};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Docker's name in `extra_hosts` for the host's address.
const HOST_GATEWAY: &str = "host-gateway";

/// Returns the runtime's spec for one attempt of a task. `host` is the host's address as seen from
/// containers.
pub fn container_spec(
    id: &ContainerId,
    task: &AssignedTask,
    attempt: u32,
    host: IpAddr,
) -> Result<ContainerSpec, Failure> {
    let container = &task.spec.container;
    let mut spec = ContainerSpec::new(id.clone(), pinned(task)?, network(container.network));
    spec.layer = task.layer();
    spec.auto_remove = task.service_labels.contains_key(model::REMOVE_AT_END);
    let shared = shared_container(task)?;
    spec.network_of = shared
        .clone()
        .filter(|_| container.network == NetworkMode::Service);
    spec.pid_of = shared.clone().filter(|_| container.pid_service.is_some());
    spec.ipc_of = shared.filter(|_| container.ipc_service.is_some());
    spec.labels = labels(task, attempt);
    spec.hostname = container.hostname.clone().or_else(|| standalone_hostname(task));
    spec.domainname.clone_from(&container.domainname);
    spec.entrypoint.clone_from(&container.command);
    spec.command.clone_from(&container.args);
    spec.env = container.env.clone().into_iter().collect();
    spec.workdir.clone_from(&container.workdir);
    spec.user.clone_from(&container.user);
    spec.groups.clone_from(&container.groups);
    spec.mounts = mounts(&files_id(id, task), task);
    spec.volumes = volumes(&files_id(id, task), task);
    spec.limits = limits(container);
    spec.cap_add.clone_from(&container.cap_add);
    spec.cap_drop.clone_from(&container.cap_drop);
    spec.read_only_root = container.read_only;
    spec.init = container.init;
    spec.tty = container.tty;
    spec.stdin_open = container.stdin_open;
    spec.stop_signal = stop_signal(container.stop_signal.as_deref())?;
    spec.stop_grace = container.stop_grace;
    spec.sysctls.clone_from(&container.sysctls);
    spec.dns = dns(container, host);
    if has_links(task) {
        let attachments = task.attachments.iter();
        spec.addresses = attachments
            .flat_map(|attachment| attachment.addresses.iter())
            .collect();
    }
    spec.oom_score_adj = Some(container.oom_score_adj).filter(|adjust| *adjust != 0);
    spec.no_new_privileges = container.no_new_privileges;
    spec.privileged = container.privileged;
    spec.devices = container.devices.iter().map(device).collect();
    spec.device_rules.clone_from(&container.device_rules);
    spec.host_pid = container.host_pid;
    spec.host_ipc = container.ipc == IpcMode::Host;
    spec.seccomp_unconfined = container.seccomp_unconfined;
    spec.seccomp_profile.clone_from(&container.seccomp_profile);
    spec.system_paths_unconfined = container.system_paths_unconfined;
    spec.apparmor.clone_from(&container.apparmor);
    spec.log_limits = log_limits(&container.log);
    Ok(spec)
}

/// Returns the ID under which the container's files are stored: that of its reused layer, or else its own.
pub fn files_id(id: &ContainerId, task: &AssignedTask) -> ContainerId {
    task.layer().unwrap_or_else(|| id.clone())
}

/// Returns a standalone container's default host name: its short ID, as in Docker.
fn standalone_hostname(task: &AssignedTask) -> Option<String> {
    let layer = task.layer().filter(|_| has_links(task))?;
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

/// Returns the names of the task's anonymous volumes, which are removed with the container's files (see
/// `files_id`).
pub fn anonymous_volumes(id: &ContainerId, task: &AssignedTask) -> Vec<String> {
    let anonymous = |mount: &model::Mount| matches!(mount.source, MountSource::Volume { name: None, .. });
    let mounts = task.spec.container.mounts.iter().enumerate();
    mounts
        .filter(|(_, mount)| anonymous(mount))
        .map(|(index, _)| anonymous_name(id, index))
        .collect()
}

/// Returns an anonymous volume for each path that the image declares, except where the task already mounts
/// something.
pub fn image_volumes(id: &ContainerId, task: &AssignedTask, declared: &BTreeSet<String>) -> Vec<Mount> {
    let task_mounts = mounts(id, task);
    let is_free = |path: &Path| path.is_absolute() && task_mounts.iter().all(|mount| mount.target != path);
    let declared = declared.iter().enumerate();
    declared
        .filter(|(_, path)| is_free(Path::new(path)))
        .map(|(number, path)| Mount {
            kind: MountKind::Volume,
            source: anonymous_name(id, task_mounts.len() + number),
            target: PathBuf::from(path),
            read_only: false,
            options: Vec::new(),
        })
        .collect()
}

/// Returns all of the container's mounts except the standard ones. `declared` holds its image's volume paths.
pub fn all_mounts(id: &ContainerId, task: &AssignedTask, declared: &BTreeSet<String>) -> Vec<Mount> {
    let files = files_id(id, task);
    let mut all = mounts(&files, task);
    all.extend(image_volumes(&files, task, declared));
    all
}

/// Returns whether a volume is an anonymous volume of this container, judging by its name.
pub fn is_anonymous_of(id: &ContainerId, volume: &str) -> bool {
    let index = volume
        .strip_prefix(id.as_str())
        .and_then(|rest| rest.strip_prefix('-'));
    index.is_some_and(|index| index.parse::<usize>().is_ok())
}

/// Returns the bind sources that must be created before they are mounted.
pub fn bind_sources_to_create(task: &AssignedTask) -> Vec<PathBuf> {
    let mounts = task.spec.container.mounts.iter();
    mounts
        .filter_map(|mount| match &mount.source {
            MountSource::Bind {
                path, create: true, ..
            } => Some(PathBuf::from(path)),
            MountSource::Bind { .. }
            | MountSource::Volume { .. }
            | MountSource::Tmpfs { .. }
            | MountSource::Image { .. } => None,
        })
        .collect()
}

/// Extracts the image settings that the task's state machine needs.
pub fn image_facts(config: &ImageConfig) -> ImageFacts {
    ImageFacts {
        health: config.healthcheck.as_ref().map(health_check),
        shell: config.shell.clone().unwrap_or_default(),
        stop_signal: config.stop_signal.parse().ok(),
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

fn network(mode: NetworkMode) -> Network {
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

fn dns(container: &model::ContainerSpec, host: IpAddr) -> Dns {
    let address = |text: &String| match text.as_str() {
        HOST_GATEWAY => host.to_string(),
        _ => text.clone(),
    };
    let extra_hosts = container.extra_hosts.iter();
    Dns {
        servers: container.dns.servers.iter().map(IpAddr::to_string).collect(),
        search: container.dns.search.clone(),
        options: container.dns.options.clone(),
        extra_hosts: extra_hosts
            .map(|(name, text)| (name.clone(), address(text)))
            .collect(),
    }
}

fn stop_signal(name: Option<&str>) -> Result<Option<Signal>, Failure> {
    name.map(str::parse)
        .transpose()
        .map_err(|error: shoal_agent_runtime::SignalError| Failure::new(format!("stop_signal: {error}")))
}

/// Returns the container's labels, plus labels that identify its task and service.
fn labels(task: &AssignedTask, attempt: u32) -> BTreeMap<String, String> {
    let slot = match &task.slot {
        Slot::Replica(number) => number.to_string(),
        Slot::Node(node) => node.to_string(),
    };
    let mut labels = task.spec.container.labels.clone();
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

pub fn limits(container: &model::ContainerSpec) -> Limits {
    let ulimit = |(name, limit): (&String, &model::Ulimit)| Ulimit {
        name: name.clone(),
        soft: limit.soft,
        hard: limit.hard,
    };
    Limits {
        memory: container.limits.memory.map(|bytes| bytes.0),
        memory_swap: container.memory_swap,
        memory_swappiness: container.memory_swappiness,
        oom_kill_disable: container.oom_kill_disable,
        cpu_nanos: container.limits.cpu.map(|cpu| cpu.0),
        cpu_shares: container.cpu_shares,
        cpuset: container.cpuset.clone(),
        pids: container.limits.pids,
        ulimits: container.ulimits.iter().map(ulimit).collect(),
        block_io: block_io(&container.block_io),
    }
}

fn block_io(io: &model::BlockIo) -> BlockIo {
    let device = |(path, io): (&String, &model::DeviceIo)| DeviceIo {
        path: PathBuf::from(path),
        weight: io.weight,
        read_bps: io.read_bps,
        write_bps: io.write_bps,
        read_iops: io.read_iops,
        write_iops: io.write_iops,
    };
    BlockIo {
        weight: io.weight,
        devices: io.devices.iter().map(device).collect(),
    }
}

fn log_limits(log: &model::LogSpec) -> LogLimits {
    let defaults = LogLimits::default();
    LogLimits {
        max_size: log.max_size.map_or(defaults.max_size, |size| size.0),
        max_files: log.max_files.unwrap_or(defaults.max_files),
    }
}

fn device(device: &model::Device) -> Device {
    Device {
        host_path: PathBuf::from(&device.host_path),
        path: PathBuf::from(&device.path),
        permissions: device.permissions.clone(),
    }
}

/// Returns the specs for creating volumes that do not exist yet. Anonymous ones are named after `files`.
fn volumes(files: &ContainerId, task: &AssignedTask) -> BTreeMap<String, VolumeSpec> {
    let mounts = task.spec.container.mounts.iter().enumerate();
    let named = mounts.filter_map(|(index, mount)| match &mount.source {
        MountSource::Volume {
            name, driver, labels, ..
        } => {
            let name = name.clone().unwrap_or_else(|| anonymous_name(files, index));
            Some((name, driver, labels, mount.source.seed()))
        }
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    });
    let customized =
        named.filter(|(_, driver, labels, _)| **driver != VolumeDriver::default() || !labels.is_empty());
    customized
        .map(|(name, driver, labels, seed)| {
            let spec = VolumeSpec {
                driver: driver.name.clone(),
                options: driver.options.clone(),
                labels: labels.clone(),
                seed: seed.and_then(model::project_digest).map(|image| Seed {
                    image: image.to_owned(),
                    path: model::PROJECT_CONTENT.into(),
                }),
            };
            (name, spec)
        })
        .collect()
}

fn anonymous_name(id: &ContainerId, index: usize) -> String {
    model::anonymous_volume(id.as_str(), index)
}

fn mounts(id: &ContainerId, task: &AssignedTask) -> Vec<Mount> {
    let container = &task.spec.container;
    let mut mounts: Vec<Mount> = container
        .mounts
        .iter()
        .enumerate()
        .map(|(index, mount)| translate_mount(id, index, mount))
        .collect();
    // Shared memory of the host or of another container cannot be resized.
    let has_private_shm = container.ipc == IpcMode::Private && container.ipc_service.is_none();
    if let Some(size) = container.shm_size.filter(|_| has_private_shm) {
        mounts.push(Mount {
            kind: MountKind::Tmpfs,
            source: String::new(),
            target: PathBuf::from("/dev/shm"),
            read_only: false,
            options: vec!["mode=1777".to_owned(), format!("size={}", size.0)],
        });
    }
    mounts
}

fn translate_mount(id: &ContainerId, index: usize, mount: &model::Mount) -> Mount {
    let (kind, source, options) = match &mount.source {
        MountSource::Bind {
            path,
            propagation,
            recursive,
            ..
        } => {
            let propagation = match propagation {
                Propagation::Private => None,
                Propagation::Slave => Some("rslave".to_owned()),
                Propagation::Shared => Some("rshared".to_owned()),
            };
            let submounts = match recursive {
                // The runtime always makes the submounts of a read-only bind read-only, or fails.
                BindRecursive::Enabled | BindRecursive::Readonly => None,
                BindRecursive::Disabled => Some("bind-recursive=disabled".to_owned()),
                BindRecursive::Writable => Some("bind-recursive=writable".to_owned()),
            };
            (
                MountKind::Bind,
                path.clone(),
                propagation.into_iter().chain(submounts).collect(),
            )
        }
        MountSource::Volume {
            name,
            no_copy,
            subpath,
            ..
        } => {
            let name = name.clone().unwrap_or_else(|| anonymous_name(id, index));
            let no_copy = no_copy.then(|| "nocopy".to_owned());
            let subpath = subpath.as_ref().map(|path| format!("volume-subpath={path}"));
            (
                MountKind::Volume,
                name,
                no_copy.into_iter().chain(subpath).collect(),
            )
        }
        MountSource::Tmpfs { size, mode } => {
            let size = size.map(|size| format!("size={}", size.0));
            let mode = mode.map(|mode| format!("mode={mode:o}"));
            (
                MountKind::Tmpfs,
                String::new(),
                size.into_iter().chain(mode).collect(),
            )
        }
        MountSource::Image { digest, subpath, .. } => {
            let subpath = subpath.as_ref().map(|path| format!("image-subpath={path}"));
            // The node has already resolved any digest that the managers left open.
            let digest = digest.clone().unwrap_or_default();
            (MountKind::Image, digest, subpath.into_iter().collect())
        }
    };
    Mount {
        kind,
        source,
        target: PathBuf::from(&mount.target),
        read_only: mount.read_only,
        options,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{name::container_of, testing::assigned};
    use shoal_agent_runtime::caps::{Capability, CapabilitySet};
    use shoal_core::model::{Bytes, CpuNanos};
    use std::net::Ipv4Addr;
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
        // The host's shared memory keeps its size.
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
        let numbers = shoal_core::validate::CAPABILITIES
            .iter()
            .map(|name| Capability::parse(name).map(|known| known.number()));
        let numbers: Result<Vec<u8>, _> = numbers.collect();
        assert_eq!(numbers.unwrap(), (0..41).collect::<Vec<u8>>());
        assert!(CapabilitySet::from_bits(1 << 41).iter().next().is_none());
    }
}
