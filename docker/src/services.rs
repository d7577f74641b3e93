//! `/services`: listing, creating, updating and removing services.
//!
//! Docker's JSON cannot express all of Shoal's spec, so an update applies only the fields that the client
//! changed.

mod merge;

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    images::transfer::login_for,
    logs, networks,
    request::Request,
    response::{HttpResponse, created, empty, json},
    shoald::request_id,
    stacks,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{Service, ServiceSpec};
use shoal_docker_json::{
    Dialect, Fields,
    service::{self, update_config},
    with_stack_label,
};
use std::collections::BTreeMap;

pub(crate) const CALLS: &[Call] = &[
    served!("GET", "/services", ["filters", "status"], "lists services", list),
    served!("POST", "/services/create", [], "creates a service", create),
    served!(
        "GET",
        "/services/{id}",
        ["insertDefaults"],
        "inspects a service",
        inspect
    ),
    served!(
        "DELETE",
        "/services/{id}",
        [],
        "removes a service and its tasks",
        remove
    ),
    served!(
        "POST",
        "/services/{id}/update",
        ["version", "registryAuthFrom", "rollback"],
        "updates a service or rolls it back; settings that only Shoal has are kept",
        update
    ),
    served!(
        "GET",
        "/services/{id}/logs",
        logs::PARAMETERS,
        "returns or follows the logs of a service's tasks",
        logs::service_logs
    ),
];

/// Lists all services, each as the model type and as the protobuf summary.
pub(crate) async fn all(app: &App) -> Result<Vec<(Service, v1::ServiceSummary)>, ApiError> {
    let mut batches = app
        .shoald
        .control()
        .list_services(v1::ListServicesRequest::default())
        .await?
        .into_inner();
    let mut services = Vec::new();
    while let Some(batch) = batches.message().await? {
        for summary in batch.services {
            services.push((to_model(&summary)?, summary));
        }
    }
    Ok(services)
}

fn to_model(summary: &v1::ServiceSummary) -> Result<Service, ApiError> {
    Ok(summary.service.clone().unwrap_or_default().try_into()?)
}

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["id", "label", "mode", "name", "runtime"])?;
    let services = all(&app).await?;
    let matching = services.iter().filter(|(service, summary)| {
        let labels = with_stack_label(service.spec.labels.clone(), &summary.stack_name);
        filters.any("id", |id| service.id.as_str().starts_with(id))
            && filters.any("name", |name| service.spec.name.starts_with(name))
            && filters.any("mode", |mode| mode == service.spec.mode.kind().name())
            && filters.any("runtime", |runtime| runtime == "container")
            && filters.labels(&labels)
    });
    let with_status = request.flag("status");
    let entry = |(service, summary): &(Service, v1::ServiceSummary)| {
        let mut details = details(service, &summary.stack_name, false);
        if with_status {
            details["ServiceStatus"] =
                service::write_status(summary.running, summary.desired, summary.completed);
        }
        details
    };
    Ok(json(&matching.map(entry).collect()))
}

/// Returns a service's JSON. Default update and rollback configs appear only `with_defaults`.
pub(crate) fn details(service: &Service, stack: &str, with_defaults: bool) -> Value {
    let mut details = service::write(service, stack, Dialect::Engine);
    if with_defaults && !service.spec.mode.is_job() {
        details["Spec"]["UpdateConfig"] = update_config::write(&service.spec.update);
        details["Spec"]["RollbackConfig"] = update_config::write(&service.spec.rollback);
    }
    details
}

async fn response(app: &App, reference: String) -> Result<(Service, v1::ServiceSummary), ApiError> {
    let response = app
        .shoald
        .control()
        .get_service(v1::GetServiceRequest { reference })
        .await?;
    let summary = response.into_inner().service.unwrap_or_default();
    Ok((to_model(&summary)?, summary))
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let (service, summary) = response(&app, request.name()).await?;
    let with_defaults = request.flag("insertDefaults");
    Ok(json(&details(&service, &summary.stack_name, with_defaults)))
}

async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let (service, summary) = response(&app, request.name()).await?;
    let rpc = v1::RemoveServiceRequest {
        reference: service.id.to_string(),
        request_id: request_id(),
    };
    app.shoald.control().remove_service(rpc).await?;
    stacks::remove_if_empty(&app, &summary.stack_name).await?;
    Ok(empty(StatusCode::OK))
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

/// Stores the request's registry credentials in the cluster, for the nodes that pull the image.
async fn store_login(app: &App, login: Option<v1::RegistryLogin>) -> Result<(), ApiError> {
    if let Some(login) = login {
        let rpc = v1::KeepLoginRequest {
            login: Some(login),
            request_id: request_id(),
        };
        app.shoald.images().keep_login(rpc).await?;
    }
    Ok(())
}

async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let login = request.login();
    let networks = network_names(&app).await?;
    let mut spec = service::spec::read(request.fields().await?, &networks)?;
    clear_digest(&mut spec);
    store_login(&app, login_for(login, &spec.task.container.image)).await?;
    let rpc = v1::CreateServiceRequest {
        spec: Some(spec.into()),
        request_id: request_id(),
        no_resolve_image: false,
    };
    let response = app.shoald.control().create_service(rpc).await?.into_inner();
    Ok(created(
        &json!({"ID": response.id, "Warnings": warnings(response.warnings)}),
    ))
}

fn warnings(warnings: Vec<String>) -> Value {
    if warnings.is_empty() {
        Value::Null
    } else {
        warnings.into()
    }
}

/// Clears the digest so that the managers resolve the tag, which also gives them the image's platforms.
fn clear_digest(spec: &mut ServiceSpec) {
    spec.task.container.image_digest = None;
}

async fn update(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let version = request.number("version")?.unwrap_or(0);
    match request.text("rollback") {
        "" => {}
        "previous" => return roll_back(app, reference, version).await,
        other => {
            return Err(ApiError::bad_request(format!(
                "rollback: expected previous, found {other:?}"
            )));
        }
    }
    let login = request.login();
    let (service, summary) = response(&app, reference).await?;
    let networks = network_names(&app).await?;
    let requested = service::spec::read(request.fields().await?, &networks)?;
    let shown = service::spec::write(&service, &summary.stack_name, Dialect::Engine);
    let shown = service::spec::read(Fields::new("Spec", shown)?, &networks)?;
    let mut spec = merge::apply_changes(&service.spec, &shown, &requested)?;
    let (old, new) = (&service.spec.task.container, &spec.task.container);
    if (&old.image, &old.image_digest) != (&new.image, &new.image_digest) {
        clear_digest(&mut spec);
    }
    store_login(&app, login_for(login, &spec.task.container.image)).await?;
    let rpc = v1::UpdateServiceRequest {
        reference: service.id.to_string(),
        version,
        spec: Some(spec.into()),
        force: false,
        request_id: request_id(),
        no_resolve_image: false,
    };
    let response = app.shoald.control().update_service(rpc).await?.into_inner();
    Ok(json(&json!({"Warnings": warnings(response.warnings)})))
}

async fn roll_back(app: App, reference: String, version: u64) -> Result<HttpResponse, ApiError> {
    let rpc = v1::RollbackServiceRequest {
        reference,
        version,
        to: None,
        request_id: request_id(),
    };
    let response = app.shoald.control().rollback_service(rpc).await?.into_inner();
    Ok(json(&json!({"Warnings": warnings(response.warnings)})))
}
