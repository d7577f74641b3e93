//! Powers over the host that a cluster may forbid to containers (`shoal cluster update --allow-privileged=false`).
//!
//! Called on every planned request. What is stored already is left alone: its tasks go on and are restarted, and only a
//! write that asks for such a power anew, or for more tasks with it, is refused.

use crate::{
    model::{ContainerSpec, Hook, IpcMode, Mode, Service},
    refusal::{Refusal, RefusalCode},
    store::{Change, Object, StoreView},
};

/// The capabilities of a container that asks for none, which are Docker's.
const USUAL_CAPABILITIES: [&str; 14] = [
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

/// Refuses services that ask for a power where the cluster forbids them.
pub(super) fn check(view: &StoreView, changes: &[Change]) -> Result<(), Refusal> {
    if view.cluster().is_none_or(|cluster| cluster.spec.allow_privileged) {
        return Ok(());
    }
    for change in changes {
        let Change::Put(Object::Service(service)) = change else {
            continue;
        };
        let stored = view.service(&service.id);
        if stored.is_some_and(|stored| adds_nothing(stored, service)) {
            continue;
        }
        if let Some((field, what)) = power(&service.spec.task.container) {
            return Err(refusal(&service.spec.name, field, &what));
        }
    }
    Ok(())
}

/// Are there no other tasks than there were?
fn adds_nothing(old: &Service, new: &Service) -> bool {
    let replicas = |service: &Service| match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        Mode::ReplicatedJob { completions, .. } => completions,
        Mode::Global | Mode::GlobalJob => 0,
    };
    old.revision == new.revision && replicas(new) <= replicas(old)
}

/// The first power that a container asks for: its field, and the words for it.
fn power(spec: &ContainerSpec) -> Option<(&'static str, String)> {
    let is_usual = |name: &&String| {
        let name = name.to_ascii_uppercase();
        USUAL_CAPABILITIES.contains(&name.strip_prefix("CAP_").unwrap_or(&name))
    };
    let capability = spec.cap_add.iter().find(|name| !is_usual(name));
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
        (unconfined, "apparmor", "apparmor=unconfined"),
        (any_privileged(&spec.post_start), "post_start", "privileged hooks"),
        (any_privileged(&spec.pre_stop), "pre_stop", "privileged hooks"),
    ];
    let (_, field, what) = found.into_iter().find(|(asked, ..)| *asked)?;
    Some((field, what.to_owned()))
}

fn refusal(service: &str, field: &str, what: &str) -> Refusal {
    let message =
        format!("service {service:?}: the cluster forbids {what} (its setting allow-privileged is false)");
    Refusal::new(RefusalCode::Invalid, message)
        .with_field(format!("task.container.{field}"))
        .with_hint(
            "take it out of the service; or an administrator allows such containers: `shoal cluster update \
             --allow-privileged`",
        )
}
