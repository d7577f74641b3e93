//! Tests of a restored cluster: its hold, the differences that resuming shows, and the record of its backups.

use super::world::{self, World};
use shoal_core::{
    model::*,
    report::{
        events::{self, EventAction, RemovedOwners},
        hold::{self, Difference, NodeTask, NodeTasks},
    },
    request::{self, BackupReport, Request, RequestContext, StoreChange, rejection::RejectionCode},
    store::restore,
};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

fn add_node(world: &mut World, hostname: &str) -> NodeId {
    let (node, description) = world::node(&mut world.ids, hostname);
    let id = node.id.clone();
    world.add_node(node, description);
    world.settle();
    id
}

/// Returns a cluster with one replica of `web` on each of the nodes `one` and `two`, and a backup store.
fn cluster() -> (World, [NodeId; 2]) {
    let mut world = World::new(1);
    let nodes = ["one", "two"].map(|name| add_node(&mut world, name));
    let spec = world::service("web", Mode::Replicated { replicas: 2 });
    world.request(&Request::CreateService { spec }).unwrap();
    let store = BackupStore {
        name: "far".to_owned(),
        meta: Meta::default(),
        location: StoreLocation::Folder("/srv/backups".to_owned()),
        password: SecretText("correct horse".to_owned()),
        read_only: false,
    };
    world
        .request(&Request::ChangeBackupStore(StoreChange::Create(store)))
        .unwrap();
    world.run_workers();
    (world, nodes)
}

/// Restores the world's state on a new manager named `one`, and returns it. No other node has rejoined.
fn restore(world: &mut World, as_new_cluster: bool) -> NodeId {
    let mut cluster = Cluster::clone(world.view().cluster().unwrap());
    if as_new_cluster {
        cluster = restore::as_new_cluster(&cluster, &mut world.ids);
    }
    let (manager, description) = world::node(&mut world.ids, "one");
    let id = manager.id.clone();
    let entry = restore::first_entry(world.view(), cluster, manager, Hold::default());
    world.workers.values_mut().for_each(|worker| worker.silent = true);
    world.apply(entry.changes);
    world.take_over();
    world.open_session(&id, description);
    world.settle();
    id
}

fn rejoin(world: &mut World, node: &NodeId) {
    let description = world.view().node(node).unwrap().description.clone();
    world.open_session(node, description.unwrap());
    world.settle();
}

fn running_on(world: &World, node: &NodeId) -> Vec<TaskId> {
    let tasks = world.view().tasks_on_node(node);
    let running =
        tasks.filter(|it| it.desired == DesiredState::Running && it.status.state == TaskState::Running);
    running.map(|task| task.id.clone()).collect()
}

#[test]
fn no_task_changes_until_the_cluster_is_resumed() {
    let (mut world, [lost, survivor]) = cluster();
    let kept = running_on(&world, &survivor);
    let tasks = |world: &World| world.view().tasks().cloned().collect::<Vec<_>>();
    let before = tasks(&world);
    let manager = restore(&mut world, false);
    assert_eq!(
        shoal_core::store::resolve::node(world.view(), "one").unwrap().id,
        manager
    );
    world.pass(Duration::from_secs(120));
    world.take_over();
    rejoin(&mut world, &survivor);
    world.run_workers();
    assert_eq!(tasks(&world), before);
    let scales = vec![("web".to_owned(), 3)];
    let refused = world.request(&Request::ScaleServices { scales }).unwrap_err();
    assert_eq!(refused, request::on_hold());

    world.request(&Request::ResumeCluster).unwrap();
    world.pass(Duration::from_secs(10));
    world.run_workers();
    assert_eq!(running_on(&world, &survivor), kept);
    assert_eq!(
        (
            running_on(&world, &manager).len(),
            running_on(&world, &lost).len()
        ),
        (1, 0)
    );
}

#[test]
fn differences_name_newer_tasks_missing_tasks_and_absent_nodes() {
    let (mut world, [_, survivor]) = cluster();
    let manager = restore(&mut world, false);
    rejoin(&mut world, &survivor);
    let mut task = |service_name: &str, standalone: Option<&str>, has_ended| NodeTask {
        id: TaskId::mint(&mut world.ids),
        service_name: service_name.to_owned(),
        slot: Slot::Replica(1),
        standalone: standalone.map(str::to_owned),
        has_ended,
    };
    let mut tasks = vec![
        task("new", None, false),
        task("ended", None, true),
        task("tool", Some("c1"), true),
        task("tool", Some("c1"), false),
    ];
    let details = |list: Vec<Difference>| {
        let mut details: Vec<_> = list.into_iter().map(|it| it.detail).collect();
        details.sort();
        details
    };
    let reported = NodeTasks::from([(manager.clone(), Vec::new()), (survivor.clone(), tasks.clone())]);
    let found = hold::differences(world.view(), &reported);
    let ending: Vec<_> = found.ending.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(ending, ["container tool", "new.1"]);
    assert!(found.ending[0].detail.contains("with its files"));
    let moves = "moves from one, which has not rejoined";
    let restarts = "no longer runs on two, and restarts as the backup describes it";
    assert_eq!(details(found.starting), [moves, restarts]);
    assert_eq!(found.absent.len(), 1);

    tasks[0].id = running_on(&world, &survivor).remove(0);
    let found = hold::differences(world.view(), &NodeTasks::from([(survivor, tasks)]));
    assert_eq!(
        (found.ending.len(), details(found.starting)),
        (1, vec![moves.to_owned()])
    );
}

