//! `shoal image prune`.
//!
//! As with Docker, images with a tag are only removed with `--all`. What a container or a task uses stays.

use super::Client;
use crate::{
    connect::Connection,
    filter::{Filter, FilterArgs},
    output::print,
    terminal::confirm,
    units::{human_size, parse_time},
    verb::now,
    wire::refused,
};
use anyhow::Result;
use shoal_api::v1::{self, image_removal::Removal};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PruneArgs {
    /// Remove all unused images, not just those without a tag
    #[arg(short, long)]
    all: bool,
    /// Only those that match: until=TIME (made before, such as 24h), label=KEY[=VALUE] or label!=KEY[=VALUE]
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
    let what = match all {
        true => "all images that no container and no task uses",
        false => "all dangling images",
    };
    if !args.force && !confirm(&format!("WARNING! This will remove {what}."))? {
        return Ok(());
    }
    let connection = client.connect().await?;
    let (text, bytes) = prune(&connection, all, &filter).await?;
    print(&format!("{text}Total reclaimed space: {}\n", human_size(bytes)))
}

/// Removes images; what is to be said of it, and the bytes that are free.
pub(crate) async fn prune(connection: &Connection, all: bool, filter: &FilterArgs) -> Result<(String, u64)> {
    let request = v1::ImagePruneRequest {
        all,
        labels: filter.values("label"),
        without_labels: filter.values("label!"),
        created_before: until(filter)?,
        steps_only: false,
    };
    let answer = connection.local().image_prune(request).await;
    let pruned = answer.map_err(refused)?.into_inner();
    Ok((said(&pruned.removed), pruned.reclaimed_bytes))
}

/// The earliest of the times that are named, 0 without any.
pub(crate) fn until(filter: &FilterArgs) -> Result<i64> {
    let times = filter.values("until").into_iter().map(|text| {
        let time = parse_time(&text, now());
        time.map_err(|expected| crate::failure::usage(format!("--filter until: {expected}")))
    });
    let times: Vec<_> = times.collect::<Result<_>>()?;
    Ok(times.into_iter().map(|time| time.0).min().unwrap_or(0))
}

fn said(removed: &[v1::ImageRemoval]) -> String {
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
    fn what_was_removed_is_said_in_dockers_words() {
        assert_eq!(said(&[]), "");
        let removal = |removal| v1::ImageRemoval {
            removal: Some(removal),
        };
        let removed = [
            removal(Removal::Untagged("app:1".to_owned())),
            removal(Removal::Deleted("sha256:ab".to_owned())),
        ];
        assert_eq!(
            said(&removed),
            "Deleted Images:\nuntagged: app:1\ndeleted: sha256:ab\n\n"
        );
    }
}
