//! BuildKit's gateway service, through which a client passes the frontend options and later returns the
//! result.
//!
//! The build runs in `shoald`. The Dockerfile, files, credentials and secrets come from the client's session.

use super::{
    build::Build,
    contexts::Contexts,
    control,
    frontend::{self, FrontendOptions},
    progress::Steps,
    session::Session,
};
use crate::{calls::App, error::ApiError, implicit_cluster};
use futures::stream;
use shoal_api::{
    buildkit::gateway::{
        Capability, PingRequest, PongResponse, Reference, ReturnRequest, ReturnResponse, SolveRequest,
        SolveResponse, llb_bridge_server::LlbBridge, result,
    },
    v1::{
        self, image_build_context, image_build_progress::Progress, image_build_request::Request as BuildInput,
    },
};
use shoal_core::store::registry::image_registry;
use shoal_dockerfile::{NamedContext, Options, Plan, Platform, Source, parse};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status};

/// Advertised capabilities: solving, and returning a result.
const CAPABILITIES: [&str; 4] = ["solve.base", "return", "returnmap", "proto.refarray"];

/// Number of archive chunks buffered for `shoald`.
const CHUNK_QUEUE_LEN: usize = 16;

/// Names under which a client serves its directories.
const CONTEXT: &str = "context";
const DOCKERFILE: &str = "dockerfile";

pub(super) struct Gateway {
    pub(super) app: App,
}

impl Gateway {
    /// Returns the build named in the request metadata.
    async fn build<T>(&self, request: &Request<T>) -> Result<(String, Arc<Build>), Status> {
        let name = request.metadata().get("buildkit-controlapi-buildid");
        let name = name
            .and_then(|name| name.to_str().ok())
            .unwrap_or_default()
            .to_owned();
        let build = self.app.buildkit.builds.get(&name).await;
        let build = build.ok_or_else(|| Status::not_found(format!("there is no build {name:?}")))?;
        match &build.rejection {
            Some(refusal) => Err(refusal.clone()),
            None => Ok((name, build)),
        }
    }

    async fn session(&self, name: &str) -> Result<Session, Status> {
        let session = self.app.buildkit.sessions.get(name).await;
        session
            .ok_or_else(|| Status::unavailable("cannot read the client's files: its session did not start"))
    }
}

#[tonic::async_trait]
impl LlbBridge for Gateway {
    async fn ping(&self, _: Request<PingRequest>) -> Result<Response<PongResponse>, Status> {
        let capability = |id: &str| Capability {
            id: id.to_owned(),
            enabled: true,
        };
        Ok(Response::new(PongResponse {
            frontend_capabilities: CAPABILITIES.into_iter().map(capability).collect(),
            build_capabilities: vec![capability("source.local")],
        }))
    }

    async fn solve(&self, request: Request<SolveRequest>) -> Result<Response<SolveResponse>, Status> {
        let (name, build) = self.build(&request).await?;
        let request = request.into_inner();
        if request
            .definition
            .is_some_and(|definition| !definition.steps.is_empty())
            || !request.inputs.is_empty()
        {
            return Err(Status::unimplemented(
                "building from anything but a Dockerfile and local files is not supported by Shoal",
            ));
        }
        let mut frontend_options = frontend::parse(&request.frontend, request.options)?;
        frontend_options
            .options
            .references
            .clone_from(&build.options.names);
        let mut steps = Steps::new(&name);
        let result = self.run_build(&build, frontend_options, &mut steps).await;
        let error = result.as_ref().map_or_else(|status| status.message(), |_| "");
        build.send_progress(steps.end(error)).await;
        let image = result?;
        let id = image.id.clone();
        build.set_image(image);
        Ok(Response::new(SolveResponse {
            result: Some(shoal_api::buildkit::gateway::Result {
                result: Some(result::Result::Reference(Reference { id })),
                metadata: Default::default(),
            }),
        }))
    }

    async fn r#return(&self, request: Request<ReturnRequest>) -> Result<Response<ReturnResponse>, Status> {
        let (_, build) = self.build(&request).await?;
        let error = request.into_inner().error;
        build.finish(error.map(|error| Status::new(Code::from_i32(error.code), error.message)));
        Ok(Response::new(ReturnResponse {}))
    }
}

/// Converts an error from `shoald` into a status with a user-readable message.
fn to_user_status(status: Status) -> Status {
    Status::unknown(ApiError::from(status).message)
}

