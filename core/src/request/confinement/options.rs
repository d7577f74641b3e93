//! Decides which options of a container or network an operator may use.
//!
//! The patterns have no `..`, so a new field does not compile until it is classified here.

use super::{Verdict, forbidden};
use crate::{
    data::volumes::owners::has_options,
    model::{
        ContainerSpec, ENABLE_ICC, ENCRYPTED, Labels, MTU_OPTION, MountSource, NetworkMode, NetworkSpec,
        PROJECT_FOLDER_LABEL, PROJECT_SEED_LABEL, STACK_LABEL, Sandbox, ServiceLifecycle,
    },
    request::privileges::first_privilege,
    store::format::labels::{HOOK_OF, KEEPS_FILES, REMOVE_AT_END},
};

/// The options of a tmpfs that cannot turn it into another kind of mount.
const TMPFS_OPTIONS: [&str; 15] = [
    "",
    "exec",
    "gid",
    "mode",
    "noatime",
    "nodev",
    "noexec",
    "nosuid",
    "nr_inodes",
    "relatime",
    "ro",
    "rw",
    "size",
    "suid",
    "uid",
];

pub(super) fn check_container(container: &ContainerSpec, stack: &str) -> Verdict {
    let ContainerSpec {
        labels,
        lifecycle,
        mounts,
        network,
        ulimits,
        oom_score_adj,
        oom_kill_disable,
        cdi,
        apparmor,
        annotations,
        sandbox,
        // Checked by `first_privilege`.
        cap_add: _,
        privileged: _,
        devices: _,
        device_rules: _,
        host_pid: _,
        ipc: _,
        seccomp_unconfined: _,
        seccomp_profile: _,
        system_paths_unconfined: _,
        post_start: _,
        pre_stop: _,
        // Checked by `references`.
        image: _,
        image_digest: _,
        payloads: _,
        network_service: _,
        pid_service: _,
        ipc_service: _,
        dns: _,
        user_namespace: _,
        // The runtime accepts only namespaced ones.
        sysctls: _,
        // The rest affect only the container, or its share of the node.
        cgroup: _,
        unset_env: _,
        console_size: _,
        literal: _,
        probe: _,
        command: _,
        args: _,
        env: _,
        workdir: _,
        user: _,
        groups: _,
        hostname: _,
        limits: _,
        cap_drop: _,
        read_only: _,
        init: _,
        tty: _,
        stdin_open: _,
        no_new_privileges: _,
        stop_signal: _,
        stop_grace: _,
        health: _,
        extra_hosts: _,
        shm_size: _,
        cpuset: _,
        cpu_shares: _,
        memory_swap: _,
        memory_swappiness: _,
        domainname: _,
        log: _,
        block_io: _,
        mac_address: _,
    } = container;
    let Sandbox {
        host_uts,
        private_cgroup_namespace,
        // Checked by `first_privilege`.
        masked_paths: _,
        read_only_paths: _,
    } = sandbox;
    if let Some((_, privilege)) = first_privilege(container) {
        return reject(&privilege);
    }
    reject_any([
        (*network == NetworkMode::Host, "the host's network"),
        (*host_uts, "the host's UTS namespace"),
        (
            *private_cgroup_namespace == Some(false),
            "the host's cgroup namespace",
        ),
        (*oom_score_adj < 0, "a negative oom_score_adj"),
        (*oom_kill_disable, "oom_kill_disable"),
        (!cdi.is_empty(), "GPUs and other devices of the host"),
        (apparmor.is_some(), "other AppArmor profiles"),
        (!annotations.is_empty(), "OCI annotations"),
        (
            ulimits.contains_key("rtprio") || ulimits.contains_key("nice"),
            "the ulimits rtprio and nice",
        ),
    ])?;
    check_labels(labels, stack)?;
    if lifecycle.kept_files.is_some() {
        return reject(&format!("the label {KEEPS_FILES}"));
    }
    mounts
        .iter()
        .try_for_each(|mount| check_mount(&mount.source, stack))
}

