//! `/containers`: those of this node, its own and those of services.
//!
//! What a service's container shall be is its service's business: here it can be looked at, talked to and signalled.

mod attached;
mod calls;
mod change;
mod create;
mod files;
pub(crate) mod found;
mod links;
mod mounts;
mod observed;
mod view;

use crate::{
    answer::{Answer, json},
    calls::App,
    filters::Filters,
    images, logs, networks,
    refusal::Refusal,
    request::Request,
    services, time,
};
pub(crate) use attached::Attachments;
pub(crate) use calls::CALLS;
pub(crate) use found::id_of_task;
use found::{Found, SELF, own};
use serde_json::{Value, json};
use shoal_api::v1::{self, logs_request::Of};
use shoal_core::model::Service;
pub(crate) use view::local as summary;
use view::{Phase, Surroundings, View};

/// Everything that is known of this node's containers.
struct Known {
    own: Vec<v1::OwnContainer>,
    local: Vec<v1::Container>,
    services: Vec<(Service, v1::ServiceSummary)>,
    tasks: Vec<v1::TaskSummary>,
    networks: Vec<v1::NetworkSummary>,
}

impl Known {
    async fn gather(app: &App) -> Result<Self, Refusal> {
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
        let mut known = Self {
            own: Vec::new(),
            local,
            services: Vec::new(),
            tasks: Vec::new(),
            networks: networks::all(app).await?,
        };
        // A worker knows its containers and their specs, but no services or networks.
        let Some(own) = own_if_known(app).await? else {
            known.local = found::with_specs(app).await?;
            return Ok(known);
        };
        known.own = own;
        if known.local.iter().any(|container| container.own.is_empty()) {
            known.services = services::all(app).await?;
            let asked = v1::ListTasksRequest {
                node: SELF.to_owned(),
                ..v1::ListTasksRequest::default()
            };
            known.tasks = crate::tasks::all(app, asked).await?;
        }
        Ok(known)
    }

    fn views(&self) -> Result<Vec<View>, Refusal> {
        let mut views = Vec::new();
        for own in &self.own {
            views.push(self.own_view(own)?);
        }
        let tasks = self.local.iter().filter(|container| container.own.is_empty());
        views.extend(tasks.map(|container| self.task_view(container)));
        views.sort_by_key(|view| std::cmp::Reverse(view.created_at));
        Ok(views)
    }

    fn own_view(&self, own: &v1::OwnContainer) -> Result<View, Refusal> {
        let service: Service = own.service.clone().unwrap_or_default().try_into()?;
        let mut local = self.local.iter().filter(|container| container.own == own.id);
        // Those of earlier runs are among them.
        let local = local
            .clone()
            .find(|container| container.pid.is_some())
            .or_else(|| local.next());
        Ok(View::of_own(own, &service, local, &self.networks))
    }

    fn task_view(&self, container: &v1::Container) -> View {
        let owner = self
            .services
            .iter()
            .find(|(service, _)| service.spec.name == container.service_name);
        let mut tasks = self.tasks.iter().filter_map(|summary| summary.task.as_ref());
        let task = tasks.find(|task| task.id == container.task);
        View::of_task(container, owner, (task, &self.networks))
    }
}

/// The containers that this node has of its own, if it is a manager.
async fn own_if_known(app: &App) -> Result<Option<Vec<v1::OwnContainer>>, Refusal> {
    let asked = v1::ListContainersRequest {
        node: SELF.to_owned(),
    };
    let mut batches = match app.shoald.containers().list_containers(asked).await {
        Ok(batches) => batches.into_inner(),
        Err(status) if status.code() == tonic::Code::Unavailable => return Ok(None),
        Err(status) => return Err(status.into()),
    };
    let mut own = Vec::new();
    while let Some(batch) = batches.message().await? {
        own.extend(batch.containers);
    }
    Ok(Some(own))
}

pub(crate) async fn own_of_node(app: &App) -> Result<Vec<v1::OwnContainer>, Refusal> {
    Ok(own_if_known(app).await?.unwrap_or_default())
}

