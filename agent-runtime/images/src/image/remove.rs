//! Removes names and images, as `docker rmi` does.
//!
//! Removing one of several tags only untags. Removing the last tag deletes the image, unless a container uses
//! it. The records change atomically and garbage collection follows, so a removal interrupted by a crash
//! either has no effect or completes at the next start.

use super::digest::Digest;
use super::find::{self, ImageMatch, LookupError};
use super::records::{RecordBatch, RecordError};
use super::reference::Reference;
use super::store::{ImageStore, StoreError};
use super::types::RemovalEvent;
use crate::content::crash_point::step;
use crate::content::disk::DiskError;
use crate::snapshot::lease;

/// An error from removing an image.
#[derive(Debug, thiserror::Error)]
pub enum ImageRemoveError {
    /// The image was not found.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// Containers use the image.
    #[error(
        "image {name} is in use by {} on this node ({}); remove them first",
        describe_count(containers.len()),
        short_ids(containers)
    )]
    InUse { name: String, containers: Vec<String> },
    /// The ID has tags in several repositories.
    #[error("image {id} has several names ({}); name one of them, or remove them all with --force", names.join(", "))]
    SeveralNames { id: String, names: Vec<String> },
    /// The metadata could not be written.
    #[error("cannot remove the image")]
    Records(#[from] RecordError),
    /// The containers' directories cannot be read.
    #[error("cannot tell whether the image is in use")]
    Disk(#[from] DiskError),
    /// The image was removed, but deleting its files failed.
    #[error(
        "the image was removed, but some of its files could not be deleted; they will be at the next start"
    )]
    Files(#[source] StoreError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

fn describe_count(containers: usize) -> String {
    if containers == 1 {
        "a container".to_owned()
    } else {
        format!("{containers} containers")
    }
}

fn short_ids(containers: &[String]) -> String {
    let mut shown: Vec<&str> = containers
        .iter()
        .take(5)
        .map(|id| id.get(..12).unwrap_or(id))
        .collect();
    if containers.len() > shown.len() {
        shown.push("…");
    }
    shown.join(", ")
}

/// How a removal treats an image that is in use or has several names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoveMode {
    Checked,
    Force,
    /// Keep the image, even if it is unused.
    NamesOnly,
}

/// Removes the name or image that `text` refers to.
pub(crate) fn remove(
    store: &ImageStore,
    text: &str,
    mode: RemoveMode,
) -> Result<Vec<RemovalEvent>, ImageRemoveError> {
    let guard = store.commit_lock();
    let found = find::find_copy(store, text, false)?;
    let image = found.image().clone();
    let names: Vec<Reference> = store
        .records
        .names()?
        .into_iter()
        .filter(|(_, target)| *target == image)
        .map(|(name, _)| name)
        .collect();
    let tags: Vec<&Reference> = names.iter().filter(|name| name.digest().is_none()).collect();
    let delete_image = match &found {
        ImageMatch::Name(name, _) => !tags.iter().any(|tag| *tag != name),
        ImageMatch::Id(_) if mode == RemoveMode::Checked && count_repositories(&tags) > 1 => {
            let names = tags.iter().map(|tag| tag.familiar()).collect();
            return Err(ImageRemoveError::SeveralNames {
                id: text.to_owned(),
                names,
            });
        }
        ImageMatch::Id(_) => true,
    };
    let mut changes = RecordBatch::default();
    let mut removed = Vec::new();
    if let (ImageMatch::Name(name, _), false) = (&found, delete_image) {
        changes.remove_name(name);
        removed.push(RemovalEvent::Untagged(name.familiar()));
        store.records.apply_removal(changes)?;
        return Ok(removed);
    }
    let keeps_image = mode == RemoveMode::NamesOnly
        || match check_unused(store, text, &image) {
            Ok(()) => false,
            Err(ImageRemoveError::InUse { .. })
                if mode == RemoveMode::Force && matches!(found, ImageMatch::Name(..)) =>
            {
                true
            }
            Err(error) => return Err(error),
        };
    step("remove.1-found");
    for name in &names {
        changes.remove_name(name);
        removed.push(RemovalEvent::Untagged(name.familiar()));
    }
    if keeps_image {
        store.records.apply_removal(changes)?;
        return Ok(removed);
    }
    changes.remove_image(&image);
    let id = store.records.image(&image)?.map_or(image, |record| record.config);
    removed.push(RemovalEvent::Deleted(id));
    store.records.apply_removal(changes)?;
    step("remove.2-recorded");
    drop(guard);
    store.collect_garbage().map_err(ImageRemoveError::Files)?;
    store.records.restore_ballast();
    Ok(removed)
}

