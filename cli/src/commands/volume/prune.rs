//! `shoal volume prune`.
//!
//! As in Docker, named volumes are only removed with `--all`, and the volumes of plugins never.

use super::Client;
use crate::{
    filter::{Filter, FilterArgs},
    output::print,
    response::rpc_error,
    terminal::confirm_or_require_force,
    units::human_size,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PruneArgs {
    /// Remove all unused volumes, not just anonymous ones
    #[arg(short, long)]
    all: bool,
    /// Do not prompt for confirmation; required without a terminal
    #[arg(short, long)]
    force: bool,
    /// Filter by label=KEY[=VALUE] or label!=KEY[=VALUE]; all=true is the same as --all
    #[arg(long, value_name = "FILTER")]
    filter: Vec<Filter>,
}

pub(super) async fn run(client: &Client, args: PruneArgs) -> Result<()> {
    let filter = FilterArgs::from(args.filter);
    filter.check(&["all", "label", "label!"])?;
    let by_filter = filter
        .values("all")
        .iter()
        .any(|value| value == "true" || value == "1");
    let all = args.all || by_filter;
    let scope = if all {
        "all volumes that no container or service uses, including their data"
    } else {
        "all anonymous volumes that no container uses, including their data"
    };
    if !confirm_or_require_force(args.force, scope)? {
        return Ok(());
    }
    let connection = client.connect().await?;
    let request = v1::VolumePruneRequest {
        all,
        labels: filter.values("label"),
        without_labels: filter.values("label!"),
        except: Vec::new(),
    };
    let result = connection.local().volume_prune(request).await;
    let response = result.map_err(rpc_error)?.into_inner();
    super::trash::report(response.deletion, &response.removed);
    print(&format_report(&response.removed, response.reclaimed_bytes))
}

fn format_report(removed: &[String], reclaimed_bytes: u64) -> String {
    let mut text = String::new();
    if !removed.is_empty() {
        text.push_str(&format!("Deleted Volumes:\n{}\n\n", removed.join("\n")));
    }
    text + &format!("Total reclaimed space: {}\n", human_size(reclaimed_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_report_like_docker() {
        assert_eq!(format_report(&[], 0), "Total reclaimed space: 0B\n");
        let names = ["a".to_owned(), "b".to_owned()];
        assert_eq!(
            format_report(&names, 4_260_000),
            "Deleted Volumes:\na\nb\n\nTotal reclaimed space: 4.26MB\n"
        );
    }
}
