//! From the cluster's nouns to the runtime's: what a task's container shall be.
//!
//! Pure. Nothing else in the tree knows both sides. What a service may ask for was validated when it was
//! created; what only this node can refuse (a signal's name, a missing digest) is a failure with its field.

use crate::assignment::AssignedTask;
use crate::network::has_links;
use crate::stop_order::{self, SERVICE_NAME_LABEL};
use crate::task::{Failure, ImageFacts};
use shoal_agent_runtime::image::{ImageConfig, ImageHealthcheck};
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
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The name in `extra_hosts` that stands for the host's address, as Docker's.
const HOST_GATEWAY: &str = "host-gateway";

/// The runtime's spec for one attempt of a task. `host`: the host's address towards containers.
pub fn container_spec(
    id: &ContainerId,
    task: &AssignedTask,
    attempt: u32,
    host: IpAddr,
) -> Result<ContainerSpec, Failure> {
    let wanted = &task.spec.container;
    let mut spec = ContainerSpec::new(id.clone(), pinned(task)?, network(wanted.network));
    spec.layer = task.layer();
    spec.auto_remove = task.service_labels.contains_key(model::REMOVE_AT_END);
    let shared = shared_container(task)?;
    spec.network_of = shared.clone().filter(|_| wanted.network == NetworkMode::Service);
    spec.pid_of = shared.clone().filter(|_| wanted.pid_service.is_some());
    spec.ipc_of = shared.filter(|_| wanted.ipc_service.is_some());
    spec.labels = labels(task, attempt);
    spec.hostname = wanted.hostname.clone().or_else(|| own_hostname(task));
    spec.domainname.clone_from(&wanted.domainname);
    spec.entrypoint.clone_from(&wanted.command);
    spec.command.clone_from(&wanted.args);
    spec.env = wanted.env.clone().into_iter().collect();
    spec.workdir.clone_from(&wanted.workdir);
    spec.user.clone_from(&wanted.user);
    spec.groups.clone_from(&wanted.groups);
    spec.mounts = mounts(&files_of(id, task), task);
    spec.volumes = volumes(&files_of(id, task), task);
    spec.limits = limits(wanted);
    spec.cap_add.clone_from(&wanted.cap_add);
    spec.cap_drop.clone_from(&wanted.cap_drop);
    spec.read_only_root = wanted.read_only;
    spec.init = wanted.init;
    spec.tty = wanted.tty;
    spec.stdin_open = wanted.stdin_open;
    spec.stop_signal = stop_signal(wanted.stop_signal.as_deref())?;
    spec.stop_grace = wanted.stop_grace;
    spec.sysctls.clone_from(&wanted.sysctls);
    spec.dns = dns(wanted, host);
    if has_links(task) {
        let attachments = task.attachments.iter();
        spec.addresses = attachments
            .flat_map(|attachment| attachment.addresses.iter())
            .collect();
    }
    spec.oom_score_adj = Some(wanted.oom_score_adj).filter(|adjust| *adjust != 0);
    spec.no_new_privileges = wanted.no_new_privileges;
    spec.privileged = wanted.privileged;
    spec.devices = wanted.devices.iter().map(device).collect();
    spec.device_rules.clone_from(&wanted.device_rules);
    spec.host_pid = wanted.host_pid;
    spec.host_ipc = wanted.ipc == IpcMode::Host;
    spec.seccomp_unconfined = wanted.seccomp_unconfined;
    spec.seccomp_profile.clone_from(&wanted.seccomp_profile);
    spec.system_paths_unconfined = wanted.system_paths_unconfined;
    spec.apparmor.clone_from(&wanted.apparmor);
    spec.log_limits = log_limits(&wanted.log);
    Ok(spec)
}

/// Whose files the container has: those of its layer, which others had before it, or its own.
pub fn files_of(id: &ContainerId, task: &AssignedTask) -> ContainerId {
    task.layer().unwrap_or_else(|| id.clone())
}

