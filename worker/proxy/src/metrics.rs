//! Counts requests per route. No label comes from a request, so the number of series is bounded.

use crate::{access_log::AccessLog, table::Table};
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, prometheus_text::encode},
    metrics::{MetricType, counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};
use shoal_core::model::ServiceId;
use std::{collections::BTreeMap, fmt, time::Duration};

const SECONDS_BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0];

type Labels = Vec<(&'static str, String)>;

pub(crate) struct RouteMetrics {
    pub(crate) in_flight: Gauge,
    /// By whether a canary has answered, and by the first digit of the status.
    responses: [[Counter; 5]; 2],
    seconds: Histogram,
}

impl Default for RouteMetrics {
    fn default() -> Self {
        Self {
            in_flight: Gauge::default(),
            responses: Default::default(),
            seconds: Histogram::new(SECONDS_BUCKETS),
        }
    }
}

impl RouteMetrics {
    pub(crate) fn record(&self, status: u16, is_canary: bool, latency: Duration) {
        self.responses[usize::from(is_canary)][usize::from(status / 100).clamp(1, 5) - 1].inc();
        self.seconds.observe(latency.as_secs_f64());
    }
}

/// Returns the numbers of responses and of server errors, for each service that has had a request.
pub(crate) fn responses(table: &Table) -> BTreeMap<ServiceId, (u64, u64)> {
    let mut by_name = BTreeMap::<_, (u64, u64)>::new();
    for route in table.routes() {
        let (all, errors) = by_name.entry(&route.service).or_default();
        for classes @ [.., server_errors] in &route.metrics.responses {
            *errors += server_errors.get();
            *all += classes.iter().map(Counter::get).sum::<u64>();
        }
    }
    by_name.retain(|_, (all, _)| *all > 0);
    table
        .services
        .iter()
        .filter_map(|service| {
            by_name
                .get(&service.name)
                .map(|counts| (service.id.clone(), *counts))
        })
        .collect()
}

/// Returns the metrics in Prometheus's text format.
pub(crate) fn render(table: &Table, log: &AccessLog) -> String {
    let requests = Family::<Labels, Counter>::default();
    let [in_flight, held] = <[Family<Labels, Gauge>; 2]>::default();
    let mut seconds = Histograms(Vec::new());
    for route in table.routes() {
        let labels = vec![
            ("route", route.spec.to_string()),
            ("service", route.service.clone()),
        ];
        for (canary, counters) in [false, true].iter().zip(&route.metrics.responses) {
            for (class, counter) in (1..)
                .zip(counters)
                .filter(|(_, counter)| !canary || counter.get() > 0)
            {
                let more = vec![("status", format!("{class}xx")), ("canary", canary.to_string())];
                requests
                    .get_or_create(&[labels.clone(), more].concat())
                    .inc_by(counter.get());
            }
        }
        in_flight
            .get_or_create(&labels)
            .set(route.metrics.in_flight.get());
        if let Some(pool) = &route.pool {
            let labels = vec![
                ("service", route.service.clone()),
                ("port", route.spec.port.to_string()),
            ];
            held.get_or_create(&labels)
                .set(pool.held().try_into().unwrap_or_default());
        }
        seconds.0.push((labels, route.metrics.seconds.clone()));
    }
    let mut registry = Registry::with_prefix("shoal_route");
    registry.register("requests", "Requests by the class of their status", requests);
    registry.register("requests_in_flight", "Open requests and WebSockets", in_flight);
    registry.register("requests_held", "Requests that wait for a task", held);
    registry.register(
        "response_seconds",
        "Time until the headers of the response",
        seconds,
    );
    registry.register(
        "access_log_dropped",
        "Lines that could not be written",
        log.dropped.clone(),
    );
    let mut text = String::new();
    encode(&mut text, &registry).map(|()| text).unwrap_or_default()
}

/// A family of existing histograms. The library's `Family` can only create new ones.
#[derive(Debug)]
struct Histograms(Vec<(Labels, Histogram)>);

impl EncodeMetric for Histograms {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(labels, histogram)| histogram.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
