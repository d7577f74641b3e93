//! Runs a hook: a job that changes a DNS record or moves an address at a provider.
//!
//! Each run is a copy of the job with its own environment, so that runs can overlap and the job's spec never changes.

use super::{
    service,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        Labels, Mode, Mount, MountSource, NodeId, RestartCondition, Service, ServiceLifecycle, ServiceSpec,
    },
    request::rejection::{Rejection, RejectionCode},
    routing::routes,
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookRun {
    pub job: String,
    /// The name of the copy. It replaces an earlier run with that name.
    pub name: String,
    pub env: BTreeMap<String, String>,
    pub node: Option<NodeId>,
}

pub(super) fn run(tx: &mut Transaction<'_>, run: &HookRun) -> PlanResult<()> {
    let view = tx.base();
    let job = find(view, &run.job)
        .ok_or_else(|| Rejection::new(RejectionCode::NotFound, format!("there is no job {:?}", run.job)))?;
    end(tx, &run.name);
    service::check_name_free(&tx.view, &run.name)?;
    let mut spec = ServiceSpec {
        name: run.name.clone(),
        labels: Labels::new(),
        lifecycle: ServiceLifecycle {
            hook_of: Some(run.job.clone()),
            ..ServiceLifecycle::default()
        },
        mode: Mode::ReplicatedJob {
            completions: 1,
            concurrent: 1,
        },
        ports: Vec::new(),
        depends_on: Vec::new(),
        docker_spec: String::new(),
        routing: Default::default(),
        automation: Default::default(),
        ..job.spec.clone()
    };
    spec.task.restart.condition = RestartCondition::None;
    spec.task.container.env.extend(run.env.clone());
    spec.task
        .placement
        .constraints
        .extend(run.node.iter().map(|id| format!("node.id=={id}")));
    let stack = job.stack.as_ref().and_then(|id| view.stack(id));
    let id = service::insert(tx, spec, stack.map(|it| (&it.id, &it.spec)))?;
    // The stack only resolves the names of networks and secrets. Its deploys must ignore the copy.
    if let Some(copy) = tx.view.service(&id) {
        tx.put(Service {
            stack: None,
            ..Service::clone(copy)
        });
    }
    Ok(())
}

/// Removes the copy with this name, if there is one.
pub(super) fn end(tx: &mut Transaction<'_>, name: &str) {
    if let Some(copy) = tx
        .base()
        .service_by_name(name)
        .filter(|it| it.spec.lifecycle.hook_of.is_some())
    {
        service::delete(tx, copy);
    }
}

/// Rejects a request after which the cluster's settings or addresses would name a job or secret that does not exist.
pub(super) fn check_references(before: &StoreView, after: &StoreView) -> PlanResult<()> {
    if let Some(job) = pinned(after).difference(&pinned(before)).next() {
        let message = format!(
            "the hook {job:?} must run on any node, but a volume or a writable folder keeps it on one node"
        );
        return Err(Rejection::new(RejectionCode::Conflict, message)
            .with_hint("use secrets, configs or read-only folders"));
    }
    match missing(after).difference(&missing(before)).next() {
        Some(message) => Err(Rejection::new(RejectionCode::Conflict, message.clone())
            .with_hint("it must exist, until `shoal address rm` or `shoal cluster update` ends its use")),
        None => Ok(()),
    }
}

/// Returns the addresses' hooks that have data, and so could not follow their address.
fn pinned(view: &StoreView) -> BTreeSet<&str> {
    let is_data = |mount: &Mount| match &mount.source {
        MountSource::Bind { .. } => !mount.read_only,
        MountSource::Volume { name, driver, .. } => {
            name.is_some() && crate::data::volumes::is_node_local(driver)
        }
        MountSource::Tmpfs { .. } | MountSource::Image { .. } => false,
    };
    let jobs = crate::routing::floating::all(view).filter_map(|(_, it)| find(view, &it.spec.hook));
    jobs.filter(|it| it.spec.task.container.mounts.iter().any(is_data))
        .map(|it| it.spec.name.as_str())
        .collect()
}

fn missing(view: &StoreView) -> BTreeSet<String> {
    let Some(cluster) = view.cluster() else {
        return BTreeSet::new();
    };
    let options = &cluster.spec.routing.options;
    let hooks = cluster
        .status
        .addresses
        .values()
        .map(|it| ("a floating address", &it.spec.hook))
        .chain([("DNS-01", &options.dns_hook)]);
    let jobs = hooks.filter(|(_, name)| !name.is_empty() && find(view, name).is_none());
    let secrets = options
        .secrets()
        .filter(|name| routes::secret(view, name).is_none());
    jobs.map(|(user, name)| format!("{user} needs the job {name:?} as its hook"))
        .chain(secrets.map(|name| format!("the settings for ACME need the secret {name:?}")))
        .collect()
}

fn find<'a>(view: &'a StoreView, name: &str) -> Option<&'a Service> {
    view.service_by_name(name)
        .map(AsRef::as_ref)
        .filter(|it: &&Service| it.spec.mode.is_job() && it.removal.is_none())
}
