//! Prunes unused images, and tags images.
//!
//! The caller selects the images to prune from a listing. An image is kept if a container uses it or it has
//! been used since that listing, so that a starting task does not lose its image.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use super::digest::Digest;
use super::find::{self, LookupError};
use super::records::{ImageRecord, RecordBatch, RecordError};
use super::reference::Reference;
use super::remove::ImageRemoveError;
use super::store::ImageStore;
use super::types::RemovalEvent;
use super::{Images, blocking};
use crate::snapshot::lease;

/// The result of a prune.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneReport {
    /// The removed names and IDs, grouped by image.
    pub removed: Vec<RemovalEvent>,
    /// Bytes reclaimed.
    pub bytes: u64,
}

/// An error from tagging an image.
#[derive(Debug, thiserror::Error)]
pub enum TagError {
    /// The source image was not found.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The target has a digest, which only a registry can assign.
    #[error("cannot tag as {name}: use a name without a digest, such as \"app:1\"")]
    Digest { name: String },
    /// The metadata could not be written.
    #[error("cannot tag the image")]
    Records(#[from] RecordError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

impl Images {
    /// Tags the image `source` as `target`, moving the tag if another image has it.
    ///
    /// # Errors
    /// Fails if the image is missing or `target` has a digest.
    pub async fn tag(&self, source: &str, target: &Reference) -> Result<(), TagError> {
        let store = Arc::clone(&self.store);
        let source = source.to_owned();
        let target = target.clone();
        blocking(move || tag(&store, &source, &target))
            .await
            .unwrap_or(Err(TagError::Stopped))
    }

    /// Adds the tag `tagged` to an image that was pulled by `digest`. If another image has the tag, it is
    /// moved only if that image was also pulled, not if it was built or loaded on this node.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read or written.
    pub async fn tag_pulled(&self, tagged: &Reference, digest: &Digest) -> Result<(), TagError> {
        if self
            .resolve_shared(tagged)
            .await?
            .is_some_and(|known| !known.may_have_moved)
        {
            return Ok(());
        }
        self.tag(&tagged.with_digest(digest.clone()).to_string(), tagged)
            .await
    }

    /// Returns whether `tag_pulled` is still needed: the repository of `tagged` was pulled at `digest`, but
    /// no local image has the tag.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn lacks_tag(&self, tagged: &Reference, digest: &Digest) -> Result<bool, TagError> {
        let store = Arc::clone(&self.store);
        let pinned = tagged.with_digest(digest.clone());
        let tagged = tagged.clone();
        let lacks =
            move || {
                Ok(store.records.lookup_name(&tagged)?.is_none()
                    && store.records.lookup_name(&pinned)?.is_some())
            };
        blocking(lacks).await.unwrap_or(Err(TagError::Stopped))
    }

    /// Maps every manifest and index digest by which an image is known to its manifest digest.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn manifests_by_digest(&self) -> Result<BTreeMap<Digest, Digest>, LookupError> {
        let store = Arc::clone(&self.store);
        let records = blocking(move || store.records.images()).await;
        let mut manifests = BTreeMap::new();
        for record in records.ok_or(LookupError::Stopped)?? {
            let digests = record.indexes.iter().chain([&record.manifest]);
            manifests.extend(digests.map(|digest| (digest.clone(), record.manifest.clone())));
        }
        Ok(manifests)
    }

    /// Removes the given images, except those that a container uses. Each item is a manifest digest and the
    /// last-use time that the caller saw; an image that has been used since is kept.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read or written, or files cannot be removed.
    pub async fn remove_unused(
        &self,
        images: Vec<(Digest, SystemTime)>,
    ) -> Result<PruneReport, ImageRemoveError> {
        let store = Arc::clone(&self.store);
        blocking(move || remove_unused(&store, &images))
            .await
            .unwrap_or(Err(ImageRemoveError::Stopped))
    }
}

fn tag(store: &ImageStore, source: &str, target: &Reference) -> Result<(), TagError> {
    if target.digest().is_some() {
        return Err(TagError::Digest {
            name: target.familiar(),
        });
    }
    let _guard = store.commit_lock();
    let image = find::find(store, source)?.image().clone();
    let mut changes = RecordBatch::default();
    changes.put_name(target, &image)?;
    store.records.apply(changes)?;
    store.mark_used(&image);
    Ok(())
}

/// Records the repo digest `name` of a pushed image.
pub(super) fn record_pushed(store: &ImageStore, name: &Reference) -> Result<(), RecordError> {
    let _guard = store.commit_lock();
    let Some(digest) = name.digest() else {
        return Ok(());
    };
    // The image may have been removed meanwhile.
    let Some(image) = store.image_by_digest(digest)? else {
        return Ok(());
    };
    let mut changes = RecordBatch::default();
    changes.put_name(name, &image.manifest)?;
    store.records.apply(changes)?;
    store.mark_used(&image.manifest);
    Ok(())
}

