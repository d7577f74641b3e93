//! `POST /containers/create`: looks up what a request refers to, and has the managers store the container.

use super::{
    super::{
        document::{Document, text},
        inspect::{find_image, image_config},
        kernel::Kernel,
        links, mounts, names,
        resolve::{ResolvedContainer, SELF, local_reference},
        sharing, users,
    },
    CreateRequest, platform, random_name, verify,
};
use crate::{
    calls::App,
    error::ApiError,
    implicit_cluster,
    request::Request,
    response::{HttpResponse, created},
    shoald::request_id,
};
use http::StatusCode;
use serde_json::json;
use shoal_api::v1;
use shoal_core::model::{ContainerSpec, Mount, MountSource, is_anonymous_volume_of};
use std::path::Path;

pub(in crate::containers) async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = match request.text("name") {
        "" => random_name(),
        name => names::check(name)?.to_owned(),
    };
    let version = request.version();
    let kernel = Kernel::get();
    let platform = request.text("platform").to_owned();
    let mut document = Document::decode(&request.json().await?)?;
    let mut warnings = verify::request(&mut document, version, kernel)?;
    sharing::resolve(&app, &mut document.host).await?;
    let reference = text(&document.config["Image"]).to_owned();
    let mut parsed = CreateRequest::read(&name, document, version, kernel)?;
    check_bind_sources(&parsed.spec.task.container)?;
    let Some(inspected) = find_image(&app, &reference).await else {
        // On 404 the client pulls the image and retries.
        return Err(ApiError::not_found(format!("No such image: {reference}")));
    };
    let config = image_config(Some(&inspected));
    warnings.extend(platform::check(&platform, &reference, &config)?);
    let mut inherited = Vec::new();
    for (other, read_only) in &parsed.volumes_from {
        inherited.extend(mounts_of(&app, other, *read_only).await?);
    }
    let volumes = volume_requests(&parsed.spec.task.container.mounts);
    let created_with = parsed.complete(
        &inspected.image.unwrap_or_default(),
        &config["config"],
        inherited,
        kernel,
    )?;
    implicit_cluster::ensure(&app).await?;
    crate::networks::members::merge_primary(&app, &mut parsed.spec.task.networks).await;
    links::join(&app, &mut parsed.spec, &parsed.links).await?;
    // Plain volumes follow the container, which is rejected if a service has such a volume on another node.
    let (plain, others): (Vec<_>, Vec<_>) = volumes
        .into_iter()
        .partition(|rpc| rpc.options.is_empty() && matches!(rpc.driver.as_str(), "" | "local"));
    for rpc in others {
        app.shoald.local().volume_create(rpc).await?;
    }
    let container = parsed.spec.task.container.clone();
    let message = v1::CreateContainerRequest {
        node: SELF.to_owned(),
        spec: Some(parsed.spec.into()),
        request_id: request_id(),
        no_resolve_image: true,
        unless_stopped: parsed.unless_stopped,
        awaits_client: false,
        created_with: created_with.to_string(),
        listed: false,
    };
    let response = app.shoald.containers().create_container(message).await;
    let response = response
        .map_err(|status| not_the_image(status.into()))?
        .into_inner();
    let mut anonymous = volume_requests(&mounts::all(&response.id, &container, &config));
    anonymous.retain(|rpc| is_anonymous_volume_of(&response.id, &rpc.name));
    create_volumes(&app, &response.id, [plain, anonymous].concat()).await?;
    Ok(created(&json!({"Id": response.id, "Warnings": warnings})))
}

/// Turns 404 into 400. The missing object is not the image, but on 404 clients pull the image and retry.
pub(in crate::containers) fn not_the_image(mut error: ApiError) -> ApiError {
    if error.status == StatusCode::NOT_FOUND {
        error.status = StatusCode::BAD_REQUEST;
    }
    error
}

/// Rejects a missing bind source that the node would not create.
fn check_bind_sources(container: &ContainerSpec) -> Result<(), ApiError> {
    for mount in &container.mounts {
        // The node substitutes its own socket for Docker's.
        if let MountSource::Bind {
            path, create: false, ..
        } = &mount.source
            && !path.ends_with("/run/docker.sock")
            && Path::new(path).try_exists().is_ok_and(|exists| !exists)
        {
            return Err(ApiError::bad_request(format!(
                "invalid mount config for type \"bind\": bind source path does not exist: {path}"
            )));
        }
    }
    Ok(())
}

/// Creates volumes of a new container. If that fails, removes the container.
async fn create_volumes(app: &App, id: &str, requests: Vec<v1::VolumeCreateRequest>) -> Result<(), ApiError> {
    for rpc in requests {
        if let Err(status) = app.shoald.local().volume_create(rpc).await {
            let removal = v1::RemoveContainerRequest {
                container: Some(local_reference(id)),
                request_id: request_id(),
                force: true,
            };
            app.shoald.containers().remove_container(removal).await?;
            users::remove_anonymous_volumes(app, id).await?;
            return Err(status.into());
        }
    }
    Ok(())
}

/// Returns the requests that create the volumes that have a name. In Docker they exist before the start.
fn volume_requests(mounts: &[Mount]) -> Vec<v1::VolumeCreateRequest> {
    let request = |mount: &Mount| match &mount.source {
        MountSource::Volume {
            name, driver, labels, ..
        } => Some(v1::VolumeCreateRequest {
            name: name.clone()?,
            driver: driver.name.clone(),
            options: driver.options.clone().into_iter().collect(),
            labels: labels.clone().into_iter().collect(),
        }),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    };
    mounts.iter().filter_map(request).collect()
}

/// Returns the binds and volumes of another container, for `VolumesFrom`.
async fn mounts_of(app: &App, name: &str, read_only: bool) -> Result<Vec<Mount>, ApiError> {
    let other = ResolvedContainer::get(app, name).await.map_err(not_the_image)?;
    let spec: ContainerSpec = other.spec().try_into()?;
    let image = find_image(app, spec.image_digest.as_ref().unwrap_or(&spec.image)).await;
    let mut all = mounts::all(&other.id(), &spec, &image_config(image.as_ref()));
    all.retain(|mount| {
        matches!(
            mount.source,
            MountSource::Bind { .. } | MountSource::Volume { name: Some(_), .. }
        )
    });
    for mount in &mut all {
        mount.read_only |= read_only;
    }
    Ok(all)
}
