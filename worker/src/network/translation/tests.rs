//! Tests that compare the cluster's tables with their translation for the overlay.

mod incremental;
mod names;

use super::*;
use crate::testing::network::{INGRESS, NET, TablesBuilder, at, attachment, network, node, service, task};
use shoal_core::model::{PortMode, PublishedPort, Slot};
use shoal_core::plan::dispatcher::TableNode;
use shoal_overlay_net::desired::{OrdSet, Published};
use std::net::{IpAddr, SocketAddr};

fn side() -> NodeNetConfig {
    NodeNetConfig {
        tag: "0123abcd".parse().unwrap(),
        open_host_ports: BTreeSet::new(),
    }
}

fn translated_from(sketch: &TablesBuilder) -> Translation {
    Translation::new(node(1), side(), &sketch.tables(), at(1))
}

/// Formats the overlay's tables, one line per entry.
fn lines(tables: &Tables) -> Vec<String> {
    let list = |addresses: &[IpAddr]| {
        let words: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        words.join(",")
    };
    let mut lines = Vec::new();
    for group in tables.groups.values() {
        let both = |set: &OrdSet<IpAddr>| list(&set.iter().copied().collect::<Vec<_>>());
        let vip: Vec<IpAddr> = group.vip.iter().collect();
        lines.push(format!(
            "vip {} -> {} draining {}",
            list(&vip),
            both(&group.backends),
            both(&group.draining)
        ));
        let records = group.records.by_name().into_iter();
        lines.extend(records.map(|(name, addresses)| format!("{name} = {}", list(&addresses))));
    }
    lines.extend(
        tables
            .ports
            .iter()
            .map(|(key, published)| port_line(key, published)),
    );
    lines
}

fn port_line(key: &PortKey, published: &Published) -> String {
    let both = |set: &OrdSet<SocketAddr>| {
        let words: Vec<String> = set.iter().map(SocketAddr::to_string).collect();
        words.join(",")
    };
    let vip: Vec<String> = published.vip.iter().map(|vip| vip.to_string()).collect();
    format!(
        "{key} by {} -> {} draining {}",
        vip.join(","),
        both(&published.backends),
        both(&published.draining)
    )
}

#[track_caller]
fn check(translation: &Translation, expect: &[&str]) {
    assert_eq!(lines(&translation.tables()), expect);
}

#[test]
fn service_has_names_vip_and_task_addresses() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "App_Web", &[NET], &["web"]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    sketch.endpoint(2, 1, Slot::Replica(2), node(2), false);
    sketch.endpoint(3, 1, Slot::Replica(3), node(1), true);
    check(
        &translated_from(&sketch),
        &[
            "vip 10.1.0.101,fd00::65 -> 10.1.0.1,10.1.0.2,fd00::1,fd00::2 draining 10.1.0.3,fd00::3",
            "1.app_web = 10.1.0.1,fd00::1",
            "1.web = 10.1.0.1,fd00::1",
            "2.app_web = 10.1.0.2,fd00::2",
            "2.web = 10.1.0.2,fd00::2",
            "app_web = 10.1.0.101,fd00::65",
            "app_web-1.app_web = 10.1.0.1,fd00::1",
            "app_web-2.app_web = 10.1.0.2,fd00::2",
            "app_web.net1 = 10.1.0.101,fd00::65",
            "tasks.app_web = 10.1.0.1,10.1.0.2,fd00::1,fd00::2",
            "tasks.web = 10.1.0.1,10.1.0.2,fd00::1,fd00::2",
            "web = 10.1.0.101,fd00::65",
            "web-1.web = 10.1.0.1,fd00::1",
            "web-2.web = 10.1.0.2,fd00::2",
            "web.net1 = 10.1.0.101,fd00::65",
        ],
    );
}

