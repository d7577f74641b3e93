//! `shoal network verify`: checks that every node's networking matches the store and that packets get
//! through.
//!
//! Each node compares its kernel state with the configuration that the managers sent it, and probes the other
//! nodes. This command then compares the containers' actual addresses with those in the managers' store.

use super::Client;
use crate::{
    commands::{node::list_nodes, service::list_tasks},
    connect::Connection,
    failure::Exit,
    output::{note_line, print},
    response::rpc_error,
    view::{
        network::verify::{Fault, NodeReport, duplicate_address, missing_addresses, report},
        node::Summary,
    },
};
use anyhow::Result;
use futures::{StreamExt, stream};
use shoal_api::v1;
use shoal_core::model::NodeState;
use shoal_core::model::{NodeProblem, NodeProblemKind};
use std::time::Duration;

/// Timeout per node. Probing takes two seconds if some of the node's peers are unreachable.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VerifyArgs {}

pub(crate) async fn run(client: &Client, _: VerifyArgs) -> Result<()> {
    // An operator has turned IPv6 off on purpose.
    if check(client, |kind| kind == Some(NodeProblemKind::NoIpv6)).await? {
        Ok(())
    } else {
        Err(Exit(1).into())
    }
}

/// Prints the faults, and returns whether all traffic arrives. The faults that let it arrive are only warnings.
pub(crate) async fn warn(client: &Client) -> Result<bool> {
    check(client, |kind| kind.is_some()).await
}

/// Prints the faults, and returns whether there are none. The problems that `is_warning` selects do not count.
async fn check(client: &Client, is_warning: fn(Option<NodeProblemKind>) -> bool) -> Result<bool> {
    let connection = client.connect().await?;
    let nodes = list_nodes(&connection).await?;
    let tasks = async || {
        let request = v1::ListTasksRequest {
            current_only: true,
            ..v1::ListTasksRequest::default()
        };
        list_tasks(&connection, request).await
    };
    let before = tasks().await?;
    let client_connection = &connection;
    let responses =
        stream::iter(&nodes).map(|node| async move { (node, verify_node(client_connection, node).await) });
    let responses: Vec<_> = responses.buffered(concurrency(nodes.len())).collect().await;
    // List the tasks again, so that those that started or stopped during the check are not reported as
    // faults.
    let after = tasks().await?;
    let checked = responses.into_iter().map(|(node, response)| {
        let mut faults = match response {
            Ok(mut response) => {
                let kind = |problem: &v1::NodeProblem| NodeProblem::try_from(problem.clone()).ok()?.kind;
                for problem in response
                    .problems
                    .extract_if(.., |problem| is_warning(kind(problem)))
                {
                    note_line(&format!(
                        "shoal: warning: {}: {}; try: {}",
                        node.hostname(),
                        problem.what,
                        problem.remedy
                    ));
                }
                let mut faults = missing_addresses(&node.node.id, [&before, &after], &response.addresses);
                faults.extend(Fault::from_response(response));
                faults
            }
            Err(reason) => vec![Fault::new(reason, "")],
        };
        faults.extend(duplicate_address(node, &nodes));
        NodeReport {
            node: node.hostname().to_owned(),
            faults,
        }
    });
    let checked: Vec<_> = checked.collect();
    print(&report(&checked))?;
    Ok(checked.iter().all(|node| node.faults.is_empty()))
}

/// Returns how many nodes are checked at a time. Each sends a burst of probes to all others, and too many bursts at once
/// make healthy paths look slow or blocked. The number grows with the cluster only to limit the command's duration.
fn concurrency(nodes: usize) -> usize {
    (nodes / 64).clamp(4, 32)
}

async fn verify_node(connection: &Connection, node: &Summary) -> Result<v1::NetworkVerifyResponse, String> {
    match node.node.status.state {
        NodeState::Ready => {}
        NodeState::Down => return Err("the node is down".to_owned()),
        NodeState::Unknown => return Err("the node is not ready".to_owned()),
    }
    let node_connection = connection.clone().for_node(node.node.id.as_str());
    let mut local = node_connection.map_err(|error| error.to_string())?.local();
    let response = local.network_verify(v1::NetworkVerifyRequest {});
    match tokio::time::timeout(VERIFY_TIMEOUT, response).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(format!("the request failed: {}", rpc_error(status)).replace('\n', "; ")),
        Err(_elapsed) => Err(format!("the node did not respond within {VERIFY_TIMEOUT:?}")),
    }
}
