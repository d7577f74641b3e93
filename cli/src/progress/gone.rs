//! Waits on the watch until nothing of removed services is left, except on nodes that are down.
//!
//! Called by `service rm` and `stack rm`, which by themselves return as soon as the removal is stored.

use super::{Seen, Watch};
use crate::{connect::Connection, failure::Exit, output::note_line, verb::node::list_nodes};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::model::{NodeId, NodeState};
use std::{collections::BTreeMap, time::Duration};
use tokio::sync::watch;

/// How often the nodes are listed while tasks are left: the watch has no nodes.
const LOOK: Duration = Duration::from_secs(1);

// The flag of verbs that remove; as Docker's `stack rm` they do not wait unless told to.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct GoneArgs {
    /// Return when the removal is stored; with --detach=false when the containers have ended, except on
    /// nodes that are down
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(crate) detach: bool,
}

/// Waits until no task of these services (ids) is left.
pub(crate) async fn until_gone(connection: &Connection, services: Vec<String>) -> Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let request = v1::WatchRequest {
        kinds: vec![v1::Kind::Task.into()],
        services,
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let tasks = Watch::open(connection, request).await?;
    let left = watch::Sender::new(Left::default());
    tokio::select! {
        ended = follow(tasks, &left) => ended.context("not followed to its end, though the removal goes on"),
        names = only_on_nodes_that_are_down(connection, &left) => {
            note_line(&format!(
                "Not waiting for nodes that are down ({}): each ends its containers when it comes back.",
                names.join(", ")
            ));
            Ok(())
        }
        _ = tokio::signal::ctrl_c() => {
            note_line("Interrupted: the cluster goes on removing.");
            Err(Exit(130).into())
        }
    }
}

async fn follow(mut tasks: Watch<'_>, left: &watch::Sender<Left>) -> Result<()> {
    while !left.borrow().nothing() {
        let seen = tasks.next().await?;
        left.send_modify(|left| seen.into_iter().for_each(|seen| left.take(seen)));
    }
    Ok(())
}

/// Returns the names of those nodes. The cluster keeps their tasks until they come back, which may be never.
async fn only_on_nodes_that_are_down(connection: &Connection, left: &watch::Sender<Left>) -> Vec<String> {
    loop {
        tokio::time::sleep(LOOK).await;
        // If no manager answers for long, the watch says so.
        let nodes = list_nodes(connection).await.unwrap_or_default();
        let down = nodes.iter().filter(|it| it.node.status.state == NodeState::Down);
        let down: BTreeMap<_, _> = down.map(|it| (&it.node.id, it.hostname())).collect();
        let left = left.borrow();
        let names = left
            .tasks
            .values()
            .map(|node| Some((*down.get(node.as_ref()?)?).to_owned()));
        if let Some(mut names) = names.collect::<Option<Vec<_>>>()
            && left.whole
            && !names.is_empty()
        {
            names.sort();
            names.dedup();
            return names;
        }
    }
}

/// The tasks that are still there, with their nodes; nothing is known before the snapshot is whole.
#[derive(Debug, Default)]
struct Left {
    tasks: BTreeMap<String, Option<NodeId>>,
    whole: bool,
}

impl Left {
    fn take(&mut self, seen: Seen) {
        match seen {
            Seen::Task(task) => drop(self.tasks.insert(task.id.to_string(), task.node)),
            Seen::TaskRemoved(task) => drop(self.tasks.remove(task.id.as_str())),
            Seen::Reset => *self = Self::default(),
            Seen::SnapshotEnd { .. } => self.whole = true,
            Seen::Service(_) | Seen::ServiceRemoved(_) => {}
        }
    }

    fn nothing(&self) -> bool {
        self.whole && self.tasks.is_empty()
    }
}
