//! Notifies consumers when a manager's node, a mirror or the cluster object changes.
//!
//! Used by the transport, the membership reconciler and sessions. It yields the whole state rather than
//! individual events, so no change can be missed.

use crate::driver::{DriverHandle, LiveEvents};
use shoal_core::{
    model::Role,
    store::{Event, Object, StoreView},
};

#[derive(Debug)]
pub(crate) struct NodeEvents {
    handle: DriverHandle,
    /// `None` before the first call and after events were missed.
    live: Option<LiveEvents>,
}

impl NodeEvents {
    pub(crate) fn new(handle: DriverHandle) -> Self {
        Self { handle, live: None }
    }

    /// Returns the current state on the first call, and afterwards the state after the next change to a manager
    /// or the cluster. Cancel safe.
    pub(crate) async fn next(&mut self) -> StoreView {
        loop {
            let Some(live) = &mut self.live else {
                // Subscribing from the current state cannot fail.
                if let Ok(subscription) = self.handle.subscribe(None) {
                    self.live = Some(subscription.live);
                }
                return self.handle.view();
            };
            match live.next().await {
                Ok(events) if events.iter().any(concerns_managers) => return self.handle.view(),
                Ok(_) => {}
                Err(_missed) => self.live = None,
            }
        }
    }
}

fn concerns_managers(event: &Event) -> bool {
    event
        .old
        .iter()
        .chain([&event.object])
        .any(|object| match object {
            Object::Node(node) => node.spec.role == Role::Manager || node.manager.is_some(),
            Object::ClusterVolume(volume) => volume.mirror.is_some(),
            other => matches!(other, Object::Cluster(_)),
        })
}
