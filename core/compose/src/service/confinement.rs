//! Reads the keys that reduce a container's isolation: devices, namespaces, privileges and security options.
//!
//! A value that requests the default is accepted silently. An unsupported value that would leave the
//! container less confined than specified is an error.

use super::{Scope, devices, mounts, network};
use crate::{
    keys,
    load::{file_error_message, read_text},
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{
    ContainerSpec, Device, IpcMode, UserNamespace,
    seccomp::Seccomp,
    syntax::{CommentStyle, DeviceRef, SecurityOpt, parse_device, parse_security_opt},
};

/// Reads `key` if this module handles it, and returns whether it does.
pub(super) fn read_key(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    key: &str,
    (field, scope): (&Field<'_>, &mut Scope<'_>),
) -> bool {
    match key {
        "privileged" => container.privileged = reader.boolean(field).unwrap_or_default(),
        "devices" => {
            for item in reader.list(field) {
                match device(reader, &item) {
                    Some(DeviceRef::Host(device)) => container.devices.push(device),
                    Some(DeviceRef::Cdi(name)) => container.cdi.names.push(name),
                    None => {}
                }
            }
        }
        "gpus" => {
            let requested = devices::gpus(reader, field);
            container.cdi.extend(requested);
        }
        "device_cgroup_rules" => container.device_rules = reader.texts(field),
        "pid" if refers_to_container(field) => {
            container.pid_service = network::shared_service(reader, field, scope);
        }
        "pid" => container.host_pid = uses_host_namespace(reader, field, "processes", &["private"]),
        "ipc" if refers_to_container(field) => {
            container.ipc_service = network::shared_service(reader, field, scope);
        }
        "ipc" => {
            if uses_host_namespace(reader, field, "memory", &["private", "shareable"]) {
                container.ipc = IpcMode::Host;
            }
        }
        "userns_mode" => container.user_namespace = user_namespace(reader, field),
        "uts" => {
            if uses_host_namespace(reader, field, "host name", &["private"]) && container.hostname.is_none() {
                container.hostname = Some("{{.Node.Hostname}}".to_owned());
            }
        }
        "cgroup" | "cgroupns_mode" => {
            if uses_host_namespace(reader, field, "control groups", &["private"]) {
                reader.warn(field, "ignored: a container always has its own cgroup namespace");
            }
        }
        "security_opt" => {
            for option in reader.list(field) {
                security_option(reader, container, &option, scope);
            }
        }
        _ => return false,
    }
    true
}

fn user_namespace(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<UserNamespace> {
    let text = reader.text(field).filter(|text| !text.is_empty())?;
    let mode = UserNamespace::from_name(&text);
    if refers_to_container(field) {
        reader.error(
            field,
            "not supported: another container's users cannot be shared, only the host's",
        );
    } else if mode.is_none() {
        reader.error(field, format!("expected host, private or auto, found {text:?}"));
    }
    mode
}

/// Returns whether the value is `service:NAME` or `container:NAME`.
fn refers_to_container(field: &Field<'_>) -> bool {
    match &field.node.value {
        Value::Scalar(scalar) => scalar.text.starts_with("service:") || scalar.text.starts_with("container:"),
        Value::Sequence(_) | Value::Mapping(_) => false,
    }
}

/// Returns whether the value selects the host's namespace. `private_modes` lists the values that select a
/// private one.
fn uses_host_namespace(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    resource: &str,
    private_modes: &[&str],
) -> bool {
    let text = reader.text(field).unwrap_or_default();
    if text == "host" {
        return true;
    }
    if refers_to_container(field) {
        let message =
            format!("not supported: another container's {resource} cannot be shared, only the host's");
        reader.error(field, message);
    } else if !text.is_empty() && !private_modes.contains(&text.as_str()) {
        reader.error(
            field,
            format!("expected host or {}, found {text:?}", private_modes.join(" or ")),
        );
    }
    false
}

/// Reads a device in the short or the long syntax.
fn device(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<DeviceRef> {
    let device = if field.is_mapping() {
        let mut source = None;
        let mut target = None;
        let mut permissions = None;
        for (key, inner) in reader.entries(field, keys::DEVICE) {
            match key {
                "source" => source = reader.text(&inner),
                "target" => target = reader.text(&inner),
                _ => permissions = reader.text(&inner),
            }
        }
        let device = Device::new(
            &source.unwrap_or_default(),
            target.as_deref(),
            permissions.as_deref(),
        );
        device.is_well_formed().then_some(DeviceRef::Host(device))
    } else {
        parse_device(&reader.text(field)?)
    };
    if device.is_none() {
        reader.error(
            field,
            "expected a device such as /dev/ttyUSB0, /dev/ttyUSB0:/dev/modem, /dev/sda:/dev/xvda:r or \
             vendor.com/class=name",
        );
    }
    device
}

fn security_option(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    field: &Field<'_>,
    scope: &mut Scope<'_>,
) {
    let Some(text) = reader.text(field) else { return };
    match parse_security_opt(&text) {
        Some(SecurityOpt::NoNewPrivileges(on)) => container.no_new_privileges |= on,
        Some(SecurityOpt::Seccomp(choice)) => container.set_seccomp(choice),
        Some(SecurityOpt::SeccompProfile(path)) if !path.is_empty() => match seccomp_profile(path, scope) {
            Ok(profile) => container.set_seccomp(profile),
            Err(message) => reader.error(field, message),
        },
        Some(SecurityOpt::SystemPathsUnconfined) => container.system_paths_unconfined = true,
        // These are the defaults: the default AppArmor profile, and no SELinux label.
        Some(SecurityOpt::Apparmor("docker-default") | SecurityOpt::NoLabel) => {}
        Some(SecurityOpt::Apparmor(profile)) => container.apparmor = Some(profile.to_owned()),
        Some(SecurityOpt::Label) => reader.warn(field, "ignored: SELinux labels are not implemented yet"),
        Some(SecurityOpt::SeccompProfile(_)) | None => reader.error(
            field,
            format!(
                "{text:?} is not supported; expected no-new-privileges, seccomp=FILE, seccomp=unconfined, \
                 systempaths=unconfined, apparmor=PROFILE or label=disable"
            ),
        ),
    }
}

fn seccomp_profile(path: &str, scope: &mut Scope<'_>) -> Result<Seccomp, String> {
    let path = mounts::absolute(path, scope);
    let json = read_text(scope.files, &path, CommentStyle::WholeLines)
        .map_err(|error| file_error_message("seccomp profile", &path, &error))?;
    Seccomp::from_json(&json).map_err(|error| format!("{path}: {error}"))
}
