//! Applies CDI device edits to a container spec.
//!
//! Mounts, environment variables and groups are merged into the spec; device nodes and hooks are returned
//! separately. `libcontainer` runs the hooks before the program starts. A device that needs a later hook is
//! rejected.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use oci_spec::runtime as oci;
use rustix::fs::{major, minor};

use super::CdiDevices;
use super::file::{CdiHook, CdiMount, ContainerEdits, DeviceNode};
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;
use crate::oci_spec::{HostDevice, SpecError};

/// Mount options that are implied by every bind mount.
const IMPLIED_BIND_OPTIONS: [&str; 4] = ["bind", "rbind", "private", "rprivate"];

/// Default hook timeout in seconds. GPU hooks take less than one.
const HOOK_TIMEOUT: i64 = 60;

/// Mode of a device node if neither the CDI file nor the host provides one.
const DEVICE_MODE: u32 = 0o666;

/// A container spec with its CDI edits applied.
#[derive(Debug)]
pub(crate) struct AppliedCdi {
    pub(crate) spec: ContainerSpec,
    pub(crate) devices: Vec<HostDevice>,
    pub(crate) hooks: Option<oci::Hooks>,
}

impl AppliedCdi {
    /// Applies the spec's CDI devices, looking them up in `directories`.
    pub(crate) fn new(spec: &ContainerSpec, directories: &[PathBuf]) -> Result<Self, SpecError> {
        let mut applied = Self {
            spec: spec.clone(),
            devices: Vec::new(),
            hooks: None,
        };
        if spec.cdi_devices.is_empty() {
            return Ok(applied);
        }
        let registry = CdiDevices::read(directories);
        let mut hooks = Vec::new();
        for edits in registry.edits(&spec.cdi_devices)? {
            applied.add(edits)?;
            for hook in &edits.hooks {
                if !hooks.contains(&hook) {
                    hooks.push(hook);
                }
            }
        }
        applied.hooks = convert_hooks(&hooks)?;
        Ok(applied)
    }

    fn add(&mut self, edits: &ContainerEdits) -> Result<(), SpecError> {
        if let Some(name) = edits.others.keys().next() {
            return Err(spec_error(format!("containerEdits.{name} is not supported")));
        }
        for variable in &edits.env {
            let Some((name, value)) = variable.split_once('=') else {
                return Err(spec_error(format!(
                    "expected a variable NAME=VALUE, found {variable:?}"
                )));
            };
            self.spec.env.push((name.to_owned(), value.to_owned()));
        }
        let groups = edits.additional_gids.iter().map(ToString::to_string);
        self.spec.groups.extend(groups);
        for node in &edits.device_nodes {
            let device = convert_device(node)?;
            self.devices.retain(|other| other.path != device.path);
            self.devices.push(device);
        }
        for cdi_mount in &edits.mounts {
            let mount = convert_mount(cdi_mount)?;
            self.spec.mounts.retain(|other| other.target != mount.target);
            self.spec.mounts.push(mount);
        }
        Ok(())
    }
}

fn spec_error(message: impl Into<String>) -> SpecError {
    SpecError::new("cdi_devices", message)
}

fn convert_mount(cdi_mount: &CdiMount) -> Result<Mount, SpecError> {
    let options = cdi_mount.options.iter();
    let options = options.filter(|option| !IMPLIED_BIND_OPTIONS.contains(&option.as_str()));
    let (kind, source) = match cdi_mount.kind.as_deref() {
        None | Some("" | "none" | "bind") => (MountKind::Bind, cdi_mount.host_path.clone()),
        Some("tmpfs") => (MountKind::Tmpfs, String::new()),
        Some(other) => return Err(spec_error(format!("a mount of type {other:?} is not supported"))),
    };
    Ok(Mount {
        kind,
        source,
        target: cdi_mount.container_path.clone().into(),
        read_only: cdi_mount.options.iter().any(|option| option == "ro"),
        options: options.cloned().collect(),
    })
}

fn convert_device(node: &DeviceNode) -> Result<HostDevice, SpecError> {
    let host_path = Path::new(node.host_path.as_deref().unwrap_or(&node.path));
    let host_metadata = fs::metadata(host_path);
    let is_device = |metadata: &fs::Metadata| {
        let kind = metadata.file_type();
        kind.is_block_device() || kind.is_char_device()
    };
    let host_metadata = match host_metadata {
        Ok(metadata) if is_device(&metadata) => Some(metadata),
        // A fully specified device does not have to exist on the host.
        _ if node.kind.is_some() && node.major.is_some() => None,
        Ok(_) => return Err(spec_error(format!("{} is not a device", host_path.display()))),
        Err(error) => {
            return Err(spec_error(format!(
                "{}: {error}; load its driver, or regenerate the CDI file",
                host_path.display()
            )));
        }
    };
    let is_block = match node.kind.as_deref() {
        None | Some("") => host_metadata
            .as_ref()
            .is_some_and(|host_metadata| host_metadata.file_type().is_block_device()),
        Some("b") => true,
        Some("c" | "u") => false,
        Some(other) => return Err(spec_error(format!("a device of type {other:?} is not supported"))),
    };
    let on_host = |part: fn(&fs::Metadata) -> u32| host_metadata.as_ref().map(part);
    let access = node.permissions.as_deref().filter(|access| !access.is_empty());
    Ok(HostDevice {
        host_path: host_path.to_owned(),
        path: node.path.clone().into(),
        is_block,
        major: node
            .major
            .or_else(|| on_host(|host_metadata| major(host_metadata.rdev())))
            .unwrap_or(0),
        minor: node
            .minor
            .or_else(|| on_host(|host_metadata| minor(host_metadata.rdev())))
            .unwrap_or(0),
        mode: node
            .file_mode
            .or_else(|| on_host(MetadataExt::mode))
            .map_or(DEVICE_MODE, |mode| mode & 0o7777),
        uid: node.uid.or_else(|| on_host(MetadataExt::uid)).unwrap_or(0),
        gid: node.gid.or_else(|| on_host(MetadataExt::gid)).unwrap_or(0),
        access: access.unwrap_or("rwm").to_owned(),
    })
}

/// Converts the hooks that run before `pivot_root`. Later hooks are rejected: the program starts immediately,
/// and `libcontainer` is no longer running when it exits.
fn convert_hooks(cdi_hooks: &[&CdiHook]) -> Result<Option<oci::Hooks>, SpecError> {
    if cdi_hooks.is_empty() {
        return Ok(None);
    }
    let mut runtime = Vec::new();
    let mut container = Vec::new();
    for hook in cdi_hooks {
        let stage = match hook.hook_name.as_str() {
            "prestart" | "createRuntime" => &mut runtime,
            "createContainer" => &mut container,
            other => {
                return Err(spec_error(format!(
                    "the device needs a hook {other:?}, which is not supported; prestart, createRuntime and \
                     createContainer are"
                )));
            }
        };
        if !hook.path.starts_with('/') {
            return Err(spec_error(format!(
                "expected the absolute path of a hook, found {:?}",
                hook.path
            )));
        }
        let mut built = oci::Hook::default();
        built
            .set_path(hook.path.clone().into())
            .set_args(Some(hook.args.clone()).filter(|args| !args.is_empty()))
            .set_env(Some(hook.env.clone()))
            .set_timeout(Some(
                hook.timeout
                    .filter(|seconds| *seconds > 0)
                    .unwrap_or(HOOK_TIMEOUT),
            ));
        stage.push(built);
    }
    let mut hooks = oci::Hooks::default();
    hooks
        .set_create_runtime(Some(runtime))
        .set_create_container(Some(container));
    Ok(Some(hooks))
}
