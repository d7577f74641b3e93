//! What is mounted and in which order: Docker's own mounts, then the user's from the shortest path to the
//! longest, then the three network files.
//!
//! `libcontainer` decides the propagation of mounts for the whole root, and private it is: what shall have another one is
//! listed beside the mounts, for `shoal-spawn`.

use std::path::{Component, Path, PathBuf};

use oci_spec::runtime as oci;
use shoal_run_dir::request::{Bind, Propagation};

use super::{Inputs, SpecError};
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;
use crate::runtime::facts::CgroupVersion;

/// Where shared memory is.
const SHM: &str = "/dev/shm";
/// Docker's default for it: 64 MiB.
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

/// The propagation of a bind mount. As with Docker, what is mounted below its source follows it in either spelling.
const PROPAGATIONS: [(&str, Propagation); 6] = [
    ("private", Propagation::Private),
    ("rprivate", Propagation::Private),
    ("slave", Propagation::Slave),
    ("rslave", Propagation::Slave),
    ("shared", Propagation::Shared),
    ("rshared", Propagation::Shared),
];

/// The option of a bind that leaves out the mounts below its source.
const NO_SUBMOUNTS: &str = "bind-recursive=disabled";

/// The option of a read-only bind that leaves the mounts below its source writable.
const WRITABLE_SUBMOUNTS: &str = "bind-recursive=writable";

/// The option that names a folder of a volume.
const SUBPATH: &str = "volume-subpath=";

/// The option that names a file or folder of an image.
const IMAGE_SUBPATH: &str = "image-subpath=";

/// Words that change nothing here: SELinux is not labelled, and the rest are hints for other systems.
const IGNORED: [&str; 7] = ["z", "Z", "nocopy", "consistent", "cached", "delegated", "rbind"];

/// Words that set a flag, and the ones that they undo.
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
const TMPFS_VALUES: [&str; 6] = ["size", "mode", "uid", "gid", "nr_inodes", "nr_blocks"];

/// All mounts in their order, and what `libcontainer` does not carry out of them.
pub(super) fn all(inputs: &Inputs<'_>) -> Result<(Vec<oci::Mount>, Vec<Bind>), SpecError> {
    let mut wanted = Vec::new();
    let mut binds = Vec::new();
    for (index, mount) in inputs.spec.mounts.iter().enumerate() {
        let field = format!("mounts[{index}]");
        let target = target(&field, &mount.target)?;
        if wanted.iter().any(|(known, _)| *known == target) {
            return Err(SpecError::new(
                format!("{field}.target"),
                format!("{} is mounted twice", target.display()),
            ));
        }
        binds.extend(beyond_configuration(inputs, mount, &target));
        wanted.push((target.clone(), one(inputs, &field, mount, target)?));
    }
    wanted.extend(devices_elsewhere(inputs));
    let taken: Vec<PathBuf> = wanted.iter().map(|(target, _)| target.clone()).collect();
    let covered = |path: &Path| taken.iter().any(|target| path == target);
    let dev_is_theirs = covered(Path::new("/dev"));
    let shm = Path::new(SHM);
    if let Some(namespace) = inputs
        .places
        .shm_namespace
        .clone()
        .filter(|_| !dev_is_theirs && !covered(shm))
    {
        binds.push(Bind {
            target: shm.to_owned(),
            subpath: None,
            propagation: Some(Propagation::Private),
            namespace: Some(namespace),
            layers: Vec::new(),
        });
    }
    let mut all: Vec<oci::Mount> = defaults(inputs)
        .into_iter()
        .filter(|mount| !covered(mount.destination()))
        .filter(|mount| !(dev_is_theirs && mount.destination().starts_with("/dev")))
        .collect();
    wanted.sort_by_key(|(target, _)| target.components().count());
    all.extend(wanted.into_iter().map(|(_, mount)| mount));
    all.extend(
        network(inputs)
            .into_iter()
            .filter(|mount| !covered(mount.destination())),
    );
    Ok((all, binds))
}

/// `libcontainer` makes device files in `/dev` only.
fn devices_elsewhere(inputs: &Inputs<'_>) -> Vec<(PathBuf, oci::Mount)> {
    let devices = inputs.devices.iter();
    let elsewhere = devices.filter(|device| !device.path.starts_with("/dev"));
    let mounts = elsewhere.map(|device| {
        let source = device.host_path.clone();
        let mount = build(device.path.clone(), "bind", source, vec!["rbind".to_owned()]);
        (device.path.clone(), mount)
    });
    mounts.collect()
}

