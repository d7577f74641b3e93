//! State of one BuildKit build, shared by the RPCs that refer to it.
//!
//! `control` starts the build and waits for its result. `gateway` runs it and signals when the client has
//! finished.

use super::export::FileOutput;
use shoal_api::{
    buildkit::control::{SolveRequest, StatusResponse},
    v1,
};
use std::sync::{Mutex as Lock, PoisonError};
use tokio::sync::{Mutex, mpsc, oneshot};
use tonic::Status;

/// Number of progress messages buffered for a slow client.
const PROGRESS_QUEUE_LEN: usize = 256;

/// Validated options of a solve request.
#[derive(Clone, Debug, Default)]
pub(super) struct SolveOptions {
    /// Id of the client session that serves the files.
    pub(super) session: String,
    /// Image names. If empty, the image has only an id.
    pub(super) names: Vec<String>,
    /// The output that receives the files of the result, if any.
    pub(super) files: Option<FileOutput>,
}

type BuildResult = Result<Option<v1::ImageDone>, Status>;

#[derive(Debug)]
pub(super) struct Build {
    pub(super) options: SolveOptions,
    /// Set if the build was rejected. Related RPCs return this error immediately.
    pub(super) rejection: Option<Status>,
    progress_tx: Mutex<Option<mpsc::Sender<Result<StatusResponse, Status>>>>,
    progress_rx: Mutex<Option<mpsc::Receiver<Result<StatusResponse, Status>>>>,
    image: Lock<Option<v1::ImageDone>>,
    result_tx: Lock<Option<oneshot::Sender<BuildResult>>>,
}

impl SolveOptions {
    /// Parses a solve request, rejecting unsupported options.
    pub(super) fn parse(request: SolveRequest) -> Result<Self, Status> {
        let unsupported = |feature: &str| {
            Err(Status::unimplemented(format!(
                "{feature} is not supported by Shoal"
            )))
        };
        if request.definition.is_some() {
            return unsupported("a build from an LLB definition");
        }
        if request.source_policy.is_some() {
            return unsupported("a source policy");
        }
        if let Some(other) = request
            .entitlements
            .iter()
            .find(|entitlement| *entitlement != "network.host")
        {
            return unsupported(&format!("--allow {other}"));
        }
        let caches = request.cache.unwrap_or_default().exports;
        if let Some(other) = caches.iter().find(|cache| cache.r#type != "inline") {
            return unsupported(&format!("--cache-to type={}", other.r#type));
        }
        let mut names = Vec::new();
        let mut files = None;
        for (index, exporter) in request.exporters.iter().enumerate() {
            match exporter.r#type.as_str() {
                "moby" => {}
                "local" | "tar" if files.is_some() => return unsupported("a second --output of files"),
                kind @ ("local" | "tar") => {
                    let is_directory = kind == "local";
                    files = Some(FileOutput { index, is_directory });
                    continue;
                }
                kind => return unsupported(&format!("--output type={kind}")),
            }
            let named = exporter
                .attrs
                .get("name")
                .into_iter()
                .flat_map(|names| names.split(','));
            names.extend(named.filter(|name| !name.is_empty()).map(str::to_owned));
        }
        Ok(Self {
            session: request.session,
            names,
            files,
        })
    }
}

impl Build {
    /// Creates a build and the receiver of its result.
    pub(super) fn new(options: SolveOptions) -> (Self, oneshot::Receiver<BuildResult>) {
        let (progress_tx, progress_rx) = mpsc::channel(PROGRESS_QUEUE_LEN);
        let (result_tx, result_rx) = oneshot::channel();
        let build = Self {
            options,
            rejection: None,
            progress_tx: Mutex::new(Some(progress_tx)),
            progress_rx: Mutex::new(Some(progress_rx)),
            image: Lock::default(),
            result_tx: Lock::new(Some(result_tx)),
        };
        (build, result_rx)
    }

    /// Creates a rejected build, which reports no progress.
    pub(super) async fn rejected(rejection: Status) -> Self {
        let (build, _result_rx) = Self::new(SolveOptions::default());
        build.close().await;
        Self {
            rejection: Some(rejection),
            ..build
        }
    }

    /// Takes the progress receiver. Only the first caller gets it.
    pub(super) async fn take_progress(&self) -> Option<mpsc::Receiver<Result<StatusResponse, Status>>> {
        self.progress_rx.lock().await.take()
    }

    pub(super) async fn send_progress(&self, progress: StatusResponse) {
        if let Some(progress_tx) = &*self.progress_tx.lock().await {
            // The client may have stopped listening.
            drop(progress_tx.send(Ok(progress)).await);
        }
    }

    /// Ends the progress stream.
    pub(super) async fn close(&self) {
        self.progress_tx.lock().await.take();
    }

    pub(super) fn set_image(&self, image: v1::ImageDone) {
        *self.image.lock().unwrap_or_else(PoisonError::into_inner) = Some(image);
    }

    /// Completes the build with its image, or with the client's error.
    pub(super) fn finish(&self, error: Option<Status>) {
        let image = self.image.lock().unwrap_or_else(PoisonError::into_inner).take();
        let result_tx = self
            .result_tx
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(result_tx) = result_tx {
            // The receiver may have been dropped.
            drop(result_tx.send(error.map_or(Ok(image), Err)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::buildkit::control::{
        CacheOptions, CacheOptionsEntry, Exporter, LlbDefinition, SourcePolicy,
    };

    #[test]
    fn rejects_unsupported_outputs_and_options() {
        let exporter = |kind: &str| Exporter {
            r#type: kind.to_owned(),
            attrs: [("name".to_owned(), "app:1,app:2".to_owned())].into(),
        };
        let with = |kind: &str| SolveRequest {
            exporters: vec![exporter(kind)],
            ..SolveRequest::default()
        };
        assert_eq!(
            SolveOptions::parse(with("moby")).unwrap().names,
            ["app:1", "app:2"]
        );
        let cache = CacheOptions {
            exports: vec![CacheOptionsEntry {
                r#type: "registry".to_owned(),
            }],
        };
        for (request, expect) in [
            (with("oci"), "--output type=oci"),
            (
                SolveRequest {
                    definition: Some(LlbDefinition::default()),
                    ..SolveRequest::default()
                },
                "a build from an LLB definition",
            ),
            (
                SolveRequest {
                    cache: Some(cache),
                    ..SolveRequest::default()
                },
                "--cache-to type=registry",
            ),
            (
                SolveRequest {
                    source_policy: Some(SourcePolicy {}),
                    ..SolveRequest::default()
                },
                "a source policy",
            ),
            (
                SolveRequest {
                    entitlements: vec!["security.insecure".to_owned()],
                    ..SolveRequest::default()
                },
                "--allow security.insecure",
            ),
        ] {
            let rejection = SolveOptions::parse(request).unwrap_err();
            assert!(rejection.message().starts_with(expect), "{rejection}");
        }
    }

    #[tokio::test]
    async fn build_finishes_once() {
        let (build, result_tx) = Build::new(SolveOptions::default());
        build.set_image(v1::ImageDone::default());
        build.finish(None);
        build.finish(Some(Status::unknown("late")));
        assert_eq!(result_tx.await.unwrap().unwrap(), Some(v1::ImageDone::default()));
    }
}
