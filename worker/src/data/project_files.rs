//! Fetches, retains and garbage-collects the images that hold the files uploaded with a compose project.
//!
//! A manager's node fetches every such image that the cluster needs. All nodes remove the others.

use crate::images::image_fetch::ImageFetcher;
use crate::session::board::Board;
use crate::session::needs::ClusterNeeds;
use shoal_core::error_chain;
use shoal_core::model::{Role, is_project_image, project_digest};
use shoal_images::image::{Digest, ImageSummary, Images, Progress, Reference};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Delay before retrying retained images that no node provided.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Interval between garbage collections.
const GC_INTERVAL: Duration = Duration::from_secs(600);

/// Unreferenced files are kept this long, since a deploy uploads them before it refers to them.
const GRACE_PERIOD: Duration = Duration::from_secs(3600);

/// The store of project file images. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ProjectFiles {
    images: Images,
    fetcher: ImageFetcher,
    role: watch::Receiver<Role>,
    /// The images that the cluster refers to. `None` until the manager on this node has sent them.
    retained: watch::Sender<Option<BTreeSet<String>>>,
}

/// Returns whether a stored image holds project files.
pub(crate) fn is_project_files(image: &ImageSummary) -> bool {
    let mut names = image.repo_tags.iter().chain(&image.repo_digests).peekable();
    names.peek().is_some() && names.all(|name| is_project_image(name))
}

/// Returns whether an image holds project files that have not been used for the grace period.
fn is_expired(image: &ImageSummary) -> bool {
    is_project_files(image) && image.last_use.elapsed().is_ok_and(|age| age > GRACE_PERIOD)
}

impl ProjectFiles {
    pub(crate) fn new(images: Images, fetcher: ImageFetcher, role: watch::Receiver<Role>) -> Self {
        Self {
            images,
            fetcher,
            role,
            retained: watch::Sender::new(None),
        }
    }

    /// Copies the image from another node unless it is present.
    pub(crate) async fn fetch(&self, image: &str, progress: &Progress) -> Result<(), String> {
        let reference: Reference = image.parse().map_err(|error| error_chain(&error))?;
        let digest = project_digest(image).ok_or_else(|| format!("{image} is not a project files image"))?;
        let digest: Digest = digest.parse().map_err(|error| error_chain(&error))?;
        let copied = self
            .fetcher
            .copy(&self.images, (&reference, &digest), progress)
            .await;
        if copied.map_err(|error| error_chain(&error))? {
            Ok(())
        } else {
            Err(format!(
                "no reachable node has the shipped project files {digest}: deploy the stack again to send them"
            ))
        }
    }

    /// Replaces the set of images that this node keeps as a manager.
    pub(crate) fn retain(&self, images: BTreeSet<String>) {
        self.retained.send_replace(Some(images));
    }

    /// Fetches retained images and removes unused ones. Runs until it is dropped.
    pub(crate) async fn maintain(self, board: Arc<Board>, needs: ClusterNeeds) {
        let collecting = async {
            loop {
                sleep(GC_INTERVAL).await;
                if let Err(error) = self.collect(&board, &needs).await {
                    tracing::warn!(error, "cannot remove unused project files");
                }
            }
        };
        tokio::select! {
            () = self.replicate() => {}
            () = collecting => {}
        }
    }

    async fn replicate(&self) {
        let mut retained = self.retained.subscribe();
        loop {
            let is_manager = *self.role.borrow() == Role::Manager;
            let images = retained.borrow_and_update().clone();
            let images = if is_manager { images } else { None };
            let mut pause = GC_INTERVAL;
            for image in images.into_iter().flatten() {
                if let Err(error) = self.fetch(&image, &Progress::none()).await {
                    tracing::debug!(image, error, "cannot copy project files");
                    pause = RETRY_DELAY;
                }
            }
            // Start the next round after the pause, or earlier if the retained set changes.
            drop(timeout(pause, retained.changed()).await);
        }
    }

    async fn collect(&self, board: &Board, needs: &ClusterNeeds) -> Result<(), String> {
        let mut expired = self.images.list().await.map_err(|error| error_chain(&error))?;
        expired.retain(is_expired);
        if expired.is_empty() {
            return Ok(());
        }
        let required = needs.required_images(board, &BTreeSet::new()).await;
        let required = required.map_err(|error| error_chain(&error))?;
        let unused = expired
            .into_iter()
            .filter(|image| !required.contains(&image.digest));
        let unused = unused.map(|image| (image.digest, image.last_use)).collect();
        let removed = self.images.remove_unused(unused).await;
        removed.map(drop).map_err(|error| error_chain(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::PROJECT_REPOSITORY;
    use std::time::SystemTime;

    fn image(tags: &[&str], idle: Duration) -> ImageSummary {
        let digest: Digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
        ImageSummary {
            id: digest.clone(),
            digest,
            repo_tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            repo_digests: Vec::new(),
            created: 0,
            size: 0,
            containers: 0,
            labels: Default::default(),
            last_use: SystemTime::now() - idle,
            is_step: false,
        }
    }

    #[test]
    fn only_project_files_expire_and_only_after_the_grace_period() {
        let files = format!("{PROJECT_REPOSITORY}:site");
        assert!(is_expired(&image(&[&files], GRACE_PERIOD * 2)));
        assert!(!is_expired(&image(&[&files], GRACE_PERIOD / 2)));
        assert!(!is_expired(&image(&[&files, "mine:latest"], GRACE_PERIOD * 2)));
        assert!(!is_expired(&image(&[], GRACE_PERIOD * 2)));
    }
}