#[test]
fn name_without_vip_resolves_to_tasks() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "agent", &[NET], &[]);
    sketch.without_vip(1, NET);
    sketch.endpoint(1, 1, Slot::Node(node(2)), node(2), false);
    let here = node(2);
    let lines = lines(&translated_from(&sketch).tables());
    assert_eq!(lines[0], "vip  -> 10.1.0.1,fd00::1 draining ");
    assert!(
        lines.contains(&"agent = 10.1.0.1,fd00::1".to_owned()),
        "{lines:?}"
    );
    assert!(
        lines.contains(&format!("agent-{here}.agent = 10.1.0.1,fd00::1")),
        "{lines:?}"
    );
    // Without tasks, the names still exist, with no addresses.
    sketch.remove_endpoint(1);
    check(
        &translated_from(&sketch),
        &[
            "vip  ->  draining ",
            "agent = ",
            "agent.net1 = ",
            "tasks.agent = ",
        ],
    );
}

#[test]
fn qualified_names_are_never_ambiguous() {
    let mut sketch = TablesBuilder::new();
    for (number, name) in (1..).zip(["3", "tasks", "net1-3", "net1-x", "net1"]) {
        sketch.service(number, name, &[NET], &[]);
    }
    let lines = lines(&translated_from(&sketch).tables());
    let mut under: Vec<&str> = lines
        .iter()
        .filter_map(|line| line.split_once(".net1 = "))
        .map(|(name, _)| name)
        .collect();
    under.sort_unstable();
    // The `tasks.net1` record lists the tasks of the service `net1`. It is not the service `tasks` qualified
    // by its network.
    assert_eq!(under, ["net1", "net1-x", "tasks"]);
}

#[test]
fn disabling_ipv6_names_keeps_ipv6_backends() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    let mut tables = sketch.tables();
    tables.networks.get_mut(&network(NET)).unwrap().ipv6_names = false;
    check(
        &Translation::new(node(1), side(), &tables, at(1)),
        &[
            "vip 10.1.0.101,fd00::65 -> 10.1.0.1,fd00::1 draining ",
            "1.web = 10.1.0.1",
            "tasks.web = 10.1.0.1",
            "web = 10.1.0.101",
            "web-1.web = 10.1.0.1",
            "web.net1 = 10.1.0.101",
        ],
    );
}

#[test]
fn stack_names_are_searched_first() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "one_web", &[NET], &["web"]);
    sketch.service(2, "two_web", &[NET], &["web"]);
    sketch.service(3, "alone", &[NET], &[]);
    let mut tables = sketch.tables();
    let mut ids = model::IdGen::from_number(9);
    for number in 1..=2 {
        let described = tables.services.get_mut(&service(number)).unwrap();
        described.stack = Some(model::StackId::mint(&mut ids));
    }
    let translation = Translation::new(node(1), side(), &tables, at(1));
    // Returns the addresses of `web` in each DNS scope that a container of this service searches after its own.
    let found = |number: u32| -> Vec<String> {
        let attachments = [attachment(NET, 1)];
        let first = translation.first_names((&task(0), &service(number)), &attachments);
        let scopes = first
            .into_iter()
            .skip(1)
            .chain([network(NET).as_str().parse().unwrap()]);
        let in_scope = |scope: NetworkId| {
            let overlay = translation.tables();
            let groups = overlay.groups.values().filter(|group| group.network == scope);
            let vips = groups.filter_map(|group| group.records.by_name().remove("web"));
            let vips = vips.flatten().filter(|address| address.is_ipv4());
            vips.map(|vip| vip.to_string()).collect::<Vec<_>>().join(" ")
        };
        scopes.map(in_scope).collect()
    };
    let mut shared = found(3);
    assert_eq!(shared.len(), 1, "it has no stack");
    let shared = shared.remove(0);
    assert_eq!(found(1), ["10.1.0.101", &shared]);
    assert_eq!(found(2), ["10.1.0.102", &shared]);
    let mut both: Vec<&str> = shared.split(' ').collect();
    both.sort_unstable();
    assert_eq!(both, ["10.1.0.101", "10.1.0.102"]);
}

#[test]
fn ingress_members_are_isolated_and_unnamed() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[INGRESS], &[]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    let translation = translated_from(&sketch);
    check(&translation, &[]);
    let meet: Vec<bool> = translation.tables().networks.values().map(|n| n.icc).collect();
    assert_eq!(meet, [true, false, false], "build steps are isolated too");
}

