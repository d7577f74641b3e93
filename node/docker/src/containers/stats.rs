//! A container's processes (`top`) and resource usage (`stats`).
//!
//! As in Docker, a stream of samples continues while the container is stopped, and ends when it is removed.

mod sample;

use super::resolve::ResolvedContainer;
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, JSON, json, stream},
};
use bytes::Bytes;
use futures::StreamExt;
use serde_json::{Value, json};
use shoal_api::v1::{self, ContainerStats};
use std::time::Duration;
use tonic::Streaming;

/// Interval between the empty samples of a stopped container. A running one is sampled at the same rate.
const STOPPED_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn top(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ResolvedContainer::get(&app, &request.name())
        .await?
        .running_task()?;
    let rpc = v1::ContainerTopRequest {
        container,
        ps_options: request
            .text("ps_args")
            .split_whitespace()
            .map(str::to_owned)
            .collect(),
    };
    let response = app.shoald.local().container_top(rpc).await?.into_inner();
    let processes: Vec<_> = response
        .processes
        .into_iter()
        .map(|process| process.columns)
        .collect();
    Ok(json(&json!({"Titles": response.titles, "Processes": processes})))
}

pub(super) async fn stats(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let is_stream = request.flag_or("stream", true);
    let is_one_shot = request.flag("one-shot");
    let container = ResolvedContainer::get(&app, &request.name()).await?;
    if is_stream && is_one_shot {
        return Err(ApiError::bad_request("cannot have stream=true and one-shot=true"));
    }
    let mut sampler = Sampler {
        readings: open_readings(&app, &container).await?,
        app,
        container,
        previous: None,
    };
    let mut first = sampler.read().await;
    if is_stream {
        let rest = futures::stream::unfold(sampler, |mut sampler| async move {
            Some((sampler.follow().await?, sampler))
        });
        let samples = futures::stream::iter([first]).chain(rest);
        let lines = samples.map(|sample| Ok(Bytes::from(format!("{sample}\n"))));
        return Ok(stream(JSON, lines));
    }
    // Rates need two samples.
    if !is_one_shot {
        first = sampler.read().await;
    }
    Ok(json(&first))
}

/// The source of one container's samples, across its restarts.
struct Sampler {
    app: App,
    container: ResolvedContainer,
    /// `None` while the container is stopped.
    readings: Option<Streaming<v1::ContainerStatsResponse>>,
    previous: Option<ContainerStats>,
}

impl Sampler {
    /// Returns the next sample of the current run, or an empty sample if the container is stopped.
    async fn read(&mut self) -> Value {
        let reading = match &mut self.readings {
            Some(readings) => readings.message().await.ok().flatten(),
            None => None,
        };
        let now = reading.and_then(|reading| reading.containers.into_iter().find(|stats| stats.running));
        let id = self.container.id();
        let name = self.container.name();
        let sample = sample::write((&id, &name), now.as_ref(), self.previous.as_ref());
        if now.is_none() {
            self.readings = None;
        }
        self.previous = now;
        sample
    }

    /// Waits for the next sample. Returns `None` once the container cannot be found.
    async fn follow(&mut self) -> Option<Value> {
        if self.readings.is_none() {
            tokio::time::sleep(STOPPED_INTERVAL).await;
            let id = self.container.id();
            self.container = ResolvedContainer::get(&self.app, &id).await.ok()?;
            self.readings = open_readings(&self.app, &self.container).await.ok().flatten();
        }
        Some(self.read().await)
    }
}

/// Subscribes to the container's readings. Returns `None` if it is not running.
async fn open_readings(
    app: &App,
    container: &ResolvedContainer,
) -> Result<Option<Streaming<v1::ContainerStatsResponse>>, ApiError> {
    let Ok(task) = container.running_task() else {
        return Ok(None);
    };
    let rpc = v1::ContainerStatsRequest {
        containers: vec![task],
        all: false,
    };
    Ok(Some(app.shoald.local().container_stats(rpc).await?.into_inner()))
}
