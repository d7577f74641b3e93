//! A client steers its build: it says what a Dockerfile is built with, and later that it is done with the result.
//!
//! Here the build is carried out, by `shoald`; the client's Dockerfile, files, logins and secrets come over its session.

use super::{
    build::Build,
    control,
    files::Listing,
    frontend::{self, Wanted},
    progress::Steps,
    session::Session,
};
use crate::{calls::App, refusal::Refusal};
use futures::stream;
use shoal_api::{
    buildkit::gateway::{
        Capability, PingRequest, PongResponse, Reference, ReturnRequest, ReturnResponse, SolveRequest,
        SolveResponse, llb_bridge_server::LlbBridge, result,
    },
    v1::{self, image_build_progress::Progress, image_build_request::Request as Sent},
};
use shoal_core::registry::registry_of;
use shoal_dockerfile::{IgnorePatterns, Options, Plan, Platform, Source, parse};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status};

/// What a client may count on: that it asks for a result, and says when it is done with it.
const CAPABILITIES: [&str; 4] = ["solve.base", "return", "returnmap", "proto.refarray"];

/// Pieces of files that wait for the daemon.
const QUEUE: usize = 16;

/// The directories of a client, by the names that it gives them.
const CONTEXT: &str = "context";
const DOCKERFILE: &str = "dockerfile";

pub(super) struct Gateway {
    pub(super) app: App,
}

impl Gateway {
    /// The build that a call is about.
    async fn build<T>(&self, request: &Request<T>) -> Result<(String, Arc<Build>), Status> {
        let name = request.metadata().get("buildkit-controlapi-buildid");
        let name = name
            .and_then(|name| name.to_str().ok())
            .unwrap_or_default()
            .to_owned();
        let build = self.app.buildkit.builds.get(&name).await;
        let build = build.ok_or_else(|| Status::not_found(format!("there is no build {name:?}")))?;
        match &build.refusal {
            Some(refusal) => Err(refusal.clone()),
            None => Ok((name, build)),
        }
    }

    async fn session(&self, name: &str) -> Result<Session, Status> {
        let session = self.app.buildkit.sessions.get(name).await;
        session.ok_or_else(|| Status::unavailable("the client serves no files: its session did not begin"))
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
        let mut wanted = frontend::read(&request.frontend, request.options)?;
        wanted.options.references.clone_from(&build.order.names);
        let mut steps = Steps::of(&name);
        let made = self.carry_out(&build, wanted, &mut steps).await;
        let problem = made.as_ref().map_or_else(|status| status.message(), |_| "");
        build.tell(steps.end(problem)).await;
        let image = made?;
        let id = image.id.clone();
        build.made(image);
        Ok(Response::new(SolveResponse {
            result: Some(shoal_api::buildkit::gateway::Result {
                result: Some(result::Result::Reference(Reference { id })),
                metadata: Default::default(),
            }),
        }))
    }

    async fn r#return(&self, request: Request<ReturnRequest>) -> Result<Response<ReturnResponse>, Status> {
        let (_, build) = self.build(&request).await?;
        let problem = request.into_inner().error;
        build.end(problem.map(|problem| Status::new(Code::from_i32(problem.code), problem.message)));
        Ok(Response::new(ReturnResponse {}))
    }
}

/// An answer of `shoald`'s in the words that its users read.
fn readable(status: Status) -> Status {
    Status::unknown(Refusal::from(status).message)
}

