//! A table of `ContainerSpec`'s fields, with the Compose key by which `differences` reports a change of each.
//!
//! A field without a row causes a compile error.

use crate::model::{CdiDevices, ContainerSpec, DnsSpec};

/// The row of a field for which `differences::between_specs` has its own wording.
const DESCRIBED: [&str; 0] = [];

/// Collects the rows of the fields that differ between two values of a struct. Every field needs a row.
macro_rules! changed_fields {
    ($type:ident, $old:ident, $new:ident, { $($field:ident => $row:expr,)+ }) => {{
        // Fails to compile if a field has no row. It is a struct literal rather than a pattern, because the
        // compiler's error then names the missing field.
        let _exhaustive = |value: $type| $type { $($field: value.$field),+ };
        let mut changed = Vec::new();
        $(if $old.$field != $new.$field {
            changed.extend($row);
        })+
        changed
    }};
}

/// Returns the Compose keys of the fields that differ. Fields with the same key must be in adjacent rows.
pub(crate) fn changed_keys(old: &ContainerSpec, new: &ContainerSpec) -> Vec<&'static str> {
    let mut keys = changed_fields!(ContainerSpec, old, new, {
        image => DESCRIBED,
        image_digest => DESCRIBED,
        command => DESCRIBED,
        args => DESCRIBED,
        env => DESCRIBED,
        health => DESCRIBED,
        limits => DESCRIBED,
        network => DESCRIBED,
        network_service => DESCRIBED,
        payloads => DESCRIBED,
        mounts => DESCRIBED,
        extra_hosts => ["extra_hosts"],
        dns => changed_dns(&old.dns, &new.dns),
        hostname => ["hostname"],
        domainname => ["domainname"],
        workdir => ["working_dir"],
        user => ["user"],
        groups => ["group_add"],
        labels => ["container labels"],
        lifecycle => [if old.lifecycle.ephemeral == new.lifecycle.ephemeral { "container labels" } else { "ephemeral" }],
        ulimits => ["ulimits"],
        sysctls => ["sysctls"],
        cap_add => ["cap_add"],
        cap_drop => ["cap_drop"],
        read_only => ["read_only"],
        init => ["init"],
        tty => ["tty"],
        stdin_open => ["stdin_open"],
        no_new_privileges => ["security_opt"],
        seccomp_unconfined => ["security_opt"],
        seccomp_profile => ["security_opt"],
        system_paths_unconfined => ["security_opt"],
        apparmor => ["security_opt"],
        stop_signal => ["stop_signal"],
        stop_grace => ["stop_grace_period"],
        oom_score_adj => ["oom_score_adj"],
        shm_size => ["shm_size"],
        privileged => ["privileged"],
        devices => ["devices"],
        cdi => changed_cdi(&old.cdi, &new.cdi),
        device_rules => ["device_cgroup_rules"],
        host_pid => ["pid"],
        pid_service => ["pid"],
        ipc => ["ipc"],
        ipc_service => ["ipc"],
        post_start => ["post_start"],
        pre_stop => ["pre_stop"],
        cpuset => ["cpuset"],
        cpu_shares => ["cpu_shares"],
        memory_swap => ["memswap_limit"],
        memory_swappiness => ["mem_swappiness"],
        oom_kill_disable => ["oom_kill_disable"],
        annotations => ["annotations"],
        log => ["logging"],
        block_io => ["blkio_config"],
        mac_address => ["mac_address"],
        cgroup => ["cgroup settings"],
        sandbox => ["namespaces and system paths"],
        unset_env => ["unset variables"],
        console_size => ["console size"],
        literal => ["templates"],
        probe => ["health"],
        user_namespace => ["userns_mode"],
    });
    keys.dedup();
    keys
}

fn changed_dns(old: &DnsSpec, new: &DnsSpec) -> Vec<&'static str> {
    changed_fields!(DnsSpec, old, new, {
        servers => ["dns"],
        search => ["dns_search"],
        options => ["dns_opt"],
    })
}

fn changed_cdi(old: &CdiDevices, new: &CdiDevices) -> Vec<&'static str> {
    changed_fields!(CdiDevices, old, new, {
        names => ["devices"],
        gpus => ["gpus"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(change: impl FnOnce(&mut ContainerSpec)) -> ContainerSpec {
        let mut spec = ContainerSpec::default();
        change(&mut spec);
        spec
    }

    #[test]
    fn a_shared_key_is_reported_once() {
        let new = spec(|spec| {
            spec.image = "nginx".to_owned();
            spec.dns.search.push("example.org".to_owned());
            spec.no_new_privileges = true;
            spec.apparmor = Some("unconfined".to_owned());
            spec.cdi.names.push("example.org/fpga=0".to_owned());
        });
        let keys = changed_keys(&ContainerSpec::default(), &new);
        assert_eq!(keys, ["dns_search", "security_opt", "devices"]);
    }
}
