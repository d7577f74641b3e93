//! Finds the containers that have written to their anonymous volumes, whose files a deploy would delete.

use shoal_agent_runtime::{Runtime, volumes::Volume};
use shoal_core::model::is_anonymous_volume_of;
use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// Maximum number of entries examined in one volume, since a user is waiting. Those nearest to its top come first.
const MAX_ENTRIES: usize = 50_000;

/// The kernel takes a file's time from a clock that lags by up to one tick.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Returns, for each of these containers that has written to an anonymous volume, the path of a file in that volume.
pub(super) async fn written_files(
    runtime: &Runtime,
    containers: &[String],
) -> Result<BTreeMap<String, String>, Box<dyn std::error::Error + Send + Sync>> {
    if containers.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut volumes = runtime.volumes().list().await?;
    volumes.retain(|volume| {
        volume.options.is_empty()
            && containers
                .iter()
                .any(|id| is_anonymous_volume_of(id, &volume.name))
    });
    if volumes.is_empty() {
        return Ok(BTreeMap::new());
    }
    let statuses = runtime.list().await?;
    let examine = move |volume: Volume| {
        let owner = statuses
            .iter()
            .find(|status| is_anonymous_volume_of(status.id.as_str(), &volume.name))?;
        let file = modified_since(&volume.mountpoint, owner.started_at?.checked_sub(CLOCK_TICK)?)?;
        Some((owner.id.to_string(), file.display().to_string()))
    };
    Ok(tokio::task::spawn_blocking(move || volumes.into_iter().filter_map(examine).collect()).await?)
}

/// Returns a file with contents that was modified after `start`. Files that were copied from the image keep their times.
fn modified_since(root: &Path, start: SystemTime) -> Option<PathBuf> {
    let mut pending = VecDeque::from([PathBuf::new()]);
    let mut budget = MAX_ENTRIES;
    while let Some(dir) = pending.pop_front() {
        // The container may remove any entry meanwhile.
        for entry in fs::read_dir(root.join(&dir)).into_iter().flatten().flatten() {
            budget = budget.checked_sub(1)?;
            let path = dir.join(entry.file_name());
            match entry.metadata() {
                Ok(found) if found.is_dir() => pending.push_back(path),
                Ok(found)
                    if found.is_file()
                        && found.len() > 0
                        && found.modified().is_ok_and(|time| time >= start) =>
                {
                    return Some(path);
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_were_written_after_the_start_count() {
        let dir = tempfile::tempdir().unwrap();
        let start = SystemTime::UNIX_EPOCH + Duration::from_secs(60);
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("base")).unwrap();
        fs::write(path("lock"), "").unwrap();
        fs::write(path("library"), "from the image").unwrap();
        fs::File::open(path("library"))
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH)
            .unwrap();
        assert_eq!(modified_since(dir.path(), start), None);
        fs::write(path("base/table"), "rows").unwrap();
        assert_eq!(modified_since(dir.path(), start), Some("base/table".into()));
    }
}
