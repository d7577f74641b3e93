//! Tests of `NetworkHub` against a fake overlay that records calls.

use super::*;
use crate::tasks::name::container_of;
use crate::testing::linked;
use crate::testing::network::{NET, TablesBuilder, at, attachment, node, task};
use crate::testing::overlay::{FakeOverlay, hub};
use shoal_core::model::Slot;
use shoal_core::plan::dispatcher::TablesDiff;
use std::net::IpAddr;

fn sketch() -> TablesBuilder {
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    sketch
}

fn diff_to(index: u64, tables: &TablesDiff) -> TablesUpdate {
    TablesUpdate {
        prev: Some(at(index - 1)),
        at: at(index),
        tables: tables.clone(),
    }
}

async fn apply(hub: &NetworkHub, index: u64, tables: &TablesDiff) {
    hub.update(diff_to(index, tables), async |_| Ok::<(), ()>(()))
        .await
        .unwrap();
}

#[tokio::test]
async fn traffic_follows_changes_that_the_disk_has_not_stored() {
    let fake = Arc::new(FakeOverlay::default());
    let mut sketch = sketch();
    let hub = hub(&fake, &sketch.tables()).await;
    let first = sketch.change(|sketch| sketch.endpoint(2, 1, Slot::Replica(2), node(2), false));
    let second = sketch.change(|sketch| sketch.endpoint(3, 1, Slot::Replica(3), node(2), false));
    let failing_disk = async |_: &TablesDiff| {
        hub.preview(diff_to(3, &second));
        while backends(&fake).len() < 6 {
            tokio::task::yield_now().await;
        }
        Err("full")
    };
    assert_eq!(hub.update(diff_to(2, &first), failing_disk).await, Err("full"));
    assert_eq!(hub.applied_position(), at(1));
    let working_disk = async |tables: &TablesDiff| {
        assert!(
            tables
                .endpoints
                .keys()
                .eq(BTreeSet::from([task(2), task(3)]).iter())
        );
        Ok::<(), ()>(())
    };
    hub.update(diff_to(3, &second), working_disk).await.unwrap();
    assert_eq!(hub.applied_position(), at(3));
}

/// Returns the backends in the most recently applied tables.
fn backends(fake: &FakeOverlay) -> Vec<IpAddr> {
    let seen = fake.seen();
    let groups = seen.tables.last().unwrap().groups.values();
    groups.flat_map(|group| group.backends.iter().copied()).collect()
}

#[tokio::test]
async fn update_applies_changes_and_skips_empty_ones() {
    let fake = Arc::new(FakeOverlay::default());
    let mut sketch = sketch();
    let hub = hub(&fake, &sketch.tables()).await;
    let diff = sketch.change(|sketch| sketch.endpoint(2, 1, Slot::Replica(2), node(2), false));
    apply(&hub, 2, &diff).await;
    assert_eq!(backends(&fake).len(), 4);
    apply(&hub, 3, &TablesDiff::default()).await;
    let full = crate::network::full_diff(&sketch.tables());
    let update = TablesUpdate {
        prev: None,
        at: at(4),
        tables: full,
    };
    hub.update(update, async |_| Ok::<(), ()>(())).await.unwrap();
    assert_eq!(
        fake.seen().tables.len(),
        2,
        "once at the start and once for the change"
    );
}

#[tokio::test]
async fn applied_position_follows_the_kernel() {
    let fake = Arc::new(FakeOverlay::default());
    let mut sketch = sketch();
    let hub = hub(&fake, &sketch.tables()).await;
    let diff = sketch.change(|sketch| sketch.endpoint(2, 1, Slot::Replica(2), node(2), false));
    apply(&hub, 2, &diff).await;
    apply(&hub, 3, &TablesDiff::default()).await;
    assert_eq!(hub.applied_position(), at(3));

    fake.seen().stuck = true;
    let diff = sketch.change(|sketch| sketch.remove_endpoint(2));
    let meanwhile = async {
        while fake.seen().tables.len() < 3 {
            tokio::task::yield_now().await;
        }
        apply(&hub, 5, &TablesDiff::default()).await;
        assert_eq!(hub.applied_position(), at(2));
        fake.unblock.notify_one();
    };
    tokio::join!(apply(&hub, 4, &diff), meanwhile);
    assert_eq!(hub.applied_position(), at(5));
}

