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