pub(super) fn check_network(spec: &NetworkSpec, stack: &str) -> Verdict {
    let NetworkSpec {
        labels,
        driver,
        subnets,
        ip_ranges,
        gateways,
        aux_addresses,
        options,
        node_options,
        config_only,
        config_from,
        ingress,
        node,
        host_gateways,
        name: _,
        internal: _,
        attachable: _,
        ipv6: _,
        ipv6_names: _,
        without_ipv4: _,
        created_with: _,
    } = spec;
    let has_addresses = subnets.len() + ip_ranges.len() + gateways.len() + aux_addresses.len() > 0;
    let has_options = options
        .keys()
        .any(|key| ![ENCRYPTED, MTU_OPTION, ENABLE_ICC].contains(&key.as_str()));
    reject_any([
        (driver.is_underlay(), "macvlan and ipvlan networks"),
        (has_addresses, "chosen subnets"),
        (
            has_options || !node_options.is_empty(),
            "network options other than encryption, MTU and ICC",
        ),
        (*config_only || config_from.is_some(), "network configurations"),
        (*ingress, "another ingress network"),
        (node.is_some() || *host_gateways, "networks of a host"),
    ])?;
    check_labels(labels, stack)
}

/// Rejects the modes of a service that only Shoal and administrators set.
pub(super) fn check_lifecycle(lifecycle: &ServiceLifecycle) -> Verdict {
    let ServiceLifecycle {
        hook_of,
        is_removed_at_end,
        stopped_replicas: _,
        finishes: _,
        run_of: _,
    } = lifecycle;
    if hook_of.is_some() {
        return reject(&format!("the label {HOOK_OF}"));
    }
    if *is_removed_at_end {
        return reject(&format!("the label {REMOVE_AT_END}"));
    }
    Ok(())
}

/// Rejects the labels that Shoal acts on, such as the one that makes a container a volume plugin.
pub(super) fn check_labels(labels: &Labels, stack: &str) -> Verdict {
    let is_reserved = |(key, value): &(&String, &String)| match key.as_str() {
        STACK_LABEL => *value != stack,
        PROJECT_FOLDER_LABEL | PROJECT_SEED_LABEL => value.contains("{{"),
        _ => key.starts_with("shoal.") || key.starts_with("com.docker.swarm."),
    };
    labels
        .iter()
        .find(is_reserved)
        .map_or(Ok(()), |(key, _)| reject(&format!("the label {key}")))
}

/// Rejects the first option that is in use.
pub(super) fn reject_any<const N: usize>(options: [(bool, &str); N]) -> Verdict {
    options
        .into_iter()
        .find(|(is_used, _)| *is_used)
        .map_or(Ok(()), |(_, option)| reject(option))
}

fn reject(option: &str) -> Verdict {
    Err(forbidden(format!("only administrators may use {option}")))
}

fn check_mount(source: &MountSource, stack: &str) -> Verdict {
    if let Some(options) = source.tmpfs_options() {
        reject_any([(options.contains("{{"), "templates in tmpfs options")])?;
        let mut names = options
            .split(',')
            .map(|option| option.split_once('=').map_or(option, |(name, _)| name));
        return names
            .find(|name| !TMPFS_OPTIONS.contains(name))
            .map_or(Ok(()), |name| reject(&format!("the tmpfs option {name}")));
    }
    match source {
        MountSource::Bind { .. } => reject("bind mounts"),
        // `references` checks names and images, and the runtime resolves a subpath beneath its root.
        MountSource::Volume {
            driver,
            labels,
            name: _,
            no_copy: _,
            subpath: _,
        } => {
            reject_any([(has_options(driver), "volume drivers and options")])?;
            check_labels(labels, stack)
        }
        MountSource::Tmpfs { size: _, mode: _ }
        | MountSource::Image {
            image: _,
            digest: _,
            subpath: _,
        } => Ok(()),
    }
}
