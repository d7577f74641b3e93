//! Records in a volume's labels where its files came from, and decides from that whether a seed may replace them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::files::Files;
use crate::volumes::VolumeSpec;
use crate::volumes::record::VolumeRecord;

/// Volume label with the digest of the files as they were seeded.
pub const SEEDED_DIGEST_LABEL: &str = "shoal.project.digest";

/// Volume label with the latest time at which its seed was chosen.
const CHOSEN_LABEL: &str = "shoal.project.chosen-at";

/// Marks a restored volume until a container next mounts it.
const RESTORED_LABEL: &str = "shoal.project.restored";

/// A seeded digest that no files have.
const NO_DIGEST: &str = "restored";

impl VolumeSpec {
    /// Records that the files come from a backup, so that a container with another seed does not undo the restore.
    pub fn mark_restored(&mut self) {
        if self.labels.contains_key(SEEDED_DIGEST_LABEL) {
            self.labels.insert(RESTORED_LABEL.to_owned(), String::new());
        }
    }

    /// Records that a user has supplied the files. A seed with the same files then takes over.
    pub fn mark_imported(&mut self) {
        self.labels.remove(SEEDED_DIGEST_LABEL);
        self.labels.remove(RESTORED_LABEL);
    }
}

pub(super) fn set_seeded(record: &mut VolumeRecord, files: Option<&Files>, chosen_at: Option<u64>) {
    let digest = files.map(|files| (SEEDED_DIGEST_LABEL.to_owned(), files.without_caches().digest()));
    let time = chosen_at.map(|time| (CHOSEN_LABEL.to_owned(), time.to_string()));
    record.labels.extend(digest.into_iter().chain(time));
}

/// Notes that a container mounts the volume. Returns whether it brings another seed, and not one that a later deploy or
/// rollback has superseded.
pub(super) fn review(record: &mut VolumeRecord, spec: &VolumeSpec, chosen_at: Option<u64>) -> bool {
    // The labels name the seed.
    let mut labels = spec.labels.iter();
    let is_same = labels.all(|(key, value)| record.labels.get(key) == Some(value));
    if record.labels.remove(RESTORED_LABEL).is_some() && !is_same {
        let label = SEEDED_DIGEST_LABEL.to_owned();
        record.labels.insert(label, NO_DIGEST.to_owned());
    }
    let recorded = record.labels.get(CHOSEN_LABEL).and_then(|text| text.parse().ok());
    // A clock that was once ahead must not block all later deploys.
    let recorded = recorded.filter(|time| UNIX_EPOCH + Duration::from_nanos(*time) <= SystemTime::now());
    if chosen_at
        .zip(recorded)
        .is_some_and(|(chosen, last)| chosen < last)
    {
        return false;
    }
    if is_same {
        set_seeded(record, None, chosen_at);
    }
    !is_same
}

/// Returns the digest that equals the seeded one if no container has changed the files. Before 0.4, that included caches.
pub(super) fn current_digest(record: &VolumeRecord, files: &Files) -> String {
    let whole = files.digest();
    match record.labels.get(SEEDED_DIGEST_LABEL) {
        Some(seeded) if *seeded != whole => files.without_caches().digest(),
        Some(_) | None => whole,
    }
}

/// Returns whether replacing the files loses nothing, now or later. Files that a container has written stay data even
/// if a seed has copies of them.
pub(super) fn may_replace(record: &VolumeRecord, old: &Files, new: &Files) -> bool {
    match record.labels.get(SEEDED_DIGEST_LABEL) {
        Some(seeded) => *seeded == current_digest(record, old),
        None => old.is_empty() || old == new,
    }
}
