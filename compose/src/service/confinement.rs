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
use shoal_core::syntax::CommentStyle;
use shoal_core::{
    devices::is_device_name,
    model::{ContainerSpec, Device, IpcMode},
    seccomp::Seccomp,
};

const ALL_PERMISSIONS: &str = "rwm";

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
                let name = match &item.node.value {
                    Value::Scalar(scalar) if is_device_name(&scalar.text) => Some(scalar.text.clone()),
                    Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => None,
                };
                match name {
                    Some(name) => container.cdi.names.push(name),
                    None => container.devices.extend(device(reader, &item)),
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
        "userns_mode" => {
            // User namespaces are not used, so every container is in the host's.
            uses_host_namespace(reader, field, "users", &["private"]);
        }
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

/// Reads `HOST[:CONTAINER][:PERMISSIONS]` or the long syntax.
fn device(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<Device> {
    let (host_path, path, permissions) = if field.is_mapping() {
        let (mut source, mut target, mut permissions) = (None, None, None);
        for (key, inner) in reader.entries(field, keys::DEVICE) {
            match key {
                "source" => source = reader.text(&inner),
                "target" => target = reader.text(&inner),
                _ => permissions = reader.text(&inner),
            }
        }
        (source.unwrap_or_default(), target, permissions)
    } else {
        let text = reader.text(field)?;
        let parts: Vec<&str> = text.split(':').collect();
        let some = |text: &str| Some(text.to_owned());
        match parts.as_slice() {
            [host] => (text.clone(), some(host), None),
            [host, permissions] if are_permissions(permissions) => {
                ((*host).to_owned(), None, some(permissions))
            }
            [host, path] => ((*host).to_owned(), some(path), None),
            [host, path, permissions] => ((*host).to_owned(), some(path), some(permissions)),
            _ => (String::new(), None, None),
        }
    };
    let path = path.unwrap_or_else(|| host_path.clone());
    let permissions = permissions.unwrap_or_else(|| ALL_PERMISSIONS.to_owned());
    if !host_path.starts_with('/') || !path.starts_with('/') || !are_permissions(&permissions) {
        reader.error(
            field,
            "expected a device such as /dev/ttyUSB0, /dev/ttyUSB0:/dev/modem, /dev/sda:/dev/xvda:r or \
             vendor.com/class=name",
        );
        return None;
    }
    Some(Device {
        host_path,
        path,
        permissions,
    })
}

fn are_permissions(text: &str) -> bool {
    (1..=3).contains(&text.len()) && text.chars().all(|c| ALL_PERMISSIONS.contains(c))
}

fn security_option(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    field: &Field<'_>,
    scope: &mut Scope<'_>,
) {
    let Some(text) = reader.text(field) else { return };
    let (name, value) = text.split_once(['=', ':']).unwrap_or((&text, ""));
    match (name, value) {
        ("no-new-privileges", "" | "true" | "True" | "1") => container.no_new_privileges = true,
        ("no-new-privileges", "false" | "False" | "0") => {}
        ("seccomp", "unconfined") => container.set_seccomp(Seccomp::Unconfined),
        ("seccomp", "builtin") => container.set_seccomp(Seccomp::Builtin),
        ("seccomp", path) if !path.is_empty() => match seccomp_profile(path, scope) {
            Ok(profile) => container.set_seccomp(profile),
            Err(message) => reader.error(field, message),
        },
        ("systempaths", "unconfined") => container.system_paths_unconfined = true,
        // These are the defaults: the default AppArmor profile, and no SELinux label.
        ("apparmor", "docker-default") | ("label", "disable") => {}
        ("apparmor", profile) if !profile.is_empty() => container.apparmor = Some(profile.to_owned()),
        ("label", _) => reader.warn(field, "ignored: SELinux labels are not implemented yet"),
        _ => reader.error(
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
