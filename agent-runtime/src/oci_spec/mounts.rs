//! Builds a container's mounts in order: Docker's defaults, the user's mounts by path depth, then the three
//! network files.
//!
//! `libcontainer` sets one propagation mode (private) for the whole root. Mounts that need another mode are
//! also returned as [`Bind`]s for `shoal-spawn` to handle.

use std::path::{Component, Path, PathBuf};

use oci_spec::runtime as oci;
use shoal_run_dir::request::{Bind, IDMAP, Propagation};

use super::{Inputs, SpecError};
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::{ContainerSpec, Network};
use crate::host::CgroupVersion;

/// Mount point of shared memory.
const SHM: &str = "/dev/shm";
/// Docker's default size of `/dev/shm`: 64 MiB.
const SHM_SIZE: &str = "size=67108864";

/// Files of `/proc` that may be mounted over, as runc allows for LXCFS.
const PROC_FILES: [&str; 9] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/dev",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
];

/// Propagation options of a bind mount. As in Docker, each also applies to submounts, with or without the `r`
/// prefix.
const PROPAGATIONS: [(&str, Propagation); 6] = [
    ("private", Propagation::Private),
    ("rprivate", Propagation::Private),
    ("slave", Propagation::Slave),
    ("rslave", Propagation::Slave),
    ("shared", Propagation::Shared),
    ("rshared", Propagation::Shared),
];

/// Bind option that excludes submounts.
const NO_SUBMOUNTS: &str = "bind-recursive=disabled";

/// Option that keeps the submounts of a read-only bind writable.
const WRITABLE_SUBMOUNTS: &str = "bind-recursive=writable";

/// Option that selects a directory in a volume.
const SUBPATH: &str = "volume-subpath=";

/// Option that selects a file or directory in an image.
const IMAGE_SUBPATH: &str = "image-subpath=";

/// Options that are accepted but have no effect here: SELinux relabelling is not implemented, and the rest
/// are hints for other systems.
const IGNORED: [&str; 7] = ["z", "Z", "nocopy", "consistent", "cached", "delegated", "rbind"];

/// Flag options, each with the option that it cancels.
const FLAGS: [(&str, &str); 8] = [
    ("exec", "noexec"),
    ("noexec", "exec"),
    ("suid", "nosuid"),
    ("nosuid", "suid"),
    ("dev", "nodev"),
    ("nodev", "dev"),
    ("ro", "rw"),
    ("rw", "ro"),
];

/// Options of a tmpfs that carry a value.
const TMPFS_VALUES: [&str; 7] = ["size", "mode", "uid", "gid", "nr_inodes", "nr_blocks", "mpol"];

/// Further flags of a tmpfs, which are passed on in the order given.
const TMPFS_FLAGS: [&str; 13] = [
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "sync",
    "async",
    "dirsync",
    "mand",
    "nomand",
];

/// Returns all mounts in order, and the binds that `shoal-spawn` must complete.
pub(super) fn build_mounts(inputs: &Inputs<'_>) -> Result<(Vec<oci::Mount>, Vec<Bind>), SpecError> {
    let mut requested = Vec::new();
    let mut binds = Vec::new();
    for (index, mount) in inputs.spec.mounts.iter().enumerate() {
        let field = format!("mounts[{index}]");
        let target = check_target(&field, &mount.target)?;
        if requested.iter().any(|(known, _)| *known == target) {
            return Err(SpecError::new(
                format!("{field}.target"),
                format!("{} is mounted twice", target.display()),
            ));
        }
        binds.extend(extra_bind(inputs, mount, &target));
        requested.push((target.clone(), user_mount(inputs, &field, mount, target)?));
    }
    requested.extend(mounted_devices(inputs));
    let targets: Vec<PathBuf> = requested.iter().map(|(target, _)| target.clone()).collect();
    let covered = |path: &Path| targets.iter().any(|target| path == target);
    let has_custom_dev = covered(Path::new("/dev"));
    let shm = Path::new(SHM);
    if let Some(namespace) = inputs.paths.shm_namespace.clone()
        && !has_custom_dev
        && !covered(shm)
    {
        binds.push(Bind {
            target: shm.to_owned(),
            subpath: None,
            propagation: Some(Propagation::Private),
            namespace: Some(namespace),
            layers: Vec::new(),
        });
    }
    let mut result: Vec<oci::Mount> = default_mounts(inputs)
        .into_iter()
        .filter(|mount| !covered(mount.destination()))
        .filter(|mount| !(has_custom_dev && mount.destination().starts_with("/dev")))
        .collect();
    requested.sort_by_key(|(target, _)| target.components().count());
    result.extend(requested.into_iter().map(|(_, mount)| mount));
    result.extend(
        network_mounts(inputs)
            .into_iter()
            .filter(|mount| !covered(mount.destination())),
    );
    Ok((result, binds))
}

