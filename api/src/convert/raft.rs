//! Wraps Raft messages in the envelopes that managers exchange.
//!
//! The Raft library uses an older version of `prost`, which is confined to this file.

use super::Malformed;
use crate::v1;
use prost011::Message as _;
use raft::eraftpb::Message;
use shoal_core::model::ClusterId;

pub fn raft_envelope(cluster: &ClusterId, message: &Message) -> v1::RaftEnvelope {
    v1::RaftEnvelope {
        cluster_id: cluster.to_string(),
        message: message.encode_to_vec().into(),
    }
}

/// Decodes the message in an envelope. Fails if the envelope belongs to another cluster.
pub fn raft_message(cluster: &ClusterId, envelope: &v1::RaftEnvelope) -> Result<Message, Malformed> {
    if envelope.cluster_id != cluster.as_str() {
        let reason = format!("expected {cluster}, found {:?}", envelope.cluster_id);
        return Err(Malformed::new("cluster_id", reason));
    }
    Message::decode(envelope.message.as_ref()).map_err(|error| Malformed::new("message", error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::{Entry, MessageType};
    use shoal_core::model::IdGen;

    #[test]
    fn envelope_round_trips_and_checks_cluster_id() {
        let mut ids = IdGen::from_number(1);
        let ours = ClusterId::mint(&mut ids);
        let other = ClusterId::mint(&mut ids);
        let mut message = Message {
            from: 1,
            to: 2,
            term: 7,
            entries: vec![Entry {
                index: 3,
                data: vec![1; 100],
                ..Entry::default()
            }],
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgAppend);
        let mut envelope = raft_envelope(&ours, &message);
        assert_eq!(raft_message(&ours, &envelope).unwrap(), message);
        assert_eq!(raft_message(&other, &envelope).unwrap_err().field, "cluster_id");
        envelope.message = envelope.message.slice(..50);
        assert_eq!(raft_message(&ours, &envelope).unwrap_err().field, "message");
    }
}