/// As Docker's: what users see of its id.
fn own_hostname(task: &AssignedTask) -> Option<String> {
    let layer = task.layer().filter(|_| has_links(task))?;
    Some(layer.short().to_owned())
}

/// The full names of the CDI devices that a task gets on a node with these.
pub fn cdi_devices(task: &AssignedTask, present: &[String]) -> Result<Vec<String>, Failure> {
    devices::choose(&task.spec.container.cdi, present).map_err(|missing| {
        Failure::new(format!(
            "{missing}: no CDI file of this node describes it; write one with the tool of its driver (for NVIDIA's: \
             nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml)"
        ))
    })
}

/// The image a task is pinned to.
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

/// The volumes that go with the container's files (see `files_of`), by name.
pub fn anonymous_volumes(id: &ContainerId, task: &AssignedTask) -> Vec<String> {
    let anonymous = |mount: &model::Mount| matches!(mount.source, MountSource::Volume { name: None, .. });
    let mounts = task.spec.container.mounts.iter().enumerate();
    mounts
        .filter(|(_, mount)| anonymous(mount))
        .map(|(place, _)| anonymous_name(id, place))
        .collect()
}

/// A volume of the container's own for each path that its image declares, but for those on which the task mounts
/// something.
pub fn image_volumes(id: &ContainerId, task: &AssignedTask, declared: &BTreeSet<String>) -> Vec<Mount> {
    let own = mounts(id, task);
    let is_free = |path: &Path| path.is_absolute() && own.iter().all(|mount| mount.target != path);
    let declared = declared.iter().enumerate();
    declared
        .filter(|(_, path)| is_free(Path::new(path)))
        .map(|(number, path)| Mount {
            kind: MountKind::Volume,
            source: anonymous_name(id, own.len() + number),
            target: PathBuf::from(path),
            read_only: false,
            options: Vec::new(),
        })
        .collect()
}

/// Everything that is mounted in the container beside what every container has. `declared`: the volumes of its image.
pub fn all_mounts(id: &ContainerId, task: &AssignedTask, declared: &BTreeSet<String>) -> Vec<Mount> {
    let files = files_of(id, task);
    let mut all = mounts(&files, task);
    all.extend(image_volumes(&files, task, declared));
    all
}

/// Is a volume one that goes with the container, whatever its task was?
pub fn is_anonymous_of(id: &ContainerId, volume: &str) -> bool {
    let place = volume
        .strip_prefix(id.as_str())
        .and_then(|rest| rest.strip_prefix('-'));
    place.is_some_and(|place| place.parse::<usize>().is_ok())
}

/// Host directories that are to be made before they are mounted.
pub fn directories_to_make(task: &AssignedTask) -> Vec<PathBuf> {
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

/// What the task's machine needs of an image's configuration.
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
        // Docker takes an unknown kind for no check.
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
        // The one that `network_of` names has it.
        NetworkMode::Service => Network::Private,
    }
}

/// The container whose namespaces the task shares, if it does.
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

