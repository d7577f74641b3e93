//! Removes a project's services and volumes with one request, and follows the cluster as it carries that out.
//!
//! The leader deletes the volumes on the nodes' own disks. The client deletes the others, and names them if it cannot.

use crate::{
    commands::{
        node::list_nodes,
        request_id,
        service::print_notes,
        stack::{compose::lifecycle, destination::Destination},
        volume,
    },
    connect::Connection,
    failure::{Exit, Failures},
    journal,
    output::{note_line, print},
    progress::wait_for_removal,
    response::{is_unsupported, rpc_error},
};
use anyhow::{Context, Result, anyhow};
use shoal_api::v1;
use shoal_core::model::{
    Node, NodeState, Service, StopOptions, VolumeSlot, container_id, is_anonymous_volume_of, kept_files,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{sleep, timeout};

/// How long the leader may take to delete the volumes after their tasks have stopped. The client then tries, to learn the obstacle.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(in crate::commands::stack) struct Removal {
    pub(in crate::commands::stack) services: Vec<Service>,
    pub(in crate::commands::stack) keeps_stack: bool,
    /// The seconds that a container gets to stop.
    pub(in crate::commands::stack) timeout: Option<u64>,
    /// If present, these are deleted, and so are the anonymous volumes of the services.
    pub(in crate::commands::stack) volumes: Option<Volumes>,
    pub(in crate::commands::stack) project: Option<v1::ProjectClaim>,
}

/// Named volumes that are to be deleted.
#[derive(Default)]
pub(in crate::commands::stack) struct Volumes {
    names: BTreeSet<String>,
    /// Those that a ready node has.
    existing: BTreeSet<String>,
    /// Those that no trash can keep.
    pub(super) unrecoverable: BTreeSet<String>,
}

/// The volumes that are left once the services are gone.
pub(super) struct Remainder {
    volumes: Option<Volumes>,
    /// The removed services whose anonymous volumes outlast them. Those of any other service go to the trash with it.
    outlasted: Vec<Service>,
}

impl Volumes {
    pub(super) fn is_empty(&self) -> bool {
        self.existing.is_empty()
    }

    pub(super) async fn find(destination: &Destination, names: BTreeSet<String>) -> Result<Self> {
        let nodes = list_nodes(&destination.connection).await?;
        let ready = nodes
            .iter()
            .filter(|summary| summary.node.status.state == NodeState::Ready);
        // The deletion reports a node that does not respond.
        let lists = futures::future::join_all(
            ready.map(|summary| volumes_on(&destination.connection, &summary.node)),
        )
        .await;
        let found = Vec::from_iter(
            lists
                .into_iter()
                .flatten()
                .flatten()
                .filter(|volume| names.contains(&volume.name)),
        );
        Ok(Self {
            names,
            unrecoverable: found
                .iter()
                .filter(|volume| !volume.is_recoverable)
                .map(|volume| volume.name.clone())
                .collect(),
            existing: found.into_iter().map(|volume| volume.name).collect(),
        })
    }
}

impl Removal {
    pub(in crate::commands::stack) async fn run(self, destination: &Destination) -> Result<()> {
        self.start(destination).await?.delete(destination).await
    }

    /// Sends the request, and waits until the containers are gone.
    pub(super) async fn start(self, destination: &Destination) -> Result<Remainder> {
        let connection = &destination.connection;
        let request = v1::TakeDownRequest {
            stack: destination.stack.clone(),
            keeps_stack: self.keeps_stack,
            services: self
                .services
                .iter()
                .map(|service| service.spec.name.clone())
                .collect(),
            stop: Some(
                StopOptions {
                    grace: self.timeout.map(Duration::from_secs),
                    signal: None,
                }
                .into(),
            ),
            deletes_volumes: self.volumes.is_some(),
            volumes: self
                .volumes
                .iter()
                .flat_map(|volumes| volumes.names.clone())
                .collect(),
            project: self.project.clone(),
            request_id: request_id(),
        };
        let response = match connection.control().take_down(request).await {
            Err(status) if is_unsupported(&status) => self.remove_one_by_one(destination).await?,
            response => response.map_err(rpc_error)?.into_inner(),
        };
        if self.keeps_stack {
            self.services
                .iter()
                .for_each(|service| note_line(&format!("Removing service {}", service.spec.name)));
        } else if response.id.is_empty() && self.services.is_empty() {
            note_line("The stack is not deployed.");
        } else {
            print(&crate::commands::stack::rm::describe(&response))?;
        }
        print_notes(&response.notes);
        let ids = self
            .services
            .iter()
            .map(|service| service.id.to_string())
            .collect();
        let remainder = Remainder {
            volumes: self.volumes,
            outlasted: self
                .services
                .into_iter()
                .filter(|service| service.spec.task.container.keeps_files())
                .collect(),
        };
        wait_for_removal(connection, ids)
            .await
            .inspect_err(|_| remainder.name_volumes())?;
        Ok(remainder)
    }

