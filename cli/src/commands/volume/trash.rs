//! `shoal volume ls --deleted` and `shoal volume undelete`, and what a command says about the volumes that it deletes.

use super::{Client, follow::follow};
use crate::{
    commands::{now, request_id, service::print_warnings},
    connect::Connection,
    failure::hinted,
    filter::FilterArgs,
    journal,
    output::{ListArgs, note_line, one_line, print},
    response::rpc_error,
    view::trash::{describe_period, listing},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::{
    data::trash::{self, TrashEntry},
    model::{Cluster, DeletedVolume, NodeId},
};
use std::time::Duration;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UndeleteArgs {
    /// Names of deleted volumes, or their IDs from `shoal volume ls --deleted`
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

/// Says what has become of the `removed` volumes' files. A node of the previous release sends no `deletion`.
pub(crate) fn report(deletion: Option<v1::Deletion>, removed: &[String]) {
    removed
        .iter()
        .for_each(|name| journal::record("volume", name, v1::StackAction::Remove, ""));
    let Some(deletion) = deletion else {
        let describe =
            |name| format!("volume {name} is deleted for good, because its node's release has no trash");
        return print_warnings(&Vec::from_iter(removed.iter().map(describe)));
    };
    let period = describe_period(Duration::from_nanos(deletion.period_ns));
    match deletion.kept.as_slice() {
        [] => {}
        [name] => note_line(&format!(
            "Volume {name} stays in the trash for {period}; `shoal volume undelete {name}` brings it back"
        )),
        several => note_line(&format!(
            "{} volumes stay in the trash for {period}; `shoal volume undelete NAME` brings one back",
            several.len()
        )),
    }
    if !deletion.purged.is_empty() {
        note_line(&format!(
            "Deleted from the trash for good: {}",
            deletion.purged.join(", ")
        ));
    }
    let lost = deletion.lost.iter();
    print_warnings(&Vec::from_iter(lost.map(|(name, reason)| {
        format!("the deletion of volume {name} cannot be undone, because {reason}")
    })));
}

/// Says what has become of the files of volumes that the leader has deleted.
pub(crate) async fn report_deletion(connection: &Connection, kept: Vec<String>, lost: Vec<String>) {
    if kept.is_empty() && lost.is_empty() {
        return;
    }
    kept.iter()
        .chain(&lost)
        .for_each(|name| drop(print(&format!("{name}\n"))));
    let cluster = connection
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: true })
        .await;
    let cluster = cluster
        .ok()
        .and_then(|response| Cluster::try_from(response.into_inner().cluster?).ok());
    let period = cluster.and_then(|cluster| cluster.spec.trash_period);
    let period = period.unwrap_or(trash::default_period(
        connection.is_dev().await.unwrap_or_default(),
    ));
    let deletion = v1::Deletion {
        kept,
        lost: lost
            .into_iter()
            .map(|name| (name, "its node's trash cannot keep it".to_owned()))
            .collect(),
        period_ns: u64::try_from(period.as_nanos()).unwrap_or(u64::MAX),
        ..v1::Deletion::default()
    };
    report(Some(deletion), &[]);
}

/// Deletes the volumes with this name or id from the trash of any node. Returns whether there was one.
pub(super) async fn purge_elsewhere(connection: &Connection, reference: &str) -> Result<bool> {
    if !connection.is_manager().await {
        return Ok(false);
    }
    let listed = connection
        .volumes()
        .list_deleted_volumes(v1::ListDeletedVolumesRequest {})
        .await;
    let mut is_found = false;
    for trash in listed.map_err(rpc_error)?.into_inner().nodes {
        for volume in trash.volumes {
            let volume = DeletedVolume::try_from(volume)?;
            if volume.is_named(reference) {
                // The id cannot name a live volume of that node.
                let request = v1::VolumeRemoveRequest {
                    name: volume.id,
                    force: true,
                    now: true,
                };
                let removed = connection
                    .clone()
                    .for_node(&trash.node)?
                    .local()
                    .volume_remove(request)
                    .await;
                report(removed.map_err(rpc_error)?.into_inner().deletion, &[]);
                is_found = true;
            }
        }
    }
    Ok(is_found)
}

