//! Limits a node's call to that node's own objects, and a viewer's or operator's call to that user's stacks.
//!
//! Every handler of an RPC with `ACCESS_OWNER`, `ACCESS_VIEWER` or `ACCESS_OPERATOR` reads and writes through its
//! `CallScope`. The decisions are in `shoal_core`.

use super::{Caller, Peer, user_rights};
use shoal_api::{
    convert::{Details, refusal_details, status},
    identity::Principal,
};
use shoal_core::{
    model::{NodeId, Service, Task, UserRights, UserRole},
    request::{
        Request as Write, confinement,
        rejection::{Rejection, RejectionCode},
    },
    store::{Object, StoreView, node_scope, resolve, user_scope},
};
use std::sync::Arc;
use tonic::{Request, Status};

/// The objects that a call may read and write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallScope {
    All,
    Node(NodeId),
    User { name: String, rights: UserRights },
}

impl CallScope {
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        request
            .extensions()
            .get::<Caller>()
            .map_or(Self::All, |caller| caller.scope.clone())
    }

    pub(super) fn of_peer(view: &StoreView, peer: &Peer) -> Result<Self, Box<Details>> {
        let Peer::Certified { identity, .. } = peer else {
            return Ok(Self::All);
        };
        Ok(match &identity.party {
            Principal::Node { id, .. } => Self::Node(id.clone()),
            Principal::Admin { name, .. } => match user_rights(view, identity)? {
                rights if rights.role == UserRole::Admin => Self::All,
                rights => Self::User {
                    name: name.clone(),
                    rights,
                },
            },
        })
    }

    /// Returns the node that the call is limited to, if any.
    pub(crate) fn node(&self) -> Option<&NodeId> {
        match self {
            Self::Node(node) => Some(node),
            Self::All | Self::User { .. } => None,
        }
    }

    /// Returns the rights of a viewer or operator.
    pub(crate) fn rights(&self) -> Option<&UserRights> {
        match self {
            Self::User { rights, .. } => Some(rights),
            Self::All | Self::Node(_) => None,
        }
    }

    /// Returns the part of `full` that the caller may read.
    pub(crate) fn view(&self, full: StoreView) -> StoreView {
        match self {
            Self::All => full,
            Self::Node(node) => node_scope::view(&full, node),
            Self::User { rights, .. } => user_scope::view(&full, rights),
        }
    }

    pub(crate) fn contains(&self, full: &StoreView, object: &Object) -> bool {
        match self {
            Self::All => true,
            Self::Node(node) => node_scope::contains(full, node, object),
            Self::User { rights, .. } => user_scope::contains(full, rights, object),
        }
    }

    /// Resolves a service that the caller may read. The result is not redacted.
    pub(crate) fn service<'a>(
        &self,
        full: &'a StoreView,
        reference: &str,
    ) -> Result<&'a Arc<Service>, Rejection> {
        match resolve::service(full, reference) {
            Ok(service) if self.contains(full, &Object::Service(Arc::clone(service))) => Ok(service),
            Ok(_) | Err(_) => resolve::service(
                full,
                resolve::service(&self.view(full.clone()), reference)?.id.as_str(),
            ),
        }
    }

    /// Checks that an operator may run commands in a task.
    pub(crate) fn check_task_access(&self, full: &StoreView, task: &Task) -> Result<(), Status> {
        let verdict = self.rights().map_or(Ok(()), |rights| {
            confinement::check_task_access(full, rights, task)
        });
        verdict.map_err(|rejection| status(refusal_details(rejection)))
    }

    /// Checks an operator's images before they are resolved.
    pub(crate) fn check_images<'a>(
        &self,
        full: &StoreView,
        images: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<(), Status> {
        let Some(rights) = self.rights() else {
            return Ok(());
        };
        let verdict = images
            .into_iter()
            .try_for_each(|(image, _)| confinement::check_image(full, rights, image));
        verdict.map_err(|rejection| status(refusal_details(rejection)))
    }

    /// Returns the write with the caller's limits attached.
    pub(crate) fn write(&self, request: Write) -> Write {
        match self {
            Self::All => request,
            Self::Node(node) => Write::AsNode {
                node: node.clone(),
                request: Box::new(request),
            },
            Self::User { name, .. } => Write::AsUser {
                name: name.clone(),
                request: Box::new(request),
            },
        }
    }

    /// Converts the failed lookup of a service or task, which may exist outside the caller's scope.
    pub(crate) fn lookup_error(&self, rejection: Rejection) -> Status {
        let hint = "this node is a worker and sees only its own standalone containers: run the command on a \
             manager";
        let is_limited = self.node().is_some() && rejection.code == RejectionCode::NotFound;
        status(refusal_details(if is_limited {
            rejection.with_hint(hint)
        } else {
            rejection
        }))
    }
}