fn dns(wanted: &model::ContainerSpec, host: IpAddr) -> Dns {
    let address = |text: &String| match text.as_str() {
        HOST_GATEWAY => host.to_string(),
        _ => text.clone(),
    };
    let extra_hosts = wanted.extra_hosts.iter();
    Dns {
        servers: wanted.dns.servers.iter().map(IpAddr::to_string).collect(),
        search: wanted.dns.search.clone(),
        options: wanted.dns.options.clone(),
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

/// The container's own labels, and whose it is, for people who look at the node.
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

pub fn limits(wanted: &model::ContainerSpec) -> Limits {
    let ulimit = |(name, limit): (&String, &model::Ulimit)| Ulimit {
        name: name.clone(),
        soft: limit.soft,
        hard: limit.hard,
    };
    Limits {
        memory: wanted.limits.memory.map(|bytes| bytes.0),
        memory_swap: wanted.memory_swap,
        memory_swappiness: wanted.memory_swappiness,
        oom_kill_disable: wanted.oom_kill_disable,
        cpu_nanos: wanted.limits.cpu.map(|cpu| cpu.0),
        cpu_shares: wanted.cpu_shares,
        cpuset: wanted.cpuset.clone(),
        pids: wanted.limits.pids,
        ulimits: wanted.ulimits.iter().map(ulimit).collect(),
        block_io: block_io(&wanted.block_io),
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
    let own = LogLimits::default();
    LogLimits {
        max_size: log.max_size.map_or(own.max_size, |size| size.0),
        max_files: log.max_files.unwrap_or(own.max_files),
    }
}

fn device(device: &model::Device) -> Device {
    Device {
        host_path: PathBuf::from(&device.host_path),
        path: PathBuf::from(&device.path),
        permissions: device.permissions.clone(),
    }
}

/// What the volumes are made with, if they are not there yet. Anonymous ones are named after `files`.
fn volumes(files: &ContainerId, task: &AssignedTask) -> BTreeMap<String, VolumeSpec> {
    let mounts = task.spec.container.mounts.iter().enumerate();
    let named = mounts.filter_map(|(place, mount)| match &mount.source {
        MountSource::Volume {
            name, driver, labels, ..
        } => {
            let name = name.clone().unwrap_or_else(|| anonymous_name(files, place));
            Some((name, driver, labels, mount.source.seed()))
        }
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    });
    let said =
        named.filter(|(_, driver, labels, _)| **driver != VolumeDriver::default() || !labels.is_empty());
    said.map(|(name, driver, labels, seed)| {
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

fn anonymous_name(id: &ContainerId, place: usize) -> String {
    model::anonymous_volume(id.as_str(), place)
}

fn mounts(id: &ContainerId, task: &AssignedTask) -> Vec<Mount> {
    let wanted = &task.spec.container;
    let mut mounts: Vec<Mount> = wanted
        .mounts
        .iter()
        .enumerate()
        .map(|(place, mount)| one_mount(id, place, mount))
        .collect();
    // Shared memory that is the host's or another container's has the size that it has.
    let has_own = wanted.ipc == IpcMode::Private && wanted.ipc_service.is_none();
    if let Some(size) = wanted.shm_size.filter(|_| has_own) {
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

fn one_mount(id: &ContainerId, place: usize, mount: &model::Mount) -> Mount {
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
            let name = name.clone().unwrap_or_else(|| anonymous_name(id, place));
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
            // The node has found the digests that the managers did not.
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
    fn every_part_of_a_task_finds_its_place() {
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
        assert_eq!(directories_to_make(&task), [PathBuf::from("/srv")]);
    }

    #[test]
    fn what_takes_confinement_away_and_what_volumes_are_made_with_is_passed_on() {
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
    fn what_a_task_has_of_others_is_named_by_their_containers_and_digests() {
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
        // Shared memory is the other container's, whatever size was asked for.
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
    fn what_an_image_declares_is_a_volume_unless_something_is_mounted_there() {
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
    fn links_bring_addresses_and_the_host_has_a_name() {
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
        let mut made = |mode| {
            task.spec.container.network = mode;
            container_spec(&id, &task, 0, HOST).unwrap()
        };
        let linked = made(NetworkMode::Networks);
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
            let unlinked = made(mode);
            assert_eq!((unlinked.network, unlinked.addresses.len()), (network, 0));
        }
    }

    #[test]
    fn what_only_the_node_can_refuse_is_named() {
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
    fn an_images_check_is_read_as_docker_writes_it() {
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
    fn managers_know_the_capabilities_that_containers_can_have() {
        let numbers = shoal_core::validate::CAPABILITIES
            .iter()
            .map(|name| Capability::parse(name).map(|known| known.number()));
        let numbers: Result<Vec<u8>, _> = numbers.collect();
        assert_eq!(numbers.unwrap(), (0..41).collect::<Vec<u8>>());
        assert!(CapabilitySet::from_bits(1 << 41).iter().next().is_none());
    }
}
