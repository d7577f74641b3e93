//! Compares the store before and after a request, and returns what its user should know.
//!
//! `request::plan` runs the review before anything is committed, so a dry run has the same result. The findings that need
//! facts from the nodes are in [`data`]; the leader adds them before it proposes the request. A [`Gate`] states which
//! findings refuse it.

mod automation;
mod backups;
pub mod data;
mod drains;
mod effects;
mod finding;
mod jobs;
mod limits;
mod mounts;
mod ports;
pub mod proxies;
pub(crate) mod quotas;
mod renames;
mod routes;
pub(crate) mod secrets;
pub(crate) mod specs;
mod writers;

pub use effects::Effect;
pub use finding::{Finding, FindingCode, Gate, Level};

use crate::{
    model::{Service, Stack, StackSpec},
    store::{Change, Object, ObjectKey, StoreView, resolve},
};
use std::{collections::BTreeSet, sync::Arc};

/// What a request changes, and what follows from that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Review {
    pub effects: Vec<Effect>,
    pub findings: Vec<Finding>,
}

/// What a request is for. A user need not confirm the results that the request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent<'a> {
    /// Gives a stack the contents of a file.
    Deploy {
        stack: &'a str,
        /// The file's services that stay as they are, or are not deployed.
        left_out: Option<&'a BTreeSet<String>>,
        /// The file, which lacks the services of inactive profiles.
        file: &'a StackSpec,
    },
    /// Has a reference to the stack.
    RollBackStack(&'a str),
    /// Creates a service, or changes the settings that the user has named.
    Edit,
    RollBackService,
    /// Removes services. That includes their routes, their backup schedules and their anonymous volumes.
    Remove,
    /// Stops, starts, restarts, scales or runs the services that it names.
    Operate,
    /// Changes a node, secret or config, and thereby services that it does not name.
    Indirect,
    /// Changes only the objects that it names, or finds its own consequences.
    Literal,
}

/// The store before and after a request.
#[derive(Debug)]
pub struct Transition<'a> {
    pub(crate) before: &'a StoreView,
    pub(crate) after: &'a StoreView,
    pub(crate) changes: &'a [Change],
    pub(crate) intent: Intent<'a>,
    /// The stack that the request deploys or rolls back.
    pub(crate) stack: Option<&'a Stack>,
}

type Check = fn(&Transition<'_>) -> Vec<Finding>;

impl<'a> Transition<'a> {
    pub fn new(
        before: &'a StoreView,
        after: &'a StoreView,
        changes: &'a [Change],
        intent: Intent<'a>,
    ) -> Self {
        let stack = match intent {
            Intent::Deploy { stack, .. } => after.stack_by_name(stack),
            Intent::RollBackStack(reference) => resolve::stack(after, reference).ok(),
            _ => None,
        };
        Self {
            before,
            after,
            changes,
            intent,
            stack: stack.map(AsRef::as_ref),
        }
    }

    /// Returns the review as far as it follows from the store. `known` has the findings that planning has produced.
    pub(crate) fn review(&self, known: impl Iterator<Item = Finding>) -> Review {
        let checks: &[Check] = match self.intent {
            Intent::Deploy { .. } | Intent::RollBackStack(_) | Intent::Edit | Intent::RollBackService => &[
                mounts::findings,
                backups::findings,
                routes::findings,
                ports::findings,
                writers::findings,
                secrets::findings,
                jobs::findings,
                automation::findings,
                proxies::findings,
                limits::findings,
            ],
            Intent::Remove => &[backups::findings, routes::findings],
            Intent::Operate => &[writers::findings],
            Intent::Indirect => &[writers::findings, drains::findings],
            Intent::Literal => &[],
        };
        let found = known.chain(checks.iter().flat_map(|check| check(self)));
        Review {
            effects: effects::of(self),
            findings: found.map(|finding| self.weigh(finding)).collect(),
        }
    }

    /// Lowers the level of a loss that the request names.
    fn weigh(&self, finding: Finding) -> Finding {
        let level = match (self.intent, finding.code) {
            (Intent::Remove, FindingCode::BackupsEnded) => Level::Note,
            (Intent::Edit, FindingCode::DataUnmounted | FindingCode::BackupsEnded) => Level::Warning,
            _ => finding.level,
        };
        Finding { level, ..finding }
    }

    pub(crate) fn is_rollback(&self) -> bool {
        matches!(self.intent, Intent::RollBackStack(_) | Intent::RollBackService)
    }

    /// Returns whether the deploy's file has a service of this full name, which the user has left out.
    fn leaves_out(&self, service: &str) -> bool {
        let Intent::Deploy {
            stack,
            left_out: Some(left_out),
            ..
        } = self.intent
        else {
            return false;
        };
        let key = service
            .strip_prefix(stack)
            .and_then(|rest| rest.strip_prefix('_'));
        key.is_some_and(|key| left_out.contains(key))
    }

    /// Returns the new state of the services that the request creates or changes.
    fn written(&self) -> impl Iterator<Item = &'a Service> {
        by_name(self.changes.iter().filter_map(|change| match change {
            Change::Put(Object::Service(service)) if service.removal.is_none() => Some(service),
            Change::Put(_) | Change::Delete(_) => None,
        }))
    }

    /// Returns the old state of the services that the request changes or removes.
    fn replaced(&self) -> impl Iterator<Item = &'a Service> {
        self.changes.iter().filter_map(|change| {
            let ObjectKey::Service(id) = change.key() else {
                return None;
            };
            let service = self.before.service(&id)?;
            service.removal.is_none().then_some(&**service)
        })
    }
}

/// Sorts services by name. A new service has another id in a dry run than in the deploy, so no finding may depend on the
/// order of ids.
fn by_name<'a>(services: impl Iterator<Item = &'a Arc<Service>>) -> std::vec::IntoIter<&'a Service> {
    let mut services = Vec::from_iter(services.map(AsRef::as_ref));
    services.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    services.into_iter()
}
