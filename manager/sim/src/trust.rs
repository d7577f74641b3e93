//! Rotates the root CA while leaders and members change. The network has no TLS, so the check compares the nodes' steps.

use crate::rng::Rng;
use shoal_core::{
    plan::trust::{awaited_nodes, root_step},
    request::{Request, TrustChange},
    store::{Event, Object, StoreView},
};

/// Returns the next request of a user, a node or the leader. Some come too early.
pub(super) fn request(view: &StoreView, rng: &mut Rng) -> Request {
    let name = format!("root {}", view.index());
    Request::ChangeTrust(match awaited_nodes(view) {
        Some(awaited) if rng.chance(950) => match awaited.first() {
            Some(node) if rng.chance(800) => TrustChange::Confirm {
                node: node.id.clone(),
                step: root_step(view),
            },
            _ => TrustChange::Advance,
        },
        _ => TrustChange::Rotate {
            sealed_key: name.clone().into(),
            certificate: name,
            skips_down: false,
        },
    })
}

/// Checks that no phase ends without a node, and that a new root comes with its own key. `view` is the state after the event.
pub(super) fn check_event(view: &StoreView, event: &Event) -> Result<(), String> {
    let (Object::Cluster(new), Some(Object::Cluster(old))) = (&event.object, &event.old) else {
        return Ok(());
    };
    let new = &new.status;
    let old = &old.status;
    if new.root_certificate != old.root_certificate
        && (new.sealed_root_key != new.root_certificate.as_bytes()
            || !old.roots().contains(&new.root_certificate))
    {
        return Err(format!(
            "{} signs before it is trusted, or with another key",
            new.root_certificate
        ));
    }
    let has_advanced = old.trust.rotation.is_some() && old.trust.rotation != new.trust.rotation;
    match view
        .nodes()
        .find(|it| has_advanced && it.root_step != old.trust.root_step)
    {
        Some(node) => Err(format!("a rotation has left node {} behind", node.name())),
        None => Ok(()),
    }
}
