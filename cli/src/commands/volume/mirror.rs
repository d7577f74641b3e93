//! Changes a volume's mirror, and follows the change. The nodes carry it out, so it continues if the command is interrupted.

use super::ls::cluster_volumes;
use crate::{
    commands::{request_id, service::print_warnings},
    connect::Connection,
    failure::hinted,
    output::{note_line, one_line},
    response::rpc_error,
};
use anyhow::{Result, ensure};
use shoal_api::v1::{self, StackAction, change_mirror_request::Change};
use shoal_core::model::Bytes;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a mirror may be stuck, or the cluster without a leader, before the command gives up.
const STUCK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, clap::Args)]
#[group(multiple = false)]
#[command(next_help_heading = "Mirror")]
pub(crate) struct MirrorFlags {
    /// Keep a synchronous copy of this size on a second node, or grow it; a conversion restarts the tasks
    #[arg(long, value_name = "SIZE")]
    mirror: Option<Bytes>,
    /// Convert it back to a plain volume, which restarts the tasks
    #[arg(long)]
    mirror_rm: bool,
    /// Replace the standby with this node
    #[arg(long, value_name = "NODE")]
    standby: Option<String>,
}

impl MirrorFlags {
    pub(super) fn change(self) -> Option<Change> {
        self.mirror
            .map(|it| Change::Size(it.0))
            .or(self.standby.map(Change::Standby))
            .or(self.mirror_rm.then_some(Change::Unmirror(true)))
    }
}

pub(super) async fn apply(connection: &Connection, name: &str, change: Change) -> Result<()> {
    let request = v1::ChangeMirrorRequest {
        name: name.to_owned(),
        request_id: request_id(),
        change: Some(change.clone()),
    };
    print_warnings(
        &connection
            .mirrors()
            .change_mirror(request)
            .await
            .map_err(rpc_error)?
            .get_ref()
            .warnings,
    );
    let ends = matches!(
        change,
        Change::Unmirror(_) | Change::UnmirrorUnused(_) | Change::Delete(_)
    );
    let result = follow(connection, name, |it| it.is_settled)
        .await?
        .and_then(|it| it.mirror);
    ensure!(
        result.is_none() == ends,
        "another command has changed the mirror of {name}"
    );
    if let (Change::Standby(node), Some(result)) = (change, result) {
        let nodes = crate::commands::node::list_nodes(connection).await?;
        ensure!(
            result.standby == node
                || nodes
                    .iter()
                    .any(|it| it.hostname() == result.standby && it.node.id.as_str().starts_with(&node)),
            "the standby is on {} instead",
            result.standby
        );
    }
    Ok(())
}

/// Ends the mirror of a volume that is to be removed, and returns the ID of its primary's node. That keeps a plain volume, unless
/// `now` is set. Returns `None` for another volume, and if this node cannot ask a manager.
pub(super) async fn end(
    connection: &Connection,
    name: &str,
    node: Option<&str>,
    now: bool,
) -> Result<Option<String>> {
    let rows = cluster_volumes(connection, false).await.unwrap_or_default();
    let Some(row) = rows
        .into_iter()
        .find(|row| row.name == name && row.mirror.is_some())
    else {
        return Ok(None);
    };
    if node.is_some_and(|node| node != row.hostname && !row.node.starts_with(node)) {
        return Ok(None);
    }
    if !now {
        apply(connection, name, Change::UnmirrorUnused(true)).await?;
        return Ok(Some(row.node));
    }
    apply(connection, name, Change::Delete(true)).await?;
    let start = Instant::now();
    while cluster_volumes(connection, false)
        .await?
        .iter()
        .any(|it| it.name == name && it.node == row.node && it.state() == v1::VolumeState::Available)
    {
        ensure!(
            start.elapsed() < STUCK_TIMEOUT,
            "the mirror has ended, but node {} still has {name}",
            row.hostname
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Some(row.node))
}

/// Waits until a moved or recovered mirror serves on the node with this ID.
pub(super) async fn follow_move(connection: &Connection, name: &str, node: &str) -> Result<()> {
    let row = follow(connection, name, |it| {
        it.is_settled || (it.is_serving && it.standby.is_empty())
    })
    .await?
    .unwrap_or_default();
    ensure!(
        row.node == node,
        "{name} has not moved; see `shoal volume ls --cluster`"
    );
    crate::output::print(&format!("{name} is on node {}\n", one_line(&row.hostname)))
}

/// Waits for the mirrors that a deploy has changed.
pub(crate) async fn follow_deploy(connection: &Connection, response: &v1::DeployStackResponse) -> Result<()> {
    for (name, action) in declared(response) {
        // An earlier deploy may have been interrupted.
        follow(connection, name, |it| {
            it.is_settled || (action == StackAction::Keep && it.is_serving)
        })
        .await?;
    }
    Ok(())
}

/// Warns of the stack's mirrors that its file does not declare. An edit of a file never removes a second copy.
pub(crate) async fn warn_of_undeclared(
    connection: &Connection,
    volumes: &BTreeSet<String>,
    response: &v1::DeployStackResponse,
) {
    let rows = if volumes.is_empty() {
        Vec::new()
    } else {
        cluster_volumes(connection, false).await.unwrap_or_default()
    };
    for row in rows.iter().filter(|row| {
        row.mirror.is_some() && volumes.contains(&row.name) && declared(response).all(|it| it.0 != row.name)
    }) {
        note_line(&format!(
            "Volume {0} keeps its mirror, which the file does not declare; `shoal volume update {0} --mirror-rm` removes it",
            row.name
        ));
    }
}

pub(crate) fn declared(response: &v1::DeployStackResponse) -> impl Iterator<Item = (&str, StackAction)> {
    let settings = response.settings.iter();
    settings.filter_map(|setting| Some((setting.mirror.as_deref()?, setting.action())))
}

/// Prints the mirror's state until it is done. Returns `None` once the volume has no mirror.
async fn follow(
    connection: &Connection,
    name: &str,
    is_done: impl Fn(&v1::MirrorSummary) -> bool,
) -> Result<Option<v1::VolumeSummary>> {
    let mut shown = String::new();
    let mut progressed = Instant::now();
    loop {
        let state = match cluster_volumes(connection, false)
            .await
            .map(|all| all.into_iter().find(|it| it.name == name && it.mirror.is_some()))
        {
            Ok(Some(v1::VolumeSummary { mirror: Some(it), .. })) if !is_done(&it) => it,
            Ok(row) => return Ok(row),
            Err(error) => v1::MirrorSummary {
                status: error.to_string(),
                is_stuck: true,
                ..Default::default()
            },
        };
        let line = one_line(&format!("the mirror of {name}: {}", state.status));
        if !state.is_stuck {
            progressed = Instant::now();
        } else if state.has_failed {
            return Err(hinted(
                line,
                "The data is unchanged. Correct that, and repeat the command.",
            ));
        } else if progressed.elapsed() > STUCK_TIMEOUT {
            return Err(hinted(
                line,
                "The change continues once that is corrected; see `shoal volume ls --cluster`.",
            ));
        }
        if line != shown {
            note_line(&format!("Waiting for {line}"));
            shown = line;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
