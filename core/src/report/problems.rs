//! The one list of everything that needs an operator's attention.
//!
//! `shoal status`, alerts, metrics, `shoal top` and the dashboard all show it. Work in progress, such as a deploy or a drain, is
//! no problem until it fails or stalls.

mod credentials;
mod data;
mod mirrors;
mod nodes;
mod quotas;
mod redaction;
mod services;
mod sharing;

pub(super) use credentials::is_expiring;
pub(super) use data::BackupFault;
pub(super) use nodes::silent_nodes;
pub use quotas::of_quota;
pub use redaction::redact;
pub use services::of_service;

use crate::{
    model::{
        HostCertificate, Node, NodeId, ServiceId, Stack, Timestamp, UserRights, WallTime,
        calendar::format_utc, reason_texts,
    },
    routing::{floating, routes, routes::ProxyProblem},
    store::{Object, StoreView, user_scope},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub subject: Subject,
    /// A fixed name such as `crash-loop`. docs/status.md lists them.
    pub kind: &'static str,
    pub cause: String,
    pub next_step: String,
    /// The node whose own problem has led to this one.
    pub origin: Option<Subject>,
}

/// The object that has a problem, by name. Causes sort before their effects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Cluster,
    Node(String),
    Address(String),
    Volume(String),
    Stack(String),
    Service(String),
    Route(String),
    User(String),
    Alert(String),
}

/// The conditions of nodes, which may not have reached the store.
pub type ReportedConditions = BTreeMap<NodeId, BTreeSet<crate::model::NodeCondition>>;

/// What the leader knows besides the store.
#[derive(Debug, Default)]
pub struct Observations<'a> {
    pub now: Timestamp,
    pub wall: WallTime,
    /// The certificates of the routes, by host.
    pub certificates: BTreeMap<&'a str, HostCertificate>,
    /// The problems that each node's proxy reports.
    pub proxies: BTreeMap<NodeId, Vec<ProxyProblem>>,
    /// The Raft ids of the managers that do not respond.
    pub silent_managers: BTreeSet<u64>,
    pub conditions: ReportedConditions,
    /// The services whose autoscaling a quota stops, with the autoscaler's explanations.
    pub held_by_quotas: BTreeMap<ServiceId, String>,
}

/// Returns all problems, sorted by subject.
pub fn list(view: &StoreView, seen: &Observations<'_>) -> Vec<Problem> {
    let mut problems = nodes::all(view, seen);
    if view.is_on_hold() {
        let cause = "it was restored, so no task starts or stops and nothing is backed up";
        problems.push(Subject::Cluster.has("on-hold", cause, "run `shoal cluster resume`"));
    } else {
        problems.extend(view.services().flat_map(|it| of_service(view, it, seen.now)));
    }
    problems.extend(of_routes(view, &seen.proxies));
    for (address, state) in floating::all(view).filter(|(_, it)| !it.error.is_empty()) {
        problems.push(Subject::Address(address.to_string()).has(
            "address-failed",
            &state.error,
            "see `shoal address ls` and `shoal node ls`",
        ));
    }
    problems.extend(view.stacks().filter_map(|stack| of_maintenance(stack, seen.wall)));
    problems.extend(data::all(view));
    problems.extend(mirrors::all(view));
    problems.extend(quotas::all(view, seen));
    problems.extend(credentials::all(view, seen));
    let receivers = view.cluster().into_iter().flat_map(|it| &it.status.alerts);
    problems.extend(
        receivers
            .filter(|(_, it)| !it.error.is_empty())
            .map(|(name, it)| {
                Subject::Alert(name.clone()).has(
                    "alert-failed",
                    &it.error,
                    "check the receiver, or replace it with `shoal alert rm` and `add`",
                )
            }),
    );
    problems.sort();
    // Several reports of a node can have one cause.
    problems.dedup();
    problems
}

/// Reports a maintenance that lasts longer than visitors were told.
fn of_maintenance(stack: &Stack, now: WallTime) -> Option<Problem> {
    let name = &stack.spec.name;
    let maintenance = stack.maintenance.as_ref()?;
    (now.since(maintenance.since) > maintenance.retry_after).then(|| {
        Subject::Stack(name.clone()).has(
            "maintenance-overdue",
            format!(
                "its routes have answered 503 since {}",
                format_utc(maintenance.since)
            ),
            format!(
                "run `shoal stack maintenance off {name}`, or turn it on again with a longer --retry-after"
            ),
        )
    })
}

