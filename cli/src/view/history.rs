//! Renders an image's build steps as rows of `image history`.
//!
//! The steps come from the image config. A layer without a history entry still gets a row.

use super::{ellipsis, short_id};
use crate::{
    output::{Column, Listing},
    units::{ago, human_size},
};
use anyhow::{Context, Result};
use serde_json::Value;
use shoal_api::v1::ImageInspectResponse;
use shoal_core::model::WallTime;

const COLUMNS: &[Column] = &[
    Column::new("ID", "IMAGE"),
    Column::new("CreatedSince", "CREATED"),
    Column::new("CreatedBy", "CREATED BY"),
    Column::new("Size", "SIZE"),
    Column::new("Comment", "COMMENT"),
    Column::hidden("CreatedAt", "CREATED AT"),
];

/// Maximum width of a command in a table, as in Docker.
const COMMAND_WIDTH: usize = 45;

/// Display options of `image history`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryOptions {
    pub(crate) human: bool,
    pub(crate) no_trunc: bool,
}

pub(crate) fn listing(
    image: &ImageInspectResponse,
    options: HistoryOptions,
    now: WallTime,
) -> Result<Listing> {
    let config: Value = serde_json::from_slice(&image.config_json).context("the image cannot be read")?;
    let mut layers = image.layer_bytes.iter().copied();
    let mut steps = Vec::new();
    for step in config["history"].as_array().into_iter().flatten() {
        let has_layer = step["empty_layer"] != true;
        let size = has_layer.then(|| layers.next()).flatten();
        steps.push((step.clone(), size.unwrap_or(0)));
    }
    steps.extend(layers.map(|size| (Value::Null, size)));
    let id = image.image.as_ref().map_or("", |image| image.id.as_str());
    let id = if options.no_trunc {
        id.to_owned()
    } else {
        short_id(id.trim_start_matches("sha256:"), false)
    };
    let mut listing = Listing::new(COLUMNS);
    for (index, (step, size)) in steps.iter().rev().enumerate() {
        let text = |key: &str| step[key].as_str().unwrap_or_default();
        let created = text("created");
        let time = created.parse::<jiff::Timestamp>().ok();
        let time = time.and_then(|time| i64::try_from(time.as_nanosecond()).ok());
        let since = match time {
            Some(time) if options.human => ago(WallTime(time), now),
            Some(_) => created.to_owned(),
            None => "N/A".to_owned(),
        };
        let command = text("created_by").replace('\t', " ");
        listing.push(vec![
            (if index == 0 { id.as_str() } else { "<missing>" }).into(),
            since.into(),
            ellipsis(&command, COMMAND_WIDTH, options.no_trunc).into(),
            if options.human {
                human_size(*size)
            } else {
                size.to_string()
            }
            .into(),
            text("comment").into(),
            created.into(),
        ]);
    }
    Ok(listing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::ListArgs;
    use serde_json::json;
    use shoal_api::v1::Image;

    #[test]
    fn lists_newest_first_with_layer_sizes() {
        let step = |by: &str, empty: bool| json!({"created": "2024-01-02T03:04:05Z", "created_by": by, "empty_layer": empty});
        let config = json!({"history": [step("ADD\trootfs /", false), step("ENV A=1", true), step("COPY x /", false)]});
        let image = ImageInspectResponse {
            image: Some(Image {
                id: format!("sha256:{}", "ab".repeat(32)),
                ..Image::default()
            }),
            config_json: config.to_string().into_bytes(),
            layer_bytes: vec![4_260_000, 5, 7],
            ..ImageInspectResponse::default()
        };
        let now = WallTime(1_704_164_645_000_000_000 + 120_000_000_000);
        let render = |human, format: &str| {
            let options = HistoryOptions {
                human,
                no_trunc: false,
            };
            let args = ListArgs {
                format: Some(format.parse().unwrap()),
                quiet: false,
            };
            listing(&image, options, now).unwrap().render(&args).unwrap()
        };
        assert_eq!(
            render(true, "{{.ID}}|{{.CreatedSince}}|{{.CreatedBy}}|{{.Size}}"),
            "abababababab|N/A||7B\n\
             <missing>|2 minutes ago|COPY x /|5B\n\
             <missing>|2 minutes ago|ENV A=1|0B\n\
             <missing>|2 minutes ago|ADD rootfs /|4.26MB\n"
        );
        let plain = render(false, "{{.CreatedSince}} {{.Size}}");
        assert!(plain.ends_with("2024-01-02T03:04:05Z 4260000\n"), "{plain}");
    }
}
