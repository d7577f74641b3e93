//! Creates, updates and rolls back services.
//!
//! Docker's JSON cannot express all of Shoal's spec, so an update applies only the fields that the client
//! changed. As in Docker, an image that cannot be found does not fail the request: the tasks report it.

use super::{get, merge};
use crate::{
    calls::App,
    cluster_objects::{swarm_error, version},
    containers::random_name,
    error::ApiError,
    images::transfer::login_for,
    networks,
    request::Request,
    response::{HttpResponse, created, json},
    shoald::request_id,
    system::go_arch,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode},
};
use shoal_core::{
    model::{Service, ServiceSpec, TaskSpec},
    store::format,
};
use shoal_docker_json::{
    Dialect,
    container::image,
    service::{notation, spec},
};
use std::collections::BTreeMap;

pub(super) async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let login = request.login();
    let mut body = request.json().await?;
    if let Value::Object(fields) = &mut body
        && fields.get("Name").is_none_or(|name| name.is_null() || name == "")
    {
        fields.insert("Name".to_owned(), random_name().into());
    }
    let spec = read_spec(body, &network_names(&app).await?)?;
    let rpc = |spec: &ServiceSpec, no_resolve_image| v1::CreateServiceRequest {
        spec: Some(spec.clone().into()),
        request_id: request_id(),
        no_resolve_image,
        plan: false,
    };
    let mut control = app.shoald.control();
    let plan = v1::CreateServiceRequest {
        plan: true,
        ..rpc(&spec, true)
    };
    store_login(&app, login.clone(), &spec, control.create_service(plan)).await?;
    let mut result = control
        .create_service(rpc(&for_resolution(&app, &spec, login).await, false))
        .await;
    let image_warning = result.as_ref().err().and_then(image_error);
    if image_warning.is_some() {
        result = control.create_service(rpc(&spec, true)).await;
    }
    let response = result.map_err(|status| swarm_error(status, "service", &spec.name))?;
    let response = response.into_inner();
    let warnings = warnings(image_warning, response.warnings);
    Ok(created(&json!({"ID": response.id, "Warnings": warnings})))
}

pub(super) async fn update(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let version = version(&request, "service")?;
    let (service, summary) = get(&app, request.name()).await?;
    match request.text("rollback") {
        "" | "none" => {}
        "previous" => return roll_back(&app, &service, version).await,
        other => {
            let message = format!("unrecognized rollback option {other}: expected none or previous");
            return Err(ApiError::bad_request(message));
        }
    }
    let login = request.login();
    let networks = network_names(&app).await?;
    let requested = read_spec(request.json().await?, &networks)?;
    if requested.name != service.spec.name {
        let message = "renaming services is not supported";
        return Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, message));
    }
    let shown = read_spec(
        spec::write(&service, &summary.stack_name, Dialect::Engine),
        &networks,
    )?;
    let mut spec = merge::apply_changes(&service.spec, &shown, &requested)?;
    let needs_resolution = update_image(&mut spec.task, &service.spec.task, &shown.task, &requested.task);
    let rpc = |spec: &ServiceSpec, no_resolve_image| v1::UpdateServiceRequest {
        reference: service.id.to_string(),
        version,
        request_id: request_id(),
        no_resolve_image,
        ..v1::UpdateServiceRequest::replacing(spec.clone())
    };
    let mut control = app.shoald.control();
    let plan = v1::UpdateServiceRequest {
        plan: true,
        ..rpc(&spec, true)
    };
    store_login(&app, login.clone(), &spec, control.update_service(plan)).await?;
    let first = match needs_resolution {
        Resolution::Requested => rpc(&for_resolution(&app, &spec, login).await, false),
        Resolution::Tag => rpc(&without_digest(&spec), false),
        Resolution::None => rpc(&spec, spec.task == service.spec.task),
    };
    let mut result = control.update_service(first).await;
    let image_warning = result.as_ref().err().and_then(image_error);
    if image_warning.is_some() {
        result = control.update_service(rpc(&spec, true)).await;
    }
    let response = result.map_err(|status| swarm_error(status, "service", service.id.as_str()))?;
    Ok(json(
        &json!({"Warnings": warnings(image_warning, response.into_inner().warnings)}),
    ))
}

async fn roll_back(app: &App, service: &Service, version: u64) -> Result<HttpResponse, ApiError> {
    if service.previous_spec.is_none() && service.previous_revision.is_none() {
        let message = format!("service {} does not have a previous spec", service.id);
        return Err(ApiError::bad_request(message));
    }
    let rpc = v1::RollbackServiceRequest {
        reference: service.id.to_string(),
        version,
        to: None,
        request_id: request_id(),
        previous_spec: true,
    };
    let response = app.shoald.control().rollback_service(rpc).await?.into_inner();
    Ok(json(&json!({"Warnings": warnings(None, response.warnings)})))
}

fn read_spec(body: Value, networks: &BTreeMap<String, String>) -> Result<ServiceSpec, ApiError> {
    let mut spec = notation::read(body, networks)?;
    let container = &spec.task.container;
    if !image::is_well_formed(&container.image) {
        let message = format!(
            "ContainerSpec: {:?} is not a valid repository/tag",
            container.image
        );
        return Err(ApiError::bad_request(message));
    }
    // A client that pins an image copies the digest and this node's platform from `/distribution`. That is not
    // the user's choice, and the managers know all platforms of the image.
    let is_pinned = container.image_digest.is_some() || container.image.contains('@');
    let selected = &mut spec.task.placement.selected_platforms;
    if is_pinned && matches!(selected.as_slice(), [only] if only.os == "linux" && only.arch == go_arch()) {
        selected.clear();
    }
    Ok(spec)
}

