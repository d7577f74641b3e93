//! The names of the anonymous volumes that belong to the replicas of services.
//!
//! A name follows from the service's name, the slot and the path, so the volume is found again after a move, a restore or a new
//! deploy. Only the node knows which paths an image declares. Backups are stored under these names, so they must never change.

use crate::model::{Service, ServiceId, Slot, container_id::to_hex};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Separates the replica from the path.
const MARKER: &str = ".anonymous.";

/// The number of a path's last characters that a name shows.
const MAX_SHOWN_CHARS: usize = 40;

/// The replica that an anonymous volume belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSlot<'a> {
    /// The service's name.
    pub service: &'a str,
    /// The replica's number, or 0 in a global service.
    pub number: u32,
}

/// The service that has last mounted a replica's anonymous volume. A later service of the same name gets another volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeOwner {
    pub service: ServiceId,
    /// Whether the volume stays on its node after the service is removed, as under Compose.
    pub is_outlasted: bool,
}

impl<'a> VolumeSlot<'a> {
    pub fn new(service: &'a str, slot: &Slot) -> Self {
        let number = match slot {
            Slot::Replica(number) => *number,
            Slot::Node(_) => 0,
        };
        Self { service, number }
    }

    /// Returns the replica that the volume belongs to, or `None` for any other volume, including a renamed copy.
    pub fn of_volume(name: &'a str) -> Option<Self> {
        let (replica, path) = name.rsplit_once(MARKER)?;
        let (service, number) = replica.rsplit_once('.')?;
        let number = number.parse().ok()?;
        (!path.contains('.') && !name.contains('/')).then_some(Self { service, number })
    }

    /// Returns whether a mount's name or template spells out the form of a replica's volume.
    pub fn may_match(text: &str) -> bool {
        text.contains(MARKER)
    }

    /// Returns the text with which the names of all the replica's volumes begin.
    pub fn prefix(self) -> String {
        format!("{}.{}{MARKER}", self.service, self.number)
    }

    /// Returns the name of the replica's volume at `path`.
    pub fn volume(self, path: &str) -> String {
        let parts = Vec::from_iter(path.split('/').filter(|part| !matches!(*part, "" | ".")));
        let path = parts.join("/");
        let shown = path.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let shown = &shown[shown.len().saturating_sub(MAX_SHOWN_CHARS)..];
        let hash = to_hex(&Sha256::digest(&path)[..3]);
        format!("{}{shown}-{hash}", self.prefix())
    }
}

impl Service {
    /// Returns whether the anonymous volumes of the slot outlive its tasks. Those of a canary, of a job and of a one-off run do not.
    pub fn keeps_anonymous_volumes(&self, slot: &Slot) -> bool {
        let spec = &self.spec;
        spec.own.is_none()
            && spec.lifecycle.run_of.is_none()
            && spec.lifecycle.hook_of.is_none()
            && !spec.lifecycle.is_removed_at_end
            && !slot.is_canary()
            && (!spec.mode.is_job() || spec.task.container.keeps_files())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const DB: VolumeSlot<'_> = VolumeSlot {
        service: "shop_db",
        number: 1,
    };

    #[test]
    fn names_never_change() {
        assert_eq!(DB.volume("/data"), "shop_db.1.anonymous.data-3a6eb0");
        assert_eq!(DB.volume("/data/"), DB.volume("//data"));
        assert_ne!(DB.volume("/a/b"), DB.volume("/a-b"));
    }

    #[test]
    fn a_renamed_copy_belongs_to_no_replica() {
        let copy = format!("{}.before-20270109-120000", DB.volume("/data"));
        for name in [copy.as_str(), "shop_db", "/srv/db.1.anonymous.data"] {
            assert_eq!(VolumeSlot::of_volume(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn any_path_yields_a_valid_name_of_its_replica(service in "[a-z][a-z0-9_.-]{0,62}", number: u32, path in "\\PC{0,300}") {
            let slot = VolumeSlot { service: &service, number };
            let name = slot.volume(&path);
            prop_assert_eq!(VolumeSlot::of_volume(&name), Some(slot));
            prop_assert!(name.len() <= 150);
            prop_assert!(name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte)));
        }
    }
}
