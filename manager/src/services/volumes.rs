//! The `Volumes` service: lists the cluster's volumes, and starts and follows operations on them.

mod list;
mod mirrors;
mod restore;
mod trash;

use super::{control::write::parse_request_id, refusal_status};
use crate::services::author::Author;
use crate::{
    access::CallScope,
    driver::DriverHandle,
    leader::volumes::{
        VolumeRunner,
        jobs::{JobError, host_name, repository_job},
    },
};
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use sha2::{Digest as _, Sha256};
use shoal_api::{
    convert::{Details, Malformed, error_details, status},
    limits::BATCH_OBJECTS,
    v1::{self, ErrorCode, data_job::Action, volumes_server::Volumes},
};
use shoal_core::{
    data::volumes::{backups, holds, usage},
    model::{Backup, IdGen, NodeId, OperationId, Repository},
    request::{OperationRequest, Request as Write, VolumeChange},
    store::resolve,
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::timeout};
use tonic::{Request, Response, Status};

pub(super) type RpcResult<T> = Result<Response<T>, Status>;

/// How long `AwaitOperation` waits. It is the interval at which a client updates its progress display.
const AWAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Implements both `Volumes` and `Backups`.
#[derive(Clone, Debug)]
pub(crate) struct VolumesService {
    pub(super) handle: DriverHandle,
    pub(super) runner: VolumeRunner,
    mirrors: crate::leader::mirrors::MirrorRunner,
    /// This manager's node, which opens repositories for it.
    pub(super) node: NodeId,
    /// Held while a job uses the cluster's own repository.
    pub(super) cluster_lock: Arc<Mutex<()>>,
}

impl VolumesService {
    pub(crate) fn new(
        handle: DriverHandle,
        runner: VolumeRunner,
        mirrors: crate::leader::mirrors::MirrorRunner,
        node: NodeId,
        cluster_lock: Arc<Mutex<()>>,
    ) -> Self {
        Self {
            handle,
            runner,
            mirrors,
            node,
            cluster_lock,
        }
    }

    pub(super) async fn write(&self, author: &Author, write: Write, request_id: &str) -> Result<(), Status> {
        author
            .propose(&self.handle, write, parse_request_id(request_id)?)
            .await
            .map(drop)
    }

    /// Starts an operation. Its id follows from the request's id and `part`, so a retry starts no second one.
    async fn start_part(
        &self,
        author: &Author,
        request: OperationRequest,
        request_id: &str,
        part: &str,
    ) -> Result<String, Status> {
        self.start_as(author, &CallScope::All, request, request_id, part)
            .await
    }

    async fn start_as(
        &self,
        author: &Author,
        scope: &CallScope,
        request: OperationRequest,
        request_id: &str,
        part: &str,
    ) -> Result<String, Status> {
        let seed = match request_id {
            "" => rand::random(),
            _ => Sha256::new()
                .chain_update(request_id)
                .chain_update(part)
                .finalize()
                .into(),
        };
        let id = OperationId::mint(&mut IdGen::new(seed));
        self.write(
            author,
            scope.write(Write::ChangeVolumes(VolumeChange::Start {
                id: id.clone(),
                request,
            })),
            "",
        )
        .await?;
        Ok(id.to_string())
    }

    pub(super) async fn start(
        &self,
        author: &Author,
        request: OperationRequest,
        request_id: &str,
    ) -> RpcResult<v1::StartedOperations> {
        let ids = vec![self.start_part(author, request, request_id, "").await?];
        Ok(Response::new(v1::StartedOperations {
            ids,
            ..v1::StartedOperations::default()
        }))
    }

    /// Runs a job on a repository from this manager's node.
    pub(super) async fn on_repository(
        &self,
        target: (Repository, &str),
        action: Action,
    ) -> Result<v1::DataJobResult, Status> {
        self.runner
            .jobs()
            .run(&self.node, repository_job(target, action))
            .await
            .map_err(|error| {
                let code = match error {
                    JobError::Failed { .. } => ErrorCode::Invalid,
                    JobError::Lost { .. } => ErrorCode::Unavailable,
                };
                status(Details::new(code, error.to_string()))
            })
    }

    pub(super) async fn backups_in(&self, repository: Repository) -> Result<Vec<Backup>, Status> {
        let listed = self
            .on_repository((repository, ""), Action::List(v1::NoParameters {}))
            .await?;
        Ok(listed.backups.into_iter().map(Into::into).collect())
    }
}

/// Adds the result of starting an operation on some volumes to a response. Fails if the request should be repeated.
fn record<'a>(
    response: &mut v1::StartedOperations,
    (names, host): (impl Iterator<Item = &'a String>, &str),
    result: Result<String, Status>,
) -> Result<(), Status> {
    let error = match result {
        Ok(id) => {
            response.ids.push(id);
            return Ok(());
        }
        Err(error) => error,
    };
    let details = error_details(&error);
    if matches!(details.code(), ErrorCode::NotLeader | ErrorCode::OutcomeUnknown) {
        return Err(error);
    }
    let names = Vec::from_iter(names.map(String::as_str)).join(", ");
    let hint = match (details.hint.as_str(), details.code()) {
        ("", ErrorCode::Exhausted) => "; add a suitable node and try again, or get a copy with `shoal volume restore --replica NUMBER --as NAME`".to_owned(),
        ("", _) => String::new(),
        (hint, _) => format!("; {hint}"),
    };
    response.failures.push(format!(
        "{names}: {} (the data of node {host}){hint}",
        details.message
    ));
    Ok(())
}

