//! Repeatable flags: `service create` sets whole lists, and `service update` adds and removes items.
//!
//! As in Docker, `--X-rm` takes the item's key: a variable name, label key, mount target, target port or
//! network name.

use super::{
    isolation::{CreateIsolation, UpdateIsolation},
    mounts::parse_mount,
    networks::{self, NetworkArg, parse_network},
    payloads::{CreatePayloads, UpdatePayloads},
    ports::{PortPattern, Ports, flatten, parse_port_pattern, parse_ports},
    routing::UpdateRoutes,
    unmatched,
    values::{Pair, parse_extra_host, parse_pair, parse_preference, parse_ulimit},
};
use crate::input::read_commented;
use crate::{
    complete::{Names, names},
    failure::usage,
};
use anyhow::{Context, Result};
use clap::Args;
use shoal_core::model::syntax::{CommentStyle, route::parse_route};
use shoal_core::model::{DnsSpec, HttpRoute, Labels, Mount, Preference, ServiceSpec, Ulimit};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct CreateLists {
    /// Set an environment variable; NAME alone takes the value from the local environment
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    env: Vec<Pair>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "FILE")]
    env_file: Vec<String>,
    /// Service label
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label: Vec<Pair>,
    /// Container label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    container_label: Vec<Pair>,
    /// Attach a filesystem mount: type=bind|volume|tmpfs,source=…,target=…[,readonly]
    #[arg(long, value_parser = parse_mount)]
    mount: Vec<Mount>,
    #[command(flatten)]
    payloads: CreatePayloads,
    #[command(flatten)]
    isolation: CreateIsolation,
    /// Serve a host over HTTPS on every node: HOST[/PATH]:PORT[,OPTION=VALUE…]
    #[arg(long, value_parser = parse_route)]
    route: Vec<HttpRoute>,
    /// Port to publish: [ADDRESS:][PUBLISHED:]TARGET[/udp], or published=…,target=…,protocol=…,mode=ingress|host
    #[arg(short, long, value_name = "PORT", value_parser = parse_ports)]
    publish: Vec<Ports>,
    /// Accept only clients in this subnet, on all published ports or those with this target
    #[arg(long, value_name = "[TARGET=]SUBNET")]
    publish_from: Vec<shoal_core::model::PortSource>,
    /// Network to attach to: NAME, name=…,alias=…,ip=…,ip6=…, bridge (default), host or none
    #[arg(long, value_parser = parse_network, add = names(Names::Networks))]
    network: Vec<NetworkArg>,
    /// Placement constraint (e.g., node.labels.zone==a)
    #[arg(long)]
    constraint: Vec<String>,
    /// Placement preference (e.g., spread=node.labels.zone)
    #[arg(long, value_name = "PREFERENCE", value_parser = parse_preference)]
    placement_pref: Vec<Preference>,
    /// Supplementary user group for the container
    #[arg(long, alias = "group-add")]
    group: Vec<String>,
    /// Custom host-to-IP mapping: NAME:ADDRESS, or NAME:host-gateway for the host
    #[arg(long, value_name = "NAME:ADDRESS", alias = "add-host", value_parser = parse_extra_host)]
    host: Vec<(String, String)>,
    /// Custom DNS server (default: the host's)
    #[arg(long, value_name = "ADDRESS")]
    dns: Vec<IpAddr>,
    /// Custom DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search: Vec<String>,
    /// DNS option, as in resolv.conf
    #[arg(long, value_name = "OPTION")]
    dns_option: Vec<String>,
    /// Add a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Sysctl option
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    sysctl: Vec<Pair>,
    /// Ulimit option: NAME=SOFT[:HARD]
    #[arg(long, value_parser = parse_ulimit)]
    ulimit: Vec<(String, Ulimit)>,
}

/// Returns the variables of these files. Unless they are `raw`, they have the quotes and comments of Compose's files.
pub(crate) fn read_env_files(paths: &[String], raw: bool) -> Result<BTreeMap<String, String>> {
    let local_env = |name: &str| std::env::var(name).ok();
    let mut env = BTreeMap::new();
    for path in paths {
        let text =
            read_commented(path, CommentStyle::WholeLines).with_context(|| format!("cannot read {path}"))?;
        let values = shoal_compose::parse_env_file(&text, raw, &local_env);
        env.extend(values.map_err(|error| usage(format!("{path}: {error}")))?);
    }
    Ok(env)
}

impl CreateLists {
    /// Returns the variables from `--env-file`. As in `docker run`, values are taken literally.
    pub(crate) fn read_env_files(&self) -> Result<BTreeMap<String, String>> {
        read_env_files(&self.env_file, true)
    }