/// Returns bind mounts for the devices that get no node of their own.
fn mounted_devices(inputs: &Inputs<'_>) -> Vec<(PathBuf, oci::Mount)> {
    let devices = inputs.devices.iter();
    let without_node = devices.filter(|device| !super::devices::gets_node(inputs, device));
    let mounts = without_node.map(|device| {
        let source = device.host_path.clone();
        let mount = oci_mount(device.path.clone(), "bind", source, vec!["rbind".to_owned()]);
        (device.path.clone(), mount)
    });
    mounts.collect()
}

/// Returns a [`Bind`] if the OCI config cannot fully express the mount.
fn extra_bind(inputs: &Inputs<'_>, requested: &Mount, target: &Path) -> Option<Bind> {
    let option = |name: &str| {
        requested
            .options
            .iter()
            .find_map(|option| option.strip_prefix(name))
    };
    let subpath = option(SUBPATH);
    let propagation = match requested.kind {
        MountKind::Tmpfs => return None,
        MountKind::Image => {
            return Some(Bind {
                target: target.to_owned(),
                subpath: option(IMAGE_SUBPATH).map(PathBuf::from),
                propagation: None,
                namespace: None,
                layers: inputs.paths.images.get(&requested.source)?.clone(),
            });
        }
        MountKind::Volume => None,
        MountKind::Bind => propagation(requested),
    };
    // Binds of the host's cgroups and binds over `/dev` must be attached after `libcontainer` has run: until
    // then, the host's cgroups are hidden and device nodes are created in `/dev`.
    let source = Path::new(&requested.source);
    let mut hierarchies = inputs
        .host
        .cgroups
        .hierarchies
        .iter()
        .map(|hierarchy| &hierarchy.mount_point);
    let has_cgroups = requested.kind == MountKind::Bind
        && hierarchies.any(|mount_point| mount_point.starts_with(source) || source.starts_with(mount_point));
    let late = has_cgroups || target == Path::new("/dev");
    let propagation = propagation.or(late.then_some(Propagation::Private));
    (subpath.is_some() || propagation.is_some()).then(|| Bind {
        target: target.to_owned(),
        subpath: subpath.map(PathBuf::from),
        propagation,
        namespace: None,
        layers: Vec::new(),
    })
}

/// Returns the last propagation option, or `None` for private, which is the default.
fn propagation(requested: &Mount) -> Option<Propagation> {
    let words = requested.options.iter().rev();
    let named = words.filter_map(|word| PROPAGATIONS.iter().find(|(known, _)| known == word));
    let last = named.map(|(_, propagation)| *propagation).next();
    last.filter(|propagation| *propagation != Propagation::Private)
}

