//! What a container shares with its host: devices, namespaces, privileges, filters.
//!
//! A word that asks for what every container has is taken without a message; one that would leave the container less
//! confined than the file says is an error.

use super::{Scope, devices, mounts, network};
use crate::{
    keys,
    load::{read_text, unreadable},
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::written::Comments;
use shoal_core::{
    devices::is_device_name,
    model::{ContainerSpec, Device, IpcMode},
    seccomp::Seccomp,
};

const EVERYTHING: &str = "rwm";

/// Takes the keys of this file; says whether `key` was one of them.
pub(super) fn take(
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
            let asked = devices::gpus(reader, field);
            container.cdi.extend(asked);
        }
        "device_cgroup_rules" => container.device_rules = reader.texts(field),
        "pid" if names_other(field) => container.pid_service = network::shared(reader, field, scope),
        "pid" => container.host_pid = shared(reader, field, "processes", &["private"]),
        "ipc" if names_other(field) => container.ipc_service = network::shared(reader, field, scope),
        "ipc" => {
            if shared(reader, field, "memory", &["private", "shareable"]) {
                container.ipc = IpcMode::Host;
            }
        }
        "userns_mode" => {
            // Without user namespaces every container is in the host's.
            shared(reader, field, "users", &["private"]);
        }
        "uts" => {
            if shared(reader, field, "host name", &["private"]) && container.hostname.is_none() {
                container.hostname = Some("{{.Node.Hostname}}".to_owned());
            }
        }
        "cgroup" | "cgroupns_mode" => {
            if shared(reader, field, "control groups", &["private"]) {
                reader.warn(
                    field,
                    "not carried out: a container always has a cgroup namespace of its own",
                );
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

/// `service:NAME` or `container:NAME`.
fn names_other(field: &Field<'_>) -> bool {
    match &field.node.value {
        Value::Scalar(scalar) => scalar.text.starts_with("service:") || scalar.text.starts_with("container:"),
        Value::Sequence(_) | Value::Mapping(_) => false,
    }
}

/// Whether the container has the host's; `own` are the words for its own.
fn shared(reader: &mut Reader<'_>, field: &Field<'_>, what: &str, own: &[&str]) -> bool {
    let text = reader.text(field).unwrap_or_default();
    if text == "host" {
        return true;
    }
    if names_other(field) {
        let message = format!("not supported: another container's {what} cannot be shared, only the host's");
        reader.error(field, message);
    } else if !text.is_empty() && !own.contains(&text.as_str()) {
        reader.error(
            field,
            format!("expected host or {}, found {text:?}", own.join(" or ")),
        );
    }
    false
}

/// `HOST[:CONTAINER][:PERMISSIONS]`, or the long form.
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
        let own = |text: &str| Some(text.to_owned());
        match parts.as_slice() {
            [host] => (text.clone(), own(host), None),
            [host, permissions] if are_permissions(permissions) => {
                ((*host).to_owned(), None, own(permissions))
            }
            [host, path] => ((*host).to_owned(), own(path), None),
            [host, path, permissions] => ((*host).to_owned(), own(path), own(permissions)),
            _ => (String::new(), None, None),
        }
    };
    let path = path.unwrap_or_else(|| host_path.clone());
    let permissions = permissions.unwrap_or_else(|| EVERYTHING.to_owned());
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
    (1..=3).contains(&text.len()) && text.chars().all(|c| EVERYTHING.contains(c))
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
        // What every container has: the default AppArmor profile, and no label of SELinux.
        ("apparmor", "docker-default") | ("label", "disable") => {}
        ("apparmor", profile) if !profile.is_empty() => container.apparmor = Some(profile.to_owned()),
        ("label", _) => reader.warn(field, "not carried out: SELinux labels are not built yet"),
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
    let json = read_text(scope.files, &path, Comments::WholeLines)
        .map_err(|error| unreadable("seccomp profile", &path, &error))?;
    Seccomp::from_json(&json).map_err(|error| format!("{path}: {error}"))
}
