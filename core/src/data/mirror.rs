//! Mirrored volumes. DRBD copies the blocks, and these rules decide which node may write.
//!
//! `record` is the store's half of the protocol and `protocol` is a node's. Neither uses a clock for safety. `steering` has
//! the leader's requests, none of which can lose data, and `placement` ties tasks and standbys to nodes.

pub mod placement;
pub mod protocol;
pub mod record;
pub mod status;
pub mod steering;

use crate::{
    model::{Mirror, MirrorPhase},
    store::StoreView,
};

/// Each mirror has two addresses in one /24.
pub const MAX_MIRRORS: u32 = 128;
/// The sizes of a mirror. The smallest fits a journal.
pub const SIZES: std::ops::RangeInclusive<u64> = 64 << 20..=8 << 40;
/// The UDP port of the WireGuard link between the copies.
pub const PORT: u16 = 51878;

pub fn of<'a>(view: &'a StoreView, name: &str) -> Option<&'a Mirror> {
    view.cluster_volume(name)?
        .mirror
        .as_ref()
        .filter(|it| it.phase != MirrorPhase::Ended)
}

pub fn all(view: &StoreView) -> impl Iterator<Item = (&String, &Mirror)> {
    view.cluster_volumes().filter_map(|it| {
        Some((
            &it.name,
            it.mirror.as_ref().filter(|it| it.phase != MirrorPhase::Ended)?,
        ))
    })
}