/// A bind mount that the configuration does not describe in full.
fn beyond_configuration(inputs: &Inputs<'_>, wanted: &Mount, target: &Path) -> Option<Bind> {
    let option = |name: &str| wanted.options.iter().find_map(|option| option.strip_prefix(name));
    let subpath = option(SUBPATH);
    let propagation = match wanted.kind {
        MountKind::Tmpfs => return None,
        MountKind::Image => {
            return Some(Bind {
                target: target.to_owned(),
                subpath: option(IMAGE_SUBPATH).map(PathBuf::from),
                propagation: None,
                namespace: None,
                layers: inputs.places.images.get(&wanted.source)?.clone(),
            });
        }
        MountKind::Volume => None,
        MountKind::Bind => propagation(wanted),
    };
    // While a container is made, the control groups are hidden, and device files are made in what is its /dev.
    let source = Path::new(&wanted.source);
    let mut hierarchies = inputs
        .host
        .cgroups
        .hierarchies
        .iter()
        .map(|hierarchy| &hierarchy.mount_point);
    let has_cgroups = wanted.kind == MountKind::Bind
        && hierarchies.any(|place| place.starts_with(source) || source.starts_with(place));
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

/// The last word wins; none for private, which every mount is.
fn propagation(wanted: &Mount) -> Option<Propagation> {
    let words = wanted.options.iter().rev();
    let named = words.filter_map(|word| PROPAGATIONS.iter().find(|(known, _)| known == word));
    let last = named.map(|(_, propagation)| *propagation).next();
    last.filter(|propagation| *propagation != Propagation::Private)
}

/// The sources of bind mounts must exist: nothing is made on the host by naming it.
pub fn check_bind_sources(spec: &ContainerSpec) -> Result<(), SpecError> {
    for (index, mount) in spec.mounts.iter().enumerate() {
        if mount.kind != MountKind::Bind {
            continue;
        }
        if propagation(mount) == Some(Propagation::Shared) && !is_shared(&mount.source) {
            return Err(SpecError::new(
                format!("mounts[{index}].source"),
                format!(
                    "{0} is not on a shared mount, so that nothing mounted in the container could be seen outside; run \
                     \"mount --make-rshared\" for its mount point on this node, or take the propagation away",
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

/// Asks the table of mounts for the one that a path is on; a path that is not there is refused elsewhere.
fn is_shared(path: &str) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let Ok(found) = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID) else {
        return true;
    };
    let id = found.stx_mnt_id.to_string();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut of_path = mounts.lines().filter(|line| line.split(' ').next() == Some(&id));
    of_path.any(|line| {
        line.split(" - ")
            .next()
            .is_some_and(|fields| fields.contains(" shared:"))
    })
}

fn defaults(inputs: &Inputs<'_>) -> Vec<oci::Mount> {
    let base = ["nosuid", "noexec", "nodev"];
    let mut all = vec![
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
        match inputs.spec.privileged {
            true => mount("/sys", "sysfs", "sysfs", &base),
            false => mount("/sys", "sysfs", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
        },
    ];
    all.push(cgroup(inputs));
    // In the host's IPC namespace it shows the host's queues.
    all.push(mount("/dev/mqueue", "mqueue", "mqueue", &base));
    all.push(match inputs.spec.host_ipc {
        true => mount(SHM, "bind", SHM, &["rbind"]),
        false => mount(
            SHM,
            "tmpfs",
            "shm",
            &["nosuid", "noexec", "nodev", "mode=1777", SHM_SIZE],
        ),
    });
    all
}

/// On v2 the container's own tree, through its namespace; by the kernel's name for it, since `libcontainer` would
/// look at the host's hierarchies, which are hidden from it. On v1 it would mount every hierarchy writable and
/// show the host's root: instead a tree that `shoal-spawn` has staged, read-only, with the container's part of each.
fn cgroup(inputs: &Inputs<'_>) -> oci::Mount {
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
    build(TARGET.into(), "bind", inputs.places.cgroup_stage.clone(), options)
}

fn network(inputs: &Inputs<'_>) -> [oci::Mount; 3] {
    let places = inputs.places;
    [
        ("/etc/resolv.conf", &places.resolv_conf),
        ("/etc/hostname", &places.hostname),
        ("/etc/hosts", &places.hosts),
    ]
    .map(|(target, source)| {
        let mut options = vec!["rbind".to_owned()];
        if inputs.spec.read_only_root {
            options.push("rro".to_owned());
        }
        build(target.into(), "bind", source.clone(), options)
    })
}

fn one(inputs: &Inputs<'_>, field: &str, wanted: &Mount, target: PathBuf) -> Result<oci::Mount, SpecError> {
    match wanted.kind {
        MountKind::Tmpfs => Ok(build(
            target,
            "tmpfs",
            "tmpfs".into(),
            tmpfs_options(field, wanted)?,
        )),
        MountKind::Bind => {
            let source = super::command::absolute(&format!("{field}.source"), &wanted.source)?;
            Ok(build(target, "bind", source.into(), bind_options(field, wanted)?))
        }
        MountKind::Volume => {
            let Some(source) = inputs.places.volumes.get(&wanted.source) else {
                return Err(SpecError::new(
                    format!("{field}.source"),
                    format!("volume {:?} was not made ready", wanted.source),
                ));
            };
            Ok(build(
                target,
                "bind",
                source.clone(),
                bind_options(field, wanted)?,
            ))
        }
        MountKind::Image => image(inputs, field, wanted, target),
    }
}

/// `shoal-spawn` puts the merged layers in the place of the source.
fn image(inputs: &Inputs<'_>, field: &str, wanted: &Mount, target: PathBuf) -> Result<oci::Mount, SpecError> {
    let refuse = |name: &str, message: String| Err(SpecError::new(format!("{field}.{name}"), message));
    if target.starts_with("/dev") {
        let message = format!(
            "an image cannot be mounted at {}, where devices are made",
            target.display()
        );
        return refuse("target", message);
    }
    if !wanted.read_only {
        return refuse("read_only", "nothing can be written to an image".to_owned());
    }
    let layers = inputs.places.images.get(&wanted.source);
    let Some(topmost) = layers.and_then(|layers| layers.first()) else {
        return refuse("source", format!("image {:?} was not made ready", wanted.source));
    };
    Ok(build(
        target,
        "bind",
        topmost.clone(),
        bind_options(field, wanted)?,
    ))
}

/// `rro`: what is mounted below the source is read-only too, as Docker has it since 25.
fn bind_options(field: &str, wanted: &Mount) -> Result<Vec<String>, SpecError> {
    let is_known = |option: &str| match wanted.kind {
        MountKind::Volume => option.starts_with(SUBPATH),
        MountKind::Image => option.starts_with(IMAGE_SUBPATH),
        MountKind::Bind | MountKind::Tmpfs => {
            [NO_SUBMOUNTS, WRITABLE_SUBMOUNTS].contains(&option)
                || PROPAGATIONS.iter().any(|(word, _)| *word == option)
        }
    };
    let mut flags = flags_of(field, wanted, &[], is_known)?;
    flags.retain(|flag| !is_known(flag));
    let read_only = wanted.read_only || flags.iter().any(|flag| flag == "ro");
    flags.retain(|flag| flag != "ro" && flag != "rw");
    let has = |word: &str| wanted.options.iter().any(|option| option == word);
    let mut options = vec![if has(NO_SUBMOUNTS) { "bind" } else { "rbind" }.to_owned()];
    options.append(&mut flags);
    if read_only {
        options.push(if has(WRITABLE_SUBMOUNTS) { "ro" } else { "rro" }.to_owned());
    }
    Ok(options)
}

fn tmpfs_options(field: &str, wanted: &Mount) -> Result<Vec<String>, SpecError> {
    let known = |option: &str| {
        option.split_once('=').is_some_and(|(name, value)| {
            TMPFS_VALUES.contains(&name)
                && !value.is_empty()
                && value.chars().all(|c| c.is_ascii_alphanumeric() || c == '%')
        })
    };
    let mut options = flags_of(field, wanted, &["noexec", "nosuid", "nodev"], known)?;
    if wanted.read_only && !options.iter().any(|option| option == "ro") {
        options.retain(|option| option != "rw");
        options.push("ro".to_owned());
    }
    Ok(options)
}

/// The user's words over the defaults; the last of each family wins, an unknown one is refused.
fn flags_of(
    field: &str,
    wanted: &Mount,
    defaults: &[&str],
    extra: impl Fn(&str) -> bool,
) -> Result<Vec<String>, SpecError> {
    let mut options: Vec<String> = defaults.iter().map(|word| (*word).to_owned()).collect();
    for (index, option) in wanted.options.iter().enumerate() {
        if let Some((word, opposite)) = FLAGS.iter().find(|(word, _)| word == option) {
            options.retain(|known| known != opposite && known != word);
            options.push((*word).to_owned());
        } else if extra(option) {
            options.push(option.clone());
        } else if !IGNORED.contains(&option.as_str()) {
            return Err(SpecError::new(
                format!("{field}.options[{index}]"),
                format!("{option:?} is not an option of this kind of mount here"),
            ));
        }
    }
    Ok(options)
}

/// Where it goes: cleaned, not the root, not into `/proc`.
fn target(field: &str, path: &Path) -> Result<PathBuf, SpecError> {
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
    build(target.into(), kind, source.into(), options)
}

fn build(target: PathBuf, kind: &str, source: PathBuf, options: Vec<String>) -> oci::Mount {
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