#[test]
fn subnets_outside_pools_are_routed() {
    let ranges = |translation: &Translation| {
        let node = translation.tables().node.clone();
        // Ignore the node-local build subnet.
        let pools = node.pools.iter().filter(|range| **range != side().build_subnet());
        let texts = pools.map(|range| range.to_string());
        (texts.collect::<Vec<_>>(), node.host)
    };
    let mut sketch = TablesBuilder::new();
    let held = sketch.tables();
    let mut translation = translated_from(&sketch);
    let pools = ["10.0.0.0/12", "fd00::/48"];
    let (known, host) = ranges(&translation);
    assert_eq!(known, pools, "subnets inside the pools are not listed separately");
    let mut tables = held.clone();
    let outside = tables.networks.get_mut(&network(NET)).unwrap();
    outside.v4 = Some("172.28.0.0/16".parse().unwrap());
    outside.v6 = Some("fdff:1::/64".parse().unwrap());
    translation.update(at(2), &difference(&held, &full_diff(&tables)));
    let all = [pools[0], pools[1], "172.28.0.0/16", "fdff:1::/64"];
    assert_eq!(ranges(&translation), (all.map(str::to_owned).to_vec(), host));
    let rebuilt = Translation::new(node(1), side(), &tables, at(2));
    assert_eq!(rebuilt.tables().node, translation.tables().node);
    sketch.remove_network(NET);
    translation.update(at(3), &difference(&tables, &full_diff(&sketch.tables())));
    assert_eq!(ranges(&translation).0, pools);
}

#[test]
fn ingress_ports_use_all_tasks_and_host_ports_local_ones() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET, INGRESS], &[]);
    sketch.port(1, 80, 8080, PortMode::Ingress, None);
    sketch.port(1, 53, 53, PortMode::Host, Some([192, 0, 2, 1].into()));
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    sketch.endpoint(2, 1, Slot::Replica(2), node(2), true);
    let translation = translated_from(&sketch);
    let ports: Vec<String> = translation
        .tables()
        .ports
        .iter()
        .map(|(key, published)| port_line(key, published))
        .collect();
    let all =
        "8080/tcp by 10.0.0.101,fd00:0:0:1::65 -> 10.1.0.1:80,[fd00::1]:80 draining 10.1.0.2:80,[fd00::2]:80";
    assert_eq!(
        ports,
        [all, "192.0.2.1:53/tcp by  -> 10.1.0.1:53,[fd00::1]:53 draining "]
    );
    sketch.remove_endpoint(1);
    let without = translated_from(&sketch);
    let keys: Vec<String> = without.tables().ports.keys().map(PortKey::to_string).collect();
    assert_eq!(keys, ["8080/tcp"], "no task here has the host's port");
}

#[test]
fn ports_of_services_on_the_hosts_network_are_open_to_containers() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    sketch.port(1, 80, 8080, PortMode::Host, None);
    let without = sketch.tables();
    let mut translation = translated_from(&sketch);
    sketch.service(2, "exporter", &[], &[]);
    sketch.port(2, 9100, 9100, PortMode::Host, None);
    let with = sketch.tables();
    translation.update(at(2), &difference(&without, &full_diff(&with)));
    let open = [(protocol(model::Protocol::Tcp), 9100)].into();
    assert_eq!(translation.tables().node.open_host_ports, open);
    translation.update(at(3), &difference(&with, &full_diff(&without)));
    assert!(translation.tables().node.open_host_ports.is_empty());
}

#[test]
fn a_port_on_another_nodes_address_is_left_to_that_node() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET, INGRESS], &[]);
    for last in 1..=3 {
        sketch.port(1, 80, 8080, PortMode::Ingress, Some([192, 0, 2, last].into()));
    }
    let held = sketch.tables();
    let mut translation = translated_from(&sketch);
    let mut next = held.clone();
    for last in [1, 2] {
        let described = TableNode {
            address: [192, 0, 2, last].into(),
            key: None,
            next_key: None,
            down: false,
        };
        next.nodes.insert(node(last.into()), described);
    }
    translation.update(at(2), &difference(&held, &full_diff(&next)));
    let keys: Vec<String> = translation
        .tables()
        .ports
        .keys()
        .map(PortKey::to_string)
        .collect();
    // The port on node 2's address is left to that node. No node has 192.0.2.3, so this node tries to bind
    // it, which reports a mistyped address.
    assert_eq!(keys, ["192.0.2.1:8080/tcp", "192.0.2.3:8080/tcp"]);
}

