//! Keeps a machine that was refused as a clone away from the cluster, also after a restart.
//!
//! If it kept trying, it would take the original's place at that one's next reboot, with outdated volumes.

use super::{Contact, SessionContext, handle_removal, keep_open};
use crate::tasks::task::Connectivity;
use std::path::PathBuf;
use tokio::sync::watch;

/// Keeps a session open, unless a manager refuses this machine as a clone or the file `marker` records such a refusal.
pub(crate) async fn keep_open_unless_cloned(
    context: SessionContext,
    link: watch::Sender<Connectivity>,
    marker: PathBuf,
) {
    let mut reason = tokio::fs::read_to_string(&marker).await.unwrap_or_default();
    if reason.is_empty() {
        let Some(refusal) = keep_open(context.clone(), link.clone()).await else {
            return;
        };
        reason = refusal;
        if let Err(error) = tokio::fs::write(&marker, &reason).await {
            tracing::warn!(%error, "cannot record that this machine is a clone");
        }
    }
    let reason = format!(
        "{reason}; if this machine should replace it, delete {} and restart shoald",
        marker.display()
    );
    tracing::error!(reason, "this node stays out of the cluster");
    handle_removal(&context, reason.clone()).await;
    context.contact.send_replace(Contact::Lost(reason));
    // The supervisor runs for as long as the context exists.
    let _closed = context
        .leaving
        .clone()
        .wait_for(|it| *it == super::LeaveState::Goodbye)
        .await
        .map(drop);
}
