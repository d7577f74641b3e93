//! Nodes that join, change their role and go, and the managers among them.
//!
//! Each refusal is checked by the words that tell the user what to do.

use super::*;

struct Nodes {
    world: World,
    ids: IdGen,
}

impl Nodes {
    /// A cluster with its first manager.
    fn new() -> (Self, NodeId) {
        let mut world = World::new();
        let first = first_entry();
        world.carry_out(&first);
        let Request::Bootstrap { node, .. } = first else {
            panic!("no first entry");
        };
        let ids = IdGen::from_number(99);
        (Self { world, ids }, node.id)
    }

    fn joining(&mut self, role: Role, hostname: &str, address: &str) -> (NodeId, Request) {
        let Request::Bootstrap { mut node, .. } = first_entry() else {
            panic!("no first entry");
        };
        node.id = NodeId::mint(&mut self.ids);
        node.spec.role = role;
        node.status.state = NodeState::Unknown;
        let (hostname, address) = (hostname.to_owned(), address.to_owned());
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
        self.world.carry_out(&request);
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

    fn refused(&mut self, request: &Request, expect: &str) {
        let refusal = self.world.plan(request).unwrap_err();
        let text = format!("{refusal} ({})", refusal.hint.clone().unwrap_or_default());
        assert!(text.contains(expect), "expected {expect:?}, found {text:?}");
    }
}

fn announced(node: &NodeId, raft_id: u64, address: &str) -> Request {
    let manager = ManagerStatus {
        raft_id,
        address: address.to_owned(),
        entry_version: 3,
    };
    Request::Announce {
        node: node.clone(),
        manager,
        key_digest: [1; 32],
    }
}

fn removed(node: &NodeId, force: bool) -> Request {
    Request::RemoveNode {
        reference: node.to_string(),
        force,
    }
}

#[test]
fn a_host_name_belongs_to_one_node_that_is_not_down() {
    let (mut nodes, first) = Nodes::new();
    let (_, again) = nodes.joining(Role::Worker, "one", "");
    nodes.world.plan(&again).unwrap();
    nodes.change(&first, |node| {
        node.description = Some(NodeDescription {
            hostname: "one".to_owned(),
            ..NodeDescription::default()
        });
    });
    nodes.refused(&again, &format!("shoal node rm --force {first}"));
    nodes.change(&first, |node| node.status.state = NodeState::Down);
    nodes.world.carry_out(&again);
}

#[test]
fn an_address_belongs_to_one_node_that_is_not_down() {
    let (mut nodes, first) = Nodes::new();
    nodes.change(&first, |node| {
        node.description = Some(NodeDescription {
            address: "192.0.2.1".to_owned(),
            ..NodeDescription::default()
        });
    });
    for (role, address) in [(Role::Worker, "192.0.2.1"), (Role::Manager, "192.0.2.1:99")] {
        let (_, joining) = nodes.joining(role, "", address);
        nodes.refused(&joining, "--advertise-addr");
        nodes.refused(&joining, &format!("shoal node rm --force {first}"));
    }
    let (_, other) = nodes.joining(Role::Worker, "", "192.0.2.11:2377");
    nodes.world.carry_out(&other);
    let (_, joining) = nodes.joining(Role::Worker, "", "192.0.2.1:2377");
    nodes.change(&first, |node| node.status.state = NodeState::Down);
    nodes.world.carry_out(&joining);
}

#[test]
fn a_role_changes_and_the_last_manager_stays() {
    let (mut nodes, first) = Nodes::new();
    let second = nodes.join(Role::Worker);
    let demotion = nodes.with_role(&first, Role::Worker);
    nodes.refused(&demotion, "shoal node promote");
    nodes.refused(&removed(&first, true), "the last manager");
    let promotion = nodes.with_role(&second, Role::Manager);
    nodes.world.carry_out(&promotion);
    nodes.world.carry_out(&demotion);
    assert_eq!(nodes.node(&first).spec.role, Role::Worker);
}

#[test]
fn a_manager_has_its_address_and_raft_id_for_itself() {
    let (mut nodes, first) = Nodes::new();
    nodes.world.carry_out(&announced(&first, 1, "a:1"));
    let second = nodes.join(Role::Worker);
    nodes.refused(&announced(&second, 2, "b:1"), "shoal node promote");
    let promotion = nodes.with_role(&second, Role::Manager);
    nodes.world.carry_out(&promotion);
    nodes.refused(&announced(&second, 1, "b:1"), "Raft id 1");
    nodes.refused(&announced(&second, 2, "a:1"), "has the address a:1 already");
    let (_, third) = nodes.joining(Role::Manager, "", "a:1");
    nodes.refused(&third, "advertise another address");
    nodes.world.carry_out(&announced(&second, 2, "b:1"));
    let (changes, _) = nodes.world.plan(&announced(&second, 2, "b:1")).unwrap();
    assert_eq!(changes, [], "said again, nothing changes");

    let retired = |raft_id| Request::Retire {
        node: second.clone(),
        raft_id,
    };
    assert_eq!(
        nodes.world.plan(&retired(7)).unwrap().0,
        [],
        "it has another Raft id now"
    );
    nodes.world.carry_out(&retired(2));
    assert_eq!(nodes.node(&second).manager, None);
}

#[test]
fn a_node_that_is_removed_is_refused_for_as_long_as_its_certificate_may_last() {
    let (mut nodes, _) = Nodes::new();
    let (worker, manager) = (nodes.join(Role::Worker), nodes.join(Role::Manager));
    nodes.refused(&removed(&manager, false), "shoal node demote");
    nodes.refused(&removed(&worker, false), "is not down");
    nodes.world.carry_out(&removed(&worker, true));
    nodes.world.carry_out(&removed(&manager, true));
    let view = nodes.world.store.view();
    let refused = &view.cluster().unwrap().status.removed_nodes;
    assert_eq!(refused.keys().collect::<Vec<_>>().len(), 2);
    let life = view.cluster().unwrap().spec.certificate_life;
    assert!(
        refused
            .values()
            .all(|until| u128::try_from(until.0).unwrap() >= life.as_nanos())
    );
}

#[test]
fn a_join_token_is_replaced_alone() {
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
        .carry_out(&Request::RotateJoinToken { role: Role::Worker });
    let before = tokens(&nodes);
    nodes
        .world
        .carry_out(&Request::RotateJoinToken { role: Role::Manager });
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
    let shown = Request::RecordKey {
        node: first.clone(),
        digest: [7; 32],
    };
    nodes.world.carry_out(&shown);
    assert_eq!(nodes.node(&first).key_digest, Some([7; 32]));
    assert_eq!(nodes.world.plan(&shown).unwrap().0, []);
}

#[test]
fn managers_may_swap_their_addresses() {
    let (mut nodes, first) = Nodes::new();
    let second = nodes.join(Role::Manager);
    nodes.world.carry_out(&announced(&first, 1, "a:1"));
    nodes.world.carry_out(&announced(&second, 2, "b:1"));
    nodes.refused(&announced(&first, 1, "b:1"), "has the address b:1 already");
    for (id, address) in [(&first, "b"), (&second, "a")] {
        nodes.change(id, |node| {
            node.description = Some(NodeDescription {
                address: address.to_owned(),
                ..NodeDescription::default()
            });
        });
    }
    nodes.world.carry_out(&announced(&first, 1, "b:1"));
    nodes.world.carry_out(&announced(&second, 2, "a:1"));
}
