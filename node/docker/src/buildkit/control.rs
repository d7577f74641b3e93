//! BuildKit's `Control` service: workers, build progress and build results.
//!
//! A client starts a build through this service and runs it through the `gateway` service. Both identify the
//! build by the name that the client chose.

use super::{
    build::{Build, SolveOptions},
    wait_map::LOOKUP_TIMEOUT,
};
use crate::{
    builds::prune::{add_record_filter, prune_cache},
    calls::App,
    error::ApiError,
    time,
};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use shoal_api::buildkit::control::{
    BuildkitVersion, InfoRequest, InfoResponse, ListWorkersRequest, ListWorkersResponse, Platform,
    PruneRequest, SolveRequest, SolveResponse, StatusRequest, StatusResponse, UsageRecord, WorkerRecord,
    control_server::Control,
};
use shoal_api::v1;
use std::{collections::BTreeMap, sync::Arc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Stand-in address for `host-gateway`. Clients read it from the worker's labels and send it back in build
/// options. It is a documentation address (RFC 5737), so no real host has it.
pub(super) const HOST_GATEWAY: &str = "192.0.2.254";

pub(super) struct Daemon {
    pub(super) app: App,
}

impl Daemon {
    /// Registers a rejected build for `LOOKUP_TIMEOUT`, so that the client's concurrent RPCs for it fail at
    /// once instead of timing out.
    async fn reject(&self, name: &str, rejection: Status) {
        let builds = &self.app.buildkit.builds;
        builds.insert(name, Arc::new(Build::rejected(rejection).await));
        let guard = builds.remove_on_drop(name);
        tokio::spawn(async move {
            tokio::time::sleep(LOOKUP_TIMEOUT).await;
            drop(guard);
        });
    }
}

/// Returns this node's platform, using Go's architecture names.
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

/// Converts a prune request, whose filters have the form `type==regular,id~=abc`.
fn cache_filter(request: &PruneRequest) -> Result<v1::BuildCacheFilter, ApiError> {
    if request.min_free_space != 0 {
        return Err(ApiError::unsupported("--min-free-space"));
    }
    let mut filter = v1::BuildCacheFilter {
        used_before: match request.keep_duration {
            0 => 0,
            duration => time::now().saturating_sub(duration).max(1),
        },
        keep_bytes: u64::try_from(request.reserved_space.max(request.max_used_space)).unwrap_or(0),
        ..v1::BuildCacheFilter::default()
    };
    let terms = request.filter.iter().flat_map(|terms| terms.split(','));
    for term in terms.filter(|term| !term.is_empty()) {
        let pair = term.split_once("==").or_else(|| term.split_once("~="));
        let (name, value) =
            pair.ok_or_else(|| ApiError::unsupported(format!("the build cache filter {term:?}")))?;
        add_record_filter(&mut filter, name, value)?;
    }
    Ok(filter)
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
        let options = match SolveOptions::parse(request) {
            Ok(options) => options,
            Err(rejection) => {
                self.reject(&name, rejection.clone()).await;
                return Err(rejection);
            }
        };
        let (build, result_rx) = Build::new(options);
        let build = Arc::new(build);
        let builds = &self.app.buildkit.builds;
        let _guard = builds.remove_on_drop(&name);
        builds.insert(&name, Arc::clone(&build));
        let result = result_rx.await;
        build.close().await;
        let image = result.map_err(|_gone| Status::cancelled("the build was cancelled"))??;
        let mut response = BTreeMap::new();
        if let Some(image) = image {
            for (key, value) in [
                ("containerimage.config.digest", image.id),
                ("containerimage.digest", image.digest),
                ("image.name", build.options.names.join(",")),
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
        let progress = build.take_progress().await;
        let progress = progress
            .ok_or_else(|| Status::already_exists("another client is already following this build"))?;
        Ok(Response::new(ReceiverStream::new(progress)))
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
        let filter =
            cache_filter(&request.into_inner()).map_err(|error| Status::invalid_argument(error.message))?;
        let (removed, mut bytes) = prune_cache(&self.app, filter).await?;
        // Steps share layers, so only the total size is known. Clients sum the records, so the first one
        // carries the total.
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
