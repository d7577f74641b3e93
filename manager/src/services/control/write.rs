//! The write side of the control service: converts messages to requests and their outcomes to responses.
//!
//! A retry of a write that took effect gets the recorded outcome: the created object, or `Done`. The rest of
//! such a response comes from the current state.

use super::{ControlService, images, refusal_status, write_error_status};
use crate::access::{CallScope, Caller, Peer};
use shoal_api::{access::FIRST_TRY, convert::Malformed, v1};
use shoal_core::{
    data::trash,
    model::{ClusterSpec, IdGen, RequestId, ServiceSpec, StackSpec, Version},
    plan::{allocator::TableProgress, dispatcher::Position},
    request::{
        self, Request, RequestContext, Response,
        rejection::{Rejection, RejectionCode},
    },
    review::{self, Finding, Gate},
    store::{Change, StoreView, format, resolve},
};
use tonic::Status;

/// Converts the required spec of a write.
pub(in crate::services) fn parse_spec<Wire, Core>(wire: Option<Wire>) -> Result<Core, Status>
where
    Core: TryFrom<Wire, Error = Malformed>,
{
    let wire = wire.ok_or_else(|| Malformed::new("spec", "is missing"))?;
    Ok(Core::try_from(wire)?)
}

pub(in crate::services) fn parse_request_id(text: &str) -> Result<Option<RequestId>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    match text.parse() {
        Ok(id) => Ok(Some(id)),
        Err(error) => Err(Malformed::new("request_id", error).into()),
    }
}

/// Whether a write may have been attempted before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    First,
    /// An earlier attempt may still arrive.
    Unknown,
}

impl Attempt {
    pub(super) fn from_request<T>(request: &tonic::Request<T>) -> Self {
        if request.metadata().contains_key(FIRST_TRY) {
            Self::First
        } else {
            Self::Unknown
        }
    }
}

/// Rejects `--legacy-admins=false` if the caller is using a legacy certificate and would be locked out.
pub(super) fn check_lockout(request: &tonic::Request<v1::UpdateClusterRequest>) -> Result<(), Status> {
    let spec = request.get_ref().spec.as_ref();
    let peer = request.extensions().get::<Caller>().map(|caller| &caller.peer);
    let is_legacy = matches!(peer, Some(Peer::Certified { identity, .. }) if identity.credential().is_none());
    if !is_legacy || spec.and_then(|spec| spec.legacy_admins) != Some(false) {
        return Ok(());
    }
    let message = "this would revoke the legacy certificate that the request was made with";
    let hint = "get a new one with `shoal cluster client-cert --name NAME`, and repeat the command with it";
    let refusal = Rejection::new(RejectionCode::InUse, message).with_field("legacy_admins");
    Err(refusal_status(refusal.with_hint(hint)))
}

/// Returns the error for a response that does not match its request. The state machine never produces one.
pub(in crate::services) fn unexpected_response(response: &Response) -> Status {
    Status::internal(format!("unexpected response {response:?}"))
}

impl ControlService {
    pub(super) async fn propose(&self, request: Request, id: &str) -> Result<Response, Status> {
        self.handle
            .propose(request, parse_request_id(id)?)
            .await
            .map_err(write_error_status)
    }

    /// Like `propose`, but a write that changes nothing is served like a read, without a log entry.
    ///
    /// This applies only to a first attempt. Otherwise the entry is needed to record the request id; without
    /// it, an earlier attempt could take effect after this response and undo the changes of others.
    pub(super) async fn propose_if_changed(
        &self,
        request: Request,
        id: &str,
        attempt: Attempt,
    ) -> Result<Response, Status> {
        if attempt == Attempt::First
            && let Ok(view) = self.handle.read_index().await
            && let Ok((changes, response)) = self.plan(&view, &request)
            && changes.is_empty()
        {
            return Ok(response);
        }
        self.propose(request, id).await
    }

    /// Returns a position at or after the entry of the write that just completed.
    pub(super) fn position(&self) -> Option<v1::Position> {
        Some(Position::of(&self.handle.view()).into())
    }

    pub(super) async fn create(
        &self,
        scope: &CallScope,
        message: v1::CreateServiceRequest,
    ) -> Result<v1::CreateServiceResponse, Status> {
        let mut spec: ServiceSpec = parse_spec(message.spec)?;
        scope.check_images(&self.handle.view(), spec.task.container.images())?;
        if !message.no_resolve_image {
            self.images.pin(&mut spec, None).await?;
        }
        let before = self.handle.view();
        match self
            .propose(scope.write(Request::CreateService { spec }), &message.request_id)
            .await?
        {
            Response::Service { id, findings } => Ok(v1::CreateServiceResponse {
                id: id.to_string(),
                position: self.position(),
                warnings: [
                    Finding::messages(findings),
                    self.review_services(&before, &[id]).await,
                ]
                .concat(),
            }),
            other => Err(unexpected_response(&other)),
        }
    }

