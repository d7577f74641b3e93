//! `/containers`: this node's standalone containers and service tasks.
//!
//! A task's container is managed by its service, which replaces it if it is stopped here.

mod attach;
mod calls;
mod change;
mod create;
mod document;
mod files;
mod inspect;
mod kernel;
pub(crate) mod links;
mod list;
pub(crate) mod log_details;
mod mounts;
mod names;
pub(crate) mod resolve;
mod resources;
mod sharing;
mod stats;
mod task_lifecycle;
mod task_names;
mod update;
pub(crate) mod users;
pub(crate) mod view;

pub(crate) use create::random_name;

use crate::{
    calls::App,
    error::ApiError,
    logs,
    networks::{self, NetworkSummary},
    request::Request,
    response::{HttpResponse, json},
    services,
    tasks::{self, TaskSummary},
    time,
};
pub(crate) use attach::Attachments;
pub(crate) use calls::CALLS;
pub(crate) use create::endpoint;
pub(crate) use list::all_with_sizes;
use resolve::{ResolvedContainer, SELF, local_reference};
use serde_json::{Value, json};
use shoal_api::v1::{self, logs_request::Of};
use shoal_core::model::Service;
pub(crate) use task_names::is_compose;
use view::{ContainerView, Phase, TaskSurroundings};

/// Snapshot of this node's containers and the objects that they refer to.
struct Inventory {
    standalone: Vec<v1::OwnContainer>,
    local: Vec<v1::Container>,
    services: Vec<(Service, v1::ServiceSummary)>,
    tasks: Vec<TaskSummary>,
    networks: Vec<NetworkSummary>,
    /// This node's id, if it has tasks.
    node: String,
    /// Whether no manager was available, so that `local` also stands for the standalone containers.
    is_offline: bool,
}

impl Inventory {
    async fn gather(app: &App) -> Result<Self, ApiError> {
        let all = v1::ContainerListRequest {
            all: true,
            mounts: false,
        };
        let local = app
            .shoald
            .local()
            .container_list(all)
            .await?
            .into_inner()
            .containers;
        let mut inventory = Self {
            standalone: Vec::new(),
            local,
            services: Vec::new(),
            tasks: Vec::new(),
            networks: networks::all(app).await?,
            node: String::new(),
            is_offline: false,
        };
        let standalone = try_list_standalone(app).await?;
        inventory.is_offline = standalone.is_none();
        inventory.standalone = standalone.unwrap_or_default();
        if !inventory.is_offline && inventory.local.iter().all(|container| !container.own.is_empty()) {
            return Ok(inventory);
        }
        // Without a manager, the node's own list also stands for the standalone containers.
        let detailed = resolve::list_with_specs(app, inventory.is_offline).await?;
        networks::add_task_networks(app, &mut inventory.networks, &detailed).await?;
        inventory
            .local
            .retain(|container| !inventory.is_offline && !container.own.is_empty());
        inventory.local.extend(detailed);
        let status = app.shoald.status().await?;
        inventory.node.clone_from(&status.node_id);
        if !inventory.is_offline && status.role() != v1::Role::Worker {
            inventory.services = services::all(app).await?;
            let rpc = v1::ListTasksRequest {
                node: SELF.to_owned(),
                with_revisions: true,
                ..v1::ListTasksRequest::default()
            };
            inventory.tasks = tasks::all(app, rpc).await?;
        }
        Ok(inventory)
    }

    fn views(&self) -> Result<Vec<ContainerView>, ApiError> {
        let mut views = Vec::new();
        for standalone in &self.standalone {
            views.push(self.standalone_view(standalone)?);
        }
        let tasks = self
            .local
            .iter()
            .filter(|container| self.is_offline || container.own.is_empty());
        views.extend(tasks.map(|container| self.task_view(container)));
        views.sort_by_key(|view| std::cmp::Reverse(view.created_at));
        view::network::add_link_names(&mut views);
        Ok(views)
    }

    fn standalone_view(&self, standalone: &v1::OwnContainer) -> Result<ContainerView, ApiError> {
        let service: Service = standalone.service.clone().unwrap_or_default().try_into()?;
        let mut local = self
            .local
            .iter()
            .filter(|container| container.own == standalone.id);
        // The node also lists the container's earlier runs, so prefer the running one, then the latest.
        let latest = standalone.task.as_ref().map(|task| &task.id);
        let local = local
            .clone()
            .find(|container| container.pid.is_some())
            .or_else(|| local.clone().find(|container| Some(&container.task) == latest))
            .or_else(|| local.next());
        Ok(ContainerView::from_standalone(
            standalone,
            &service,
            local,
            &self.networks,
        ))
    }