/// Checks that all bind sources exist, since they are never created, and that shared binds are on shared
/// mounts.
pub fn check_bind_sources(spec: &ContainerSpec) -> Result<(), SpecError> {
    for (index, mount) in spec.mounts.iter().enumerate() {
        if mount.kind != MountKind::Bind {
            continue;
        }
        if propagation(mount) == Some(Propagation::Shared) && !is_shared(&mount.source) {
            return Err(SpecError::new(
                format!("mounts[{index}].source"),
                format!(
                    "{0} is not on a shared mount, so mounts made in the container cannot propagate to \
                     the host; run \"mount --make-rshared\" for its mount point on this node, or remove \
                     the propagation option",
                    mount.source
                ),
            ));
        }
        if let Err(error) = std::fs::metadata(&mount.source) {
            return Err(SpecError::new(
                format!("mounts[{index}].source"),
                format!(
                    "{}: {error}; a bind mount needs a path that exists on this node",
                    mount.source
                ),
            ));
        }
    }
    Ok(())
}

/// Returns whether `path` is on a shared mount. Returns `true` for a missing path, which is reported
/// separately.
fn is_shared(path: &str) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let Ok(stat) = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID) else {
        return true;
    };
    let id = stat.stx_mnt_id.to_string();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut matching = mounts.lines().filter(|line| line.split(' ').next() == Some(&id));
    matching.any(|line| {
        line.split(" - ")
            .next()
            .is_some_and(|fields| fields.contains(" shared:"))
    })
}

fn default_mounts(inputs: &Inputs<'_>) -> Vec<oci::Mount> {
    let base = ["nosuid", "noexec", "nodev"];
    let mut result = vec![
        mount("/proc", "proc", "proc", &base),
        mount(
            "/dev",
            "tmpfs",
            "tmpfs",
            &["nosuid", "strictatime", "mode=755", "size=65536k"],
        ),
        mount(
            "/dev/pts",
            "devpts",
            "devpts",
            &[
                "nosuid",
                "noexec",
                "newinstance",
                "ptmxmode=0666",
                "mode=0620",
                "gid=5",
            ],
        ),
    ];
    if inputs.host.rootless && inputs.spec.network == Network::Host {
        // Only the owner of a network namespace may mount its sysfs. This one includes the container's cgroup.
        result.push(mount(
            "/sys",
            "bind",
            "/sys",
            &["rbind", "rro", "nosuid", "noexec", "nodev"],
        ));
    } else {
        result.push(if inputs.spec.privileged {
            mount("/sys", "sysfs", "sysfs", &base)
        } else {
            mount("/sys", "sysfs", "sysfs", &["nosuid", "noexec", "nodev", "ro"])
        });
        result.push(cgroup_mount(inputs));
    }
    // In the host's IPC namespace, this shows the host's queues.
    result.push(mount("/dev/mqueue", "mqueue", "mqueue", &base));
    if inputs.spec.without_shm {
        return result;
    }
    result.push(if inputs.spec.host_ipc {
        mount(SHM, "bind", SHM, &["rbind"])
    } else {
        mount(
            SHM,
            "tmpfs",
            "shm",
            &["nosuid", "noexec", "nodev", "mode=1777", SHM_SIZE],
        )
    });
    result
}

/// Returns the `/sys/fs/cgroup` mount.
///
/// With cgroup v2, this shows the container's subtree through its cgroup namespace. The mount type is
/// `cgroup2`, because type `cgroup` makes `libcontainer` inspect the host's hierarchies, which are hidden
/// from it.
///
/// With v1, `libcontainer` would mount every hierarchy writable and expose the host's root cgroup. The mount
/// is therefore a read-only bind of a tree that `shoal-spawn` prepares.
fn cgroup_mount(inputs: &Inputs<'_>) -> oci::Mount {
    const TARGET: &str = "/sys/fs/cgroup";
    if inputs.host.cgroups.version == CgroupVersion::V2 {
        let read_only = if inputs.spec.privileged { "rw" } else { "ro" };
        return mount(
            TARGET,
            "cgroup2",
            "cgroup",
            &[read_only, "nosuid", "noexec", "nodev"],
        );
    }
    let options = ["rbind", "rro", "nosuid", "noexec", "nodev"];
    let options = options.map(str::to_owned).to_vec();
    oci_mount(TARGET.into(), "bind", inputs.paths.cgroup_stage.clone(), options)
}

