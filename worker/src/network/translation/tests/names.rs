//! Tests of host names, short IDs and slot names, as a service's container resolves them.

use super::*;

/// Returns the last octet of each IPv4 address that a container of service 1 gets for a name.
fn resolve(translation: &Translation, name: &str) -> Vec<u8> {
    resolve_as(translation, 0, name)
}

fn resolve_as(translation: &Translation, asking_task: u32, name: &str) -> Vec<u8> {
    let tables = translation.tables();
    let attachments = [attachment(NET, 1)];
    let mut scopes = translation.first_names((&task(asking_task), &service(1)), &attachments);
    scopes.push(network(NET).as_str().parse().unwrap());
    scopes.extend(translation.last_names(&service(1), &attachments));
    let records = scopes.iter().map(|scope| {
        let groups = tables.groups.values().filter(|group| group.network == *scope);
        groups
            .filter_map(|group| group.records.by_name().remove(name))
            .collect::<Vec<_>>()
    });
    let first = records.into_iter().find(|records| !records.is_empty());
    let addresses = first.into_iter().flatten().flatten();
    addresses
        .filter_map(|address| match address {
            IpAddr::V4(address) => Some(address.octets()[3]),
            IpAddr::V6(_) => None,
        })
        .collect()
}

#[test]
fn unhealthy_task_has_names_but_is_not_a_backend() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "db", &[NET], &[]);
    sketch.without_vip(1, NET);
    let mut translation = translated_from(&sketch);
    let assigned = sketch.change(|sketch| {
        sketch.named(1, 1, 1, node(1), "db");
        sketch.named(2, 1, 2, node(2), "Peer-2");
    });
    translation.update(at(2), &assigned);
    for name in ["2.db", "db-2.db", "peer-2", "peer-2.net1", "id2"] {
        assert_eq!(resolve(&translation, name), [2], "{name}");
    }
    assert_eq!(resolve(&translation, "1.db"), [1]);
    for name in ["db", "db.net1", "tasks.db"] {
        assert!(resolve(&translation, name).is_empty(), "{name}");
    }
    assert!(
        translation
            .tables()
            .groups
            .values()
            .all(|group| group.backends.is_empty())
    );

    translation.set_local_state(&task(1), Some(LocalState::Gone));
    assert!(resolve(&translation, "1.db").is_empty() && resolve(&translation, "id1").is_empty());
    translation.set_local_state(&task(1), Some(LocalState::Restarted));
    assert_eq!(resolve(&translation, "1.db"), [1]);

    let mut ended = sketch.tables();
    ended.places.clear();
    translation.update(at(3), &difference(&sketch.tables(), &full_diff(&ended)));
    assert!(resolve(&translation, "peer-2").is_empty() && translation.members.is_empty());
}

#[test]
fn names_pass_to_the_successor_when_a_task_stops() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "db", &[NET], &[]);
    sketch.named(1, 1, 1, node(1), "peer");
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    sketch.named(2, 1, 1, node(2), "peer");
    let found = |sketch: &TablesBuilder| {
        ["1.db", "peer", "id1", "id2"].map(|name| resolve(&translated_from(sketch), name))
    };
    assert_eq!(found(&sketch), [[1], [1], [1], [2]]);
    sketch.named(1, 1, 1, node(1), "peer").stopping = true;
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), true);
    assert_eq!(found(&sketch), [[2], [2], [1], [2]]);
}

#[test]
fn host_name_never_shadows_service_and_prefers_own_stack() {
    let mut sketch = TablesBuilder::new();
    for (number, name, hostname) in [(1, "one", "peer"), (2, "two", "peer"), (3, "three", "two")] {
        sketch.service(number, name, &[NET], &[]);
        sketch.named(number, number, 1, node(2), hostname);
    }
    let mut tables = sketch.tables();
    tables.services.get_mut(&service(1)).unwrap().stack = Some(model::StackId::LOWEST);
    let translation = Translation::new(node(1), side(), &tables, at(1));
    assert_eq!(resolve(&translation, "two"), [102]);
    assert_eq!(resolve(&translation, "peer"), [1]);

    tables.networks.get_mut(&network(NET)).unwrap().local = true;
    let translation = Translation::new(node(1), side(), &tables, at(1));
    assert!(
        resolve(&translation, "peer").is_empty(),
        "a bridge network ends at its node"
    );
}

#[test]
fn stack_task_is_reachable_by_its_service_name_before_it_is_healthy() {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "db", &[NET], &[]);
    sketch.named(1, 1, 1, node(1), "host").awaits_health = true;
    // Returns the addresses of `db` for task 1 and for another container, and the number of the VIP's backends.
    let observe = |sketch: &TablesBuilder, single: bool| {
        let mut translation = translated_from(sketch);
        let mut tables = sketch.tables();
        let described = tables.services.get_mut(&service(1)).unwrap();
        (described.stack, described.single) = (Some(model::StackId::LOWEST), single);
        translation.update(at(2), &difference(&sketch.tables(), &full_diff(&tables)));
        let overlay = translation.tables();
        let backends = overlay.groups.values().flat_map(|group| group.backends.iter());
        let backends = backends.filter(|address| address.is_ipv4()).count();
        (
            resolve_as(&translation, 1, "db"),
            resolve(&translation, "db"),
            backends,
        )
    };
    assert_eq!(observe(&sketch, true), (vec![1], vec![101], 1));
    assert_eq!(observe(&sketch, false), (vec![1], vec![101], 0));

    sketch.named(2, 1, 1, node(2), "host");
    sketch.endpoint(2, 1, Slot::Replica(1), node(2), false);
    assert_eq!(
        observe(&sketch, true),
        (vec![1], vec![101], 1),
        "only the healthy task is a backend"
    );
    sketch.named(1, 1, 1, node(1), "host");
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    assert_eq!(observe(&sketch, true), (vec![1], vec![101], 2));
    assert_eq!(observe(&sketch, false), (vec![101], vec![101], 2));

    sketch.without_vip(1, NET);
    sketch.remove_endpoint(1);
    sketch.named(1, 1, 1, node(1), "host").awaits_health = true;
    assert_eq!(observe(&sketch, false), (vec![2], vec![2], 1));
    sketch.remove_endpoint(2);
    assert_eq!(observe(&sketch, false), (vec![1], vec![1], 0));
}
