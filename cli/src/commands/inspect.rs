//! `shoal inspect`: looks up a reference as a task, service, node or network, in that order.
//!
//! Images and volumes are local to a node and have their own commands.

use super::{
    Client,
    multi::{InspectFormat, Lookup},
    network,
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    response::{node_summary, rpc_error, service_summary, task_summary},
    view::{node, service, task},
};
use anyhow::{Context, Result};
use serde_json::Value;
use shoal_api::v1;
use shoal_core::model::Revision;
use tonic::{Code, Status};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Names or IDs
    #[arg(required = true, value_name = "NAME|ID", add = names(Names::Tasks))]
    references: Vec<String>,
    /// Output format: json, or a template such as '{{.Status.ContainerStatus.ExitCode}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
}

pub(crate) async fn run(client: &Client, args: InspectArgs) -> Result<()> {
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.references, async |reference| {
        find(&connection, reference).await
    });
    lookup.await.print(&args.format, Value::clone)
}

async fn find(connection: &Connection, reference: String) -> Result<Value> {
    let mut control = connection.control();
    let request = v1::GetTaskRequest {
        reference: reference.clone(),
    };
    if let Some(response) = if_found(control.get_task(request).await)? {
        let summary = task_summary(response.task.context("the manager sent no task")?)?;
        let revision: Option<Revision> = response.revision.map(TryInto::try_into).transpose()?;
        return Ok(task::json(&summary, revision.as_ref()));
    }
    let request = v1::GetServiceRequest {
        reference: reference.clone(),
    };
    if let Some(response) = if_found(control.get_service(request).await)? {
        let summary = service_summary(response.service.context("the manager sent no service")?)?;
        return Ok(service::json(&summary));
    }
    let request = v1::GetNodeRequest {
        reference: reference.clone(),
    };
    if let Some(response) = if_found(control.get_node(request).await)? {
        let summary = node_summary(response.node.context("the manager sent no node")?)?;
        return Ok(node::json(&summary));
    }
    let request = v1::GetNetworkRequest {
        reference: reference.clone(),
    };
    if let Some(response) = if_found(control.get_network(request).await)? {
        return network::network_json(response);
    }
    Err(crate::failure::hinted(
        format!("there is no task, service, node or network {reference:?}"),
        "`shoal image inspect` shows images.",
    ))
}

/// Maps a `NotFound` error to `None`.
fn if_found<T>(response: Result<tonic::Response<T>, Status>) -> Result<Option<T>> {
    match response {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(rpc_error(status)),
    }
}
