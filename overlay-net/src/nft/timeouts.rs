//! The conntrack timeout policy of TCP connections within a network.
//!
//! By default the kernel drops the entry of a half-closed connection after one or two minutes, and that of a connection with
//! unacknowledged data after five. The fast path hides most acknowledgements from conntrack, so an idle connection often looks
//! unacknowledged. Without its entry, a connection to a VIP breaks. Other connections keep the defaults, since clients on the
//! internet vanish in these states and would fill the table.

use super::wire;
use crate::desired::Protocol;
use crate::netlink::Message;

/// Five days, the kernel's default for established connections.
const IDLE_SECONDS: u32 = 5 * 24 * 60 * 60;

/// The name of the policy in its table.
pub(super) const NAME: &str = "idle";

/// `CTA_TIMEOUT_TCP_ESTABLISHED`, `FIN_WAIT`, `CLOSE_WAIT`, `RETRANS` and `UNACK`.
const STATES: [u16; 5] = [3, 4, 5, 10, 11];

/// Writes the attributes of the policy's `NFT_MSG_NEWOBJ` message.
pub(super) fn write(message: &mut Message<'_>, table: &str) {
    message
        .text(wire::NFTA_OBJ_TABLE, table)
        .text(wire::NFTA_OBJ_NAME, NAME)
        .u32_be(wire::NFTA_OBJ_TYPE, wire::NFT_OBJECT_CT_TIMEOUT);
    message.nest(wire::NFTA_OBJ_DATA, |policy| {
        policy.u8(wire::NFTA_CT_TIMEOUT_L4PROTO, Protocol::Tcp.number());
        policy.nest(wire::NFTA_CT_TIMEOUT_DATA, |timeouts| {
            for state in STATES {
                timeouts.u32_be(state, IDLE_SECONDS);
            }
        });
    });
}
