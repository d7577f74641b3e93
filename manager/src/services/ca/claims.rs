//! Temporary claims on the host names and addresses of machines that have just joined.
//!
//! The store learns both from a node's first session. Until then the leader holds them here, so that only the
//! first of two machines that join concurrently with the same name or address is admitted.

use shoal_api::{
    convert::{Details, status},
    v1::ErrorCode,
};
use shoal_core::model::{NodeId, host_of};
use std::{
    net::IpAddr,
    time::{Duration, Instant},
};
use tonic::Status;

/// How long a claim lasts. A node opens its session within a second; a machine whose join was interrupted can
/// retry after this time.
const CLAIM_TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct JoinClaims(Vec<(NodeId, JoinClaim)>);

#[derive(Clone, Debug)]
pub(super) struct JoinClaim {
    /// The digest of the machine's public key. A retried request has the same one.
    pub(super) key: [u8; 32],
    pub(super) hostname: String,
    pub(super) address: String,
    pub(super) at: Instant,
}

impl JoinClaims {
    /// Fails if another joining machine has claimed the same host name or address. A claim ends when it
    /// expires or its node has opened a session, which `awaits_session` reports.
    pub(super) fn check(
        &mut self,
        new: &JoinClaim,
        awaits_session: impl Fn(&NodeId) -> bool,
    ) -> Result<(), Status> {
        self.0
            .retain(|(node, held)| awaits_session(node) && new.at.duration_since(held.at) < CLAIM_TTL);
        let host = host_of(&new.address);
        // Loopback addresses cannot conflict, since every machine has them.
        let is_unique = !host.is_empty() && !host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        for (_, held) in self.0.iter().filter(|(_, held)| held.key != new.key) {
            if !new.hostname.is_empty() && held.hostname == new.hostname {
                return Err(conflict("hostname", &format!("host name {:?}", new.hostname)));
            }
            if is_unique && host_of(&held.address) == host {
                return Err(conflict("address", &format!("address {host}")));
            }
        }
        Ok(())
    }

    pub(super) fn hold(&mut self, node: NodeId, claim: JoinClaim) {
        self.0.push((node, claim));
    }

    pub(super) fn release(&mut self, node: &NodeId) {
        self.0.retain(|(holder, _)| holder != node);
    }
}

fn conflict(field: &str, subject: &str) -> Status {
    let message = format!("another machine with the {subject} is joining the cluster");
    let hint = format!(
        "each node needs a host name and an address of its own; if that was this machine, join again in {} s",
        CLAIM_TTL.as_secs()
    );
    status(
        Details::new(ErrorCode::Conflict, message)
            .with_field(field)
            .with_hint(hint),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::convert::error_details;
    use shoal_core::model::IdGen;

    #[test]
    fn claim_blocks_others_until_session_or_expiry() {
        let start = Instant::now();
        let claim = |key, hostname: &str, address: &str, after| JoinClaim {
            key: [key; 32],
            hostname: hostname.to_owned(),
            address: address.to_owned(),
            at: start + after,
        };
        let soon = Duration::from_secs(1);
        for (second, awaits_session, rejected) in [
            (claim(2, "one", "10.0.0.2", soon), true, Some("host name \"one\"")),
            (claim(2, "two", "10.0.0.1", soon), true, Some("address 10.0.0.1")),
            (claim(2, "two", "10.0.0.2", soon), true, None),
            (claim(1, "one", "10.0.0.1", soon), true, None),
            (claim(2, "one", "10.0.0.1", soon), false, None),
            (claim(2, "one", "10.0.0.1", CLAIM_TTL), true, None),
        ] {
            let mut claims = JoinClaims::default();
            let first = claim(1, "one", "10.0.0.1:2377", Duration::ZERO);
            claims.hold(NodeId::mint(&mut IdGen::new([1; 32])), first);
            let found = claims.check(&second, |_| awaits_session).err();
            let expected =
                rejected.map(|subject| format!("another machine with the {subject} is joining the cluster"));
            let found = found.map(|status| error_details(&status).message);
            assert_eq!(found, expected, "{second:?}");
        }
    }
}
