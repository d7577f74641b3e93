//! Tests of image lookups in the store, using one service with a task on each node.

use super::*;
use shoal_core::{
    model::{
        Availability, DesiredState, IdGen, Labels, Meta, Node, NodeSpec, NodeStatus, RestartHistory,
        Revision, RevisionKey, Role, Service, ServiceId, Slot, TaskSpec, TaskStatus, Timestamp, WallTime,
    },
    store::{ApplyOutcome, Change, Entry, Store},
};

const IMAGE: &str = "sha256:1";

fn node(number: u64, state: NodeState) -> Node {
    Node {
        id: node_id(number),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: None,
        root_step: 0,
    }
}

fn node_id(number: u64) -> NodeId {
    NodeId::mint(&mut IdGen::from_number(number))
}

fn task_id(number: u64) -> TaskId {
    TaskId::mint(&mut IdGen::from_number(100 + number))
}

fn task(number: u64, desired: DesiredState, state: TaskState) -> Task {
    Task {
        id: task_id(number),
        meta: Meta::default(),
        service: ServiceId::LOWEST,
        revision: 1,
        slot: Slot::Node(node_id(number)),
        node: Some(node_id(number)),
        attachments: Vec::new(),
        generic: Default::default(),
        desired,
        status: TaskStatus {
            state,
            attempt: 0,
            message: String::new(),
            error: None,
            exit_code: None,
            container: None,
            pid: None,
            at: Timestamp::ZERO,
            wall: WallTime(0),
            started: None,
            reason: None,
            oom_kills: 0,
            has_anonymous_volumes: false,
            listening: Default::default(),
        },
        not_before: None,
        network_container: None,
        sequence: 1,
        restarts: RestartHistory::default(),
        wait: None,
        stop: Default::default(),
        run: 0,
        dismissed: false,
        is_provisional: false,
    }
}

/// Builds a state with nodes 1, 2, … in these states, each with a task that uses the image.
fn state(tasks: &[(NodeState, DesiredState, TaskState)]) -> StoreView {
    let mut spec = TaskSpec::default();
    spec.container.image_digest = Some(IMAGE.to_owned());
    let revision = Revision {
        key: RevisionKey {
            service: ServiceId::LOWEST,
            number: 1,
        },
        meta: Meta::default(),
        task: spec,
        ports: Vec::new(),
        networks: Vec::new(),
        payloads: Vec::new(),
        docker_spec: String::new(),
        publish_from: Vec::new(),
        outcome: Default::default(),
        completion: None,
    };
    let service = Service {
        release: Default::default(),
        pending: None,
        id: ServiceId::LOWEST,
        meta: Meta::default(),
        spec: Default::default(),
        revision: 1,
        stack: None,
        endpoint: Default::default(),
        update: None,
        payloads: Vec::new(),
        awaits_dependencies: false,
        previous_revision: None,
        volume_nodes: Default::default(),
        removal: None,
        previous_spec: None,
        automation: Default::default(),
    };
    let mut changes: Vec<Change> = vec![service.into(), revision.into()];
    for (number, (node_state, desired, state)) in (1..).zip(tasks) {
        changes.push(node(number, *node_state).into());
        changes.push(task(number, *desired, *state).into());
    }
    let entry = Entry {
        min_version: 1,
        term: 1,
        changes,
        ..Entry::default()
    };
    let mut store = Store::new();
    assert!(matches!(store.apply(1, 1, entry), ApplyOutcome::Applied(_)));
    store.snapshot()
}

#[test]
fn node_may_read_images_of_its_current_tasks() {
    use DesiredState::{Ready, Running, Shutdown};
    for (desired, state_of_task, expect) in [
        (Ready, TaskState::Preparing, true),
        (Running, TaskState::Assigned, true),
        (Running, TaskState::Running, true),
        (Running, TaskState::Failed, false),
        (Shutdown, TaskState::Running, false),
    ] {
        let view = state(&[(NodeState::Ready, desired, state_of_task)]);
        let right = task_needing(&view, &node_id(1), IMAGE);
        assert_eq!(right, expect.then(|| task_id(1)), "{desired:?} {state_of_task:?}");
        assert_eq!(
            task_needing(&view, &node_id(1), "sha256:2"),
            None,
            "another image"
        );
        assert_eq!(task_needing(&view, &node_id(2), IMAGE), None, "another node");
    }
}

#[test]
fn finds_holders_and_pulling_node() {
    use NodeState::{Down, Ready};
    let running = |node| (node, DesiredState::Running, TaskState::Running);
    let preparing = |node| (node, DesiredState::Running, TaskState::Preparing);
    let view = state(&[
        running(Ready),
        running(Down),
        preparing(Ready),
        preparing(Down),
        running(Ready),
    ]);
    let sorted = |requester| {
        let mut holders = holders(&view, &node_id(requester), IMAGE);
        holders.sort();
        holders
    };
    let mut both = vec![node_id(1), node_id(5)];
    both.sort();
    assert_eq!(sorted(3), both);
    assert_eq!(sorted(1), [node_id(5)], "the requester is excluded");
    assert!(holders(&view, &node_id(3), "sha256:2").is_empty());
    for (number, expect) in [(1, false), (3, true), (4, false), (9, false)] {
        let puller = pulling_node(&view, &task_id(number));
        assert_eq!(puller.is_some(), expect, "task {number}");
    }
}
