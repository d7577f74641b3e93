//! `/secrets` and `/configs`, which share their handlers. A secret's data is never returned.
//!
//! Unlike in Docker, the data of both can be updated, which also updates the services that use them.

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    request::Request,
    response::{HttpResponse, created, empty, json},
    shoald::request_id,
    stacks,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::{
    model::{Payload, PayloadKind},
    registry::login_registry,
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
    served!(
        "GET",
        "/configs",
        ["filters"],
        "lists configs, without their `Data`",
        list_configs
    ),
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
        let spec = &payload.spec;
        if login_registry(&spec.name).is_none()
            && filters.any("id", |id| payload.id.as_str().starts_with(id))
            && filters.any("name", |name| spec.name.starts_with(name))
            && filters.any("names", |name| spec.name == name)
            && filters.labels(&with_stack_label(spec.labels.clone(), &summary.stack_name))
        {
            listed.push(payload::write(
                &payload,
                &summary.stack_name,
                None,
                Dialect::Engine,
            ));
        }
    }
    Ok(json(&listed.into()))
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
    let kind = wire_kind(kind);
    let response = app
        .shoald
        .payloads()
        .get_payload(v1::GetPayloadRequest { kind, reference })
        .await?;
    Ok(response.into_inner())
}

async fn inspect(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let response = get_payload(&app, request.name(), kind).await?;
    let summary = response.payload.unwrap_or_default();
    Ok(json(&details(summary, response.content.as_deref())?))
}

async fn create(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let (spec, content) = payload::read_spec(request.fields().await?, kind)?;
    let rpc = v1::CreatePayloadRequest {
        spec: Some(spec.into()),
        content: content.unwrap_or_default(),
        request_id: request_id(),
    };
    let response = app.shoald.payloads().create_payload(rpc).await?.into_inner();
    Ok(created(&json!({ "ID": response.id })))
}

async fn remove(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let response = get_payload(&app, request.name(), kind)
        .await?
        .payload
        .unwrap_or_default();
    let rpc = v1::RemovePayloadRequest {
        kind: wire_kind(kind),
        reference: response.payload.unwrap_or_default().id,
        request_id: request_id(),
    };
    app.shoald.payloads().remove_payload(rpc).await?;
    stacks::remove_if_empty(&app, &response.stack_name).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

async fn update(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let version = request.number("version")?.unwrap_or(0);
    let (spec, content) = payload::read_spec(request.fields().await?, kind)?;
    let rpc = v1::UpdatePayloadRequest {
        kind: wire_kind(kind),
        reference,
        version,
        labels: spec.labels,
        content: content.filter(|content| !content.is_empty()),
        request_id: request_id(),
    };
    app.shoald.payloads().update_payload(rpc).await?;
    Ok(empty(StatusCode::OK))
}
