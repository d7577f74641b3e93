//! `image load`, `import`, `pull`, `ls`, `inspect` and `rm`, and serving this node's images to other nodes.
//!
//! Called on the local socket and by managers. It only accesses this node's images.

use super::{Blob, LocalService, Progress, error_status, progress};
use crate::clock;
use crate::data::project_files::is_project_files;
use futures::{Stream, StreamExt};
use shoal_api::convert::{Details, Malformed, status};
use shoal_api::limits::CHUNK_BYTES;
use shoal_api::v1::{self, ErrorCode, image_import_request};
use shoal_core::error_chain;
use shoal_images::image::{
    Credential, Digest, ImageDetails, ImageRemoveError, ImageSummary, Images, ImportSpec, LoadedImage,
    LookupError, Reference, RemovalEvent,
};
use std::io;
use std::time::Duration;
use tokio::io::AsyncSeekExt;
use tokio::time::{Instant, sleep};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::{Status, Streaming};

/// How long the node may need to release the image of a container that was just removed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl LocalService {
    pub(super) fn load(&self, request: Streaming<v1::ImageLoadRequest>) -> Progress {
        let images = self.runtime.images().clone();
        let archive = reader(request, |request| Some(request.data));
        progress::stream(move |progress| async move {
            let loaded = images.load(archive, &progress).await;
            let loaded = loaded.map_err(|error| error_status(ErrorCode::Image, &error))?;
            Ok(loaded.into_iter().flat_map(done_messages).collect())
        })
    }

    pub(super) async fn import(
        &self,
        mut request: Streaming<v1::ImageImportRequest>,
    ) -> Result<Progress, Status> {
        let first = request.message().await?.and_then(|first| first.request);
        let Some(image_import_request::Request::Options(options)) = first else {
            let details = Details::new(
                ErrorCode::Invalid,
                "the first message of an import must be its options",
            );
            return Err(status(details));
        };
        let arch = without_default_variant(&options.arch);
        let is_native = arch.is_empty() || arch == self.runtime.facts().architecture;
        let architecture = (!is_native).then(|| arch.to_owned());
        if !matches!(options.os.as_str(), "" | "linux") {
            let message = format!("expected the operating system linux, found {:?}", options.os);
            return Err(status(
                Details::new(ErrorCode::Unsupported, message).with_field("platform"),
            ));
        }
        let reference = match options.reference.as_str() {
            "" => None,
            text => Some(parse_reference(text)?),
        };
        let spec = ImportSpec {
            reference,
            architecture,
            changes: options.changes,
            message: Some(options.message).filter(|message| !message.is_empty()),
        };
        let images = self.runtime.images().clone();
        let archive = reader(request, |request| match request.request {
            Some(image_import_request::Request::Data(data)) => Some(data),
            Some(image_import_request::Request::Options(_)) | None => None,
        });
        Ok(progress::stream(move |progress| async move {
            let imported = images.import(archive, spec, &progress).await;
            let imported = imported.map_err(|error| error_status(ErrorCode::Image, &error))?;
            Ok(done_messages(imported))
        }))
    }

    pub(super) fn pull(&self, request: &v1::ImagePullRequest) -> Result<Progress, Status> {
        let reference = parse_reference(&request.reference)?;
        let platform = format!("linux/{}", self.runtime.facts().architecture);
        if !request.platform.is_empty() && without_default_variant(&request.platform) != platform {
            let message = format!("images can only be pulled for this node's platform, {platform}");
            return Err(status(
                Details::new(ErrorCode::Unsupported, message).with_field("platform"),
            ));
        }
        let images = self.runtime.images().clone();
        let name = reference.familiar();
        let login = request.login.as_ref();
        let login = login.map(|login| Credential::from_json(&login.credential));
        Ok(progress::stream(move |progress| async move {
            let pulled = images.pull_as(&reference, login.as_ref(), &progress).await;
            let pulled = pulled.map_err(|error| error_status(ErrorCode::Image, &error))?;
            Ok(vec![v1::ImageDone {
                reference: name,
                digest: pulled.resolved.to_string(),
                id: pulled.id.to_string(),
            }])
        }))
    }

    pub(super) fn push(&self, request: &v1::ImagePushRequest) -> Result<Progress, Status> {
        let reference = parse_reference(&request.reference)?;
        let images = self.runtime.images().clone();
        let login = request.login.as_ref();
        let login = login.map(|login| Credential::from_json(&login.credential));
        let service = self.clone();
        Ok(progress::stream(move |progress| async move {
            let original = images.resolve_local(&reference).await;
            let pushed = images.push(&reference, login.as_ref(), &progress).await;
            // An uncompressed image has lost its tags to the compressed one, but services may be pinned to it.
            if let (Ok(Some(original)), None) = (original, reference.digest())
                && let Err(error) = service.release_image(&original.to_string()).await
            {
                tracing::info!(%original, %error, "cannot remove the uncompressed form of a pushed image");
            }
            let digest = pushed.map_err(|error| error_status(ErrorCode::Image, &error))?;
            Ok(vec![v1::ImageDone {
                reference: reference.familiar(),
                digest: digest.to_string(),
                id: String::new(),
            }])
        }))
    }

    pub(super) async fn verify_login(&self, login: &v1::RegistryLogin) -> Result<(), Status> {
        let credential = Credential::from_json(&login.credential);
        let checked = self
            .runtime
            .images()
            .check_login(&login.registry, &credential)
            .await;
        checked.map_err(|error| error_status(ErrorCode::Image, &error))
    }

    pub(super) async fn tags(&self, request: v1::ImageTagsRequest) -> Result<v1::ImageTagsResponse, Status> {
        let repository = parse_reference(&request.repository)?;
        let login = request
            .login
            .map(|login| Credential::from_json(&login.credential));
        let tags = self.runtime.images().tags(&repository, login.as_ref()).await;
        Ok(v1::ImageTagsResponse {
            tags: tags.map_err(|error| error_status(ErrorCode::Image, &error))?,
        })
    }

    pub(super) async fn search(
        &self,
        request: v1::ImageSearchRequest,
    ) -> Result<v1::ImageSearchResponse, Status> {
        let login = request
            .login
            .map(|login| Credential::from_json(&login.credential));
        let images = self.runtime.images();
        let found = images.search(&request.registry, &request.term, request.limit, login.as_ref());
        Ok(v1::ImageSearchResponse {
            results_json: found
                .await
                .map_err(|error| error_status(ErrorCode::Image, &error))?,
        })
    }

    pub(super) async fn list_images(
        &self,
        request: &v1::ImageListRequest,
    ) -> Result<v1::ImageListResponse, Status> {
        let listed = self.runtime.images().list().await;
        let listed = listed.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let is_listed = |image: &ImageSummary| {
            request.reference.is_empty() && !image.is_step && !is_project_files(image)
                || image.repo_tags.iter().any(|tag| {
                    *tag == request.reference
                        || tag
                            .rsplit_once(':')
                            .is_some_and(|(name, _)| name == request.reference)
                })
        };
        let images = listed
            .into_iter()
            .filter(is_listed)
            .map(|image| self.summary(image))
            .collect();
        Ok(v1::ImageListResponse { images })
    }

    pub(super) async fn inspect_image(
        &self,
        request: &v1::ImageInspectRequest,
    ) -> Result<v1::ImageInspectResponse, Status> {
        let details = self.runtime.images().inspect(&request.reference).await;
        let details = details.map_err(|error| error_status(lookup_code(&error), &error))?;
        let documents = self.runtime.images().documents(&details.digest).await;
        let (config_json, manifest_json) =
            documents.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        Ok(v1::ImageInspectResponse {
            image: Some(image_to_proto(&details)),
            config_json,
            manifest_json,
            layers: details.root_fs.layers.iter().map(Digest::to_string).collect(),
            layer_bytes: details.layer_sizes,
        })
    }

    pub(super) async fn remove_image(
        &self,
        request: &v1::ImageRemoveRequest,
    ) -> Result<v1::ImageRemoveResponse, Status> {
        let image = self.events.inspect_image(&request.reference).await;
        let images = self.runtime.images();
        let names_only = request.names_only
            || self
                .check_image_removal(&request.reference, request.force)
                .await?;
        let removed = if names_only {
            images.remove_names(&request.reference).await
        } else {
            self.remove_once_released(&request.reference, request.force).await
        };
        let removed = removed.map_err(|error| {
            let code = match &error {
                ImageRemoveError::Lookup(lookup) => lookup_code(lookup),
                ImageRemoveError::InUse { .. } | ImageRemoveError::SeveralNames { .. } => ErrorCode::InUse,
                _ => ErrorCode::Internal,
            };
            error_status(code, &error)
        })?;
        self.events.images_removed(&removed, image.as_ref());
        let mut response = v1::ImageRemoveResponse::default();
        for effect in removed {
            match effect {
                RemovalEvent::Untagged(name) => response.untagged.push(name),
                RemovalEvent::Deleted(digest) => response.deleted.push(digest.to_string()),
            }
        }
        Ok(response)
    }

    /// Removes an image, waiting while the node may still be cleaning up after a removed container. `force`
    /// applies only after the wait, or it would leave such an image behind without a name.
    async fn remove_once_released(
        &self,
        reference: &str,
        force: bool,
    ) -> Result<Vec<RemovalEvent>, ImageRemoveError> {
        let images = self.runtime.images();
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            match images.remove(reference, false).await {
                Err(ImageRemoveError::InUse { .. }) if Instant::now() < deadline => {
                    sleep(RELEASE_POLL_INTERVAL).await;
                }
                Err(ImageRemoveError::InUse { .. } | ImageRemoveError::SeveralNames { .. }) if force => {
                    return images.remove(reference, true).await;
                }
                result => return result,
            }
        }
    }

    /// Resolves a reference or digest among this node's images. The response is empty if the image is not
    /// present.
    pub(super) async fn resolve_image(
        &self,
        request: &v1::ImageResolveRequest,
    ) -> Result<v1::ImageResolveResponse, Status> {
        let images = self.runtime.images();
        let facts = self.runtime.facts();
        let found = match request.reference.parse::<Digest>() {
            Ok(digest) => {
                let is_here = images.config(&digest).await.is_ok();
                let details = images.inspect(&request.reference).await;
                is_here.then_some((digest, details.is_ok_and(|it| !it.repo_digests.is_empty())))
            }
            Err(_not_a_digest) => {
                let known = images.resolve_shared(&parse_reference(&request.reference)?).await;
                let known = known.map_err(|error| error_status(ErrorCode::Internal, &error))?;
                known.map(|known| (known.digest, known.may_have_moved))
            }
        };
        let Some((digest, pulled)) = found else {
            return Ok(v1::ImageResolveResponse::default());
        };
        // A loaded image may be for another platform than this node's.
        let (os, arch) = match images.platforms(&digest).await.as_deref() {
            Ok([only]) => (only.os.clone(), only.arch.clone()),
            _ => (facts.os.clone(), facts.architecture.clone()),
        };
        Ok(v1::ImageResolveResponse {
            digest: digest.to_string(),
            pulled,
            os,
            arch,
        })
    }

    /// Allows another node to read an image directly. Fails with `NotFound` if the image is missing.
    pub(super) async fn grant_image(
        &self,
        request: &v1::ImageGrantRequest,
    ) -> Result<v1::ImageGrantResponse, Status> {
        let node = request
            .node
            .parse()
            .map_err(|error| Malformed::new("node", error))?;
        let image = parse_digest("image", &request.image)?;
        let config = self.runtime.images().config(&image).await;
        config.map_err(|error| error_status(lookup_code(&error), &error))?;
        let server = self
            .worker
            .borrow()
            .as_ref()
            .map(|worker| worker.storage.image_server.clone());
        let port = match server {
            Some(server) => server.grant(node, image).await,
            None => None,
        };
        Ok(v1::ImageGrantResponse {
            port: port.map_or(0, u32::from),
        })
    }

    pub(super) fn summary(&self, image: ImageSummary) -> v1::Image {
        let facts = self.runtime.facts();
        v1::Image {
            id: image.id.to_string(),
            digest: image.digest.to_string(),
            references: image.repo_tags,
            created_at: image.created.saturating_mul(1_000_000_000),
            size_bytes: image.size,
            labels: image.labels,
            os: facts.os.clone(),
            arch: facts.architecture.clone(),
            containers: u32::try_from(image.containers).unwrap_or(u32::MAX),
        }
    }
}

