//! Describes the differences between two specs or revisions of a service, using compose file keys.
//!
//! Shown by `stack deploy --plan` and `service history`. Values that may be secret are never included.

use crate::model::{ContainerSpec, Mode, PayloadKind, PayloadUse, Revision, ServiceSpec, StackRevision};
use std::collections::BTreeSet;

/// Reported when the specs are equal but the content of their secrets or configs differs.
pub(crate) const CONTENT: &str = "content of secrets or configs";

/// Reported when only options without a label of their own differ.
pub(crate) const OTHER: &str = "other options";

/// Returns one line for each difference between two revisions of a service.
pub fn between_revisions(old: &Revision, new: &Revision) -> Vec<String> {
    let spec = |revision: &Revision| ServiceSpec {
        task: revision.task.clone(),
        ports: revision.ports.clone(),
        ..ServiceSpec::default()
    };
    let mut lines = between_specs(&spec(old), &spec(new));
    let same_uses = old.task.container.payloads == new.task.container.payloads;
    if same_uses && old.payloads != new.payloads {
        lines.push(CONTENT.to_owned());
    }
    if lines.is_empty() {
        let forced = old.task.force_update != new.task.force_update;
        lines.push(if forced { "forced" } else { OTHER }.to_owned());
    }
    lines
}

/// Returns one line for each service that differs between two revisions of a stack.
pub fn between_stacks(old: &StackRevision, new: &StackRevision) -> Vec<String> {
    let (was, is) = (&old.spec.services, &new.spec.services);
    let mut lines = Vec::new();
    for name in was.keys().chain(is.keys()).collect::<BTreeSet<_>>() {
        let change = match (was.get(name), is.get(name)) {
            (None, _) => "added".to_owned(),
            (_, None) => "removed".to_owned(),
            (Some(was), Some(is)) if was == is => continue,
            (Some(was), Some(is)) => between_specs(was, is).join(", "),
        };
        let change = if change.is_empty() { OTHER } else { &change };
        lines.push(format!("{name} ({change})"));
    }
    if old.payloads != new.payloads {
        lines.push(CONTENT.to_owned());
    }
    if lines.is_empty() {
        lines.push(OTHER.to_owned());
    }
    lines
}

/// Returns one line for each difference between two specs of a service.
pub(crate) fn between_specs(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut lines = Vec::new();
    let mut push_if = |differs: bool, line: String| {
        if differs {
            lines.push(line);
        }
    };
    if let (Some(was), Some(is)) = (old.mode.replicas(), new.mode.replicas()) {
        push_if(was != is, format!("replicas: {was} -> {is}"));
    }
    if let (Mode::ReplicatedJob { concurrent: was, .. }, Mode::ReplicatedJob { concurrent: is, .. }) =
        (old.mode, new.mode)
    {
        push_if(was != is, format!("tasks at a time: {was} -> {is}"));
    }
    let (was, is) = (&old.task.container, &new.task.container);
    push_if(
        was.image != is.image,
        format!("image: {} -> {}", was.image, is.image),
    );
    let moved = was.image == is.image && was.image_digest != is.image_digest;
    push_if(
        moved,
        format!("image: {} now resolves to another digest", is.image),
    );
    for name in was.env.keys().chain(is.env.keys()).collect::<BTreeSet<_>>() {
        // Values may be secret, so show only names.
        push_if(
            was.env.get(name) != is.env.get(name),
            format!("environment: {name}"),
        );
    }
    push_if(
        (&was.command, &was.args) != (&is.command, &is.args),
        "command".to_owned(),
    );
    push_if(was.mounts != is.mounts, "volumes".to_owned());
    push_if(was.health != is.health, "healthcheck".to_owned());
    push_if(old.ports != new.ports, "ports".to_owned());
    push_if(
        (was.network, &was.network_service, &old.task.networks)
            != (is.network, &is.network_service, &new.task.networks),
        "networks".to_owned(),
    );
    push_if(old.endpoint_mode != new.endpoint_mode, "endpoint mode".to_owned());
    push_if(old.labels != new.labels, "labels".to_owned());
    push_if(
        (&old.task.reservations, &old.task.generic_reservations)
            != (&new.task.reservations, &new.task.generic_reservations)
            || was.limits != is.limits,
        "resources".to_owned(),
    );
    push_if(old.task.placement != new.task.placement, "placement".to_owned());
    push_if(old.task.restart != new.task.restart, "restart policy".to_owned());
    push_if(old.update != new.update, "update config".to_owned());
    push_if(old.rollback != new.rollback, "rollback config".to_owned());
    push_if(old.depends_on != new.depends_on, "depends_on".to_owned());
    for (kind, name) in [(PayloadKind::Secret, "secrets"), (PayloadKind::Config, "configs")] {
        let of_kind = |spec: &ContainerSpec| -> Vec<PayloadUse> {
            let uses = spec.payloads.iter().filter(|used| used.kind == kind);
            uses.cloned().collect()
        };
        push_if(of_kind(was) != of_kind(is), name.to_owned());
    }
    lines.extend(changed_options(was, is).map(str::to_owned));
    lines
}

