//! `/system/df`: disk usage of this node's images, containers and volumes.
//!
//! Cached build steps count as images, so the build cache is always empty.

use crate::{
    calls::App,
    containers,
    error::ApiError,
    images,
    request::Request,
    response::{HttpResponse, json},
    volumes,
};
use serde_json::{Value, json};
use shoal_api::v1;

const TYPES: [&str; 4] = ["container", "image", "volume", "build-cache"];

pub(super) async fn usage(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let types = request.texts("type");
    if let Some(other) = types.iter().find(|text| !TYPES.contains(&text.as_str())) {
        return Err(ApiError::bad_request(format!("unknown object type: {other}")));
    }
    let mut usage = app
        .shoald
        .local()
        .disk_usage(v1::DiskUsageRequest {})
        .await?
        .into_inner();
    let containers = containers::users::all(&app).await?;
    for volume in usage.volumes.iter_mut().filter_map(|usage| usage.volume.as_mut()) {
        volumes::count_users(volume, &containers);
    }
    for image in usage.images.iter_mut().filter_map(|usage| usage.image.as_mut()) {
        let count = containers
            .iter()
            .filter(|container| container.image == image.digest)
            .count();
        image.containers = image.containers.max(u32::try_from(count).unwrap_or(u32::MAX));
    }
    let mut details = details(&usage);
    details["Containers"] = containers::all_with_sizes(&app, &usage.containers).await?.into();
    let keys = [
        ("container", "Containers"),
        ("image", "Images"),
        ("volume", "Volumes"),
        ("build-cache", "BuildCache"),
    ];
    for (kind, key) in keys {
        if !types.is_empty() && !types.iter().any(|requested| requested == kind) {
            details[key] = Value::Null;
        }
    }
    if details["Images"].is_null() {
        details["LayersSize"] = 0.into();
    }
    Ok(json(&details))
}

fn details(usage: &v1::DiskUsageResponse) -> Value {
    let image = |usage: &v1::ImageUsage| {
        let info = usage.image.as_ref()?;
        let mut image = images::summary(info);
        image["Size"] = usage.bytes.into();
        image["SharedSize"] = usage.shared_bytes.into();
        // Report at least 1 for an image in use. Clients' totals only depend on whether the count is
        // non-zero.
        image["Containers"] = info.containers.max(usage.in_use.into()).into();
        Some(image)
    };
    let volume = |usage: &v1::VolumeUsage| {
        let info = usage.volume.as_ref()?;
        let ref_count = usize::try_from(info.containers)
            .unwrap_or(0)
            .max(info.users.len());
        let mut volume = volumes::details(info);
        volume["UsageData"] = json!({"Size": usage.bytes, "RefCount": ref_count});
        Some(volume)
    };
    json!({
        "LayersSize": usage.images_bytes,
        "Images": usage.images.iter().filter_map(image).collect::<Vec<_>>(),
        "Volumes": usage.volumes.iter().filter_map(volume).collect::<Vec<_>>(),
        "BuildCache": [],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_sizes_and_ref_counts() {
        let usage = v1::DiskUsageResponse {
            images: vec![v1::ImageUsage {
                image: Some(v1::Image::default()),
                bytes: 9,
                shared_bytes: 2,
                in_use: true,
            }],
            volumes: vec![v1::VolumeUsage {
                volume: Some(v1::Volume {
                    users: vec!["web.1".to_owned()],
                    ..v1::Volume::default()
                }),
                bytes: 5,
            }],
            images_bytes: 9,
            ..v1::DiskUsageResponse::default()
        };
        let details = details(&usage);
        assert_eq!(details["Images"][0]["Containers"], 1);
        assert_eq!(
            details["Volumes"][0]["UsageData"],
            json!({"Size": 5, "RefCount": 1})
        );
        assert_eq!(details["LayersSize"], 9);
    }
}
