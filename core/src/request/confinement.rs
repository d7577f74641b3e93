//! Keeps an operator away from other stacks and from the hosts.
//!
//! The checks apply to the objects that a request has planned, so they cover a deploy, an update and a rollback alike.
//! `options` classifies every field of the specs, and `references` checks the objects that a service uses.

mod options;
mod references;
mod retention;

pub(crate) use retention::check_retention;

use crate::{
    data::volumes::owners::has_prefix,
    model::{
        BackupHooks, Network, Protocol, STACK_LABEL, Service, ServiceId, ServiceSpec, Stack, StackBackups,
        StackId, Task, UserRights, host_of, is_project_image, project_stack,
    },
    request::{
        rejection::{Rejection, RejectionCode},
        user_namespaces,
    },
    store::{
        Change, Object, StoreView,
        registry::{image_registry, login_registry},
        user_scope::{payload_stack, stack_name},
    },
};
use references::ExistingUses;
use std::{cell::OnceCell, collections::BTreeSet, net::IpAddr};

type Verdict = Result<(), Rejection>;

/// Checks that an operator may run commands in a task or connect to its ports.
pub fn check_task_access(view: &StoreView, rights: &UserRights, task: &Task) -> Verdict {
    let (Some(service), Some(revision)) = (view.service(&task.service), view.revision(&task.revision_key()))
    else {
        return Err(forbidden("the task's service was removed"));
    };
    let confinement = Confinement::new(rights, view, view);
    confinement.check_group(view, service).map_err(reserved)?;
    confinement
        .check_revision(view, service, revision)
        .map_err(reserved)
}

/// Checks the name of an image before it is resolved. Project files stay on the nodes after their stack is removed.
pub fn check_image(view: &StoreView, rights: &UserRights, image: &str) -> Verdict {
    if let Some(stack) = crate::model::built_stack(image) {
        return options::reject_any([(
            !rights.has_stack(stack),
            "the images that another stack's operator has built",
        )]);
    }
    if !is_project_image(image) {
        return check_registry(view, image);
    }
    let own = view
        .services()
        .filter(|service| rights.has_stack(stack_name(view, service.stack.as_ref())));
    let is_own = image
        .split('@')
        .next()
        .and_then(project_stack)
        .is_some_and(|stack| rights.has_stack(stack))
        || own
            .flat_map(|service| service.spec.task.container.images())
            .any(|(other, _)| other == image);
    options::reject_any([(!is_own, "the project files of another stack")])
}

/// Checks that an operator may have the nodes contact an image's registry. They reach one on loopback over plain HTTP, so
/// it must be a published port or a registry that a service already uses.
fn check_registry(view: &StoreView, image: &str) -> Verdict {
    let registry = image_registry(image);
    let host = registry
        .strip_prefix('[')
        .and_then(|it| it.strip_suffix(']'))
        .unwrap_or_else(|| host_of(registry));
    if !host.eq_ignore_ascii_case("localhost")
        && !host
            .parse()
            .is_ok_and(|it: IpAddr| it.to_canonical().is_loopback())
    {
        return Ok(());
    }
    let port = registry.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let mut publishers = port
        .into_iter()
        .flat_map(|port| view.services_on_port(Protocol::Tcp, port));
    let mut images = view
        .services()
        .flat_map(|service| service.spec.task.container.images());
    let is_known = publishers.next().is_some() || images.any(|(other, _)| image_registry(other) == registry);
    options::reject_any([(
        !is_known,
        "a registry on loopback that no service publishes or uses",
    )])
}

pub(crate) fn forbidden(message: impl Into<String>) -> Rejection {
    Rejection::new(RejectionCode::Forbidden, message)
}

/// Checks the name of an object's stack, which is empty if it has none.
pub(crate) fn check_stack(rights: &UserRights, name: &str) -> Verdict {
    if rights.has_stack(name) {
        return Ok(());
    }
    let message = format!(
        "this request reaches outside your stacks ({})",
        rights.stacks.join(", ")
    );
    Err(forbidden(message).with_hint(match name {
        "" => {
            format!("to create an object in a stack, name it STACK_NAME and add --label {STACK_LABEL}=STACK")
        }
        _ => "an administrator can add a stack with `shoal user update --stack-add`".to_owned(),
    }))
}

/// An operator's rights, with the store before and after a request.
pub(crate) struct Confinement<'a> {
    rights: &'a UserRights,
    before: &'a StoreView,
    after: &'a StoreView,
    existing: OnceCell<ExistingUses<'a>>,
}

impl<'a> Confinement<'a> {
    pub(crate) fn new(rights: &'a UserRights, before: &'a StoreView, after: &'a StoreView) -> Self {
        Self {
            rights,
            before,
            after,
            existing: OnceCell::new(),
        }
    }

    pub(crate) fn check_change(&self, change: &Change) -> Verdict {
        let old = self.before.get(&change.key());
        let Change::Put(new) = change else {
            return old.map_or(Ok(()), |old| self.check_owner(self.before, &old));
        };
        match (&old, new) {
            (Some(Object::Network(old)), Object::Network(new)) if is_allocation(old, new) => return Ok(()),
            (Some(old), _) => self.check_owner(self.before, old)?,
            (None, _) => self.check_owner(self.after, new)?,
        }
        match new {
            Object::Service(service) => self.check_service_change(service),
            Object::Stack(stack) => self.check_backups(stack),
            Object::Network(new)
                if self
                    .before
                    .network(&new.id)
                    .is_none_or(|old| old.spec != new.spec) =>
            {
                self.check_name("network", &new.spec.name, new.stack.as_ref())?;
                options::check_network(&new.spec, stack_name(self.after, new.stack.as_ref()))
            }
            Object::Payload(new) if old.is_none() => {
                self.check_name(new.spec.kind.name(), &new.spec.name, new.stack.as_ref())
            }
            Object::Payload(it)
                if it.stack.is_none()
                    && self.before.payload(&it.id).is_some_and(|old| old.spec != it.spec) =>
            {
                self.check_owner(self.after, new)
            }
            _ => Ok(()),
        }
    }

