//! Which containers use an image or a volume.
//!
//! As in Docker, stopped and never started containers count too. Only the managers know all of those.

use super::list_standalone;
use crate::{calls::App, error::ApiError};
use shoal_api::{convert::error_details, v1};
use shoal_core::model::{ContainerSpec, Service, is_anonymous_volume_of, uses_volume};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the node may need to release the volumes of a container that was just removed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A standalone container and the objects that it refers to.
#[derive(Clone, Debug)]
pub(crate) struct ContainerUse {
    pub(crate) id: String,
    pub(crate) is_running: bool,
    /// Manifest digest of the image.
    pub(crate) image: String,
    spec: ContainerSpec,
}

impl ContainerUse {
    pub(crate) fn uses_volume(&self, name: &str) -> bool {
        uses_volume(&self.id, &self.spec, name)
    }
}

/// Lists this node's standalone containers.
pub(crate) async fn all(app: &App) -> Result<Vec<ContainerUse>, ApiError> {
    let mut uses = Vec::new();
    for container in list_standalone(app).await? {
        let is_running = container.phase() == v1::ContainerPhase::Running;
        let service: Service = container.service.unwrap_or_default().try_into()?;
        let spec = service.spec.task.container;
        uses.push(ContainerUse {
            id: container.id,
            is_running,
            image: spec.image_digest.clone().unwrap_or_default(),
            spec,
        });
    }
    Ok(uses)
}

/// Removes a volume that no container refers to, waiting while the node still cleans up after a removed one.
pub(crate) async fn once_released<T, F>(mut remove: impl FnMut() -> F) -> Result<T, tonic::Status>
where
    F: Future<Output = Result<T, tonic::Status>>,
{
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match remove().await {
            Err(status)
                if error_details(&status).code() == v1::ErrorCode::InUse && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RELEASE_POLL_INTERVAL).await;
    }
}

/// Removes the anonymous volumes that a removed container has left, unless another container mounts them.
pub(super) async fn remove_anonymous_volumes(app: &App, container: &str) -> Result<(), ApiError> {
    let listed = app.shoald.local().volume_list(v1::VolumeListRequest {}).await?;
    let mut volumes = listed.into_inner().volumes;
    volumes.retain(|volume| is_anonymous_volume_of(container, &volume.name));
    if volumes.is_empty() {
        return Ok(());
    }
    let others = all(app).await?;
    volumes.retain(|volume| !others.iter().any(|other| other.uses_volume(&volume.name)));
    for volume in volumes {
        // The container is gone, and its node removes the volume later if this fails.
        drop(remove_volume(app, &volume.name, true).await);
    }
    Ok(())
}

/// Removes a volume that no standalone container refers to.
pub(crate) async fn remove_volume(app: &App, name: &str, force: bool) -> Result<(), ApiError> {
    let remove = || {
        let mut local = app.shoald.local();
        let name = name.to_owned();
        async move {
            local
                .volume_remove(v1::VolumeRemoveRequest {
                    name,
                    force,
                    now: false,
                })
                .await
        }
    };
    once_released(remove).await?;
    Ok(())
}
