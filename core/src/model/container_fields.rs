//! A table of `ContainerSpec`'s fields, with each one's Compose key and the Raft entry format version that
//! added it.
//!
//! `differences` reports changed fields by their keys. The format check and the scheduler use the versions,
//! which are listed at `ENTRY_VERSION`. A field without a row causes a compile error.

use crate::{
    model::{
        BindRecursive, CdiDevices, ContainerSpec, DnsSpec, IpcMode, Mount, MountSource, Propagation,
        VolumeDriver,
    },
    store::{OLDEST_VERSION, format},
};

/// Returns the Compose keys of the fields that differ. Fields for which the `differences` module has its own
/// wording are omitted.
pub(crate) fn changed_keys(old: &ContainerSpec, new: &ContainerSpec) -> Vec<&'static str> {
    let mut keys: Vec<_> = changed(old, new).iter().filter_map(|field| field.key).collect();
    keys.dedup();
    keys
}

/// Returns the oldest Raft entry format version that can store the whole spec.
pub(crate) fn required_format(spec: &ContainerSpec) -> u32 {
    let used = changed(&ContainerSpec::default(), spec);
    used.iter()
        .map(|field| field.since)
        .fold(OLDEST_VERSION, u32::max)
}

struct Field {
    key: Option<&'static str>,
    /// The Raft entry format version that added the field.
    since: u32,
}

/// Returns the row of a field that is reported by its Compose key. Fields with the same key must be in
/// adjacent rows.
fn keyed(key: &'static str, since: u32) -> [Field; 1] {
    [Field {
        key: Some(key),
        since,
    }]
}

/// Returns the row of a field for which `differences::between_specs` has its own wording.
fn described(since: u32) -> [Field; 1] {
    [Field { key: None, since }]
}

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

fn changed(old: &ContainerSpec, new: &ContainerSpec) -> Vec<Field> {
    changed_fields!(ContainerSpec, old, new, {
        image => described(2),
        image_digest => described(2),
        command => described(2),
        args => described(2),
        env => described(2),
        health => described(2),
        limits => described(2),
        network => described(2),
        network_service => described(5),
        payloads => described(if new.payloads.iter().any(|used| used.variable().is_some()) { format::PAYLOAD_VARIABLES } else { 4 }),
        mounts => described(new.mounts.iter().map(mount_format).fold(OLDEST_VERSION, u32::max)),
        extra_hosts => keyed("extra_hosts", 2),
        dns => changed_dns(&old.dns, &new.dns),
        hostname => keyed("hostname", 2),
        domainname => keyed("domainname", 6),
        workdir => keyed("working_dir", 2),
        user => keyed("user", 2),
        groups => keyed("group_add", 2),
        labels => keyed("container labels", 2),
        ulimits => keyed("ulimits", 2),
        sysctls => keyed("sysctls", 2),
        cap_add => keyed("cap_add", 2),
        cap_drop => keyed("cap_drop", 2),
        read_only => keyed("read_only", 2),
        init => keyed("init", 2),
        tty => keyed("tty", 2),
        stdin_open => keyed("stdin_open", 2),
        no_new_privileges => keyed("security_opt", 2),
        seccomp_unconfined => keyed("security_opt", 4),
        seccomp_profile => keyed("security_opt", 11),
        system_paths_unconfined => keyed("security_opt", 10),
        apparmor => keyed("security_opt", 5),
        stop_signal => keyed("stop_signal", 2),
        stop_grace => keyed("stop_grace_period", 2),
        oom_score_adj => keyed("oom_score_adj", 2),
        shm_size => keyed("shm_size", 2),
        privileged => keyed("privileged", 4),
        devices => keyed("devices", 4),
        cdi => changed_cdi(&old.cdi, &new.cdi),
        device_rules => keyed("device_cgroup_rules", 4),
        host_pid => keyed("pid", 4),
        pid_service => keyed("pid", 7),
        ipc => keyed("ipc", if new.ipc == IpcMode::None { 13 } else { 4 }),
        ipc_service => keyed("ipc", 7),
        post_start => keyed("post_start", 6),
        pre_stop => keyed("pre_stop", 6),
        cpuset => keyed("cpuset", 4),
        cpu_shares => keyed("cpu_shares", 4),
        memory_swap => keyed("memswap_limit", 6),
        memory_swappiness => keyed("mem_swappiness", 6),
        oom_kill_disable => keyed("oom_kill_disable", 6),
        annotations => keyed("annotations", 6),
        log => keyed("logging", 6),
        block_io => keyed("blkio_config", 7),
        mac_address => keyed("mac_address", 7),
        cgroup => keyed("cgroup settings", 13),
        sandbox => keyed("namespaces and system paths", 13),
        unset_env => keyed("unset variables", 13),
        console_size => keyed("console size", 13),
        literal => keyed("templates", 13),
        probe => keyed("health", 15),
        user_namespace => keyed("userns_mode", format::ISOLATION),
    })
}

fn changed_dns(old: &DnsSpec, new: &DnsSpec) -> Vec<Field> {
    changed_fields!(DnsSpec, old, new, {
        servers => keyed("dns", 2),
        search => keyed("dns_search", 2),
        options => keyed("dns_opt", 2),
    })
}

fn changed_cdi(old: &CdiDevices, new: &CdiDevices) -> Vec<Field> {
    changed_fields!(CdiDevices, old, new, {
        names => keyed("devices", 5),
        gpus => keyed("gpus", 5),
    })
}

fn mount_format(mount: &Mount) -> u32 {
    let Mount {
        source,
        target: _,
        read_only: _,
    } = mount;
    match source {
        MountSource::Bind {
            path: _,
            create: _,
            propagation,
            recursive,
        } => {
            if *recursive != BindRecursive::default() {
                11
            } else if *propagation != Propagation::default() {
                4
            } else {
                OLDEST_VERSION
            }
        }
        MountSource::Volume {
            name: _,
            no_copy: _,
            subpath,
            driver,
            labels,
        } => {
            let has_options = subpath.is_some() || *driver != VolumeDriver::default() || !labels.is_empty();
            if has_options { 4 } else { OLDEST_VERSION }
        }
        MountSource::Tmpfs { size: _, mode: _ } => OLDEST_VERSION,
        MountSource::Image {
            image: _,
            digest: _,
            subpath: _,
        } => 7,
    }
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

    #[test]
    fn the_newest_field_in_use_decides_the_format() {
        assert_eq!(required_format(&spec(|spec| spec.tty = true)), OLDEST_VERSION);
        assert_eq!(required_format(&spec(|spec| spec.privileged = true)), 4);
        let both = spec(|spec| {
            spec.system_paths_unconfined = true;
            spec.memory_swappiness = Some(0);
        });
        assert_eq!(required_format(&both), 10);
    }
}
