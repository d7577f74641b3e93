//! Carries out the steps of a restore or move that `shoal_core::data::volumes::replacement` decides on.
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
    data::{
        host_paths,
        volumes::{
            self,
            replacement::{Action as Next, Ending, Job, Replacement},
        },
    },
    model::{HostPath, NodeId, VolumeOperation},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};

/// How often a waiting operation checks its time limit.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Divides the one stream of a move into its two passes.
#[derive(Default)]
struct Passes {
    first_has_ended: Notify,
    last_may_begin: Notify,
}

impl Attempt<'_> {
    pub(super) async fn replace(&self) -> Result<(), AttemptError> {
        let handle = &self.runner.handle;
        let mut steps = Replacement::new(Arc::clone(&self.operation), handle.now());
        let source = steps.source().cloned();
        let passes = Passes::default();
        let mut applied = handle.applied();
        let mut transfer = pin!(self.transfer(source.as_ref(), &passes));
        let ending = loop {
            applied.mark_unchanged();
            let action = steps.next(&handle.view(), handle.now());
            let result = match action {
                Next::Run(job) => tokio::select! {
                    result = self.run_step(job, transfer.as_mut(), &passes) => result,
                    () = self.jobs.until(|view| steps.interruption(view).is_some()) => {
                        let ending = steps.interruption(&handle.view());
                        break ending.unwrap_or_else(|| Ending::Retry("a node was down".to_owned()));
                    }
                },
                Next::Record(step) => self.enter(step).await,
                Next::Wait => match timeout(POLL_INTERVAL, applied.changed()).await {
                    Ok(Err(_stopped)) => break Ending::Retry("the manager is stopping".to_owned()),
                    Ok(Ok(())) | Err(_) => continue,
                },
                Next::End(ending) => break ending,
            };
            match result {
                Ok(()) => steps.advance(handle.now()),
                Err(AttemptError::Lost(error)) => break steps.lose_contact(&handle.view(), error),
                Err(error) => return Err(error),
            }
        };
        match ending {
            Ending::Complete => Ok(()),
            Ending::Fail(error) => Err(AttemptError::Failed(error)),
            Ending::Retry(error) => Err(AttemptError::Interrupted(error)),
        }
    }

    async fn run_step(
        &self,
        job: Job,
        transfer: Pin<&mut impl Future<Output = Result<(), AttemptError>>>,
        passes: &Passes,
    ) -> Result<(), AttemptError> {
        match job {
            Job::FetchImages => self.fetch_images().await?,
            Job::Download => drop(self.simple(Action::Restore(v1::NoParameters {})).await?),
            Job::FirstPass => tokio::select! {
                () = passes.first_has_ended.notified() => {}
                result = transfer => result?,
            },
            Job::LastPass => {
                passes.last_may_begin.notify_one();
                transfer.await?;
            }
            Job::Install if self.operation.is_undelete() => {
                drop(self.simple(Action::Undelete(v1::NoParameters {})).await?);
            }
            Job::Install => {
                let time = self.operation.meta.created_at.0;
                self.simple(Action::Install(v1::InstallJob { time })).await?;
            }
        }
        Ok(())
    }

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

    async fn transfer(&self, source: Option<&NodeId>, passes: &Passes) -> Result<(), AttemptError> {
        let source = source.ok_or_else(|| AttemptError::Failed("no node has the volume".to_owned()))?;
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
        let to_sender = sender.input.clone();
        let to_receiver = receiver.input.clone();
        tokio::try_join!(
            self.relay(&mut sender, &to_receiver, Some(passes)),
            self.relay(&mut receiver, &to_sender, None)
        )?;
        Ok(())
    }

    /// Passes one side's data to the other until its job is done. Only the sender has `passes`.
    async fn relay(
        &self,
        from: &mut JobCall,
        to: &JobInput,
        passes: Option<&Passes>,
    ) -> Result<(), AttemptError> {
        let mut has_stopped_tasks = passes.is_none();
        loop {
            match from.next().await? {
                Event::Data(bytes) => to.send(Request::Data(bytes)).await,
                Event::Progress(progress) if passes.is_some() => self.report(progress),
                Event::Ready(remaining) => {
                    let Some(passes) = passes else { continue };
                    self.report_remaining(remaining);
                    passes.first_has_ended.notify_one();
                    passes.last_may_begin.notified().await;
                    from.input.send(Request::Quiesced(v1::NoParameters {})).await;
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
