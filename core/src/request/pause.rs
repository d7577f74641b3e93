//! Pausing and resuming rolling updates at a user's request.
//!
//! A paused update is in the same state as one that a failure paused: slots that are being replaced finish, and the updater
//! begins no further one.

use super::{
    Response, service,
    transaction::{Planned, Transaction},
};
use crate::{
    model::{Service, UpdateState, UpdateStatus},
    refusal::{Refusal, RefusalCode},
    resolve,
    store::StoreView,
};
use std::sync::Arc;

/// Whose updates are meant, by name or id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpdateTarget {
    Service(String),
    Stack(String),
}

impl UpdateTarget {
    /// The service, or all services of the stack.
    pub fn services<'a>(&self, view: &'a StoreView) -> Result<Vec<&'a Arc<Service>>, Refusal> {
        Ok(match self {
            Self::Service(reference) => vec![resolve::service(view, reference)?],
            Self::Stack(reference) => view
                .services_of_stack(&resolve::stack(view, reference)?.id)
                .collect(),
        })
    }
}

pub(super) fn set(tx: &mut Transaction<'_>, target: &UpdateTarget, resume: bool) -> Planned<Response> {
    for service in target.services(tx.base())? {
        let update = if resume {
            service::resumed(service, tx)
        } else {
            paused(service)
        };
        if update.is_some() {
            tx.put(Service {
                update,
                ..Service::clone(service)
            });
        }
    }
    if !tx.is_empty() {
        return Ok(Response::Done);
    }
    let (noun, name) = match target {
        UpdateTarget::Service(name) => ("service", name),
        UpdateTarget::Stack(name) => ("stack", name),
    };
    let expected = if resume { "paused" } else { "in progress" };
    let message = format!("{noun} {name:?} has no update that is {expected}");
    Err(Refusal::new(RefusalCode::Invalid, message)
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
        monitor_until: None,
        ..update.clone()
    })
}
