//! `/services`: listing, inspecting and removing services. `write` creates and updates them.

mod merge;
mod write;

use crate::{
    calls::{App, Call, served},
    cluster_objects::{has_labels, not_found, swarm_error},
    error::ApiError,
    logs,
    request::Request,
    response::{HttpResponse, json},
    shoald::request_id,
    stacks,
};
use serde_json::Value;
use shoal_api::v1;
use shoal_core::model::{Revision, Service};
use shoal_docker_json::{Dialect, service, with_stack_label};
use write::{create, update};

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
    let mut listed = Vec::new();
    for (service, summary) in all(&app).await? {
        let labels = with_stack_label(service.spec.shown_labels(), &summary.stack_name);
        let is_match = filters.any("id", |id| service.id.as_str().starts_with(id))
            && filters.any("name", |name| service.spec.name.starts_with(name))
            && filters.any("mode", |mode| mode == service.spec.mode.kind().name())
            && filters.any("runtime", |runtime| runtime == "container")
            && has_labels(&labels, filters.values("label"));
        if is_match {
            let mut details = details(&service, &summary, false)?;
            if request.flag("status") {
                details["ServiceStatus"] =
                    service::write_status(summary.running, summary.desired, summary.completed);
            }
            listed.push(details);
        }
    }
    Ok(json(&listed.into()))
}

/// Returns a service's JSON. Settings that the spec leaves unset appear only `with_defaults`.
pub(crate) fn details(
    service: &Service,
    summary: &v1::ServiceSummary,
    with_defaults: bool,
) -> Result<Value, ApiError> {
    let stack = &summary.stack_name;
    let mut details = service::write(service, stack, Dialect::Engine);
    if with_defaults {
        service::insert_defaults(&mut details["Spec"]);
    }
    let revision = summary.previous.clone().map(Revision::try_from).transpose()?;
    let previous =
        revision.and_then(|revision| service::write_previous(service, &revision, stack, Dialect::Engine));
    if let Some(previous) = previous {
        details["PreviousSpec"] = previous;
    }
    Ok(details)
}

/// Returns the service with this ID, name or ID prefix.
pub(crate) async fn get(app: &App, reference: String) -> Result<(Service, v1::ServiceSummary), ApiError> {
    let rpc = v1::GetServiceRequest {
        reference: reference.clone(),
    };
    let response = app.shoald.control().get_service(rpc).await;
    let response = response.map_err(|status| swarm_error(status, "service", &reference))?;
    let summary = response.into_inner().service.unwrap_or_default();
    let service = to_model(&summary)?;
    // The managers also resolve the names of standalone containers.
    if service
        .spec
        .own
        .as_ref()
        .is_some_and(|standalone| !standalone.listed)
    {
        Err(not_found("service", &reference))
    } else {
        Ok((service, summary))
    }
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let (service, summary) = get(&app, request.name()).await?;
    Ok(json(&details(
        &service,
        &summary,
        request.flag("insertDefaults"),
    )?))
}

async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let (service, summary) = get(&app, request.name()).await?;
    let rpc = v1::RemoveServiceRequest {
        reference: service.id.to_string(),
        request_id: request_id(),
    };
    let response = app.shoald.control().remove_service(rpc).await?;
    stacks::remove_if_empty(&app, &summary.stack_name).await?;
    Ok(crate::response::with_warnings(&response.get_ref().warnings))
}
