//! Builds a container's device nodes and device cgroup rules.
//!
//! Only [`host_devices`] inspects the host. As in Docker, a directory expands to the devices in it, and a
//! privileged container gets all host devices.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use oci_spec::runtime as oci;
use rustix::fs::{major, minor};

use super::{Inputs, SpecError};
use crate::container::spec::ContainerSpec;

/// Character devices that every container may use: zero, null, full, urandom, random, tty, console.
const DEFAULT_DEVICES: [(i64, i64); 7] = [(1, 5), (1, 3), (1, 7), (1, 9), (1, 8), (5, 0), (5, 1)];

const FULL_ACCESS: &str = "rwm";

/// Directories in `/dev` to skip: they are separate mounts in a container, or belong to other programs.
const SKIPPED_DIRS: [&str; 7] = ["pts", "shm", "fd", "mqueue", ".lxc", ".lxd-mounts", ".udev"];

/// Maximum directory depth. `/dev` typically has four levels.
const MAX_DEPTH: usize = 16;

/// A host device and its path in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostDevice {
    pub host_path: PathBuf,
    /// Path in the container.
    pub path: PathBuf,
    pub is_block: bool,
    pub major: u32,
    pub minor: u32,
    /// Permission bits of the device node.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Any combination of `r`, `w` and `m`.
    pub access: String,
}

/// Looks up the spec's devices on the host.
pub fn host_devices(spec: &ContainerSpec) -> Result<Vec<HostDevice>, SpecError> {
    let mut devices = Vec::new();
    if spec.privileged {
        let all = (Path::new("/dev"), Path::new("/dev"));
        walk(all, FULL_ACCESS, &mut devices, MAX_DEPTH)
            .map_err(|error| SpecError::new("privileged", format!("reading /dev: {error}")))?;
    }
    for (index, device) in spec.devices.iter().enumerate() {
        let spec_error = |message: String| SpecError::new(format!("devices[{index}]"), message);
        let host_path = device.host_path.display();
        let access = match device.permissions.as_str() {
            _ if spec.privileged => FULL_ACCESS,
            "" => FULL_ACCESS,
            some if some.chars().all(|letter| FULL_ACCESS.contains(letter)) => some,
            other => {
                return Err(spec_error(format!(
                    "expected a combination of r, w and m, found {other:?}"
                )));
            }
        };
        let missing = |error: io::Error| {
            spec_error(format!(
                "{host_path}: {error}; a device must be there on every node that runs the service: \
                 load its driver, or constrain the service to nodes that have it"
            ))
        };
        let real = fs::canonicalize(&device.host_path).map_err(missing)?;
        let before = devices.len();
        if fs::metadata(&real).map_err(missing)?.is_dir() {
            walk((&real, &device.path), access, &mut devices, MAX_DEPTH).map_err(missing)?;
        } else {
            devices.extend(stat_device(&real, &device.path, access).map_err(missing)?);
        }
        if devices.len() == before {
            return Err(spec_error(format!(
                "{host_path} is neither a device nor a directory with devices"
            )));
        }
    }
    // An explicitly listed device overrides the one that a privileged container gets at the same path.
    let mut by_path = std::collections::BTreeMap::new();
    for device in devices {
        by_path.insert(device.path.clone(), device);
    }
    Ok(by_path.into_values().collect())
}

fn walk(
    (dir, target): (&Path, &Path),
    access: &str,
    devices: &mut Vec<HostDevice>,
    depth: usize,
) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let target = target.join(&name);
        // The device may have been removed since the listing.
        let Ok(metadata) = fs::symlink_metadata(&path) else {
            continue;
        };
        if metadata.is_dir() {
            if depth > 0 && !SKIPPED_DIRS.iter().any(|other| name == *other) {
                walk((&path, &target), access, devices, depth - 1)?;
            }
        } else if name != "console" {
            devices.extend(stat_device(&path, &target, access).ok().flatten());
        }
    }
    Ok(())
}

/// Describes the device at `host_path`. Returns `None` if the file is not a device.
fn stat_device(host_path: &Path, path: &Path, access: &str) -> io::Result<Option<HostDevice>> {
    let metadata = fs::symlink_metadata(host_path)?;
    let kind = metadata.file_type();
    let device = || HostDevice {
        host_path: host_path.to_owned(),
        path: path.to_owned(),
        is_block: kind.is_block_device(),
        major: major(metadata.rdev()),
        minor: minor(metadata.rdev()),
        mode: metadata.mode() & 0o7777,
        uid: metadata.uid(),
        gid: metadata.gid(),
        access: access.to_owned(),
    };
    Ok((kind.is_block_device() || kind.is_char_device()).then(device))
}

