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
    time::rfc3339,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1::{self, PayloadKind};
use shoal_core::registry::login_registry;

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
    let rpc = v1::ListPayloadsRequest { kind: kind.into() };
    let mut payloads = app
        .shoald
        .payloads()
        .list_payloads(rpc)
        .await?
        .into_inner()
        .payloads;
    payloads.retain(|summary| {
        let payload = summary.payload.clone().unwrap_or_default();
        let spec = payload.spec.unwrap_or_default();
        let labels = stacks::with_stack_label(spec.labels.into_iter().collect(), &summary.stack_name);
        login_registry(&spec.name).is_none()
            && filters.any("id", |id| payload.id.starts_with(id))
            && filters.any("name", |name| spec.name.starts_with(name))
            && filters.any("names", |name| spec.name == name)
            && filters.labels(&labels)
    });
    Ok(json(
        &payloads.iter().map(|summary| details(summary, None)).collect(),
    ))
}

pub(crate) fn details(summary: &v1::PayloadSummary, content: Option<&[u8]>) -> Value {
    let payload = summary.payload.clone().unwrap_or_default();
    let meta = payload.meta.unwrap_or_default();
    let spec = payload.spec.unwrap_or_default();
    let labels = stacks::with_stack_label(spec.labels.into_iter().collect(), &summary.stack_name);
    let mut details = json!({
        "ID": payload.id,
        "Version": {"Index": meta.version},
        "CreatedAt": rfc3339(meta.created_at),
        "UpdatedAt": rfc3339(meta.updated_at),
        "Spec": {"Name": spec.name, "Labels": labels},
    });
    if let Some(content) = content {
        details["Spec"]["Data"] = STANDARD.encode(content).into();
    }
    if spec.template {
        details["Spec"]["Templating"] = json!({"Name": "golang"});
    }
    details
}

async fn get_payload(
    app: &App,
    reference: String,
    kind: PayloadKind,
) -> Result<v1::GetPayloadResponse, ApiError> {
    let kind = kind.into();
    let response = app
        .shoald
        .payloads()
        .get_payload(v1::GetPayloadRequest { kind, reference })
        .await?;
    Ok(response.into_inner())
}

async fn inspect(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let response = get_payload(&app, request.name(), kind).await?;
    Ok(json(&details(
        &response.payload.unwrap_or_default(),
        response.content.as_deref(),
    )))
}

/// A parsed secret or config from a request body.
#[derive(Debug)]
struct PayloadBody {
    spec: v1::PayloadSpec,
    content: Option<Vec<u8>>,
}

fn parse_body(mut fields: crate::fields::Fields, kind: PayloadKind) -> Result<PayloadBody, ApiError> {
    let data: Option<String> = fields.take_optional("Data")?;
    let content = data.map(|data| {
        let content = STANDARD.decode(data);
        content.map_err(|error| ApiError::bad_request(format!("Data: expected base64: {error}")))
    });
    let mut templating = fields.object("Templating")?;
    let template = templating.has("Name");
    templating.expect("Name", &["golang"])?;
    let spec = v1::PayloadSpec {
        kind: kind.into(),
        name: fields.take("Name")?,
        labels: fields.take("Labels")?,
        template,
    };
    templating.finish()?;
    fields.finish()?;
    Ok(PayloadBody {
        spec,
        content: content.transpose()?,
    })
}

async fn create(app: App, request: Request, kind: PayloadKind) -> Result<HttpResponse, ApiError> {
    let parsed = parse_body(request.fields().await?, kind)?;
    let rpc = v1::CreatePayloadRequest {
        spec: Some(parsed.spec),
        content: parsed.content.unwrap_or_default(),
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
        kind: kind.into(),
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
    let parsed = parse_body(request.fields().await?, kind)?;
    let rpc = v1::UpdatePayloadRequest {
        kind: kind.into(),
        reference,
        version,
        labels: parsed.spec.labels,
        content: parsed.content.filter(|content| !content.is_empty()),
        request_id: request_id(),
    };
    app.shoald.payloads().update_payload(rpc).await?;
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::Fields;

    #[test]
    fn data_is_base64() {
        let read = |body: Value| parse_body(Fields::new("", body).unwrap(), PayloadKind::Secret);
        let response = read(json!({"Name": "s1", "Labels": {}, "Data": "czNjcmV0Cg=="})).unwrap();
        assert_eq!(response.content.as_deref(), Some(&b"s3cret\n"[..]));
        assert!(!response.spec.template);
        assert!(
            read(json!({"Name": "s1", "Templating": {"Name": "golang"}}))
                .unwrap()
                .spec
                .template
        );
        for (body, expect) in [
            (json!({"Data": "?"}), "Data: expected base64"),
            (
                json!({"Driver": {"Name": "vault"}}),
                "Driver is not supported by Shoal",
            ),
            (
                json!({"Templating": {"Name": "other"}}),
                "Templating.Name \"other\" is not",
            ),
        ] {
            let error = read(body).unwrap_err();
            assert!(error.message.starts_with(expect), "{error:?}");
        }
        let shown = details(&v1::PayloadSummary::default(), Some(b"s3cret\n"));
        assert_eq!(shown["Spec"]["Data"], "czNjcmV0Cg==");
    }
}
