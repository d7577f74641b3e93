//! Starts an operation on volumes once their running backup or check has ended.
//!
//! A schedule starts those at times that the user does not know, the first backup right after a deploy.

use super::ls::cluster_volumes;
use crate::{connect::Connection, output::note_line};
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode, OperationKind},
};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Status;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of waits for one command. A frequent schedule may start its next backup first.
const MAX_WAITS: usize = 5;

/// Calls `start`, and calls it again if a backup or check of one of the named volumes was in its way.
pub(super) async fn start_when_idle<T>(
    connection: &Connection,
    names: &[String],
    start: impl AsyncFn() -> Result<T, Status>,
) -> Result<T, Status> {
    for _ in 0..MAX_WAITS {
        match start().await {
            Err(status) if error_details(&status).code() == ErrorCode::InUse => {}
            result => return result,
        }
        // Without a wait there is one more attempt, since the backup may have ended just now.
        if !await_idle(connection, names).await {
            break;
        }
    }
    start().await
}

/// Waits until no backup or check of the volumes is running. Returns whether it had to wait.
async fn await_idle(connection: &Connection, names: &[String]) -> bool {
    let mut has_waited = false;
    // If the list fails, the next attempt to start reports why.
    while let Ok(volumes) = cluster_volumes(connection, false).await
        && let Some((name, kind)) = volumes.iter().find_map(|volume| running_read(volume, names))
    {
        if !has_waited {
            note_line(&format!(
                "{name}: waiting for the {kind} in progress; `shoal volume cancel` ends it"
            ));
        }
        has_waited = true;
        sleep(POLL_INTERVAL).await;
    }
    has_waited
}

/// Returns the name of a requested volume and the kind of operation that reads it, unless that has stalled.
fn running_read<'a>(volume: &'a v1::VolumeSummary, names: &[String]) -> Option<(&'a str, &'static str)> {
    let kind = match volume.operation() {
        OperationKind::Backup => "backup",
        OperationKind::Check | OperationKind::FullCheck => "check",
        _ => return None,
    };
    let is_stalled = volume.backup.as_ref().is_some_and(|status| status.stalled);
    let is_reachable = volume.state() != v1::VolumeState::Unreachable;
    (names.contains(&volume.name) && !is_stalled && is_reachable).then_some((&volume.name, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_only_for_a_backup_or_check_of_a_named_volume_that_can_end() {
        let names = ["data".to_owned()];
        let waits_for = |change: fn(&mut v1::VolumeSummary)| {
            let mut volume = v1::VolumeSummary {
                name: "data".to_owned(),
                operation: Some(OperationKind::Backup.into()),
                ..Default::default()
            };
            change(&mut volume);
            running_read(&volume, &names).map(|(_, kind)| kind)
        };
        assert_eq!(waits_for(|_| ()), Some("backup"));
        assert_eq!(
            waits_for(|it| it.set_operation(OperationKind::Check)),
            Some("check")
        );
        assert_eq!(waits_for(|it| it.set_operation(OperationKind::Restore)), None);
        assert_eq!(waits_for(|it| it.operation = None), None);
        assert_eq!(waits_for(|it| it.name = "other".to_owned()), None);
        assert_eq!(
            waits_for(|it| it.backup.get_or_insert_default().stalled = true),
            None
        );
        assert_eq!(waits_for(|it| it.set_state(v1::VolumeState::Unreachable)), None);
    }
}
