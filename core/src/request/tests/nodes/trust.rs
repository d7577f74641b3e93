//! Tests of the root CA's rotation, limited join tokens and approved images.

use super::Nodes;
use crate::{
    model::{ApprovedImage, ClusterStatus, JoinTicket, ManagerStatus, NodeId, NodeState, Role, WallTime},
    plan::trust::accepts_image,
    request::{Request, TrustChange},
};

impl Nodes {
    fn trust(&mut self, change: TrustChange) -> ClusterStatus {
        self.world.execute(&Request::ChangeTrust(change));
        self.world.store.view().cluster().unwrap().status.clone()
    }

    fn rotate(&mut self, root: &str, skips_down: bool) -> ClusterStatus {
        self.trust(TrustChange::Rotate {
            certificate: root.to_owned(),
            sealed_key: root.into(),
            skips_down,
        })
    }

    fn confirm(&mut self, node: &NodeId, step: u64) -> ClusterStatus {
        self.trust(TrustChange::Confirm {
            node: node.clone(),
            step,
        });
        self.trust(TrustChange::Advance)
    }
}

#[test]
fn each_phase_of_a_rotation_waits_for_every_node() {
    let (mut nodes, manager) = Nodes::new();
    let worker = nodes.join(Role::Worker);
    for (first, root) in [(1, "old"), (4, "new")] {
        let before = nodes.rotate(root, false);
        assert_eq!(nodes.rotate("ignored", false), before);
        let old = &before.root_certificate;
        for (step, roots) in (first..).zip([format!("{old}{root}"), format!("{root}{old}"), root.to_owned()])
        {
            nodes.confirm(&manager, step);
            let status = nodes.confirm(&worker, step - 1);
            assert_eq!(
                (
                    status.trust.root_step,
                    status.roots(),
                    status.trust.rotation.is_some()
                ),
                (step, roots, true)
            );
            nodes.confirm(&worker, step);
        }
        let after = nodes.trust(TrustChange::Advance);
        assert_eq!((after.trust.rotation, after.sealed_root_key), (None, root.into()));
        assert_ne!(after.join_tokens.manager, before.join_tokens.manager);
    }
}

#[test]
fn a_rotation_skips_nodes_only_on_request_and_never_a_quorum() {
    let (mut nodes, one) = Nodes::new();
    let [two, three] = [Role::Manager; 2].map(|it| nodes.join(it));
    for (raft_id, id) in (1..).zip([&one, &two, &three]) {
        nodes.change(id, |it| {
            (it.manager, it.status.state) = (
                Some(ManagerStatus {
                    raft_id,
                    address: String::new(),
                    entry_version: 0,
                }),
                NodeState::Down,
            );
        });
    }
    nodes.rotate("new", false);
    nodes.confirm(&one, 1);
    assert_eq!(nodes.confirm(&two, 1).trust.root_step, 1);
    nodes.rotate("new", true);
    nodes.trust(TrustChange::Advance);
    assert_eq!(nodes.confirm(&one, 2).trust.root_step, 2);
    assert_eq!(nodes.confirm(&two, 2).trust.root_step, 3);
}

#[test]
fn a_ticket_admits_nodes_until_it_is_used_or_expires() {
    let (mut nodes, _) = Nodes::new();
    for (number, end, is_single_use, admitted) in [
        (1, i64::MAX, true, 1),
        (2, i64::MAX, false, 2),
        (3, i64::MIN, false, 0),
    ] {
        let digest = [number; 32];
        nodes.trust(TrustChange::AddTicket(JoinTicket {
            digest,
            role: Role::Worker,
            expires_at: WallTime(end),
            is_single_use,
            used_by: None,
        }));
        for count in 0..2 {
            let (id, request) = nodes.joining(Role::Worker, "", "");
            let join = TrustChange::Join {
                ticket: digest,
                key: [0; 32],
                request: Box::new(request),
            };
            if count < admitted {
                nodes.trust(join);
                assert_eq!(nodes.node(&id).spec.role, Role::Worker);
            } else {
                nodes.assert_rejected(&Request::ChangeTrust(join), "has expired or was used");
            }
        }
    }
}

#[test]
fn an_approval_covers_one_name_and_its_newest_digest() {
    let (mut nodes, manager) = Nodes::new();
    let worker = nodes.join(Role::Worker);
    nodes.trust(TrustChange::Approve(
        ["1", "2"]
            .map(|it| ApprovedImage {
                name: "app:latest".to_owned(),
                digest: it.to_owned(),
            })
            .into(),
    ));
    let view = nodes.world.store.view();
    for (reference, digest, is_accepted) in [
        ("docker.io/library/app", "2", true),
        ("app", "1", false),
        ("db", "2", false),
        ("db@3", "3", true),
        ("db@3", "2", false),
    ] {
        assert_eq!(
            accepts_image(view, &worker, reference, digest),
            is_accepted,
            "{reference}"
        );
        assert!(accepts_image(view, &manager, reference, digest));
    }
}
