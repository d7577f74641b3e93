//! `shoal build`: receives a Dockerfile and its context, and streams back progress and the resulting image.
//!
//! The build is cancelled when the client disconnects.

use super::{LocalService, context::BuildContext, error_status};
use shoal_api::convert::{Details, status};
use shoal_api::limits::CHUNK_BYTES;
use shoal_api::v1::{self, ErrorCode, image_build_progress::Progress, image_build_request::Request};
use shoal_builder::{BuildEvent, BuildSpec, BuiltImage, ImageBuilder, StepNetwork, read_context};
use shoal_images::building::write_files;
use shoal_images::image::Reference;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Number of messages buffered for a slow client. The step's process keeps running meanwhile.
const QUEUE_CAPACITY: usize = 64;

pub(super) type BuildMessage = Result<v1::ImageBuildProgress, Status>;

pub(super) type BuildProgress = ReceiverStream<BuildMessage>;

/// How the files of a build arrive and leave.
struct Transfer {
    /// The client's key for its context.
    key: String,
    /// The URL of the context, or empty if the client sends it.
    remote: String,
    file_in_context: bool,
    export_files: bool,
}

impl LocalService {
    pub(super) async fn build(
        &self,
        mut request: Streaming<v1::ImageBuildRequest>,
    ) -> Result<BuildProgress, Status> {
        let first = request.message().await?.and_then(|first| first.request);
        let Some(Request::Options(mut options)) = first else {
            let details = Details::new(
                ErrorCode::Invalid,
                "the first message of a build must be its options",
            );
            return Err(status(details));
        };
        self.confine_build(&mut options)?;
        let transfer = Transfer {
            key: options.context.clone(),
            remote: options.remote.clone(),
            file_in_context: options.file_in_context,
            export_files: options.export_files,
        };
        let spec = self.build_spec(options)?;
        let (responses, stream) = mpsc::channel(QUEUE_CAPACITY);
        let service = self.clone();
        tokio::spawn(async move {
            let work = service.run_build((spec, transfer), request, &responses);
            let done = tokio::select! {
                done = work => done,
                () = responses.closed() => return,
            };
            let last = done.map(Progress::Done);
            send(&responses, last).await;
        });
        Ok(ReceiverStream::new(stream))
    }

    async fn run_build(
        &self,
        (mut spec, transfer): (BuildSpec, Transfer),
        request: Streaming<v1::ImageBuildRequest>,
        responses: &mpsc::Sender<BuildMessage>,
    ) -> Result<v1::ImageDone, Status> {
        let images = self.runtime.images().clone();
        let context = BuildContext::new(
            images,
            Arc::clone(&self.contexts),
            transfer.key,
            request,
            responses.clone(),
        );
        if !transfer.remote.is_empty() {
            context.fetch(&transfer.remote, &spec.file).await?;
        } else if context.key.is_empty() {
            context.files().await?;
        }
        if transfer.file_in_context {
            let directory = context.files().await?.to_owned();
            let name = spec.file.clone();
            let read = tokio::task::spawn_blocking(move || read_context(&directory, &name)).await;
            let read = read.map_err(|error| error_status(ErrorCode::Internal, &error))?;
            spec.dockerfile = read.map_err(|error| error_status(ErrorCode::Image, &error))?;
        }
        let mut built = self.build_once(&spec, &context, responses).await;
        if context.used_stale_keys() {
            let text = "files changed while the build was starting: restarting it".to_owned();
            send(responses, Ok(Progress::Status(text))).await;
            built = self.build_once(&spec, &context, responses).await;
        }
        let built = built?;
        for name in &spec.names {
            self.events.image_tagged(&name.familiar()).await;
        }
        if transfer.export_files {
            self.export_files(&built, responses).await?;
        }
        Ok(v1::ImageDone {
            reference: spec.names.first().map(Reference::familiar).unwrap_or_default(),
            digest: built.digest.to_string(),
            id: built.id.to_string(),
        })
    }

    /// Sends the files of the image as a tar archive.
    async fn export_files(
        &self,
        built: &BuiltImage,
        responses: &mpsc::Sender<BuildMessage>,
    ) -> Result<(), Status> {
        let root = self.runtime.images().mount_read_only(&built.digest).await;
        let root = root.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let writer = io::BufWriter::with_capacity(CHUNK_BYTES, ExportWriter(responses.clone()));
        let written = tokio::task::spawn_blocking(move || write_files(&root, writer)).await;
        let written = written.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        written.map_err(|error| error_status(ErrorCode::Internal, &error))
    }

    async fn build_once(
        &self,
        spec: &BuildSpec,
        context: &BuildContext,
        responses: &mpsc::Sender<BuildMessage>,
    ) -> Result<BuiltImage, Status> {
        let (sender, mut events) = mpsc::channel(QUEUE_CAPACITY);
        let steps = self.worker.borrow().as_ref().map(|worker| worker.steps.clone());
        let builds = ImageBuilder {
            runtime: &self.runtime,
            network: steps.as_ref().map(|steps| -> &dyn StepNetwork { steps }),
        };
        let building = builds.build(spec, context, sender);
        let forwarding = async {
            while let Some(event) = events.recv().await {
                // Ignore send errors: `build` detects a disconnected client and cancels the build.
                drop(responses.send(Ok(event_message(event))).await);
            }
        };
        let (built, ()) = tokio::join!(Box::pin(building), forwarding);
        built.map_err(|error| error_status(ErrorCode::Image, &error))
    }
}

pub(super) async fn send(responses: &mpsc::Sender<BuildMessage>, progress: Result<Progress, Status>) {
    // Ignore send errors: `build` detects a disconnected client and cancels the build.
    drop(responses.send(progress.map(message)).await);
}

fn message(progress: Progress) -> v1::ImageBuildProgress {
    v1::ImageBuildProgress {
        progress: Some(progress),
        ..v1::ImageBuildProgress::default()
    }
}

fn event_message(event: BuildEvent) -> v1::ImageBuildProgress {
    match event {
        BuildEvent::Status(text) => message(Progress::Status(text)),
        BuildEvent::Step(step) => v1::ImageBuildProgress {
            progress: Some(Progress::Status(step.to_string())),
            stderr: false,
            step: Some(v1::ImageBuildStep {
                number: step.number,
                total: step.total,
                instruction: step.instruction,
                cached: step.cached,
            }),
        },
        BuildEvent::StageImage(id) => message(Progress::StageImage(id.to_string())),
        BuildEvent::Stdout(bytes) => message(Progress::Output(bytes.into())),
        BuildEvent::Stderr(bytes) => v1::ImageBuildProgress {
            stderr: true,
            ..message(Progress::Output(bytes.into()))
        },
    }
}

/// A blocking writer that sends its data to the client as exported files.
struct ExportWriter(mpsc::Sender<BuildMessage>);

impl io::Write for ExportWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let sent = self
            .0
            .blocking_send(Ok(message(Progress::Exported(chunk.to_vec()))));
        sent.map_err(|_closed| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
