//! The `Images` service, which gives a node the images of its tasks from other nodes.
//!
//! The leader assigns a source, which the node reads from directly if it can. Otherwise a manager relays the
//! data, since every node can reach one even behind a firewall or NAT. Chunks are forwarded with backpressure
//! and never stored. A node that should pull from the registry gets the stored login.

use super::control::write::parse_request_id;
use crate::services::author::Author;
use crate::{
    access::caller_node,
    driver::DriverHandle,
    images::{
        CopyTargets, ImageDistributor, ImageFinder, ImageLocation, SourceAssignment, registries::login_for,
        task_needing,
    },
    routing::NodeRouter,
};
use shoal_api::{
    convert::{Details, Malformed, error_details, status},
    v1::{self, ErrorCode, images_server::Images},
};
use shoal_core::{
    model::{NodeId, Role, TaskId},
    plan::dispatcher::Position,
    request::Request as Write,
    store::registry::{ImageUser, image_registry, store_login_request},
};
use tonic::{Request, Response, Status, Streaming};

#[derive(Debug)]
pub(crate) struct ImagesService {
    handle: DriverHandle,
    nodes: NodeRouter,
    finder: ImageFinder,
    distributor: ImageDistributor,
    copy_targets: CopyTargets,
}

impl ImagesService {
    pub(crate) fn new(
        handle: DriverHandle,
        nodes: NodeRouter,
        finder: ImageFinder,
        copy_targets: CopyTargets,
    ) -> Self {
        Self {
            distributor: ImageDistributor::new(finder.clone(), nodes.clone()),
            handle,
            nodes,
            finder,
            copy_targets,
        }
    }

    /// Authorizes the calling node and returns it with its task that needs the image. A manager needs no
    /// task, since it stores a copy of all uploaded compose project files. Neither does a node that the leader
    /// has asked for a second copy.
    fn authorize<T>(&self, request: &Request<T>, image: &str) -> Result<(NodeId, Option<TaskId>), Status> {
        let refusal = |code, message: String, hint: &str| status(Details::new(code, message).with_hint(hint));
        let Some(node) = caller_node(request.extensions()) else {
            let message = "images are given to nodes only".to_owned();
            return Err(refusal(
                ErrorCode::Forbidden,
                message,
                "`shoal image ls --node` shows what a node has",
            ));
        };
        let view = self.handle.view();
        let task = task_needing(&view, &node, image);
        let is_manager = view
            .node(&node)
            .is_some_and(|node| node.spec.role == Role::Manager);
        if task.is_none() && !is_manager && self.copy_targets.borrow().get(image) != Some(&node) {
            let message = format!("no task on node {node} runs image {image}, so the node is not given it");
            return Err(refusal(
                ErrorCode::NotFound,
                message,
                "load or pull the image there",
            ));
        }
        Ok((node, task))
    }
}

#[tonic::async_trait]
impl Images for ImagesService {
    type ReadStream = Streaming<v1::ImageBytes>;

    async fn find(
        &self,
        request: Request<v1::ImageFindRequest>,
    ) -> Result<Response<v1::ImageFindResponse>, Status> {
        let (node, task) = self.authorize(&request, &request.get_ref().image)?;
        let message = request.into_inner();
        let failed: Result<Vec<NodeId>, _> = message.failed.iter().map(|id| id.parse()).collect();
        let failed = failed.map_err(|error| Malformed::new("failed", error))?;
        let Some(task) = task else {
            let nodes = self.finder.sources(&node, &message.image, &failed).await;
            let address = match nodes.first() {
                Some(source) => {
                    self.distributor
                        .direct_address(source, &node, &message.image)
                        .await
                }
                None => None,
            };
            return Ok(Response::new(v1::ImageFindResponse {
                source_address: address.unwrap_or_default(),
                nodes: nodes.iter().map(ToString::to_string).collect(),
                ..v1::ImageFindResponse::default()
            }));
        };
        let finding = async {
            if message.assign {
                return self
                    .distributor
                    .assign((&node, &task), &message.image, failed)
                    .await;
            }
            SourceAssignment::Other(
                self.finder
                    .find((&node, task.clone()), &message.image, &failed)
                    .await,
            )
        };
        let (found, tag_is_from_registry) = tokio::join!(finding, async {
            !message.tag.is_empty() && !self.finder.is_loaded(&message.tag, &node).await
        });
        let mut response = v1::ImageFindResponse {
            tag_is_from_registry,
            ..v1::ImageFindResponse::default()
        };
        match found {
            SourceAssignment::Source(source, address) => {
                response.nodes = vec![source.to_string()];
                response.source_address = address.unwrap_or_default();
            }
            SourceAssignment::Busy => response.busy = true,
            SourceAssignment::Other(ImageLocation::Nodes(nodes)) => {
                response.nodes = nodes.iter().map(ToString::to_string).collect();
            }
            SourceAssignment::Other(ImageLocation::PulledBy(node)) => {
                response.fetched_by = self.node_name(&node);
            }
            SourceAssignment::Other(ImageLocation::Registry) => {
                response.login = self.login(&task, &message.image);
            }
        }
        Ok(Response::new(response))
    }

