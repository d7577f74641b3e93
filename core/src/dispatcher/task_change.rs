//! How a batch changed one task's entries in the network tables. Computed once and shared by all sessions.

use super::{
    batch::Batch,
    names::TaskContext,
    scope::{Scope, is_visible_to, table_endpoint, table_placement},
    tables::{TableEndpoint, TablePlacement, TablesDiff},
};
use crate::{
    model::{NodeId, TaskId},
    store::StoreView,
};
use std::collections::BTreeMap;

/// The changes of the tasks that sessions have asked for so far.
pub(super) struct TaskChanges<'a> {
    view: &'a StoreView,
    batch: &'a Batch,
    computed: BTreeMap<TaskId, TaskChange<'a>>,
}

/// A task's entries before and after a batch.
pub(super) struct TaskChange<'a>([Option<TaskEntries<'a>>; 2]);

struct TaskEntries<'a> {
    context: TaskContext<'a>,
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
        let (view, batch) = (self.view, self.batch);
        let entries = |context: TaskContext<'a>| TaskEntries {
            context,
            endpoint: table_endpoint(view, context.task, context.service),
            placement: table_placement(view, context),
        };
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
        let [before, after] = self.0.each_ref().map(|side| match side {
            Some(side) => (side.endpoint.as_ref(), side.placement.as_ref()),
            None => (None, None),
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
            diff.endpoints.insert(id.clone(), after.0.cloned());
        }
        if before.1 != after.1 {
            diff.places.insert(id.clone(), after.1.cloned());
        }
    }
}

impl TaskEntries<'_> {
    /// Returns the entries that belong in a node's tables.
    fn for_node(&self, node: &NodeId, scope: &Scope) -> (Option<&TableEndpoint>, Option<&TablePlacement>) {
        let TaskContext {
            task,
            service,
            node: task_node,
        } = self.context;
        if !scope.has_endpoint(node, task, service) || !is_visible_to(node, task, task_node) {
            return (None, None);
        }
        let placement = self.placement.as_ref().filter(|placement| placement.is_for(node));
        (self.endpoint.as_ref(), placement)
    }
}
