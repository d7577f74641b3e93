//! Host privileges that a cluster can forbid (`shoal cluster update --allow-privileged=false`).
//!
//! Checked on every planned request. Existing services keep running and are restarted. Only a new revision
//! with such a privilege, or scaling up a service that has one, is rejected.

use crate::{
    model::{BackupHooks, ContainerSpec, Hook, IpcMode, Mode, Service},
    request::rejection::{Rejection, RejectionCode},
    store::{Change, Object, StoreView},
};

/// Docker's default capabilities.
const DEFAULT_CAPABILITIES: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Rejects services and backup hooks that request a host privilege, if the cluster forbids them.
pub(super) fn check(view: &StoreView, changes: &[Change]) -> Result<(), Rejection> {
    if view.cluster().is_none_or(|cluster| cluster.spec.allow_privileged) {
        return Ok(());
    }
    for change in changes {
        if let Some(owner) = owner_of_new_privileged_hook(view, change) {
            return Err(forbidden_error(&owner, "privileged backup hooks"));
        }
        let Change::Put(Object::Service(service)) = change else {
            continue;
        };
        let stored = view.service(&service.id);
        if stored.is_some_and(|stored| adds_nothing(stored, service)) {
            continue;
        }
        if let Some((field, description)) = first_privilege(&service.spec.task.container) {
            let owner = format!("service {:?}", service.spec.name);
            return Err(forbidden_error(&owner, &description).with_field(format!("task.container.{field}")));
        }
    }
    Ok(())
}

/// Returns the stack or volume whose backup hooks change and include a privileged one.
fn owner_of_new_privileged_hook(view: &StoreView, change: &Change) -> Option<String> {
    let is_new = |hooks: &BackupHooks, old: Option<&BackupHooks>| hooks.is_privileged() && old != Some(hooks);
    if let Change::Put(Object::ClusterVolume(volume)) = change {
        let old = view.cluster_volume(&volume.name).map(|it| &it.hooks);
        return is_new(&volume.hooks, old).then(|| format!("volume {:?}", volume.name));
    }
    let Change::Put(Object::Stack(stack)) = change else {
        return None;
    };
    let old = |service: &str| view.stack(&stack.id)?.spec.backups.hooks.get(service);
    let mut hooks = stack.spec.backups.hooks.iter();
    hooks
        .any(|(service, it)| is_new(it, old(service)))
        .then(|| format!("stack {:?}", stack.spec.name))
}

/// Returns whether the change adds neither a revision nor replicas.
fn adds_nothing(old: &Service, new: &Service) -> bool {
    let replicas = |service: &Service| match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        Mode::ReplicatedJob { completions, .. } => completions,
        Mode::Global | Mode::GlobalJob => 0,
    };
    old.revision == new.revision && replicas(new) <= replicas(old)
}

/// Returns the field and description of the first host privilege that a container requests.
pub(crate) fn first_privilege(spec: &ContainerSpec) -> Option<(&'static str, String)> {
    let is_default = |name: &&String| {
        let name = name.to_ascii_uppercase();
        DEFAULT_CAPABILITIES.contains(&name.strip_prefix("CAP_").unwrap_or(&name))
    };
    let capability = spec.cap_add.iter().find(|name| !is_default(name));
    if let Some(name) = capability {
        return Some(("cap_add", format!("the capability {name}")));
    }
    let any_privileged = |hooks: &[Hook]| hooks.iter().any(|hook| hook.privileged);
    let unconfined = spec.apparmor.as_deref() == Some("unconfined");
    let found = [
        (spec.privileged, "privileged", "privileged containers"),
        (!spec.devices.is_empty(), "devices", "devices of the host"),
        (
            !spec.device_rules.is_empty(),
            "device_rules",
            "devices of the host",
        ),
        (spec.host_pid, "host_pid", "the host's PID namespace"),
        (spec.ipc == IpcMode::Host, "ipc", "the host's IPC namespace"),
        (
            spec.seccomp_unconfined,
            "seccomp_unconfined",
            "seccomp=unconfined",
        ),
        // A profile can allow every system call.
        (
            spec.seccomp_profile.is_some(),
            "seccomp_profile",
            "custom seccomp profiles",
        ),
        (
            spec.system_paths_unconfined,
            "system_paths_unconfined",
            "systempaths=unconfined",
        ),
        (
            spec.sandbox.masked_paths.is_some() || spec.sandbox.read_only_paths.is_some(),
            "sandbox",
            "custom masked or read-only paths",
        ),
        (unconfined, "apparmor", "apparmor=unconfined"),
        (any_privileged(&spec.post_start), "post_start", "privileged hooks"),
        (any_privileged(&spec.pre_stop), "pre_stop", "privileged hooks"),
    ];
    let (_, field, description) = found.into_iter().find(|(requested, ..)| *requested)?;
    Some((field, description.to_owned()))
}

fn forbidden_error(owner: &str, description: &str) -> Rejection {
    let message =
        format!("{owner}: the cluster forbids {description} (its setting allow-privileged is false)");
    Rejection::new(RejectionCode::Invalid, message).with_hint(
        "remove it, or have an administrator allow it: `shoal cluster update \
             --allow-privileged`",
    )
}