/// The running containers of the default network, as an inspection of it lists them.
pub(crate) async fn in_default_network(app: &App) -> Result<Value, Refusal> {
    let mut listed = json!({});
    for view in Known::gather(app).await?.views()? {
        let place = view
            .places
            .iter()
            .find(|place| place.network == view::DEFAULT_NETWORK);
        if let Some(place) = place.filter(|_| view.is_up() && !view.is_task) {
            let address = |is_v6: bool| {
                let found = place
                    .addresses
                    .iter()
                    .find(|address| address.contains(':') == is_v6);
                found.cloned().unwrap_or_default()
            };
            listed[&view.id] = json!({
                "Name": view.name, "EndpointID": "", "MacAddress": "",
                "IPv4Address": address(false), "IPv6Address": address(true),
            });
        }
    }
    Ok(listed)
}

const KEYS: [&str; 15] = [
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];

async fn list(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&KEYS)?;
    let limit: Option<i64> = request.number("limit")?;
    let limit = limit
        .and_then(|limit| usize::try_from(limit).ok())
        .filter(|limit| *limit > 0);
    let views = Known::gather(&app).await?.views()?;
    let images = app
        .shoald
        .local()
        .image_list(v1::ImageListRequest::default())
        .await?
        .into_inner()
        .images;
    let image_of = |view: &View| {
        let (name, digest) = (&view.spec.image, view.spec.image_digest.as_deref());
        let is_it =
            |image: &&v1::Image| Some(image.digest.as_str()) == digest || image.references.contains(name);
        images.iter().find(is_it)
    };
    let created = |key: &str| {
        let reference = filters.values(key).first()?;
        let found = views
            .iter()
            .find(|view| view.name == *reference || view.id.starts_with(reference));
        found.map(|view| view.created_at)
    };
    let bounds = (created("before"), created("since"));
    // Whoever asks for a state, or for the last ones, means those that have ended too.
    let all = request.flag("all")
        || limit.is_some()
        || ["status", "exited"]
            .iter()
            .any(|key| !filters.values(key).is_empty());
    let wanted = views.iter().filter(|view| {
        (all || matches!(view.phase, Phase::Running | Phase::Paused | Phase::Restarting))
            && bounds.0.is_none_or(|before| view.created_at < before)
            && bounds.1.is_none_or(|since| view.created_at > since)
            && passes(view, &filters)
            && filters.any("ancestor", |wanted| is_made_from(view, image_of(view), wanted))
    });
    let wanted: Vec<&View> = wanted.take(limit.unwrap_or(usize::MAX)).collect();
    let sizes = if request.flag("size") {
        sizes(&app).await?
    } else {
        Vec::new()
    };
    let row = |view: &&View| {
        let mut row = view.summary(image_of(view), time::now());
        put_size(&mut row, &sizes, view, image_of(view));
        row
    };
    Ok(json(&wanted.iter().map(row).collect()))
}

fn is_made_from(view: &View, image: Option<&v1::Image>, wanted: &str) -> bool {
    let (name, _) = images::split(&view.spec.image);
    let id = image.map_or("", |image| image.id.trim_start_matches("sha256:"));
    view.spec.image == wanted
        || name == wanted
        || id.starts_with(wanted.trim_start_matches("sha256:")) && !id.is_empty()
}

