//! Renders a node's volumes as rows of `volume ls` and as JSON.
//!
//! The default table has Docker's two columns; the others are available to `--format`.

use super::format_labels;
use crate::{
    output::{Column, Listing},
    units::rfc3339,
};
use serde_json::{Value, json};
use shoal_api::v1::Volume;
use shoal_core::model::WallTime;

const COLUMNS: &[Column] = &[
    // This hidden column comes first because `-q` prints the first column. The table shows the name after the
    // driver, as Docker does.
    Column::hidden("Name", "VOLUME NAME"),
    Column::new("Driver", "DRIVER"),
    Column::new("VolumeName", "VOLUME NAME"),
    Column::hidden("Mountpoint", "MOUNTPOINT"),
    Column::hidden("Scope", "SCOPE"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("CreatedAt", "CREATED AT"),
    Column::hidden("Links", "LINKS"),
    Column::hidden("Anonymous", "ANONYMOUS"),
    // Docker has these in every row, but fills them in only for `system df` and cluster volumes.
    Column::hidden("Size", "SIZE"),
    Column::hidden("Status", "STATUS"),
    Column::hidden("Availability", "AVAILABILITY"),
    Column::hidden("Group", "GROUP"),
];

pub(crate) fn listing(volumes: &[Volume]) -> Listing {
    let mut volumes: Vec<_> = volumes.iter().collect();
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    let mut listing = Listing::new(COLUMNS);
    for volume in volumes {
        listing.push(vec![
            volume.name.as_str().into(),
            volume.driver.clone().into(),
            volume.name.as_str().into(),
            volume.path.as_str().into(),
            scope(volume).into(),
            format_labels(&volume.labels).into(),
            rfc3339(WallTime(volume.created_at)).into(),
            volume.containers.to_string().into(),
            volume.anonymous.into(),
            "N/A".into(),
            "N/A".into(),
            "N/A".into(),
            "N/A".into(),
        ]);
    }
    listing
}

fn scope(volume: &Volume) -> &'static str {
    if volume.global { "global" } else { "local" }
}

/// Returns Docker's keys plus the tasks that use the volume.
pub(crate) fn json(volume: &Volume) -> Value {
    json!({
        "CreatedAt": rfc3339(WallTime(volume.created_at)),
        "Driver": volume.driver,
        "Labels": volume.labels,
        "Mountpoint": volume.path,
        "Name": volume.name,
        "Options": volume.options,
        "Scope": scope(volume),
        "Tasks": volume.users,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::ListArgs;

    #[test]
    fn json_and_table_match_docker() {
        let pairs = |key: &str, value: &str| [(key.to_owned(), value.to_owned())].into();
        let volume = Volume {
            name: "data".to_owned(),
            path: "/var/lib/shoal/volumes/data".to_owned(),
            labels: pairs("team", "a"),
            options: pairs("type", "tmpfs"),
            users: vec!["web.1".to_owned()],
            driver: "local".to_owned(),
            ..Volume::default()
        };
        assert_eq!(
            json(&volume),
            json!({
                "CreatedAt": "1970-01-01T00:00:00Z",
                "Driver": "local",
                "Labels": {"team": "a"},
                "Mountpoint": "/var/lib/shoal/volumes/data",
                "Name": "data",
                "Options": {"type": "tmpfs"},
                "Scope": "local",
                "Tasks": ["web.1"],
            })
        );
        let table = listing(&[volume]).render(&ListArgs::default()).unwrap();
        assert_eq!(table, "DRIVER    VOLUME NAME\nlocal     data\n");
    }
}