    pub(super) async fn run(
        &self,
        scope: &CallScope,
        message: v1::RunServiceRequest,
    ) -> Result<v1::CreateServiceResponse, Status> {
        let v1::RunServiceRequest {
            reference,
            inactive,
            entrypoint,
            args,
            env,
            user,
            workdir,
            tty,
            awaits_client,
            replica,
            request_id,
            publish_ports,
            use_aliases,
            labels,
        } = message;
        let source = if inactive.is_some() {
            let mut file: StackSpec = parse_spec(inactive)?;
            images::check_limits(request::limits::stack(&file))?;
            scope.check_images(
                &self.handle.view(),
                file.services.values().flat_map(|it| it.task.container.images()),
            )?;
            self.images.pin_stack(&mut file, true).await?;
            request::RunSource::Inactive(Box::new(file))
        } else {
            request::RunSource::Deployed(reference)
        };
        let options = request::RunOptions {
            entrypoint,
            args,
            env,
            user,
            workdir,
            tty,
            awaits_client,
            replica,
            publishes_ports: publish_ports,
            uses_aliases: use_aliases,
            labels,
        };
        match self
            .propose(scope.write(Request::RunService { source, options }), &request_id)
            .await?
        {
            Response::Service { id, findings } => Ok(v1::CreateServiceResponse {
                id: id.to_string(),
                position: self.position(),
                warnings: Finding::messages(findings),
            }),
            other => Err(unexpected_response(&other)),
        }
    }

    pub(super) async fn update(
        &self,
        scope: &CallScope,
        message: v1::UpdateServiceRequest,
        attempt: Attempt,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let mut spec: ServiceSpec = parse_spec(message.spec)?;
        scope.check_images(&self.handle.view(), spec.task.container.images())?;
        if !message.no_resolve_image {
            let view = self.handle.view();
            let old = resolve::service(&view, &message.reference).map_err(refusal_status)?;
            self.images.pin(&mut spec, Some(&old.spec)).await?;
        }
        let request = scope.write(Request::UpdateService {
            reference: message.reference,
            version: Version(message.version),
            spec,
            force: message.force,
        });
        let request = Request::Gated {
            gate: Gate::of_client(message.known_format),
            request: Box::new(request),
        };
        let before = self.handle.view();
        let proposed = self.propose_if_changed(request, &message.request_id, attempt);
        let mut revision = 0;
        let warnings = match proposed.await? {
            Response::Service { id, findings } => {
                revision = self
                    .handle
                    .view()
                    .service(&id)
                    .map_or(0, |service| service.revision);
                [
                    Finding::messages(findings),
                    self.review_services(&before, &[id]).await,
                ]
                .concat()
            }
            Response::Done => Vec::new(),
            other => return Err(unexpected_response(&other)),
        };
        Ok(v1::UpdateServiceResponse {
            revision,
            position: self.position(),
            warnings,
        })
    }

    pub(super) async fn remove(
        &self,
        scope: &CallScope,
        message: v1::RemoveServiceRequest,
    ) -> Result<v1::RemoveServiceResponse, Status> {
        let request = scope.write(Request::RemoveService {
            reference: message.reference,
        });
        let before = self.handle.view();
        let id = match self.propose(request, &message.request_id).await? {
            Response::Service { id, .. } => Some(id),
            Response::Done => None,
            other => return Err(unexpected_response(&other)),
        };
        let removed = id.as_ref().and_then(|id| before.service(id));
        Ok(v1::RemoveServiceResponse {
            position: self.position(),
            notes: trash::notes_of_removal(&before, removed.into_iter().map(AsRef::as_ref)),
            id: id.map(String::from).unwrap_or_default(),
        })
    }

    pub(super) async fn stop_or_start(
        &self,
        scope: &CallScope,
        message: v1::ChangeServicesRequest,
        attempt: Attempt,
    ) -> Result<v1::ChangeServicesResponse, Status> {
        let options = message.stop.clone().unwrap_or_default().into();
        let change = match message.action() {
            v1::ServiceAction::Start => request::ServiceChange::Start,
            v1::ServiceAction::Stop => request::ServiceChange::Stop(options),
            v1::ServiceAction::Restart => request::ServiceChange::Restart(options),
            v1::ServiceAction::Unspecified => {
                return Err(Status::invalid_argument(
                    "action: expected start, stop or restart",
                ));
            }
        };
        let references = message.references;
        let request = scope.write(Request::ChangeServices { references, change });
        let warnings = match self
            .propose_if_changed(request, &message.request_id, attempt)
            .await?
        {
            Response::Scaled { findings, .. } => Finding::messages(findings),
            _ => Vec::new(),
        };
        Ok(v1::ChangeServicesResponse {
            warnings,
            position: self.position(),
        })
    }

