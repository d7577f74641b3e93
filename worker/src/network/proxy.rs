//! Runs `shoal-http` while the cluster has routes or this node serves the dashboard.
//!
//! Routes and tasks come from the network tables. Settings, certificates and user lists come from a stream of their
//! own (`link`), so that they never reach this node's disk. The proxy outlives the daemon.

pub(crate) mod drain;
mod link;
mod processes;

use crate::network::{NetworkHub, RoutedServices};
use crate::session::Contact;
use crate::session::dial::Dial;
use crate::session::membership::Membership;
use crate::worker::WorkerConfig;
use link::{ManagerLink, ProxyRole};
use processes::Processes;
use shoal_api::v1;
use shoal_core::model::RouteTls;
use shoal_http_protocol::{Command, ProxyPaths, ProxyProcess, Status};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::task::AbortOnDropHandle;

/// The proxy's directory in the run directory and in the worker's state directory.
const DIR: &str = "http";

/// The interval of status requests and reports, and of attempts to start the proxy.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the proxy's metrics. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ProxyMetrics(mpsc::Sender<Scrape>);

#[derive(Debug)]
struct Scrape {
    command: Command,
    reply: oneshot::Sender<Status>,
}

impl ProxyMetrics {
    /// Returns the metrics in Prometheus's text format. Without a proxy, the text is empty.
    pub async fn text(&self) -> String {
        self.status(true).await.metrics
    }

    pub(crate) async fn status(&self, with_text: bool) -> Status {
        self.call(Command {
            metrics: with_text,
            ..Command::default()
        })
        .await
    }

    /// Makes the proxy ask its present clients to use a new connection after their next response.
    pub(crate) async fn close_connections(&self) {
        self.call(Command {
            close_connections: true,
            ..Command::default()
        })
        .await;
    }

    async fn call(&self, command: Command) -> Status {
        let (reply, status) = oneshot::channel();
        drop(self.0.send(Scrape { command, reply }).await);
        status.await.unwrap_or_default()
    }
}

/// Kills the proxies of a node whose worker has stopped.
pub async fn kill_all(run_dir: &Path) {
    for process in ProxyProcess::find(&run_dir.join(DIR)).await {
        process.kill().await;
    }
}

/// Supervises the proxy and the floating addresses that lead to it, until the handle is dropped.
pub(crate) fn spawn(
    config: &WorkerConfig,
    network: &Arc<NetworkHub>,
    dial: &Arc<dyn Dial>,
    contact: &watch::Receiver<Contact>,
    membership: &watch::Receiver<Membership>,
) -> (ProxyMetrics, AbortOnDropHandle<()>) {
    let paths = ProxyPaths {
        namespace: shoal_overlay_net::namespace::substitute_host().map(Into::into),
        program: config.http_program.clone(),
        sockets: config.facts.run_dir.join(DIR),
        logs: config.state_dir.join(DIR),
    };
    let reports = watch::Sender::default();
    let (metrics, scrapes) = mpsc::channel(1);
    let link = ManagerLink {
        dial: Arc::clone(dial),
        role: watch::Sender::default(),
        reports: reports.subscribe(),
    };
    let supervising = supervise(
        paths,
        Arc::clone(network),
        link.role.subscribe(),
        reports,
        scrapes,
    );
    let linking = link.run(network.routed_services(), contact.clone(), membership.clone());
    let leases = shoal_overlay_net::floating::Leases::new(&config.net.run_dir);
    let addresses = crate::network::floating::follow(leases, membership.clone(), contact.clone());
    let task = tokio::spawn(async move {
        tokio::join!(supervising, linking, addresses);
    });
    (ProxyMetrics(metrics), AbortOnDropHandle::new(task))
}

async fn supervise(
    paths: ProxyPaths,
    network: Arc<NetworkHub>,
    mut roles: watch::Receiver<ProxyRole>,
    reports: watch::Sender<v1::ProxyReport>,
    mut scrapes: mpsc::Receiver<Scrape>,
) {
    let mut processes = Processes::adopt(paths).await;
    let mut routed = network.routed_services();
    let mut scrape: Option<Scrape> = None;
    loop {
        let services = routed.borrow_and_update().clone();
        let role = roles.borrow_and_update().clone();
        let error = processes.reconcile(&services, &role).await.err();
        let is_needed = role.needs_proxy(&services);
        let visited = visited_ports(processes.ports(), &services, &role);
        let wishes = scrape.as_ref().map(|scrape| scrape.command.clone());
        let status = processes.update(services, role, wishes.unwrap_or_default()).await;
        network.set_proxy_ports(processes.ports()).await;
        network.set_visited_ports(visited).await;
        report(&reports, error.map(|error| error.to_string()), &status);
        if let Some(Scrape { reply, .. }) = scrape.take() {
            drop(reply.send(status));
        }
        let polls = is_needed || !processes.is_empty();
        tokio::select! {
            Ok(()) = routed.changed() => {}
            Ok(()) = roles.changed() => {}
            Some(next) = scrapes.recv() => scrape = Some(next),
            () = processes.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL), if polls => {}
        }
    }
}

/// Returns those of the proxy's HTTP and HTTPS ports on which it serves pages, and does not merely redirect.
fn visited_ports(ports: Option<[u16; 2]>, services: &RoutedServices, role: &ProxyRole) -> BTreeSet<u16> {
    let (Some([http, https]), ProxyRole::Serving(config)) = (ports, role) else {
        return BTreeSet::new();
    };
    let mut visited = BTreeSet::new();
    if !config.omits_routes {
        let routes = services.values().flat_map(|service| &service.routes);
        visited.extend(routes.map(|route| if route.tls == RouteTls::Off { http } else { https }));
    }
    if config.serves_dashboard {
        visited.insert(https);
    }
    visited
}

/// Queues a report, unless both it and the previous one are empty.
fn report(reports: &watch::Sender<v1::ProxyReport>, error: Option<String>, status: &Status) {
    let canaries = status.canaries.iter().map(|count| v1::CanaryCount {
        service: count.service.to_string(),
        since: count.since.0,
        requests: count.requests,
        errors: count.errors,
    });
    let mut unreachable = Vec::new();
    if error.is_none() {
        let pairs = status
            .unreachable_services
            .iter()
            .cloned()
            .zip(status.problems.iter().cloned());
        unreachable
            .extend(pairs.map(|(service, description)| v1::UnreachableService { service, description }));
    }
    let report = v1::ProxyReport {
        problem: error.unwrap_or_else(|| status.problems.join("; ")),
        unreachable,
        canaries: canaries.collect(),
        waiting: status.waiting.iter().map(ToString::to_string).collect(),
    };
    reports.send_if_modified(|current| {
        if !report.problem.is_empty() && report.problem != current.problem {
            tracing::error!(reason = report.problem, "cannot serve routes; retrying");
        }
        std::mem::replace(current, report) != *current || *current != v1::ProxyReport::default()
    });
}
