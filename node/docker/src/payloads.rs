//! `/secrets` and `/configs`, which share their handlers. A secret's data is never returned.
//!
//! Unlike in Docker, the data of both can be updated, which also updates the services that use them.

use crate::{
    calls::{App, Call, served},
    cluster_objects::{has_labels, in_use_error, swarm_error, version},
    error::ApiError,
    filters::Filters,
    request::Request,
    response::{HttpResponse, created, empty, json},
    shoald::request_id,
    stacks,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::{
    model::{Payload, PayloadKind, PayloadSpec},
    store::registry::login_registry,
};
use shoal_docker_json::{Dialect, payload, with_stack_label};

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/secrets",
        ["filters"],
        "lists secrets, without their data",
        list_secrets
    ),
    served!("POST", "/secrets/create", [], "creates a secret", create_secret),
    served!(
        "GET",
        "/secrets/{id}",
        [],
        "inspects a secret, without its data",
        inspect_secret
    ),
    served!(
        "DELETE",
        "/secrets/{id}",
        [],
        "removes a secret that is not in use",
        remove_secret
    ),
    served!(
        "POST",
        "/secrets/{id}/update",
        ["version"],
        "changes labels or `Data`; new data updates the services that use it",
        update_secret
    ),
    served!("GET", "/configs", ["filters"], "lists configs", list_configs),
    served!("POST", "/configs/create", [], "creates a config", create_config),
    served!("GET", "/configs/{id}", [], "inspects a config", inspect_config),
    served!(
        "DELETE",
        "/configs/{id}",
        [],
        "removes a config that is not in use",
        remove_config
    ),
    served!(
        "POST",
        "/configs/{id}/update",
        ["version"],
        "changes labels or `Data`; new data updates the services that use it",
        update_config
    ),
];

macro_rules! of_both_kinds {
    ($($work:ident: $secret:ident, $config:ident;)+) => {
        $(async fn $secret(app: App, request: Request) -> Result<HttpResponse, ApiError> {
            $work(app, request, PayloadKind::Secret).await
        }

        async fn $config(app: App, request: Request) -> Result<HttpResponse, ApiError> {
            $work(app, request, PayloadKind::Config).await
        })+
    };
}

of_both_kinds! {
    list: list_secrets, list_configs;
    create: create_secret, create_config;
    inspect: inspect_secret, inspect_config;
    remove: remove_secret, remove_config;
    update: update_secret, update_config;
}

async fn list(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["id", "label", "name", "names"])?;
    let rpc = v1::ListPayloadsRequest {
        kind: wire_kind(kind),
    };
    let mut listed = Vec::new();
    for summary in app
        .shoald
        .payloads()
        .list_payloads(rpc)
        .await?
        .into_inner()
        .payloads
    {
        let payload = Payload::try_from(summary.payload.unwrap_or_default())?;
        let labels = with_stack_label(payload.spec.labels.clone(), &summary.stack_name);
        let is_login = login_registry(&payload.spec.name).is_some();
        if is_login || !is_selected(&filters, &payload) || !has_labels(&labels, filters.values("label")) {
            continue;
        }
        let content = match kind {
            PayloadKind::Secret => None,
            PayloadKind::Config => match get_payload(&app, payload.id.to_string(), kind).await {
                // The config was removed after it was listed.
                Err(error) if error.status == StatusCode::NOT_FOUND => continue,
                response => response?.content,
            },
        };
        listed.push(payload::write(
            &payload,
            &summary.stack_name,
            content.as_deref(),
            Dialect::Engine,
        ));
    }
    Ok(json(&listed.into()))
}

/// Applies the filters `id`, `name` and `names`. In Swarm, one match among all of them is enough, and names
/// match in any letter case.
fn is_selected(filters: &Filters, payload: &Payload) -> bool {
    let [ids, prefixes, names] = ["id", "name", "names"].map(|key| filters.values(key));
    let name = payload.spec.name.to_ascii_lowercase();
    [ids, prefixes, names].iter().all(|values| values.is_empty())
        || ids.iter().any(|id| payload.id.as_str().starts_with(id))
        || prefixes
            .iter()
            .any(|prefix| name.starts_with(&prefix.to_ascii_lowercase()))
        || names.iter().any(|other| other.eq_ignore_ascii_case(&name))
}