#[test]
fn older_task_keeps_its_target_port() {
    let port = |target, published, mode| PublishedPort {
        published_last: 0,
        target,
        published,
        protocol: model::Protocol::Tcp,
        mode,
        host_ip: None,
    };
    let ingress = PortMode::Ingress;
    let host = PortMode::Host;
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET, INGRESS], &[]);
    sketch.port(1, 81, 8080, ingress, None);
    sketch.port(1, 90, 9090, host, None);
    for number in 1..=2 {
        sketch.endpoint(number, 1, Slot::Replica(number), node(1), number == 2);
    }
    sketch.endpoint(3, 1, Slot::Replica(3), node(1), false);
    let ports = |own: &[PublishedPort]| {
        let mut tables = sketch.tables();
        for number in 1..=2 {
            tables.endpoints.get_mut(&task(number)).unwrap().ports = Some(own.to_vec());
        }
        let translation = Translation::new(node(1), side(), &tables, at(1));
        let tables = translation.tables();
        let ports = tables.ports.iter();
        let texts = ports.map(|(key, published)| port_line(key, published).replace(",[", " ["));
        let v4 = texts.map(|text| {
            text.split(' ')
                .filter(|word| !word.contains('['))
                .collect::<Vec<_>>()
                .join(" ")
        });
        v4.collect::<Vec<_>>()
    };
    // The target port changed: new tasks use the new one, old tasks keep theirs.
    let both = [
        "8080/tcp by 10.0.0.101,fd00:0:0:1::65 -> 10.1.0.1:80,10.1.0.3:81 draining 10.1.0.2:80",
        "9090/tcp by  -> 10.1.0.1:91,10.1.0.3:90 draining 10.1.0.2:91",
    ];
    assert_eq!(ports(&[port(80, 8080, ingress), port(91, 9090, host)]), both);
    // The published port changed: all tasks serve an ingress port, but only new ones serve a host port, which
    // another process may hold by now.
    let renumbered = [
        "8080/tcp by 10.0.0.101,fd00:0:0:1::65 -> 10.1.0.1:81,10.1.0.3:81 draining 10.1.0.2:81",
        "9090/tcp by  -> 10.1.0.3:90 draining ",
    ];
    assert_eq!(
        ports(&[port(81, 8000, ingress), port(90, 9000, host)]),
        renumbered
    );
    // A port that the old tasks never had leads only to new ones.
    let new = [
        "8080/tcp by 10.0.0.101,fd00:0:0:1::65 -> 10.1.0.3:81 draining ",
        "9090/tcp by  -> 10.1.0.3:90 draining ",
    ];
    assert_eq!(ports(&[]), new);
}

#[test]
fn unchanged_entries_stay_shared() {
    let mut sketch = TablesBuilder::new();
    for number in 1..=3 {
        sketch.service(number, &format!("web{number}"), &[NET, INGRESS], &[]);
        let port = u16::try_from(8000 + number).unwrap();
        sketch.port(number, 80, port, PortMode::Ingress, None);
        sketch.endpoint(number, number, Slot::Replica(1), node(1), false);
    }
    let mut translation = translated_from(&sketch);
    let before = translation.tables();
    let diff = sketch.change(|sketch| sketch.endpoint(9, 2, Slot::Replica(2), node(2), false));
    assert!(translation.update(at(2), &diff));
    let after = translation.tables();
    assert_eq!((before.revision.index, after.revision.index), (1, 2));
    let shared = |before: &Tables, after: &Tables| {
        let groups = before.groups.iter();
        let groups = groups
            .filter(|(key, group)| Arc::ptr_eq(group, &after.groups[key.as_str()]))
            .count();
        let ports = before.ports.iter();
        let ports = ports
            .filter(|(key, port)| Arc::ptr_eq(port, &after.ports[*key]))
            .count();
        (groups, ports)
    };
    assert_eq!(shared(&before, &after), (2, 2));
    // Applying the same diff again changes nothing.
    translation.update(at(3), &diff);
    assert_eq!(shared(&after, &translation.tables()), (3, 3));
    assert!(!translation.update(at(4), &TablesDiff::default()));
    // A full rebuild gives the same result.
    assert_eq!(
        lines(&translation.tables()),
        lines(&translated_from(&sketch).tables())
    );
}

