//! What clients of BuildKit ask of its daemon: who builds, what happens in a build, and what came of it.
//!
//! A build begins here and is steered by `gateway`; both know it by the name that the client gave it.

use super::{
    build::{Build, Order},
    waiting::PATIENCE,
};
use crate::{builds::prune_cache, calls::App};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use shoal_api::buildkit::control::{
    BuildkitVersion, InfoRequest, InfoResponse, ListWorkersRequest, ListWorkersResponse, Platform,
    PruneRequest, SolveRequest, SolveResponse, StatusRequest, StatusResponse, UsageRecord, WorkerRecord,
    control_server::Control,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Clients ask for the address of `host-gateway` here. This one, which nobody has (RFC 5737), stands for it in what they send
/// back.
pub(super) const HOST_GATEWAY: &str = "192.0.2.254";

pub(super) struct Daemon {
    pub(super) app: App,
}

impl Daemon {
    /// The client's other calls about this build are on their way: they are answered too, and do not wait for it.
    async fn refuse(&self, name: &str, refusal: Status) {
        let builds = &self.app.buildkit.builds;
        builds.put(name, Arc::new(Build::refused(refusal).await));
        let end = builds.forget_at_end(name);
        tokio::spawn(async move {
            tokio::time::sleep(PATIENCE).await;
            drop(end);
        });
    }
}

/// This node's platform, in Go's words.
pub(super) fn platform() -> Platform {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    Platform {
        os: std::env::consts::OS.to_owned(),
        architecture: arch.to_owned(),
        variant: String::new(),
    }
}

fn version() -> BuildkitVersion {
    BuildkitVersion {
        package: "shoal".to_owned(),
        version: concat!("v", env!("CARGO_PKG_VERSION")).to_owned(),
    }
}

#[tonic::async_trait]
impl Control for Daemon {
    type StatusStream = ReceiverStream<Result<StatusResponse, Status>>;
    type PruneStream = BoxStream<'static, Result<UsageRecord, Status>>;

    async fn solve(&self, request: Request<SolveRequest>) -> Result<Response<SolveResponse>, Status> {
        let request = request.into_inner();
        let name = request.r#ref.clone();
        let order = match Order::read(request) {
            Ok(order) => order,
            Err(refusal) => {
                self.refuse(&name, refusal.clone()).await;
                return Err(refusal);
            }
        };
        let (build, end) = Build::begin(order);
        let build = Arc::new(build);
        let builds = &self.app.buildkit.builds;
        let _forgotten = builds.forget_at_end(&name);
        builds.put(&name, Arc::clone(&build));
        let ended = end.await;
        build.close().await;
        let image = ended.map_err(|_gone| Status::cancelled("the build was given up"))??;
        let mut response = BTreeMap::new();
        if let Some(image) = image {
            for (key, value) in [
                ("containerimage.config.digest", image.id),
                ("containerimage.digest", image.digest),
                ("image.name", build.order.names.join(",")),
            ] {
                response.insert(key.to_owned(), value);
            }
        }
        Ok(Response::new(SolveResponse {
            exporter_response: response,
        }))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<Self::StatusStream>, Status> {
        let name = request.into_inner().r#ref;
        let build = self.app.buildkit.builds.get(&name).await;
        let build = build.ok_or_else(|| Status::not_found(format!("there is no build {name}")))?;
        let news = build.news().await;
        let news = news.ok_or_else(|| Status::already_exists("somebody listens to this build already"))?;
        Ok(Response::new(ReceiverStream::new(news)))
    }

    async fn list_workers(
        &self,
        _: Request<ListWorkersRequest>,
    ) -> Result<Response<ListWorkersResponse>, Status> {
        let label = "org.mobyproject.buildkit.worker.moby.host-gateway-ip".to_owned();
        Ok(Response::new(ListWorkersResponse {
            record: vec![WorkerRecord {
                id: "shoal".to_owned(),
                labels: BTreeMap::from([(label, HOST_GATEWAY.to_owned())]),
                platforms: vec![platform()],
                version: Some(version()),
            }],
        }))
    }

    async fn prune(&self, request: Request<PruneRequest>) -> Result<Response<Self::PruneStream>, Status> {
        let mut request = request.into_inner();
        request.filter.retain(|filter| !filter.is_empty());
        if request != PruneRequest::default() {
            return Err(Status::invalid_argument(
                "--filter and limits of space are not supported by Shoal: prune the whole cache",
            ));
        }
        let (removed, mut bytes) = prune_cache(&self.app).await?;
        // Steps share layers, so only the sum is known. Clients add the sizes up: the first record has all of it.
        let records = removed.into_iter().map(move |id| UsageRecord {
            id,
            size: i64::try_from(std::mem::take(&mut bytes)).unwrap_or(i64::MAX),
        });
        Ok(Response::new(stream::iter(records).map(Ok).boxed()))
    }

    async fn info(&self, _: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        Ok(Response::new(InfoResponse {
            version: Some(version()),
        }))
    }
}