fn count_repositories(tags: &[&Reference]) -> usize {
    let mut names: Vec<String> = tags.iter().map(|tag| tag.familiar_name()).collect();
    names.sort();
    names.dedup();
    names.len()
}

fn check_unused(store: &ImageStore, text: &str, image: &Digest) -> Result<(), ImageRemoveError> {
    let leases = lease::list(&store.containers_dir())?.into_iter();
    let containers: Vec<String> = leases
        .filter(|(_, lease)| lease.holds(image))
        .map(|(id, _)| id)
        .collect();
    if containers.is_empty() {
        return Ok(());
    }
    Err(ImageRemoveError::InUse {
        name: text.to_owned(),
        containers,
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{load, open, stored};
    use super::*;
    use crate::fixtures::{TarBuilder, docker_save};

    fn layer(name: &str) -> Vec<u8> {
        TarBuilder::new().file(name, b"x").end()
    }

    #[tokio::test]
    async fn removing_last_tag_deletes_image() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path()).await;
        let empty = stored(scratch.path());
        let loaded = load(&images, docker_save(&[layer("a")], &["app:1", "other:2"]))
            .await
            .expect("load");
        let id = loaded[0].id.clone();

        let several = images.remove(&id.hex(), false).await;
        assert!(
            matches!(several, Err(ImageRemoveError::SeveralNames { .. })),
            "{several:?}"
        );
        assert_eq!(
            images.remove("other:2", false).await.expect("untag"),
            [RemovalEvent::Untagged("other:2".into())]
        );
        assert!(matches!(
            images.inspect("other:2").await,
            Err(LookupError::NotFound { .. })
        ));
        let removed = images.remove("app:1", false).await.expect("remove");
        assert_eq!(
            removed,
            [RemovalEvent::Untagged("app:1".into()), RemovalEvent::Deleted(id)]
        );
        assert_eq!(stored(scratch.path()), empty);
        let again = images.remove("app:1", false).await;
        assert!(matches!(
            again,
            Err(ImageRemoveError::Lookup(LookupError::NotFound { .. }))
        ));
    }

    #[tokio::test]
    async fn keeps_image_in_use_and_shared_layers() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path()).await;
        let shared = layer("shared");
        let one = load(&images, docker_save(&[shared.clone(), layer("1")], &["one:1"]))
            .await
            .expect("load");
        load(&images, docker_save(&[shared, layer("2")], &["two:1"]))
            .await
            .expect("load");
        let container = "a".repeat(64);
        drop(
            images
                .snapshots()
                .prepare(&one[0].digest, &container)
                .await
                .expect("prepare"),
        );
        let error = images.remove("one:1", false).await.expect_err("in use");
        assert!(error.to_string().contains(&container[..12]), "{error}");
        let forced = images.remove("one:1", true).await.expect("untag");
        assert_eq!(forced, [RemovalEvent::Untagged("one:1".to_owned())]);
        images.remove("two:1", false).await.expect("remove");
        let rootfs = images
            .snapshots()
            .prepare(&one[0].digest, &container)
            .await
            .expect("prepare");
        assert!(rootfs.lowers.iter().all(|lower| lower.is_dir()));
        drop(rootfs);
        images.snapshots().release(&container).await.expect("release");
        images
            .remove(&one[0].id.to_string(), false)
            .await
            .expect("remove");
        assert!(images.list().await.expect("list").is_empty());
        assert!(
            !stored(scratch.path())
                .iter()
                .any(|name| name.starts_with("layers/"))
        );
    }

    #[tokio::test]
    async fn moving_tag_leaves_dangling_image() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path()).await;
        let old = load(&images, docker_save(&[layer("old")], &["app:1"]))
            .await
            .expect("load");
        load(&images, docker_save(&[layer("new")], &["app:1"]))
            .await
            .expect("load");
        let list = images.list().await.expect("list");
        assert_eq!(list.len(), 2);
        assert!(
            list.iter()
                .any(|image| image.id == old[0].id && image.repo_tags.is_empty())
        );
        images
            .remove(&old[0].id.hex()[..12], false)
            .await
            .expect("remove by id");
        assert_eq!(images.list().await.expect("list").len(), 1);
    }
}
