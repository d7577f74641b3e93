//! The `Containers` service, which manages standalone containers on the named node or the receiving node.
//!
//! A standalone container is stored as a service, so writes become ordinary store requests. This module also
//! builds the user-facing view of a container.

mod exits;
mod wait;

use super::{
    control::write::{parse_request_id, parse_spec, unexpected_response},
    control::{Resolver, read::stream_list},
    refusal_status, write_error_status,
};
use crate::services::author::Author;
use crate::{
    access::{CallScope, Caller, caller_node},
    driver::{DriverHandle, WriteError},
    routing::NodeRouter,
};
use shoal_api::{
    convert::{Details, Malformed, status},
    v1::{self, ErrorCode, containers_server::Containers},
};
use shoal_core::{
    model::{Mode, NodeId, RestartPolicy, Service, ServiceSpec, StandaloneSpec, container_id, containers},
    plan::dispatcher::Position,
    request::{ContainerChange, ContainerUpdate, Request as Write, Response as WriteResponse},
    store::{
        StoreView,
        resolve::{self, ContainerScope},
        transfer,
    },
};
use shoal_machine::ProposeError;
use std::{pin::Pin, sync::Arc};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The node reference that selects all nodes in a list request.
const ALL_NODES: &str = "*";

#[derive(Debug)]
pub(crate) struct ContainersService {
    handle: DriverHandle,
    images: Arc<Resolver>,
    nodes: NodeRouter,
    /// This manager's node.
    node: NodeId,
}

impl ContainersService {
    pub(crate) fn new(handle: DriverHandle, images: Arc<Resolver>, nodes: NodeRouter, node: NodeId) -> Self {
        Self {
            handle,
            images,
            nodes,
            node,
        }
    }

    /// Returns the scope of a container lookup: the named node, or else the receiving node first and then all
    /// others.
    fn lookup_scope(&self, caller: &Origin, reference: &str) -> Result<ContainerScope, Status> {
        let receiving = caller.scope.node().or(caller.via.as_ref());
        let receiving = receiving.unwrap_or(&self.node).clone();
        match reference {
            "" => Ok(ContainerScope::NodeFirst(receiving)),
            "self" => Ok(ContainerScope::Node(receiving)),
            reference => {
                let view = caller.scope.view(self.handle.view());
                let node = resolve::node(&view, reference).map_err(refusal_status)?;
                Ok(ContainerScope::Node(node.id.clone()))
            }
        }
    }

    async fn change(
        &self,
        author: &Author,
        (caller, id): (Origin, String),
        container: Option<v1::ContainerReference>,
        change: ContainerChange,
    ) -> RpcResult<v1::ContainerChanged> {
        let container = container.ok_or_else(|| Malformed::new("container", "is missing"))?;
        let scope = self.lookup_scope(&caller, &container.node)?;
        let write = Write::ChangeContainer {
            of: scope.clone(),
            reference: container.container.clone(),
            change,
        };
        let write = caller.scope.write(write);
        let result = author.propose(&self.handle, write, parse_request_id(&id)?).await;
        let (service, changed) = match result? {
            WriteResponse::Container { id, changed } => (Some(id), changed),
            // A retried request that had already taken effect. Look up the container again; there is no id if
            // it was removed.
            WriteResponse::Done => {
                let view = caller.scope.view(self.handle.view());
                let found =
                    resolve::container(&view, &scope, &container.container).map(|service| service.id.clone());
                (found.ok(), true)
            }
            other => return Err(unexpected_response(&other)),
        };
        let view = self.handle.view();
        let found = service
            .as_ref()
            .and_then(|id| view.service(id)?.spec.own.as_ref());
        Ok(Response::new(v1::ContainerChanged {
            first_task: found.map_or(0, |own| own.earlier_tasks + 1),
            id: service.as_ref().map(container_id).unwrap_or_default(),
            service: service.map(|id| id.to_string()).unwrap_or_default(),
            changed,
            position: self.position(),
        }))
    }

