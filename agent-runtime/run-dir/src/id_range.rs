//! The host's user and group IDs that belong to one container's user namespace.

use serde::{Deserialize, Serialize};

/// A range of [`IdRange::SIZE`] IDs of the host, for both users and groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdRange {
    /// The host's ID for root in the container.
    pub first: u32,
}

impl IdRange {
    /// Covers the IDs that distributions assign, up to `nobody`.
    pub const SIZE: u32 = 1 << 16;

    /// Returns the host's ID for an ID in the container, or `None` if that is beyond the range.
    pub fn host_id(self, id: u32) -> Option<u32> {
        (id < Self::SIZE).then(|| self.first + id)
    }

    /// Returns the ID that the container sees for an ID of the host. As in the kernel, a foreign one is `nobody`.
    pub fn container_id(self, host_id: u32) -> u32 {
        const NOBODY: u32 = 65_534;
        let id = host_id.checked_sub(self.first);
        id.filter(|id| *id < Self::SIZE).unwrap_or(NOBODY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_only_ids_within_the_range() {
        let range = IdRange { first: 1 << 20 };
        assert_eq!(
            [0, 65_535, 65_536].map(|id| range.host_id(id)),
            [Some(1 << 20), Some(0x10_ffff), None]
        );
        let seen = [0, 1 << 20, 0x10_0005, 0x11_0000].map(|id| range.container_id(id));
        assert_eq!(seen, [65_534, 0, 5, 65_534]);
    }
}
