//! The write side of the control service: converts messages to requests and their outcomes to responses.
//!
//! A retry of a write that took effect gets the recorded outcome: the created object, or `Done`. The rest of
//! such a response comes from the current state.

use super::{ControlService, images, refusal_status};
use crate::{
    access::{Caller, Peer},
    services::author::Author,
};
use shoal_api::{convert::Malformed, v1};
use shoal_core::{
    data::trash,
    model::{ClusterSpec, RequestId, ServiceSpec, StackSpec, Version},
    plan::dispatcher::Position,
    request::{
        self, DownOptions, Request, Response,
        rejection::{Rejection, RejectionCode},
    },
    review::{self, Gate},
    store::resolve,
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
    pub(super) async fn propose(
        &self,
        author: &Author,
        request: Request,
        id: &str,
    ) -> Result<Response, Status> {
        author.propose(&self.handle, request, parse_request_id(id)?).await
    }

    /// Returns a position at or after the entry of the write that just completed.
    pub(super) fn position(&self) -> Option<v1::Position> {
        Some(Position::of(&self.handle.view()).into())
    }

    pub(super) async fn create(
        &self,
        author: &Author,
        message: v1::CreateServiceRequest,
    ) -> Result<v1::CreateServiceResponse, Status> {
        let mut spec: ServiceSpec = parse_spec(message.spec)?;
        author
            .scope
            .check_images(&self.handle.view(), spec.task.container.images())?;
        if !message.no_resolve_image {
            self.images.pin(&mut spec, None).await?;
        }
        let request = Request::CreateService { spec };
        if message.plan {
            let written = self.surveyor.plan(author, request).await?;
            return Ok(v1::CreateServiceResponse {
                warnings: written.warnings(),
                ..v1::CreateServiceResponse::default()
            });
        }
        self.create_job_or_service(author, request, &message.request_id)
            .await
    }

    async fn create_job_or_service(
        &self,
        author: &Author,
        request: Request,
        id: &str,
    ) -> Result<v1::CreateServiceResponse, Status> {
        let written = self.surveyor.write(author, request, id).await?;
        match &written.response {
            Response::Service { id } => Ok(v1::CreateServiceResponse {
                id: id.to_string(),
                position: self.position(),
                warnings: written.warnings(),
            }),
            other => Err(unexpected_response(other)),
        }
    }

    pub(super) async fn run(
        &self,
        author: &Author,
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
            author.scope.check_images(
                &self.handle.view(),
                file.services.values().flat_map(|it| it.task.container.images()),
            )?;
            self.images.pin_stack(&mut file, true, &[]).await?;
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
        self.create_job_or_service(author, Request::RunService { source, options }, &request_id)
            .await
    }

    pub(super) async fn update(
        &self,
        author: &Author,
        message: v1::UpdateServiceRequest,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let mut spec: ServiceSpec = parse_spec(message.spec)?;
        author
            .scope
            .check_images(&self.handle.view(), spec.task.container.images())?;
        if !message.no_resolve_image {
            let view = self.handle.view();
            let old = resolve::service(&view, &message.reference).map_err(refusal_status)?;
            self.images.pin(&mut spec, Some(&old.spec)).await?;
        }
        let request = Request::UpdateService {
            reference: message.reference,
            version: Version(message.version),
            spec,
            force: message.force,
        };
        let author = author.with_gate(Gate::of_client(message.known_format));
        let written = if message.plan {
            self.surveyor.plan(&author, request).await?
        } else {
            self.surveyor.write(&author, request, &message.request_id).await?
        };
        let revision = match &written.response {
            Response::Service { id } => self
                .handle
                .view()
                .service(id)
                .map_or(0, |service| service.revision),
            Response::Done => 0,
            other => return Err(unexpected_response(other)),
        };
        Ok(v1::UpdateServiceResponse {
            revision,
            position: self.position(),
            warnings: written.warnings(),
        })
    }

    pub(super) async fn remove(
        &self,
        author: &Author,
        message: v1::RemoveServiceRequest,
    ) -> Result<v1::RemoveServiceResponse, Status> {
        let request = Request::RemoveService {
            reference: message.reference,
        };
        let before = self.handle.view();
        let written = self.surveyor.write(author, request, &message.request_id).await?;
        let id = match &written.response {
            Response::Service { id } => Some(id),
            Response::Done => None,
            other => return Err(unexpected_response(other)),
        };
        let removed = id.and_then(|id| before.service(id));
        Ok(v1::RemoveServiceResponse {
            position: self.position(),
            notes: trash::notes_of_removal(&before, removed.into_iter().map(AsRef::as_ref)),
            id: id.map(ToString::to_string).unwrap_or_default(),
            warnings: written.warnings(),
        })
    }

    pub(super) async fn stop_or_start(
        &self,
        author: &Author,
        message: v1::ChangeServicesRequest,
    ) -> Result<v1::ChangeServicesResponse, Status> {
        let options = message.stop.clone().unwrap_or_default().into();
        let change = match message.action() {
            v1::ServiceAction::Start => request::ServiceChange::Start,
            v1::ServiceAction::Stop if message.in_order => request::ServiceChange::StopInOrder(options),
            v1::ServiceAction::Restart if message.in_order => request::ServiceChange::RestartInOrder {
                options,
                is_rolling: message.rolling,
            },
            v1::ServiceAction::Stop => request::ServiceChange::Stop(options),
            v1::ServiceAction::Restart => request::ServiceChange::Restart(options),
            v1::ServiceAction::Unspecified => {
                return Err(Status::invalid_argument(
                    "action: expected start, stop or restart",
                ));
            }
        };
        let references = message.references;
        let request = Request::ChangeServices { references, change };
        let written = self.surveyor.write(author, request, &message.request_id).await?;
        Ok(v1::ChangeServicesResponse {
            warnings: written.warnings(),
            position: self.position(),
        })
    }

    pub(super) async fn scale(
        &self,
        author: &Author,
        message: v1::ScaleServicesRequest,
    ) -> Result<v1::ScaleServicesResponse, Status> {
        let scales: Vec<(String, u32)> = message
            .scales
            .into_iter()
            .map(|scale| (scale.reference, scale.replicas))
            .collect();
        let request = Request::ScaleServices {
            scales: scales.clone(),
        };
        let written = self.surveyor.write(author, request, &message.request_id).await?;
        let warnings = written.warnings();
        let ids = match written.response {
            Response::Scaled { ids } => ids,
            Response::Done => {
                let view = self.handle.view();
                let id = |reference: &str| {
                    author
                        .scope
                        .service(&view, reference)
                        .map(|found| found.id.clone())
                };
                scales
                    .iter()
                    .filter_map(|(reference, _)| id(reference).ok())
                    .collect()
            }
            other => return Err(unexpected_response(&other)),
        };
        Ok(v1::ScaleServicesResponse {
            warnings,
            position: self.position(),
            ids: ids.iter().map(ToString::to_string).collect(),
        })
    }

    pub(super) async fn remove_stack_named(
        &self,
        author: &Author,
        message: v1::RemoveStackRequest,
    ) -> Result<v1::RemoveStackResponse, Status> {
        self.remove_from_stack(
            author,
            Request::RemoveStack {
                reference: message.reference,
            },
            &message.request_id,
        )
        .await
    }

    pub(super) async fn take_project_down(
        &self,
        author: &Author,
        message: v1::TakeDownRequest,
    ) -> Result<v1::RemoveStackResponse, Status> {
        super::deploy::check_count(
            message.services.len().max(message.volumes.len()),
            "services and volumes",
        )?;
        let options = DownOptions {
            services: message
                .keeps_stack
                .then(|| message.services.into_iter().collect()),
            stop: message.stop.unwrap_or_default().into(),
            deletes_volumes: message.deletes_volumes,
            volumes: message.volumes.into_iter().collect(),
            project: message.project.map(TryInto::try_into).transpose()?,
        };
        let request = Request::TakeDown {
            stack: message.stack,
            options,
        };
        self.remove_from_stack(author, request, &message.request_id).await
    }

    async fn remove_from_stack(
        &self,
        author: &Author,
        request: Request,
        id: &str,
    ) -> Result<v1::RemoveStackResponse, Status> {
        let before = self.handle.view();
        match self.surveyor.write(author, request, id).await?.response {
            Response::Stack {
                id,
                changes,
                networks,
                ..
            } => Ok(v1::RemoveStackResponse {
                position: self.position(),
                id: id.to_string(),
                notes: trash::notes_of_removal(
                    &before,
                    changes
                        .iter()
                        .filter_map(|change| before.service_by_name(&change.service))
                        .map(AsRef::as_ref),
                ),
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
        author: &Author,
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
        let author = author.with_gate(Gate::of_client(message.known_format));
        self.propose(&author, request, &message.request_id).await?;
        let pending = request::pending_user_namespaces(&self.handle.view());
        Ok(v1::UpdateClusterResponse {
            warnings: warning.into_iter().chain(pending).collect(),
            position: self.position(),
        })
    }
}