pub(crate) fn details(summary: v1::PayloadSummary, content: Option<&[u8]>) -> Result<Value, ApiError> {
    let payload = summary.payload.unwrap_or_default().try_into()?;
    Ok(payload::write(
        &payload,
        &summary.stack_name,
        content,
        Dialect::Engine,
    ))
}

fn wire_kind(kind: PayloadKind) -> i32 {
    v1::PayloadKind::from(kind).into()
}

async fn get_payload(
    app: &App,
    reference: String,
    kind: PayloadKind,
) -> Result<v1::GetPayloadResponse, ApiError> {
    let rpc = v1::GetPayloadRequest {
        kind: wire_kind(kind),
        reference: reference.clone(),
    };
    let response = app.shoald.payloads().get_payload(rpc).await;
    Ok(response
        .map_err(|status| swarm_error(status, kind.name(), &reference))?
        .into_inner())
}

async fn inspect(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let response = get_payload(&app, request.name(), kind).await?;
    let summary = response.payload.unwrap_or_default();
    Ok(json(&details(summary, response.content.as_deref())?))
}

async fn create(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let (spec, content) = payload::read_spec(request.fields().await?, kind)?;
    let name = spec.name.clone();
    let rpc = v1::CreatePayloadRequest {
        spec: Some(spec.into()),
        content: content.unwrap_or_default(),
        request_id: request_id(),
    };
    let response = app.shoald.payloads().create_payload(rpc).await;
    let response = response.map_err(|status| swarm_error(status, kind.name(), &name))?;
    Ok(created(&json!({ "ID": response.into_inner().id })))
}

async fn remove(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let summary = get_payload(&app, request.name(), kind)
        .await?
        .payload
        .unwrap_or_default();
    let payload = Payload::try_from(summary.payload.unwrap_or_default())?;
    let rpc = v1::RemovePayloadRequest {
        kind: wire_kind(kind),
        reference: payload.id.to_string(),
        request_id: request_id(),
    };
    let plural = if summary.services.len() == 1 { "" } else { "s" };
    let kind = kind.name();
    let name = &payload.spec.name;
    let users = summary.services.join(", ");
    let obstacle = format!("{kind} '{name}' is in use by the following service{plural}: {users}");
    let result = app.shoald.payloads().remove_payload(rpc).await;
    result.map_err(|status| in_use_error(status, kind, payload.id.as_str(), &obstacle))?;
    stacks::remove_if_empty(&app, &summary.stack_name).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

async fn update(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let version = version(&request, kind.name())?;
    let (spec, content) = payload::read_spec(request.fields().await?, kind)?;
    check_same_name(&app, &reference, &spec).await?;
    let rpc = v1::UpdatePayloadRequest {
        kind: wire_kind(kind),
        reference: reference.clone(),
        version,
        labels: spec.labels,
        content: content.filter(|content| !content.is_empty()),
        request_id: request_id(),
    };
    let result = app.shoald.payloads().update_payload(rpc).await;
    let response = result.map_err(|status| swarm_error(status, kind.name(), &reference))?;
    Ok(crate::response::with_warnings(&response.get_ref().warnings))
}

/// Rejects a new name with Swarm's message. The update RPC has no name, so it would be lost silently.
async fn check_same_name(app: &App, reference: &str, spec: &PayloadSpec) -> Result<(), ApiError> {
    let summary = get_payload(app, reference.to_owned(), spec.kind).await?.payload;
    let stored = Payload::try_from(summary.unwrap_or_default().payload.unwrap_or_default())?;
    if spec.name.is_empty() || spec.name == stored.spec.name {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "rpc error: code = InvalidArgument desc = only updates to Labels are allowed",
    ))
}
