//! Finds the node that has a container: the one given with `--node`, else the node of the task with that
//! name, else the connected node.
//!
//! Used by commands that the container's node executes, such as `cp`, `kill` and `top`. They work without a
//! manager for containers on the connected node.

use super::{
    Client, NodeArg,
    service::{get_service, list_tasks},
};
use crate::{connect::Connection, failure::hinted, response::rpc_error};
use anyhow::{Context, Result};
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode},
};
use shoal_core::model::{Slot, Task};

/// Resolves container references for one command.

#[derive(Debug)]
pub(crate) struct ContainerResolver {
    connection: Connection,
    /// The ID of the connected node, or `None` if the user gave `--node`.
    local_node: Option<String>,
}

/// A container and a connection to its node.
#[derive(Clone, Debug)]
pub(crate) struct ContainerTarget {
    /// A connection whose `local()` calls go to the container's node.
    pub(crate) connection: Connection,
    /// The node's ID. Empty if it is the connected node or the one given with `--node`.
    pub(crate) node: String,
    /// The reference under which the node knows the container.
    pub(crate) container: String,
    /// The name by which the user knows it.
    pub(crate) name: String,
}

impl ContainerTarget {
    /// Adds a change that the node has made to the command's report.
    pub(crate) fn record(&self, detail: &str) {
        crate::journal::record("container", &self.name, v1::StackAction::Update, detail);
    }

    pub(crate) async fn kill(&self, signal: &str) -> Result<()> {
        let request = v1::ContainerKillRequest {
            container: self.container.clone(),
            signal: signal.to_owned(),
        };
        self.connection
            .local()
            .container_kill(request)
            .await
            .map_err(rpc_error)?;
        self.record("gets a signal");
        Ok(())
    }

    pub(crate) async fn set_paused(&self, is_paused: bool) -> Result<()> {
        let container = self.container.clone();
        let mut node = self.connection.local();
        let result = if is_paused {
            node.container_pause(v1::ContainerPauseRequest { container })
                .await
                .map(drop)
        } else {
            node.container_unpause(v1::ContainerUnpauseRequest { container })
                .await
                .map(drop)
        };
        result.map_err(rpc_error)?;
        self.record(if is_paused {
            "is paused"
        } else {
            "is no longer paused"
        });
        Ok(())
    }
}

impl ContainerResolver {
    pub(crate) async fn new(client: &Client, node: NodeArg) -> Result<Self> {
        let is_named = node.node.is_some();
        let connection = node.apply_to(client).connect().await?;
        let local_node = if is_named {
            None
        } else {
            let info = connection.local().info(v1::InfoRequest {}).await;
            Some(info.map_err(rpc_error)?.into_inner().node_id)
        };
        Ok(Self {
            connection,
            local_node,
        })
    }

    /// Returns the connection to the node given with `--node`, or else to the connected node.
    pub(crate) fn default_connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns the id of the one replica of the service with this name, or `None` if there is no such service.
    async fn only_task(&self, name: &str) -> Result<Option<String>> {
        if !get_service(&self.connection, name)
            .await
            .is_ok_and(|service| service.spec.name == name)
        {
            return Ok(None);
        }
        let request = v1::ListTasksRequest {
            service: name.to_owned(),
            current_only: true,
            ..Default::default()
        };
        match list_tasks(&self.connection, request).await?.as_slice() {
            [only] => Ok(Some(only.task.id.to_string())),
            tasks => Err(hinted(
                format!(
                    "service {name} has {} running tasks, and the command needs one",
                    tasks.len()
                ),
                format!("Name one as {name}.1, or use `shoal compose` in its project."),
            )),
        }
    }

    pub(crate) async fn resolve(&self, reference: &str) -> Result<ContainerTarget> {
        let default_target = ContainerTarget {
            connection: self.connection.clone(),
            node: String::new(),
            container: reference.to_owned(),
            name: reference.to_owned(),
        };
        let Some(local_node) = &self.local_node else {
            return Ok(default_target);
        };
        let get_task = async |reference: String| {
            self.connection
                .control()
                .get_task(v1::GetTaskRequest { reference })
                .await
        };
        let mut result = get_task(reference.to_owned()).await;
        if result
            .as_ref()
            .is_err_and(|status| status.code() == tonic::Code::NotFound)
            && let Some(task) = self.only_task(reference).await?
        {
            result = get_task(task).await;
        }
        let response = match result {
            Ok(response) => response.into_inner(),
            // No such task, or no manager is available: the node may still have the container.
            Err(status)
                if matches!(
                    error_details(&status).code(),
                    ErrorCode::NotFound | ErrorCode::Unavailable
                ) =>
            {
                return Ok(default_target);
            }
            Err(status) => return Err(rpc_error(status)),
        };
        let summary = response.task.unwrap_or_default();
        let task = summary.task.context("the manager sent no task")?;
        let name = match Task::try_from(task.clone())?.slot {
            Slot::Replica(number) => format!("{}.{number}", summary.service_name),
            Slot::Node(node) => format!("{}.{node}", summary.service_name),
        };
        let Some(node) = task.node else {
            return Err(hinted(
                format!("task {} has no container yet: it waits for a node", task.id),
                "`shoal service why` shows what it is waiting for.",
            ));
        };
        if node == *local_node {
            return Ok(ContainerTarget {
                container: task.id,
                name,
                ..default_target
            });
        }
        Ok(ContainerTarget {
            connection: self.connection.clone().for_node(&node)?,
            node,
            container: task.id,
            name,
        })
    }
}
