//! Applies the cluster's needs to this node's prunes and removals, and to the image copies that the leader manages.
//!
//! The CLI and Docker's API both end here. If the needs are unknown, nothing is removed.

use super::{LocalService, WorkerView, error_status, images::parse_reference};
use crate::session::needs::NeedsError;
use shoal_api::convert::{Details, Malformed, status};
use shoal_api::v1::{self, ErrorCode};
use shoal_images::image::{Digest, Progress};
use std::{collections::BTreeSet, sync::Arc};
use tonic::Status;

/// Returns whether the node belongs to a cluster, even if its worker does not run.
pub(super) type MemberCheck = Arc<dyn Fn() -> bool + Send + Sync>;

impl From<NeedsError> for Status {
    fn from(error: NeedsError) -> Self {
        let (code, hint) = match error {
            NeedsError::NoManager(_) => (
                ErrorCode::Unavailable,
                "nothing was removed; try again when a manager responds",
            ),
            NeedsError::Images(_) => return error_status(ErrorCode::Internal, &error),
        };
        status(Details::new(code, error.to_string()).with_hint(hint))
    }
}

impl LocalService {
    /// Sets the check that distinguishes a node in no cluster from one that is starting or locked.
    #[must_use]
    pub fn with_member_check(mut self, is_member: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        self.is_member = Arc::new(is_member);
        self
    }

    /// Returns the needs for those of the volumes that a prune must keep.
    pub(super) async fn needed_volumes(&self, names: Vec<String>) -> Result<Vec<v1::Need>, NeedsError> {
        match self.member()? {
            Some(worker) => worker.storage.needs.volumes(names).await,
            None => Ok(Vec::new()),
        }
    }

    /// Returns the images that a prune must keep.
    pub(super) async fn required_images(&self) -> Result<BTreeSet<Digest>, NeedsError> {
        match self.member()? {
            Some(worker) => {
                worker
                    .storage
                    .needs
                    .required_images(&worker.board, &BTreeSet::new())
                    .await
            }
            None => Ok(BTreeSet::new()),
        }
    }

    /// Fails if a user may not remove the volume.
    pub(super) async fn check_volume_removal(&self, name: &str) -> Result<(), Status> {
        let needs = self.needed_volumes(vec![name.to_owned()]).await?;
        let Some(need) = needs.iter().find(|need| need.blocks_removal) else {
            return Ok(());
        };
        let message = format!("volume {name:?} is in use by {}", need.user);
        let hint =
            "remove its user first; for a service, you can also drain this node or suspend the schedule";
        Err(status(Details::new(ErrorCode::InUse, message).with_hint(hint)))
    }

    /// Fails if a user may not remove the image. Returns whether the removal must take only its names.
    pub(super) async fn check_image_removal(&self, reference: &str, force: bool) -> Result<bool, Status> {
        let image = self.runtime.images().inspect(reference).await;
        let image = image.map_err(|error| error_status(super::images::lookup_code(&error), &error))?;
        let name = parse_reference(reference).map(|name| name.familiar());
        let is_tag = name.is_ok_and(|name| image.repo_tags.contains(&name));
        if is_tag && image.repo_tags.len() > 1 {
            return Ok(false);
        }
        let pulled = image.repo_digests.iter().map(|_| image.digest.clone()).collect();
        let need = async {
            match self.member()? {
                Some(worker) => Ok(worker.storage.needs.images(&pulled).await?.remove(&image.digest)),
                None => Ok(None),
            }
        };
        let need = match need.await {
            Ok(Some(need)) => need,
            Ok(None) => return Ok(false),
            // A user must be able to free the disk of a manager that cannot start.
            Err(NeedsError::NoManager(_)) if force => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        let hint = if need.blocks_removal {
            if force && is_tag {
                return Ok(true);
            }
            "remove its user first, or update it to another image"
        } else {
            if force {
                return Ok(false);
            }
            "--force removes it, and a rollback that needs it may then be refused"
        };
        let message = format!("image {reference} is in use by {}", need.user);
        Err(status(Details::new(ErrorCode::InUse, message).with_hint(hint)))
    }

    /// Copies an image from another node, unless it is present.
    pub(super) async fn copy_image(&self, image: &str) -> Result<v1::ImageCopyResponse, Status> {
        let failed = |message: &str| status(Details::new(ErrorCode::Image, message));
        let reference = parse_reference(image)?;
        let digest = reference
            .digest()
            .ok_or_else(|| Malformed::new("image", "has no digest"))?;
        let worker = self.worker.borrow().clone();
        let worker = worker.ok_or_else(|| failed("this node is starting, locked or in no cluster"))?;
        let fetcher = &worker.storage.image_fetcher;
        let progress = Progress::none();
        match fetcher
            .copy(self.runtime.images(), (&reference, digest), &progress)
            .await
        {
            Ok(true) => Ok(v1::ImageCopyResponse {}),
            Ok(false) => Err(failed("no reachable node provides the image")),
            Err(error) => Err(error_status(ErrorCode::Image, &error)),
        }
    }

    /// Removes the image with this digest, unless it has a tag or is needed.
    pub(super) async fn release_image(&self, digest: &str) -> Result<v1::ImageReleaseResponse, Status> {
        let images = self.runtime.images();
        let digest: Digest = digest.parse().map_err(|error| Malformed::new("image", error))?;
        let manifests = images.manifests_by_digest().await.map_err(NeedsError::from)?;
        let mut listed = images.list().await.map_err(NeedsError::from)?;
        listed.retain(|image| Some(&image.digest) == manifests.get(&digest) && image.repo_tags.is_empty());
        if let Some(image) = listed.pop()
            && !self.required_images().await?.contains(&image.digest)
        {
            let removed = images.remove_unused(vec![(image.digest, image.last_use)]).await;
            removed.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        }
        Ok(v1::ImageReleaseResponse {})
    }

    /// Returns the worker, or `None` if the node is in no cluster and therefore needs nothing.
    fn member(&self) -> Result<Option<WorkerView>, NeedsError> {
        let worker = self.worker.borrow().clone();
        if worker.is_none() && (self.is_member)() {
            return Err(NeedsError::NoManager(
                "this node is starting or locked".to_owned(),
            ));
        }
        Ok(worker)
    }
}
