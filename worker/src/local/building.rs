//! `shoal build`: receives a Dockerfile and its context, and streams back progress and the resulting image.
//!
//! The build is cancelled when the client disconnects.

use super::{LocalService, context::BuildContext, error_status, images::parse_reference};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode, image_build_progress::Progress, image_build_request::Request};
use shoal_builder::{BuildEvent, BuildSpec, BuiltImage, ImageBuilder, Secret, StepNetwork, read_context};
use shoal_images::image::{Credential, Reference};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Number of messages buffered for a slow client. The step's process keeps running meanwhile.
const QUEUE_CAPACITY: usize = 64;

pub(super) type BuildMessage = Result<v1::ImageBuildProgress, Status>;

pub(super) type BuildProgress = ReceiverStream<BuildMessage>;

impl LocalService {
    pub(super) async fn build(
        &self,
        mut request: Streaming<v1::ImageBuildRequest>,
    ) -> Result<BuildProgress, Status> {
        let first = request.message().await?.and_then(|first| first.request);
        let Some(Request::Options(options)) = first else {
            let details = Details::new(
                ErrorCode::Invalid,
                "the first message of a build must be its options",
            );
            return Err(status(details));
        };
        let (in_context, key) = (options.file_in_context, options.context.clone());
        let spec = self.build_spec(options)?;
        let (responses, stream) = mpsc::channel(QUEUE_CAPACITY);
        let service = self.clone();
        tokio::spawn(async move {
            let work = service.run_build((spec, in_context, key), request, &responses);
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
        (mut spec, in_context, key): (BuildSpec, bool, String),
        request: Streaming<v1::ImageBuildRequest>,
        responses: &mpsc::Sender<BuildMessage>,
    ) -> Result<v1::ImageDone, Status> {
        let images = self.runtime.images().clone();
        let context = BuildContext::new(
            images,
            Arc::clone(&self.contexts),
            key,
            request,
            responses.clone(),
        );
        if context.key.is_empty() {
            context.files().await?;
        }
        if in_context {
            let (directory, name) = (context.files().await?.to_owned(), spec.file.clone());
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
        Ok(v1::ImageDone {
            reference: spec.names.first().map(Reference::familiar).unwrap_or_default(),
            digest: built.digest.to_string(),
            id: built.id.to_string(),
        })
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
                let (progress, stderr) = match event {
                    BuildEvent::Status(text) => (Progress::Status(text), false),
                    BuildEvent::Stdout(bytes) => (Progress::Output(bytes.into()), false),
                    BuildEvent::Stderr(bytes) => (Progress::Output(bytes.into()), true),
                };
                let progress = v1::ImageBuildProgress {
                    progress: Some(progress),
                    stderr,
                };
                // Ignore send errors: `build` detects a disconnected client and cancels the build.
                drop(responses.send(Ok(progress)).await);
            }
        };
        let (built, ()) = tokio::join!(Box::pin(building), forwarding);
        built.map_err(|error| error_status(ErrorCode::Image, &error))
    }
}

pub(super) async fn send(responses: &mpsc::Sender<BuildMessage>, progress: Result<Progress, Status>) {
    let response = progress.map(|progress| v1::ImageBuildProgress {
        progress: Some(progress),
        stderr: false,
    });
    // Ignore send errors: `build` detects a disconnected client and cancels the build.
    drop(responses.send(response).await);
}

impl LocalService {
    fn build_spec(&self, options: v1::ImageBuildOptions) -> Result<BuildSpec, Status> {
        let names: Vec<Reference> = options
            .references
            .iter()
            .map(|name| parse_reference(name))
            .collect::<Result<_, _>>()?;
        if let Some(name) = names.iter().find(|name| name.digest().is_some()) {
            let message = format!(
                "cannot name a built image {}: use NAME[:TAG], without a digest",
                name.familiar()
            );
            return Err(status(
                Details::new(ErrorCode::Invalid, message).with_field("tag"),
            ));
        }
        if !matches!(options.network.as_str(), "" | "default" | "host" | "none") {
            let message = format!(
                "expected the build network default, host or none, found {}; build steps cannot join \
                 the networks of services",
                options.network
            );
            return Err(status(
                Details::new(ErrorCode::Unsupported, message).with_field("network"),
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
            hosts: self.resolve_hosts(options.hosts)?,
            shm_bytes: options.shm_bytes,
        })
    }

    /// Resolves `--add-host` entries. `host-gateway` becomes the node's address as seen from containers.
    fn resolve_hosts(&self, hosts: Vec<v1::ImageBuildHost>) -> Result<Vec<(String, String)>, Status> {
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
                    let message = format!("invalid address {} for host {}", host.address, host.name);
                    Err(status(
                        Details::new(ErrorCode::Invalid, message).with_field("add-host"),
                    ))
                }
            })
            .collect()
    }
}
