//! Refuses a change that makes two services of a stack write to the same data, although no file of the stack says so.
//!
//! A rename without `--prune` is the usual cause. Both services would stay deployed, so their node would admit both.

use super::{Request, transaction::PlanResult};
use crate::{
    data::{
        host_paths,
        volumes::{self, writers},
    },
    model::{DesiredState, MountSource, RestartCondition, Service, ServiceSpec, Stack, StackId, StackSpec},
    request::rejection::{Rejection, RejectionCode},
    review::data::is_system,
    store::{Change, Object, StoreView},
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// Template fields that give each service data of its own.
const PRIVATE_FIELDS: [&str; 3] = [".Service.", ".Task.ID", ".Task.Name"];

/// A service's writable mount.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DataUse<'a> {
    service: &'a str,
    /// The path on the node, or the volume's name followed by its subpath.
    path: PathBuf,
    is_volume: bool,
}

impl DataUse<'_> {
    /// Returns whether this mount holds data, unlike a socket or a file of settings, and the other one is within it.
    fn contains(&self, other: &Self, view: &StoreView) -> bool {
        let path = self.path.to_string_lossy();
        other.path.starts_with(&self.path)
            && (self.is_volume || (!is_system(&path) && host_paths::is_data(view, &path)))
    }

    /// Returns whether this mount may yet turn out to hold data. Its node knows that only once the service has run.
    fn is_undecided(&self, view: &StoreView) -> bool {
        let path = self.path.to_string_lossy();
        let has_run = view.service_by_name(self.service).is_some_and(|service| {
            view.tasks_of_service(&service.id)
                .any(|task| task.status.has_run())
        });
        let is_reported = view.nodes().any(|node| host_paths::state(node, &path).is_some());
        !(is_system(&path) || (has_run && is_reported))
    }

    /// Returns whether the two mounts have data in common, or may have.
    fn shares_data_with(&self, other: &Self, view: &StoreView) -> bool {
        self.contains(other, view)
            || other.contains(self, view)
            || (self.path == other.path && self.is_undecided(view))
    }
}

pub(super) fn check(
    before: &StoreView,
    after: &StoreView,
    request: &Request,
    changes: &[Change],
) -> PlanResult<()> {
    let stacks = changes.iter().filter_map(|change| match change {
        Change::Put(Object::Service(service)) if !adds_data_by_hand(before, request, service) => {
            service.stack.as_ref()
        }
        Change::Put(Object::Stack(stack)) => Some(&stack.id),
        Change::Put(_) | Change::Delete(_) => None,
    });
    BTreeSet::from_iter(stacks)
        .into_iter()
        .try_for_each(|stack| check_stack(before, after, stack))
}

/// Checks a rollback of the service to its previous revision.
pub(crate) fn check_rollback(before: &StoreView, service: &Service) -> PlanResult<()> {
    let mut restored = Service {
        revision: service.previous_revision.unwrap_or(service.revision),
        ..service.clone()
    };
    let Some((stack, revision)) = service
        .stack
        .as_ref()
        .zip(before.revision(&restored.revision_key()))
    else {
        return Ok(());
    };
    restored.spec.task.clone_from(&revision.task);
    let mut after = before.clone();
    after.put(restored.into());
    check_stack(before, &after, stack)
}

/// Returns whether the request itself names new data for the service, which declares it as a sharer.
fn adds_data_by_hand(before: &StoreView, request: &Request, service: &Service) -> bool {
    match request {
        Request::AsUser { request, .. } | Request::WithMirrors { request, .. } => {
            adds_data_by_hand(before, request, service)
        }
        Request::CreateService { .. } | Request::UpdateService { .. } => {
            let old = before.service(&service.id);
            old.is_none_or(|old| !uses(&service.spec).is_subset(&uses(&old.spec)))
        }
        _ => false,
    }
}

fn check_stack(before: &StoreView, after: &StoreView, id: &StackId) -> PlanResult<()> {
    // Docker's client deploys services one by one, so its stacks have no file.
    let stacks = before
        .stack(id)
        .zip(after.stack(id).filter(|stack| !stack.spec.services.is_empty()));
    let Some((old, stack)) = stacks else {
        return Ok(());
    };
    let earlier = writing(before, old);
    let is_new =
        |extra: &DataUse<'_>, rival: &DataUse<'_>| !(earlier.contains(extra) && earlier.contains(rival));
    find_pair(after, stack, is_new).map_or(Ok(()), |(_, rejection)| Err(rejection))
}