    /// Kills a container and waits for its exit. Returns `None` if it does not exist or has no process to kill.
    async fn kill(
        &self,
        author: &Author,
        caller: &Origin,
        container: Option<&v1::ContainerReference>,
    ) -> Result<Option<v1::ContainerChanged>, Status> {
        let Some(Ok(service)) = container.map(|container| self.resolve_container(caller, container)) else {
            return Ok(None);
        };
        let tasks = exits::live_tasks(&self.handle.view(), &service.id);
        if tasks.is_empty() {
            return Ok(None);
        }
        // The stop checks the caller's rights, and keeps the restart policy from replacing the process.
        let stop = ContainerChange::Stop(exits::kill_options());
        let stopped = self.change(author, (caller.clone(), String::new()), container.cloned(), stop);
        let stopped = stopped.await?.into_inner();
        for task in tasks {
            task.confirm_kill(&self.nodes, &self.handle).await?;
        }
        Ok(Some(stopped))
    }

    /// Returns a position at or after the entry of the write that just completed.
    fn position(&self) -> Option<v1::Position> {
        Some(Position::of(&self.handle.view()).into())
    }

    fn resolve_container(
        &self,
        caller: &Origin,
        container: &v1::ContainerReference,
    ) -> Result<Arc<Service>, Status> {
        let scope = self.lookup_scope(caller, &container.node)?;
        let view = caller.scope.view(self.handle.view());
        let found = resolve::container(&view, &scope, &container.container).map_err(refusal_status)?;
        Ok(Arc::clone(found))
    }
}

fn calling_node<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let forbidden = || {
        status(Details::new(
            ErrorCode::Forbidden,
            "only a node can make this call",
        ))
    };
    caller_node(request.extensions()).ok_or_else(forbidden)
}

/// Removes a node that has never opened a session. Its machine discards the identity after a rejected import,
/// and the entry would delay the next attempt.
async fn cancel_join(handle: &DriverHandle, node: &NodeId) {
    if handle
        .view()
        .node(node)
        .is_none_or(|node| node.description.is_some())
    {
        return;
    }
    let removal = Write::RemoveNode {
        reference: node.to_string(),
        force: true,
    };
    if let Err(error) = handle.propose_unattended(removal, None).await {
        tracing::warn!(%node, %error, "cannot remove the node of a rejected join");
    }
}

/// The origin of a call.
#[derive(Clone)]
struct Origin {
    scope: CallScope,
    /// The manager that forwarded the call, if any.
    via: Option<NodeId>,
}

fn caller<T>(request: &Request<T>) -> Origin {
    let caller = request.extensions().get::<Caller>();
    Origin {
        scope: CallScope::of(request),
        via: caller.and_then(|caller| caller.via.clone()),
    }
}

/// Builds the user-facing view of a container, including node and network names.
fn container_view(view: &StoreView, service: &Service) -> v1::OwnContainer {
    let state = containers::state(view, service);
    let node = service.spec.own.as_ref().map(|own| &own.node);
    let description = node.and_then(|id| view.node(id)?.description.as_ref());
    let networks = service.endpoint.networks.iter();
    let named = networks.filter_map(|used| {
        let network = view.network(&used.network)?;
        Some((used.network.to_string(), network.spec.name.clone()))
    });
    v1::OwnContainer {
        id: container_id(&service.id),
        service: Some(service.clone().into()),
        node: node.map(ToString::to_string).unwrap_or_default(),
        node_name: description
            .map(|described| described.hostname.clone())
            .unwrap_or_default(),
        phase: v1::ContainerPhase::from(state.phase).into(),
        exit_code: state.exit_code,
        error: state.error.unwrap_or_default(),
        out_of_memory: state.out_of_memory,
        started_at: state.started.map_or(0, |at| at.0),
        finished_at: state.finished.map_or(0, |at| at.0),
        restarts: state.restarts,
        task: state.task.map(|task| task.as_ref().clone().into()),
        network_names: named.collect(),
        removed: false,
    }
}