    /// Removes the services through a leader of the previous release.
    async fn remove_one_by_one(&self, destination: &Destination) -> Result<v1::RemoveStackResponse> {
        let mut control = destination.connection.control();
        if self.timeout.is_some() || self.keeps_stack {
            lifecycle::stop_in_order(destination, &self.services, self.timeout).await?;
        }
        if self.keeps_stack {
            for service in &self.services {
                let request = v1::RemoveServiceRequest {
                    reference: service.id.to_string(),
                    request_id: request_id(),
                };
                control.remove_service(request).await.map_err(rpc_error)?;
            }
            return Ok(v1::RemoveStackResponse::default());
        }
        let reference = destination.stack.clone();
        let stack = match control
            .get_stack(v1::GetStackRequest {
                reference: reference.clone(),
            })
            .await
        {
            Err(status) if status.code() == tonic::Code::NotFound => None,
            response => response.map_err(rpc_error)?.into_inner().stack,
        };
        // The name could also be the start of another stack's ID.
        if stack
            .and_then(|stack| stack.spec)
            .is_none_or(|spec| spec.name != reference)
        {
            return Ok(v1::RemoveStackResponse::default());
        }
        let response = control
            .remove_stack(v1::RemoveStackRequest {
                reference,
                request_id: request_id(),
            })
            .await;
        Ok(response.map_err(rpc_error)?.into_inner())
    }
}

impl Remainder {
    /// Waits until the leader has deleted its volumes, and deletes the others on all nodes.
    pub(super) async fn delete(self, destination: &Destination) -> Result<()> {
        let Some(volumes) = &self.volumes else {
            return Ok(());
        };
        let work = async {
            let connection = &destination.connection;
            let marked = journal::removed("volume");
            if let Ok(deleted) = timeout(DELETION_TIMEOUT, await_deletion(connection, &marked)).await {
                deleted?;
                let (lost, kept) = (&marked - &(&volumes.names - &volumes.existing))
                    .into_iter()
                    .partition(|name| volumes.unrecoverable.contains(name));
                volume::report_deletion(connection, kept, lost).await;
            }
            let mut failures = Failures::default();
            for summary in list_nodes(connection).await? {
                let result = self.delete_on(destination, &summary.node, &marked).await;
                failures.record(result.with_context(|| format!("node {}", summary.hostname())));
            }
            failures.finish()
        };
        tokio::select! {
            result = Box::pin(work) => result,
            _ = tokio::signal::ctrl_c() => {
                note_line("Interrupted: the removal continues in the background.");
                self.name_volumes();
                Err(Exit(130).into())
            }
        }
    }

    async fn delete_on(
        &self,
        destination: &Destination,
        node: &Node,
        marked: &BTreeSet<String>,
    ) -> Result<()> {
        let listed = match node.status.state {
            NodeState::Ready => volumes_on(&destination.connection, node).await,
            NodeState::Down | NodeState::Unknown => Err(anyhow!("it is down")),
        };
        let listed = match listed {
            Ok(listed) => listed,
            Err(error) => {
                let reported = node
                    .description
                    .iter()
                    .flat_map(|description| description.volumes.iter().chain(&description.remote_volumes));
                let left = Vec::from_iter(
                    reported
                        .filter(|name| self.includes(name) && !marked.contains(*name))
                        .cloned(),
                );
                return if left.is_empty() {
                    Ok(())
                } else {
                    Err(error.context(format!("volume {} remains", left.join(", "))))
                };
            }
        };
        let mut failures = Failures::default();
        for volume in listed.iter().filter(|volume| self.includes(&volume.name)) {
            let removed = volume::remove_on(&destination.client, node.id.as_str(), &volume.name).await;
            failures.record(removed.with_context(|| format!("volume {} remains", volume.name)));
        }
        failures.finish().map_err(|error| anyhow!("{error:#}"))
    }

    fn includes(&self, name: &str) -> bool {
        let is_anonymous = |service: &Service| {
            kept_files::service_of_volume(name).is_some_and(|id| id == service.id)
                || is_anonymous_volume_of(&container_id(&service.id), name)
                || VolumeSlot::of_volume(name).is_some_and(|slot| slot.service == service.spec.name)
        };
        self.volumes
            .as_ref()
            .is_some_and(|volumes| volumes.names.contains(name))
            || self.outlasted.iter().any(is_anonymous)
    }

    /// Names the volumes that the cluster does not delete by itself.
    fn name_volumes(&self) {
        let left = self
            .volumes
            .iter()
            .flat_map(|volumes| &volumes.existing - &journal::removed("volume"));
        let left = Vec::from_iter(left).join(", ");
        if !left.is_empty() {
            note_line(&format!(
                "These volumes remain until you repeat the command: {left}"
            ));
        }
    }
}

async fn await_deletion(connection: &Connection, names: &BTreeSet<String>) -> Result<()> {
    for name in names {
        let request = v1::GetVolumeSettingsRequest { name: name.clone() };
        while !connection
            .volumes()
            .get_volume_settings(request.clone())
            .await
            .map_err(rpc_error)?
            .get_ref()
            .deleting_nodes
            .is_empty()
        {
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn volumes_on(connection: &Connection, node: &Node) -> Result<Vec<v1::Volume>> {
    let listed = connection
        .clone()
        .for_node(node.id.as_str())?
        .local()
        .volume_list(v1::VolumeListRequest {})
        .await;
    Ok(listed.map_err(rpc_error)?.into_inner().volumes)
}