/// Returns the device nodes to create in the container's `/dev`. Devices elsewhere are bind-mounted; see
/// `mounts`.
pub(super) fn device_nodes(inputs: &Inputs<'_>) -> Option<Vec<oci::LinuxDevice>> {
    let file = |device: &HostDevice| {
        let mut file = oci::LinuxDevice::default();
        file.set_path(device.path.clone())
            .set_typ(kind(device))
            .set_major(device.major.into())
            .set_minor(device.minor.into())
            .set_file_mode(Some(device.mode))
            .set_uid(Some(device.uid))
            .set_gid(Some(device.gid));
        file
    };
    let in_dev = inputs.devices.iter().filter(|device| gets_node(inputs, device));
    let files: Vec<_> = in_dev.map(file).collect();
    (!files.is_empty()).then_some(files)
}

/// Returns whether `libcontainer` can create a node for the device. It cannot outside `/dev` or in a user namespace, where the
/// host's node is mounted instead.
pub(super) fn gets_node(inputs: &Inputs<'_>, device: &HostDevice) -> bool {
    device.path.starts_with("/dev") && !inputs.is_unprivileged()
}

/// Returns the device cgroup rules: deny-all plus exceptions, or allow-all for a privileged container.
pub(super) fn rules(inputs: &Inputs<'_>) -> Result<Vec<oci::LinuxDeviceCgroup>, SpecError> {
    let rule = |allow: bool,
                kind: Option<oci::LinuxDeviceType>,
                numbers: (Option<i64>, Option<i64>),
                access: &str| {
        let mut rule = oci::LinuxDeviceCgroup::default();
        rule.set_allow(allow)
            .set_typ(kind)
            .set_major(numbers.0)
            .set_minor(numbers.1)
            .set_access(Some(access.to_owned()));
        rule
    };
    let all = (None, None);
    if inputs.spec.privileged {
        return Ok(vec![rule(true, Some(oci::LinuxDeviceType::A), all, FULL_ACCESS)]);
    }
    let mut rules = vec![rule(false, None, all, FULL_ACCESS)];
    let defaults = DEFAULT_DEVICES.map(|(major, minor)| (Some(major), Some(minor)));
    rules.extend(defaults.map(|numbers| rule(true, Some(oci::LinuxDeviceType::C), numbers, FULL_ACCESS)));
    rules.extend(inputs.devices.iter().map(|device| {
        let numbers = (Some(device.major.into()), Some(device.minor.into()));
        rule(true, Some(kind(device)), numbers, &device.access)
    }));
    for (index, text) in inputs.spec.device_rules.iter().enumerate() {
        let Some((kind, numbers, access)) = parse_rule(text) else {
            return Err(SpecError::new(
                format!("device_rules[{index}]"),
                format!("expected a rule such as \"c 42:* rwm\", found {text:?}"),
            ));
        };
        rules.push(rule(true, Some(kind), numbers, access));
    }
    Ok(rules)
}

fn kind(device: &HostDevice) -> oci::LinuxDeviceType {
    if device.is_block {
        oci::LinuxDeviceType::B
    } else {
        oci::LinuxDeviceType::C
    }
}

type Rule<'a> = (oci::LinuxDeviceType, (Option<i64>, Option<i64>), &'a str);

/// Parses `[acb] MAJOR:MINOR ACCESS`, where each number may be `*`.
fn parse_rule(text: &str) -> Option<Rule<'_>> {
    let mut words = text.split_whitespace();
    let kind = match words.next()? {
        "a" => oci::LinuxDeviceType::A,
        "b" => oci::LinuxDeviceType::B,
        "c" => oci::LinuxDeviceType::C,
        _ => return None,
    };
    let number = |text: &str| match text {
        "*" => Some(None),
        digits => digits.parse::<u32>().ok().map(|number| Some(i64::from(number))),
    };
    let (major, minor) = words.next()?.split_once(':')?;
    let numbers = (number(major)?, number(minor)?);
    let access = words.next().filter(|access| access.len() <= FULL_ACCESS.len())?;
    let is_valid = access.chars().all(|letter| FULL_ACCESS.contains(letter));
    (is_valid && words.next().is_none()).then_some((kind, numbers, access))
}
