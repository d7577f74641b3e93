//! `GET /containers/{id}/json`: gathers what an inspection shows from the managers and the node.

use super::{
    Inventory,
    kernel::{self, Kernel},
    resolve::ResolvedContainer,
    sizes,
    view::{self, ContainerView, InspectContext},
};
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
};
use serde_json::Value;
use shoal_api::v1;

pub(super) async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    super::task_lifecycle::reject_task_id(&resolved, &request.name())?;
    let view = view_of(&app, &resolved).await?;
    let mut context = node_context(&app, &[&view]).await?;
    context.image = image_of(&app, &view).await;
    context.exec_ids = app.execs.unfinished(&view.id);
    context.hostname = kernel::hostname();
    if let Some(task) = resolved.task_id() {
        let rpc = v1::ContainerDetailsRequest { task };
        context.details = app.shoald.local().container_details(rpc).await?.into_inner();
    }
    let mut details = view.details(&context);
    if request.version() < (1, 45) {
        view::network::add_legacy_aliases(&mut details);
    }
    if request.flag("size") {
        add_size(&mut details, &sizes(&app).await?, &view, &context);
    }
    Ok(json(&details))
}

/// Returns the view of one container.
pub(super) async fn view_of(app: &App, resolved: &ResolvedContainer) -> Result<ContainerView, ApiError> {
    let inventory = Inventory::gather(app).await?;
    Ok(match resolved {
        ResolvedContainer::Standalone(standalone) => inventory.standalone_view(standalone)?,
        ResolvedContainer::Task(task) => {
            let ended = view::ended_container(task);
            let local = inventory
                .local
                .iter()
                .find(|container| container.task == ended.task);
            inventory.task_view(local.unwrap_or(&ended))
        }
        ResolvedContainer::Local(local) => inventory.task_view(local),
    })
}

/// Returns the part of the context that all containers share.
pub(super) async fn node_context(app: &App, views: &[&ContainerView]) -> Result<InspectContext, ApiError> {
    let mut context = InspectContext {
        kernel: Kernel::get().clone(),
        ..InspectContext::default()
    };
    if !views.is_empty() {
        let listed = app.shoald.local().volume_list(v1::VolumeListRequest {}).await?;
        context.volumes = listed.into_inner().volumes;
    }
    Ok(context)
}

/// Returns the image that a container was created from, if it is still on this node.
pub(super) async fn image_of(app: &App, view: &ContainerView) -> Option<v1::ImageInspectResponse> {
    let pinned = view.image_id().or(view.spec.image_digest.as_deref());
    if let Some(image) = find_image(app, pinned.unwrap_or(&view.spec.image)).await {
        return Some(image);
    }
    // A task's digest may be that of an image index, which the node knows only by name.
    let image = find_image(app, &view.spec.image).await?;
    view.image_id().is_none().then_some(image)
}

/// Returns the image with this name, id or digest, if it is on this node.
pub(super) async fn find_image(app: &App, reference: &str) -> Option<v1::ImageInspectResponse> {
    let reference = reference.to_owned();
    let response = app
        .shoald
        .local()
        .image_inspect(v1::ImageInspectRequest { reference })
        .await;
    response.ok().map(tonic::Response::into_inner)
}

/// Returns an image's OCI configuration, or null.
pub(super) fn image_config(image: Option<&v1::ImageInspectResponse>) -> Value {
    let parsed = image.and_then(|image| serde_json::from_slice(&image.config_json).ok());
    parsed.unwrap_or_default()
}

/// Adds the size of the container's writable layer, and that size plus the image's.
pub(super) fn add_size(
    object: &mut Value,
    sizes: &[v1::ContainerUsage],
    view: &ContainerView,
    context: &InspectContext,
) {
    let is_match = |usage: &&v1::ContainerUsage| {
        let container = usage.container.as_ref();
        container.is_some_and(|container| container.id == view.id || container.own == view.id)
    };
    let image = context.image.as_ref().and_then(|image| image.image.as_ref());
    let bytes = sizes.iter().find(is_match).map_or(0, |usage| usage.bytes);
    object["SizeRw"] = bytes.into();
    object["SizeRootFs"] = (bytes + image.map_or(0, |image| image.size_bytes)).into();
}