    async fn finish(
        &self,
        request: Request<v1::ImageFinishRequest>,
    ) -> Result<Response<v1::ImageFinishResponse>, Status> {
        let message = request.get_ref();
        let (node, _) = self.authorize(&request, &message.image)?;
        self.distributor.finish(&node, &message.image, message.succeeded);
        Ok(Response::new(v1::ImageFinishResponse {}))
    }

    async fn keep_login(
        &self,
        request: Request<v1::KeepLoginRequest>,
    ) -> Result<Response<v1::KeepLoginResponse>, Status> {
        let author = &Author::of(&request)?;
        let message = request.into_inner();
        let login = message
            .login
            .ok_or_else(|| Malformed::new("login", "is missing"))?;
        if login.registry.contains('/') {
            return Err(Malformed::new("login.registry", "expected a host with an optional port").into());
        }
        // Repeating these writes changes nothing, so the request's ID need not cover them.
        parse_request_id(&message.request_id)?;
        let owners = message.services.iter().map(|name| Some(name.as_str()));
        let mut verdict = None;
        let mut warnings = Vec::new();
        for owner in owners.chain(message.is_shared.then_some(None)) {
            let write = store_login_request(
                &self.handle.view(),
                &login.registry,
                owner,
                login.credential.clone().into(),
            );
            let Some(write) = write else { continue };
            if matches!(write, Write::UpdatePayload { .. }) {
                if verdict.is_none() {
                    verdict = Some(
                        self.nodes
                            .client(self.nodes.own())
                            .check_login(login.clone())
                            .await,
                    );
                }
                if let Some(Err(error)) = &verdict {
                    let reason = error_details(error).message;
                    warnings = vec![format!(
                        "the cluster keeps its stored login for {}, because yours does not work: {reason}",
                        login.registry
                    )];
                    continue;
                }
            }
            author.propose(&self.handle, write, None).await?;
        }
        let position = Some(Position::of(&self.handle.view()).into());
        Ok(Response::new(v1::KeepLoginResponse { position, warnings }))
    }

    async fn read(
        &self,
        request: Request<v1::ImageReadRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let blob = request.get_ref().blob.clone();
        let blob = blob.ok_or_else(|| Malformed::new("blob", "is missing"))?;
        self.authorize(&request, &blob.image)?;
        let holder = request.get_ref().node.parse();
        let holder: NodeId = holder.map_err(|error| Malformed::new("node", error))?;
        let blob = self.nodes.client(&holder).image_blob(blob).await?;
        Ok(Response::new(blob.into_inner()))
    }
}

impl ImagesService {
    /// Returns the login that a node needs to pull this image of a task from its registry.
    fn login(&self, task: &TaskId, digest: &str) -> Option<v1::RegistryLogin> {
        let view = self.handle.view();
        let task = view.task(task)?;
        let revision = view.revision(&task.revision_key())?;
        let service = view.service(&task.service)?;
        let mut images = revision.task.container.images();
        let (image, _) = images.find(|(_, known)| *known == Some(digest))?;
        Some(v1::RegistryLogin {
            registry: image_registry(image).to_owned(),
            credential: login_for(&view, Some(ImageUser::of(&service.spec)), image)?,
        })
    }

    fn node_name(&self, node: &NodeId) -> String {
        let view = self.handle.view();
        let description = view.node(node).and_then(|node| node.description.as_ref());
        description.map_or_else(|| node.to_string(), |found| found.hostname.clone())
    }
}
