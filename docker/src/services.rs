//! `/services`: what shall run in the cluster.
//!
//! Docker's JSON of a service says less than Shoal's spec. So an update takes from the client what it changed, and leaves
//! everything else as it is.

mod merge;
mod read;
mod write;

use crate::{
    answer::{Answer, created, empty, json},
    calls::{App, Call, served},
    fields::Fields,
    images::transfer::login_for,
    logs, networks,
    refusal::Refusal,
    request::Request,
    shoald::request_id,
    stacks,
};
use http::StatusCode;
pub(crate) use read::{
    container::{
        environment, health as container_health, mount as container_mount, ulimit as container_ulimit,
    },
    log_of as container_log,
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
        logs::of_service
    ),
];

/// All services, each as core has it and as it was sent.
pub(crate) async fn all(app: &App) -> Result<Vec<(Service, v1::ServiceSummary)>, Refusal> {
    let mut batches = app
        .shoald
        .control()
        .list_services(v1::ListServicesRequest::default())
        .await?
        .into_inner();
    let mut services = Vec::new();
    while let Some(batch) = batches.message().await? {
        for summary in batch.services {
            services.push((service_of(&summary)?, summary));
        }
    }
    Ok(services)
}

fn service_of(summary: &v1::ServiceSummary) -> Result<Service, Refusal> {
    Ok(summary.service.clone().unwrap_or_default().try_into()?)
}

async fn list(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&["id", "label", "mode", "name", "runtime"])?;
    let services = all(&app).await?;
    let found = services.iter().filter(|(service, summary)| {
        let labels = stacks::shown(service.spec.labels.clone(), &summary.stack_name);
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
    Ok(json(&found.map(details).collect()))
}

fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated-job",
        Mode::GlobalJob => "global-job",
    }
}

async fn found(app: &App, reference: String) -> Result<(Service, v1::ServiceSummary), Refusal> {
    let found = app
        .shoald
        .control()
        .get_service(v1::GetServiceRequest { reference })
        .await?;
    let summary = found.into_inner().service.unwrap_or_default();
    Ok((service_of(&summary)?, summary))
}

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
    let (service, summary) = found(&app, request.name()).await?;
    let with_defaults = request.flag("insertDefaults");
    Ok(json(&write::service(
        &service,
        &summary.stack_name,
        with_defaults,
    )))
}

async fn remove(app: App, request: Request) -> Result<Answer, Refusal> {
    let (service, summary) = found(&app, request.name()).await?;
    let asked = v1::RemoveServiceRequest {
        reference: service.id.to_string(),
        request_id: request_id(),
    };
    app.shoald.control().remove_service(asked).await?;
    stacks::forget_empty(&app, &summary.stack_name).await?;
    Ok(empty(StatusCode::OK))
}

/// Clients name networks by their ids, and people read names.
async fn known_networks(app: &App) -> Result<Vec<read::NamedNetwork>, Refusal> {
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

/// Has the cluster keep the login that came along, for the nodes that fetch the image.
async fn keep_login(app: &App, login: Option<v1::RegistryLogin>) -> Result<(), Refusal> {
    if let Some(login) = login {
        let asked = v1::KeepLoginRequest {
            login: Some(login),
            request_id: request_id(),
        };
        app.shoald.images().keep_login(asked).await?;
    }
    Ok(())
}

async fn create(app: App, request: Request) -> Result<Answer, Refusal> {
    let login = request.login()?;
    let networks = known_networks(&app).await?;
    let mut spec = read::spec(request.fields().await?, &networks)?;
    resolved_anew(&mut spec);
    keep_login(&app, login_for(login, &spec.task.container.image)).await?;
    let asked = v1::CreateServiceRequest {
        spec: Some(spec.into()),
        request_id: request_id(),
        no_resolve_image: false,
    };
    let made = app.shoald.control().create_service(asked).await?.into_inner();
    Ok(created(
        &json!({"ID": made.id, "Warnings": warnings(made.warnings)}),
    ))
}

fn warnings(warnings: Vec<String>) -> Value {
    if warnings.is_empty() {
        Value::Null
    } else {
        warnings.into()
    }
}

/// The managers find the digest of a tag, and with it what the image was built for, which the client does not tell.
fn resolved_anew(spec: &mut ServiceSpec) {
    spec.task.container.image_digest = None;
}

async fn update(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    let version = request.number("version")?.unwrap_or(0);
    match request.text("rollback") {
        "" => {}
        "previous" => return roll_back(app, reference, version).await,
        other => {
            return Err(Refusal::bad(format!(
                "rollback: expected previous, found {other:?}"
            )));
        }
    }
    let login = request.login()?;
    let (service, summary) = found(&app, reference).await?;
    let networks = known_networks(&app).await?;
    let asked = read::spec(request.fields().await?, &networks)?;
    let shown = write::service(&service, &summary.stack_name, false)["Spec"].take();
    let shown = read::spec(Fields::of("Spec", shown)?, &networks)?;
    let mut spec = merge::changed(&service.spec, &shown, &asked)?;
    let (old, new) = (&service.spec.task.container, &spec.task.container);
    if (&old.image, &old.image_digest) != (&new.image, &new.image_digest) {
        resolved_anew(&mut spec);
    }
    keep_login(&app, login_for(login, &spec.task.container.image)).await?;
    let asked = v1::UpdateServiceRequest {
        reference: service.id.to_string(),
        version,
        spec: Some(spec.into()),
        force: false,
        request_id: request_id(),
        no_resolve_image: false,
    };
    let done = app.shoald.control().update_service(asked).await?.into_inner();
    Ok(json(&json!({"Warnings": warnings(done.warnings)})))
}

async fn roll_back(app: App, reference: String, version: u64) -> Result<Answer, Refusal> {
    let asked = v1::RollbackServiceRequest {
        reference,
        version,
        to: None,
        request_id: request_id(),
    };
    let done = app.shoald.control().rollback_service(asked).await?.into_inner();
    Ok(json(&json!({"Warnings": warnings(done.warnings)})))
}
