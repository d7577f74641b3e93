//! Keeps the stored fields that a client does not know when it sends a spec back.
//!
//! A client states the newest entry format whose fields it knows. Each field of a later format that the request leaves unset
//! keeps its stored value. A test of `shoal-api` fails until a field that is added to a spec is listed here.

use super::{ISOLATION, ON_CALL};
use crate::model::{ClusterSpec, ContainerSpec, ServiceSpec, StackSpec};
use crate::store::StoreView;

/// Completes a service's spec from a client that knows the format `known`.
pub fn complete_service(spec: &mut ServiceSpec, stored: &ServiceSpec, known: u32) {
    complete_container(&mut spec.task.container, &stored.task.container, known);
    for route in &mut spec.routing.routes {
        if let Some(old) = stored.routing.routes.iter().find(|old| old.key() == route.key()) {
            keep(
                known < ON_CALL,
                &mut route.options.error_page,
                &old.options.error_page,
            );
        }
    }
}

/// Completes the containers of a deploy. An older client accepts `userns_mode` and drops it, whereas it rejects a file with
/// an error page.
pub fn complete_stack(spec: &mut StackSpec, view: &StoreView, known: u32) {
    let Some(stack) = view.stack_by_name(&spec.name) else {
        return;
    };
    for (name, service) in &mut spec.services {
        if let Some(stored) = stack.spec.services.get(name) {
            complete_container(&mut service.task.container, &stored.task.container, known);
        }
    }
}

/// Completes the cluster's settings from a client that knows the format `known`.
pub fn complete_cluster(spec: &mut ClusterSpec, stored: &ClusterSpec, known: u32) {
    keep(
        known < ISOLATION,
        &mut spec.default_pids_limit,
        &stored.default_pids_limit,
    );
    keep(
        known < ISOLATION,
        &mut spec.operator_userns,
        &stored.operator_userns,
    );
}

fn complete_container(spec: &mut ContainerSpec, stored: &ContainerSpec, known: u32) {
    keep(
        known < ISOLATION,
        &mut spec.user_namespace,
        &stored.user_namespace,
    );
}

fn keep<T: Clone + Default + PartialEq>(is_unknown: bool, field: &mut T, stored: &T) {
    if is_unknown && *field == T::default() {
        field.clone_from(stored);
    }
}