#[tonic::async_trait]
impl Volumes for VolumesService {
    type ListVolumesStream = BoxStream<'static, Result<v1::ListVolumesResponse, Status>>;

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> RpcResult<Self::ListVolumesStream> {
        let mut summaries = list::visible(&CallScope::of(&request), &self.handle.view());
        if request.get_ref().sizes {
            list::add_sizes(&self.runner.jobs(), &mut summaries).await;
        }
        let batches = stream::iter(summaries).chunks(BATCH_OBJECTS);
        Ok(Response::new(
            batches
                .map(|volumes| Ok(v1::ListVolumesResponse { volumes }))
                .boxed(),
        ))
    }

    async fn get_volume_settings(
        &self,
        request: Request<v1::GetVolumeSettingsRequest>,
    ) -> RpcResult<v1::GetVolumeSettingsResponse> {
        let view = self.handle.view();
        let name = &request.get_ref().name;
        let record = view.cluster_volume(name);
        let own = record.and_then(|record| record.policy.as_ref());
        let effective = own.cloned().or_else(|| {
            backups::policies(&view)
                .values()
                .find_map(|of_node| of_node.get(name).cloned())
        });
        Ok(Response::new(v1::GetVolumeSettingsResponse {
            policy: own.cloned().map(Into::into),
            effective_policy: effective.map(Into::into),
            hooks: record.map(|record| record.hooks.clone().into()),
            deleting_nodes: holds::deleting_nodes(&view, name)
                .map(|node| node.name().to_owned())
                .collect(),
        }))
    }

    async fn set_volume_settings(
        &self,
        request: Request<v1::SetVolumeSettingsRequest>,
    ) -> RpcResult<v1::SetVolumeSettingsResponse> {
        let author = &Author::of(&request)?;
        let v1::SetVolumeSettingsRequest {
            name,
            policy,
            hooks,
            request_id,
            creates_volume,
        } = request.into_inner();
        let view = self.handle.view();
        let policy = policy.map(TryInto::try_into).transpose()?;
        let warnings = policy
            .as_ref()
            .map(|policy| shoal_core::review::data::of_volume_policy(&view, &name, policy, creates_volume));
        let change = VolumeChange::Configure {
            name,
            policy,
            hooks: hooks.unwrap_or_default().try_into()?,
        };
        self.write(author, Write::ChangeVolumes(change), &request_id)
            .await?;
        Ok(Response::new(v1::SetVolumeSettingsResponse {
            warnings: warnings.unwrap_or_default(),
        }))
    }

    async fn forget_volume(
        &self,
        request: Request<v1::ForgetVolumeRequest>,
    ) -> RpcResult<v1::ForgetVolumeResponse> {
        let author = &Author::of(&request)?;
        let v1::ForgetVolumeRequest { name, request_id } = request.into_inner();
        self.write(
            author,
            Write::ChangeVolumes(VolumeChange::Forget { name }),
            &request_id,
        )
        .await?;
        Ok(Response::new(v1::ForgetVolumeResponse {}))
    }

    async fn back_up_volumes(
        &self,
        request: Request<v1::BackUpVolumesRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        let request = request.into_inner();
        let consistency = request
            .consistency
            .map(|_| request.consistency().try_into())
            .transpose()?;
        let backup = OperationRequest::Backup {
            names: request.names.into_iter().collect(),
            node: request.node,
            store: request.store,
            consistency,
            is_scheduled: false,
        };
        let ids = vec![
            self.start_as(author, &scope, backup, &request.request_id, "")
                .await?,
        ];
        Ok(Response::new(v1::StartedOperations {
            ids,
            ..Default::default()
        }))
    }

    async fn restore_volumes(
        &self,
        request: Request<v1::RestoreVolumesRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        let author = &Author::of(&request)?;
        self.restore(author, request.into_inner()).await
    }

    async fn restore_volume_path(
        &self,
        request: Request<v1::RestoreVolumesRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        self.restore_volumes(request).await
    }

    async fn recover_volumes_at(
        &self,
        request: Request<v1::RecoverVolumesRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        self.recover_volumes(request).await
    }

    async fn recover_volumes(
        &self,
        request: Request<v1::RecoverVolumesRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        let author = &Author::of(&request)?;
        let request = request.into_inner();
        let mut response = v1::StartedOperations::default();
        let kept = self.recover_mirrors(author, &request, &mut response).await?;
        // A node whose mirror is broken need not be down.
        let groups = backups::lost_groups(&self.handle.view(), request.node.as_deref()).or_else(|it| {
            if kept.is_empty() {
                Err(refusal_status(it))
            } else {
                Ok(Vec::new())
            }
        })?;
        for mut group in groups {
            group.volumes.retain(|name, _| !kept.contains(name));
            if group.volumes.is_empty() {
                continue;
            }
            let result = self
                .recover(author, &group, &request, &mut response.warnings)
                .await;
            record(&mut response, (group.volumes.keys(), &group.hostname), result)?;
        }
        Ok(Response::new(response))
    }