/// The image lookup that an update needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resolution {
    None,
    /// The client changed the image or its digest.
    Requested,
    /// The client does not pin the image and the tasks are replaced. In Docker they run the tag's newest image.
    Tag,
}

/// Sets the image of `next`, the merged task spec, if the client changed it. Returns the lookup that is needed.
fn update_image(
    next: &mut TaskSpec,
    stored: &TaskSpec,
    shown: &TaskSpec,
    requested: &TaskSpec,
) -> Resolution {
    let was = &shown.container;
    let is = &requested.container;
    if (&was.image, &was.image_digest) != (&is.image, &is.image_digest) {
        next.container.image.clone_from(&is.image);
        next.container.image_digest.clone_from(&is.image_digest);
        next.placement.platforms.clear();
        Resolution::Requested
    } else if is.image_digest.is_none() && !is.image.contains('@') && next != stored {
        Resolution::Tag
    } else {
        Resolution::None
    }
}

/// Prepares a spec for the managers, which resolve its reference to a digest and the image's platforms. A digest
/// from the client becomes part of the reference, unless the tag points to it anyway.
async fn for_resolution(app: &App, spec: &ServiceSpec, login: Option<Vec<u8>>) -> ServiceSpec {
    let mut prepared = without_digest(spec);
    let container = &spec.task.container;
    if let Some(digest) = &container.image_digest {
        let reference = container.image.clone();
        let tagged = app
            .shoald
            .control()
            .resolve_image(v1::ResolveImageRequest {
                reference,
                credential: login.unwrap_or_default(),
            })
            .await;
        if !tagged.is_ok_and(|tagged| tagged.get_ref().digest == *digest) {
            prepared.task.container.image = format!("{}@{digest}", container.image);
        }
    }
    prepared
}

fn without_digest(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.task.container.image_digest = None;
    spec
}

/// Returns the message if the error is a failed image lookup.
fn image_error(status: &tonic::Status) -> Option<String> {
    let details = error_details(status);
    (details.code() == ErrorCode::Image).then_some(details.message)
}

fn warnings(first: Option<String>, others: Vec<String>) -> Option<Vec<String>> {
    let all: Vec<String> = first.into_iter().chain(others).collect();
    (!all.is_empty()).then_some(all)
}

/// Returns the names of the cluster's networks by ID.
async fn network_names(app: &App) -> Result<BTreeMap<String, String>, ApiError> {
    let networks = networks::all(app)
        .await?
        .into_iter()
        .map(|summary| summary.network);
    Ok(networks
        .map(|network| (network.id.into(), network.spec.name))
        .collect())
}

/// Stores the client's login for the nodes, unless `plan`, a dry run of the request, is refused.
async fn store_login<T>(
    app: &App,
    login: Option<Vec<u8>>,
    spec: &ServiceSpec,
    plan: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<(), ApiError> {
    let Some(login) = login_for(login, &spec.task.container.image) else {
        return Ok(());
    };
    // A leader of the previous release would carry out the plan.
    let version = app.shoald.control().version(v1::VersionRequest {}).await?;
    if version.get_ref().entry_format >= format::SAFE_CHANGES {
        plan.await
            .map_err(|status| swarm_error(status, "service", &spec.name))?;
    }
    let rpc = v1::KeepLoginRequest {
        login: Some(login),
        services: vec![spec.name.clone()],
        is_shared: false,
        request_id: request_id(),
    };
    app.shoald.images().keep_login(rpc).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(image: &str, digest: Option<&str>, force_update: u64) -> TaskSpec {
        let mut task = TaskSpec {
            force_update,
            ..TaskSpec::default()
        };
        task.container.image = image.to_owned();
        task.container.image_digest = digest.map(str::to_owned);
        task
    }

    #[test]
    fn an_image_is_looked_up_only_if_the_tasks_could_get_another_one() {
        let stored = task("a:1", Some("d1"), 0);
        for (shown, requested, force, expect, digest) in [
            (None, None, 0, Resolution::None, Some("d1")),
            (None, None, 1, Resolution::Tag, Some("d1")),
            (Some("d1"), Some("d1"), 1, Resolution::None, Some("d1")),
            (Some("d1"), Some("d2"), 0, Resolution::Requested, Some("d2")),
            (Some("d1"), None, 0, Resolution::Requested, None),
        ] {
            let mut next = task("a:1", Some("d1"), force);
            let found = update_image(
                &mut next,
                &stored,
                &task("a:1", shown, 0),
                &task("a:1", requested, force),
            );
            assert_eq!((found, next.container.image_digest.as_deref()), (expect, digest));
        }
    }

    #[test]
    fn platforms_from_the_distribution_call_are_not_a_selection() {
        for (image, arch, expect) in [
            ("a:1@sha256:00", go_arch(), 0),
            ("a:1", go_arch(), 1),
            ("a:1@sha256:00", "s390x", 1),
        ] {
            let placement = json!({"Platforms": [{"OS": "linux", "Architecture": arch}]});
            let body = json!({"TaskTemplate": {"ContainerSpec": {"Image": image}, "Placement": placement}});
            let spec = read_spec(body, &BTreeMap::new()).unwrap();
            assert_eq!(
                spec.task.placement.selected_platforms.len(),
                expect,
                "{image} {arch}"
            );
        }
    }
}
