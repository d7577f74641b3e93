//! Who may call which RPC: the table that `build/main.rs` makes from each RPC's `allow` option.
//!
//! Servers check every call against it before the handler runs. The certificate or the socket says who
//! the caller is; what a node may do *now* is the store's word, which the server asks besides.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// A right that an RPC may ask for; the wire's `Access`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Access {
    /// No certificate needed.
    Anyone,
    /// A node that works.
    Worker,
    /// A node that manages.
    Manager,
    /// An administrator: by client certificate, or by a manager's local socket.
    Admin,
    /// Whoever may open the local socket of any node.
    Socket,
}

/// Which node answers an RPC that reaches a manager; the wire's `Route`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The manager that was asked, from what it has.
    Here,
    /// The manager that was asked, from a state at least as new as the call.
    Read,
    /// The leader; other managers pass the call on.
    Leader,
    /// The node that metadata `shoal-node` names, or the one that was asked.
    Node,
}

/// Every RPC's path (`/shoal.v1.Control/CreateService`), who may call it and which node answers, sorted by path.
pub static TABLE: &[(&str, &[Access], Route)] = include!(concat!(env!("OUT_DIR"), "/access_table.rs"));

/// Who may call the RPC of that path; `None` if there is no such RPC.
pub fn allowed(path: &str) -> Option<&'static [Access]> {
    row(path).map(|at| TABLE[at].1)
}

/// Which node answers the RPC of that path; `None` if there is no such RPC.
pub fn route(path: &str) -> Option<Route> {
    row(path).map(|at| TABLE[at].2)
}

/// Metadata of a write that nobody has asked for before: no earlier try of it is still on its way. Whoever asks again
/// leaves it out.
pub const FIRST_TRY: &str = "shoal-first-try";

/// Paths of the RPCs whose requests have a request id, each with the number of that field.
static REQUEST_IDS: &[(&str, u32)] = include!(concat!(env!("OUT_DIR"), "/request_ids.rs"));

/// Does the RPC write? Its answer is one message then.
pub fn is_write(path: &str) -> bool {
    REQUEST_IDS.binary_search_by(|(row, _)| (*row).cmp(path)).is_ok()
}

/// Can this request be made again without taking effect twice? So can one with a request id, and one of an RPC that has
/// none: the same asked again changes nothing more. `message` is the request's protobuf.
pub fn may_repeat(path: &str, message: &[u8]) -> bool {
    let place = REQUEST_IDS.binary_search_by(|(row, _)| (*row).cmp(path));
    place.is_err() || place.is_ok_and(|at| has_text(message, REQUEST_IDS[at].1))
}

/// Is there a text in this field of a message?
fn has_text(mut message: &[u8], field: u32) -> bool {
    while let Ok((number, kind)) = decode_key(&mut message) {
        if number == field && kind == WireType::LengthDelimited {
            return decode_varint(&mut message).is_ok_and(|length| length > 0);
        }
        if skip_field(kind, number, &mut message, DecodeContext::default()).is_err() {
            return false;
        }
    }
    false
}

fn row(path: &str) -> Option<usize> {
    TABLE.binary_search_by(|(row, _, _)| (*row).cmp(path)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;
    use prost::Message as _;

    #[test]
    fn only_what_cannot_take_effect_twice_is_repeated() {
        let request = |request_id: &str| v1::UpdateNodeRequest {
            reference: "n".repeat(300),
            version: 7,
            spec: Some(v1::NodeSpec::default()),
            request_id: request_id.to_owned(),
            force: true,
        };
        let path = "/shoal.v1.Control/UpdateNode";
        assert!(may_repeat(path, &request("one").encode_to_vec()));
        assert!(!may_repeat(path, &request("").encode_to_vec()));
        assert!(!may_repeat(path, &[]));
        assert!(!may_repeat(path, &[0xff; 9]));
        assert!(may_repeat("/shoal.v1.Ca/Renew", &[]));
    }

    #[test]
    fn every_path_is_found_and_no_other() {
        for (path, allow, by) in TABLE {
            assert_eq!(allowed(path), Some(*allow), "{path}");
            assert_eq!(route(path), Some(*by), "{path}");
            assert!(!allow.is_empty(), "{path}");
        }
        assert_eq!(allowed("/shoal.v1.Control/NoSuch"), None);
        assert_eq!(
            allowed("/shoal.v1.Dispatcher/Session"),
            Some(&[Access::Worker, Access::Manager][..])
        );
    }
}