#[tokio::test]
async fn detached_container_stays_out_of_tables() {
    let fake = Arc::new(FakeOverlay::default());
    let mut sketch = sketch();
    let hub = hub(&fake, &sketch.tables()).await;
    let container = container_of(&task(1), 0).unwrap();
    let attached = hub
        .attach(&linked(1), &container, PathBuf::from("/proc/7/ns/net"))
        .await;
    assert_eq!(attached, Ok(()));
    let id: EndpointId = container.as_str().parse().unwrap();
    let endpoint = fake.seen().endpoints.get(&id).cloned().unwrap();
    assert_eq!(endpoint.namespace, PathBuf::from("/proc/7/ns/net"));
    let given: Vec<IpAddr> = endpoint.attachments[0].addresses.iter().collect();
    assert_eq!(given, attachment(NET, 1).addresses.iter().collect::<Vec<_>>());
    hub.detach(&task(1), &container).await;
    assert!(backends(&fake).is_empty() && fake.seen().endpoints.is_empty());
    let late = sketch.change(|sketch| sketch.endpoint(2, 1, Slot::Replica(2), node(2), false));
    apply(&hub, 2, &late).await;
    assert_eq!(backends(&fake).len(), 2);
    // Withdrawing a task that is already detached does not re-add it as a draining backend.
    hub.withdraw(&[task(1)]).await;
    assert_eq!(backends(&fake).len(), 2);
    hub.restore(&task(1)).await;
    assert_eq!(backends(&fake).len(), 4);
}

#[tokio::test]
async fn other_nodes_drop_a_task_before_it_is_stopped() {
    let fake = Arc::new(FakeOverlay::default());
    let mut sketch = sketch();
    sketch.endpoint(2, 1, Slot::Replica(2), node(2), false);
    let hub = hub(&fake, &sketch.tables()).await;
    let drains = sketch.change(|sketch| {
        sketch.endpoint(1, 1, Slot::Replica(1), node(1), true);
        sketch.endpoint(2, 1, Slot::Replica(2), node(2), true);
    });
    apply(&hub, 2, &drains).await;
    hub.wait_for_departure(&task(3)).await;
    hub.wait_for_departure(&task(1)).await;
    let local: Vec<IpAddr> = attachment(NET, 1).addresses.iter().collect();
    assert_eq!(fake.seen().left, local, "the other node handles its own task");
    let ended = sketch.change(|sketch| sketch.remove_endpoint(1));
    apply(&hub, 3, &ended).await;
    hub.wait_for_departure(&task(1)).await;
    assert_eq!(fake.seen().left, local, "once");
}

#[tokio::test]
async fn stuck_network_times_out_but_gets_every_change() {
    let fake = Arc::new(FakeOverlay::default());
    let mut sketch = sketch();
    sketch.endpoint(2, 1, Slot::Replica(2), node(1), false);
    let hub = hub(&fake, &sketch.tables()).await;
    fake.seen().stuck = true;
    let began = std::time::Instant::now();
    let first = [task(1)];
    let second = [task(2)];
    let later = async {
        // Wait until the overlay has received the first change.
        while fake.seen().tables.len() < 2 {
            tokio::task::yield_now().await;
        }
        hub.withdraw(&second).await;
    };
    tokio::join!(hub.withdraw(&first), later);
    assert!(began.elapsed() < APPLY_TIMEOUT * 2, "the timeouts must overlap");
    // The second change must still be applied although its caller has timed out.
    fake.seen().stuck = false;
    fake.unblock.notify_one();
    hub.applied
        .clone()
        .wait_for(|changes| *changes == 2)
        .await
        .unwrap();
    assert!(backends(&fake).is_empty());
}

#[tokio::test]
async fn retry_of_a_slow_attach_waits_for_the_first_call() {
    let fake = Arc::new(FakeOverlay::default());
    let hub = hub(&fake, &NetworkTables::default()).await;
    let assigned = linked(1);
    let container = container_of(&task(1), 0).unwrap();
    let attach = || hub.attach(&assigned, &container, PathBuf::from("/proc/7/ns/net"));
    fake.seen().stuck = true;
    assert!(matches!(attach().await, Err(AttachFailure::NotReady(_))));
    // A second call would fail.
    fake.seen().unready = 1;
    fake.unblock.notify_one();
    assert_eq!(attach().await, Ok(()));
}

#[tokio::test]
async fn attach_distinguishes_not_ready_from_rejected() {
    let fake = Arc::new(FakeOverlay::default());
    let hub = hub(&fake, &NetworkTables::default()).await;
    let container = container_of(&task(1), 0).unwrap();
    let attach = async |task: AssignedTask| {
        let namespace = PathBuf::from("/proc/7/ns/net");
        hub.attach(&task, &container, namespace).await
    };
    fake.seen().unready = 1;
    let unready = attach(linked(1)).await;
    assert!(
        matches!(&unready, Err(AttachFailure::NotReady(why)) if why.contains("shoal-net is being started"))
    );
    assert_eq!(attach(linked(1)).await, Ok(()));
    let lacking = AssignedTask {
        attachments: Vec::new(),
        ..linked(1)
    };
    let refused = attach(lacking).await;
    assert!(
        matches!(&refused, Err(AttachFailure::Refused(failure)) if failure.message.contains("no address"))
    );
}
