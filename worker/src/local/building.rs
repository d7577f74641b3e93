//! `shoal build`: a Dockerfile and its context come in, progress and the image go out.
//!
//! The build ends when its reader goes.

use super::{LocalService, context::Context, images::reference, refuse};
use shoal_agent_runtime::image::{Credential, Reference};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode, image_build_progress::Progress, image_build_request::Request};
use shoal_builder::{BuildEvent, BuildSpec, BuiltImage, ImageBuilder, Secret, StepNetwork, read_context};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Messages that wait for a slow terminal; the program of a step goes on meanwhile.
const QUEUE: usize = 64;

pub(super) type Answer = Result<v1::ImageBuildProgress, Status>;

pub(super) type BuildProgress = ReceiverStream<Answer>;

impl LocalService {
    pub(super) async fn build(
        &self,
        mut request: Streaming<v1::ImageBuildRequest>,
    ) -> Result<BuildProgress, Status> {
        let first = request.message().await?.and_then(|first| first.request);
        let Some(Request::Options(options)) = first else {
            let details = Details::of(
                ErrorCode::Invalid,
                "the first message of a build must be its options",
            );
            return Err(status(details));
        };
        let (in_context, key) = (options.file_in_context, options.context.clone());
        let spec = self.spec(options)?;
        let (answers, stream) = mpsc::channel(QUEUE);
        let service = self.clone();
        tokio::spawn(async move {
            let work = service.carry_out((spec, in_context, key), request, &answers);
            let done = tokio::select! {
                done = work => done,
                () = answers.closed() => return,
            };
            let last = done.map(Progress::Done);
            send(&answers, last).await;
        });
        Ok(ReceiverStream::new(stream))
    }

    async fn carry_out(
        &self,
        (mut spec, in_context, key): (BuildSpec, bool, String),
        request: Streaming<v1::ImageBuildRequest>,
        answers: &mpsc::Sender<Answer>,
    ) -> Result<v1::ImageDone, Status> {
        let images = self.runtime.images().clone();
        let context = Context::new(images, Arc::clone(&self.contexts), key, request, answers.clone());
        if context.key.is_empty() {
            context.files().await?;
        }
        if in_context {
            let (directory, name) = (context.files().await?.to_owned(), spec.file.clone());
            let read = tokio::task::spawn_blocking(move || read_context(&directory, &name)).await;
            let read = read.map_err(|error| refuse(ErrorCode::Internal, &error))?;
            spec.dockerfile = read.map_err(|error| refuse(ErrorCode::Image, &error))?;
        }
        let mut built = self.build_once(&spec, &context, answers).await;
        if context.was_mistaken() {
            let text = "files changed while the build began: it begins anew".to_owned();
            send(answers, Ok(Progress::Status(text))).await;
            built = self.build_once(&spec, &context, answers).await;
        }
        let built = built?;
        Ok(v1::ImageDone {
            reference: spec.names.first().map(Reference::familiar).unwrap_or_default(),
            digest: built.digest.to_string(),
            id: built.id.to_string(),
        })
    }

    async fn build_once(
        &self,
        spec: &BuildSpec,
        context: &Context,
        answers: &mpsc::Sender<Answer>,
    ) -> Result<BuiltImage, Status> {
        let (sender, mut events) = mpsc::channel(QUEUE);
        let steps = self.worker.borrow().as_ref().map(|worker| worker.steps.clone());
        let builds = ImageBuilder {
            runtime: &self.runtime,
            network: steps.as_ref().map(|steps| -> &dyn StepNetwork { steps }),
        };
        let building = builds.build(spec, context, sender);
        let telling = async {
            while let Some(event) = events.recv().await {
                let (progress, stderr) = match event {
                    BuildEvent::Status(text) => (Progress::Status(text), false),
                    BuildEvent::Stdout(bytes) => (Progress::Output(bytes.into()), false),
                    BuildEvent::Stderr(bytes) => (Progress::Output(bytes.into()), true),
                };
                let progress = v1::ImageBuildProgress {
                    progress: Some(progress),
                    stderr,
                };
                // A reader that has gone is noticed by `closed`.
                drop(answers.send(Ok(progress)).await);
            }
        };
        let (built, ()) = tokio::join!(Box::pin(building), telling);
        built.map_err(|error| refuse(ErrorCode::Image, &error))
    }
}

pub(super) async fn send(answers: &mpsc::Sender<Answer>, progress: Result<Progress, Status>) {
    let answer = progress.map(|progress| v1::ImageBuildProgress {
        progress: Some(progress),
        stderr: false,
    });
    // A reader that has gone is noticed by `closed`.
    drop(answers.send(answer).await);
}

impl LocalService {
    fn spec(&self, options: v1::ImageBuildOptions) -> Result<BuildSpec, Status> {
        let names: Vec<Reference> = options
            .references
            .iter()
            .map(|name| reference(name))
            .collect::<Result<_, _>>()?;
        if let Some(name) = names.iter().find(|name| name.digest().is_some()) {
            let message = format!(
                "{} has a digest: an image that is built gets a name and a tag",
                name.familiar()
            );
            return Err(status(Details::of(ErrorCode::Invalid, message).with_field("tag")));
        }
        if !matches!(options.network.as_str(), "" | "default" | "host" | "none") {
            let message = format!(
                "steps have the network default, host or none, found {}; containers of services are in no network of theirs",
                options.network
            );
            return Err(status(
                Details::of(ErrorCode::Unsupported, message).with_field("network"),
            ));
        }
        let logins = options.logins.into_iter();
        let secrets = options.secrets.into_iter();
        Ok(BuildSpec {
            file: options.file,
            dockerfile: options.dockerfile,
            arguments: options.arguments,
            target: Some(options.target).filter(|target| !target.is_empty()),
            no_cache: options.no_cache,
            names,
            logins: logins
                .map(|login| (login.registry, Credential::from_json(&login.credential)))
                .collect(),
            labels: options.labels,
            network: Some(options.network)
                .filter(|name| name != "default")
                .unwrap_or_default(),
            platform: options.platform,
            pull: options.pull,
            secrets: secrets
                .map(|secret| (secret.id, Secret::from(secret.content)))
                .collect(),
            hosts: self.hosts(options.hosts)?,
            shm_bytes: options.shm_bytes,
        })
    }

    /// Names with their addresses; `host-gateway` is the node's own towards containers.
    fn hosts(&self, hosts: Vec<v1::ImageBuildHost>) -> Result<Vec<(String, String)>, Status> {
        let gateway = self.worker.borrow();
        let gateway = gateway.as_ref().map(|worker| worker.steps.host().to_string());
        let address = |host: &v1::ImageBuildHost| match (host.address.as_str(), &gateway) {
            ("host-gateway", Some(gateway)) => Some(gateway.clone()),
            (address, _) => address.parse::<IpAddr>().ok().map(|address| address.to_string()),
        };
        let hosts = hosts.into_iter();
        hosts
            .map(|host| match address(&host) {
                Some(address) => Ok((host.name, address)),
                None => {
                    let message = format!("{} is no address for the host {}", host.address, host.name);
                    Err(status(
                        Details::of(ErrorCode::Invalid, message).with_field("add-host"),
                    ))
                }
            })
            .collect()
    }
}
