//! Removes and prunes images, with Docker's rules for images that containers use.
//!
//! A container needs its image until it is removed. A forced removal therefore takes only the names, and the
//! image stays as a dangling one.

use super::inspect_image;
use crate::{
    calls::App,
    containers::users::{self, ContainerUse},
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
};
use serde_json::json;
use shoal_api::v1;

pub(super) async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let force = request.flag("force");
    let image = inspect_image(&app, reference.clone())
        .await?
        .image
        .unwrap_or_default();
    let mut containers = users::all(&app).await?;
    containers.retain(|container| container.image == image.digest);
    if let Some(conflict) = conflict(&reference, force, &image, &containers) {
        return Err(ApiError::conflict(conflict));
    }
    let rpc = v1::ImageRemoveRequest {
        reference,
        force,
        names_only: !containers.is_empty(),
    };
    let removed = app.shoald.local().image_remove(rpc).await?.into_inner();
    let untagged = removed.untagged.iter().map(|name| json!({"Untagged": name}));
    let deleted = removed.deleted.iter().map(|id| json!({"Deleted": id}));
    Ok(json(&untagged.chain(deleted).collect()))
}

fn is_id(reference: &str, image: &v1::Image) -> bool {
    let digits = image.id.trim_start_matches("sha256:");
    digits.starts_with(reference.trim_start_matches("sha256:"))
}

/// Returns Docker's reason for refusing to remove an image that `containers` use.
fn conflict(reference: &str, force: bool, image: &v1::Image, containers: &[ContainerUse]) -> Option<String> {
    let container = containers.iter().max_by_key(|container| container.is_running)?;
    let id = image.id.trim_start_matches("sha256:");
    let user = &container.id;
    match (is_id(reference, image), container.is_running, force) {
        (true, true, _) => Some(format!(
            "conflict: unable to delete {id:.12} (cannot be forced) - image is being used by running container {user:.12}"
        )),
        (true, false, false) => Some(format!(
            "conflict: unable to delete {id:.12} (must be forced) - image is being used by stopped container {user:.12}"
        )),
        (false, _, false) if image.references.len() <= 1 => Some(format!(
            "conflict: unable to remove repository reference {reference:?} (must force) - container {user:.12} is using its referenced image {id:.12}"
        )),
        _ => None,
    }
}