/// Streams an image blob in chunks, starting at an offset.
pub(crate) async fn read_blob(images: &Images, request: &v1::ImageBlobRequest) -> Result<Blob, Status> {
    let image = parse_digest("image", &request.image)?;
    let blob = parse_digest("blob", &request.blob)?;
    let file = images.open_blob(&image, &blob).await;
    let file = file.map_err(|error| error_status(lookup_code(&error), &error))?;
    let mut file = tokio::fs::File::from_std(file);
    file.seek(io::SeekFrom::Start(request.offset)).await?;
    let chunks = ReaderStream::with_capacity(file, CHUNK_BYTES);
    let chunks = chunks.map(|chunk| match chunk {
        Ok(data) => Ok(v1::ImageBytes { data }),
        Err(error) => Err(error_status(ErrorCode::Internal, &error)),
    });
    Ok(chunks.boxed())
}

fn parse_digest(field: &str, text: &str) -> Result<Digest, Status> {
    let parsed: Result<Digest, _> = text.parse();
    parsed.map_err(|error| status(Details::new(ErrorCode::Invalid, error_chain(&error)).with_field(field)))
}

fn image_to_proto(details: &ImageDetails) -> v1::Image {
    v1::Image {
        id: details.id.to_string(),
        digest: details.digest.to_string(),
        references: details.repo_tags.clone(),
        created_at: clock::parse_wall(&details.created).0,
        size_bytes: details.size,
        labels: details.config.labels.clone(),
        os: details.os.clone(),
        arch: details.architecture.clone(),
        containers: 0,
    }
}

