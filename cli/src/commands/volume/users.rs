//! Finds the standalone containers that are not running but need a volume.
//!
//! A node checks this for its own volumes, but the removal of a mirror does not pass through that check.

use crate::{commands::container, connect::Connection, response::rpc_error};
use anyhow::Result;
use shoal_api::v1::{self, ContainerPhase};
use shoal_core::model::{Service, is_anonymous_volume_of, uses_volume};

/// A node's created and exited containers, with their ids.
#[derive(Debug)]
pub(crate) struct StoppedContainers(Vec<(String, Service)>);

impl StoppedContainers {
    /// Lists the containers of the connection's node. The list is empty if no manager is available.
    pub(crate) async fn list(connection: &Connection) -> Result<Self> {
        let listed = container::list(connection, &connection.node_name()).await;
        let mut stopped = Vec::new();
        for container in listed.unwrap_or_default() {
            if matches!(
                container.phase(),
                ContainerPhase::Created | ContainerPhase::Exited
            ) {
                stopped.push((container.id, container.service.unwrap_or_default().try_into()?));
            }
        }
        Ok(Self(stopped))
    }

    /// Returns the names of the containers that use a volume.
    pub(crate) fn users(&self, volume: &str) -> Vec<&str> {
        let all = self.0.iter();
        let users = all.filter(|(id, service)| uses_volume(id, &service.spec.task.container, volume));
        users.map(|(_, service)| service.spec.name.as_str()).collect()
    }
}

/// Removes the anonymous volumes of a removed container. Its node does so only if it was ever started.
pub(crate) async fn remove_anonymous_volumes(connection: &Connection, container: &str) {
    let mut names = volume_names(connection).await.unwrap_or_default();
    names.retain(|name| is_anonymous_volume_of(container, name));
    for name in names {
        // This fails while the container is still stopping. The node then removes the volume itself.
        let request = v1::VolumeRemoveRequest {
            name: name.clone(),
            force: true,
            now: false,
        };
        if let Ok(removed) = connection.local().volume_remove(request).await {
            super::trash::report(removed.into_inner().deletion, &[name]);
        }
    }
}

/// Makes the anonymous volumes of a container outlast it, as in Docker. Call it before the removal.
pub(crate) async fn keep_anonymous_volumes(connection: &Connection, container: &str) -> Result<()> {
    let mut names = volume_names(connection).await?;
    names.retain(|name| is_anonymous_volume_of(container, name));
    for name in names {
        match connection
            .local()
            .volume_keep(v1::VolumeKeepRequest { name, keep: true })
            .await
        {
            Err(status) if status.code() != tonic::Code::NotFound => return Err(rpc_error(status)),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

async fn volume_names(connection: &Connection) -> Result<Vec<String>> {
    let listed = connection.local().volume_list(v1::VolumeListRequest {}).await;
    let volumes = listed.map_err(rpc_error)?.into_inner().volumes;
    Ok(volumes.into_iter().map(|volume| volume.name).collect())
}