    /// Applies the flags. `local_env` looks up variables that are named without a value.
    pub(crate) fn apply(
        self,
        spec: &mut ServiceSpec,
        local_env: &dyn Fn(&str) -> Option<String>,
    ) -> std::result::Result<(), String> {
        spec.routing.routes = self.route;
        spec.routing.publish_from = self.publish_from;
        let container = &mut spec.task.container;
        for Pair { key, value } in self.env {
            match value.or_else(|| local_env(&key)) {
                Some(value) => container.env.insert(key, value),
                None => container.env.remove(&key),
            };
        }
        add_labels(&mut spec.labels, self.label);
        add_labels(&mut container.labels, self.container_label);
        add_labels(&mut container.sysctls, self.sysctl);
        add_mounts(&mut container.mounts, self.mount).map_err(|error| format!("--mount: {error}"))?;
        self.payloads.apply(&mut container.payloads)?;
        self.isolation.apply(container);
        container.groups = self.group;
        container.extra_hosts = self.host;
        container.dns = DnsSpec {
            servers: self.dns,
            search: self.dns_search,
            options: self.dns_option,
        };
        container.cap_add = self.cap_add;
        container.cap_drop = self.cap_drop;
        container.ulimits.extend(self.ulimit);
        spec.ports = flatten("--publish", self.publish)?;
        spec.task.placement.constraints = self.constraint;
        spec.task.placement.preferences = self.placement_pref;
        networks::update_networks(spec, &[], self.network)
    }
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct UpdateLists {
    /// Add or update an environment variable
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    env_add: Vec<Pair>,
    /// Remove an environment variable
    #[arg(long, value_name = "NAME")]
    env_rm: Vec<String>,
    /// Add or update a service label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label_add: Vec<Pair>,
    /// Remove a service label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Add or update a container label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    container_label_add: Vec<Pair>,
    /// Remove a container label
    #[arg(long, value_name = "KEY")]
    container_label_rm: Vec<String>,
    /// Add or update a mount on a service
    #[arg(long, value_name = "MOUNT", value_parser = parse_mount)]
    mount_add: Vec<Mount>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "TARGET")]
    mount_rm: Vec<String>,
    #[command(flatten)]
    payloads: UpdatePayloads,
    #[command(flatten)]
    isolation: UpdateIsolation,
    #[command(flatten)]
    routes: UpdateRoutes,
    /// Add a published port
    #[arg(long, value_name = "PORT", value_parser = parse_ports)]
    publish_add: Vec<Ports>,
    /// Remove a published port by its target port
    #[arg(long, value_name = "PORT", value_parser = parse_port_pattern)]
    publish_rm: Vec<PortPattern>,
    /// Add a network, or update the service's aliases in it
    #[arg(long, value_name = "NETWORK", value_parser = parse_network, add = names(Names::Networks))]
    network_add: Vec<NetworkArg>,
    /// Remove a network
    #[arg(long, value_name = "NETWORK", add = names(Names::Networks))]
    network_rm: Vec<String>,
    /// Add a placement constraint
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_add: Vec<String>,
    /// Remove a placement constraint
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_rm: Vec<String>,
    /// Add a placement preference
    #[arg(long, value_name = "PREFERENCE", value_parser = parse_preference)]
    placement_pref_add: Vec<Preference>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE", value_parser = parse_preference)]
    placement_pref_rm: Vec<Preference>,
    /// Remove a reserved generic resource
    #[arg(long, value_name = "KIND")]
    generic_resource_rm: Vec<String>,
    /// Add a supplementary user group to the container
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// Remove a supplementary user group from the container
    #[arg(long, value_name = "GROUP")]
    group_rm: Vec<String>,
    /// Add a custom host-to-IP mapping
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = parse_extra_host)]
    host_add: Vec<(String, String)>,
    /// Remove a custom host-to-IP mapping, or all mappings of a name
    #[arg(long, value_name = "NAME[:ADDRESS]", value_parser = parse_host_removal)]
    host_rm: Vec<(String, Option<String>)>,
    /// Add a custom DNS server
    #[arg(long, value_name = "ADDRESS")]
    dns_add: Vec<IpAddr>,
    /// Remove a custom DNS server
    #[arg(long, value_name = "ADDRESS")]
    dns_rm: Vec<IpAddr>,
    /// Add a custom DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_add: Vec<String>,
    /// Remove a custom DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_rm: Vec<String>,
    /// Add a DNS option
    #[arg(long, value_name = "OPTION")]
    dns_option_add: Vec<String>,
    /// Remove a DNS option
    #[arg(long, value_name = "OPTION")]
    dns_option_rm: Vec<String>,
    /// Add a Linux capability; RESET clears previously added ones
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a Linux capability; RESET clears previously dropped ones
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Add or update a sysctl option
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    sysctl_add: Vec<Pair>,
    /// Remove a sysctl option
    #[arg(long, value_name = "NAME")]
    sysctl_rm: Vec<String>,
    /// Add or update a ulimit option
    #[arg(long, value_name = "ULIMIT", value_parser = parse_ulimit)]
    ulimit_add: Vec<(String, Ulimit)>,
    /// Remove a ulimit option
    #[arg(long, value_name = "NAME")]
    ulimit_rm: Vec<String>,
}

