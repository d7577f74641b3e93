//! `shoal cluster resume`: shows how the nodes differ from a restored backup, and ends the hold once confirmed.

use super::Client;
use crate::{
    commands::{now, volume::operations::recover_all},
    connect::Connection,
    failure::{Exit, usage},
    output::{layout, one_line, print},
    response::rpc_error,
    terminal::{confirm, stdin_is_terminal},
    units::{ago, rfc3339},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::WallTime;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Only show the differences; the cluster stays on hold
    #[arg(long, conflicts_with = "force")]
    dry_run: bool,
    /// Then restore the volumes of the nodes that have not rejoined, as `shoal volume recover --all` does
    #[arg(long, conflicts_with = "dry_run")]
    restore_volumes: bool,
}

pub(crate) async fn run(client: &Client, args: ResumeArgs) -> Result<()> {
    let connection = client.connect().await?;
    print(&describe(&resume(&connection, true).await?))?;
    if args.dry_run {
        return Ok(());
    }
    if !args.force && !stdin_is_terminal() {
        return Err(usage("the cluster is still on hold; give --force to resume it"));
    }
    if !args.force && !confirm("\nWARNING! This will resume the cluster, with these effects.")? {
        print("The cluster is still on hold.\n")?;
        return Err(Exit(1).into());
    }
    resume(&connection, false).await?;
    print("\nThe cluster was resumed.\n")?;
    if args.restore_volumes {
        recover_all(client).await?;
    }
    Ok(())
}

async fn resume(connection: &Connection, dry_run: bool) -> Result<v1::ResumeClusterResponse> {
    let response = connection
        .cluster_backups()
        .resume(v1::ResumeClusterRequest { dry_run })
        .await;
    Ok(response.map_err(rpc_error)?.into_inner())
}

fn describe(response: &v1::ResumeClusterResponse) -> String {
    let time = WallTime(response.hold.unwrap_or_default().backup_time);
    let mut text = format!(
        "The cluster has the state of {} ({}).\n",
        rfc3339(time),
        ago(time, now())
    );
    for (title, differences) in [
        ("Tasks that will end", &response.ending),
        ("Tasks that will start or change", &response.starting),
        ("Nodes that have not rejoined", &response.absent),
    ] {
        let Some(differences) = differences.as_ref().filter(|it| !it.items.is_empty()) else {
            text.push_str(&format!("\n{title}: none\n"));
            continue;
        };
        let line =
            |item: &v1::HoldDifference| format!("  {}\t{}", one_line(&item.name), one_line(&item.detail));
        let lines: Vec<String> = differences.items.iter().map(line).collect();
        text.push_str(&format!("\n{title}:\n{}", layout(&lines)));
        if differences.omitted > 0 {
            text.push_str(&format!("  and {} more\n", differences.omitted));
        }
    }
    text
}
