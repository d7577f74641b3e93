//! Hides the details of nodes from viewers and operators, and environment values and password hashes from viewers.

use crate::{
    model::{
        ContainerSpec, HttpRoute, Labels, MountSource, NodeDescription, Service, ServiceSpec, StackSpec,
        UserRights, UserRole,
    },
    store::Object,
};
use std::sync::Arc;

const HIDDEN: &str = "(hidden)";

/// Returns an object without the fields that the user may not read.
pub fn redact(rights: &UserRights, mut object: Object) -> Object {
    match &mut object {
        Object::Node(node) => Arc::make_mut(node).description.iter_mut().for_each(reduce_node),
        _ if rights.role != UserRole::Viewer => {}
        Object::Service(it) => redact_service(Arc::make_mut(it)),
        Object::Revision(revision) => {
            let revision = Arc::make_mut(revision);
            revision.docker_spec.clear();
            redact_container(&mut revision.task.container);
        }
        Object::Stack(stack) => {
            let stack = Arc::make_mut(stack);
            stack
                .history
                .iter_mut()
                .map(|old| &mut old.spec)
                .chain([&mut stack.spec])
                .for_each(redact_stack);
        }
        _ => {}
    }
    object
}

fn reduce_node(node: &mut NodeDescription) {
    node.volumes.clear();
    node.host_paths.clear();
    node.data.clear();
    node.routes.clear();
    node.problems.clear();
    node.paths.clear();
    node.filling_service = None;
}

fn redact_stack(spec: &mut StackSpec) {
    spec.services.values_mut().for_each(redact_spec);
    let hooks = spec
        .backups
        .hooks
        .values_mut()
        .flat_map(|hooks| hooks.pre.iter_mut().chain(&mut hooks.post));
    hide(hooks.flat_map(|hook| hook.env.values_mut()));
}

fn redact_service(service: &mut Service) {
    redact_spec(&mut service.spec);
    if let Some(previous) = &mut service.previous_spec {
        previous.docker_spec.clear();
        redact_labels(&mut previous.labels);
    }
    if let Some(update) = &mut service.update {
        redact_routes(&mut update.moved_routes);
    }
    if let Some(previous) = &mut service.release.previous {
        redact_routes(&mut previous.moved_routes);
    }
}

fn redact_spec(spec: &mut ServiceSpec) {
    spec.docker_spec.clear();
    spec.own.iter_mut().for_each(|own| own.created_with.clear());
    redact_labels(&mut spec.labels);
    redact_routes(&mut spec.routing.routes);
    redact_container(&mut spec.task.container);
}

fn redact_container(container: &mut ContainerSpec) {
    let hooks = container.post_start.iter_mut().chain(&mut container.pre_stop);
    hide(
        hooks
            .flat_map(|hook| hook.env.values_mut())
            .chain(container.env.values_mut()),
    );
    redact_labels(&mut container.labels);
    for mount in &mut container.mounts {
        // The options of a CIFS share include its password.
        if let MountSource::Volume { driver, .. } = &mut mount.source {
            hide(driver.options.values_mut());
        }
    }
}

fn redact_routes(routes: &mut [HttpRoute]) {
    hide(routes.iter_mut().flat_map(|route| &mut route.basic_auth_users));
    hide(
        routes
            .iter_mut()
            .flat_map(|route| route.options.request_headers.values_mut()),
    );
}

/// Hides Traefik's lists of users, and the settings of a volume plugin.
fn redact_labels(labels: &mut Labels) {
    let is_secret = |key: &str| {
        key.to_ascii_lowercase().ends_with("auth.users")
            || key.to_ascii_lowercase().contains(".customrequestheaders.")
            || key == "shoal.plugin.settings"
    };
    hide(
        labels
            .iter_mut()
            .filter(|(key, _)| is_secret(key))
            .map(|(_, value)| value),
    );
}

fn hide<'a>(values: impl Iterator<Item = &'a mut String>) {
    values.for_each(|value| HIDDEN.clone_into(value));
}