fn security_options(spec: &ContainerSpec) -> (bool, bool, bool, [&Option<String>; 2]) {
    (
        spec.no_new_privileges,
        spec.seccomp_unconfined,
        spec.system_paths_unconfined,
        [&spec.apparmor, &spec.seccomp_profile],
    )
}

/// Returns the compose keys of the simple container options that differ.
fn changed_options(was: &ContainerSpec, is: &ContainerSpec) -> impl Iterator<Item = &'static str> {
    [
        (was.extra_hosts != is.extra_hosts, "extra_hosts"),
        (was.dns.servers != is.dns.servers, "dns"),
        (was.dns.search != is.dns.search, "dns_search"),
        (was.dns.options != is.dns.options, "dns_opt"),
        (was.hostname != is.hostname, "hostname"),
        (was.domainname != is.domainname, "domainname"),
        (was.workdir != is.workdir, "working_dir"),
        (was.user != is.user, "user"),
        (was.groups != is.groups, "group_add"),
        (was.labels != is.labels, "container labels"),
        (was.ulimits != is.ulimits, "ulimits"),
        (was.sysctls != is.sysctls, "sysctls"),
        (was.cap_add != is.cap_add, "cap_add"),
        (was.cap_drop != is.cap_drop, "cap_drop"),
        (was.read_only != is.read_only, "read_only"),
        (was.init != is.init, "init"),
        (was.tty != is.tty, "tty"),
        (was.stdin_open != is.stdin_open, "stdin_open"),
        (security_options(was) != security_options(is), "security_opt"),
        (was.stop_signal != is.stop_signal, "stop_signal"),
        (was.stop_grace != is.stop_grace, "stop_grace_period"),
        (was.oom_score_adj != is.oom_score_adj, "oom_score_adj"),
        (was.shm_size != is.shm_size, "shm_size"),
        (was.privileged != is.privileged, "privileged"),
        (
            (&was.devices, &was.cdi.names) != (&is.devices, &is.cdi.names),
            "devices",
        ),
        (was.cdi.gpus != is.cdi.gpus, "gpus"),
        (was.device_rules != is.device_rules, "device_cgroup_rules"),
        (
            (was.host_pid, &was.pid_service) != (is.host_pid, &is.pid_service),
            "pid",
        ),
        ((was.ipc, &was.ipc_service) != (is.ipc, &is.ipc_service), "ipc"),
        (was.post_start != is.post_start, "post_start"),
        (was.pre_stop != is.pre_stop, "pre_stop"),
        (was.cpuset != is.cpuset, "cpuset"),
        (was.cpu_shares != is.cpu_shares, "cpu_shares"),
        (was.memory_swap != is.memory_swap, "memswap_limit"),
        (was.memory_swappiness != is.memory_swappiness, "mem_swappiness"),
        (was.oom_kill_disable != is.oom_kill_disable, "oom_kill_disable"),
        (was.annotations != is.annotations, "annotations"),
        (was.log != is.log, "logging"),
        (was.block_io != is.block_io, "blkio_config"),
        (was.mac_address != is.mac_address, "mac_address"),
    ]
    .into_iter()
    .filter_map(|(differs, key)| differs.then_some(key))
}
