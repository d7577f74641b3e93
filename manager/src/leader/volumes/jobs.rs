//! Runs jobs on nodes through `Local.RunDataJob`.
//!
//! Each job has its own connection, so that the data of a move delays no other call.

use crate::{driver::DriverHandle, routing::connect_to_node, streams::StreamBroker};
use shoal_api::{
    convert::error_details,
    limits::{MAX_MESSAGE_BYTES, STREAM_CHUNKS},
    v1::{
        self, data_job::Action, data_job_event::Event, data_job_request::Request, local_client::LocalClient,
    },
};
use shoal_core::{
    model::{NodeId, NodeState, Repository},
    plan::dispatcher::Position,
    store::StoreView,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Starts jobs. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct NodeJobs {
    handle: DriverHandle,
    broker: StreamBroker,
    leader: Option<Position>,
}

/// A running job. Dropping it ends the job.
#[derive(Debug)]
pub(super) struct JobCall {
    pub(super) input: JobInput,
    events: Streaming<v1::DataJobEvent>,
    host: String,
}

/// Sends messages to a running job.
#[derive(Clone, Debug)]
pub(super) struct JobInput(mpsc::Sender<v1::DataJobRequest>);

#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    #[error("on node {host}: {message}")]
    Failed { host: String, message: String },
    /// The job may have had its effect.
    #[error("lost contact with node {host}: {message}")]
    Lost { host: String, message: String },
}

impl NodeJobs {
    pub(super) fn new(handle: DriverHandle, broker: StreamBroker, leader: Option<Position>) -> Self {
        Self {
            handle,
            broker,
            leader,
        }
    }

    /// Runs a job that needs no further message. Fails if the node goes down meanwhile.
    pub(crate) async fn run(&self, node: &NodeId, job: v1::DataJob) -> Result<v1::DataJobResult, JobError> {
        tokio::select! {
            result = async { self.start(node, job).await?.finish(|_| ()).await } => result,
            error = self.node_lost(node) => Err(error),
        }
    }

    pub(super) async fn start(&self, node: &NodeId, mut job: v1::DataJob) -> Result<JobCall, JobError> {
        let host = host_name(&self.handle.view(), node);
        job.leader = self.leader.map(Into::into);
        let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
        let input = JobInput(sender);
        input.send(Request::Job(job)).await;
        let channel = connect_to_node(&self.broker, node)
            .await
            .map_err(|error| lost(&host, &error))?;
        let mut client = LocalClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let events = client
            .run_data_job(ReceiverStream::new(receiver))
            .await
            .map_err(|error| lost(&host, &error))?;
        Ok(JobCall {
            input,
            events: events.into_inner(),
            host,
        })
    }

    /// Completes once the node is no longer ready. A connection to a node without power does not fail by itself.
    pub(super) async fn node_lost(&self, node: &NodeId) -> JobError {
        let host = host_name(&self.handle.view(), node);
        self.until(|view| {
            view.node(node)
                .is_none_or(|node| node.status.state != NodeState::Ready)
        })
        .await;
        JobError::Lost {
            host,
            message: "it is down".to_owned(),
        }
    }

    /// Waits until the store meets the condition.
    pub(crate) async fn until(&self, condition: impl Fn(&StoreView) -> bool) {
        let mut applied = self.handle.applied();
        while !condition(&self.handle.view()) {
            if applied.changed().await.is_err() {
                // The manager is stopping, and will drop this future.
                std::future::pending::<()>().await;
            }
        }
    }
}

impl JobCall {
    /// Returns the next event. A failure of the job is an error.
    pub(super) async fn next(&mut self) -> Result<Event, JobError> {
        let host = || self.host.clone();
        match self.events.message().await {
            Ok(Some(v1::DataJobEvent {
                event: Some(Event::Failed(message)),
            })) => Err(JobError::Failed {
                host: host(),
                message,
            }),
            Ok(Some(v1::DataJobEvent { event: Some(event) })) => Ok(event),
            Ok(_) => Err(JobError::Lost {
                host: host(),
                message: "the job ended without a result".to_owned(),
            }),
            Err(error) => Err(lost(&self.host, &error)),
        }
    }

    /// Waits for the job's result, and passes its progress to `report`.
    pub(super) async fn finish(
        mut self,
        report: impl Fn(v1::DataJobProgress),
    ) -> Result<v1::DataJobResult, JobError> {
        loop {
            match self.next().await? {
                Event::Done(result) => return Ok(result),
                Event::Progress(progress) => report(progress),
                _ => {}
            }
        }
    }
}

impl JobInput {
    pub(super) async fn send(&self, request: Request) {
        // If the job has ended, its events show why.
        drop(
            self.0
                .send(v1::DataJobRequest {
                    request: Some(request),
                })
                .await,
        );
    }
}

/// Returns a job that needs only a repository and possibly the id of a backup.
pub(crate) fn repository_job((repository, backup): (Repository, &str), action: Action) -> v1::DataJob {
    let volume = v1::DataJobVolume {
        repository: Some(repository.into()),
        backup: backup.to_owned(),
        ..v1::DataJobVolume::default()
    };
    v1::DataJob {
        volumes: vec![volume],
        action: Some(action),
        ..v1::DataJob::default()
    }
}

pub(crate) fn host_name(view: &StoreView, node: &NodeId) -> String {
    view.node(node)
        .map_or(node.as_str(), |node| node.name())
        .to_owned()
}

fn lost(host: &str, error: &Status) -> JobError {
    JobError::Lost {
        host: host.to_owned(),
        message: error_details(error).message,
    }
}
