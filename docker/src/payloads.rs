//! `/secrets` and `/configs`: the same but for the kind, and that a secret's content never comes back.
//!
//! Unlike Docker's, both can be given another content: their services are updated with it.

use crate::{
    answer::{Answer, created, empty, json},
    calls::{App, Call, served},
    refusal::Refusal,
    request::Request,
    shoald::request_id,
    stacks,
    time::rfc3339,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1::{self, PayloadKind};
use shoal_core::registry::login_of;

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
        $(async fn $secret(app: App, request: Request) -> Result<Answer, Refusal> {
            $work(app, request, PayloadKind::Secret).await
        }

        async fn $config(app: App, request: Request) -> Result<Answer, Refusal> {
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

async fn list(app: App, request: Request, kind: PayloadKind) -> Result<Answer, Refusal> {
    let filters = request.filters(&["id", "label", "name", "names"])?;
    let asked = v1::ListPayloadsRequest { kind: kind.into() };
    let mut payloads = app
        .shoald
        .payloads()
        .list_payloads(asked)
        .await?
        .into_inner()
        .payloads;
    payloads.retain(|summary| {
        let payload = summary.payload.clone().unwrap_or_default();
        let spec = payload.spec.unwrap_or_default();
        let labels = stacks::shown(spec.labels.into_iter().collect(), &summary.stack_name);
        login_of(&spec.name).is_none()
            && filters.any("id", |id| payload.id.starts_with(id))
            && filters.any("name", |name| spec.name.starts_with(name))
            && filters.any("names", |name| spec.name == name)
            && filters.labels(&labels)
    });
    Ok(json(
        &payloads.iter().map(|summary| details(summary, None)).collect(),
    ))
}

fn details(summary: &v1::PayloadSummary, content: Option<&[u8]>) -> Value {
    let payload = summary.payload.clone().unwrap_or_default();
    let meta = payload.meta.unwrap_or_default();
    let spec = payload.spec.unwrap_or_default();
    let labels = stacks::shown(spec.labels.into_iter().collect(), &summary.stack_name);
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

async fn found(app: &App, reference: String, kind: PayloadKind) -> Result<v1::GetPayloadResponse, Refusal> {
    let kind = kind.into();
    let found = app
        .shoald
        .payloads()
        .get_payload(v1::GetPayloadRequest { kind, reference })
        .await?;
    Ok(found.into_inner())
}

async fn inspect(app: App, request: Request, kind: PayloadKind) -> Result<Answer, Refusal> {
    let found = found(&app, request.name(), kind).await?;
    Ok(json(&details(
        &found.payload.unwrap_or_default(),
        found.content.as_deref(),
    )))
}

/// What a client says of a secret or a config.
#[derive(Debug)]
struct Said {
    spec: v1::PayloadSpec,
    content: Option<Vec<u8>>,
}

fn said(mut fields: crate::fields::Fields, kind: PayloadKind) -> Result<Said, Refusal> {
    let data: Option<String> = fields.take_optional("Data")?;
    let content = data.map(|data| {
        let content = STANDARD.decode(data);
        content.map_err(|error| Refusal::bad(format!("Data: expected base64: {error}")))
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
    Ok(Said {
        spec,
        content: content.transpose()?,
    })
}

async fn create(app: App, request: Request, kind: PayloadKind) -> Result<Answer, Refusal> {
    let said = said(request.fields().await?, kind)?;
    let asked = v1::CreatePayloadRequest {
        spec: Some(said.spec),
        content: said.content.unwrap_or_default(),
        request_id: request_id(),
    };
    let made = app.shoald.payloads().create_payload(asked).await?.into_inner();
    Ok(created(&json!({ "ID": made.id })))
}

async fn remove(app: App, request: Request, kind: PayloadKind) -> Result<Answer, Refusal> {
    let found = found(&app, request.name(), kind)
        .await?
        .payload
        .unwrap_or_default();
    let asked = v1::RemovePayloadRequest {
        kind: kind.into(),
        reference: found.payload.unwrap_or_default().id,
        request_id: request_id(),
    };
    app.shoald.payloads().remove_payload(asked).await?;
    stacks::forget_empty(&app, &found.stack_name).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

async fn update(app: App, request: Request, kind: PayloadKind) -> Result<Answer, Refusal> {
    let reference = request.name();
    let version = request.number("version")?.unwrap_or(0);
    let said = said(request.fields().await?, kind)?;
    let asked = v1::UpdatePayloadRequest {
        kind: kind.into(),
        reference,
        version,
        labels: said.spec.labels,
        content: said.content.filter(|content| !content.is_empty()),
        request_id: request_id(),
    };
    app.shoald.payloads().update_payload(asked).await?;
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::Fields;

    #[test]
    fn contents_travel_in_base64() {
        let read = |body: Value| said(Fields::of("", body).unwrap(), PayloadKind::Secret);
        let found = read(json!({"Name": "s1", "Labels": {}, "Data": "czNjcmV0Cg=="})).unwrap();
        assert_eq!(found.content.as_deref(), Some(&b"s3cret\n"[..]));
        assert!(!found.spec.template);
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
            let refusal = read(body).unwrap_err();
            assert!(refusal.message.starts_with(expect), "{refusal:?}");
        }
        let shown = details(&v1::PayloadSummary::default(), Some(b"s3cret\n"));
        assert_eq!(shown["Spec"]["Data"], "czNjcmV0Cg==");
    }
}
