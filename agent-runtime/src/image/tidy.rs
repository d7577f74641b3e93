//! Removing several images that nothing uses, and giving an image another name.
//!
//! Which images go is the caller's decision, made from a list. What a container was made from or somebody used since
//! that list was read stays, so that nothing is taken from a task that is just beginning.

use std::sync::Arc;
use std::time::SystemTime;

use super::digest::Digest;
use super::find::{self, LookupError};
use super::records::{Changes, ImageRecord, RecordError};
use super::reference::Reference;
use super::remove::ImageRemoveError;
use super::store::ImageStore;
use super::types::Removed;
use super::{Images, blocking};
use crate::snapshot::lease;

/// What became of images that were to go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Names and ids, an image after the other.
    pub removed: Vec<Removed>,
    /// Bytes that are free for it.
    pub bytes: u64,
}

/// Why an image did not get another name.
#[derive(Debug, thiserror::Error)]
pub enum TagError {
    /// There is no such image.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// A name with a digest is what a registry calls an image.
    #[error("{name} has a digest: an image gets names with tags only, such as \"app:1\"")]
    Digest { name: String },
    /// The metadata could not be written.
    #[error("cannot name the image")]
    Records(#[from] RecordError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

impl Images {
    /// Gives the image that `source` names another name; one that another image had moves.
    ///
    /// # Errors
    /// When there is no such image, or the name has a digest.
    pub async fn tag(&self, source: &str, target: &Reference) -> Result<(), TagError> {
        let (store, source, target) = (Arc::clone(&self.store), source.to_owned(), target.clone());
        blocking(move || tag(&store, &source, &target))
            .await
            .unwrap_or(Err(TagError::Stopped))
    }

    /// Tags an image that was pulled by `digest` with the tag that the digest was resolved from. The tag moves from another
    /// pulled image, but not from one that was built or loaded here.
    ///
    /// # Errors
    /// When the metadata cannot be read or written.
    pub async fn tag_pulled(&self, tagged: &Reference, digest: &Digest) -> Result<(), TagError> {
        if self
            .known(tagged)
            .await?
            .is_some_and(|known| !known.may_have_moved)
        {
            return Ok(());
        }
        self.tag(&tagged.with_digest(digest.clone()).to_string(), tagged)
            .await
    }

    /// Returns whether the image was fetched from the tag's repository by `digest`, and no image here has the tag.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub async fn lacks_tag(&self, tagged: &Reference, digest: &Digest) -> Result<bool, TagError> {
        let (store, tagged, pinned) = (
            Arc::clone(&self.store),
            tagged.clone(),
            tagged.with_digest(digest.clone()),
        );
        let lacks =
            move || Ok(store.records.named(&tagged)?.is_none() && store.records.named(&pinned)?.is_some());
        blocking(lacks).await.unwrap_or(Err(TagError::Stopped))
    }

    /// Removes those of these images, by manifest, that no container was made from and that were not used after the
    /// time beside them.
    ///
    /// # Errors
    /// When the metadata cannot be read or written, or files cannot be removed.
    pub async fn remove_unused(&self, images: Vec<(Digest, SystemTime)>) -> Result<Pruned, ImageRemoveError> {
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
    let mut changes = Changes::default();
    changes.put_name(target, &image)?;
    store.records.apply(changes)?;
    store.note_use(&image);
    Ok(())
}

/// The registry has an image under this name and digest.
pub(super) fn note_pushed(store: &ImageStore, name: &Reference) -> Result<(), RecordError> {
    let _guard = store.commit_lock();
    let Some(digest) = name.digest() else {
        return Ok(());
    };
    // It may have been removed meanwhile.
    let Some(image) = store.image_by_digest(digest)? else {
        return Ok(());
    };
    let mut changes = Changes::default();
    changes.put_name(name, &image.manifest)?;
    store.records.apply(changes)?;
    store.note_use(&image.manifest);
    Ok(())
}

fn remove_unused(store: &ImageStore, images: &[(Digest, SystemTime)]) -> Result<Pruned, ImageRemoveError> {
    let guard = store.commit_lock();
    let leases = lease::list(&store.containers_dir())?;
    let is_unused = |record: &ImageRecord| {
        let chosen = images.iter().find(|(image, _)| *image == record.manifest);
        chosen.is_some_and(|(image, seen)| {
            store.last_use(image) <= *seen && !leases.iter().any(|(_, lease)| lease.holds(image))
        })
    };
    let (going, staying): (Vec<_>, Vec<_>) = store.records.images()?.into_iter().partition(is_unused);
    if going.is_empty() {
        return Ok(Pruned::default());
    }
    let mut parts = store.parts(&going);
    for path in store.parts(&staying).keys() {
        parts.remove(path);
    }
    let names = store.records.names()?;
    let mut changes = Changes::default();
    let mut removed = Vec::new();
    for record in going {
        for (name, _) in names.iter().filter(|(_, of)| *of == record.manifest) {
            changes.remove_name(name);
            removed.push(Removed::Untagged(name.familiar()));
        }
        changes.remove_image(&record.manifest);
        removed.push(Removed::Deleted(record.config));
    }
    store.records.apply_removal(changes)?;
    drop(guard);
    store.collect().map_err(ImageRemoveError::Files)?;
    store.records.freed();
    Ok(Pruned {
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
    async fn a_tag_is_one_more_name_and_moves() {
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
        let refused = images.tag("app:1", &digest).await;
        assert!(matches!(refused, Err(TagError::Digest { .. })), "{refused:?}");
        let refused = images.tag("app:3", &stable).await;
        assert!(matches!(refused, Err(TagError::Lookup(_))), "{refused:?}");
    }

    #[tokio::test]
    async fn only_what_is_unused_since_it_was_looked_at_goes_with_its_bytes() {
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
        let of = |name: &str| {
            let found = usage
                .images
                .iter()
                .find(|image| image.summary.repo_tags == [name]);
            found.expect("listed").summary.clone()
        };
        let held = images.snapshots().prepare(&of("one:1").digest, &container).await;
        drop(held.expect("prepare"));
        let before = stored(scratch.path()).len();
        images.config(&of("two:1").digest).await.expect("config");
        let all = usage.images.iter();
        let all = all.map(|image| (image.summary.digest.clone(), image.summary.last_use));
        let pruned = images.remove_unused(all.collect()).await.expect("prune");
        let expect = [
            Removed::Untagged("three:1".into()),
            Removed::Deleted(of("three:1").id),
        ];
        assert_eq!(pruned.removed, expect);
        assert!((6000..15_000).contains(&pruned.bytes), "{pruned:?}");
        assert!(stored(scratch.path()).len() < before);

        let wanted = BTreeSet::from([of("two:1").digest]);
        let usage = images.usage(wanted).await.expect("usage");
        assert!(usage.images.iter().all(|image| image.in_use));
        assert_eq!(usage.reclaimable, 0);
    }

    #[tokio::test]
    async fn the_last_use_is_that_of_the_last_container_and_outlives_the_daemon() {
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
        images.snapshots().swept().await;
        drop(images);
        assert_eq!(last_use(&open(scratch.path()).await).await, used);
    }
}
