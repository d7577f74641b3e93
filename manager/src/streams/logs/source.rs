//! Opens the log of a task on its node.
//!
//! A stream from a node costs a TLS handshake, so the tasks of a service share one stream per node, which
//! carries calls to the node's `Local` service. Each request has its own streams: a client that stops reading
//! delays no other client.

use crate::{
    routing::connect_to_node,
    streams::broker::{StreamBroker, WorkerPipe},
};
use futures::future::{BoxFuture, FutureExt as _, Shared};
use shoal_api::{
    convert::error_details,
    limits::MAX_MESSAGE_BYTES,
    v1::{
        LogLine, LogStreamRequest, LogsRequest, LogsResponse, local_client::LocalClient, logs_request::Of,
        logs_response::Response, stream_request::Request, stream_up::Up,
    },
};
use shoal_core::model::NodeId;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};
use tonic::{Status, Streaming, transport::Channel};

/// The reason why a stream from a node ended before the log did.
pub(super) enum StreamError {
    /// The node could not be reached, or the connection broke.
    Interrupted(String),
    /// The node cannot read the log.
    Failed(String),
    ClientGone,
}

/// An attempt to connect to a node. All tasks that wait for it share its result.
type Connecting = Shared<BoxFuture<'static, Result<Channel, String>>>;

/// The source of all logs of one request.
pub(super) struct LogSource {
    broker: StreamBroker,
    /// Whether tasks share streams. That would only add overhead to the log of a single task.
    is_shared: bool,
    connections: Mutex<BTreeMap<NodeId, Connecting>>,
}

/// The open log of one task.
pub(super) enum LogStream {
    Exclusive(WorkerPipe),
    Shared(Streaming<LogsResponse>),
}

impl LogSource {
    pub(super) fn new(broker: StreamBroker, is_shared: bool) -> Self {
        Self {
            broker,
            is_shared,
            connections: Mutex::default(),
        }
    }

    pub(super) async fn open(&self, node: &NodeId, log: LogStreamRequest) -> Result<LogStream, StreamError> {
        if self.is_shared {
            let request = LogsRequest {
                of: Some(Of::Task(log.task.clone())),
                options: log.options.clone(),
                ..LogsRequest::default()
            };
            let stream = self.call(node, request).await;
            return stream
                .map(LogStream::Shared)
                .map_err(|status| StreamError::Interrupted(status.message().to_owned()));
        }
        match self.broker.open(node, Request::Logs(log)).await {
            Ok(pipe) => Ok(LogStream::Exclusive(pipe)),
            Err(error) => Err(StreamError::Interrupted(error.to_string())),
        }
    }

    /// Calls the node on the shared connection. After a failure, the next call connects again.
    async fn call(&self, node: &NodeId, request: LogsRequest) -> Result<Streaming<LogsResponse>, Status> {
        let connecting = self.connection(node);
        let call = async {
            let channel = connecting.clone().await.map_err(Status::unavailable)?;
            let mut client = LocalClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
            Ok::<_, Status>(client.container_logs(request).await?.into_inner())
        };
        let result = call.await;
        if result.is_err() {
            let mut connections = self.connections();
            if connections
                .get(node)
                .is_some_and(|known| known.ptr_eq(&connecting))
            {
                connections.remove(node);
            }
        }
        result
    }

    fn connection(&self, node: &NodeId) -> Connecting {
        let connect = || {
            let broker = self.broker.clone();
            let node = node.clone();
            let connecting = async move {
                let connected = connect_to_node(&broker, &node).await;
                connected.map_err(|status| error_details(&status).message)
            };
            connecting.boxed().shared()
        };
        self.connections()
            .entry(node.clone())
            .or_insert_with(connect)
            .clone()
    }

    /// Locks the connections. Ignoring poisoning is safe: each update is a single insertion or removal.
    fn connections(&self) -> MutexGuard<'_, BTreeMap<NodeId, Connecting>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogStream {
    /// Returns the next batch of lines, or `None` at the end of the stream.
    pub(super) async fn next_lines(&mut self) -> Result<Option<Vec<LogLine>>, StreamError> {
        loop {
            match self {
                Self::Exclusive(pipe) => match pipe.up.message().await?.map(|message| message.up) {
                    None => return Ok(None),
                    Some(Some(Up::LogLines(batch))) => return Ok(Some(batch.lines)),
                    Some(Some(Up::Failed(failed))) => return Err(StreamError::Failed(failed.message)),
                    Some(_) => {}
                },
                Self::Shared(stream) => match stream.message().await?.map(|message| message.response) {
                    None => return Ok(None),
                    Some(Some(Response::Lines(batch))) => return Ok(Some(batch.lines)),
                    Some(_) => {}
                },
            }
        }
    }
}

impl From<Status> for StreamError {
    /// Only an error that the node sent has details. Any other comes from the connection.
    fn from(status: Status) -> Self {
        if status.details().is_empty() {
            Self::Interrupted(format!("the connection to the node broke: {}", status.message()))
        } else {
            Self::Failed(error_details(&status).message)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::IdGen;
    use std::time::Duration;

    #[tokio::test]
    async fn tasks_of_a_node_share_one_attempt_to_connect() {
        let broker = StreamBroker::with_timeout(IdGen::from_number(1), Duration::from_millis(10));
        let node = NodeId::mint(&mut IdGen::from_number(2));
        let requests = broker.requests_for(&node);
        let source = LogSource::new(broker, true);
        for attempt in 1..=2 {
            let opening = (0..25).map(|_| source.open(&node, LogStreamRequest::default()));
            for result in futures::future::join_all(opening).await {
                assert!(matches!(result, Err(StreamError::Interrupted(_))));
            }
            assert_eq!(requests.len(), attempt);
        }
    }
}