    pub(super) async fn scale(
        &self,
        scope: &CallScope,
        message: v1::ScaleServicesRequest,
        attempt: Attempt,
    ) -> Result<v1::ScaleServicesResponse, Status> {
        let scales: Vec<(String, u32)> = message
            .scales
            .into_iter()
            .map(|scale| (scale.reference, scale.replicas))
            .collect();
        let request = scope.write(Request::ScaleServices {
            scales: scales.clone(),
        });
        let before = self.handle.view();
        let proposed = self.propose_if_changed(request, &message.request_id, attempt);
        let mut warnings = Vec::new();
        let ids = match proposed.await? {
            Response::Scaled { ids, findings } => {
                warnings = Finding::messages(findings);
                ids
            }
            Response::Done => {
                let view = self.handle.view();
                let id = |reference: &str| scope.service(&view, reference).map(|found| found.id.clone());
                scales
                    .iter()
                    .filter_map(|(reference, _)| id(reference).ok())
                    .collect()
            }
            other => return Err(unexpected_response(&other)),
        };
        warnings.extend(self.review_services(&before, &ids).await);
        Ok(v1::ScaleServicesResponse {
            warnings,
            position: self.position(),
            ids: ids.iter().map(ToString::to_string).collect(),
        })
    }

    /// Plans a request without proposing it. Any generated ids are discarded.
    pub(super) fn plan(
        &self,
        view: &StoreView,
        request: &Request,
    ) -> Result<(Vec<Change>, Response), Rejection> {
        let mut ids = IdGen::new(rand::random());
        let mut ctx = RequestContext {
            ids: &mut ids,
            now: self.handle.now(),
            // Only the leader's planner knows which released addresses the nodes have stopped using, so use
            // the default.
            table_progress: TableProgress::default(),
            wall: crate::driver::wall_now(),
            // The leader raises an older store before it plans a request.
            version: view.version().max(format::PREVIOUS_RELEASE),
        };
        request::plan(view, request, &mut ctx)
    }

    pub(super) async fn remove_stack_named(
        &self,
        scope: &CallScope,
        message: v1::RemoveStackRequest,
    ) -> Result<v1::RemoveStackResponse, Status> {
        let request = scope.write(Request::RemoveStack {
            reference: message.reference,
        });
        let before = self.handle.view();
        match self.propose(request, &message.request_id).await? {
            Response::Stack {
                id,
                changes,
                networks,
                ..
            } => Ok(v1::RemoveStackResponse {
                position: self.position(),
                id: id.to_string(),
                notes: trash::notes_of_removal(&before, before.services_of_stack(&id).map(AsRef::as_ref)),
                services: changes.into_iter().map(|change| change.service).collect(),
                networks: networks.into_iter().map(|change| change.network).collect(),
            }),
            Response::Done => Ok(v1::RemoveStackResponse {
                position: self.position(),
                ..v1::RemoveStackResponse::default()
            }),
            other => Err(unexpected_response(&other)),
        }
    }

    pub(super) async fn change_cluster(
        &self,
        message: v1::UpdateClusterRequest,
    ) -> Result<v1::UpdateClusterResponse, Status> {
        let spec: ClusterSpec = match self.handle.view().cluster() {
            Some(cluster) => message.merged_spec(&cluster.spec)?,
            None => parse_spec(message.spec)?,
        };
        crate::leader::acme::check_keys(&self.handle.view(), &spec.routing.options)
            .map_err(|error| crate::services::invalid(error.to_string()))?;
        let warning = spec
            .backup
            .as_ref()
            .and_then(|policy| review::data::of_store(&self.handle.view(), policy));
        let request = Request::UpdateCluster {
            version: Version(message.version),
            spec,
        };
        let request = Request::Gated {
            gate: Gate::of_client(message.known_format),
            request: Box::new(request),
        };
        self.propose(request, &message.request_id).await?;
        let pending = request::pending_user_namespaces(&self.handle.view());
        Ok(v1::UpdateClusterResponse {
            warnings: warning.into_iter().chain(pending).collect(),
            position: self.position(),
        })
    }
}
