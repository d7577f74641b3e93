//! `shoal stats`: displays the resource usage of containers, updated every second.
//!
//! Rates are the difference between two readings, so the first table appears after one second.

mod cluster;

use super::{Client, NodeArg, resolve::ContainerResolver};
use crate::{
    complete::{Names, names},
    output::{Format, escape_controls, print, print_bytes},
    response::rpc_error,
    terminal::stdout_is_terminal,
    view::stats::{Readings, listing},
};
use anyhow::Result;
use shoal_api::v1;
use std::collections::BTreeMap;
use tonic::Streaming;

/// Escape sequences for redrawing in place: move to the top, then clear the rest of each line and everything
/// below.
const CURSOR_HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K\n";
const CLEAR_BELOW: &str = "\x1b[J";
const CLEAR_SCREEN: &str = "\x1b[2J";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StatsArgs {
    /// Show all containers (default: only running ones)
    #[arg(short, long)]
    all: bool,
    /// Show the CPU and memory of the tasks on all nodes, every 5 seconds
    #[arg(long, conflicts_with_all = ["all", "node", "containers"])]
    cluster: bool,
    /// Print the first result and exit
    #[arg(long)]
    no_stream: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Output format: `table`, `json` (one object per line), or a template such as '{{.Name}}' or 'table
    /// {{.Name}}\t{{.CPUPerc}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
    #[command(flatten)]
    node: NodeArg,
    /// Containers or tasks: SERVICE.SLOT, an ID or an ID prefix (default: all running containers of the node)
    #[arg(value_name = "CONTAINER", add = names(Names::Tasks))]
    containers: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: StatsArgs) -> Result<()> {
    if args.cluster {
        return cluster::run(client, args).await;
    }
    let resolver = ContainerResolver::new(client, args.node.clone()).await?;
    let mut streams = open_streams(&resolver, &args).await?;
    let is_drawn = stdout_is_terminal() && !args.no_stream;
    let mut before = Readings::default();
    let mut is_first = true;
    loop {
        let now = next_readings(&mut streams).await?;
        if streams.is_empty() && now.is_empty() {
            return Ok(());
        }
        // CPU usage is computed from two readings, so skip the first one unless no container is running.
        if !before.is_empty() || !now.values().any(|stats| stats.running) {
            let text = listing(&now, &before, args.no_trunc, args.format.as_ref())?;
            if is_drawn {
                draw(&text, std::mem::take(&mut is_first))?;
            } else {
                print(&text)?;
            }
            if args.no_stream {
                return Ok(());
            }
        }
        before = now;
    }
}

/// Opens one stream per node that has any of the containers.
async fn open_streams(
    resolver: &ContainerResolver,
    args: &StatsArgs,
) -> Result<Vec<Streaming<v1::ContainerStatsResponse>>> {
    let mut nodes = BTreeMap::new();
    if args.containers.is_empty() {
        nodes.insert(String::new(), (resolver.default_connection().clone(), Vec::new()));
    }
    for name in &args.containers {
        let target = resolver.resolve(name).await?;
        let node = nodes.entry(target.node);
        let (_, containers) = node.or_insert_with(|| (target.connection, Vec::new()));
        containers.push(target.container);
    }
    let mut streams = Vec::new();
    for (connection, containers) in nodes.into_values() {
        let all = args.all;
        let request = v1::ContainerStatsRequest { containers, all };
        let stream = connection.local().container_stats(request).await;
        streams.push(stream.map_err(rpc_error)?.into_inner());
    }
    Ok(streams)
}

/// Returns the next readings from all nodes. A node ends its stream once all its containers have exited.
async fn next_readings(streams: &mut Vec<Streaming<v1::ContainerStatsResponse>>) -> Result<Readings> {
    let mut readings = Readings::default();
    let mut active = Vec::new();
    for mut stream in std::mem::take(streams) {
        if let Some(reading) = stream.message().await.map_err(rpc_error)? {
            readings.extend(
                reading
                    .containers
                    .into_iter()
                    .map(|stats| (stats.id.clone(), stats)),
            );
            active.push(stream);
        }
    }
    *streams = active;
    Ok(readings)
}

fn draw(text: &str, is_first: bool) -> Result<()> {
    let clear = if is_first { CLEAR_SCREEN } else { "" };
    let lines = escape_controls(text).replace('\n', CLEAR_LINE);
    print_bytes(format!("{clear}{CURSOR_HOME}{lines}{CLEAR_BELOW}").as_bytes())
}
