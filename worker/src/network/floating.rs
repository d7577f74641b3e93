//! Applies the floating addresses that the managers have assigned, and answers the leader's checks.
//!
//! Without a session nothing changes here, and `shoal-net` keeps the addresses.

mod check;

pub(crate) use check::check;

use crate::session::{Contact, membership::Membership};
use shoal_api::v1;
use shoal_overlay_net::floating::{Lease, Leases};
use std::time::Duration;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

/// A new holder announces itself this many times at short intervals, in case a frame is lost.
const FIRST_ANNOUNCEMENTS: u32 = 5;
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
const INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn follow(
    leases: Leases,
    mut membership: watch::Receiver<Membership>,
    contact: watch::Receiver<Contact>,
) {
    let mut round: u32 = 0;
    loop {
        let is_current = round == 0 || matches!(*contact.borrow(), Contact::Manager(_));
        let wanted = match &*membership.borrow_and_update() {
            Membership::Unknown => None,
            Membership::Member { addresses, .. } => Some(Vec::from_iter(addresses.iter().filter_map(lease))),
            Membership::Removed { .. } => Some(Vec::new()),
        };
        let repeats = wanted.as_ref().is_some_and(|it| !it.is_empty());
        if let Some(wanted) = wanted
            && is_current
        {
            let leases = leases.clone();
            if let (Ok(Err(error)), 0) = (spawn_blocking(move || leases.apply(&wanted)).await, round) {
                tracing::error!(%error, "cannot apply the floating addresses");
            }
        }
        round = round.saturating_add(1);
        tokio::select! {
            Ok(()) = membership.changed() => round = 0,
            () = sleep(if round < FIRST_ANNOUNCEMENTS { FIRST_INTERVAL } else { INTERVAL }), if repeats => {}
            else => return,
        }
    }
}

fn lease(it: &v1::NodeAddress) -> Option<Lease> {
    Some(Lease {
        address: it.address.parse().ok()?,
        interface: it.interface.clone(),
        generation: it.generation,
        holds: it.holds,
    })
}
