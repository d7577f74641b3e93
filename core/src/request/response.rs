//! The results of successful requests.

use crate::{
    model::{NetworkId, NodeId, PayloadId, ServiceId, StackId},
    review::Review,
};

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Done,
    /// The response to a request with a gate.
    Reviewed {
        response: Box<Self>,
        review: Review,
    },
    Service {
        id: ServiceId,
    },
    Container {
        id: ServiceId,
        /// False if the container was already in the requested state.
        changed: bool,
    },
    /// The ids in request order.
    Scaled {
        ids: Vec<ServiceId>,
    },
    Stack {
        id: StackId,
        networks: Vec<StackNetworkChange>,
        changes: Vec<StackChange>,
        settings: Vec<StackSettingChange>,
    },
    Network {
        id: NetworkId,
        warnings: Vec<String>,
    },
    Node {
        id: NodeId,
    },
    Payload {
        id: PayloadId,
        /// The names of the services that the change updates.
        services: Vec<String>,
    },
}

impl Response {
    /// Separates the review, which is empty for a request without a gate and for the retry of one that has taken effect.
    pub fn into_parts(self) -> (Self, Review) {
        match self {
            Self::Reviewed { response, review } => (*response, review),
            other => (other, Review::default()),
        }
    }
}

/// The effect of a stack's deploy or removal on one of its non-external networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackNetworkChange {
    /// The network's full name, by default `<stack>_<name>`.
    pub network: String,
    pub network_id: NetworkId,
    pub action: StackAction,
    pub details: Vec<String>,
}

/// The effect of a deploy on a part of a stack that is neither a service nor one of its own networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackSettingChange {
    /// For example `backup policy of volume shop_db` or `secret shop_key`.
    pub subject: String,
    /// The volume, if the subject is its mirror.
    pub mirror: Option<String>,
    pub action: StackAction,
    pub details: Vec<String>,
}

/// The effect of a stack's deploy or removal on one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackChange {
    /// The stored name, `<stack>_<name>`.
    pub service: String,
    /// The id of the existing or newly created service.
    pub service_id: Option<ServiceId>,
    /// The revision that the service has after the request.
    pub revision: u64,
    pub action: StackAction,
    /// One line per difference (`image: a -> b`; `replicas: scaled by hand to 5`).
    pub details: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StackAction {
    Create,
    Update,
    Remove,
    Keep,
}
