//! Limits a call that is made with a node certificate to that node's own objects.
//!
//! Every handler of an RPC with `ACCESS_OWNER` reads and writes through its `CallScope`. The decisions are in
//! `shoal_core::node_scope` and `Request::AsNode`.

use super::caller_node;
use shoal_api::convert::{refusal_details, status};
use shoal_core::{
    model::NodeId,
    node_scope,
    rejection::{Rejection, RejectionCode},
    request::Request as Write,
    store::{Object, StoreView},
};
use tonic::{Request, Status};

/// The objects that a call may read and write: all of them for an administrator, or one node's.
#[derive(Clone, Debug)]
pub(crate) struct CallScope(Option<NodeId>);

impl CallScope {
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        Self(caller_node(request.extensions()))
    }

    /// Returns the node that the call is limited to, if any.
    pub(crate) fn node(&self) -> Option<&NodeId> {
        self.0.as_ref()
    }

    /// Returns the part of `full` that the caller may read.
    pub(crate) fn view(&self, full: StoreView) -> StoreView {
        match &self.0 {
            Some(node) => node_scope::view(&full, node),
            None => full,
        }
    }

    pub(crate) fn contains(&self, full: &StoreView, object: &Object) -> bool {
        self.node()
            .is_none_or(|node| node_scope::contains(full, node, object))
    }

    /// Returns the write with the caller's limits attached.
    pub(crate) fn write(&self, request: Write) -> Write {
        match &self.0 {
            Some(node) => Write::AsNode {
                node: node.clone(),
                request: Box::new(request),
            },
            None => request,
        }
    }

    /// Converts the failed lookup of a service or task, which may exist outside the caller's scope.
    pub(crate) fn lookup_error(&self, rejection: Rejection) -> Status {
        let hint = "this node is a worker and sees only its own standalone containers: run the command on a \
             manager";
        let is_limited = self.0.is_some() && rejection.code == RejectionCode::NotFound;
        status(refusal_details(match is_limited {
            true => rejection.with_hint(hint),
            false => rejection,
        }))
    }
}