    async fn list_deleted_volumes(
        &self,
        request: Request<v1::ListDeletedVolumesRequest>,
    ) -> RpcResult<v1::ListDeletedVolumesResponse> {
        Ok(Response::new(
            self.list_trash(&CallScope::of(&request), None).await,
        ))
    }

    async fn undelete_volumes(
        &self,
        request: Request<v1::UndeleteVolumesRequest>,
    ) -> RpcResult<v1::UndeleteVolumesResponse> {
        let author = &Author::of(&request)?;
        self.undelete(author, &CallScope::of(&request), request.get_ref())
            .await
            .map(Response::new)
    }

    async fn move_volumes(
        &self,
        request: Request<v1::MoveVolumesRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        let author = &Author::of(&request)?;
        let v1::MoveVolumesRequest {
            names,
            from,
            to,
            request_id,
        } = request.into_inner();
        let view = self.handle.view();
        let mut response = v1::StartedOperations::default();
        let node_to_empty = if names.is_empty() { from.as_deref() } else { None };
        let Some(node) = node_to_empty else {
            let mut names = names.into_iter().collect();
            self.move_mirrors(author, &mut names, to.as_ref(), &mut response)
                .await?;
            if response.mirrors.is_empty() || !names.is_empty() {
                response.ids.push(
                    self.start_part(
                        author,
                        OperationRequest::Move {
                            names,
                            from,
                            to,
                            empties_node: false,
                        },
                        &request_id,
                        "",
                    )
                    .await?,
                );
            }
            return Ok(Response::new(response));
        };
        let node = &resolve::node(&view, node).map_err(refusal_status)?.id;
        for mut names in usage::moving_groups(&view, node) {
            self.move_mirrors(author, &mut names, to.as_ref(), &mut response)
                .await?;
            if names.is_empty() {
                continue;
            }
            let request = OperationRequest::Move {
                names: names.clone(),
                from: from.clone(),
                to: to.clone(),
                empties_node: true,
            };
            let result = self
                .start_part(
                    author,
                    request,
                    &request_id,
                    names.first().map_or("", String::as_str),
                )
                .await;
            record(&mut response, (names.iter(), &host_name(&view, node)), result)?;
        }
        Ok(Response::new(response))
    }

    async fn await_operation(
        &self,
        request: Request<v1::AwaitOperationRequest>,
    ) -> RpcResult<v1::AwaitOperationResponse> {
        let id: OperationId = request
            .get_ref()
            .id
            .parse()
            .map_err(|error| Malformed::new("id", error))?;
        let step = |view: &shoal_core::store::StoreView| {
            view.volume_operation(&id)
                .filter(|it| !it.is_finished())
                .map(|it| it.step)
        };
        let jobs = self.runner.jobs();
        let before = step(&self.handle.view());
        // The client calls again if the operation is still running.
        drop(
            timeout(
                AWAIT_TIMEOUT,
                jobs.until(|view| before.is_none() || step(view) != before),
            )
            .await,
        );
        let view = self.handle.view();
        let progress = self.runner.progress(&id);
        let sees = CallScope::of(&request)
            .rights()
            .map(|rights| shoal_core::store::user_scope::volume_filter(&view, rights));
        let operation = view
            .volume_operation(&id)
            .filter(|it| sees.is_none_or(|sees| it.volumes.iter().all(|it| sees(&it.name))))
            .ok_or_else(|| {
                let details = Details::new(
                    ErrorCode::NotFound,
                    format!("operation {id} has ended, and its result is no longer stored"),
                );
                status(details.with_hint("see `shoal volume ls --cluster` and `shoal events`"))
            })?;
        let scope = CallScope::of(&request);
        let resumed = holds::resumed_services(&view, operation);
        let services = resumed
            .iter()
            .filter_map(|id| scope.service(&view, id.as_str()).ok());
        Ok(Response::new(v1::AwaitOperationResponse {
            hostname: host_name(&view, &operation.node),
            operation: Some(operation.as_ref().clone().into()),
            done: progress.done,
            total: progress.total,
            remaining: progress.remaining,
            services: services.map(|service| service.id.to_string()).collect(),
        }))
    }

    async fn cancel_operations(
        &self,
        request: Request<v1::CancelOperationsRequest>,
    ) -> RpcResult<v1::CancelOperationsResponse> {
        let author = &Author::of(&request)?;
        let v1::CancelOperationsRequest { volume, request_id } = request.into_inner();
        self.write(
            author,
            Write::ChangeVolumes(VolumeChange::Cancel { name: volume }),
            &request_id,
        )
        .await?;
        Ok(Response::new(v1::CancelOperationsResponse {}))
    }
}