#[test]
fn removed_service_releases_entries_and_ports() {
    let mut sketch = TablesBuilder::new();
    for (number, name) in [(1, "old"), (2, "new")] {
        sketch.service(number, name, &[NET, INGRESS], &[]);
    }
    sketch.port(2, 80, 8080, PortMode::Ingress, None);
    let mut translation = translated_from(&sketch);
    let diff = sketch.change(|sketch| {
        sketch.remove_service(2);
        sketch.port(1, 80, 8080, PortMode::Ingress, None);
        sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    });
    translation.update(at(2), &diff);
    assert_eq!(
        lines(&translation.tables()),
        lines(&translated_from(&sketch).tables())
    );
    assert_eq!(translation.tables().ports.len(), 1);
    let diff = sketch.change(|sketch| sketch.remove_network(NET));
    translation.update(at(3), &diff);
    assert_eq!(
        (
            translation.tables().groups.len(),
            translation.tables().networks.len()
        ),
        (0, 2)
    );
    let rest = sketch.change(|sketch| {
        sketch.remove_service(1);
        sketch.remove_endpoint(1);
    });
    translation.update(at(4), &rest);
    check(&translation, &[]);
}

#[test]
fn local_state_overrides_managers_tables() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    sketch.endpoint(2, 1, Slot::Replica(2), node(2), false);
    let mut translation = translated_from(&sketch);
    let first = |translation: &Translation| lines(&translation.tables())[0].clone();
    assert!(translation.set_local_state(&task(1), Some(LocalState::Draining)));
    let drained = "vip 10.1.0.101,fd00::65 -> 10.1.0.2,fd00::2 draining 10.1.0.1,fd00::1";
    assert_eq!(first(&translation), drained);
    assert!(translation.set_local_state(&task(1), Some(LocalState::Gone)));
    let gone = "vip 10.1.0.101,fd00::65 -> 10.1.0.2,fd00::2 draining ";
    assert_eq!(first(&translation), gone);
    // An update from the managers still lists the exited task. It must add task 3 without restoring task 1.
    let diff = sketch.change(|sketch| sketch.endpoint(3, 1, Slot::Replica(3), node(1), false));
    translation.update(at(2), &diff);
    assert!(
        !translation.set_local_state(&task(1), Some(LocalState::Gone)),
        "already set"
    );
    assert!(
        !translation.set_local_state(&task(7), Some(LocalState::Gone)),
        "it is in no table yet"
    );
    let late = sketch.change(|sketch| sketch.endpoint(7, 1, Slot::Replica(7), node(1), false));
    translation.update(at(3), &late);
    assert_eq!(
        first(&translation),
        "vip 10.1.0.101,fd00::65 -> 10.1.0.2,10.1.0.3,fd00::2,fd00::3 draining "
    );
    assert!(translation.set_local_state(&task(1), None), "it runs again");
    assert!(first(&translation).contains("10.1.0.1,"));
    // Local state does not apply to another node's task.
    assert!(translation.set_local_state(&task(2), Some(LocalState::Gone)));
    assert!(first(&translation).contains("10.1.0.2,"));
}

#[test]
fn full_update_reduces_to_difference() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    let held = sketch.tables();
    assert!(difference(&held, &full_diff(&held)).is_empty());
    sketch.remove_endpoint(1);
    sketch.endpoint(2, 1, Slot::Replica(1), node(1), false);
    sketch.remove_network(INGRESS);
    let diff = difference(&held, &full_diff(&sketch.tables()));
    assert_eq!(
        (diff.endpoints.len(), diff.networks.len(), diff.services.len()),
        (2, 1, 0)
    );
    let mut applied = held;
    applied.apply(&diff);
    assert_eq!(applied, sketch.tables());
}

#[test]
fn revisions_grow_when_a_restore_sets_the_position_back() {
    let mut translation = translated_from(&TablesBuilder::new());
    translation.update(at(9), &TablesDiff::default());
    let before = translation.tables().revision;
    assert!(translation.update(at(4), &TablesDiff::default()));
    let after = translation.tables().revision;
    assert!(after > before);
    assert_eq!(translation.position(before), Position::default());
    assert_eq!(translation.position(after), at(4));
}
