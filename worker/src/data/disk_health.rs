//! Probes the disk of the state directory, and reports a failed, frozen or full one as a condition of the node.
//!
//! The probe has its own thread, which a frozen disk blocks. The monitor runs beside the session, where no file is touched.

use rustix::io::Errno;
use shoal_core::model::{NodeCondition, NodeDescription};
use shoal_images::reopening::has_room;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A disk that takes longer for one synced block is frozen. A busy one needs a few seconds.
const FROZEN_AFTER: Duration = Duration::from_secs(20);

/// A disk is full unless it can store an update of the assignments of this size. That takes 13 MiB, and a manager's
/// log refuses writes below 12.
const UPDATE_BYTES: usize = 6 << 20;

/// Keeps the disk's condition in `description` up to date, until it is dropped.
pub(crate) async fn monitor(dir: PathBuf, description: watch::Sender<NodeDescription>) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let (done, mut result) = oneshot::channel();
        let dir = dir.clone();
        // Without a thread the channel closes, and the next round tries again.
        drop(std::thread::Builder::new().spawn(move || done.send(probe(&dir))));
        let found = match timeout(FROZEN_AFTER, &mut result).await {
            Ok(found) => found,
            Err(_elapsed) => {
                report(&description, Some(NodeCondition::DiskFrozen));
                result.await
            }
        };
        if let Ok(condition) = found {
            report(&description, condition);
        }
    }
}

fn report(description: &watch::Sender<NodeDescription>, condition: Option<NodeCondition>) {
    description.send_if_modified(|description| {
        let before = description.conditions.clone();
        description
            .conditions
            .retain(|it| *it == NodeCondition::DataPathDead);
        description.conditions.extend(condition);
        description.conditions != before
    });
}

fn probe(dir: &Path) -> Option<NodeCondition> {
    match write_block(dir).err().as_ref().and_then(Errno::from_io_error) {
        Some(Errno::NOSPC | Errno::DQUOT) => Some(NodeCondition::DiskFull),
        Some(Errno::ROFS | Errno::IO | Errno::UCLEAN | Errno::BADMSG) => Some(NodeCondition::DiskFailed),
        // Other errors, such as a lack of file descriptors, are not the disk's.
        Some(_) | None => (!has_room(dir, UPDATE_BYTES)).then_some(NodeCondition::DiskFull),
    }
}

/// Writes a new file without a name, which needs an inode and a block.
fn write_block(dir: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(dir)?;
    file.write_all(&[1; 4096])?;
    file.sync_data()
}
