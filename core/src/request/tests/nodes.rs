//! Tests of joining, changing roles and removing nodes, including managers.
//!
//! Each rejection is checked by the text that tells the user what to do.

mod trust;

use super::*;

struct Nodes {
    world: World,
    ids: IdGen,
}

impl Nodes {
    /// Creates a cluster with its first manager.
    fn new() -> (Self, NodeId) {
        let mut world = World::new();
        let first = bootstrap_request();
        world.execute(&first);
        let Request::Bootstrap { node, .. } = first else {
            panic!("expected a bootstrap request");
        };
        let ids = IdGen::from_number(99);
        (Self { world, ids }, node.id)
    }

    fn joining(&mut self, role: Role, hostname: &str, address: &str) -> (NodeId, Request) {
        let Request::Bootstrap { mut node, .. } = bootstrap_request() else {
            panic!("expected a bootstrap request");
        };
        node.id = NodeId::mint(&mut self.ids);
        node.spec.role = role;
        node.status.state = NodeState::Unknown;
        let hostname = hostname.to_owned();
        let address = address.to_owned();
        let id = node.id.clone();
        (
            id,
            Request::AddNode {
                node,
                hostname,
                address,
            },
        )
    }

    fn join(&mut self, role: Role) -> NodeId {
        let (id, request) = self.joining(role, "", "");
        self.world.execute(&request);
        id
    }

    fn node(&self, id: &NodeId) -> Node {
        Node::clone(self.world.store.view().node(id).unwrap())
    }

    fn change(&mut self, id: &NodeId, change: impl Fn(&mut Node)) {
        let mut node = self.node(id);
        change(&mut node);
        self.world.apply(vec![node.into()]);
    }

    fn with_role(&self, id: &NodeId, role: Role) -> Request {
        let node = self.node(id);
        Request::UpdateNode {
            reference: id.to_string(),
            version: node.meta.version,
            spec: NodeSpec { role, ..node.spec },
        }
    }

    fn assert_rejected(&mut self, request: &Request, expect: &str) {
        let rejection = self.world.plan(request).unwrap_err();
        let text = format!("{rejection} ({})", rejection.hint.clone().unwrap_or_default());
        assert!(text.contains(expect), "expected {expect:?}, found {text:?}");
    }
}

fn announce(node: &NodeId, raft_id: u64, address: &str) -> Request {
    let manager = ManagerStatus {
        raft_id,
        address: address.to_owned(),
        entry_version: ENTRY_VERSION,
    };
    Request::Announce {
        node: node.clone(),
        manager,
        key_digest: [1; 32],
    }
}

fn remove(node: &NodeId, force: bool) -> Request {
    Request::RemoveNode {
        reference: node.to_string(),
        force,
    }
}

#[test]
fn host_name_is_unique_among_live_nodes() {
    let (mut nodes, first) = Nodes::new();
    let (_, again) = nodes.joining(Role::Worker, "one", "");
    nodes.world.plan(&again).unwrap();
    nodes.change(&first, |node| {
        node.description = Some(NodeDescription {
            hostname: "one".to_owned(),
            ..NodeDescription::default()
        });
    });
    nodes.assert_rejected(&again, &format!("shoal node rm --force {first}"));
    nodes.change(&first, |node| node.status.state = NodeState::Down);
    nodes.world.execute(&again);
}

#[test]
fn address_is_unique_among_live_nodes() {
    let (mut nodes, first) = Nodes::new();
    nodes.change(&first, |node| {
        node.description = Some(NodeDescription {
            address: "192.0.2.1".to_owned(),
            ..NodeDescription::default()
        });
    });
    for (role, address) in [(Role::Worker, "192.0.2.1"), (Role::Manager, "192.0.2.1:99")] {
        let (_, joining) = nodes.joining(role, "", address);
        nodes.assert_rejected(&joining, "--advertise-addr");
        nodes.assert_rejected(&joining, &format!("shoal node rm --force {first}"));
    }
    let (_, other) = nodes.joining(Role::Worker, "", "192.0.2.11:2377");
    nodes.world.execute(&other);
    let (_, joining) = nodes.joining(Role::Worker, "", "192.0.2.1:2377");
    nodes.change(&first, |node| node.status.state = NodeState::Down);
    nodes.world.execute(&joining);
}

