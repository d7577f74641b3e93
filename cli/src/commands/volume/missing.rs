//! `shoal volume forget` and `adopt`: the explicit steps that end a task's wait for missing data.

use super::{Client, operations::NamesArgs};
use crate::{
    commands::{multi::for_each_name, node::list_nodes, request_id},
    connect::Connection,
    response::rpc_error,
};
use anyhow::{Result, ensure};
use shoal_api::v1;
use shoal_core::{
    data::{
        host_paths,
        volumes::{self, identity},
    },
    model::{Node, NodeState},
};

pub(super) async fn forget(client: &Client, node: Option<String>, args: NamesArgs) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.names, async |name| {
        if resolve(&connection, node.as_deref(), name, false).await? {
            return Ok(());
        }
        let request = v1::ForgetVolumeRequest {
            name: name.to_owned(),
            request_id: request_id(),
        };
        let forgotten = connection.volumes().forget_volume(request).await;
        forgotten.map(drop).map_err(rpc_error)
    })
    .await
}

pub(super) async fn adopt(client: &Client, node: Option<String>, args: NamesArgs) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.names, async |name| {
        ensure!(
            resolve(&connection, node.as_deref(), name, true).await?,
            "{} {name} is not missing on a reachable node; see `shoal volume ls --cluster`, or name the node with --node",
            volumes::noun(name)
        );
        Ok(())
    })
    .await
}

/// Resolves the missing data on one node. Returns false if no node misses it.
async fn resolve(connection: &Connection, reference: Option<&str>, name: &str, adopt: bool) -> Result<bool> {
    let request = |node: Option<&Node>| v1::MissingDataResolveRequest {
        name: name.to_owned(),
        recorded: node
            .and_then(|node| identity::of(node, name))
            .map(ToString::to_string),
        adopt,
    };
    let listed = match list_nodes(connection).await {
        Ok(listed) => listed,
        // A worker cannot list the nodes, but can resolve its own data.
        Err(_) if reference.is_none() && send(connection, request(None)).await? => return Ok(true),
        Err(error) => return Err(error),
    };
    let is_candidate = |node: &&Node| match reference {
        Some(reference) => {
            node.name() == reference
                || node.id.as_str().starts_with(reference)
                    && listed.iter().all(|it| it.node.name() != reference)
        }
        None => listed.len() == 1 || volumes::reports(node, name) || host_paths::state(node, name).is_some(),
    };
    let mut nodes: Vec<&Node> = listed.iter().map(|it| &it.node).filter(is_candidate).collect();
    nodes.retain(|node| node.status.state == NodeState::Ready);
    nodes.sort_by_key(|node| !identity::is_missing(node, name));
    let missing = nodes.iter().filter(|node| identity::is_missing(node, name));
    let hosts: Vec<&str> = missing.map(|node| node.name()).collect();
    ensure!(
        hosts.len() < 2,
        "{name} is missing on several nodes: {}; choose one with --node",
        hosts.join(", ")
    );
    // The nodes decide, since their reports may be a few seconds old.
    for node in nodes {
        if send(
            &connection.clone().for_node(node.id.as_str())?,
            request(Some(node)),
        )
        .await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn send(connection: &Connection, request: v1::MissingDataResolveRequest) -> Result<bool> {
    let response = connection.local().missing_data_resolve(request).await;
    Ok(response.map_err(rpc_error)?.into_inner().was_missing)
}