    fn task_view(&self, container: &v1::Container) -> ContainerView {
        let owner = self
            .services
            .iter()
            .find(|(service, _)| service.spec.name == container.service_name);
        let summary = self
            .tasks
            .iter()
            .find(|summary| summary.task.id.as_str() == container.task);
        let earlier = summary
            .zip(owner)
            .and_then(|(summary, owner)| summary.earlier_owner(owner));
        let around = TaskSurroundings {
            owner: earlier.as_ref().or(owner),
            task: summary.map(|summary| &summary.task),
            networks: &self.networks,
            node: if container.origin.is_some() {
                &self.node
            } else {
                ""
            },
            neighbours: &self.local,
        };
        let mut view = ContainerView::from_task(container, around);
        // A standalone container keeps its name.
        let mut specs = self
            .standalone
            .iter()
            .filter_map(|it| it.service.as_ref()?.spec.as_ref());
        if !view.other_names.is_empty() && specs.any(|spec| spec.name == view.name) {
            view.name = resolve::local_name(container);
            view.other_names.clear();
        }
        if !container.own.is_empty() {
            view.id = resolve::local_id(container).to_owned();
            view.name = resolve::local_name(container);
            view.is_task = false;
            view.labels.retain(|key, _| !key.starts_with("com.docker.swarm."));
        }
        view
    }
}

/// Lists this node's standalone containers, or returns `None` if no manager is available.
async fn try_list_standalone(app: &App) -> Result<Option<Vec<v1::OwnContainer>>, ApiError> {
    let rpc = v1::ListContainersRequest {
        node: SELF.to_owned(),
    };
    let mut batches = match app.shoald.containers().list_containers(rpc).await {
        Ok(batches) => batches.into_inner(),
        Err(status) if status.code() == tonic::Code::Unavailable => return Ok(None),
        Err(status) => return Err(status.into()),
    };
    let mut standalone = Vec::new();
    while let Some(batch) = batches.message().await? {
        standalone.extend(batch.containers);
    }
    Ok(Some(standalone))
}

/// Returns whether the container of a task on this node is paused.
pub(crate) async fn is_paused(app: &App, task: &str) -> Result<bool, ApiError> {
    let running = app
        .shoald
        .local()
        .container_list(v1::ContainerListRequest::default())
        .await?;
    let running = running.into_inner().containers;
    Ok(running
        .iter()
        .any(|container| container.task == task && container.paused))
}

pub(crate) async fn list_standalone(app: &App) -> Result<Vec<v1::OwnContainer>, ApiError> {
    Ok(try_list_standalone(app).await?.unwrap_or_default())
}

/// Returns the running containers in the network with this id, in the format of a network inspection.
pub(crate) async fn in_network(app: &App, network: &str) -> Result<Value, ApiError> {
    let mut listed = json!({});
    for view in Inventory::gather(app).await?.views()? {
        if let Some(entry) = view.network_entry(network) {
            listed[&view.id] = entry;
        }
    }
    Ok(listed)
}

async fn sizes(app: &App) -> Result<Vec<v1::ContainerUsage>, ApiError> {
    Ok(app
        .shoald
        .local()
        .disk_usage(v1::DiskUsageRequest {})
        .await?
        .into_inner()
        .containers)
}

async fn get_logs(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    let source = match &resolved {
        ResolvedContainer::Standalone(standalone) => {
            Of::Service(standalone.service.clone().unwrap_or_default().id)
        }
        ResolvedContainer::Task(_) | ResolvedContainer::Local(_) => {
            Of::Task(resolved.task_id().unwrap_or_default())
        }
    };
    let details = if request.flag("details") {
        Some(log_details::LogDetails::of_container(&app, &resolved).await?)
    } else {
        None
    };
    logs::lines(
        &app,
        &request,
        (source, resolved.route()),
        (resolved.spec().tty, details),
    )
    .await
}

async fn prune(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["label", "label!", "until"])?;
    let until = filters.values("until").first();
    let until = until.map(|text| time::parse("until", text)).transpose()?;
    let inventory = Inventory::gather(&app).await?;
    let sizes = sizes(&app).await?;
    let mut removed = Vec::new();
    let mut reclaimed = 0;
    for standalone in &inventory.standalone {
        let view = inventory.standalone_view(standalone)?;
        let has_ended = matches!(view.phase, Phase::Created | Phase::Exited);
        let is_older = until.is_none_or(|until| view.created_at < until);
        if !has_ended || !is_older || !filters.labels(&view.labels) || filters.excluded(&view.labels) {
            continue;
        }
        mounts::keep_anonymous(&app, &standalone.id, false).await?;
        let rpc = v1::RemoveContainerRequest {
            container: Some(local_reference(&standalone.id)),
            request_id: crate::shoald::request_id(),
            force: false,
        };
        // Fails for a container that was started in the meantime, which is kept.
        if app.shoald.containers().remove_container(rpc).await.is_ok() {
            let is_match = |usage: &&v1::ContainerUsage| {
                usage
                    .container
                    .as_ref()
                    .is_some_and(|container| container.own == standalone.id)
            };
            reclaimed += sizes
                .iter()
                .filter(is_match)
                .map(|usage| usage.bytes)
                .sum::<u64>();
            removed.push(standalone.id.clone());
        }
    }
    Ok(json(
        &json!({"ContainersDeleted": (!removed.is_empty()).then_some(removed), "SpaceReclaimed": reclaimed}),
    ))
}
