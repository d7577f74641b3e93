//! `shoal cluster finalize`: moves an upgraded cluster to the newest format. Also describes that step for `cluster info`.

use super::Client;
use crate::{
    commands::{node::list_nodes, request_id},
    failure::hinted,
    output::print,
    response::rpc_error,
    units::human_duration,
};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::plan::upgrade::list_names;
use std::time::Duration;

pub(crate) async fn run(client: &Client) -> Result<()> {
    let request = v1::FinalizeUpgradeRequest {
        request_id: request_id(),
    };
    let connection = client.connect().await?;
    let response = connection
        .control()
        .finalize_upgrade(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let status = response.status.context("the manager sent no status")?;
    let format = status.entry_format;
    // An older leader has nothing to finalise, because it does not know the format of the upgraded managers.
    let nodes = list_nodes(&connection).await?;
    let mut managers = nodes.iter().filter_map(|summary| summary.node.manager.as_ref());
    if managers.any(|manager| manager.entry_version > status.newest_entry_format) {
        return Err(older_manager());
    }
    let mut text = if response.previous_entry_format < format {
        format!("The upgrade is finalised. The cluster now uses entry format {format}.\n")
    } else {
        format!("The cluster already uses the newest entry format, {format}.\n")
    };
    if !status.outdated_nodes.is_empty() {
        text += &format!("These nodes still run an older version: {}\n", outdated(&status));
    }
    if !response.tied_services.is_empty() {
        let tied = response
            .tied_services
            .iter()
            .map(|(service, node)| format!("{service} on {node}"));
        text += &format!(
            "These services have written to an anonymous volume, which now ties them to their node: {}\n\
             If the files are dispensable, list their path in x-shoal.ephemeral.\n",
            Vec::from_iter(tied).join(", ")
        );
    }
    if !response.unreported_nodes.is_empty() {
        text += &format!(
            "These nodes have not reported their anonymous volumes yet: {}\n\
             `shoal volume ls --cluster` lists those that tie a service.\n",
            list_names(response.unreported_nodes.iter().map(String::as_str))
        );
    }
    print(&text)
}

fn older_manager() -> anyhow::Error {
    hinted(
        "this manager or the leader runs an older version of Shoal",
        "Upgrade all managers first; `shoal node ls` shows their versions.",
    )
}

/// Returns the rows of `cluster info`.
pub(super) fn rows(status: &v1::UpgradeStatus) -> Vec<(&'static str, String)> {
    let step = match status.finalizes_in_seconds.map(Duration::from_secs) {
        _ if !is_pending(status) => String::new(),
        Some(remaining) => format!(
            "can still be undone; `shoal cluster finalize` enables the new features (time until it happens by itself: {})",
            human_duration(remaining)
        ),
        None if status.outdated_nodes.is_empty() => {
            "can still be undone; `shoal cluster finalize` enables the new features".to_owned()
        }
        None => format!(
            "in progress; upgrade {}, then run `shoal cluster finalize`",
            outdated(status)
        ),
    };
    vec![
        ("Entry format", status.entry_format.to_string()),
        ("Upgrade", step),
    ]
}

/// Returns the `Upgrade` key of the JSON of `cluster info`.
pub(super) fn json(status: &v1::UpgradeStatus) -> Value {
    json!({
        "Pending": is_pending(status),
        "EntryFormat": status.entry_format,
        "NewestEntryFormat": status.newest_entry_format,
        "OutdatedNodes": status.outdated_nodes,
        "FinalizesInSeconds": status.finalizes_in_seconds,
    })
}

fn is_pending(status: &v1::UpgradeStatus) -> bool {
    status.entry_format < status.newest_entry_format
}

fn outdated(status: &v1::UpgradeStatus) -> String {
    list_names(status.outdated_nodes.iter().map(String::as_str))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_names_the_next_step() {
        let step = |entry_format, outdated: &[&str], finalizes_in_seconds| {
            let status = v1::UpgradeStatus {
                entry_format,
                newest_entry_format: 18,
                outdated_nodes: outdated.iter().map(|it| (*it).to_owned()).collect(),
                finalizes_in_seconds,
            };
            rows(&status).pop().unwrap().1
        };
        assert_eq!(
            step(17, &["one", "two"], None),
            "in progress; upgrade one, two, then run `shoal cluster finalize`"
        );
        let waiting = step(17, &[], Some(3 * 24 * 3600));
        assert!(
            waiting.contains("`shoal cluster finalize`") && waiting.ends_with("3 days)"),
            "{waiting}"
        );
        assert_eq!(step(18, &["one"], None), "");
    }
}
