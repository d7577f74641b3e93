//! Host names and addresses of machines that have just joined.
//!
//! The store learns both from a node's first session. Until then the leader holds them here, so that of two machines that
//! join at the same moment with one name or address, only the first is admitted.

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

/// A node opens its session within a second. A machine whose join broke off can try again after this time.
const HELD: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Claims(Vec<(NodeId, Claim)>);

#[derive(Debug)]
pub(super) struct Claim {
    /// Digest of the machine's public key; a repeated request has the same one.
    pub(super) key: [u8; 32],
    pub(super) hostname: String,
    pub(super) address: String,
    pub(super) at: Instant,
}

impl Claims {
    /// Refuses a name or an address that another machine has claimed, if that one still `awaits_session`.
    pub(super) fn check(
        &mut self,
        new: &Claim,
        awaits_session: impl Fn(&NodeId) -> bool,
    ) -> Result<(), Status> {
        self.0
            .retain(|(node, held)| awaits_session(node) && new.at.duration_since(held.at) < HELD);
        let host = host_of(&new.address);
        // Every machine has the loopback addresses.
        let is_own = !host.is_empty() && !host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        for (_, held) in self.0.iter().filter(|(_, held)| held.key != new.key) {
            if !new.hostname.is_empty() && held.hostname == new.hostname {
                return Err(taken("hostname", &format!("host name {:?}", new.hostname)));
            }
            if is_own && host_of(&held.address) == host {
                return Err(taken("address", &format!("address {host}")));
            }
        }
        Ok(())
    }

    pub(super) fn hold(&mut self, node: NodeId, claim: Claim) {
        self.0.push((node, claim));
    }
}

fn taken(field: &str, what: &str) -> Status {
    let message = format!("another machine with the {what} is joining the cluster");
    let hint = format!(
        "each node needs a host name and an address of its own; if that was this machine, join again in {} s",
        HELD.as_secs()
    );
    status(
        Details::of(ErrorCode::Conflict, message)
            .with_field(field)
            .with_hint(hint),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::convert::details_of;
    use shoal_core::model::IdGen;

    #[test]
    fn a_claim_holds_against_other_machines_until_its_session_or_its_time() {
        let start = Instant::now();
        let claim = |key, hostname: &str, address: &str, after| Claim {
            key: [key; 32],
            hostname: hostname.to_owned(),
            address: address.to_owned(),
            at: start + after,
        };
        let soon = Duration::from_secs(1);
        for (second, awaits_session, refused) in [
            (claim(2, "one", "10.0.0.2", soon), true, Some("host name \"one\"")),
            (claim(2, "two", "10.0.0.1", soon), true, Some("address 10.0.0.1")),
            (claim(2, "two", "10.0.0.2", soon), true, None),
            (claim(1, "one", "10.0.0.1", soon), true, None),
            (claim(2, "one", "10.0.0.1", soon), false, None),
            (claim(2, "one", "10.0.0.1", HELD), true, None),
        ] {
            let mut claims = Claims::default();
            let first = claim(1, "one", "10.0.0.1:2377", Duration::ZERO);
            claims.hold(NodeId::mint(&mut IdGen::new([1; 32])), first);
            let found = claims.check(&second, |_| awaits_session).err();
            let expected =
                refused.map(|what| format!("another machine with the {what} is joining the cluster"));
            let found = found.map(|status| details_of(&status).message);
            assert_eq!(found, expected, "{second:?}");
        }
    }
}
