//! How a batch changed one task's entries in the network tables. Computed once and shared by all sessions.

use super::{
    batch::Batch,
    names::TaskContext,
    scope::{Scope, is_up, table_endpoint, table_placement},
    tables::{TableEndpoint, TablePlacement, TablesDiff},
};
use crate::{
    model::{NodeId, TaskId},
    store::StoreView,
};
use std::{borrow::Cow, collections::BTreeMap};

/// The changes of the tasks that sessions have asked for so far.
pub(super) struct TaskChanges<'a> {
    view: &'a StoreView,
    batch: &'a Batch,
    computed: BTreeMap<TaskId, TaskChange<'a>>,
}

/// A task's entries before and after a batch.
pub(super) struct TaskChange<'a>([Option<TaskEntries<'a>>; 2]);

/// The endpoint and the placement of a task in one node's tables.
type SeenEntries<'a> = (Option<Cow<'a, TableEndpoint>>, Option<Cow<'a, TablePlacement>>);

/// How other nodes reach a task. Its own node always does, because that may be partitioned and still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reachability {
    Reachable,
    /// Open connections are kept, but the task has no DNS names and gets no new connections.
    Interrupted,
    Unreachable,
}

/// A task's entries at one point in the store's history.
pub(super) struct TaskEntries<'a> {
    context: TaskContext<'a>,
    reachability: Reachability,
    endpoint: Option<TableEndpoint>,
    /// The placement as other nodes receive it.
    placement: Option<TablePlacement>,
}

impl<'a> TaskChanges<'a> {
    pub(super) fn new(view: &'a StoreView, batch: &'a Batch) -> Self {
        Self {
            view,
            batch,
            computed: BTreeMap::new(),
        }
    }

    pub(super) fn get(&mut self, id: &TaskId) -> &TaskChange<'a> {
        let view = self.view;
        let batch = self.batch;
        let entries = |context: TaskContext<'a>| TaskEntries::of(view, context);
        self.computed.entry(id.clone()).or_insert_with(|| {
            let before = batch.task(view, id).map(|task| batch.context(view, task));
            let after = view.task(id).map(|task| TaskContext::of(view, task));
            TaskChange([before.map(entries), after.map(entries)])
        })
    }
}

impl TaskChange<'_> {
    /// Returns whether the task's endpoint and placement are unchanged.
    pub(super) fn is_empty(&self) -> bool {
        let [before, after] = self.0.each_ref().map(|side| {
            let listed = side
                .as_ref()
                .filter(|side| side.endpoint.is_some() || side.placement.is_some());
            listed.map(|side| (&side.endpoint, &side.placement, side.reachability))
        });
        before == after
    }

    /// Adds the change to the diff of `node`, whose scopes before and after the batch are `scopes`.
    pub(super) fn add_to(&self, id: &TaskId, node: &NodeId, scopes: [&Scope; 2], diff: &mut TablesDiff) {
        let [before, after] = [0, 1].map(|side| {
            let entries = self.0[side].as_ref();
            entries.map_or((None, None), |entries| entries.for_node(node, scopes[side]))
        });
        if before.0 != after.0 {
            diff.endpoints.insert(id.clone(), after.0.map(Cow::into_owned));
        }
        if before.1 != after.1 {
            diff.places.insert(id.clone(), after.1.map(Cow::into_owned));
        }
    }
}

impl<'a> TaskEntries<'a> {
    pub(super) fn of(view: &StoreView, context: TaskContext<'a>) -> Self {
        let reachability = match context.node {
            Some(node) if is_up(node) && !context.task.is_disconnected() => Reachability::Reachable,
            Some(_) if context.task.is_expected_to_run() => Reachability::Interrupted,
            Some(_) | None => Reachability::Unreachable,
        };
        Self {
            context,
            reachability,
            endpoint: table_endpoint(view, context.task, context.service),
            placement: table_placement(view, context),
        }
    }

    /// Returns the entries for a node that has the task in its scope.
    pub(super) fn seen_by(&self, node: &NodeId) -> SeenEntries<'_> {
        let endpoint = self.endpoint.as_ref();
        let placement = self.placement.as_ref().filter(|placement| placement.is_for(node));
        let is_own = self.context.task.node.as_ref() == Some(node);
        match self.reachability {
            Reachability::Interrupted if !is_own => (
                endpoint.map(|endpoint| {
                    Cow::Owned(TableEndpoint {
                        draining: true,
                        ..endpoint.clone()
                    })
                }),
                placement.map(|placement| {
                    Cow::Owned(TablePlacement {
                        names: None,
                        ..placement.clone()
                    })
                }),
            ),
            Reachability::Unreachable if !is_own => (None, None),
            Reachability::Reachable | Reachability::Interrupted | Reachability::Unreachable => {
                (endpoint.map(Cow::Borrowed), placement.map(Cow::Borrowed))
            }
        }
    }

    /// Returns the entries that belong in a node's tables.
    fn for_node(&self, node: &NodeId, scope: &Scope) -> SeenEntries<'_> {
        if scope.has_endpoint(node, self.context.task, self.context.service) {
            self.seen_by(node)
        } else {
            (None, None)
        }
    }
}
