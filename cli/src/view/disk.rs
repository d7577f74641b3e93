//! Renders a node's disk usage: one row per kind for `system df`, and one table per kind for `system df -v`.
//!
//! Layers shared between images count once in the total.

use super::{container, image, short_id};
use crate::{
    output::{Column, ListArgs, Listing},
    units::human_size,
};
use anyhow::Result;
use shoal_api::v1::{ContainerUsage, DiskUsageResponse, VolumeUsage};
use shoal_core::model::WallTime;

const SUMMARY: &[Column] = &[
    Column::new("Type", "TYPE"),
    Column::new("TotalCount", "TOTAL"),
    Column::new("Active", "ACTIVE"),
    Column::new("Size", "SIZE"),
    Column::new("Reclaimable", "RECLAIMABLE"),
];

/// One row of the summary.
struct SummaryRow {
    name: &'static str,
    total: usize,
    active: usize,
    bytes: u64,
    reclaimable: u64,
}

pub(crate) fn summary(usage: &DiskUsageResponse) -> Listing {
    let runs = |item: &ContainerUsage| item.container.as_ref().is_some_and(|item| item.pid.is_some());
    let is_used = |item: &VolumeUsage| item.volume.as_ref().is_some_and(|item| !item.users.is_empty());
    let containers = &usage.containers;
    let volumes = &usage.volumes;
    let kinds = [
        SummaryRow {
            name: "Images",
            total: usage.images.len(),
            active: usage.images.iter().filter(|image| image.in_use).count(),
            bytes: usage.images_bytes,
            reclaimable: usage.images_reclaimable_bytes,
        },
        SummaryRow {
            name: "Containers",
            total: containers.len(),
            active: containers.iter().filter(|item| runs(item)).count(),
            bytes: containers.iter().map(|item| item.bytes).sum(),
            reclaimable: containers
                .iter()
                .filter(|item| !runs(item))
                .map(|item| item.bytes)
                .sum(),
        },
        SummaryRow {
            name: "Local Volumes",
            total: volumes.len(),
            active: volumes.iter().filter(|item| is_used(item)).count(),
            bytes: volumes.iter().map(|item| item.bytes).sum(),
            reclaimable: volumes
                .iter()
                .filter(|item| !is_used(item))
                .map(|item| item.bytes)
                .sum(),
        },
    ];
    let deleted_bytes = usage.deleted_volumes.iter().map(|volume| volume.size).sum();
    let trash = (!usage.deleted_volumes.is_empty()).then_some(SummaryRow {
        name: "Deleted Volumes",
        total: usage.deleted_volumes.len(),
        active: 0,
        bytes: deleted_bytes,
        reclaimable: deleted_bytes,
    });
    let mut listing = Listing::new(SUMMARY);
    for kind in kinds.into_iter().chain(trash) {
        let share = u128::from(kind.reclaimable) * 100;
        let reclaimable = match share.checked_div(u128::from(kind.bytes)) {
            Some(percent) => format!("{} ({percent}%)", human_size(kind.reclaimable)),
            None => human_size(0),
        };
        listing.push(vec![
            kind.name.into(),
            kind.total.to_string().into(),
            kind.active.to_string().into(),
            human_size(kind.bytes).into(),
            reclaimable.into(),
        ]);
    }
    listing
}

const IMAGES: &[Column] = &[
    Column::new("Repository", "REPOSITORY"),
    Column::new("Tag", "TAG"),
    Column::new("ID", "IMAGE ID"),
    Column::new("CreatedSince", "CREATED"),
    Column::new("Size", "SIZE"),
    Column::new("SharedSize", "SHARED SIZE"),
    Column::new("UniqueSize", "UNIQUE SIZE"),
    Column::new("Containers", "CONTAINERS"),
];

const CONTAINERS: &[Column] = &[
    Column::new("ID", "CONTAINER ID"),
    Column::new("Image", "IMAGE"),
    Column::new("Command", "COMMAND"),
    Column::new("LocalVolumes", "LOCAL VOLUMES"),
    Column::new("Size", "SIZE"),
    Column::new("RunningFor", "CREATED"),
    Column::new("Status", "STATUS"),
    Column::new("Names", "NAMES"),
];

const VOLUMES: &[Column] = &[
    Column::new("Name", "VOLUME NAME"),
    Column::new("Links", "LINKS"),
    Column::new("Size", "SIZE"),
];

const DELETED_VOLUMES: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "VOLUME NAME"),
    Column::new("Size", "SIZE"),
];