pub(super) async fn list(client: &Client, filter: &FilterArgs, list: &ListArgs) -> Result<()> {
    filter.check(&["name", "node"])?;
    let connection = client.connect().await?;
    let mut listed = if connection.is_manager().await {
        let response = connection
            .volumes()
            .list_deleted_volumes(v1::ListDeletedVolumesRequest {})
            .await;
        let mut listed = response.map_err(rpc_error)?.into_inner();
        listed
            .nodes
            .retain(|trash| client.node.as_ref().is_none_or(|node| is_on(trash, node)));
        print_warnings(&listed.warnings);
        listed.nodes
    } else {
        vec![own_trash(&connection).await?]
    };
    for trash in &mut listed {
        let volumes = std::mem::take(&mut trash.volumes).into_iter();
        trash.volumes = Vec::from_iter(volumes.filter(|volume| {
            filter.accepts(|key, value| match key {
                "node" => is_on(trash, value),
                _ => volume.name.contains(value),
            })
        }));
    }
    print(&listing(listed, now())?.render(list)?)
}

pub(super) async fn undelete(client: &Client, node: Option<String>, args: UndeleteArgs) -> Result<()> {
    let connection = client.connect().await?;
    if !connection.is_manager().await {
        return undelete_here(&connection, &args.volumes).await;
    }
    let request = v1::UndeleteVolumesRequest {
        references: args.volumes,
        node,
        request_id: request_id(),
    };
    let response = connection.volumes().undelete_volumes(request).await;
    let response = response.map_err(rpc_error)?.into_inner();
    for result in &response.results {
        print(&(one_line(result) + "\n"))?;
    }
    follow(client, response.started.unwrap_or_default()).await
}

async fn own_trash(connection: &Connection) -> Result<v1::NodeTrash> {
    let listed = connection.local().trash_list(v1::TrashListRequest {}).await;
    let v1::TrashListResponse { volumes, period_ns } = listed.map_err(rpc_error)?.into_inner();
    Ok(v1::NodeTrash {
        node: String::new(),
        hostname: "this node".to_owned(),
        volumes,
        period_ns,
    })
}

/// Brings back volumes of which the cluster knows nothing. Only a manager can tell whether others have taken their place.
async fn undelete_here(connection: &Connection, references: &[String]) -> Result<()> {
    let listed = own_trash(connection).await?;
    let mut entries = Vec::new();
    for volume in listed.volumes {
        entries.push(TrashEntry {
            node: NodeId::LOWEST,
            hostname: listed.hostname.clone(),
            volume: volume.try_into()?,
        });
    }
    for reference in references {
        let found = trash::find(&entries, reference)
            .map_err(|rejection| hinted(rejection.message, rejection.hint.unwrap_or_default()))?;
        let volume = &found.volume;
        let is_member = connection
            .bootstrap()
            .status(v1::StatusRequest {})
            .await
            .is_ok_and(|status| !status.get_ref().cluster_id.is_empty());
        if is_member && !volume.stack.is_empty() {
            let message = format!("volume {} belongs to stack {}", volume.name, volume.stack);
            return Err(hinted(
                message,
                "Run the command on a manager, which also restores its secrets.",
            ));
        }
        let request = v1::TrashRestoreRequest {
            id: volume.id.clone(),
        };
        connection
            .local()
            .trash_restore(request)
            .await
            .map_err(rpc_error)?;
        print(&(one_line(&format!("{}: undeleted", volume.name)) + "\n"))?;
    }
    Ok(())
}

fn is_on(trash: &v1::NodeTrash, node: &str) -> bool {
    trash.hostname == node || trash.node == node
}
