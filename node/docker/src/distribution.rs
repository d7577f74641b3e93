//! `/distribution`: resolves an image name to a digest.
//!
//! Clients call it before creating a service, to pin the image.

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    images::transfer::login_for,
    request::Request,
    response::{HttpResponse, json},
    shoald::request_id,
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
    if let Some(login) = login_for(request.login(), &reference) {
        let rpc = v1::KeepLoginRequest {
            login: Some(login),
            services: Vec::new(),
            request_id: request_id(),
        };
        app.shoald.images().keep_login(rpc).await?;
    }
    let response = app
        .shoald
        .control()
        .resolve_image(v1::ResolveImageRequest { reference })
        .await?;
    let digest = response.into_inner().digest;
    Ok(json(&json!({
        "Descriptor": {"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": 0},
        "Platforms": [{"architecture": go_arch(), "os": "linux"}],
    })))
}
