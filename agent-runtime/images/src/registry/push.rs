//! Pushes an image: first the blobs that the registry lacks, then the manifest.
//!
//! Everything is sent as stored, so the image has the same digest on both sides. Each blob is uploaded in a
//! single request, which restarts from the beginning on failure.

use std::fs::File;
use std::sync::Arc;

use reqwest::{Method, header};

use super::attempt::{AttemptError, RegistryError, backoff};
use super::auth::Access;
use super::client::RegistryClient;
use super::request::RegistryRequest;
use super::upload::{BlobFile, Upload};
use crate::building::BuildStoreError;
use crate::image::manifest::{Descriptor, Document, parse_document};
use crate::image::store::ImageStore;
use crate::image::{Digest, DocumentError, ImageEvent, LookupError, Progress, Reference, find};

/// An error from pushing an image. Blobs that were already uploaded stay until the registry's garbage
/// collection.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The image was not found.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The layers cannot be compressed.
    #[error(transparent)]
    Building(#[from] BuildStoreError),
    /// The reference has a digest.
    #[error("cannot push to {reference}: expected a name with a tag, without a digest")]
    Digest { reference: String },
    #[error("cannot push {reference}")]
    Registry {
        reference: String,
        #[source]
        source: RegistryError,
    },
    /// The stored manifest is invalid.
    #[error("cannot push {reference}")]
    Document {
        reference: String,
        #[source]
        source: DocumentError,
    },
    #[error("the push was interrupted")]
    Interrupted,
}

/// A push in progress.
pub(crate) struct Push<'a> {
    pub(crate) store: &'a Arc<ImageStore>,
    pub(crate) registry: RegistryClient,
    pub(crate) reference: &'a Reference,
    pub(crate) progress: &'a Progress,
}

impl Push<'_> {
    /// Pushes the image with this manifest digest.
    pub(crate) async fn run(&self, image: &Digest) -> Result<(), PushError> {
        let store = Arc::clone(self.store);
        let ids = image.clone();
        let documents = crate::image::blocking(move || find::documents(&store, &ids)).await;
        let (_, manifest) = documents.ok_or(PushError::Interrupted)??;
        let invalid = |source| PushError::Document {
            reference: self.reference.familiar(),
            source,
        };
        let Document::Manifest(parsed) = parse_document(&manifest, &image.to_string()).map_err(invalid)?
        else {
            let what = image.to_string();
            let problem = "it is an index".to_owned();
            return Err(invalid(DocumentError::Invalid {
                document: what,
                problem,
            }));
        };
        let mut sent = std::collections::BTreeSet::new();
        for layer in &parsed.layers {
            if sent.insert(&layer.digest) {
                self.push_blob(image, layer, true).await?;
            }
        }
        self.push_blob(image, &parsed.config, false).await?;
        let mut failures = 0;
        loop {
            let attempt = match self.put_manifest(&manifest, parsed.media_type()).await {
                Ok(()) => return Ok(()),
                Err(attempt) => attempt,
            };
            self.backoff(attempt, &mut failures, None).await?;
        }
    }

    async fn backoff(
        &self,
        attempt: AttemptError,
        failures: &mut u32,
        digest: Option<&Digest>,
    ) -> Result<(), PushError> {
        let waited = backoff(attempt, failures, digest, self.progress).await;
        waited.map_err(|source| PushError::Registry {
            reference: self.reference.familiar(),
            source,
        })
    }

    /// Uploads a blob unless the registry has it, with retries.
    async fn push_blob(&self, image: &Digest, blob: &Descriptor, is_layer: bool) -> Result<(), PushError> {
        let digest = &blob.digest;
        let report = |event: ImageEvent| {
            if is_layer {
                self.progress.send(event);
            }
        };
        let mut failures = 0;
        loop {
            let store = Arc::clone(self.store);
            let ids = (image.clone(), digest.clone());
            let opened = crate::image::blocking(move || find::open_blob(&store, &ids.0, &ids.1)).await;
            let file = opened.ok_or(PushError::Interrupted)??;
            let attempt = match self.try_blob(blob, file, is_layer).await {
                Ok(true) => {
                    report(ImageEvent::LayerDone {
                        digest: digest.clone(),
                    });
                    return Ok(());
                }
                Ok(false) => {
                    report(ImageEvent::LayerExists {
                        digest: digest.clone(),
                    });
                    return Ok(());
                }
                Err(attempt) => attempt,
            };
            self.backoff(attempt, &mut failures, Some(digest)).await?;
        }
    }

    /// Makes one attempt to upload a blob. Returns false if the registry already has it.
    async fn try_blob(&self, blob: &Descriptor, file: File, is_layer: bool) -> Result<bool, AttemptError> {
        let digest = &blob.digest;
        let repository = self.reference.repository();
        let path = format!("{repository}/blobs/{digest}");
        match self.registry.request(&self.request(Method::HEAD, path)).await {
            Ok(_) => return Ok(false),
            Err(attempt) if attempt.retryable => return Err(attempt),
            // Ignore other errors and try the upload: some registries reject reads from a repository that
            // does not exist yet. If access is really denied, the POST fails too, and unlike a HEAD it
            // returns an error message.
            Err(_) => {}
        }
        let begin = RegistryRequest {
            upload: Some(Upload::Empty),
            ..self.request(Method::POST, format!("{repository}/blobs/uploads/"))
        };
        let session = self.registry.request(&begin).await?;
        let location = session.headers().get(header::LOCATION);
        let location = location.and_then(|value| value.to_str().ok());
        let upload_url = location.and_then(|upload_url| session.url().join(upload_url).ok());
        let Some(mut upload_url) = upload_url else {
            let problem = "its upload response has no valid Location header".to_owned();
            return Err(AttemptError::unusable(self.reference, problem));
        };
        upload_url
            .query_pairs_mut()
            .append_pair("digest", &digest.to_string());
        let body = BlobFile {
            file: Arc::new(file),
            digest: digest.clone(),
            size: blob.size,
            progress: if is_layer {
                self.progress.clone()
            } else {
                Progress::none()
            },
        };
        let send = RegistryRequest {
            upload: Some(Upload::Blob(body)),
            url: Some(upload_url),
            ..self.request(Method::PUT, String::new())
        };
        self.registry.request(&send).await?;
        Ok(true)
    }

    /// Uploads the manifest under the reference's tag.
    async fn put_manifest(&self, manifest: &[u8], media_type: &str) -> Result<(), AttemptError> {
        let repository = self.reference.repository();
        let tag = self.reference.tag();
        let path = format!("{repository}/manifests/{}", tag.unwrap_or("latest"));
        let send = RegistryRequest {
            upload: Some(Upload::Manifest {
                bytes: manifest,
                media_type,
            }),
            ..self.request(Method::PUT, path)
        };
        self.registry.request(&send).await.map(drop)
    }

    fn request(&self, method: Method, path: String) -> RegistryRequest<'_> {
        RegistryRequest {
            method,
            access: Access::Push,
            ..RegistryRequest::get(self.reference, path, self.reference.familiar())
        }
    }
}
