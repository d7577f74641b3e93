//! The steps of a restore or move: stage a copy on the target, stop the tasks, and install the copy.
//!
//! The data of a move passes through the leader, so the two nodes need no connection to each other.

use super::{
    jobs::{JobCall, JobError, JobInput},
    operation::{Attempt, AttemptError},
};
use crate::routing::connect_to_node;
use shoal_api::v1::{
    self, data_job::Action, data_job_event::Event, data_job_request::Request, local_client::LocalClient,
};
use shoal_core::{
    host_paths,
    model::{HostPath, NodeId, NodeState, OperationKind, OperationStep, VolumeOperation},
    store::StoreView,
    volumes,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};
use tokio::time::timeout;

/// How long a node may take to report a volume that it has installed.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

impl Attempt<'_> {
    pub(super) async fn replace(&self) -> Result<(), AttemptError> {
        let source = self
            .operation
            .volumes
            .iter()
            .find_map(|volume| volume.source.as_ref());
        if self.operation.step != OperationStep::Installing {
            self.fetch_images().await?;
            match source.filter(|_| self.operation.kind == OperationKind::Move) {
                Some(source) => tokio::select! {
                    result = self.transfer(source) => result?,
                    error = self.jobs.node_lost(source) => return Err(error.into()),
                    error = self.jobs.node_lost(&self.operation.node) => return Err(error.into()),
                },
                None => {
                    self.simple(Action::Restore(v1::NoParameters {})).await?;
                    self.stop_tasks().await?;
                }
            }
            self.enter(OperationStep::Installing).await?;
        }
        self.install(source == Some(&self.operation.node)).await
    }

    /// Has the target fetch the images of the running tasks, so that these are not stopped in vain or for longer.
    async fn fetch_images(&self) -> Result<(), JobError> {
        let images: BTreeMap<String, String> = {
            let view = self.runner.handle.view();
            let tasks = volumes::holds::incoming_tasks(&view, &self.operation.node);
            let revisions = tasks.filter_map(|task| view.revision(&task.revision_key()));
            let images = revisions.flat_map(|revision| revision.task.container.images());
            images
                .filter_map(|(image, digest)| Some((digest?.to_owned(), image.to_owned())))
                .collect()
        };
        if !images.is_empty() {
            self.simple(Action::FetchImages(v1::FetchImagesJob { images }))
                .await?;
        }
        Ok(())
    }

    async fn install(&self, is_in_place: bool) -> Result<(), AttemptError> {
        let node = &self.operation.node;
        // The node may have replaced only some of its volumes, so the tasks must wait for it to finish.
        if is_in_place {
            self.jobs
                .until(|view| {
                    view.node(node)
                        .is_none_or(|node| node.status.state == NodeState::Ready)
                })
                .await;
        }
        let action = Action::Install(v1::InstallJob {
            time: self.operation.meta.created_at.0,
        });
        match self.simple(action).await {
            Err(error @ JobError::Lost { .. })
                if is_in_place && self.runner.handle.view().node(node).is_some() =>
            {
                return Err(AttemptError::Interrupted(error.to_string()));
            }
            result => drop(result?),
        }
        let is_reported = |view: &StoreView| volumes::backups::is_installed(view, &self.operation);
        let reported = timeout(REPORT_TIMEOUT, self.jobs.until(is_reported)).await;
        reported.or(Err(AttemptError::Failed(
            "the node did not report the volume; it reports only the first 500 on its own disks".to_owned(),
        )))
    }

    /// Fails if the target lacks a host path that the tasks mount and that does not move with them.
    async fn check_host_paths(&self, source: &NodeId) -> Result<(), AttemptError> {
        let paths = Vec::from_iter(staying_paths(&self.runner.handle.view(), &self.operation, source));
        if paths.is_empty() {
            return Ok(());
        }
        let inspect = async {
            let channel = connect_to_node(&self.runner.broker, &self.operation.node).await?;
            let request = v1::HostPathsInspectRequest {
                paths: paths.clone(),
                ..Default::default()
            };
            LocalClient::new(channel).host_paths_inspect(request).await
        };
        let found = inspect.await.map_err(|error| {
            AttemptError::Failed(format!("cannot check the host paths: {}", error.message()))
        })?;
        let mut found = paths.iter().zip(found.into_inner().paths);
        match found.find(|(_, status)| status.state() == v1::HostPath::Missing) {
            Some((path, _)) => Err(AttemptError::Failed(format!(
                "the tasks also mount {path}, which is not data and which that node lacks; put it there, or deploy a \
                 project's files with --ship-files"
            ))),
            None => Ok(()),
        }
    }

    async fn transfer(&self, source: &NodeId) -> Result<(), AttemptError> {
        self.check_host_paths(source).await?;
        let mut sender = self
            .jobs
            .start(source, self.job(Action::Send(v1::NoParameters {})))
            .await?;
        let Event::Descriptions(descriptions) = sender.next().await? else {
            return Err(AttemptError::Failed(
                "the source did not describe its volumes".to_owned(),
            ));
        };
        let mut job = self.job(Action::Receive(v1::NoParameters {}));
        for (volume, description) in job.volumes.iter_mut().zip(descriptions.values) {
            volume.description = description;
        }
        let mut receiver = self.jobs.start(&self.operation.node, job).await?;
        let (to_sender, to_receiver) = (sender.input.clone(), receiver.input.clone());
        tokio::try_join!(
            self.relay(&mut sender, &to_receiver, true),
            self.relay(&mut receiver, &to_sender, false)
        )?;
        Ok(())
    }

    /// Passes one side's data to the other until its job is done.
    async fn relay(&self, from: &mut JobCall, to: &JobInput, is_sender: bool) -> Result<(), AttemptError> {
        let mut has_stopped_tasks = !is_sender;
        loop {
            match from.next().await? {
                Event::Data(bytes) => to.send(Request::Data(bytes)).await,
                Event::Progress(progress) if is_sender => self.report(progress),
                Event::Ready(remaining) if is_sender => {
                    self.quiesce(&from.input, remaining).await?;
                    has_stopped_tasks = true;
                }
                Event::Done(_) if has_stopped_tasks => return Ok(()),
                Event::Done(_) => {
                    return Err(AttemptError::Failed(
                        "the source ended before its last pass".to_owned(),
                    ));
                }
                _ => {}
            }
        }
    }
}

/// Returns the host paths that exist on `source`, that the users of the operation's data mount, and that it does not copy.
fn staying_paths(view: &StoreView, operation: &VolumeOperation, source: &NodeId) -> BTreeSet<String> {
    let moves = |name: &String| {
        operation
            .volumes
            .iter()
            .any(|it| Path::new(name).starts_with(&it.name))
    };
    let exists = |path: &String| {
        view.node(source).and_then(|node| host_paths::state(node, path)) > Some(HostPath::Missing)
    };
    volumes::usage::users(view)
        .filter(|user| user.node == *source && user.volumes.iter().any(moves))
        .flat_map(|user| host_paths::binds(&user.service.spec.task.container))
        .map(|(path, _)| path.clone())
        .filter(|path| exists(path) && !moves(path))
        .collect()
}