impl Gateway {
    async fn run_build(
        &self,
        build: &Build,
        frontend_options: FrontendOptions,
        steps: &mut Steps,
    ) -> Result<v1::ImageDone, Status> {
        let session = self.session(&build.options.session).await?;
        // Steps have a network only on a node that is in a cluster.
        let ensured = implicit_cluster::ensure(&self.app).await;
        ensured.map_err(|error| Status::unknown(error.message))?;
        let (mut options, contexts) = self.prepare(build, frontend_options, &session).await?;
        options.export_files = build.options.files.is_some();
        let (exported, export_chunks) = mpsc::channel(CHUNK_QUEUE_LEN);
        // The export starts with its first chunk, so that a failed build leaves the destination alone.
        let mut export = build.options.files.map(|output| (output, export_chunks));
        let mut exporting = None;
        let (data, chunks) = mpsc::channel(CHUNK_QUEUE_LEN);
        let mut upload = Some((contexts, data));
        let message = |sent| v1::ImageBuildRequest { request: Some(sent) };
        let first = stream::iter([message(BuildInput::Options(options))]);
        let chunks = ReceiverStream::new(chunks).map(move |chunk| message(BuildInput::Data(chunk)));
        let requests = futures::StreamExt::chain(first, chunks);
        let reply = self
            .app
            .shoald
            .local()
            .image_build(requests)
            .await
            .map_err(to_user_status)?;
        let mut responses = reply.into_inner();
        let mut sending: Option<tokio::task::JoinHandle<Result<(), Status>>> = None;
        loop {
            let response = tokio::select! {
                response = responses.message() => response,
                sent = async { sending.as_mut()?.await.ok() }, if sending.is_some() => {
                    sending = None;
                    // A failed file transfer is the root cause, so report it instead of the build error.
                    sent.transpose()?;
                    continue;
                }
            };
            let Some(response) = response.map_err(to_user_status)? else {
                return Err(Status::unavailable("shoald stopped building"));
            };
            let Some(progress) = response.progress else {
                continue;
            };
            if let Some(update) = steps.translate(&progress, response.stderr) {
                build.send_progress(update).await;
            }
            match progress {
                Progress::Done(image) => {
                    drop(exported);
                    finish_export(exporting).await?;
                    return Ok(image);
                }
                Progress::FilesWanted(_) => {
                    if let Some((contexts, data)) = upload.take() {
                        sending = Some(tokio::spawn(contexts.send(data)));
                    }
                }
                Progress::Exported(chunk) => {
                    if let Some((output, chunks)) = export.take() {
                        exporting = Some(tokio::spawn(output.send(session.channel(), chunks)));
                    }
                    // If the export has ended, its result is reported at the end.
                    drop(exported.send(chunk).await);
                }
                Progress::Status(_) | Progress::Output(_) | Progress::StageImage(_) => {}
            }
        }
    }

    /// Completes the options with the Dockerfile, credentials and secrets, and lists the client's directories.
    async fn prepare(
        &self,
        build: &Build,
        frontend_options: FrontendOptions,
        session: &Session,
    ) -> Result<(v1::ImageBuildOptions, Contexts), Status> {
        let FrontendOptions {
            mut options,
            sessions,
            directories,
        } = frontend_options;
        let session_of = |directory: &str| sessions.get(directory).unwrap_or(&build.options.session);
        let ignore = read_dockerfile(&mut options, &self.session(session_of(DOCKERFILE)).await?).await?;
        let plan = plan(&options)?;
        for registry in registries(&plan) {
            options.logins.extend(session.login(&registry).await);
        }
        for id in plan.secrets() {
            options.secrets.extend(session.secret(&id).await?);
        }
        let mut contexts = Contexts::default();
        contexts
            .add(&self.session(session_of(CONTEXT)).await?, CONTEXT, ignore)
            .await?;
        for name in &directories {
            contexts
                .add(&self.session(session_of(name)).await?, name, None)
                .await?;
        }
        options.context = contexts.key();
        options.context_directory = 0.to_string();
        Ok((options, contexts))
    }
}

async fn finish_export(exporting: Option<tokio::task::JoinHandle<Result<(), Status>>>) -> Result<(), Status> {
    match exporting {
        Some(task) => task.await.map_err(|error| Status::internal(error.to_string()))?,
        None => Ok(()),
    }
}

/// Reads the Dockerfile into `options`. Returns the name and content of its own ignore file, if it has one.
async fn read_dockerfile(
    options: &mut v1::ImageBuildOptions,
    session: &Session,
) -> Result<Option<(String, Vec<u8>)>, Status> {
    let name = options.file.clone();
    let specific = format!("{name}.dockerignore");
    let fallback = if name == "Dockerfile" { "dockerfile" } else { &name };
    let names = [name.clone(), specific.clone(), fallback.to_owned()];
    let mut contents = session.read(DOCKERFILE, &names).await?;
    let mut take = |name: &str| {
        let index = contents.iter().position(|(known, _)| known == name)?;
        Some(contents.swap_remove(index))
    };
    let dockerfile = take(&name).or_else(|| take(fallback));
    (_, options.dockerfile) = dockerfile
        .ok_or_else(|| Status::not_found(format!("failed to read dockerfile: there is no {name}")))?;
    Ok(take(&specific))
}

/// Plans the build, to catch errors before any file is sent and to learn which images and secrets it needs.
fn plan(options: &v1::ImageBuildOptions) -> Result<Plan, Status> {
    let host = control::platform();
    let contexts = options.named_contexts.iter().filter_map(|context| {
        let content = match context.source.clone()? {
            image_build_context::Source::Image(image) => NamedContext::Image(image),
            image_build_context::Source::Directory(directory) => NamedContext::Directory(directory),
        };
        Some((context.name.clone(), content))
    });
    let parsed = parse(&options.file, &options.dockerfile);
    let planned = parsed.and_then(|parsed| {
        parsed.plan(&Options {
            build_arguments: options.arguments.clone(),
            target: Some(options.target.clone()).filter(|target| !target.is_empty()),
            platform: Platform {
                os: host.os,
                arch: host.architecture,
                variant: host.variant,
            },
            contexts: contexts.collect(),
            all_stages: false,
        })
    });
    planned.map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Returns the registries of the images that the build uses.
fn registries(plan: &Plan) -> BTreeSet<String> {
    let stages: Vec<usize> = plan.stages().collect();
    let sources = stages
        .iter()
        .flat_map(|stage| plan.sources(*stage).chain([plan.base(*stage)]));
    let images = sources.filter_map(|source| match source {
        Source::Image(name) => Some(image_registry(name).to_owned()),
        Source::Scratch | Source::Context | Source::Directory(_) | Source::Stage(_) => None,
    });
    images.collect()
}
