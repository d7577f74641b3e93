//! `/services`: listing, creating, updating and removing services.
//!
//! Docker's JSON cannot express all of Shoal's spec, so an update applies only the fields that the client
//! changed.

mod merge;
mod read;
pub(crate) mod write;

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    fields::Fields,
    images::transfer::login_for,
    logs, networks,
    request::Request,
    response::{HttpResponse, created, empty, json},
    shoald::request_id,
    stacks,
};
use http::StatusCode;
pub(crate) use read::{
    container::{
        environment, health as container_health, mount as container_mount, ulimit as container_ulimit,
    },
    parse_log_driver as container_log,
};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{Mode, Service, ServiceSpec};
pub(crate) use write::{health, port, template};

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
        let labels = stacks::with_stack_label(service.spec.labels.clone(), &summary.stack_name);
        filters.any("id", |id| service.id.as_str().starts_with(id))
            && filters.any("name", |name| service.spec.name.starts_with(name))
            && filters.any("mode", |mode| mode == mode_name(service.spec.mode))
            && filters.any("runtime", |runtime| runtime == "container")
            && filters.labels(&labels)
    });
    let with_status = request.flag("status");
    let details = |(service, summary): &(Service, v1::ServiceSummary)| {
        let mut details = write::service(service, &summary.stack_name, false);
        if with_status {
            details["ServiceStatus"] = json!({
                "RunningTasks": summary.running, "DesiredTasks": summary.desired, "CompletedTasks": summary.completed,
            });
        }
        details
    };
    Ok(json(&matching.map(details).collect()))
}

fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated-job",
        Mode::GlobalJob => "global-job",
    }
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
    Ok(json(&write::service(
        &service,
        &summary.stack_name,
        with_defaults,
    )))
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

/// Lists network ids with their names. Clients send ids, but specs are more readable with names.
async fn named_networks(app: &App) -> Result<Vec<read::NamedNetwork>, ApiError> {
    let networks = networks::all(app).await?;
    let named = networks
        .into_iter()
        .filter_map(|summary| summary.network)
        .map(|network| read::NamedNetwork {
            id: network.id,
            name: network.spec.unwrap_or_default().name,
        });
    Ok(named.collect())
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
    let login = request.login()?;
    let networks = named_networks(&app).await?;
    let mut spec = read::spec(request.fields().await?, &networks)?;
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
    let login = request.login()?;
    let (service, summary) = response(&app, reference).await?;
    let networks = named_networks(&app).await?;
    let rpc = read::spec(request.fields().await?, &networks)?;
    let shown = write::service(&service, &summary.stack_name, false)["Spec"].take();
    let shown = read::spec(Fields::new("Spec", shown)?, &networks)?;
    let mut spec = merge::apply_changes(&service.spec, &shown, &rpc)?;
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