#[tonic::async_trait]
impl Containers for ContainersService {
    async fn create_container(
        &self,
        request: Request<v1::CreateContainerRequest>,
    ) -> RpcResult<v1::CreateContainerResponse> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let mut spec: ServiceSpec = parse_spec(message.spec)?;
        let (node, any_node) = match self.lookup_scope(&caller, &message.node)? {
            ContainerScope::NodeFirst(node) => (node, true),
            ContainerScope::Node(node) => (node, false),
            ContainerScope::Cluster => (self.node.clone(), true),
        };
        spec.own = Some(StandaloneSpec {
            node,
            // A worker cannot add to the list of services, although `shoal run` always asks for it.
            listed: message.listed && caller.scope.node().is_none(),
            unless_stopped: message.unless_stopped,
            earlier_tasks: 0,
            awaits_client: message.awaits_client && spec.mode != (Mode::Replicated { replicas: 0 }),
            created_with: message.created_with,
            node_scoped: false,
        });
        match caller.scope.node() {
            _ if message.no_resolve_image => {}
            Some(node) => self.images.pin_on_node(&mut spec, node).await?,
            None => self.images.pin(&mut spec, None).await?,
        }
        let write = caller.scope.write(Write::CreateContainer { spec, any_node });
        let result = author
            .propose(&self.handle, write, parse_request_id(&message.request_id)?)
            .await;
        match result? {
            // A retried request that had already taken effect gets `Service` instead of `Container`.
            WriteResponse::Container { id, .. } | WriteResponse::Service { id, .. } => {
                Ok(Response::new(v1::CreateContainerResponse {
                    id: container_id(&id),
                    service: id.to_string(),
                    position: self.position(),
                }))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    async fn start_container(
        &self,
        request: Request<v1::StartContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let awaits_client = message.awaits_client;
        let change = ContainerChange::Start { awaits_client };
        self.change(author, (caller, message.request_id), message.container, change)
            .await
    }

    async fn stop_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let change = ContainerChange::Stop(message.options.unwrap_or_default().into());
        self.change(author, (caller, message.request_id), message.container, change)
            .await
    }

    async fn restart_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let change = ContainerChange::Restart(message.options.unwrap_or_default().into());
        self.change(author, (caller, message.request_id), message.container, change)
            .await
    }

    async fn rename_container(
        &self,
        request: Request<v1::RenameContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let change = ContainerChange::Rename(message.name);
        self.change(author, (caller, message.request_id), message.container, change)
            .await
    }

    async fn remove_container(
        &self,
        request: Request<v1::RemoveContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let mut container = message.container;
        let mut killed = None;
        // If this is a retry of a removal that has taken effect, the name may belong to a new container.
        let is_retry = parse_request_id(&message.request_id)?
            .is_some_and(|id| self.handle.view().request_outcome(&id).is_some());
        if message.force && !is_retry {
            // The container stays in the store until its process is gone, so that a repeated call fails too.
            killed = self.kill(author, &caller, container.as_ref()).await?;
        }
        if let (Some(container), Some(killed)) = (&mut container, &killed) {
            // Another container may have taken the name during the wait.
            container.container.clone_from(&killed.id);
        }
        let change = ContainerChange::Remove { force: message.force };
        let removed = self
            .change(author, (caller, message.request_id), container, change)
            .await;
        match (removed, killed) {
            // The exit has already removed a container with `--rm`.
            (Err(error), Some(killed)) if error.code() == tonic::Code::NotFound => {
                Ok(Response::new(v1::ContainerChanged {
                    changed: true,
                    position: self.position(),
                    ..killed
                }))
            }
            (removed, _) => removed,
        }
    }

    async fn update_container(
        &self,
        request: Request<v1::UpdateContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let limits = message.live_limits()?;
        let restart: Option<RestartPolicy> = message.restart.map(TryInto::try_into).transpose()?;
        let update = ContainerUpdate {
            restart: restart.map(|policy| (policy, message.unless_stopped)),
            limits,
        };
        let change = ContainerChange::Update(Box::new(update));
        self.change(author, (caller, message.request_id), message.container, change)
            .await
    }

    async fn connect_container(
        &self,
        request: Request<v1::ConnectContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let change = ContainerChange::Connect(Box::new(parse_spec(message.network)?));
        self.change(author, (caller, message.request_id), message.container, change)
            .await
    }

    async fn disconnect_container(
        &self,
        request: Request<v1::DisconnectContainerRequest>,
    ) -> RpcResult<v1::ContainerChanged> {
        let author = &Author::of(&request)?;
        let caller = caller(&request);
        let message = request.into_inner();
        let change = ContainerChange::Disconnect(message.network);
        self.change(author, (caller, message.request_id), message.container, change)
            .await
    }

