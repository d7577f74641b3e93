//! The control service, with one RPC per command and object type. Reads are in `read` and writes in `write`.
//!
//! `images` resolves images before a write is proposed. Calls are authorized before they get here.

mod deploy;
mod history;
mod images;
mod network;
mod node;
mod quotas;
pub(super) mod read;
mod unlock_key;
mod upgrade;
pub(super) mod write;

use super::{author::Author, refusal_status, survey::Surveyor};
pub(crate) use images::ImagePinner as Resolver;
use read::{service_summary, stack_summary, stream_list};

use crate::{
    access::{CallScope, Caller},
    driver::DriverHandle,
    leader::membership::MembershipReconciler,
    routing::NodeRouter,
};
use shoal_api::{
    limits::{API_VERSION, MIN_API_VERSION},
    v1::{self, control_server::Control},
};
use shoal_core::{
    model::{NodeId, Service},
    plan::dispatcher::Position,
    store::resolve,
};
use std::{pin::Pin, sync::Arc};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Static information about this manager.
#[derive(Clone, Debug)]
pub struct ManagerInfo {
    pub node: NodeId,
    /// The version of `shoald`.
    pub version: String,
    /// The kernel release, as in `uname -r`.
    pub kernel: String,
    /// Whether this is the cluster of `shoal dev up`.
    pub is_development: bool,
}

#[derive(Debug)]
pub struct ControlService {
    handle: DriverHandle,
    images: Arc<Resolver>,
    info: ManagerInfo,
    membership: MembershipReconciler,
    nodes: NodeRouter,
    surveyor: Surveyor,
}

impl ControlService {
    pub(crate) fn new(
        handle: DriverHandle,
        images: Arc<Resolver>,
        info: ManagerInfo,
        membership: MembershipReconciler,
        nodes: NodeRouter,
    ) -> Self {
        Self {
            surveyor: Surveyor {
                handle: handle.clone(),
                images: Arc::clone(&images),
                nodes: nodes.clone(),
            },
            handle,
            images,
            info,
            membership,
            nodes,
        }
    }

    /// Returns the node that the client called: a worker, or a manager that may have forwarded the call to
    /// this one.
    fn receiving_node<T>(&self, request: &Request<T>) -> NodeId {
        let caller = request.extensions().get::<Caller>();
        let via = caller.and_then(|caller| caller.via.clone());
        let worker = CallScope::of(request).node().cloned();
        worker.or(via).unwrap_or_else(|| self.info.node.clone())
    }
}

/// Resolves the reference `self` to the receiving node.
fn node_reference(reference: &str, receiving: &NodeId) -> String {
    if reference == "self" {
        receiving.to_string()
    } else {
        reference.to_owned()
    }
}

