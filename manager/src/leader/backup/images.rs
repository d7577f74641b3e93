//! Copies the images that no registry has from the nodes into a backup's staging directory.
//!
//! An image that a node has built or loaded is always copied. A node cannot tell a copy of such an image from one that
//! it has pulled, so every other image is copied too unless its registry confirms that it has it.

use super::SavedImage;
use crate::{
    images::{ImageFinder, registries, running_nodes},
    resolver::ImageResolver,
    routing::NodeRouter,
    storage::free_bytes,
};
use shoal_api::{convert::error_details, v1};
use shoal_core::{
    data::needs::{self, NeededImage},
    model::{NodeId, is_project_image},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{fs, io::AsyncWriteExt as _, time::timeout};

/// A node that sends no data for this long is skipped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of nodes from which a copy of one image is attempted.
const MAX_SOURCES: usize = 8;

/// The disk space that copies leave free for the manager's log.
const RESERVE_BYTES: u64 = 32 << 20;

/// Maximum size of an image's manifest or index, as in registries.
const MAX_DOCUMENT_BYTES: usize = 4 << 20;

/// Collects the images of backups. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ImageCollector {
    finder: ImageFinder,
    nodes: NodeRouter,
    resolver: Arc<dyn ImageResolver>,
    /// The digests in use that a registry is known to have, so that it is not asked for every backup.
    in_registry: Arc<Mutex<BTreeSet<String>>>,
}

/// An image that a revision of a service or stack refers to.
#[derive(Debug, PartialEq, Eq)]
struct UsedImage {
    /// The image's name in one of the specs.
    name: String,
    tags: BTreeSet<String>,
    /// The ready nodes whose tasks run it.
    nodes: BTreeSet<NodeId>,
}

/// The reason why an image could not be copied from a node.
enum CopyError {
    Node(String),
    /// Fails the whole backup.
    Disk(io::Error),
}

impl From<io::Error> for CopyError {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

impl fmt::Debug for ImageCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ImageCollector")
    }
}

impl ImageCollector {
    pub(crate) fn new(finder: ImageFinder, nodes: NodeRouter, resolver: Arc<dyn ImageResolver>) -> Self {
        Self {
            finder,
            nodes,
            resolver,
            in_registry: Arc::default(),
        }
    }

    /// Copies the images to `dir`. Returns them, and a warning for each image that is needed but unavailable.
    pub(super) async fn collect(
        &self,
        view: &StoreView,
        dir: &Path,
    ) -> io::Result<(Vec<SavedImage>, Vec<String>)> {
        let used = used_images(view);
        self.in_registry().retain(|digest| used.contains_key(digest));
        let mut saved = Vec::new();
        let mut warnings = Vec::new();
        for (digest, image) in used {
            if self.is_in_registry(view, &digest, &image.name).await {
                self.in_registry().insert(digest);
                continue;
            }
            let mut copy = SavedImage {
                digest,
                tags: image.tags.iter().cloned().collect(),
                bytes: 0,
            };
            match self.copy(&image, &copy.digest, &copy.path(dir)).await {
                Ok(bytes) => {
                    copy.bytes = bytes;
                    saved.push(copy);
                }
                Err(CopyError::Node(reason)) => warnings.push(warning(&image, &copy.digest, &reason)),
                Err(CopyError::Disk(error)) => return Err(error),
            }
        }
        Ok((saved, warnings))
    }

    async fn is_in_registry(&self, view: &StoreView, digest: &str, name: &str) -> bool {
        if is_project_image(name) {
            return false;
        }
        if self.in_registry().contains(digest) {
            return true;
        }
        let found = self.finder.resolve_everywhere(without_digest(name)).await;
        if found
            .iter()
            .any(|(_, image)| image.digest == digest && !image.pulled)
        {
            return false;
        }
        registries::has_image(self.resolver.as_ref(), view, name, digest).await
    }