#[test]
fn the_epoch_follows_the_clock_and_never_goes_back() {
    let (mut world, _) = cluster();
    let (manager, _) = world::node(&mut world.ids, "new");
    let epoch = |nanos| {
        let hold = Hold {
            backup_time: WallTime(0),
            restored_at: WallTime(nanos),
        };
        let cluster = Cluster::clone(world.view().cluster().unwrap());
        restore::first_entry(world.view(), cluster, manager.clone(), hold).epoch
    };
    assert_eq!([epoch(7_000_000_000), epoch(0), epoch(-1)], [7000, 1, 1]);
}

#[test]
fn a_rehearsal_shares_no_credential_and_only_reads_stores() {
    let (mut world, [node, _]) = cluster();
    let digest = [1; 32];
    world
        .request(&Request::RecordKey {
            node: node.clone(),
            digest,
        })
        .unwrap();
    let original = world.view().cluster().unwrap().clone();
    restore(&mut world, true);
    let view = world.view();
    let copy = world.view().cluster().unwrap();
    assert!(copy.id != original.id && copy.status.join_tokens != original.status.join_tokens);
    assert!(view.backup_store("far").unwrap().read_only);
    let node = view.node(&node).unwrap();
    assert!(node.key_digest.is_none() && node.description.as_ref().unwrap().encryption.is_none());
}

fn set_policy(world: &mut World, store: &str) -> Result<(), RejectionCode> {
    let cluster = world.view().cluster().unwrap();
    let policy = BackupPolicy {
        every: Some(HOUR),
        ..BackupPolicy::new(store.to_owned())
    };
    let request = Request::UpdateCluster {
        version: cluster.meta.version,
        spec: ClusterSpec {
            backup: Some(policy),
            ..cluster.spec.clone()
        },
    };
    world.request(&request).map(drop).map_err(|it| it.code)
}

/// Records a result and returns the events that it causes.
fn record(world: &mut World, store: &str, report: BackupReport) -> Vec<EventAction> {
    let before = world.store.snapshot();
    let wall = world.wall();
    let mut ctx = RequestContext {
        ids: &mut world.ids,
        now: world.now,
        table_progress: Default::default(),
        wall,
        version: world.version,
    };
    let store = store.to_owned();
    let (changes, _) =
        request::plan(&before, &Request::RecordClusterBackup { store, report }, &mut ctx).unwrap();
    let changes = world.apply(changes);
    let events = events::from_changes(&changes, &before, world.view(), &mut RemovedOwners::default());
    events.into_iter().map(|event| event.action).collect()
}

#[test]
fn results_for_the_store_of_the_policy_become_events() {
    let (mut world, _) = cluster();
    assert_eq!(set_policy(&mut world, "missing"), Err(RejectionCode::NotFound));
    set_policy(&mut world, "far").unwrap();
    let removal = StoreChange::Remove {
        name: "far".to_owned(),
    };
    let refused = world.request(&Request::ChangeBackupStore(removal)).unwrap_err();
    assert_eq!(refused.code, RejectionCode::InUse);

    let failed = BackupReport::Failed("refused".to_owned());
    assert_eq!(record(&mut world, "other", failed.clone()), []);
    assert_eq!(record(&mut world, "far", failed), [EventAction::BackupFailed]);
    assert_eq!(record(&mut world, "far", BackupReport::Late), []);
    world.now = world.now.after(3 * HOUR);
    assert_eq!(
        record(&mut world, "far", BackupReport::Late),
        [EventAction::BackupLate]
    );
    let damaged = BackupReport::Checked("damaged".to_owned());
    assert_eq!(record(&mut world, "far", damaged), [EventAction::CheckFailed]);
    let completed = BackupReport::Completed {
        backup: Backup::default(),
        warnings: vec!["an image is missing".to_owned(); 100],
    };
    assert_eq!(record(&mut world, "far", completed), [EventAction::Backup]);
    let status = &world.view().cluster().unwrap().status;
    assert_eq!(
        (
            status.backup.late,
            status.backup.failures,
            status.backup_warnings.len()
        ),
        (false, 0, 20)
    );
}