#[test]
fn last_manager_cannot_be_demoted() {
    let (mut nodes, first) = Nodes::new();
    let second = nodes.join(Role::Worker);
    let demotion = nodes.with_role(&first, Role::Worker);
    nodes.assert_rejected(&demotion, "shoal node promote");
    nodes.assert_rejected(&remove(&first, true), "the last manager");
    let promotion = nodes.with_role(&second, Role::Manager);
    nodes.world.execute(&promotion);
    nodes.world.execute(&demotion);
    assert_eq!(nodes.node(&first).spec.role, Role::Worker);
}

#[test]
fn manager_address_and_raft_id_are_unique() {
    let (mut nodes, first) = Nodes::new();
    nodes.world.execute(&announce(&first, 1, "a:1"));
    let second = nodes.join(Role::Worker);
    nodes.assert_rejected(&announce(&second, 2, "b:1"), "shoal node promote");
    let promotion = nodes.with_role(&second, Role::Manager);
    nodes.world.execute(&promotion);
    nodes.assert_rejected(&announce(&second, 1, "b:1"), "Raft id 1");
    nodes.assert_rejected(&announce(&second, 2, "a:1"), "has the address a:1 already");
    let (_, third) = nodes.joining(Role::Manager, "", "a:1");
    nodes.assert_rejected(&third, "advertise another address");
    nodes.world.execute(&announce(&second, 2, "b:1"));
    let (changes, _) = nodes.world.plan(&announce(&second, 2, "b:1")).unwrap();
    assert_eq!(changes, [], "a repeated announcement changes nothing");

    let retired = |raft_id| Request::Retire {
        node: second.clone(),
        raft_id,
    };
    assert_eq!(
        nodes.world.plan(&retired(7)).unwrap().0,
        [],
        "it has another Raft id now"
    );
    nodes.world.execute(&retired(2));
    assert_eq!(nodes.node(&second).manager, None);
}

#[test]
fn removed_node_is_revoked_for_certificate_lifetime() {
    let (mut nodes, _) = Nodes::new();
    let worker = nodes.join(Role::Worker);
    let manager = nodes.join(Role::Manager);
    nodes.assert_rejected(&remove(&manager, false), "shoal node demote");
    nodes.assert_rejected(&remove(&worker, false), "is not down");
    nodes.world.execute(&remove(&worker, true));
    nodes.world.execute(&remove(&manager, true));
    let view = nodes.world.store.view();
    let revoked = &view.cluster().unwrap().status.removed_nodes;
    assert_eq!(revoked.keys().collect::<Vec<_>>().len(), 2);
    let life = view.cluster().unwrap().spec.certificate_life;
    assert!(
        revoked
            .values()
            .all(|until| u128::try_from(until.0).unwrap() >= life.as_nanos())
    );
}

#[test]
fn rotating_one_join_token_keeps_the_other() {
    let (mut nodes, _) = Nodes::new();
    let tokens = |nodes: &Nodes| {
        nodes
            .world
            .store
            .view()
            .cluster()
            .unwrap()
            .status
            .join_tokens
            .clone()
    };
    nodes
        .world
        .execute(&Request::RotateJoinToken { role: Role::Worker });
    let before = tokens(&nodes);
    nodes
        .world
        .execute(&Request::RotateJoinToken { role: Role::Manager });
    let after = tokens(&nodes);
    assert_eq!(after.worker, before.worker);
    assert!(
        after.manager != before.manager && after.manager.len() == 25,
        "{after:?}"
    );
}

#[test]
fn a_key_is_recorded_once() {
    let (mut nodes, first) = Nodes::new();
    let request = Request::RecordKey {
        node: first.clone(),
        digest: [7; 32],
    };
    nodes.world.execute(&request);
    assert_eq!(nodes.node(&first).key_digest, Some([7; 32]));
    assert_eq!(nodes.world.plan(&request).unwrap().0, []);
}

#[test]
fn managers_may_swap_their_addresses() {
    let (mut nodes, first) = Nodes::new();
    let second = nodes.join(Role::Manager);
    nodes.world.execute(&announce(&first, 1, "a:1"));
    nodes.world.execute(&announce(&second, 2, "b:1"));
    nodes.assert_rejected(&announce(&first, 1, "b:1"), "has the address b:1 already");
    for (id, address) in [(&first, "b"), (&second, "a")] {
        nodes.change(id, |node| {
            node.description = Some(NodeDescription {
                address: address.to_owned(),
                ..NodeDescription::default()
            });
        });
    }
    nodes.world.execute(&announce(&first, 1, "b:1"));
    nodes.world.execute(&announce(&second, 2, "a:1"));
}
