//! Pushing an image: the blobs that a registry lacks, then the manifest under its name.
//!
//! Everything is sent as it is stored, so that the image has one digest here and there. A blob goes in one request whose
//! length is known; one that breaks off is begun anew.

use std::fs::File;
use std::sync::Arc;

use reqwest::{Method, header};

use super::attempt::{Attempt, RegistryError, pause};
use super::auth::Access;
use super::client::Registry;
use super::request::Request;
use super::upload::{BlobFile, Upload};
use crate::building::BuildingError;
use crate::image::manifest::{Descriptor, Document, parse_document};
use crate::image::store::ImageStore;
use crate::image::{Digest, DocumentError, ImageEvent, LookupError, Progress, Reference, find};

/// Why an image was not pushed. Blobs that arrived before stay at the registry, which removes what nothing names.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// It is not here.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// Its layers cannot be compressed.
    #[error(transparent)]
    Building(#[from] BuildingError),
    /// The name has a digest.
    #[error("an image is pushed under a name with a tag, and {reference} has a digest")]
    Digest { reference: String },
    #[error("cannot push {reference}")]
    Registry {
        reference: String,
        #[source]
        source: RegistryError,
    },
    /// What is stored of it is broken.
    #[error("cannot push {reference}")]
    Document {
        reference: String,
        #[source]
        source: DocumentError,
    },
    #[error("the push was interrupted")]
    Interrupted,
}

/// One push on its way.
pub(crate) struct Push<'a> {
    pub(crate) store: &'a Arc<ImageStore>,
    pub(crate) registry: Registry,
    pub(crate) reference: &'a Reference,
    pub(crate) progress: &'a Progress,
}

impl Push<'_> {
    /// Pushes the image with this manifest.
    pub(crate) async fn run(&self, image: &Digest) -> Result<(), PushError> {
        let (store, wanted) = (Arc::clone(self.store), image.clone());
        let documents = crate::image::blocking(move || find::documents(&store, &wanted)).await;
        let (_, manifest) = documents.ok_or(PushError::Interrupted)??;
        let broken = |source| PushError::Document {
            reference: self.reference.familiar(),
            source,
        };
        let Document::Manifest(parsed) = parse_document(&manifest, &image.to_string()).map_err(broken)?
        else {
            let (what, problem) = (image.to_string(), "it is an index".to_owned());
            return Err(broken(DocumentError::Unusable { what, problem }));
        };
        let mut sent = std::collections::BTreeSet::new();
        for layer in &parsed.layers {
            if sent.insert(&layer.digest) {
                self.blob(image, layer, true).await?;
            }
        }
        self.blob(image, &parsed.config, false).await?;
        let mut failures = 0;
        loop {
            let attempt = match self.name(&manifest, parsed.media_type()).await {
                Ok(()) => return Ok(()),
                Err(attempt) => attempt,
            };
            self.pause(attempt, &mut failures, None).await?;
        }
    }

    async fn pause(
        &self,
        attempt: Attempt,
        failures: &mut u32,
        digest: Option<&Digest>,
    ) -> Result<(), PushError> {
        let waited = pause(attempt, failures, digest, self.progress).await;
        waited.map_err(|source| PushError::Registry {
            reference: self.reference.familiar(),
            source,
        })
    }

    /// Sends a blob unless the registry has it.
    async fn blob(&self, image: &Digest, blob: &Descriptor, is_layer: bool) -> Result<(), PushError> {
        let digest = &blob.digest;
        let tell = |event: ImageEvent| {
            if is_layer {
                self.progress.send(event);
            }
        };
        let mut failures = 0;
        loop {
            let (store, wanted) = (Arc::clone(self.store), (image.clone(), digest.clone()));
            let opened = crate::image::blocking(move || find::open_blob(&store, &wanted.0, &wanted.1)).await;
            let file = opened.ok_or(PushError::Interrupted)??;
            let attempt = match self.try_blob(blob, file, is_layer).await {
                Ok(true) => {
                    tell(ImageEvent::LayerDone {
                        digest: digest.clone(),
                    });
                    return Ok(());
                }
                Ok(false) => {
                    tell(ImageEvent::LayerExists {
                        digest: digest.clone(),
                    });
                    return Ok(());
                }
                Err(attempt) => attempt,
            };
            self.pause(attempt, &mut failures, Some(digest)).await?;
        }
    }

    /// Says whether it had to be sent.
    async fn try_blob(&self, blob: &Descriptor, file: File, is_layer: bool) -> Result<bool, Attempt> {
        let (digest, repository) = (&blob.digest, self.reference.repository());
        let path = format!("{repository}/blobs/{digest}");
        match self.registry.request(&self.request(Method::HEAD, path)).await {
            Ok(_) => return Ok(false),
            Err(attempt) if attempt.again => return Err(attempt),
            // Some registries refuse reads from a repository that does not exist yet. If the refusal is real, the response
            // to the POST explains it, which one to HEAD cannot.
            Err(_) => {}
        }
        let begin = Request {
            upload: Some(Upload::Empty),
            ..self.request(Method::POST, format!("{repository}/blobs/uploads/"))
        };
        let begun = self.registry.request(&begin).await?;
        let location = begun.headers().get(header::LOCATION);
        let location = location.and_then(|value| value.to_str().ok());
        let place = location.and_then(|place| begun.url().join(place).ok());
        let Some(mut place) = place else {
            let problem = "it does not say where a blob is sent to".to_owned();
            return Err(Attempt::unusable(self.reference, problem));
        };
        place.query_pairs_mut().append_pair("digest", &digest.to_string());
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
        let send = Request {
            upload: Some(Upload::Blob(body)),
            url: Some(place),
            ..self.request(Method::PUT, String::new())
        };
        self.registry.request(&send).await?;
        Ok(true)
    }

    /// Gives what was sent its name.
    async fn name(&self, manifest: &[u8], media_type: &str) -> Result<(), Attempt> {
        let (repository, tag) = (self.reference.repository(), self.reference.tag());
        let path = format!("{repository}/manifests/{}", tag.unwrap_or("latest"));
        let send = Request {
            upload: Some(Upload::Manifest {
                bytes: manifest,
                media_type,
            }),
            ..self.request(Method::PUT, path)
        };
        self.registry.request(&send).await.map(drop)
    }

    fn request(&self, method: Method, path: String) -> Request<'_> {
        Request {
            method,
            access: Access::Push,
            ..Request::get(self.reference, path, self.reference.familiar())
        }
    }
}
