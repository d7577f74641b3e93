//! Adapts a stack's spec to the conventions of Compose, which differ from those of Swarm.

use super::destination::FOLDER_LABEL;
use crate::view::service::Summary;
use shoal_compose::Loaded;
use shoal_core::model::{FailureAction, NetworkMode, RestartCondition, ServiceSpec, StackSpec, UpdateConfig};
use std::{collections::BTreeMap, time::Duration};

/// The name under which Docker Desktop's containers reach their host.
const HOST_NAME: &str = "host.docker.internal";

/// A stack's services by their names in the compose file.
pub(super) type Deployed = BTreeMap<String, Summary>;

pub(super) fn by_short_name(services: Vec<Summary>) -> Deployed {
    let named = services.into_iter().filter_map(|summary| {
        let name = summary
            .service
            .spec
            .name
            .strip_prefix(&format!("{}_", summary.stack))?;
        Some((name.to_owned(), summary))
    });
    named.collect()
}

/// Lets a service without `restart` finish by exiting with 0, if `up` deploys it or has done so. One that is running keeps
/// its policy, since another would replace its tasks.
pub(super) fn set_restart_default(spec: &mut StackSpec, loaded: &Loaded, deployed: &Deployed, is_up: bool) {
    for (name, service) in &mut spec.services {
        let old = deployed.get(name);
        let is_marked = old.is_some_and(|old| old.service.spec.lifecycle.finishes);
        let is_new = is_up && old.is_none_or(|old| old.running == 0 && old.desired > 0);
        let is_default = !loaded.with_restart.contains(name)
            && !service.mode.is_job()
            && service.task.restart.condition == RestartCondition::Any;
        if is_default && (is_marked || is_new) {
            service.task.restart.condition = RestartCondition::OnFailure;
            service.lifecycle.finishes = true;
        }
    }
}

/// Lets the services that keep their files go on doing so, because their replicas would otherwise get empty anonymous volumes.
pub(super) fn carry_over_kept_files(spec: &mut StackSpec, deployed: &Deployed) {
    for (name, service) in &mut spec.services {
        if let Some(old) = deployed.get(name)
            && can_keep_files(service)
        {
            let generation = &old.service.spec.task.container.lifecycle.kept_files;
            service.task.container.lifecycle.kept_files.clone_from(generation);
        }
    }
}

/// Returns false for a scheduled job, each run of which starts afresh, as on servers.
fn can_keep_files(service: &ServiceSpec) -> bool {
    service.automation.schedule.is_none()
}

/// Makes the deploy replace the tasks of the chosen services.
pub(super) fn recreate(spec: &mut StackSpec, deployed: &Deployed, is_chosen: impl Fn(&str) -> bool) {
    for (name, service) in spec.services.iter_mut().filter(|(name, _)| is_chosen(name)) {
        if let Some(old) = deployed.get(name) {
            service.task.force_update = old.service.spec.task.force_update.saturating_add(1);
        }
    }
}

/// Makes the services behave like Compose's containers. Those that `renews` selects get new anonymous volumes.
pub(super) fn adapt_for_development(
    spec: &mut StackSpec,
    loaded: &Loaded,
    deployed: &Deployed,
    renews: impl Fn(&str) -> bool,
) {
    carry_over_kept_files(spec, deployed);
    for (name, service) in &mut spec.services {
        service
            .labels
            .insert(FOLDER_LABEL.to_owned(), loaded.project_dir.clone());
        add_host_name(service);
        if !loaded.with_restart.contains(name) && !service.mode.is_job() {
            service.task.restart.condition = RestartCondition::None;
        }
        if can_keep_files(service) {
            let old = service.task.container.lifecycle.kept_files.as_ref();
            let generation = old.and_then(|text| text.parse::<u64>().ok());
            let generation = generation.map_or(1, |number| number.saturating_add(renews(name).into()));
            service.task.container.lifecycle.kept_files = Some(generation.to_string());
        }
    }
}

/// Makes an update replace all replicas at once, and neither watch them nor roll them back.
pub(super) fn update_at_once(spec: &mut StackSpec, loaded: &mut Loaded) {
    for (name, service) in spec
        .services
        .iter_mut()
        .filter(|(_, service)| !service.mode.is_job())
    {
        service.update = UpdateConfig {
            parallelism: 0,
            monitor: Duration::ZERO,
            failure_action: FailureAction::Continue,
            ..UpdateConfig::default()
        };
        service.routing.canary = None;
        loaded.with_update_config.insert(name.clone());
    }
}

fn add_host_name(service: &mut ServiceSpec) {
    let container = &mut service.task.container;
    if container.network == NetworkMode::Networks
        && container.extra_hosts.iter().all(|(name, _)| name != HOST_NAME)
    {
        container
            .extra_hosts
            .push((HOST_NAME.to_owned(), "host-gateway".to_owned()));
    }
}
