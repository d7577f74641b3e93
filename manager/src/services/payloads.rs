//! The `Payloads` service: manages secrets and configs for users, and serves their contents to the
//! nodes whose tasks use them.
//!
//! A secret's content is sent only to nodes. Reads use a read index (see `routing`), so even a lagging
//! manager knows every task assigned to a node.

use super::{
    control::write::{parse_request_id, parse_spec, unexpected_response},
    refusal_status,
    survey::Surveyor,
};
use crate::services::author::Author;
use crate::{
    access::{CallScope, caller_node},
    driver::DriverHandle,
};
use shoal_api::{
    batch::Batches,
    convert::{Details, Malformed, status},
    v1::{self, ErrorCode, payloads_server::Payloads},
};
use shoal_core::{
    model::{Payload, PayloadKey, PayloadKind, Version},
    plan::dispatcher::{Position, payload_contents},
    request::{Request as Write, Response as WriteResponse},
    store::{StoreView, resolve},
};
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Debug)]
pub(crate) struct PayloadsService {
    handle: DriverHandle,
    surveyor: Surveyor,
}

impl PayloadsService {
    pub(crate) fn new(surveyor: Surveyor) -> Self {
        Self {
            handle: surveyor.handle.clone(),
            surveyor,
        }
    }

    async fn propose(&self, author: &Author, write: Write, id: &str) -> Result<WriteResponse, Status> {
        author.propose(&self.handle, write, parse_request_id(id)?).await
    }

    /// Returns a position at or after the entry of the write that just completed.
    fn position(&self) -> Option<v1::Position> {
        Some(Position::of(&self.handle.view()).into())
    }
}

fn parse_kind(wire: i32) -> Result<PayloadKind, Status> {
    let kind = v1::PayloadKind::try_from(wire).unwrap_or_default();
    kind.try_into()
        .map_err(|_unspecified| Malformed::new("kind", "expected a secret or a config").into())
}

/// Builds a payload's summary with the names of its services and stack.
fn summary(view: &StoreView, payload: &Payload) -> v1::PayloadSummary {
    let uses = |key: &PayloadKey| key.payload == payload.id;
    let users = view
        .services()
        .filter(|service| service.payloads.iter().any(uses));
    let mut services: Vec<String> = users.map(|service| service.spec.name.clone()).collect();
    services.sort();
    let stack = payload.stack.as_ref().and_then(|id| view.stack(id));
    v1::PayloadSummary {
        payload: Some(payload.clone().into()),
        services,
        stack_name: stack.map(|stack| stack.spec.name.clone()).unwrap_or_default(),
    }
}

#[tonic::async_trait]
impl Payloads for PayloadsService {
    async fn create_payload(
        &self,
        request: Request<v1::CreatePayloadRequest>,
    ) -> RpcResult<v1::CreatePayloadResponse> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        let message = request.into_inner();
        let write = Write::CreatePayload {
            spec: parse_spec(message.spec)?,
            content: message.content.into(),
        };
        match self
            .propose(author, scope.write(write), &message.request_id)
            .await?
        {
            WriteResponse::Payload { id, .. } => Ok(Response::new(v1::CreatePayloadResponse {
                id: id.to_string(),
                position: self.position(),
            })),
            other => Err(unexpected_response(&other)),
        }
    }

    async fn update_payload(
        &self,
        request: Request<v1::UpdatePayloadRequest>,
    ) -> RpcResult<v1::UpdatePayloadResponse> {
        let author = &Author::of(&request)?;
        let message = request.into_inner();
        let kind = parse_kind(message.kind)?;
        let write = Write::UpdatePayload {
            kind,
            reference: message.reference,
            version: Version(message.version),
            labels: message.labels,
            content: message.content.map(Into::into),
        };
        let written = self.surveyor.write(author, write, &message.request_id).await?;
        let warnings = written.warnings();
        let services = match written.response {
            WriteResponse::Payload { services, .. } => services,
            // A retried request that had already taken effect.
            WriteResponse::Done => Vec::new(),
            other => return Err(unexpected_response(&other)),
        };
        Ok(Response::new(v1::UpdatePayloadResponse {
            position: self.position(),
            services,
            warnings,
        }))
    }

    async fn get_payload(
        &self,
        request: Request<v1::GetPayloadRequest>,
    ) -> RpcResult<v1::GetPayloadResponse> {
        let scope = CallScope::of(&request);
        let message = request.into_inner();
        let kind = parse_kind(message.kind)?;
        let view = scope.view(self.handle.view());
        let payload = resolve::payload(&view, kind, &message.reference).map_err(refusal_status)?;
        let newest = PayloadKey {
            payload: payload.id.clone(),
            number: payload.version,
        };
        let version = if kind == PayloadKind::Config {
            view.payload_version(&newest)
        } else {
            None
        };
        Ok(Response::new(v1::GetPayloadResponse {
            payload: Some(summary(&view, payload)),
            content: version.map(|version| version.content.bytes().to_vec()),
            position: Some(Position::of(&view).into()),
        }))
    }

    async fn list_payloads(
        &self,
        request: Request<v1::ListPayloadsRequest>,
    ) -> RpcResult<v1::ListPayloadsResponse> {
        let scope = CallScope::of(&request);
        let kind = parse_kind(request.get_ref().kind)?;
        let view = scope.view(self.handle.view());
        let of_kind = view.payloads().filter(|payload| payload.spec.kind == kind);
        let mut payloads: Vec<_> = of_kind.map(|payload| summary(&view, payload)).collect();
        payloads.sort_by(|one, other| payload_name(one).cmp(payload_name(other)));
        Ok(Response::new(v1::ListPayloadsResponse {
            payloads,
            position: Some(Position::of(&view).into()),
        }))
    }

    async fn remove_payload(
        &self,
        request: Request<v1::RemovePayloadRequest>,
    ) -> RpcResult<v1::RemovePayloadResponse> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        let message = request.into_inner();
        let write = Write::RemovePayload {
            kind: parse_kind(message.kind)?,
            reference: message.reference,
        };
        let id = match self
            .propose(author, scope.write(write), &message.request_id)
            .await?
        {
            WriteResponse::Payload { id, .. } => id.to_string(),
            // A retried request that had already taken effect.
            WriteResponse::Done => String::new(),
            other => return Err(unexpected_response(&other)),
        };
        Ok(Response::new(v1::RemovePayloadResponse {
            id,
            position: self.position(),
        }))
    }

    async fn get_task_payloads(
        &self,
        request: Request<v1::GetTaskPayloadsRequest>,
    ) -> RpcResult<v1::GetTaskPayloadsResponse> {
        let node = caller_node(request.extensions()).ok_or_else(|| {
            let message = "the contents of secrets and configs are given to nodes only";
            status(Details::new(ErrorCode::Forbidden, message))
        })?;
        let message = request.into_inner();
        let task = message.task.parse();
        let task = task.map_err(|error| Malformed::new("task", error))?;
        let contents = payload_contents(&self.handle.view(), &node, &task).map_err(refusal_status)?;
        let skip = usize::try_from(message.skip).unwrap_or(usize::MAX);
        let wire = contents.iter().skip(skip).map(|content| v1::TaskPayload {
            content: content.bytes().to_vec(),
        });
        let payloads = Batches::new(wire).next().unwrap_or_default();
        Ok(Response::new(v1::GetTaskPayloadsResponse { payloads }))
    }
}

fn payload_name(summary: &v1::PayloadSummary) -> &str {
    let spec = summary.payload.as_ref().and_then(|payload| payload.spec.as_ref());
    spec.map_or("", |spec| &spec.name)
}
