//! Tests of which writes make an update stale.

use super::*;

type Edit = fn(&mut ServiceSpec);

impl World {
    fn with_web() -> Self {
        let mut world = Self::new();
        world.execute(&Request::CreateService { spec: web() });
        world
    }

    /// Writes the service as the cluster does when only its status changes.
    fn record_progress(&mut self) {
        let mut service = Service::clone(self.store.view().service_by_name("web").unwrap());
        service.awaits_dependencies = !service.awaits_dependencies;
        self.apply(vec![Change::Put(service.into())]);
    }

    /// Returns the versions that an update can be based on, out of all past ones and the next.
    fn accepted_versions(&mut self) -> Vec<u64> {
        let is_accepted = |world: &mut Self, version: u64| {
            let request = world.update(version, |it| it.task.container.image = "web:9".to_owned(), false);
            let outcome = world.plan(&request);
            outcome
                .inspect_err(|error| assert_eq!(error.code, RejectionCode::Stale))
                .is_ok()
        };
        (0..=self.index + 1)
            .filter(|version| is_accepted(self, *version))
            .collect()
    }
}

#[test]
fn progress_does_not_make_an_update_stale() {
    let mut world = World::with_web();
    world.record_progress();
    world.record_progress();
    assert_eq!(world.accepted_versions(), [1, 2, 3]);
}

#[test]
fn an_edit_makes_all_earlier_versions_stale() {
    let edits: [(Edit, bool); 3] = [
        (|spec| spec.mode = Mode::Replicated { replicas: 2 }, false),
        (|spec| spec.task.container.image = "web:2".to_owned(), false),
        (|_| {}, true),
    ];
    for (change, force) in edits {
        let mut world = World::with_web();
        world.record_progress();
        let edit = world.update(1, change, force);
        world.execute(&edit);
        assert_eq!(world.accepted_versions(), [3]);
        world.record_progress();
        assert_eq!(world.accepted_versions(), [3, 4]);
    }
}

#[test]
fn a_new_service_does_not_accept_the_versions_of_its_namesake() {
    let mut world = World::with_web();
    world.record_progress();
    world.execute(&Request::RemoveService {
        reference: "web".to_owned(),
    });
    world.execute(&Request::CreateService { spec: web() });
    world.record_progress();
    assert_eq!(world.accepted_versions(), [4, 5]);
}

#[test]
fn after_a_snapshot_only_the_versions_since_then_are_accepted() {
    let mut world = World::with_web();
    world.record_progress();
    let loaded = Store::import(world.store.export()).unwrap();
    assert!(loaded.view() == world.store.view());
    world.store = loaded;
    world.record_progress();
    assert_eq!(world.accepted_versions(), [2, 3]);
}

#[test]
fn only_an_edit_makes_the_update_of_a_node_stale() {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    let mut node = Node::clone(world.store.view().nodes().next().unwrap());
    let drain = Request::UpdateNode {
        reference: node.id.to_string(),
        version: node.meta.version,
        spec: NodeSpec {
            availability: Availability::Drain,
            ..node.spec.clone()
        },
    };
    node.status.state = NodeState::Down;
    world.apply(vec![node.into()]);
    world.execute(&drain);
    let node = world.store.view().nodes().next().unwrap();
    assert_eq!(
        (node.spec.availability, node.status.state),
        (Availability::Drain, NodeState::Down)
    );
    assert_eq!(world.plan(&drain).unwrap_err().code, RejectionCode::Stale);
}

#[test]
fn only_an_edit_makes_the_update_of_the_cluster_stale() {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    let mut cluster = Cluster::clone(world.store.view().cluster().unwrap());
    let update = Request::UpdateCluster {
        version: cluster.meta.version,
        spec: ClusterSpec {
            task_history_limit: 9,
            ..cluster.spec.clone()
        },
    };
    cluster.status.trust.root_step = 3;
    world.apply(vec![cluster.into()]);
    world.execute(&update);
    let cluster = world.store.view().cluster().unwrap();
    assert_eq!(
        (cluster.spec.task_history_limit, cluster.status.trust.root_step),
        (9, 3)
    );
    assert_eq!(world.plan(&update).unwrap_err().code, RejectionCode::Stale);
}

#[test]
fn a_new_credential_does_not_make_the_update_of_a_user_stale() {
    let mut world = World::new();
    let set = |role, version| {
        Request::ChangeUser(UserChange::Set {
            name: "ada".to_owned(),
            rights: UserRights {
                role,
                stacks: vec!["shop".to_owned()],
                ..UserRights::default()
            },
            version,
        })
    };
    world.execute(&set(UserRole::Operator, None));
    world.execute(&Request::ChangeUser(UserChange::AddCredential {
        name: "ada".to_owned(),
        credential: Credential {
            key_digest: [1; 32],
            issued_at: WallTime(1),
            expires_at: WallTime(2),
            issued_by: String::new(),
            kind: CredentialKind::Certificate,
            parent: None,
        },
    }));
    let demote = set(UserRole::Viewer, Some(Version(1)));
    world.execute(&demote);
    let user = world.store.view().user("ada").unwrap();
    assert_eq!((user.rights.role, user.credentials.len()), (UserRole::Viewer, 1));
    assert_eq!(world.plan(&demote).unwrap_err().code, RejectionCode::Stale);
}
