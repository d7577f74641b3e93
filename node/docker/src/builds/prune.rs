//! Prunes the build cache, for `POST /build/prune` and BuildKit's `Prune`.

use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
    time,
};
use serde_json::json;
use shoal_api::v1::{self, image_removal::Removal};

/// The filters on a record's fields, of which Shoal supports `id` and `type`.
const RECORD_FILTERS: [&str; 7] = [
    "id",
    "type",
    "parent",
    "description",
    "inuse",
    "shared",
    "private",
];

/// The other filters. Docker accepts the label filters of `system prune` here, and ignores them.
const OTHER_FILTERS: [&str; 4] = ["until", "unused-for", "label", "label!"];

pub(super) async fn prune(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&[&RECORD_FILTERS[..], &OTHER_FILTERS[..]].concat())?;
    let used_before = match [filters.values("until"), filters.values("unused-for")]
        .concat()
        .as_slice()
    {
        [] => 0,
        [until] => time::parse("until", until)?.max(1),
        _ => {
            return Err(ApiError::bad_request(
                "filters expect only one value: until or unused-for",
            ));
        }
    };
    let keep: Option<i64> = request.number("keep-storage")?;
    let mut filter = v1::BuildCacheFilter {
        used_before,
        keep_bytes: u64::try_from(keep.unwrap_or(0)).unwrap_or(0),
        ..v1::BuildCacheFilter::default()
    };
    for name in RECORD_FILTERS {
        for value in filters.values(name) {
            add_record_filter(&mut filter, name, value)?;
        }
    }
    let (removed, bytes) = prune_cache(&app, filter).await?;
    let removed = Some(removed).filter(|removed| !removed.is_empty());
    Ok(json(&json!({"CachesDeleted": removed, "SpaceReclaimed": bytes})))
}

/// Restricts `filter` to the records whose field `name` matches `value`.
pub(crate) fn add_record_filter(
    filter: &mut v1::BuildCacheFilter,
    name: &str,
    value: &str,
) -> Result<(), ApiError> {
    let field = match name {
        "id" => &mut filter.id,
        "type" => &mut filter.r#type,
        other => return Err(ApiError::unsupported(format!("the build cache filter {other:?}"))),
    };
    if !field.is_empty() {
        return Err(ApiError::bad_request(format!(
            "filters expect only one value: {name}"
        )));
    }
    value.clone_into(field);
    Ok(())
}

/// Removes the selected records and returns their ids and the bytes reclaimed.
pub(crate) async fn prune_cache(
    app: &App,
    filter: v1::BuildCacheFilter,
) -> Result<(Vec<String>, u64), tonic::Status> {
    let request = v1::ImagePruneRequest {
        steps_only: true,
        cache: Some(filter),
        ..v1::ImagePruneRequest::default()
    };
    let pruned = app.shoald.local().image_prune(request).await?;
    let pruned = pruned.into_inner();
    let removed = pruned
        .removed
        .into_iter()
        .filter_map(|removal| match removal.removal {
            Some(Removal::Deleted(id)) => Some(id),
            Some(Removal::Untagged(_)) | None => None,
        });
    Ok((removed.collect(), pruned.reclaimed_bytes))
}
