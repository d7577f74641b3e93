//! Finds the node on which to export or import a volume or data folder.

use super::Client;
use crate::{
    commands::node::list_nodes,
    connect::Connection,
    failure::hinted,
    output::note_line,
    response::{collect, rpc_error},
};
use anyhow::{Context, Result};
use shoal_api::v1::{self, VolumeState};
use std::path::{Component, Path, PathBuf};

/// A volume or data folder on one node.
pub(super) struct DataTarget {
    pub(super) name: String,
    pub(super) connection: Connection,
    /// The cluster's copies of it, on any node.
    pub(super) copies: Vec<v1::VolumeSummary>,
}

/// Connects to `node`, or else to the only node that has the data, or else to the client's own node.
pub(super) async fn locate(client: &Client, node: Option<String>, name: &str) -> Result<DataTarget> {
    let name = data_name(name)?;
    let connection = client.connect().await?;
    let listed = connection
        .volumes()
        .list_volumes(v1::ListVolumesRequest { sizes: false })
        .await;
    let has_leader = listed.is_ok();
    let mut copies = match listed {
        Ok(batches) => collect(batches.into_inner(), |batch| batch.volumes).await?,
        Err(_) if node.is_some() => Vec::new(),
        Err(status) if connection.is_remote() => return Err(rpc_error(status)),
        // A worker, or a manager without a quorum, still has its own data.
        Err(status) => {
            note_line(&format!(
                "Using this node without looking at others: {}",
                status.message()
            ));
            Vec::new()
        }
    };
    copies.retain(|copy| Path::new(&name).starts_with(&copy.name) && copy.state() != VolumeState::Removed);
    if copies.iter().any(|copy| copy.name == name) {
        copies.retain(|copy| copy.name == name);
    }
    let connection = match (node, &copies[..]) {
        (Some(node), _) => connection.for_node(&node)?,
        // A call on the local socket is audited only if it names its node.
        (None, []) if has_leader => match list_nodes(&connection).await?.iter().find(|it| it.is_self) {
            Some(own) => connection.for_node(own.node.id.as_str())?,
            None => connection,
        },
        (None, []) => connection,
        (None, [only]) if only.state() == VolumeState::Unreachable => {
            let message = format!("{name} is on node {}, which is not reachable", only.hostname);
            return Err(hinted(
                message,
                "Bring the node back, or recover its volumes with `shoal volume recover`.",
            ));
        }
        (None, [only]) => connection.for_node(&only.node)?,
        (None, several) => {
            let hosts: Vec<_> = several.iter().map(|copy| copy.hostname.as_str()).collect();
            let message = format!("{name} is on several nodes: {}", hosts.join(", "));
            return Err(hinted(message, "Choose one with --node."));
        }
    };
    Ok(DataTarget {
        name,
        connection,
        copies,
    })
}

/// Turns a path such as `./uploads/` into the absolute path by which the cluster knows the folder.
fn data_name(name: &str) -> Result<String> {
    if cfg!(windows) || !matches!(name.split_once('/'), Some(("" | "." | "..", _))) {
        return Ok(name.to_owned());
    }
    let mut path = PathBuf::new();
    for component in std::path::absolute(name)
        .context("cannot find the current directory")?
        .components()
    {
        match component {
            Component::ParentDir => drop(path.pop()),
            other => path.push(other),
        }
    }
    Ok(path.display().to_string())
}
