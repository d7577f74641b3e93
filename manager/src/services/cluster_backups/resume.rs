//! Ends the hold of a restored cluster.
//!
//! Tasks that the restored state does not have are stopped first. The planner does not know them, so it would start
//! their replacements while they still use their volumes.

use crate::services::author::Author;
use crate::{routing::NodeRouter, services::volumes::VolumesService};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use shoal_api::{
    convert::{Details, error_details, status},
    limits::BATCH_OBJECTS,
    v1::{self, ErrorCode},
};
use shoal_core::{
    model::{NodeId, NodeState, TaskState},
    report::hold::{Difference, NodeTask, NodeTasks, differences},
    request::{Request, StoredBackup, VolumeChange},
    store::StoreView,
};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// Maximum number of concurrent calls to nodes.
const CONCURRENCY: usize = 32;

/// The timeout for listing a node's containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of items in each list of the response.
const MAX_LISTED: usize = 1000;

pub(super) async fn resume(
    author: &Author,
    volumes: &VolumesService,
    nodes: &NodeRouter,
    request: &v1::ResumeClusterRequest,
) -> Result<v1::ResumeClusterResponse, Status> {
    let handle = &volumes.handle;
    let view = handle.view();
    let Some(hold) = view.cluster().and_then(|cluster| cluster.status.hold) else {
        return Err(status(Details::new(
            ErrorCode::Conflict,
            "the cluster is not on hold",
        )));
    };
    let reported = list_tasks(&view, nodes).await?;
    let found = differences(&view, &reported);
    if !request.dry_run {
        record_later_backups(author, volumes).await?;
        stop_surplus_tasks(&view, nodes, reported).await?;
        let resumed = author.propose(handle, Request::ResumeCluster, None).await;
        resumed?;
        tracing::info!("the restored cluster was resumed");
    }
    Ok(v1::ResumeClusterResponse {
        hold: Some(hold.into()),
        ending: Some(to_wire(found.ending)),
        starting: Some(to_wire(found.starting)),
        absent: Some(to_wire(found.absent)),
    })
}

/// Records the backups that the restored state does not know. Without that, their volumes' tasks would start empty.
async fn record_later_backups(author: &Author, volumes: &VolumesService) -> Result<(), Status> {
    let stores = Vec::from_iter(volumes.handle.view().backup_stores().cloned());
    for store in stores {
        let listed = volumes.stored_volumes(&store).await.map_err(|error| {
            let message = format!("cannot list backup store {}: {}", store.name, error_details(&error).message);
            let hint = "the cluster is still on hold, because a volume with a backup there must not start empty; try again, or \
                        correct the store with `shoal backup store update` or `rm`";
            status(Details::new(ErrorCode::Busy, message).with_hint(hint))
        })?;
        let newest = listed
            .into_iter()
            .filter(|volume| !volume.name.is_empty())
            .filter_map(|volume| {
                Some(StoredBackup {
                    backup: volume.newest?.into(),
                    name: volume.name,
                    replica: volume.replica,
                    store: store.name.clone(),
                })
            });
        for batch in Vec::from_iter(newest).chunks(BATCH_OBJECTS) {
            volumes
                .write(
                    author,
                    Request::ChangeVolumes(VolumeChange::RecordStored(batch.to_vec())),
                    "",
                )
                .await?;
        }
    }
    Ok(())
}

async fn list_tasks(view: &StoreView, nodes: &NodeRouter) -> Result<NodeTasks, Status> {
    let ready = view.nodes().filter(|node| node.status.state == NodeState::Ready);
    let ready: Vec<NodeId> = ready.map(|node| node.id.clone()).collect();
    let lists = stream::iter(ready).map(|node| async move {
        let containers = list_containers(view, nodes, &node).await?;
        Ok((node, containers.into_iter().filter_map(node_task).collect()))
    });
    lists.buffer_unordered(CONCURRENCY).try_collect().await
}

async fn list_containers(
    view: &StoreView,
    nodes: &NodeRouter,
    node: &NodeId,
) -> Result<Vec<v1::Container>, Status> {
    let request = v1::ContainerListRequest {
        all: true,
        mounts: false,
    };
    let reason = match timeout(LIST_TIMEOUT, nodes.client(node).container_list(request)).await {
        Ok(Ok(response)) => return Ok(response.into_inner().containers),
        Ok(Err(status)) => error_details(&status).message,
        Err(_elapsed) => "it does not respond".to_owned(),
    };
    Err(node_error(view, node, "list the tasks", &reason))
}

/// Converts a container, unless it belongs to no task.
fn node_task(container: v1::Container) -> Option<NodeTask> {
    let state = TaskState::try_from(container.state()).ok()?;
    Some(NodeTask {
        id: container.task.parse().ok()?,
        slot: container.slot?.try_into().ok()?,
        service_name: container.service_name,
        standalone: Some(container.own).filter(|id| !id.is_empty()),
        has_ended: state.is_terminal(),
    })
}

async fn stop_surplus_tasks(view: &StoreView, nodes: &NodeRouter, reported: NodeTasks) -> Result<(), Status> {
    let mut surplus = Vec::new();
    for (node, tasks) in reported {
        let tasks = tasks.into_iter().filter(|task| task.is_surplus(view));
        surplus.extend(tasks.map(|task| (node.clone(), task.id.to_string())));
    }
    let stops = stream::iter(surplus).map(|(node, task)| async move {
        let request = v1::ContainerStopRequest {
            container: task.clone(),
            options: None,
        };
        let Err(failure) = nodes.client(&node).container_stop(request).await else {
            return Ok(());
        };
        // The call also fails for a task that has no process.
        let containers = list_containers(view, nodes, &node).await?;
        if containers.iter().any(|it| it.task == task && it.pid.is_some()) {
            let action = format!("stop task {task}");
            return Err(node_error(view, &node, &action, &error_details(&failure).message));
        }
        Ok(())
    });
    stops.buffer_unordered(CONCURRENCY).try_collect().await
}

fn node_error(view: &StoreView, node: &NodeId, action: &str, reason: &str) -> Status {
    let described = view.node(node).and_then(|node| node.description.as_ref());
    let name = described.map_or(node.as_str(), |described| &described.hostname);
    let details = Details::new(
        ErrorCode::Busy,
        format!("cannot {action} on node {name}: {reason}"),
    );
    status(details.with_hint("the cluster is still on hold; try again, or shut that node down"))
}

fn to_wire(differences: Vec<Difference>) -> v1::HoldDifferences {
    let omitted = u32::try_from(differences.len().saturating_sub(MAX_LISTED)).unwrap_or(u32::MAX);
    let items = differences.into_iter().take(MAX_LISTED);
    let items = items.map(|Difference { name, detail }| v1::HoldDifference { name, detail });
    v1::HoldDifferences {
        items: items.collect(),
        omitted,
    }
}
