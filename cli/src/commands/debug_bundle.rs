//! `shoal debug-bundle`: collects versions, problems and the daemons' logs in a tar file.
//!
//! It reads no spec, secret or container log. A part that cannot be read holds its error instead, because the bundle is most
//! needed when the cluster is broken.

use super::{Client, node::list_nodes, now, status::describe};
use crate::{
    connect::Connection,
    output::{note_line, print},
    response::rpc_error,
};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, stream};
use shoal_api::v1;
use shoal_core::report::problems::redact;
use std::{fs::File, path::PathBuf, time::Duration};

/// The wait for one part, and the number of nodes that are read at a time.
const PART_TIMEOUT: Duration = Duration::from_secs(15);
const CONCURRENCY: usize = 16;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DebugBundleArgs {
    /// File to create
    #[arg(short, long, value_name = "FILE", default_value = "shoal-debug.tar")]
    output: PathBuf,
}

pub(crate) async fn run(client: &Client, args: DebugBundleArgs) -> Result<()> {
    ensure!(
        args.output.as_os_str() != "-",
        "the bundle cannot go to standard output; name a file"
    );
    let connection = &client.connect().await?;
    let path = args.output.display();
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.write(true).create_new(true).open(&args.output);
    let mut archive = tar::Builder::new(file.with_context(|| format!("cannot create {path}"))?);
    let (problems, nodes) = tokio::join!(bounded(problems(connection)), bounded(list_nodes(connection)));
    // Without a list of the nodes, the connected one can still answer.
    let ids = nodes.as_ref().map_or(vec![None], |all| {
        all.iter().map(|it| Some(it.node.id.to_string())).collect()
    });
    let nodes = nodes.map(|all| Vec::from_iter(all.iter().map(|it| describe_node(&it.node))).join("\n"));
    let logs = stream::iter(ids).map(|id| async move {
        (
            format!("{}.log", id.as_deref().unwrap_or("local")),
            bounded(daemon_log(connection, id)).await,
        )
    });
    let summaries = [
        ("problems.txt".to_owned(), problems),
        ("nodes.txt".to_owned(), nodes),
    ];
    let mut parts = stream::iter(summaries).chain(logs.buffered(CONCURRENCY));
    let mut has_any = false;
    while let Some((name, text)) = parts.next().await {
        has_any |= text.is_ok();
        let text = text.unwrap_or_else(|error| {
            note_line(&format!("warning: {name} was not collected: {error:#}"));
            format!("not collected: {error:#}")
        });
        let text = String::from_iter(text.lines().map(|line| redact(line) + "\n"));
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now().0.unsigned_abs() / 1_000_000_000);
        archive.append_data(&mut header, format!("shoal-debug/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.sync_all()?;
    ensure!(
        has_any,
        "nothing could be collected, so {path} holds only the errors"
    );
    print(&format!("{path}\n"))
}

async fn bounded<T>(part: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(PART_TIMEOUT, part)
        .await
        .context("no response")?
}

async fn problems(connection: &Connection) -> Result<String> {
    let response = connection
        .problems()
        .list_problems(v1::ListProblemsRequest {})
        .await
        .map_err(rpc_error)?;
    Ok(response.get_ref().problems.iter().map(describe).collect())
}

async fn daemon_log(connection: &Connection, node: Option<String>) -> Result<String> {
    let connection = node
        .iter()
        .try_fold(connection.clone(), |it, node| it.for_node(node))?;
    let response = connection
        .local()
        .daemon_log(v1::DaemonLogRequest {})
        .await
        .map_err(rpc_error)?;
    Ok(response.get_ref().lines.join("\n"))
}

fn describe_node(node: &shoal_core::model::Node) -> String {
    let host = node.description.clone().unwrap_or_default();
    let state = format!(
        "{:?} {:?} {:?}",
        node.spec.role, node.status.state, node.spec.availability
    );
    [
        node.id.as_str(),
        node.name(),
        &host.engine_version,
        &host.platform.arch,
        &state,
        &node.health(),
    ]
    .join(" ")
}
