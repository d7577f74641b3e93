//! `/distribution`: resolves an image name to a digest.
//!
//! Clients call it before creating a service, to pin the image.

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
    system::go_arch,
};
use serde_json::json;
use shoal_api::v1;

pub(crate) const CALLS: &[Call] = &[served!(
    "GET",
    "/distribution/{image}/json",
    [],
    "returns an image's digest and platforms, from the cluster's nodes or else its registry",
    inspect
)];

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    crate::implicit_cluster::ensure(&app).await?;
    // The managers query the registry, so they need the client's credentials.
    let credential = request.login().unwrap_or_default();
    let response = app
        .shoald
        .control()
        .resolve_image(v1::ResolveImageRequest {
            reference,
            credential,
        })
        .await?;
    let digest = response.into_inner().digest;
    Ok(json(&json!({
        "Descriptor": {"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": 0},
        "Platforms": [{"architecture": go_arch(), "os": "linux"}],
    })))
}
