//! `shoal image prune`.
//!
//! As in Docker, tagged images are only removed with `--all`. Images that the cluster needs are kept.

use super::Client;
use crate::{
    commands::now,
    connect::Connection,
    filter::{Filter, FilterArgs},
    output::print,
    response::rpc_error,
    terminal::confirm,
    units::{human_size, parse_time},
};
use anyhow::Result;
use shoal_api::v1::{self, image_removal::Removal};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PruneArgs {
    /// Remove all unused images, not just dangling ones
    #[arg(short, long)]
    all: bool,
    /// Filter by until=TIME (created before, e.g., 24h), label=KEY[=VALUE] or label!=KEY[=VALUE]
    #[arg(long, value_name = "FILTER")]
    filter: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(client: &Client, args: PruneArgs) -> Result<()> {
    let filter = FilterArgs::from(args.filter);
    filter.check(&["dangling", "label", "label!", "until"])?;
    let dangling = filter.values("dangling");
    let all = args.all || dangling.iter().any(|value| value == "false" || value == "0");
    let scope = if all {
        "all images that no container, service or retained revision uses"
    } else {
        "all dangling images"
    };
    if !args.force && !confirm(&format!("WARNING! This will remove {scope}."))? {
        return Ok(());
    }
    let connection = client.connect().await?;
    let (text, bytes) = prune(&connection, all, &filter).await?;
    print(&format!("{text}Total reclaimed space: {}\n", human_size(bytes)))
}

/// Prunes images. Returns the report and the number of bytes reclaimed.
pub(crate) async fn prune(connection: &Connection, all: bool, filter: &FilterArgs) -> Result<(String, u64)> {
    let request = v1::ImagePruneRequest {
        all,
        labels: filter.values("label"),
        without_labels: filter.values("label!"),
        created_before: parse_until(filter)?,
        ..v1::ImagePruneRequest::default()
    };
    let response = connection.local().image_prune(request).await;
    let pruned = response.map_err(rpc_error)?.into_inner();
    for Removal::Untagged(name) | Removal::Deleted(name) in pruned.removed.iter().flat_map(|it| &it.removal) {
        crate::journal::record("image", name, v1::StackAction::Remove, "");
    }
    Ok((format_removals(&pruned.removed), pruned.reclaimed_bytes))
}

/// Returns the earliest `until` filter value, or 0 if there is none.
pub(crate) fn parse_until(filter: &FilterArgs) -> Result<i64> {
    let times = filter.values("until").into_iter().map(|text| {
        let time = parse_time(&text, now());
        time.map_err(|expected| crate::failure::usage(format!("--filter until: {expected}")))
    });
    let times: Vec<_> = times.collect::<Result<_>>()?;
    Ok(times.into_iter().map(|time| time.0).min().unwrap_or(0))
}

fn format_removals(removed: &[v1::ImageRemoval]) -> String {
    if removed.is_empty() {
        return String::new();
    }
    let lines = removed.iter().map(|removal| match &removal.removal {
        Some(Removal::Untagged(name)) => format!("untagged: {name}\n"),
        Some(Removal::Deleted(id)) => format!("deleted: {id}\n"),
        None => String::new(),
    });
    format!("Deleted Images:\n{}\n", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_removals_like_docker() {
        assert_eq!(format_removals(&[]), "");
        let removal = |removal| v1::ImageRemoval {
            removal: Some(removal),
        };
        let removed = [
            removal(Removal::Untagged("app:1".to_owned())),
            removal(Removal::Deleted("sha256:ab".to_owned())),
        ];
        assert_eq!(
            format_removals(&removed),
            "Deleted Images:\nuntagged: app:1\ndeleted: sha256:ab\n\n"
        );
    }
}
