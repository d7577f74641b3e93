//! `shoal network verify`: whether the networks of all nodes are what the managers' store says, and packets get through.
//!
//! Each node compares its kernel with its tables and sends packets to the others; the addresses that its containers have are
//! compared with the store here.

use super::Client;
use crate::{
    connect::Connection,
    failure::Exit,
    output::print,
    verb::{node::list_nodes, service::list_tasks},
    view::{
        network::verified::{Checked, Fault, missing, report, shared_address},
        node::Summary,
    },
    wire::refused,
};
use anyhow::Result;
use futures::{StreamExt, stream};
use shoal_api::v1;
use shoal_core::model::NodeState;
use std::time::Duration;

/// Nodes that are asked at the same time.
const AT_ONCE: usize = 32;
/// A node that finds others silent needs two seconds.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VerifyArgs {}

pub(crate) async fn run(client: &Client, _: VerifyArgs) -> Result<()> {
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
    let asked = &connection;
    let answers = stream::iter(&nodes).map(|node| async move { (node, ask(asked, node).await) });
    let answers: Vec<_> = answers.buffered(AT_ONCE).collect().await;
    // Those that came or went meanwhile are no fault.
    let after = tasks().await?;
    let checked = answers.into_iter().map(|(node, answer)| {
        let mut faults = match answer {
            Ok(answer) => {
                let mut faults = missing(&node.node.id, [&before, &after], &answer.addresses);
                faults.extend(Fault::all_of(answer));
                faults
            }
            Err(why) => vec![Fault::new(why, "")],
        };
        faults.extend(shared_address(node, &nodes));
        Checked {
            node: node.hostname().to_owned(),
            faults,
        }
    });
    let checked: Vec<_> = checked.collect();
    print(&report(&checked))?;
    match checked.iter().all(|node| node.faults.is_empty()) {
        true => Ok(()),
        false => Err(Exit(1).into()),
    }
}

async fn ask(connection: &Connection, node: &Summary) -> Result<v1::NetworkVerifyResponse, String> {
    match node.node.status.state {
        NodeState::Ready => {}
        NodeState::Down => return Err("the node is down".to_owned()),
        NodeState::Unknown => return Err("it is not ready, and cannot be asked".to_owned()),
    }
    let asked = connection.clone().for_node(node.node.id.as_str());
    let mut local = asked.map_err(|error| error.to_string())?.local();
    let answer = local.network_verify(v1::NetworkVerifyRequest {});
    match tokio::time::timeout(PATIENCE, answer).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(format!("it cannot be asked: {}", refused(status))),
        Err(_late) => Err(format!("it does not answer within {PATIENCE:?}")),
    }
}
