//! Decides the user namespace of a spec before it is stored, and checks that containers which share namespaces agree about it.
//!
//! The default depends on the stack and not on the caller, so an administrator and an operator get the same spec from the
//! same file.

use crate::{
    model::{ContainerSpec, Service, ServiceSpec, UserNamespace, UserRole},
    plan::orchestrator::sharing,
    request::rejection::{Rejection, RejectionCode},
    store::{Change, Object, StoreView},
};
use std::collections::BTreeSet;

/// The option that operators are denied while [`is_required`] holds.
pub(super) const HOST_USERS: &str =
    "the host's user namespace while the cluster's setting operator-userns is on";

/// Returns whether operators' stacks get private user namespaces.
pub(super) fn is_required(view: &StoreView) -> bool {
    view.cluster().is_some_and(|cluster| cluster.spec.operator_userns)
}

/// Applies the cluster's default to a container of this stack.
///
/// Where there is no default, `host` is the same as no value. It is then dropped, so that it replaces no task.
pub(super) fn decide(view: &StoreView, stack: Option<&str>, container: &mut ContainerSpec) {
    let has_operator = |stack: &str| {
        view.users()
            .any(|user| user.rights.role == UserRole::Operator && user.rights.has_stack(stack))
    };
    if !is_required(view) || !stack.is_some_and(has_operator) {
        container
            .user_namespace
            .take_if(|mode| *mode == UserNamespace::Host);
    } else if container.user_namespace.is_none() {
        // Only administrators may use these options.
        container.user_namespace = Some(match container.option_with_host_users() {
            Some(_) => UserNamespace::Host,
            None => UserNamespace::Private,
        });
    }
}

/// Returns the spec with the decision of [`decide`].
pub(super) fn decided(view: &StoreView, stack: Option<&str>, spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    decide(view, stack, &mut spec.task.container);
    spec
}

/// Returns a warning that names the services to which the cluster's default has not been applied yet.
pub fn pending_user_namespaces(view: &StoreView) -> Option<String> {
    const MAX_NAMES: usize = 10;
    let is_pending = |service: &Service| {
        let stack = service.stack.as_ref().and_then(|id| view.stack(id));
        let spec = decided(view, stack.map(|it| it.spec.name.as_str()), &service.spec);
        spec.task.container.has_private_users() && !service.spec.task.container.has_private_users()
    };
    let services = view.services().take_while(|_| is_required(view));
    let mut names = Vec::from_iter(
        services
            .filter(|it| is_pending(it))
            .map(|it| it.spec.name.as_str()),
    );
    names.sort_unstable();
    let more = names.len().saturating_sub(MAX_NAMES);
    names.truncate(MAX_NAMES);
    let more = if more > 0 {
        format!(" and {more} more")
    } else {
        String::new()
    };
    (!names.is_empty()).then(|| {
        format!(
            "these services keep the host's user namespace, also when they are scaled, until their next deploy or `shoal service update`: {}{more}",
            names.join(", ")
        )
    })
}

/// Rejects changes after which a container and the owner of its namespaces have different kinds of user namespace.
pub(super) fn check_sharing(
    before: &StoreView,
    after: &StoreView,
    changes: &[Change],
) -> Result<(), Rejection> {
    let mut changed = BTreeSet::new();
    for change in changes {
        if let Change::Put(Object::Service(new)) = change
            && before
                .service(&new.id)
                .is_none_or(|old| namespaces(old) != namespaces(new))
        {
            changed.insert(&new.id);
        }
    }
    for sharer in after.services().take_while(|_| !changed.is_empty()) {
        let (name, is_private) = namespaces(sharer);
        if let Some((owner, _)) = name.and_then(|name| sharing::target(after, sharer.spec.own.as_ref(), name))
            && owner.spec.task.container.has_private_users() != is_private
            && (changed.contains(&sharer.id) || changed.contains(&owner.id))
            && sharer.removal.is_none()
            && owner.removal.is_none()
        {
            return Err(disagreement(&sharer.spec, &owner.spec));
        }
    }
    Ok(())
}

fn namespaces(service: &Service) -> (Option<&str>, bool) {
    let container = &service.spec.task.container;
    (container.shares_with(), container.has_private_users())
}

fn disagreement(sharer: &ServiceSpec, owner: &ServiceSpec) -> Rejection {
    let private = if sharer.task.container.has_private_users() {
        sharer
    } else {
        owner
    };
    let message = format!(
        "{} shares the namespaces of {}, so both need the same `userns_mode`, but only {} has a private user namespace",
        sharer.name, owner.name, private.name
    );
    Rejection::new(RejectionCode::Invalid, message)
        .with_hint("give both the same value; a deploy of their stack changes them together")
}
