//! `GET /containers/json`: lists this node's containers, newest first.

mod filter;

use super::{
    Inventory,
    document::text,
    inspect::{add_size, find_image, image_of, node_context},
    sizes,
    view::ContainerView,
};
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
    time,
};
use filter::{FILTER_KEYS, ListFilter};
use shoal_api::v1;
use std::collections::BTreeMap;

pub(super) async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&FILTER_KEYS)?;
    let limit: Option<i64> = request.number("limit")?;
    let limit = limit
        .and_then(|limit| usize::try_from(limit).ok())
        .filter(|limit| *limit > 0);
    let mut views = Inventory::gather(&app).await?.views()?;
    if super::is_compose(&request.headers) {
        views.retain(|view| !view.is_task);
    }
    let filter = ListFilter::new(&filters, request.flag("all") || limit.is_some())?;
    let selected = filter.select(&views)?;
    let mut ancestors = Vec::new();
    for reference in filters.values("ancestor") {
        ancestors.extend(find_image(&app, reference).await);
    }
    let usage = if request.flag("size") {
        Some(sizes(&app).await?)
    } else {
        None
    };
    let mut context = node_context(&app, &selected).await?;
    let mut images = BTreeMap::new();
    let mut rows = Vec::new();
    for view in selected {
        let key = (
            &view.spec.image,
            &view.spec.image_digest,
            view.created_with["Image"].as_str(),
        );
        let (image, is_renamed) = match images.get(&key) {
            Some(known) => Clone::clone(known),
            None => (image_of(&app, view).await, has_lost_name(&app, view).await),
        };
        images.entry(key).or_insert_with(|| (image.clone(), is_renamed));
        context.image = image;
        let mut row = view.summary(&context, time::now());
        let is_descendant = |ancestor| {
            context
                .image
                .as_ref()
                .is_some_and(|image| descends_from(image, ancestor))
        };
        let has_ancestor = filters.values("ancestor").is_empty() || ancestors.iter().any(is_descendant);
        if !has_ancestor || !filter.matches_row(&row) {
            continue;
        }
        if is_renamed {
            row["Image"] = row["ImageID"].clone();
        }
        if let Some(usage) = &usage {
            add_size(&mut row, usage, view, &context);
        }
        rows.push(row);
        if Some(rows.len()) == limit {
            break;
        }
    }
    Ok(json(&rows.into()))
}

/// Returns the list entries of all containers with their sizes, for `/system/df`.
pub(crate) async fn all_with_sizes(
    app: &App,
    usage: &[v1::ContainerUsage],
) -> Result<Vec<serde_json::Value>, ApiError> {
    let views = Inventory::gather(app).await?.views()?;
    let mut context = node_context(app, &views.iter().collect::<Vec<_>>()).await?;
    let mut rows = Vec::new();
    for view in &views {
        context.image = image_of(app, view).await;
        let mut row = view.summary(&context, time::now());
        add_size(&mut row, usage, view, &context);
        rows.push(row);
    }
    Ok(rows)
}

/// Returns whether the name that a container was created with no longer refers to its image. Docker then lists
/// the image's id.
async fn has_lost_name(app: &App, view: &ContainerView) -> bool {
    let Some(id) = view.image_id() else {
        return false;
    };
    let named = find_image(app, text(&view.created_with["Image"])).await;
    named
        .and_then(|named| named.image)
        .is_none_or(|image| image.id != id)
}

/// Returns whether an image is `ancestor` or adds layers to it.
fn descends_from(image: &v1::ImageInspectResponse, ancestor: &v1::ImageInspectResponse) -> bool {
    let id = |image: &v1::ImageInspectResponse| image.image.as_ref().map(|image| image.id.clone());
    let adds_layers =
        image.layers.len() > ancestor.layers.len() && image.layers.starts_with(&ancestor.layers);
    id(image) == id(ancestor) || adds_layers && !ancestor.layers.is_empty()
}