fn remove_unused(
    store: &ImageStore,
    images: &[(Digest, SystemTime)],
) -> Result<PruneReport, ImageRemoveError> {
    let guard = store.commit_lock();
    let leases = lease::list(&store.containers_dir())?;
    let is_unused = |record: &ImageRecord| {
        let chosen = images.iter().find(|(image, _)| *image == record.manifest);
        chosen.is_some_and(|(image, seen)| {
            store.last_use(image) <= *seen && !leases.iter().any(|(_, lease)| lease.holds(image))
        })
    };
    let (unused, retained): (Vec<_>, Vec<_>) = store.records.images()?.into_iter().partition(is_unused);
    if unused.is_empty() {
        return Ok(PruneReport::default());
    }
    let mut parts = store.path_sizes(&unused);
    for path in store.path_sizes(&retained).keys() {
        parts.remove(path);
    }
    let names = store.records.names()?;
    let mut changes = RecordBatch::default();
    let mut removed = Vec::new();
    for record in unused {
        for (name, _) in names.iter().filter(|(_, target)| *target == record.manifest) {
            changes.remove_name(name);
            removed.push(RemovalEvent::Untagged(name.familiar()));
        }
        changes.remove_image(&record.manifest);
        removed.push(RemovalEvent::Deleted(record.config));
    }
    store.records.apply_removal(changes)?;
    drop(guard);
    store.collect_garbage().map_err(ImageRemoveError::Files)?;
    store.records.restore_ballast();
    Ok(PruneReport {
        removed,
        bytes: parts.values().sum(),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{load, open, stored};
    use super::*;
    use crate::fixtures::{TarBuilder, docker_save};
    use std::collections::BTreeSet;

    fn layer(name: &str, bytes: usize) -> Vec<u8> {
        TarBuilder::new().file(name, &vec![b'x'; bytes]).end()
    }

    #[tokio::test]
    async fn tag_adds_and_moves_name() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path()).await;
        let one = load(&images, docker_save(&[layer("a", 1)], &["app:1"]));
        let one = one.await.expect("load").remove(0);
        let two = load(&images, docker_save(&[layer("b", 1)], &["app:2"]));
        let two = two.await.expect("load").remove(0);
        let stable: Reference = "stable".parse().expect("reference");
        for (source, expect) in [("app:1", &one), (&two.id.hex()[..12], &two)] {
            images.tag(source, &stable).await.expect("tag");
            let found = images.resolve_local(&stable).await.expect("resolve");
            assert_eq!(found.as_ref(), Some(&expect.digest));
        }
        let digest = stable.with_digest(one.digest.clone());
        let result = images.tag("app:1", &digest).await;
        assert!(matches!(result, Err(TagError::Digest { .. })), "{result:?}");
        let result = images.tag("app:3", &stable).await;
        assert!(matches!(result, Err(TagError::Lookup(_))), "{result:?}");
    }

    #[tokio::test]
    async fn prune_removes_only_images_unused_since_listing() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path()).await;
        let shared = layer("shared", 100_000);
        for (name, own) in [("one:1", 1000), ("two:1", 2000), ("three:1", 3000)] {
            let archive = docker_save(&[shared.clone(), layer("own", own)], &[name]);
            load(&images, archive).await.expect("load");
        }
        let usage = images.usage(BTreeSet::new()).await.expect("usage");
        assert_eq!((usage.images.len(), usage.reclaimable), (3, usage.bytes));
        assert!(usage.images.iter().all(|image| image.shared >= 200_000));
        assert!((200_000..250_000).contains(&usage.bytes), "{usage:?}");

        let container = "a".repeat(64);
        let summary_of = |name: &str| {
            let found = usage
                .images
                .iter()
                .find(|image| image.summary.repo_tags == [name]);
            found.expect("listed").summary.clone()
        };
        let held = images
            .snapshots()
            .prepare(&summary_of("one:1").digest, &container)
            .await;
        drop(held.expect("prepare"));
        let before = stored(scratch.path()).len();
        images.config(&summary_of("two:1").digest).await.expect("config");
        let all = usage.images.iter();
        let all = all.map(|image| (image.summary.digest.clone(), image.summary.last_use));
        let pruned = images.remove_unused(all.collect()).await.expect("prune");
        let expect = [
            RemovalEvent::Untagged("three:1".into()),
            RemovalEvent::Deleted(summary_of("three:1").id),
        ];
        assert_eq!(pruned.removed, expect);
        assert!((6000..15_000).contains(&pruned.bytes), "{pruned:?}");
        assert!(stored(scratch.path()).len() < before);

        let required = BTreeSet::from([summary_of("two:1").digest]);
        let usage = images.usage(required).await.expect("usage");
        assert!(usage.images.iter().all(|image| image.in_use));
        assert_eq!(usage.reclaimable, 0);
    }

    #[tokio::test]
    async fn last_use_tracks_containers_and_survives_restart() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path()).await;
        let loaded = load(&images, docker_save(&[layer("a", 1)], &["app:1"]));
        let image = loaded.await.expect("load").remove(0).digest;
        let last_use = async |images: &Images| images.list().await.expect("list")[0].last_use;
        let long_ago = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1000);
        let set = || {
            let path = images.store.content.path(&image);
            let file = std::fs::File::open(path).expect("open");
            file.set_modified(long_ago).expect("set");
        };
        set();
        let container = "a".repeat(64);
        drop(
            images
                .snapshots()
                .prepare(&image, &container)
                .await
                .expect("prepare"),
        );
        assert!(last_use(&images).await > long_ago);
        set();
        images.snapshots().release(&container).await.expect("release");
        let used = last_use(&images).await;
        assert!(used > long_ago);
        images.snapshots().wait_for_deletions().await;
        drop(images);
        assert_eq!(last_use(&open(scratch.path()).await).await, used);
    }
}
