//! The text encoding of a forwarded call's original caller, carried in the call's metadata.
//!
//! Only managers are trusted to set it. The guard then checks that caller like any other.

use super::Peer;
use shoal_api::identity::{Identity, Principal};
use shoal_core::model::{ClusterId, Role, WallTime};

/// The metadata key for the original caller. A call that has it is not forwarded again.
pub(crate) const ON_BEHALF_OF: &str = "shoal-on-behalf-of";

impl Peer {
    /// Encodes the peer in the format that `parse` reads.
    pub(crate) fn to_text(&self) -> String {
        match self {
            Self::Anonymous => "nobody".to_owned(),
            Self::Socket { uid: None } => "socket".to_owned(),
            Self::Socket { uid: Some(uid) } => format!("socket {uid}"),
            Self::Certified { identity, issued } => match &identity.party {
                Principal::Admin { name, credential } => match credential {
                    Some(key) => format!("user {} {} {name}", issued.0, hex::encode(key)),
                    None => format!("admin {} {name}", issued.0),
                },
                Principal::Node { id, role } => {
                    let role = match role {
                        Role::Worker => "worker",
                        Role::Manager => "manager",
                    };
                    format!("{role} {} {id}", issued.0)
                }
            },
        }
    }

    pub(super) fn parse(text: &str, cluster: &ClusterId) -> Option<Self> {
        let mut words = text.splitn(3, ' ');
        let kind = words.next()?;
        let second = words.next();
        let third = words.next();
        let node = |role| Some(Identity::node(cluster.clone(), third?.parse().ok()?, role));
        let identity = match kind {
            "nobody" => return Some(Self::Anonymous),
            "socket" => {
                let uid = second.map(str::parse).transpose().ok()?;
                return Some(Self::Socket { uid });
            }
            "admin" => Identity::admin(cluster.clone(), third?),
            "user" => {
                let (key, name) = third?.split_once(' ')?;
                let key = hex::decode(key).ok()?.try_into().ok()?;
                Identity::client(cluster.clone(), name, Some(key))
            }
            "worker" => node(Role::Worker)?,
            "manager" => node(Role::Manager)?,
            _ => return None,
        };
        let issued = WallTime(second?.parse().ok()?);
        Some(Self::Certified { identity, issued })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::{IdGen, NodeId};

    #[test]
    fn peer_text_round_trips() {
        let mut ids = IdGen::from_number(1);
        let cluster = ClusterId::mint(&mut ids);
        let issued = WallTime(-5);
        let node = |ids: &mut IdGen, role| Peer::Certified {
            identity: Identity::node(cluster.clone(), NodeId::mint(ids), role),
            issued,
        };
        for peer in [
            Peer::Anonymous,
            Peer::Socket { uid: None },
            Peer::Socket { uid: Some(1000) },
            node(&mut ids, Role::Worker),
            node(&mut ids, Role::Manager),
            Peer::Certified {
                identity: Identity::admin(cluster.clone(), "ann"),
                issued,
            },
            Peer::Certified {
                identity: Identity::client(cluster.clone(), "ann", Some([7; 32])),
                issued,
            },
            Peer::Certified {
                identity: Identity::admin(cluster.clone(), ""),
                issued,
            },
        ] {
            assert_eq!(
                Peer::parse(&peer.to_text(), &cluster),
                Some(peer.clone()),
                "{peer:?}"
            );
        }
        for text in [
            "",
            "king",
            "worker",
            "worker 5",
            "worker 5 x",
            "socket x",
            "admin x ann",
            "user 5 ann",
            "user 5 07 ann",
        ] {
            assert_eq!(Peer::parse(text, &cluster), None, "{text}");
        }
    }
}