fn network_mounts(inputs: &Inputs<'_>) -> [oci::Mount; 3] {
    let places = inputs.paths;
    [
        ("/etc/resolv.conf", &places.resolv_conf),
        ("/etc/hostname", &places.hostname),
        ("/etc/hosts", &places.hosts),
    ]
    .map(|(target, source)| {
        let mut options = vec!["rbind".to_owned()];
        options.extend(idmap(inputs));
        if inputs.spec.read_only_root {
            options.push("rro".to_owned());
        }
        oci_mount(target.into(), "bind", source.clone(), options)
    })
}

/// Returns the option that keeps the owners of a mount's files, if the container has a user namespace.
fn idmap(inputs: &Inputs<'_>) -> Option<String> {
    inputs.paths.user_namespace.as_ref().map(|_| IDMAP.to_owned())
}

fn user_mount(
    inputs: &Inputs<'_>,
    field: &str,
    requested: &Mount,
    target: PathBuf,
) -> Result<oci::Mount, SpecError> {
    match requested.kind {
        MountKind::Tmpfs => Ok(oci_mount(
            target,
            "tmpfs",
            "tmpfs".into(),
            tmpfs_options(field, requested)?,
        )),
        MountKind::Bind => {
            let source = super::command::absolute(&format!("{field}.source"), &requested.source)?;
            Ok(oci_mount(
                target,
                "bind",
                source.into(),
                bind_options(inputs, field, requested)?,
            ))
        }
        MountKind::Volume => {
            let Some(source) = inputs.paths.volumes.get(&requested.source) else {
                return Err(SpecError::new(
                    format!("{field}.source"),
                    format!("volume {:?} was not prepared", requested.source),
                ));
            };
            Ok(oci_mount(
                target,
                "bind",
                source.clone(),
                bind_options(inputs, field, requested)?,
            ))
        }
        MountKind::Image => image_mount(inputs, field, requested, target),
    }
}

/// Builds an image mount. `shoal-spawn` replaces its source with the merged layers.
fn image_mount(
    inputs: &Inputs<'_>,
    field: &str,
    requested: &Mount,
    target: PathBuf,
) -> Result<oci::Mount, SpecError> {
    let reject = |name: &str, message: String| Err(SpecError::new(format!("{field}.{name}"), message));
    if target.starts_with("/dev") {
        let message = format!(
            "an image cannot be mounted at {}, where devices are created",
            target.display()
        );
        return reject("target", message);
    }
    if !requested.read_only {
        return reject("read_only", "an image mount must be read-only".to_owned());
    }
    let layers = inputs.paths.images.get(&requested.source);
    let Some(topmost) = layers.and_then(|layers| layers.first()) else {
        return reject("source", format!("image {:?} was not prepared", requested.source));
    };
    Ok(oci_mount(
        target,
        "bind",
        topmost.clone(),
        bind_options(inputs, field, requested)?,
    ))
}

/// Builds the options of a bind mount. `rro` makes submounts read-only too, as Docker does since version 25.
fn bind_options(inputs: &Inputs<'_>, field: &str, requested: &Mount) -> Result<Vec<String>, SpecError> {
    let is_known = |option: &str| match requested.kind {
        MountKind::Volume => option.starts_with(SUBPATH),
        MountKind::Image => option.starts_with(IMAGE_SUBPATH),
        MountKind::Bind | MountKind::Tmpfs => {
            [NO_SUBMOUNTS, WRITABLE_SUBMOUNTS, IDMAP].contains(&option)
                || PROPAGATIONS.iter().any(|(word, _)| *word == option)
        }
    };
    let mut flags = merge_options(field, requested, &[], is_known)?;
    flags.retain(|flag| !is_known(flag));
    let read_only = requested.read_only || flags.iter().any(|flag| flag == "ro");
    flags.retain(|flag| flag != "ro" && flag != "rw");
    let has = |word: &str| requested.options.iter().any(|option| option == word);
    let mut options = vec![if has(NO_SUBMOUNTS) { "bind" } else { "rbind" }.to_owned()];
    options.append(&mut flags);
    if requested.kind == MountKind::Volume || has(IDMAP) {
        options.extend(idmap(inputs));
    }
    if read_only {
        options.push(if has(WRITABLE_SUBMOUNTS) { "ro" } else { "rro" }.to_owned());
    }
    Ok(options)
}