    fn check_owner(&self, view: &StoreView, object: &Object) -> Verdict {
        let of_stack = |id: Option<&StackId>| check_stack(self.rights, stack_name(view, id));
        let of_service = |id: &ServiceId| match view.service(id) {
            // A deploy completes the removal of its stack's predecessor, whose name is no longer stored.
            Some(service) if service.removal.is_some() && self.after.service(id).is_none() => Ok(()),
            service => of_stack(service.and_then(|service| service.stack.as_ref())),
        };
        match object {
            Object::Stack(stack) => check_stack(self.rights, &stack.spec.name),
            Object::Service(service) => of_service(&service.id),
            Object::Revision(revision) => of_service(&revision.key.service),
            Object::Task(task) => of_service(&task.service),
            Object::Network(network) => of_stack(network.stack.as_ref()),
            Object::Payload(payload) => check_stack(self.rights, payload_stack(view, payload)),
            Object::PayloadVersion(version) => {
                // A version that data depends on outlives its secret.
                let mut views = [view, self.before].into_iter();
                let of_payload =
                    views.find_map(|view| Some(payload_stack(view, view.payload(&version.key.payload)?)));
                check_stack(self.rights, of_payload.unwrap_or_default())
            }
            Object::Cluster(_)
            | Object::Node(_)
            | Object::User(_)
            | Object::BackupStore(_)
            | Object::ClusterVolume(_)
            | Object::VolumeOperation(_)
            | Object::HostCertificate(_) => of_stack(None),
        }
    }

    /// Keeps an operator from taking a name that another stack or the cluster refers to.
    fn check_name(&self, kind: &str, name: &str, stack: Option<&StackId>) -> Verdict {
        let stack = stack_name(self.after, stack);
        if has_prefix(name, stack) && login_registry(name).is_none() {
            return Ok(());
        }
        Err(forbidden(format!(
            "expected a {kind} name that starts with {stack}_, found {name:?}"
        ))
        .with_hint("remove its `name`"))
    }

    fn check_service_change(&self, new: &Service) -> Verdict {
        if let Some(old) = self.before.service(&new.id) {
            let scaled = ServiceSpec {
                mode: new.spec.mode,
                ..old.spec.clone()
            };
            if old.revision == new.revision && scaled == new.spec {
                return Ok(());
            }
            self.check_group(self.before, old).map_err(reserved)?;
            // A rollback can lead to a revision from before the cluster's setting.
            let [was, is] = [&**old, new].map(|service| service.spec.task.container.has_private_users());
            options::reject_any([(
                was && !is && user_namespaces::is_required(self.after),
                user_namespaces::HOST_USERS,
            )])?;
        }
        self.check_name("service", &new.spec.name, new.stack.as_ref())?;
        self.check_group(self.after, new)
    }

    /// Checks a service and all services with which it shares namespaces, since each can control the others.
    fn check_group(&self, view: &StoreView, first: &Service) -> Verdict {
        let mut pending = vec![first];
        let mut seen = BTreeSet::from([&first.id]);
        while let Some(service) = pending.pop() {
            check_stack(self.rights, stack_name(view, service.stack.as_ref()))?;
            self.check_service(view, service).map_err(|mut rejection| {
                rejection.message = format!("service {}: {}", service.spec.name, rejection.message);
                rejection
            })?;
            let target = service
                .spec
                .task
                .container
                .shares_with()
                .and_then(|name| view.service_by_name(name));
            let sharers = self
                .existing()
                .sharers
                .get(service.spec.name.as_str())
                .into_iter()
                .flatten();
            let others = sharers.filter_map(|id| view.service(id)).chain(target);
            pending.extend(
                others
                    .filter(|other| seen.insert(&other.id))
                    .map(|other| &**other),
            );
        }
        Ok(())
    }

    /// Checks changed backup settings. They run commands in the stack's containers and copy its volumes.
    fn check_backups(&self, stack: &Stack) -> Verdict {
        let old = self.before.stack(&stack.id).map(|old| old.spec.backups.clone());
        if old.unwrap_or_default() == stack.spec.backups {
            return Ok(());
        }
        let StackBackups {
            default: _,
            volumes: _,
            hooks,
        } = &stack.spec.backups;
        let is_privileged = hooks.values().any(BackupHooks::is_privileged);
        options::reject_any([(is_privileged, "privileged backup hooks")])?;
        let mut services = self.after.services_of_stack(&stack.id);
        services
            .try_for_each(|service| self.check_group(self.after, service))
            .map_err(reserved)
    }

    fn existing(&self) -> &ExistingUses<'a> {
        self.existing
            .get_or_init(|| ExistingUses::of(self.before, self.rights))
    }
}

/// Returns whether only the network's addresses have changed, as they do when any service joins or leaves it.
fn is_allocation(old: &Network, new: &Network) -> bool {
    old.spec == new.spec && old.stack == new.stack && old.status.removed == new.status.removed
}

/// Adapts a rejection that concerns a running service instead of the request.
fn reserved(mut rejection: Rejection) -> Rejection {
    rejection.message.push_str(
        "; the deployed service has this setting, so you can scale or remove it, but not change or enter it",
    );
    rejection
}