/// Corrects a proxy's report. A proxy cannot tell a blocked path from a task that does not listen, but its node can.
pub fn of_proxy(view: &StoreView, node: &Node, report: &[ProxyProblem]) -> Vec<ProxyProblem> {
    let mut problems = report.to_vec();
    for problem in &mut problems {
        if let Some(name) = &problem.unreachable_service
            && let Some(service) = view.service_by_name(name)
            && floating::is_cut_off(view, node, &service.id)
        {
            problem.description = reason_texts::describe_cut_off(name);
        }
    }
    problems
}

/// Returns the problems of the proxies, and of the services that they cannot reach.
pub fn of_routes(view: &StoreView, proxies: &BTreeMap<NodeId, Vec<ProxyProblem>>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |subject: Subject, cause: String| {
        problems.push(subject.has("route-failing", cause, "see `shoal route ls`"));
    };
    let has_routes = view.routed_services().next().is_some();
    if has_routes && routes::serving_nodes(view).is_empty() {
        add(
            Subject::Cluster,
            "no node matches the constraints of --route-nodes".to_owned(),
        );
    }
    let mut services = BTreeMap::new();
    for (node, report) in proxies.iter().filter_map(|(id, it)| Some((view.node(id)?, it))) {
        for ProxyProblem {
            description,
            unreachable_service,
        } in of_proxy(view, node, report)
        {
            let node = node.name();
            match unreachable_service {
                Some(name) => drop(services.insert(name, format!("node {node}: {description}"))),
                None => add(Subject::Node(node.to_owned()), description),
            }
        }
    }
    for (name, cause) in services
        .into_iter()
        .filter(|(name, _)| view.service_by_name(name).is_some())
    {
        add(Subject::Service(name), cause);
    }
    for (service, route) in routes::all(view).filter(|(_, it)| routes::lacks_auth_service(view, it)) {
        add(
            Subject::Service(service.spec.name.clone()),
            format!("route {route}: its authentication service is missing"),
        );
    }
    problems
}

/// Keeps the problems of a viewer's or operator's stacks and own credentials.
pub fn retain_visible(problems: &mut Vec<Problem>, view: &StoreView, user: &str, rights: &UserRights) {
    let has_volume = user_scope::volume_filter(view, rights);
    let has_service = |name: &str| {
        view.service_by_name(name)
            .is_some_and(|it| user_scope::contains(view, rights, &Object::Service(it.clone())))
    };
    let own_routes = routes::all(view).filter(|(service, _)| has_service(&service.spec.name));
    let hosts = BTreeSet::from_iter(own_routes.map(|(_, route)| &route.host));
    problems.retain(|problem| match &problem.subject {
        Subject::Stack(name) => rights.views_everything() || rights.has_stack(name),
        Subject::Service(name) => has_service(name),
        Subject::Volume(name) => has_volume(name),
        Subject::Route(host) => hosts.contains(host),
        Subject::User(name) => name == user,
        // The other problems of a node describe its host.
        Subject::Node(_) => {
            rights.views_everything() && !["node-problem", "route-failing"].contains(&problem.kind)
        }
        Subject::Cluster => problem.kind == "on-hold",
        Subject::Address(_) => rights.views_everything(),
        Subject::Alert(_) => false,
    });
}

impl Problem {
    /// Returns the subject and kind, which stay the same while the problem lasts.
    pub fn title(&self) -> String {
        format!("{}: {}", self.subject, self.kind)
    }
}

impl Subject {
    /// Returns the kind of object and its name.
    pub fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Cluster => ("cluster", ""),
            Self::Node(name) => ("node", name),
            Self::Address(name) => ("address", name),
            Self::Volume(name) => ("volume", name),
            Self::Stack(name) => ("stack", name),
            Self::Service(name) => ("service", name),
            Self::Route(name) => ("route", name),
            Self::User(name) => ("user", name),
            Self::Alert(name) => ("alert", name),
        }
    }

    /// Creates a problem of this object.
    pub fn has(&self, kind: &'static str, cause: impl Into<String>, next_step: impl Into<String>) -> Problem {
        Problem {
            subject: self.clone(),
            kind,
            cause: cause.into(),
            next_step: next_step.into(),
            origin: None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (kind, "") => f.write_str(kind),
            (kind, name) => write!(f, "{kind} {name}"),
        }
    }
}
