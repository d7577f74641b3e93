//! Waits until all tasks of removed services are gone, except on nodes that are down.
//!
//! Used by `service rm` and `stack rm`, which by default return as soon as the removal is stored.

use super::{Watch, WatchEvent};
use crate::{commands::node::list_nodes, connect::Connection, failure::Exit, output::note_line};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::model::{NodeId, NodeState};
use std::{collections::BTreeMap, time::Duration};
use tokio::sync::watch;

/// Interval for listing nodes while tasks remain. The watch does not include nodes.
const NODE_POLL_INTERVAL: Duration = Duration::from_secs(1);

// The `--detach` flag of `service rm` and `stack rm`. Like Docker's `stack rm`, they do not wait by default.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct RemovalArgs {
    /// Exit once the removal is stored; use --detach=false to wait until the containers have stopped (except
    /// on nodes that are down)
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(crate) detach: bool,
}

/// Waits until the services with these IDs have no tasks left.
pub(crate) async fn wait_for_removal(connection: &Connection, services: Vec<String>) -> Result<()> {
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
    let remaining = watch::Sender::new(RemainingTasks::default());
    tokio::select! {
        ended = follow(tasks, &remaining) => ended.context("the removal continues, but its progress could not be followed"),
        names = wait_until_only_down_nodes(connection, &remaining) => {
            note_line(&format!(
                "Not waiting for nodes that are down ({}): each stops its containers when it comes \
                 back.",
                names.join(", ")
            ));
            Ok(())
        }
        _ = tokio::signal::ctrl_c() => {
            note_line("Interrupted: the removal continues in the background.");
            Err(Exit(130).into())
        }
    }
}

async fn follow(mut tasks: Watch<'_>, remaining: &watch::Sender<RemainingTasks>) -> Result<()> {
    while !remaining.borrow().is_done() {
        let seen = tasks.next().await?;
        remaining.send_modify(|remaining| seen.into_iter().for_each(|seen| remaining.apply(seen)));
    }
    Ok(())
}

/// Waits until all remaining tasks are on nodes that are down, and returns the names of those nodes. The
/// cluster keeps such tasks until the node returns, which may be never.
async fn wait_until_only_down_nodes(
    connection: &Connection,
    remaining: &watch::Sender<RemainingTasks>,
) -> Vec<String> {
    loop {
        tokio::time::sleep(NODE_POLL_INTERVAL).await;
        // Ignore errors: the watch reports a lasting manager outage.
        let nodes = list_nodes(connection).await.unwrap_or_default();
        let down = nodes.iter().filter(|it| it.node.status.state == NodeState::Down);
        let down: BTreeMap<_, _> = down.map(|it| (&it.node.id, it.hostname())).collect();
        let remaining = remaining.borrow();
        let names = remaining
            .tasks
            .values()
            .map(|node| Some((*down.get(node.as_ref()?)?).to_owned()));
        if let Some(mut names) = names.collect::<Option<Vec<_>>>()
            && remaining.is_synced
            && !names.is_empty()
        {
            names.sort();
            names.dedup();
            return names;
        }
    }
}

/// The remaining tasks and their nodes. Incomplete until the snapshot has ended.
#[derive(Debug, Default)]
struct RemainingTasks {
    tasks: BTreeMap<String, Option<NodeId>>,
    is_synced: bool,
}

impl RemainingTasks {
    fn apply(&mut self, event: WatchEvent) {
        match event {
            WatchEvent::Task(task) => drop(self.tasks.insert(task.id.to_string(), task.node)),
            WatchEvent::TaskRemoved(task) => drop(self.tasks.remove(task.id.as_str())),
            WatchEvent::Reset => *self = Self::default(),
            WatchEvent::SnapshotEnd { .. } => self.is_synced = true,
            WatchEvent::Service(_) | WatchEvent::ServiceRemoved(_) => {}
        }
    }

    fn is_done(&self) -> bool {
        self.is_synced && self.tasks.is_empty()
    }
}