/// Renders one table each for images, containers and volumes.
pub(crate) fn details(usage: &DiskUsageResponse, now: WallTime) -> Result<String> {
    let mut images = Listing::new(IMAGES);
    for item in &usage.images {
        let Some(object) = &item.image else { continue };
        let (repository, tag) =
            image::repository_and_tag(object.references.first().map_or("", String::as_str));
        images.push(vec![
            repository.into(),
            tag.into(),
            short_id(object.id.trim_start_matches("sha256:"), false).into(),
            image::created_since(object, now).into(),
            human_size(item.bytes).into(),
            human_size(item.shared_bytes).into(),
            human_size(item.bytes.saturating_sub(item.shared_bytes)).into(),
            object.containers.to_string().into(),
        ]);
    }
    let mut containers = Listing::new(CONTAINERS);
    for item in &usage.containers {
        let Some(object) = &item.container else { continue };
        containers.push(vec![
            short_id(&object.id, false).into(),
            object.image.as_str().into(),
            container::command(object, false).into(),
            item.volumes.to_string().into(),
            human_size(item.bytes).into(),
            container::running_for(object, now).into(),
            container::status(object, now).into(),
            match object.service_name.as_str() {
                "" => object.task.clone(),
                _ => container::name(object),
            }
            .into(),
        ]);
    }
    let mut volumes = Listing::new(VOLUMES);
    for item in &usage.volumes {
        let Some(object) = &item.volume else { continue };
        volumes.push(vec![
            object.name.as_str().into(),
            object.containers.to_string().into(),
            human_size(item.bytes).into(),
        ]);
    }
    let table = |listing: &Listing| listing.render(&ListArgs::default());
    let mut text = format!(
        "Images space usage:\n\n{}\nContainers space usage:\n\n{}\nLocal Volumes space usage:\n\n{}",
        table(&images)?,
        table(&containers)?,
        table(&volumes)?
    );
    if !usage.deleted_volumes.is_empty() {
        let mut deleted = Listing::new(DELETED_VOLUMES);
        for volume in &usage.deleted_volumes {
            deleted.push(vec![
                volume.id.as_str().into(),
                volume.name.as_str().into(),
                human_size(volume.size).into(),
            ]);
        }
        text += &format!("\nDeleted Volumes space usage:\n\n{}", table(&deleted)?);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::v1::{Container, Image, ImageUsage, TaskState, Volume};

    #[test]
    fn summary_shows_reclaimable_space() {
        let usage = DiskUsageResponse {
            images: vec![ImageUsage {
                image: Some(Image {
                    id: format!("sha256:{}", "ab".repeat(32)),
                    references: vec!["app:1".to_owned()],
                    containers: 1,
                    ..Image::default()
                }),
                bytes: 5_000_000,
                shared_bytes: 1_000_000,
                in_use: true,
            }],
            images_bytes: 8_000_000,
            images_reclaimable_bytes: 2_000_000,
            containers: [(Some(7), 1000), (None, 3000)]
                .map(|(pid, bytes)| ContainerUsage {
                    container: Some(Container {
                        id: "cd".repeat(32),
                        pid,
                        state: TaskState::Running.into(),
                        ..Container::default()
                    }),
                    bytes,
                    volumes: 1,
                })
                .to_vec(),
            volumes: vec![VolumeUsage {
                volume: Some(Volume {
                    name: "data".to_owned(),
                    users: vec!["web.1".to_owned()],
                    ..Volume::default()
                }),
                bytes: 36,
            }],
            deleted_volumes: Default::default(),
        };
        let list = ListArgs {
            format: Some(
                "{{.Type}}|{{.TotalCount}}|{{.Active}}|{{.Size}}|{{.Reclaimable}}"
                    .parse()
                    .unwrap(),
            ),
            quiet: false,
        };
        assert_eq!(
            summary(&usage).render(&list).unwrap(),
            "Images|1|1|8MB|2MB (25%)\nContainers|2|1|4kB|3kB (75%)\nLocal Volumes|1|1|36B|0B (0%)\n"
        );
        let empty = summary(&DiskUsageResponse::default());
        assert!(empty.render(&list).unwrap().starts_with("Images|0|0|0B|0B\n"));
        let shown = details(&usage, WallTime(0)).unwrap();
        for words in ["app 1 abababababab N/A 5MB 1MB 4MB 1", "data 0 36B"] {
            let is_shown = |line: &str| line.split_whitespace().eq(words.split(' '));
            assert!(shown.lines().any(is_shown), "{words}: {shown}");
        }
    }
}