pub(super) fn lookup_code(error: &LookupError) -> ErrorCode {
    match error {
        LookupError::NotFound { .. } | LookupError::NoBlob { .. } => ErrorCode::NotFound,
        LookupError::Ambiguous { .. } => ErrorCode::Invalid,
        _ => ErrorCode::Internal,
    }
}

pub(super) fn parse_reference(text: &str) -> Result<Reference, Status> {
    text.parse()
        .map_err(|error: shoal_images::image::ReferenceError| error_status(ErrorCode::Invalid, &error))
}

/// Returns one result per name. An unnamed image gets one result with only its ID.
fn done_messages(image: LoadedImage) -> Vec<v1::ImageDone> {
    let one = |reference: String| v1::ImageDone {
        reference,
        digest: image.digest.to_string(),
        id: image.id.to_string(),
    };
    if image.names.is_empty() {
        return vec![one(String::new())];
    }
    image.names.iter().map(|name| one(name.familiar())).collect()
}

/// Adapts a stream of messages to an `AsyncRead` over their data.
pub(super) fn reader<T: Send + 'static>(
    stream: Streaming<T>,
    data: fn(T) -> Option<Vec<u8>>,
) -> StreamReader<impl Stream<Item = io::Result<bytes::Bytes>> + Send + Unpin, bytes::Bytes> {
    StreamReader::new(Box::pin(stream.map(move |message| match message {
        Ok(message) => match data(message) {
            Some(data) => Ok(bytes::Bytes::from(data)),
            None => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a message without data",
            )),
        },
        Err(status) => Err(io::Error::other(status.message().to_owned())),
    })))
}

/// Shortens `arm64/v8` to `arm64`, which means the same.
fn without_default_variant(platform: &str) -> &str {
    let short = platform.strip_suffix("/v8");
    short.filter(|short| short.ends_with("arm64")).unwrap_or(platform)
}

#[cfg(test)]
mod tests {
    use super::without_default_variant;

    #[test]
    fn only_the_default_variant_of_arm64_is_dropped() {
        assert_eq!(without_default_variant("linux/arm64/v8"), "linux/arm64");
        for unchanged in ["linux/arm64", "linux/arm64/v9", "linux/arm/v8", "linux/amd64"] {
            assert_eq!(without_default_variant(unchanged), unchanged);
        }
    }
}
