//! Raises the conntrack timeouts of TCP connections inside an overlay network to five days.
//!
//! By default, conntrack forgets a half-closed connection after one or two minutes, and one with
//! unacknowledged data after five minutes. The eBPF fast path hides most ACKs from conntrack, so it would
//! forget idle connections, which breaks those to a VIP. External connections keep the defaults, so that dead
//! clients do not fill the table.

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