fn passes(view: &View, filters: &Filters) -> bool {
    let port = |wanted: &str, of: fn(&shoal_core::model::PublishedPort) -> u16| {
        let (number, protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
        view.ports
            .iter()
            .any(|port| of(port).to_string() == number && port.protocol.name() == protocol)
    };
    let health = if view.health.is_empty() {
        "none"
    } else {
        &view.health
    };
    filters.any("id", |id| view.id.starts_with(id))
        && filters.any("name", |part| {
            // Anchored as Compose asks for whole names.
            let whole = part.strip_prefix('^').and_then(|part| part.strip_suffix('$'));
            match whole {
                Some(whole) => view.name == whole.trim_start_matches('/'),
                None => view.name.contains(part.trim_start_matches(['^', '/'])),
            }
        })
        && filters.any("status", |status| status == view.phase.name())
        && filters.any("exited", |code| {
            view.phase == Phase::Exited && view.exit_code.to_string() == code
        })
        && filters.any("health", |wanted| wanted == health)
        && filters.any("is-task", |wanted| (wanted == "true") == view.is_task)
        && filters.any("isolation", |wanted| wanted == "default")
        && filters.any("network", |wanted| {
            view.places
                .iter()
                .any(|place| place.network == wanted || place.id.starts_with(wanted))
        })
        && filters.any("publish", |wanted| port(wanted, |port| port.published))
        && filters.any("expose", |wanted| port(wanted, |port| port.target))
        && filters.any("volume", |wanted| {
            use shoal_core::model::MountSource;
            view.spec.mounts.iter().any(|mount| {
                mount.target == wanted
                    || matches!(&mount.source, MountSource::Volume { name: Some(name), .. } if name == wanted)
            })
        })
        && filters.labels(&view.labels)
}

async fn sizes(app: &App) -> Result<Vec<v1::ContainerUsage>, Refusal> {
    Ok(app
        .shoald
        .local()
        .disk_usage(v1::DiskUsageRequest {})
        .await?
        .into_inner()
        .containers)
}

fn put_size(shown: &mut Value, sizes: &[v1::ContainerUsage], view: &View, image: Option<&v1::Image>) {
    let is_it = |usage: &&v1::ContainerUsage| {
        let container = usage.container.as_ref();
        container.is_some_and(|container| container.id == view.id || container.own == view.id)
    };
    if !sizes.is_empty() {
        let bytes = sizes.iter().find(is_it).map_or(0, |usage| usage.bytes);
        shown["SizeRw"] = bytes.into();
        shown["SizeRootFs"] = (bytes + image.map_or(0, |image| image.size_bytes)).into();
    }
}

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::get(&app, &request.name()).await?;
    let known = Known::gather(&app).await?;
    let view = match &found {
        Found::Own(own) => known.own_view(own)?,
        Found::Task(task) => {
            let ended = view::of_ended(task);
            let local = known.local.iter().find(|container| container.task == ended.task);
            known.task_view(local.unwrap_or(&ended))
        }
        Found::Local(local) => known.task_view(local),
    };
    let reference = match &view.spec.image_digest {
        Some(digest) => digest.clone(),
        None => view.spec.image.clone(),
    };
    let mut local = app.shoald.local();
    let mut image = local
        .image_inspect(v1::ImageInspectRequest { reference })
        .await
        .ok();
    if image.is_none() {
        let reference = view.spec.image.clone();
        image = local
            .image_inspect(v1::ImageInspectRequest { reference })
            .await
            .ok();
    }
    let around = Surroundings {
        image: image.map(tonic::Response::into_inner),
        volumes: local
            .volume_list(v1::VolumeListRequest {})
            .await?
            .into_inner()
            .volumes,
    };
    let mut details = view.details(&around);
    if request.flag("size") {
        let image = around.image.as_ref().and_then(|found| found.image.as_ref());
        put_size(&mut details, &sizes(&app).await?, &view, image);
    }
    Ok(json(&details))
}

async fn logged(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::get(&app, &request.name()).await?;
    let of = match &found {
        Found::Own(own) => Of::Service(own.service.clone().unwrap_or_default().id),
        Found::Task(_) | Found::Local(_) => Of::Task(found.task_id().unwrap_or_default()),
    };
    logs::lines(&app, &request, (of, found.route()), (found.spec().tty, None)).await
}

async fn prune(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&["label", "label!", "until"])?;
    let until = filters.values("until").first();
    let until = until.map(|text| time::parse("until", text)).transpose()?;
    let known = Known::gather(&app).await?;
    let sizes = sizes(&app).await?;
    let (mut removed, mut reclaimed) = (Vec::new(), 0);
    for own in &known.own {
        let view = known.own_view(own)?;
        let has_ended = matches!(view.phase, Phase::Created | Phase::Exited);
        let is_older = until.is_none_or(|until| view.created_at < until);
        if !has_ended || !is_older || !filters.labels(&view.labels) || filters.excluded(&view.labels) {
            continue;
        }
        mounts::keep_anonymous(&app, &own.id, false).await?;
        let asked = v1::RemoveContainerRequest {
            container: Some(self::own(&own.id)),
            request_id: crate::shoald::request_id(),
            force: false,
        };
        // One that was started meanwhile stays.
        if app.shoald.containers().remove_container(asked).await.is_ok() {
            let is_it = |usage: &&v1::ContainerUsage| {
                usage
                    .container
                    .as_ref()
                    .is_some_and(|container| container.own == own.id)
            };
            reclaimed += sizes.iter().filter(is_it).map(|usage| usage.bytes).sum::<u64>();
            removed.push(own.id.clone());
        }
    }
    Ok(json(
        &json!({"ContainersDeleted": removed, "SpaceReclaimed": reclaimed}),
    ))
}