impl UpdateLists {
    /// Returns a warning for each removal that matches nothing in the spec.
    pub(crate) fn unmatched(&self, spec: &ServiceSpec) -> Vec<String> {
        let task = &spec.task;
        let container = &spec.task.container;
        let spread = |Preference::Spread(label): &Preference| format!("spread={label}");
        let hosts = container
            .extra_hosts
            .iter()
            .flat_map(|(name, address)| [name.clone(), format!("{name}:{address}")]);
        let removed_hosts = self.host_rm.iter().map(|(name, address)| {
            address
                .as_ref()
                .map_or_else(|| name.clone(), |address| format!("{name}:{address}"))
        });
        [
            unmatched("env", &self.env_rm, container.env.keys()),
            unmatched("label", &self.label_rm, spec.labels.keys()),
            unmatched(
                "container-label",
                &self.container_label_rm,
                container.labels.keys(),
            ),
            unmatched(
                "mount",
                &self.mount_rm,
                container.mounts.iter().map(|mount| &mount.target),
            ),
            unmatched("constraint", &self.constraint_rm, &task.placement.constraints),
            unmatched(
                "placement-pref",
                self.placement_pref_rm.iter().map(spread),
                task.placement.preferences.iter().map(spread),
            ),
            unmatched(
                "generic-resource",
                keys(&self.generic_resource_rm),
                task.generic_reservations.keys().map(String::as_str),
            ),
            unmatched("group", &self.group_rm, &container.groups),
            unmatched("host", removed_hosts, hosts),
            unmatched("dns", &self.dns_rm, &container.dns.servers),
            unmatched("dns-search", &self.dns_search_rm, &container.dns.search),
            unmatched("dns-option", &self.dns_option_rm, &container.dns.options),
            unmatched(
                "sysctl",
                keys(&self.sysctl_rm),
                container.sysctls.keys().map(String::as_str),
            ),
            unmatched(
                "ulimit",
                keys(&self.ulimit_rm),
                container.ulimits.keys().map(String::as_str),
            ),
            self.publish_rm
                .iter()
                .filter_map(|pattern| pattern.unmatched(&spec.ports))
                .collect(),
            self.payloads.unmatched(&container.payloads),
            self.isolation.unmatched(container),
        ]
        .concat()
    }

    pub(crate) fn apply(
        self,
        spec: &mut ServiceSpec,
        local_env: &dyn Fn(&str) -> Option<String>,
    ) -> std::result::Result<(), String> {
        self.routes.apply(spec)?;
        let container = &mut spec.task.container;
        remove_keys(&mut container.env, &self.env_rm);
        for Pair { key, value } in self.env_add {
            match value.or_else(|| local_env(&key)) {
                Some(value) => container.env.insert(key, value),
                None => container.env.remove(&key),
            };
        }
        remove_keys(&mut spec.labels, &self.label_rm);
        add_labels(&mut spec.labels, self.label_add);
        remove_keys(&mut container.labels, &self.container_label_rm);
        add_labels(&mut container.labels, self.container_label_add);
        remove_keys(&mut container.sysctls, keys(&self.sysctl_rm));
        add_labels(&mut container.sysctls, self.sysctl_add);
        remove_keys(&mut container.ulimits, keys(&self.ulimit_rm));
        container.ulimits.extend(self.ulimit_add);
        let unmounted: BTreeSet<String> = self.mount_rm.into_iter().collect();
        container
            .mounts
            .retain(|mount| !unmounted.contains(&mount.target));
        upsert_by_key(&mut container.mounts, self.mount_add, |mount| {
            mount.target.clone()
        });
        self.payloads.apply(&mut container.payloads);
        self.isolation.apply(container);
        update_list(&mut container.groups, &self.group_rm, self.group_add);
        for (name, address) in &self.host_rm {
            container
                .extra_hosts
                .retain(|host| host.0 != *name || address.as_ref().is_some_and(|address| host.1 != *address));
        }
        update_list(&mut container.extra_hosts, &[], self.host_add);
        let dns = &mut container.dns;
        update_list(&mut dns.servers, &self.dns_rm, self.dns_add);
        update_list(&mut dns.search, &self.dns_search_rm, self.dns_search_add);
        update_list(&mut dns.options, &self.dns_option_rm, self.dns_option_add);
        change_capabilities(&mut container.cap_add, &self.cap_add, &self.cap_drop);
        change_capabilities(&mut container.cap_drop, &self.cap_drop, &self.cap_add);
        let removed = self.publish_rm;
        spec.ports
            .retain(|port| !removed.iter().any(|pattern| pattern.matches(port)));
        update_list(&mut spec.ports, &[], flatten("--publish-add", self.publish_add)?);
        remove_keys(
            &mut spec.task.generic_reservations,
            keys(&self.generic_resource_rm),
        );
        let placement = &mut spec.task.placement;
        update_list(
            &mut placement.constraints,
            &self.constraint_rm,
            self.constraint_add,
        );
        update_list(
            &mut placement.preferences,
            &self.placement_pref_rm,
            self.placement_pref_add,
        );
        networks::update_networks(spec, &self.network_rm, self.network_add)
    }
}