    /// Copies the image from the first node that provides it, and returns the archive's size.
    async fn copy(&self, image: &UsedImage, digest: &str, path: &Path) -> Result<u64, CopyError> {
        let found = self.finder.resolve_everywhere(digest).await;
        let mut sources: BTreeSet<NodeId> = found.into_iter().map(|(node, _)| node).collect();
        sources.extend(image.nodes.iter().cloned());
        let mut sources = Vec::from_iter(sources);
        sources.sort_by_key(|node| node != self.nodes.own());
        let mut reason = "no reachable node has it".to_owned();
        for node in sources.iter().take(MAX_SOURCES) {
            match self.copy_from(node, digest, path).await {
                Err(CopyError::Node(failure)) => reason = format!("node {node}: {failure}"),
                result => return result,
            }
        }
        match fs::remove_file(path).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            Ok(()) | Err(_) => Err(CopyError::Node(reason)),
        }
    }

    async fn copy_from(&self, node: &NodeId, digest: &str, path: &Path) -> Result<u64, CopyError> {
        if self.is_index(node, digest).await? {
            return Err(CopyError::Node(
                "it has only one of the image's platforms".to_owned(),
            ));
        }
        let request = v1::ImageSaveRequest {
            references: vec![digest.to_owned()],
        };
        let mut client = self.nodes.client(node);
        let mut archive = from_node(client.image_save(request)).await?.into_inner();
        let mut file = fs::File::create(path).await?;
        let mut bytes = 0;
        while let Some(chunk) = from_node(archive.message()).await? {
            if free_bytes(path).is_some_and(|free| free < RESERVE_BYTES) {
                return Err(io::Error::from(rustix::io::Errno::NOSPC).into());
            }
            file.write_all(&chunk.data).await?;
            bytes += chunk.data.len() as u64;
        }
        file.flush().await?;
        Ok(bytes)
    }

    /// Returns whether the digest is that of a multi-platform index, which an image's archive does not preserve.
    async fn is_index(&self, node: &NodeId, digest: &str) -> Result<bool, CopyError> {
        let request = v1::ImageBlobRequest {
            image: digest.to_owned(),
            blob: digest.to_owned(),
            offset: 0,
        };
        let mut client = self.nodes.client(node);
        let mut blob = from_node(client.image_blob(request)).await?.into_inner();
        let mut document = Vec::new();
        while document.len() < MAX_DOCUMENT_BYTES
            && let Some(chunk) = from_node(blob.message()).await?
        {
            document.extend_from_slice(&chunk.data);
        }
        let document: serde_json::Value = serde_json::from_slice(&document).unwrap_or_default();
        Ok(document.get("manifests").is_some())
    }

    /// Locks the cache. Ignoring poisoning is safe: its entries are independent.
    fn in_registry(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.in_registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn from_node<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, CopyError> {
    match timeout(IDLE_TIMEOUT, call).await {
        Ok(result) => result.map_err(|status| CopyError::Node(error_details(&status).message)),
        Err(_elapsed) => Err(CopyError::Node("it does not respond".to_owned())),
    }
}

fn warning(image: &UsedImage, digest: &str, reason: &str) -> String {
    if is_project_image(&image.name) {
        return format!("the project files {digest} are not in the backup: {reason}");
    }
    let users = if image.tags.is_empty() && !image.name.contains('@') {
        " of an earlier revision"
    } else {
        ""
    };
    let name = without_digest(&image.name);
    format!("image {name}@{digest}{users} is not in the backup, and was not found in a registry: {reason}")
}

/// Returns the images that services and stacks use or can roll back to, by digest. Standalone containers are left
/// out: they can run only on their own node.
fn used_images(view: &StoreView) -> BTreeMap<String, UsedImage> {
    let needed = needs::of(view).shared_images();
    let names = needed.values().flat_map(|image| &image.names);
    let current: BTreeSet<&str> = names
        .filter_map(|(name, is_current)| is_current.then_some(*name))
        .collect();
    let used = |(digest, image): (&str, NeededImage<'_>)| {
        let names = image.names.into_iter();
        let tags = names
            .filter(|(name, is_current)| is_project_image(name) || (*is_current && owns_tag(name, &current)));
        let image = UsedImage {
            name: image.name.to_owned(),
            tags: tags.map(|(name, _)| without_digest(name).to_owned()).collect(),
            nodes: running_nodes(view, digest),
        };
        (digest.to_owned(), image)
    };
    needed.into_iter().map(used).collect()
}

/// Returns whether a restore gives the image the tag in its name. A name with a digest, as `pull_policy: never`
/// produces, yields to one of the `current` names that is the plain tag.
fn owns_tag(name: &str, current: &BTreeSet<&str>) -> bool {
    name.split_once('@').is_none_or(|(tag, _)| !current.contains(tag))
}

fn without_digest(reference: &str) -> &str {
    reference.split_once('@').map_or(reference, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::owns_tag;

    #[test]
    fn a_pinned_name_keeps_its_tag_unless_a_service_uses_the_plain_tag() {
        let current = ["app:1", "app:1@sha256:a", "box:1@sha256:b"];
        assert_eq!(
            current.map(|name| owns_tag(name, &current.into())),
            [true, false, true]
        );
    }
}
