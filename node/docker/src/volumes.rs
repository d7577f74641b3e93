//! `/volumes`: this node's volumes.
//!
//! A service's volumes are created on the nodes where its tasks run.

use crate::{
    calls::{App, Call, refused, served},
    containers::users,
    error::ApiError,
    request::Request,
    response::{HttpResponse, created, empty, json},
    time::rfc3339,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1;

pub(crate) const CALLS: &[Call] = &[
    served!("GET", "/volumes", ["filters"], "lists this node's volumes", list),
    served!(
        "POST",
        "/volumes/create",
        [],
        "creates a volume, with `local` or a plugin as its driver",
        create
    ),
    served!("GET", "/volumes/{name}", [], "inspects a volume", inspect),
    served!(
        "DELETE",
        "/volumes/{name}",
        ["force"],
        "removes a volume that is not in use",
        remove
    ),
    served!(
        "POST",
        "/volumes/prune",
        ["filters"],
        "removes unused volumes",
        prune
    ),
    refused!(
        "PUT",
        "/volumes/{name}",
        "it only applies to CSI volumes, which are not supported"
    ),
];

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["dangling", "driver", "label", "name"])?;
    let dangling = filters.flag("dangling")?;
    let mut volumes = list_with_users(&app).await?;
    volumes.retain(|volume| {
        dangling.is_none_or(|dangling| dangling == is_unused(volume))
            && filters.any("driver", |driver| driver == volume.driver)
            && filters.any("name", |part| volume.name.contains(part))
            && filters.labels(&labels(volume))
    });
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    let volumes: Vec<Value> = volumes.iter().map(details).collect();
    Ok(json(&json!({"Volumes": volumes, "Warnings": null})))
}

/// Lists the volumes, counting stopped and never started containers among their users.
async fn list_with_users(app: &App) -> Result<Vec<v1::Volume>, ApiError> {
    let listed = app.shoald.local().volume_list(v1::VolumeListRequest {}).await?;
    let mut volumes = listed.into_inner().volumes;
    let containers = users::all(app).await?;
    for volume in &mut volumes {
        count_users(volume, &containers);
    }
    Ok(volumes)
}

/// Raises a volume's count of containers to the number of `containers` that refer to it.
pub(crate) fn count_users(volume: &mut v1::Volume, containers: &[users::ContainerUse]) {
    let count = containers
        .iter()
        .filter(|container| container.uses_volume(&volume.name))
        .count();
    volume.containers = volume.containers.max(u32::try_from(count).unwrap_or(u32::MAX));
}

fn is_unused(volume: &v1::Volume) -> bool {
    volume.containers == 0 && volume.users.is_empty()
}

/// Returns a volume's labels, including the one by which Docker marks anonymous volumes.
fn labels(volume: &v1::Volume) -> std::collections::BTreeMap<String, String> {
    let mut labels = volume.labels.clone();
    if volume.anonymous {
        labels.insert("com.docker.volume.anonymous".to_owned(), String::new());
    }
    labels
}

pub(crate) fn details(volume: &v1::Volume) -> Value {
    json!({
        "CreatedAt": rfc3339(volume.created_at),
        "Driver": volume.driver,
        "Labels": Some(labels(volume)).filter(|labels| !labels.is_empty()),
        "Mountpoint": volume.path,
        "Name": volume.name,
        "Options": Some(&volume.options).filter(|options| !options.is_empty()),
        "Scope": if volume.global { "global" } else { "local" },
    })
}

async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut fields = request.fields().await?;
    let rpc = v1::VolumeCreateRequest {
        name: fields.take("Name")?,
        driver: fields.take("Driver")?,
        options: fields.take("DriverOpts")?,
        labels: fields.take("Labels")?,
    };
    fields.finish()?;
    let is_local = matches!(rpc.driver.as_str(), "" | "local");
    let reaches_plugin =
        !is_local && shoal_core::request::limits::volume(&rpc.labels, &rpc.options).is_none();
    let response = app.shoald.local().volume_create(rpc).await;
    let response = response.map_err(|status| match ApiError::from(status) {
        // To Docker clients a driver is a plugin, so an unknown one is 404.
        error if reaches_plugin && error.status == StatusCode::BAD_REQUEST => {
            ApiError::not_found(error.message)
        }
        error => error,
    })?;
    let response = response.into_inner();
    Ok(created(&details(&response.volume.unwrap_or_default())))
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let rpc = v1::VolumeInspectRequest { name: request.name() };
    let response = app.shoald.local().volume_inspect(rpc).await?.into_inner();
    Ok(json(&details(&response.volume.unwrap_or_default())))
}

async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = request.name();
    let containers = users::all(&app).await?;
    let containers = containers.iter().filter(|container| container.uses_volume(&name));
    let ids: Vec<&str> = containers.map(|container| container.id.as_str()).collect();
    if !ids.is_empty() {
        return Err(ApiError::conflict(format!(
            "remove {name}: volume is in use - [{}]",
            ids.join(", ")
        )));
    }
    users::remove_volume(&app, &name, request.flag("force")).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

async fn prune(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["all", "label", "label!"])?;
    let used = list_with_users(&app)
        .await?
        .into_iter()
        .filter(|volume| !is_unused(volume));
    let rpc = v1::VolumePruneRequest {
        except: used.map(|volume| volume.name).collect(),
        // Before API 1.42, pruning included named volumes.
        all: filters.flag("all")?.unwrap_or(request.version() < (1, 42)),
        labels: filters.values("label").to_vec(),
        without_labels: filters.values("label!").to_vec(),
    };
    let pruned = app.shoald.local().volume_prune(rpc).await?.into_inner();
    Ok(json(&json!({
        "VolumesDeleted": pruned.removed,
        "SpaceReclaimed": pruned.reclaimed_bytes,
    })))
}
