//! This node's membership as reported by the managers: its role and their addresses, or its removal.
//!
//! The session receives it, and the daemon acts on it. The worker runs the same tasks in either role.

use crate::tasks::assignment::Position;
use shoal_api::convert::Malformed;
use shoal_api::v1;
use shoal_core::model::{NodeId, Role};

/// The latest reported membership of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Membership {
    /// No manager has reported since this worker started.
    #[default]
    Unknown,
    Member {
        /// The version of the cluster state that this membership was read from.
        at: Position,
        role: Role,
        /// The managers, in order of preference.
        managers: Vec<KnownManager>,
        /// Whether the proxy runs for the dashboard, even if there are no routes.
        serves_dashboard: bool,
        addresses: Vec<v1::NodeAddress>,
        /// The versions of the mirrors that list this node.
        mirrors: std::collections::BTreeMap<String, u64>,
        /// A step of the root CA's rotation that the node has not confirmed, or 0.
        due_root_step: u64,
    },
    Removed {
        reason: String,
    },
}

/// A manager of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownManager {
    pub node: NodeId,
    /// `host:port`.
    pub address: String,
}

impl TryFrom<v1::Membership> for Membership {
    type Error = Malformed;

    fn try_from(message: v1::Membership) -> Result<Self, Malformed> {
        let role = message.role().try_into()?;
        let known = |manager: v1::ManagerAddress| {
            let node = manager.node_id.parse();
            Ok(KnownManager {
                node: node.map_err(|reason| Malformed::new("managers.node_id", reason))?,
                address: manager.address,
            })
        };
        let managers = message
            .managers
            .into_iter()
            .map(known)
            .collect::<Result<_, Malformed>>()?;
        let at = message.position.unwrap_or_default();
        let at = Position {
            epoch: at.epoch,
            index: at.index,
        };
        Ok(Self::Member {
            at,
            role,
            managers,
            serves_dashboard: message.serves_dashboard,
            addresses: message.addresses,
            mirrors: message.mirrors,
            due_root_step: message.due_root_step,
        })
    }
}

impl Membership {
    pub(crate) fn position(&self) -> Option<Position> {
        match self {
            Self::Member { at, .. } => Some(*at),
            Self::Unknown | Self::Removed { .. } => None,
        }
    }

    pub(crate) fn serves_dashboard(&self) -> bool {
        matches!(
            self,
            Self::Member {
                serves_dashboard: true,
                ..
            }
        )
    }

    /// Replaces the membership unless the new one is older, since a manager may lag behind the previous one.
    /// Returns whether it changed.
    pub(crate) fn replace(&mut self, newer: Self) -> bool {
        if let (Self::Member { at, .. }, Self::Member { at: offered, .. }) = (&*self, &newer)
            && offered < at
        {
            return false;
        }
        let changed = *self != newer;
        *self = newer;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_older_membership() {
        let member = |index, role| Membership::Member {
            at: Position { epoch: 1, index },
            role,
            managers: Vec::new(),
            serves_dashboard: false,
            mirrors: [].into(),
            due_root_step: 0,
            addresses: Vec::new(),
        };
        let mut known = Membership::Unknown;
        assert!(known.replace(member(5, Role::Manager)));
        assert!(!known.replace(member(4, Role::Worker)));
        assert_eq!(known, member(5, Role::Manager));
        assert!(known.replace(member(6, Role::Worker)));
    }
}
