//! The update settings of a service that has none of its own.
//!
//! Swarm's defaults stop the working task first and pause on a failure, which leaves a site down. A service with routes
//! therefore rolls back, and starts its new task first unless two tasks cannot safely run side by side.

use shoal_core::model::{
    Addresses, FailureAction, MountSource, NetworkMode, PortMode, ServiceSpec, UpdateConfig, UpdateOrder,
};

/// Returns the update settings that the service gets if its user chooses none.
pub(crate) fn default_update(spec: &ServiceSpec) -> UpdateConfig {
    if spec.routing.routes.is_empty() || spec.mode.is_job() {
        return UpdateConfig::default();
    }
    UpdateConfig {
        failure_action: FailureAction::Rollback,
        order: if can_overlap(spec) {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
        ..UpdateConfig::default()
    }
}

/// Sets the default update settings. A rollback without settings of its own uses the same order.
pub(crate) fn set_default_update(spec: &mut ServiceSpec) {
    let rollback = |update: UpdateConfig| UpdateConfig {
        order: update.order,
        ..UpdateConfig::default()
    };
    let update = default_update(spec);
    if spec.rollback == rollback(spec.update) {
        spec.rollback = rollback(update);
    }
    spec.update = update;
}

fn has_writable_data(spec: &ServiceSpec) -> bool {
    spec.task
        .container
        .mounts
        .iter()
        .any(|mount| match &mount.source {
            MountSource::Bind { .. } | MountSource::Volume { name: Some(_), .. } => !mount.read_only,
            MountSource::Volume { name: None, .. }
            | MountSource::Tmpfs { .. }
            | MountSource::Image { .. } => false,
        })
}

/// Returns whether an old and a new task of a slot can run together: they share no writable data, and need nothing of which a
/// node may have too little.
fn can_overlap(spec: &ServiceSpec) -> bool {
    let task = &spec.task;
    let container = &spec.task.container;
    let holds_ports = container.network == NetworkMode::Host
        || container.network_service.is_some()
        || spec.ports.iter().any(|port| port.mode == PortMode::Host)
        || task
            .networks
            .iter()
            .any(|used| used.addresses != Addresses::default());
    let holds_devices =
        !container.devices.is_empty() || !container.cdi.is_empty() || !task.generic_reservations.is_empty();
    !has_writable_data(spec) && !holds_ports && !holds_devices && task.placement.max_replicas_per_node == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::service::create::tests::parse_spec;

    #[test]
    fn routed_service_rolls_back_and_starts_first_unless_tasks_conflict() {
        use {FailureAction::*, UpdateOrder::*};
        let route = "--route host=a.test,port=80";
        for (flags, expected) in [
            ("--name plain".to_owned(), (Pause, StopFirst)),
            (route.to_owned(), (Rollback, StartFirst)),
            (format!("{route} --mount src=v,dst=/v,ro"), (Rollback, StartFirst)),
            (format!("{route} --mount src=v,dst=/v"), (Rollback, StopFirst)),
            (
                format!("{route} -p published=81,target=80,mode=host"),
                (Rollback, StopFirst),
            ),
            (
                format!("{route} --replicas-max-per-node 1"),
                (Rollback, StopFirst),
            ),
            (format!("{route} --update-order stop-first"), (Pause, StopFirst)),
        ] {
            let spec = parse_spec(&format!("{flags} img")).unwrap();
            assert_eq!(
                (spec.update.failure_action, spec.update.order),
                expected,
                "{flags}"
            );
            assert_eq!(
                (spec.rollback.failure_action, spec.rollback.order),
                (Pause, expected.1),
                "{flags}"
            );
        }
    }
}
