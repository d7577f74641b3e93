//! Renders deleted volumes as rows of `volume ls --deleted`.

use crate::{
    output::{Column, Listing},
    units::{ago, human_duration, human_size, rfc3339, since},
};
use anyhow::Result;
use shoal_api::v1::NodeTrash;
use shoal_core::model::{DeletedVolume, WallTime};
use std::time::Duration;

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "VOLUME NAME"),
    Column::new("Node", "NODE"),
    Column::new("Stack", "STACK"),
    Column::new("Size", "SIZE"),
    Column::new("Deleted", "DELETED"),
    Column::new("Remaining", "KEPT FOR"),
    Column::hidden("DeletedAt", "DELETED AT"),
];

pub(crate) fn listing(nodes: Vec<NodeTrash>, now: WallTime) -> Result<Listing> {
    let mut rows = Vec::new();
    for trash in nodes {
        for volume in trash.volumes {
            rows.push((
                DeletedVolume::try_from(volume)?,
                trash.hostname.clone(),
                Duration::from_nanos(trash.period_ns),
            ));
        }
    }
    rows.sort_by(|(one, ..), (other, ..)| {
        (one.restored_name(), one.deleted_at).cmp(&(other.restored_name(), other.deleted_at))
    });
    let mut listing = Listing::new(COLUMNS);
    for (volume, node, period) in rows {
        listing.push(vec![
            volume.id.as_str().into(),
            volume.restored_name().into(),
            node.into(),
            volume.stack.as_str().into(),
            human_size(volume.size).into(),
            ago(volume.deleted_at, now).into(),
            human_duration(period.saturating_sub(since(volume.deleted_at, now))).into(),
            rfc3339(volume.deleted_at).into(),
        ]);
    }
    Ok(listing)
}

/// Describes the period of a trash within a sentence.
pub(crate) fn describe_period(period: Duration) -> String {
    if period.is_zero() {
        return "off".to_owned();
    }
    human_duration(period).to_lowercase()
}
