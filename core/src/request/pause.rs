//! Pauses and resumes rolling updates on request.
//!
//! A manual pause has the same effect as a pause after a failure: task replacements that are in progress
//! finish, and the updater starts no new ones.

use super::{
    Response, service,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{Service, UpdateState, UpdateStatus},
    request::rejection::{Rejection, RejectionCode},
    store::{StoreView, resolve},
};
use std::sync::Arc;

/// The service or stack whose updates to pause or resume, by name or id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpdateTarget {
    Service(String),
    Stack(String),
}

impl UpdateTarget {
    /// Returns the service, or all services of the stack.
    pub fn services<'a>(&self, view: &'a StoreView) -> Result<Vec<&'a Arc<Service>>, Rejection> {
        Ok(match self {
            Self::Service(reference) => vec![resolve::service(view, reference)?],
            Self::Stack(reference) => view
                .services_of_stack(&resolve::stack(view, reference)?.id)
                .collect(),
        })
    }
}

pub(super) fn set(tx: &mut Transaction<'_>, target: &UpdateTarget, resume: bool) -> PlanResult<Response> {
    for service in target.services(tx.base())? {
        let update = if resume {
            service::resumed_status(service, tx)
        } else {
            paused(service)
        };
        if update.is_some() {
            let mut next = Service {
                update,
                ..Service::clone(service)
            };
            super::automation::wake_for_canaries(&mut next, tx.wall);
            tx.put(next);
        }
    }
    if !tx.is_empty() {
        return Ok(Response::Done);
    }
    let (kind, name) = match target {
        UpdateTarget::Service(name) => ("service", name),
        UpdateTarget::Stack(name) => ("stack", name),
    };
    let expected = if resume { "paused" } else { "in progress" };
    let message = format!("{kind} {name:?} has no update that is {expected}");
    Err(Rejection::new(RejectionCode::Invalid, message)
        .with_hint("`shoal service why` shows the state of a service's update"))
}

fn paused(service: &Service) -> Option<UpdateStatus> {
    let update = service.update.as_ref()?;
    let state = match update.state {
        UpdateState::Updating => UpdateState::Paused,
        UpdateState::RollingBack => UpdateState::RollbackPaused,
        UpdateState::Paused
        | UpdateState::RollbackPaused
        | UpdateState::Completed
        | UpdateState::RolledBack => return None,
    };
    Some(UpdateStatus {
        state,
        message: "paused by a user".to_owned(),
        blocked: None,
        monitor_until: None,
        ..update.clone()
    })
}