/// Returns a service that an earlier release has left beside its successor, and the explanation.
pub(crate) fn leftover<'a>(view: &'a StoreView, stack: &'a Stack) -> Option<(&'a str, Rejection)> {
    find_pair(view, stack, |extra, rival| {
        declared_uses(&stack.spec).contains(rival)
            && stack
                .history
                .iter()
                .any(|revision| declared_uses(&revision.spec).contains(extra))
    })
}

/// Finds a use that is not in the stack's file, and a rival that no stored file lists together with it.
fn find_pair<'a>(
    view: &'a StoreView,
    stack: &'a Stack,
    counts: impl Fn(&DataUse<'a>, &DataUse<'a>) -> bool,
) -> Option<(&'a str, Rejection)> {
    let current = writing(view, stack);
    let declared = declared_uses(&stack.spec);
    let files: Vec<_> = stack
        .history
        .iter()
        .map(|revision| declared_uses(&revision.spec))
        .collect();
    current.difference(&declared).find_map(|extra| {
        let rival = current.iter().find(|other| {
            other.service != extra.service
                && extra.shares_data_with(other, view)
                && !files
                    .iter()
                    .any(|file| file.contains(extra) && file.contains(*other))
                && counts(extra, other)
        })?;
        Some((
            extra.service,
            rejection(stack, extra.service, rival.service, &extra.path),
        ))
    })
}

fn rejection(stack: &Stack, extra: &str, rival: &str, data: &Path) -> Rejection {
    let data = data.to_string_lossy();
    let noun = volumes::noun(&data);
    let (cause, remedy) = if stack.spec.services.values().any(|spec| spec.name == extra) {
        (
            format!("the stack no longer gives it to {extra}"),
            format!(
                "roll back the whole stack with `shoal stack rollback --prune {}`",
                stack.spec.name
            ),
        )
    } else {
        (
            format!("the stack no longer includes {extra}"),
            format!(
                "deploy or roll back with --prune, or run `shoal service rm {extra}`; both keep the {noun}"
            ),
        )
    };
    let message = format!("{rival} and {extra} must not both write to {noun} {data}, because {cause}");
    Rejection::new(RejectionCode::InUse, message).with_hint(format!(
        "{remedy}. To share the {noun}, mount it in both services in one file"
    ))
}

/// Returns the uses of the stack's services that are in its file, or that run or will run without it.
fn writing<'a>(view: &'a StoreView, stack: &Stack) -> BTreeSet<DataUse<'a>> {
    let listed: BTreeSet<_> = stack.spec.services.values().map(|spec| &spec.name).collect();
    view.services_of_stack(&stack.id)
        .filter(|service| service.spec.lifecycle.run_of.is_none())
        .filter(|service| listed.contains(&service.spec.name) || is_active(view, service))
        .flat_map(|service| uses(&service.spec))
        .collect()
}

/// Returns whether the service has tasks that run, or will get some without a request.
pub(crate) fn is_active(view: &StoreView, service: &Service) -> bool {
    if service.is_scheduled() || service.spec.automation.autoscale.is_some() {
        return true;
    }
    let may_end = service.spec.mode.is_job() || service.spec.task.restart.condition != RestartCondition::Any;
    let tasks = || view.tasks_of_service(&service.id);
    let has_ended = may_end
        && tasks().any(|task| task.revision == service.revision)
        && tasks().all(|task| task.status.state.is_terminal() && task.desired == DesiredState::Shutdown);
    !writers::is_scaled_to_zero(service) && !has_ended
}

fn declared_uses(file: &StackSpec) -> BTreeSet<DataUse<'_>> {
    file.services.values().flat_map(uses).collect()
}

fn uses(spec: &ServiceSpec) -> BTreeSet<DataUse<'_>> {
    let mounts = writers::writable_mounts(&spec.task.container);
    let shared = mounts.filter(|(data, _)| !PRIVATE_FIELDS.iter().any(|field| data.contains(field)));
    let uses = shared.map(|(data, mount)| {
        let path = match &mount.source {
            MountSource::Volume {
                subpath: Some(subpath),
                ..
            } => Path::new(data).join(subpath),
            MountSource::Volume { .. }
            | MountSource::Bind { .. }
            | MountSource::Tmpfs { .. }
            | MountSource::Image { .. } => data.into(),
        };
        DataUse {
            service: &spec.name,
            path,
            is_volume: matches!(mount.source, MountSource::Volume { .. }),
        }
    });
    uses.collect()
}
