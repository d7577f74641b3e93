//! Turns the counters that nodes report into each service's load.

use crate::{
    model::{
        AutoscaleSpec, CpuNanos, NodeId, NodeState, Service, ServiceId, Task, TaskId, TaskState, Timestamp,
    },
    plan::orchestrator::tasks::is_live,
    routing::routes,
    store::StoreView,
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

/// A rate is the average between the oldest and the newest of this many samples.
const SAMPLES_KEPT: usize = 4;

/// How long a new task's CPU usage is ignored, since programs are busy while they start.
const WARM_UP: Duration = Duration::from_secs(30);

/// Rates are in billionths, like `CpuNanos`.
pub(super) const RATE_SCALE: u64 = 1_000_000_000;

/// The counters to read on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadQuery {
    pub tasks: Vec<TaskId>,
    pub services: Vec<ServiceId>,
}

/// A node's response to a [`LoadQuery`]. All times are in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadSample {
    /// The node's monotonic clock.
    pub at: u64,
    /// The CPU time that each task has used.
    pub cpu: BTreeMap<TaskId, u64>,
    /// The total time that each service's requests have been in flight.
    pub requests: BTreeMap<ServiceId, u64>,
}

/// The total load of a service.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    pub(super) cpu: CpuNanos,
    /// Requests in flight, times `RATE_SCALE`.
    pub(super) requests: u64,
    /// The reason why the real load may be higher.
    pub(super) gap: Option<String>,
}

/// The latest consecutive samples of each node.
#[derive(Debug, Default)]
pub(super) struct LoadMeter(BTreeMap<NodeId, VecDeque<LoadSample>>);

/// Returns the counters that the autoscaler needs from each node.
pub fn load_queries(view: &StoreView) -> BTreeMap<NodeId, LoadQuery> {
    let mut queries = BTreeMap::<NodeId, LoadQuery>::new();
    let mut routed = Vec::new();
    for service in view.autoscaled_services() {
        let spec = service.spec.automation.autoscale.unwrap_or_default();
        routed.extend(counts_requests(&spec).then(|| service.id.clone()));
        if spec.cpu.is_none() {
            continue;
        }
        for (node, task) in running_tasks(view, service) {
            queries
                .entry(node.clone())
                .or_default()
                .tasks
                .push(task.id.clone());
        }
    }
    if !routed.is_empty() {
        for node in proxy_nodes(view) {
            queries.entry(node).or_default().services.clone_from(&routed);
        }
    }
    queries
}

impl LoadMeter {
    /// Adds one round of samples, and forgets the nodes that are not in it.
    pub(super) fn record(&mut self, samples: BTreeMap<NodeId, LoadSample>) {
        self.0.retain(|node, _| samples.contains_key(node));
        for (node, sample) in samples {
            let kept = self.0.entry(node).or_default();
            kept.push_back(sample);
            kept.drain(..kept.len().saturating_sub(SAMPLES_KEPT));
        }
    }

    pub(super) fn load(
        &self,
        view: &StoreView,
        service: &Service,
        spec: &AutoscaleSpec,
        now: Timestamp,
    ) -> Load {
        let mut load = Load::default();
        let missing = |id: &NodeId| {
            Some(format!(
                "samples from node {} are missing",
                view.node(id).map_or("", |node| node.name())
            ))
        };
        let measured = if spec.cpu.is_some() {
            Vec::from_iter(running_tasks(view, service))
        } else {
            Vec::new()
        };
        for (node, task) in measured {
            match self.rate(node, |sample| sample.cpu.get(&task.id)) {
                _ if now.since(task.status.started.unwrap_or(now)) < WARM_UP => {
                    load.gap.get_or_insert_with(|| {
                        format!("the CPU usage of a task is ignored for its first {WARM_UP:?}")
                    });
                }
                Some(rate) => load.cpu.0 = load.cpu.0.saturating_add(rate),
                None => load.gap = missing(node),
            }
        }
        if spec.cpu.is_some()
            && service.spec.mode.replicas() != Some(0)
            && running_tasks(view, service).next().is_none()
        {
            load.gap = Some("no task is running".to_owned());
        }
        for node in counts_requests(spec)
            .then(|| proxy_nodes(view))
            .into_iter()
            .flatten()
        {
            match self.rate(&node, |sample| sample.requests.get(&service.id)) {
                Some(rate) => load.requests = load.requests.saturating_add(rate),
                None => load.gap = missing(&node),
            }
        }
        load
    }

    /// Returns the growth of a counter per unit of time, or `None` if it is missing or was reset.
    fn rate(&self, node: &NodeId, counter: impl Fn(&LoadSample) -> Option<&u64>) -> Option<u64> {
        let mut readings = self
            .0
            .get(node)?
            .iter()
            .rev()
            .map_while(|sample| Some((sample.at, *counter(sample)?)));
        let (end, last) = readings.next()?;
        let (start, first) = readings.last()?;
        let growth = u128::from(last.checked_sub(first)?) * u128::from(RATE_SCALE);
        growth
            .checked_div(end.checked_sub(start)?.into())?
            .try_into()
            .ok()
    }
}

pub(super) fn counts_requests(spec: &AutoscaleSpec) -> bool {
    spec.requests.is_some() || spec.min == 0
}

fn running_tasks<'a>(
    view: &'a StoreView,
    service: &Service,
) -> impl Iterator<Item = (&'a NodeId, &'a Arc<Task>)> {
    let running = view
        .tasks_of_service(&service.id)
        .filter(|task| is_live(task) && task.status.state == TaskState::Running);
    running.filter_map(|task| Some((task.node.as_ref()?, task)))
}

fn proxy_nodes(view: &StoreView) -> impl Iterator<Item = NodeId> {
    let is_ready = |id: &NodeId| {
        view.node(id)
            .is_some_and(|node| node.status.state == NodeState::Ready)
    };
    routes::serving_nodes(view).into_iter().filter(is_ready)
}