impl Gateway {
    async fn carry_out(
        &self,
        build: &Build,
        wanted: Wanted,
        steps: &mut Steps,
    ) -> Result<v1::ImageDone, Status> {
        let Wanted {
            mut options,
            sessions,
        } = wanted;
        let session_of = |directory: &str| sessions.get(directory).unwrap_or(&build.order.session);
        let session = self.session(&build.order.session).await?;
        let files = self.session(session_of(CONTEXT)).await?;
        let beside = self.session(session_of(DOCKERFILE)).await?;
        let ignored = read_dockerfile(&mut options, &beside, &files).await?;
        let plan = plan(&options)?;
        for registry in registries(&plan) {
            options.logins.extend(session.login(&registry).await);
        }
        for id in plan.secrets() {
            options.secrets.extend(session.secret(&id).await?);
        }
        let mut listing = Some(files.files(CONTEXT, &ignored).await?);
        options.context = listing
            .as_ref()
            .map(|files| format!("listed:{}", files.key()))
            .unwrap_or_default();
        let (data, pieces) = mpsc::channel(QUEUE);
        let mut data = Some(data);
        let message = |sent| v1::ImageBuildRequest { request: Some(sent) };
        let first = stream::iter([message(Sent::Options(options))]);
        let pieces = ReceiverStream::new(pieces).map(move |piece| message(Sent::Data(piece)));
        let asked = futures::StreamExt::chain(first, pieces);
        let answered = self
            .app
            .shoald
            .local()
            .image_build(asked)
            .await
            .map_err(readable)?;
        let mut answers = answered.into_inner();
        let mut sending: Option<tokio::task::JoinHandle<Result<(), Status>>> = None;
        loop {
            let answer = tokio::select! {
                answer = answers.message() => answer,
                sent = async { sending.as_mut()?.await.ok() }, if sending.is_some() => {
                    sending = None;
                    // What went wrong with the files is the reason why the build will fail.
                    sent.transpose()?;
                    continue;
                }
            };
            let Some(answer) = answer.map_err(readable)? else {
                return Err(Status::unavailable("shoald stopped building"));
            };
            let Some(progress) = answer.progress else {
                continue;
            };
            if let Some(told) = steps.told(&progress, answer.stderr) {
                build.tell(told).await;
            }
            match progress {
                Progress::Done(image) => return Ok(image),
                Progress::FilesWanted(_) => {
                    if let (Some(listing), Some(data)) = (listing.take(), data.take()) {
                        sending = Some(tokio::spawn(send(listing, data)));
                    }
                }
                Progress::Status(_) | Progress::Output(_) => {}
            }
        }
    }
}

async fn send(listing: Listing, data: mpsc::Sender<Vec<u8>>) -> Result<(), Status> {
    listing.archive(&data).await
}

/// Reads the Dockerfile, and gives the patterns of the files that a build does not see.
async fn read_dockerfile(
    options: &mut v1::ImageBuildOptions,
    beside: &Session,
    files: &Session,
) -> Result<Vec<String>, Status> {
    let name = options.file.clone();
    let own = format!("{name}.dockerignore");
    let mut found = beside.read(DOCKERFILE, &[name.clone(), own.clone()]).await?;
    let mut take = |name: &str| {
        let place = found.iter().position(|(known, _)| known == name)?;
        Some(found.swap_remove(place).1)
    };
    let dockerfile = take(&name);
    options.dockerfile = dockerfile
        .ok_or_else(|| Status::not_found(format!("failed to read dockerfile: there is no {name}")))?;
    let shared = ".dockerignore".to_owned();
    let (file, ignore) = match take(&own) {
        Some(ignore) => (own, ignore),
        None => {
            let mut found = files.read(CONTEXT, std::slice::from_ref(&shared)).await?;
            (
                shared,
                found.pop().map(|(_, content)| content).unwrap_or_default(),
            )
        }
    };
    let ignore =
        IgnorePatterns::parse(&file, &ignore).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(ignore.patterns().map(str::to_owned).collect())
}

/// Finds mistakes before anything is sent, and what the build will ask for.
fn plan(options: &v1::ImageBuildOptions) -> Result<Plan, Status> {
    let own = control::platform();
    let parsed = parse(&options.file, &options.dockerfile);
    let planned = parsed.and_then(|parsed| {
        parsed.plan(&Options {
            build_arguments: options.arguments.clone(),
            target: Some(options.target.clone()).filter(|target| !target.is_empty()),
            platform: Platform {
                os: own.os,
                arch: own.architecture,
                variant: own.variant,
            },
        })
    });
    planned.map_err(|error| Status::invalid_argument(error.to_string()))
}

/// The registries of the images that a build needs.
fn registries(plan: &Plan) -> BTreeSet<String> {
    let stages: Vec<usize> = plan.stages().collect();
    let sources = stages
        .iter()
        .flat_map(|stage| plan.sources(*stage).chain([plan.base(*stage)]));
    let images = sources.filter_map(|source| match source {
        Source::Image(name) => Some(registry_of(name).to_owned()),
        Source::Scratch | Source::Context | Source::Stage(_) => None,
    });
    images.collect()
}
