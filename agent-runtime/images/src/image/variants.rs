//! Reads the facts about an image that a manager needs before any node has pulled it: its platforms and volumes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::config::ConfigBlob;
use super::manifest::{Document, Index, MAX_DOCUMENT_BYTES, parse_document};
use super::store::ImageStore;
use super::{Credential, Digest, Images, LookupError, Progress, PullError, Reference, blocking, find};
use crate::registry::{Origin, Pull};

/// An operating system and architecture, such as `linux` and `arm64`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImagePlatform {
    pub os: String,
    pub arch: String,
}

impl Images {
    /// Returns the platforms of a local image: all those of an index, or the single one of a manifest. The
    /// result is empty if the index does not name them.
    ///
    /// # Errors
    /// Fails if the image is missing or its documents cannot be read.
    pub async fn platforms(&self, digest: &Digest) -> Result<Vec<ImagePlatform>, LookupError> {
        let store = Arc::clone(&self.store);
        let digest = digest.clone();
        blocking(move || stored_platforms(&store, &digest))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Like `platforms`, for an image in a registry. No layer is downloaded.
    ///
    /// # Errors
    /// Fails on a registry error or an invalid image.
    pub async fn registry_platforms(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
    ) -> Result<Vec<ImagePlatform>, PullError> {
        let pull = self.registry_lookup(reference, credential);
        Ok(match pull.fetch_document(reference).await?.1 {
            Document::Index(index) => of_index(&index),
            Document::Manifest(manifest) => of_config(pull.fetch_parsed_config(&manifest).await?.1),
        })
    }

    /// Returns the `VOLUME` paths of an image in a registry. No layer is downloaded.
    ///
    /// # Errors
    /// Fails on a registry error or an invalid image.
    pub async fn registry_volumes(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
    ) -> Result<BTreeSet<String>, PullError> {
        let pull = self.registry_lookup(reference, credential);
        Ok(pull.fetch_host_config().await?.config.volumes)
    }

    fn registry_lookup(&self, reference: &Reference, credential: Option<&Credential>) -> Pull {
        Pull {
            store: Arc::clone(&self.store),
            origin: Origin::Registry(self.remote.registry_for(credential)),
            reference: reference.clone(),
            progress: Progress::none(),
        }
    }
}

fn stored_platforms(store: &ImageStore, digest: &Digest) -> Result<Vec<ImagePlatform>, LookupError> {
    let image = store.image_by_digest(digest)?;
    let image = image.ok_or_else(|| LookupError::NotFound {
        name: digest.to_string(),
    })?;
    let bytes = store.content.read(digest, MAX_DOCUMENT_BYTES)?;
    Ok(match parse_document(&bytes, &digest.to_string())? {
        Document::Index(index) => of_index(&index),
        Document::Manifest(_) => of_config(find::config_blob(store, &image)?),
    })
}

fn of_index(index: &Index) -> Vec<ImagePlatform> {
    let platforms = index.manifests.iter().filter_map(|entry| entry.platform.as_ref());
    let platforms: BTreeSet<_> = platforms
        // Attestations are listed under an unknown platform.
        .filter(|platform| platform.os != "unknown")
        .map(|platform| ImagePlatform {
            os: platform.os.clone(),
            arch: platform.architecture.clone(),
        })
        .collect();
    platforms.into_iter().collect()
}

fn of_config(config: ConfigBlob) -> Vec<ImagePlatform> {
    vec![ImagePlatform {
        os: config.os,
        arch: config.architecture,
    }]
}
