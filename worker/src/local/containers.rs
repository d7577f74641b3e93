//! `ps`: lists the containers of this node, without contacting a manager.

use super::{LocalService, error_status};
use crate::clock;
use crate::session::board::PostedReport;
use crate::tasks::health::HealthStatus;
use crate::tasks::name::task_of;
use crate::tasks::translate;
use shoal_agent_runtime::{ContainerState, ContainerStatus, Mount, MountKind};
use shoal_api::v1::{self, ErrorCode};
use std::collections::BTreeMap;
use std::path::Path;
use tonic::Status;

impl LocalService {
    pub(super) async fn list_containers(
        &self,
        request: &v1::ContainerListRequest,
    ) -> Result<v1::ContainerListResponse, Status> {
        let listed = self
            .runtime
            .list()
            .await
            .map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let posted = self.board().map(|board| board.all()).unwrap_or_default();
        let mut statuses: BTreeMap<String, ContainerStatus> = listed
            .into_iter()
            .map(|status| (status.id.to_string(), status))
            .collect();
        let mut containers = Vec::with_capacity(posted.len());
        for posted in &posted {
            let mut container = task_container(posted, statuses.remove(posted.container.as_str()).as_ref());
            if request.mounts {
                container.mounts = self.mounts(posted).await;
                container.spec = Some(posted.task.spec.container.clone().into());
                container.origin = self.origin(&posted.task);
            }
            containers.push(container);
        }
        containers.extend(statuses.values().map(orphan_container));
        if !request.all {
            containers.retain(|container| container.pid.is_some());
        }
        Ok(v1::ContainerListResponse { containers })
    }
}

impl LocalService {
    pub(super) async fn mounts(&self, posted: &PostedReport) -> Vec<v1::ContainerMount> {
        let volumes = &self.runtime.config().volumes_dir;
        let mut mounts = Vec::new();
        for mount in self.runtime_mounts(posted).await {
            let is_volume = mount.kind == MountKind::Volume;
            let mut mount = mount_to_proto(mount, volumes);
            if is_volume && let Ok(volume) = self.runtime.volumes().inspect(&mount.name).await {
                mount.source = volume.mountpoint.display().to_string();
            }
            mounts.push(mount);
        }
        mounts
    }

    /// Returns the mounts of a task's container, including the volumes that its image declares.
    pub(super) async fn runtime_mounts(&self, posted: &PostedReport) -> Vec<Mount> {
        let digest = posted.task.spec.container.image_digest.as_deref();
        let config = match digest.and_then(|digest| digest.parse().ok()) {
            Some(digest) => self.runtime.images().config(&digest).await.ok(),
            None => None,
        };
        let declared = config.map(|config| config.volumes).unwrap_or_default();
        translate::all_mounts(&posted.container, &posted.task, &declared)
    }
}

fn mount_to_proto(mount: Mount, volumes: &Path) -> v1::ContainerMount {
    let (kind, name, source) = match mount.kind {
        MountKind::Bind => ("bind", String::new(), mount.source),
        MountKind::Volume => {
            let path = volumes.join(&mount.source).join("_data");
            ("volume", mount.source, path.display().to_string())
        }
        MountKind::Tmpfs => ("tmpfs", String::new(), String::new()),
        MountKind::Image => ("image", String::new(), mount.source),
    };
    v1::ContainerMount {
        kind: kind.to_owned(),
        name,
        source,
        target: mount.target.display().to_string(),
        read_only: mount.read_only,
    }
}

fn task_container(posted: &PostedReport, status: Option<&ContainerStatus>) -> v1::Container {
    let task = &posted.task;
    let report = &posted.report;
    let spec = &task.spec.container;
    let command = spec.command.iter().chain(&spec.args).flatten().cloned().collect();
    let started = status.and_then(|status| status.started_at).map(clock::to_wall);
    let health = posted.health.map_or("", |verdict| match verdict {
        HealthStatus::Starting => "starting",
        HealthStatus::Healthy => "healthy",
        HealthStatus::Unhealthy => "unhealthy",
    });
    v1::Container {
        id: posted.container.to_string(),
        task: task.id.to_string(),
        service_name: task.service_name.clone(),
        slot: Some(task.slot.clone().into()),
        image: spec.image.clone(),
        command,
        // `created_at` is 0 if no container was created.
        created_at: report.created.or(started).map_or(0, |wall| wall.0),
        state: v1::TaskState::from(report.state).into(),
        pid: status.and_then(|status| status.pid),
        exit_code: report.exit_code,
        started_at: started.map_or(0, |wall| wall.0),
        finished_at: if report.state.is_terminal() {
            posted.wall.0
        } else {
            0
        },
        ports: task.ports.iter().copied().map(Into::into).collect(),
        health: health.to_owned(),
        paused: status.is_some_and(|status| status.is_paused),
        own: task.standalone_id().map(|id| id.to_string()).unwrap_or_default(),
        mounts: Vec::new(),
        spec: None,
        origin: None,
    }
}

/// Describes a container that belongs to no task and is about to be removed.
fn orphan_container(status: &ContainerStatus) -> v1::Container {
    let label = |name: &str| status.labels.get(name).cloned().unwrap_or_default();
    let state = match status.state {
        ContainerState::Created => v1::TaskState::Ready,
        ContainerState::Running => v1::TaskState::Running,
        ContainerState::Exited(_) => v1::TaskState::Remove,
    };
    let started = status.started_at.map_or(0, |at| clock::to_wall(at).0);
    v1::Container {
        id: status.id.to_string(),
        task: task_of(&status.id)
            .map(|(task, _)| task.to_string())
            .unwrap_or_default(),
        service_name: label("shoal.service.name"),
        state: state.into(),
        pid: status.pid,
        paused: status.is_paused,
        created_at: started,
        started_at: started,
        ..v1::Container::default()
    }
}
