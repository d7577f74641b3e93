//! `/distribution`: the digest that an image's name stands for.
//!
//! Clients ask for it before they make a service, and pin the service to it.

use crate::{
    answer::{Answer, json},
    calls::{App, Call, served},
    images::transfer::login_for,
    refusal::Refusal,
    request::Request,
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

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    // The managers ask the registry, as the user who is logged in there.
    if let Some(login) = login_for(request.login()?, &reference) {
        let asked = v1::KeepLoginRequest {
            login: Some(login),
            request_id: request_id(),
        };
        app.shoald.images().keep_login(asked).await?;
    }
    let found = app
        .shoald
        .control()
        .resolve_image(v1::ResolveImageRequest { reference })
        .await?;
    let digest = found.into_inner().digest;
    Ok(json(&json!({
        "Descriptor": {"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": 0},
        "Platforms": [{"architecture": go_arch(), "os": "linux"}],
    })))
}