/// Updates the container's list of added capabilities, or that of dropped ones: appends `named` and removes
/// `opposite`, the values of the other flag. Names match regardless of case and of the `CAP_` prefix.
fn change_capabilities(list: &mut Vec<String>, named: &[String], opposite: &[String]) {
    let bare = |name: &str| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned();
    let set = |names: &[String]| -> BTreeSet<String> { names.iter().map(|name| bare(name)).collect() };
    if set(named).contains("RESET") {
        list.clear();
    }
    let opposite = set(opposite);
    list.retain(|name| !opposite.contains(&bare(name)));
    let mut present = set(list);
    let new = named
        .iter()
        .filter(|name| bare(name) != "RESET" && present.insert(bare(name)));
    list.extend(new.cloned());
}

/// Returns the key of each `KEY` or `KEY=VALUE`. Docker accepts both forms for removal.
fn keys(values: &[String]) -> impl Iterator<Item = &str> {
    values.iter().filter_map(|text| text.split('=').next())
}

pub(crate) fn remove_keys<V>(map: &mut BTreeMap<String, V>, keys: impl IntoIterator<Item = impl AsRef<str>>) {
    for key in keys {
        map.remove(key.as_ref());
    }
}

/// Appends mounts. Fails if a target is already mounted.
pub(crate) fn add_mounts(
    mounts: &mut Vec<Mount>,
    added: impl IntoIterator<Item = Mount>,
) -> Result<(), String> {
    let mut targets: BTreeSet<String> = mounts.iter().map(|mount| mount.target.clone()).collect();
    for mount in added {
        if !targets.insert(mount.target.clone()) {
            return Err(format!("{} is mounted twice", mount.target));
        }
        mounts.push(mount);
    }
    Ok(())
}

fn parse_host_removal(text: &str) -> Result<(String, Option<String>), String> {
    if text.contains([':', '=']) {
        parse_extra_host(text).map(|(name, address)| (name, Some(address)))
    } else {
        Ok((text.to_owned(), None))
    }
}

fn add_labels(labels: &mut Labels, pairs: Vec<Pair>) {
    for Pair { key, value } in pairs {
        labels.insert(key, value.unwrap_or_default());
    }
}

pub(super) fn update_list<T: Ord + Clone>(list: &mut Vec<T>, removed: &[T], added: Vec<T>) {
    let removed: BTreeSet<&T> = removed.iter().collect();
    list.retain(|item| !removed.contains(item));
    let mut present: BTreeSet<T> = list.iter().cloned().collect();
    list.extend(added.into_iter().filter(|item| present.insert(item.clone())));
}