fn tmpfs_options(field: &str, requested: &Mount) -> Result<Vec<String>, SpecError> {
    let known = |option: &str| {
        TMPFS_FLAGS.contains(&option)
            || option.split_once('=').is_some_and(|(name, value)| {
                TMPFS_VALUES.contains(&name)
                    && !value.is_empty()
                    && value
                        .chars()
                        .all(|c| c.is_ascii_alphanumeric() || "%:=-".contains(c))
            })
    };
    let mut options = merge_options(field, requested, &["noexec", "nosuid", "nodev"], known)?;
    if requested.read_only && !options.iter().any(|option| option == "ro") {
        options.retain(|option| option != "rw");
        options.push("ro".to_owned());
    }
    Ok(options)
}

/// Applies the user's options on top of `defaults`. The last of two opposing flags wins, and unknown options
/// are rejected.
fn merge_options(
    field: &str,
    requested: &Mount,
    defaults: &[&str],
    extra: impl Fn(&str) -> bool,
) -> Result<Vec<String>, SpecError> {
    let mut options: Vec<String> = defaults.iter().map(|word| (*word).to_owned()).collect();
    for (index, option) in requested.options.iter().enumerate() {
        if let Some((word, opposite)) = FLAGS.iter().find(|(word, _)| word == option) {
            options.retain(|known| known != opposite && known != word);
            options.push((*word).to_owned());
        } else if extra(option) {
            options.push(option.clone());
        } else if !IGNORED.contains(&option.as_str()) {
            return Err(SpecError::new(
                format!("{field}.options[{index}]"),
                format!("{option:?} is not an option for this type of mount"),
            ));
        }
    }
    Ok(options)
}

/// Normalizes a mount target and rejects `/` and most paths in `/proc`.
fn check_target(field: &str, path: &Path) -> Result<PathBuf, SpecError> {
    let field = format!("{field}.target");
    let Some(text) = path.to_str() else {
        return Err(SpecError::new(field, "the path is not UTF-8"));
    };
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(SpecError::new(field, format!("{text:?} must not contain '..'")));
    }
    let cleaned = super::command::absolute(&field, text)?;
    if cleaned == "/" {
        return Err(SpecError::new(field, "the root itself cannot be mounted over"));
    }
    let path = PathBuf::from(&cleaned);
    if path.starts_with("/proc") && !PROC_FILES.contains(&cleaned.as_str()) {
        return Err(SpecError::new(
            field,
            format!("{cleaned} is inside /proc, which the container's confinement relies on"),
        ));
    }
    Ok(path)
}

fn mount(target: &str, kind: &str, source: &str, options: &[&str]) -> oci::Mount {
    let options = options.iter().map(|option| (*option).to_owned()).collect();
    oci_mount(target.into(), kind, source.into(), options)
}

fn oci_mount(target: PathBuf, kind: &str, source: PathBuf, options: Vec<String>) -> oci::Mount {
    let mut mount = oci::Mount::default();
    mount
        .set_destination(target)
        .set_typ(Some(kind.to_owned()))
        .set_source(Some(source))
        .set_options(Some(options))
        .set_uid_mappings(None)
        .set_gid_mappings(None);
    mount
}