    async fn resume_containers(
        &self,
        request: Request<v1::ResumeContainersRequest>,
    ) -> RpcResult<v1::ResumeContainersResponse> {
        let node = calling_node(&request)?;
        let view = self.handle.view();
        let of_node = view.containers_of_node(&node);
        let due = of_node.filter(|service| containers::starts_with_its_node(&view, service));
        for service in due {
            let write = Write::ChangeContainer {
                of: ContainerScope::Node(node.clone()),
                reference: container_id(&service.id),
                change: ContainerChange::Start { awaits_client: false },
            };
            if let Err(error) = self.handle.propose_unattended(write, None).await {
                let name = &service.spec.name;
                tracing::warn!(%node, name, %error, "cannot resume container");
            }
        }
        Ok(Response::new(v1::ResumeContainersResponse {}))
    }

    async fn export_containers(
        &self,
        request: Request<v1::ExportContainersRequest>,
    ) -> RpcResult<v1::NodeContainers> {
        let view = self.handle.view();
        let node = calling_node(&request)?;
        // A node that was removed during this call must not replace its copy with an empty one.
        resolve::node(&view, node.as_str()).map_err(refusal_status)?;
        let exported = transfer::export(&view, &node);
        Ok(Response::new(exported.map_err(refusal_status)?.into()))
    }

    async fn import_containers(
        &self,
        request: Request<v1::ImportContainersRequest>,
    ) -> RpcResult<v1::ImportContainersResponse> {
        let scope = CallScope::of(&request);
        let message = request.into_inner();
        let containers = message
            .containers
            .ok_or_else(|| Malformed::new("containers", "is missing"))?;
        let write = scope.write(Write::ImportContainers(containers.try_into()?));
        let result = self
            .handle
            .propose_unattended(write, parse_request_id(&message.request_id)?)
            .await;
        if let (Err(WriteError::Propose(ProposeError::Refused(_))), Some(node)) = (&result, scope.node()) {
            cancel_join(&self.handle, node).await;
        }
        result.map_err(write_error_status)?;
        Ok(Response::new(v1::ImportContainersResponse {}))
    }

    async fn get_container(&self, request: Request<v1::ContainerReference>) -> RpcResult<v1::OwnContainer> {
        let caller = caller(&request);
        let found = self.resolve_container(&caller, request.get_ref())?;
        Ok(Response::new(container_view(&self.handle.view(), &found)))
    }

    type ListContainersStream = ResponseStream<v1::ListContainersResponse>;

    async fn list_containers(
        &self,
        request: Request<v1::ListContainersRequest>,
    ) -> RpcResult<Self::ListContainersStream> {
        let caller = caller(&request);
        let reference = &request.get_ref().node;
        let view = caller.scope.view(self.handle.view());
        let of = match reference.as_str() {
            ALL_NODES => ContainerScope::Cluster,
            reference => self.lookup_scope(&caller, reference)?,
        };
        let found: Vec<_> = match of {
            ContainerScope::Cluster => view.containers().cloned().collect(),
            ContainerScope::Node(node) | ContainerScope::NodeFirst(node) => {
                view.containers_of_node(&node).cloned().collect()
            }
        };
        let of = view.clone();
        let items = found
            .into_iter()
            .map(move |service| container_view(&of, &service));
        let to_response = |containers, position| v1::ListContainersResponse { containers, position };
        Ok(Response::new(Box::pin(stream_list(&view, items, to_response))))
    }

    type WaitContainerStream = ResponseStream<v1::OwnContainer>;

    async fn wait_container(
        &self,
        request: Request<v1::WaitContainerRequest>,
    ) -> RpcResult<Self::WaitContainerStream> {
        let caller = caller(&request);
        let message = request.into_inner();
        let container = message.container.clone().unwrap_or_default();
        let found = self.resolve_container(&caller, &container)?;
        let waiting = wait::wait_for(
            self.handle.clone(),
            self.nodes.clone(),
            found,
            message.condition(),
        )?;
        Ok(Response::new(Box::pin(waiting)))
    }
}