pub(super) fn upsert_by_key<T, K: Ord>(list: &mut Vec<T>, added: Vec<T>, key: impl Fn(&T) -> K) {
    let mut indexes: BTreeMap<K, usize> = list.iter().map(&key).zip(0..).collect();
    for item in added {
        let index = *indexes.entry(key(&item)).or_insert(list.len());
        match list.get_mut(index) {
            Some(old) => *old = item,
            None => list.push(item),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{commands::parse_spec, spec::TaskFlags};
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: TaskFlags,
        #[command(flatten)]
        lists: UpdateLists,
    }

    #[test]
    fn update_changes_only_named_settings() {
        const BASE: &str = "--name web --secret token --config app.yaml --privileged --pid host --ipc host \
            --device /dev/fuse --device-cgroup-rule=a-rule --security-opt no-new-privileges \
            --gpus 2 --device vendor.com/class=a --generic-resource gpu=2 --security-opt apparmor=mine \
            --cpuset-cpus 0-1 --cpu-shares 512 --mount src=data,dst=/data,volume-label=a=b img";
        // The rule contains spaces, and test command lines are split at spaces.
        let spec_of = |line: &str| {
            let mut spec = parse_spec(&line.replace("--device-cgroup-rule=a-rule ", "")).unwrap();
            if line.contains("a-rule") {
                spec.task.container.device_rules.push("c 42:* rmw".to_owned());
            }
            spec
        };
        for (update, from, to) in [
            ("--env-add=A=1", "--name web", "--name web -e A=1"),
            ("--secret-rm=token", "--secret token ", ""),
            ("--config-rm=token", "", ""),
            (
                "--secret-rm=token|--config-rm=app.yaml|--secret-add=source=new,target=token",
                "--secret token --config app.yaml",
                "--secret source=new,target=token",
            ),
            (
                "--config-add=source=new.yaml,target=/app.yaml",
                "--config app.yaml",
                "--config source=new.yaml,target=/app.yaml",
            ),
            ("--privileged=false", "--privileged ", ""),
            ("--pid=private|--ipc=private", "--pid host --ipc host ", ""),
            ("--device-rm=/dev/fuse", "--device /dev/fuse ", ""),
            (
                "--device-rm=vendor.com/class=a|--device-add=vendor.com/class=b",
                "--device vendor.com/class=a",
                "--device vendor.com/class=b",
            ),
            ("--gpus=0", "--gpus 2 ", ""),
            ("--gpus=device=1", "--gpus 2", "--gpus device=1"),
            ("--generic-resource-rm=gpu", "--generic-resource gpu=2 ", ""),
            (
                "--generic-resource=gpu=0|--generic-resource-add=ssd=1",
                "--generic-resource gpu=2",
                "--generic-resource ssd=1",
            ),
            ("--security-opt-rm=apparmor", "--security-opt apparmor=mine ", ""),
            (
                "--device-add=/dev/zero:/dev/fuse:r",
                "--device /dev/fuse",
                "--device /dev/zero:/dev/fuse:r",
            ),
            (
                "--device-cgroup-rule-rm=c 42:* rmw",
                "--device-cgroup-rule=a-rule ",
                "",
            ),
            (
                "--security-opt-rm=no-new-privileges|--security-opt-add=seccomp=unconfined",
                "--security-opt no-new-privileges",
                "--security-opt seccomp=unconfined",
            ),
            (
                "--cpuset-cpus=|--cpu-shares=0",
                "--cpuset-cpus 0-1 --cpu-shares 512 ",
                "",
            ),
        ] {
            let mut spec = spec_of(BASE);
            let line = Line::try_parse_from(["update"].into_iter().chain(update.split('|'))).unwrap();
            line.lists.apply(&mut spec, &|_| None).unwrap();
            line.flags.apply(&mut spec).unwrap();
            assert_eq!(spec, spec_of(&BASE.replace(from, to)), "{update}");
        }
    }

    #[test]
    fn removes_capabilities_and_hosts_in_all_spellings() {
        const BASE: &str = "--name web --shm-size 1g --host a:192.0.2.1 --host a:192.0.2.2 \
            --cap-add NET_ADMIN --cap-drop CHOWN img";
        for (update, from, to) in [
            ("--shm-size=0", "--shm-size 1g ", ""),
            ("--host-rm=a:192.0.2.1", "--host a:192.0.2.1 ", ""),
            ("--host-rm=a", "--host a:192.0.2.1 --host a:192.0.2.2 ", ""),
            (
                "--cap-drop=cap_net_admin",
                "--cap-add NET_ADMIN --cap-drop CHOWN",
                "--cap-drop CHOWN --cap-drop cap_net_admin",
            ),
            ("--cap-add=RESET|--cap-add=BPF", "NET_ADMIN", "BPF"),
            ("--cap-drop=RESET", "--cap-drop CHOWN ", ""),
            ("--security-opt-add=label=disable", "", ""),
        ] {
            let mut spec = parse_spec(BASE).unwrap();
            let line = Line::try_parse_from(["update"].into_iter().chain(update.split('|'))).unwrap();
            line.lists.apply(&mut spec, &|_| None).unwrap();
            line.flags.apply(&mut spec).unwrap();
            assert_eq!(spec, parse_spec(&BASE.replace(from, to)).unwrap(), "{update}");
        }
    }
}
