//! `shoal stats --cluster`: displays the CPU and memory of the tasks on all nodes, from the nodes' latest samples.

use super::{Client, StatsArgs, draw};
use crate::{
    commands::service::list_tasks,
    output::{ListArgs, note, print},
    response::rpc_error,
    terminal::stdout_is_terminal,
    view::usage::{REFRESH_INTERVAL, listing, missing_notice},
};
use anyhow::Result;
use shoal_api::v1;

pub(super) async fn run(client: &Client, args: StatsArgs) -> Result<()> {
    let connection = client.connect().await?;
    let list = ListArgs {
        format: args.format,
        quiet: false,
    };
    let mut is_first = true;
    loop {
        let usage = connection.usage().get_usage(v1::GetUsageRequest::default()).await;
        let usage = usage.map_err(rpc_error)?.into_inner();
        let request = v1::ListTasksRequest {
            current_only: true,
            ..v1::ListTasksRequest::default()
        };
        let text = listing(list_tasks(&connection, request).await?, &usage, args.no_trunc).render(&list)?;
        if stdout_is_terminal() && !args.no_stream {
            draw(&text, std::mem::take(&mut is_first))?;
        } else {
            print(&text)?;
        }
        if let Some(notice) = missing_notice(&usage) {
            note(&notice);
        }
        if args.no_stream {
            return Ok(());
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}
