//! Manual network operations: verifying the node's network and rotating its key.
//!
//! Called by the local service. Normal operation does not depend on them.

use super::overlay::Overlay;
use shoal_core::error_chain;
use shoal_overlay_net::wireguard::PublicKey;
use shoal_overlay_net::{Findings, Problem};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a key rotation. A node switches to its next key a few seconds after the managers have
/// distributed it to all nodes.
const KEY_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A handle for manual network operations. Cheap to clone.
#[derive(Clone)]
pub(crate) struct NetworkAdmin(Arc<dyn Overlay>);

impl std::fmt::Debug for NetworkAdmin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NetworkAdmin").finish_non_exhaustive()
    }
}

impl NetworkAdmin {
    pub(super) fn new(overlay: Arc<dyn Overlay>) -> Self {
        Self(overlay)
    }

    /// Returns the differences from the desired state, and the current problems.
    pub(crate) async fn verify(&self) -> Result<(Findings, Vec<Problem>), String> {
        let findings = self.0.verify().await.map_err(|error| error_chain(&error))?;
        Ok((findings, self.0.status().borrow().problems.clone()))
    }

    /// Rotates the key and returns the new one once it is in use.
    pub(crate) async fn change_key(&self) -> Result<PublicKey, String> {
        let mut status = self.0.status();
        let next = self.0.change_key().await.map_err(|error| error_chain(&error))?;
        let used = status.wait_for(|status| status.mesh.as_ref().is_some_and(|mesh| mesh.key == next));
        match tokio::time::timeout(KEY_CHANGE_TIMEOUT, used).await {
            Ok(Ok(_)) => Ok(next),
            Ok(Err(_closed)) => Err("the node's network is closed".to_owned()),
            Err(_timeout) => Err(
                "the new key was created and will be used once the managers have distributed it to all \
                     nodes"
                    .to_owned(),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::NetworkAdmin;
    use crate::testing::overlay::FakeOverlay;
    use std::sync::Arc;

    #[tokio::test]
    async fn change_key_returns_key_in_use() {
        let fake = Arc::new(FakeOverlay::default());
        let admin = NetworkAdmin::new(fake);
        let key = admin.change_key().await.unwrap();
        assert_eq!(key.0, [9; 32]);
        assert_eq!(admin.verify().await, Ok(Default::default()));
    }
}
