//! Compares the store before and after a request, and returns what its user should know.
//!
//! `request::plan` runs the review before anything is committed, so a dry run has the same findings. Those that need
//! facts from the nodes are in [`data`]; the leader adds them before it proposes a deploy. A [`Gate`] states which
//! findings refuse the request.

mod automation;
mod backups;
pub mod data;
mod finding;
mod limits;
mod mounts;
pub mod proxies;
pub(crate) mod quotas;
mod renames;
mod routes;
pub mod secrets;
pub(crate) mod specs;
mod writers;

pub use finding::{Finding, FindingCode, Gate, Level};

use crate::{
    model::{Service, Stack},
    store::{Change, Object, ObjectKey, StoreView},
};
use std::sync::Arc;

/// The effect of a request.
#[derive(Debug)]
pub(crate) struct Transition<'a> {
    pub(crate) before: &'a StoreView,
    pub(crate) after: &'a StoreView,
    pub(crate) changes: &'a [Change],
    /// The stack that the request deploys or rolls back.
    pub(crate) stack: Option<&'a Stack>,
    pub(crate) is_rollback: bool,
}

impl<'a> Transition<'a> {
    /// Returns the findings that follow from the store alone.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let checks = [
            mounts::findings,
            backups::findings,
            routes::findings,
            writers::findings,
            secrets::findings,
            automation::findings,
            proxies::findings,
            limits::findings,
        ];
        checks.into_iter().flat_map(|check| check(self)).collect()
    }

    /// Returns the findings of a request that changes only the numbers of replicas.
    pub(crate) fn findings_of_scaling(&self) -> Vec<Finding> {
        writers::findings(self)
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