#[tonic::async_trait]
impl Control for ControlService {
    async fn create_service(
        &self,
        request: Request<v1::CreateServiceRequest>,
    ) -> RpcResult<v1::CreateServiceResponse> {
        self.create(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn run_service(
        &self,
        request: Request<v1::RunServiceRequest>,
    ) -> RpcResult<v1::CreateServiceResponse> {
        self.run(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        Box::pin(self.update(&Author::of(&request)?, request.into_inner()))
            .await
            .map(Response::new)
    }

    async fn get_service(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> RpcResult<v1::GetServiceResponse> {
        let view = CallScope::of(&request).view(self.handle.view());
        let service = resolve::service(&view, &request.into_inner().reference).map_err(refusal_status)?;
        Ok(Response::new(v1::GetServiceResponse {
            service: Some(service_summary(&view, service)),
            position: Some(Position::of(&view).into()),
        }))
    }

    type ListServicesStream = ResponseStream<v1::ListServicesResponse>;

    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> RpcResult<Self::ListServicesStream> {
        let view = CallScope::of(&request).view(self.handle.view());
        let stack = request.into_inner().stack;
        // Omit standalone containers, which have their own list. Those created by `shoal run` appear in both,
        // for scripts that expect them here.
        let is_listed = |service: &&Arc<Service>| service.spec.own.as_ref().is_none_or(|own| own.listed);
        let services: Vec<_> = if stack.is_empty() {
            view.services().filter(is_listed).cloned().collect()
        } else {
            let stack = resolve::stack(&view, &stack).map_err(refusal_status)?;
            view.services_of_stack(&stack.id).cloned().collect()
        };
        let snapshot = view.clone();
        let items = services
            .into_iter()
            .map(move |service| service_summary(&snapshot, &service));
        let to_response = |services, position| v1::ListServicesResponse { services, position };
        Ok(Response::new(Box::pin(stream_list(&view, items, to_response))))
    }

    async fn remove_service(
        &self,
        request: Request<v1::RemoveServiceRequest>,
    ) -> RpcResult<v1::RemoveServiceResponse> {
        self.remove(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn scale_services(
        &self,
        request: Request<v1::ScaleServicesRequest>,
    ) -> RpcResult<v1::ScaleServicesResponse> {
        self.scale(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn change_services(
        &self,
        request: Request<v1::ChangeServicesRequest>,
    ) -> RpcResult<v1::ChangeServicesResponse> {
        self.stop_or_start(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rollback_service(
        &self,
        request: Request<v1::RollbackServiceRequest>,
    ) -> RpcResult<v1::RollbackServiceResponse> {
        self.roll_back(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn service_history(
        &self,
        request: Request<v1::ServiceHistoryRequest>,
    ) -> RpcResult<v1::ServiceHistoryResponse> {
        self.service_revisions(&CallScope::of(&request), &request.into_inner().reference)
            .map(Response::new)
    }

    async fn pause_update(
        &self,
        request: Request<v1::PauseUpdateRequest>,
    ) -> RpcResult<v1::PauseUpdateResponse> {
        let author = &Author::of(&request)?;
        self.pause(author, &CallScope::of(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn service_why(
        &self,
        request: Request<v1::ServiceWhyRequest>,
    ) -> RpcResult<v1::ServiceWhyResponse> {
        self.explain_service(&CallScope::of(&request), &request.into_inner().reference)
            .map(Response::new)
    }

    async fn deploy_stack(
        &self,
        request: Request<v1::DeployStackRequest>,
    ) -> RpcResult<v1::DeployStackResponse> {
        self.deploy(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rollback_stack(
        &self,
        request: Request<v1::RollbackStackRequest>,
    ) -> RpcResult<v1::DeployStackResponse> {
        self.roll_back_stack(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn take_down(&self, request: Request<v1::TakeDownRequest>) -> RpcResult<v1::RemoveStackResponse> {
        self.take_project_down(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn stack_history(
        &self,
        request: Request<v1::StackHistoryRequest>,
    ) -> RpcResult<v1::StackHistoryResponse> {
        self.stack_revisions(&CallScope::of(&request), &request.into_inner().reference)
            .map(Response::new)
    }

    async fn get_stack(&self, request: Request<v1::GetStackRequest>) -> RpcResult<v1::GetStackResponse> {
        let view = CallScope::of(&request).view(self.handle.view());
        let stack = resolve::stack(&view, &request.into_inner().reference).map_err(refusal_status)?;
        let services = view.services_of_stack(&stack.id);
        Ok(Response::new(v1::GetStackResponse {
            services: services.map(|service| service_summary(&view, service)).collect(),
            networks: Self::networks_of_stack(&view, &stack.id),
            stack: Some(stack.as_ref().clone().into()),
            position: Some(Position::of(&view).into()),
        }))
    }

    async fn check_project(
        &self,
        request: Request<v1::CheckProjectRequest>,
    ) -> RpcResult<v1::CheckProjectResponse> {
        let scope = CallScope::of(&request);
        let v1::CheckProjectRequest { stack, origin } = request.into_inner();
        if scope.rights().is_some_and(|rights| !rights.has_stack(&stack)) {
            return Err(Status::permission_denied(format!(
                "you have no rights to the stack {stack:.100}"
            )));
        }
        let origin = origin.unwrap_or_default().try_into()?;
        let loss = shoal_core::request::review_claim(&self.handle.view(), &stack, &origin);
        Ok(Response::new(v1::CheckProjectResponse {
            loss: loss.map_err(refusal_status)?.map(Into::into),
        }))
    }

    type ListStacksStream = ResponseStream<v1::ListStacksResponse>;

    async fn list_stacks(
        &self,
        request: Request<v1::ListStacksRequest>,
    ) -> RpcResult<Self::ListStacksStream> {
        let view = CallScope::of(&request).view(self.handle.view());
        let stacks: Vec<_> = view.stacks().cloned().collect();
        let snapshot = view.clone();
        let items = stacks
            .into_iter()
            .map(move |stack| stack_summary(&snapshot, &stack));
        let to_response = |stacks, position| v1::ListStacksResponse { stacks, position };
        Ok(Response::new(Box::pin(stream_list(&view, items, to_response))))
    }

    async fn set_quota(&self, request: Request<v1::SetQuotaRequest>) -> RpcResult<v1::SetQuotaResponse> {
        let author = &Author::of(&request)?;
        self.store_quota(author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn remove_quota(
        &self,
        request: Request<v1::RemoveQuotaRequest>,
    ) -> RpcResult<v1::RemoveQuotaResponse> {
        let author = &Author::of(&request)?;
        self.delete_quota(author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_quotas(
        &self,
        request: Request<v1::ListQuotasRequest>,
    ) -> RpcResult<v1::ListQuotasResponse> {
        Ok(Response::new(self.quotas(&CallScope::of(&request))))
    }

    async fn remove_stack(
        &self,
        request: Request<v1::RemoveStackRequest>,
    ) -> RpcResult<v1::RemoveStackResponse> {
        self.remove_stack_named(&Author::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn create_network(
        &self,
        request: Request<v1::CreateNetworkRequest>,
    ) -> RpcResult<v1::CreateNetworkResponse> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        self.add_network(author, &scope, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_network(
        &self,
        request: Request<v1::GetNetworkRequest>,
    ) -> RpcResult<v1::GetNetworkResponse> {
        let node = self.receiving_node(&request);
        let scope = CallScope::of(&request);
        self.network(&scope, &node, &request.into_inner().reference)
            .map(Response::new)
    }

    type ListNetworksStream = ResponseStream<v1::ListNetworksResponse>;

    async fn list_networks(
        &self,
        request: Request<v1::ListNetworksRequest>,
    ) -> RpcResult<Self::ListNetworksStream> {
        let view = CallScope::of(&request).view(self.handle.view());
        let node = self.receiving_node(&request);
        let items = Self::networks(&view, &node, &request.into_inner().stack)?;
        let to_response = |networks, position| v1::ListNetworksResponse { networks, position };
        Ok(Response::new(Box::pin(stream_list(
            &view,
            items.into_iter(),
            to_response,
        ))))
    }

    async fn remove_network(
        &self,
        request: Request<v1::RemoveNetworkRequest>,
    ) -> RpcResult<v1::RemoveNetworkResponse> {
        let author = &Author::of(&request)?;
        let node = self.receiving_node(&request);
        let scope = CallScope::of(&request);
        self.delete_network(author, &scope, &node, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_task(&self, request: Request<v1::GetTaskRequest>) -> RpcResult<v1::GetTaskResponse> {
        let scope = CallScope::of(&request);
        let view = scope.view(self.handle.view());
        let task = resolve::task(&view, &request.into_inner().reference);
        let task = task.map_err(|rejection| scope.lookup_error(rejection))?;
        let revision = view.revision(&task.revision_key());
        Ok(Response::new(v1::GetTaskResponse {
            task: Some(self.summaries().task(&view, task)),
            revision: revision.map(|it| it.as_ref().clone().into()),
            position: Some(Position::of(&view).into()),
        }))
    }

    type ListTasksStream = ResponseStream<v1::ListTasksResponse>;

    async fn list_tasks(&self, request: Request<v1::ListTasksRequest>) -> RpcResult<Self::ListTasksStream> {
        let receiving = self.receiving_node(&request);
        let view = CallScope::of(&request).view(self.handle.view());
        let message = request.into_inner();
        let tasks = Self::matching_tasks(&view, &message, &node_reference(&message.node, &receiving))?;
        let snapshot = view.clone();
        let summaries = self.summaries();
        let mut sent_revisions = std::collections::BTreeSet::new();
        let items = tasks.into_iter().map(move |task| {
            let mut summary = summaries.task(&snapshot, &task);
            if message.with_revisions && sent_revisions.insert(task.revision_key()) {
                let revision = snapshot.revision(&task.revision_key());
                summary.revision = revision.map(|revision| revision.as_ref().clone().into());
            }
            summary
        });
        let to_response = |tasks, position| v1::ListTasksResponse { tasks, position };
        Ok(Response::new(Box::pin(stream_list(&view, items, to_response))))
    }

    async fn get_node(&self, request: Request<v1::GetNodeRequest>) -> RpcResult<v1::GetNodeResponse> {
        let receiving = self.receiving_node(&request);
        let summaries = self.node_summaries(&receiving).await;
        let view = CallScope::of(&request).view(self.handle.view());
        let reference = node_reference(&request.into_inner().reference, &receiving);
        let node = resolve::node(&view, &reference).map_err(refusal_status)?;
        Ok(Response::new(v1::GetNodeResponse {
            node: Some(summaries.node(&view, node)),
            position: Some(Position::of(&view).into()),
        }))
    }

    type ListNodesStream = ResponseStream<v1::ListNodesResponse>;

    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> RpcResult<Self::ListNodesStream> {
        let summaries = self.node_summaries(&self.receiving_node(&request)).await;
        let view = CallScope::of(&request).view(self.handle.view());
        let nodes: Vec<_> = view.nodes().cloned().collect();
        let snapshot = view.clone();
        let items = nodes
            .into_iter()
            .map(move |node| summaries.node(&snapshot, &node));
        let to_response = |nodes, position| v1::ListNodesResponse { nodes, position };
        Ok(Response::new(Box::pin(stream_list(&view, items, to_response))))
    }

    async fn update_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::UpdateNodeResponse> {
        let author = &Author::of(&request)?;
        let receiving = self.receiving_node(&request);
        self.change_node(author, request.into_inner(), &receiving)
            .await
            .map(Response::new)
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        let author = &Author::of(&request)?;
        let receiving = self.receiving_node(&request);
        self.delete_node(author, request.into_inner(), &receiving)
            .await
            .map(Response::new)
    }

    async fn rotate_join_token(
        &self,
        request: Request<v1::RotateJoinTokenRequest>,
    ) -> RpcResult<v1::RotateJoinTokenResponse> {
        let author = &Author::of(&request)?;
        self.rotate_token(author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_unlock_key(
        &self,
        _: Request<v1::GetUnlockKeyRequest>,
    ) -> RpcResult<v1::GetUnlockKeyResponse> {
        self.unlock_key().map(Response::new)
    }

    async fn rotate_unlock_key(
        &self,
        request: Request<v1::RotateUnlockKeyRequest>,
    ) -> RpcResult<v1::RotateUnlockKeyResponse> {
        let author = &Author::of(&request)?;
        self.replace_unlock_key(author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn update_cluster(
        &self,
        request: Request<v1::UpdateClusterRequest>,
    ) -> RpcResult<v1::UpdateClusterResponse> {
        write::check_lockout(&request)?;
        let author = &Author::of(&request)?;
        self.change_cluster(author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> RpcResult<v1::FinalizeUpgradeResponse> {
        let author = &Author::of(&request)?;
        self.finalize(author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_cluster(
        &self,
        request: Request<v1::GetClusterRequest>,
    ) -> RpcResult<v1::GetClusterResponse> {
        self.cluster(request.get_ref().omit_tokens).map(Response::new)
    }

    async fn resolve_image(
        &self,
        request: Request<v1::ResolveImageRequest>,
    ) -> RpcResult<v1::ResolveImageResponse> {
        CallScope::of(&request).check_images(
            &self.handle.view(),
            [(request.get_ref().reference.as_str(), None)],
        )?;
        let v1::ResolveImageRequest {
            reference,
            credential,
        } = request.into_inner();
        Ok(Response::new(v1::ResolveImageResponse {
            digest: self.images.digest(&reference, credential).await?,
            built_or_loaded: self.images.is_built_or_loaded(&reference).await,
        }))
    }

    async fn version(&self, _request: Request<v1::VersionRequest>) -> RpcResult<v1::VersionResponse> {
        let (version, commit) = shoal_core::model::split_version(&self.info.version);
        Ok(Response::new(v1::VersionResponse {
            version: version.to_owned(),
            commit: commit.to_owned(),
            api_version: API_VERSION,
            min_api_version: MIN_API_VERSION,
            os: std::env::consts::OS.to_owned(),
            arch: std::env::consts::ARCH.to_owned(),
            kernel: self.info.kernel.clone(),
            node_id: self.info.node.to_string(),
            entry_format: self.handle.view().version(),
        }))
    }
}
