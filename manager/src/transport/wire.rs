//! Converts the state machine's peer messages to and from their wire format.
//!
//! Unknown message kinds from newer managers are ignored.

use shoal_api::{
    convert::{Malformed, reports_from_wire},
    v1::{self, peer_envelope::Message as Wire},
};
use shoal_core::model::NodeId;
use shoal_machine::PeerMessage;

pub(super) fn to_wire(from: u64, message: PeerMessage) -> v1::PeerEnvelope {
    let mut applied_tables = None;
    let message = match message {
        PeerMessage::SessionsOpen(sessions) => Wire::SessionsOpen(v1::SessionsOpen {
            sessions: sessions
                .into_iter()
                .map(|(node, description)| v1::OpenSession {
                    node_id: node.to_string(),
                    description: Some(description.into()),
                })
                .collect(),
        }),
        PeerMessage::Goodbye(node) => Wire::Goodbye(node.to_string()),
        PeerMessage::Heartbeat(node, position) => {
            applied_tables = position.map(Into::into);
            Wire::Heartbeat(node.to_string())
        }
        PeerMessage::Reports {
            node,
            session,
            sequence,
            reports,
        } => Wire::Reports(v1::PeerReports {
            node_id: node.to_string(),
            sequence,
            reports: reports.into_iter().map(Into::into).collect(),
            session,
        }),
        PeerMessage::ReportsTaken {
            node,
            session,
            sequence,
        } => Wire::ReportsTaken(v1::PeerReportsTaken {
            node_id: node.to_string(),
            sequence,
            session,
        }),
    };
    v1::PeerEnvelope {
        from,
        message: Some(message),
        in_force: applied_tables,
    }
}

/// Decodes a peer message. Returns `None` for an unknown kind from a newer manager.
pub(super) fn from_wire(envelope: v1::PeerEnvelope) -> Result<Option<PeerMessage>, Malformed> {
    let Some(message) = envelope.message else {
        return Ok(None);
    };
    Ok(Some(match message {
        Wire::SessionsOpen(open) => {
            let sessions = open.sessions.into_iter().map(|session| {
                let description = session.description.unwrap_or_default();
                Ok((parse_node_id(&session.node_id)?, description.try_into()?))
            });
            PeerMessage::SessionsOpen(sessions.collect::<Result<_, Malformed>>()?)
        }
        Wire::Goodbye(id) => PeerMessage::Goodbye(parse_node_id(&id)?),
        Wire::Heartbeat(id) => PeerMessage::Heartbeat(parse_node_id(&id)?, envelope.in_force.map(Into::into)),
        Wire::Reports(reports) => PeerMessage::Reports {
            node: parse_node_id(&reports.node_id)?,
            session: reports.session,
            sequence: reports.sequence,
            reports: reports_from_wire(reports.reports)?,
        },
        Wire::ReportsTaken(taken) => PeerMessage::ReportsTaken {
            node: parse_node_id(&taken.node_id)?,
            session: taken.session,
            sequence: taken.sequence,
        },
    }))
}

fn parse_node_id(id: &str) -> Result<NodeId, Malformed> {
    id.parse().map_err(|error| Malformed::new("node_id", error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::{
        model::{IdGen, NodeDescription},
        plan::dispatcher::Position,
    };

    #[test]
    fn peer_messages_round_trip() {
        let node = NodeId::mint(&mut IdGen::from_number(1));
        let description = NodeDescription {
            hostname: "one".to_owned(),
            ..NodeDescription::default()
        };
        for message in [
            PeerMessage::SessionsOpen(vec![(node.clone(), description)]),
            PeerMessage::Goodbye(node.clone()),
            PeerMessage::Heartbeat(node.clone(), None),
            PeerMessage::Heartbeat(node.clone(), Some(Position { epoch: 2, index: 7 })),
            PeerMessage::Reports {
                node: node.clone(),
                session: 5,
                sequence: 6,
                reports: Vec::new(),
            },
            PeerMessage::ReportsTaken {
                node,
                session: 5,
                sequence: 6,
            },
        ] {
            let envelope = to_wire(9, message.clone());
            assert_eq!(envelope.from, 9);
            assert_eq!(from_wire(envelope).unwrap(), Some(message));
        }
        assert_eq!(from_wire(v1::PeerEnvelope::default()).unwrap(), None);
    }
}
