//! What the managers say of this node itself: its role and where they are, or that it was removed.
//!
//! Heard in the session. The node's daemon acts on it: the worker runs the same tasks whatever the role is.

use crate::assignment::Position;
use shoal_api::convert::Malformed;
use shoal_api::v1;
use shoal_core::model::{NodeId, Role};

/// The last word on this node's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Membership {
    /// No manager has said anything since this worker was started.
    #[default]
    Unknown,
    Member {
        /// Of the state that this was read from.
        at: Position,
        role: Role,
        /// The one to prefer first.
        managers: Vec<KnownManager>,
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
        Ok(Self::Member { at, role, managers })
    }
}

impl Membership {
    pub(crate) fn position(&self) -> Option<Position> {
        match self {
            Self::Member { at, .. } => Some(*at),
            Self::Unknown | Self::Removed { .. } => None,
        }
    }

    /// Takes newer words in place of these. A manager may lag behind the one that was spoken to before.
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
    fn older_words_are_passed_over() {
        let member = |index, role| Membership::Member {
            at: Position { epoch: 1, index },
            role,
            managers: Vec::new(),
        };
        let mut known = Membership::Unknown;
        assert!(known.replace(member(5, Role::Manager)));
        assert!(!known.replace(member(4, Role::Worker)));
        assert_eq!(known, member(5, Role::Manager));
        assert!(known.replace(member(6, Role::Worker)));
    }
}
