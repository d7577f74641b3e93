//! `NodeChanges.Follow`: streams the store changes that belong in the calling node's event journal.
//!
//! The node is identified by its certificate, so a worker learns only about its own containers and networks.
//! A node that falls behind gets a new list of its containers instead of the changes that it missed.

use crate::{
    access::caller_node,
    driver::{DriverHandle, LiveEvents, Subscription},
};
use futures::FutureExt;
use shoal_api::{
    convert::{Details, status},
    v1::{
        self, ErrorCode, FollowChangesRequest, FollowChangesResponse, StandaloneChangeKind as Kind,
        follow_changes_response::Response as Message, node_changes_server::NodeChanges,
    },
};
use shoal_core::{
    model::{NodeId, Service, WallTime, container_id},
    report::events::{NodeChange, ObjectEvent, StandaloneChange, changes_for_node},
    store::{Event, StoreView},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Capacity of the queue of messages to one node.
const QUEUE_LEN: usize = 16;

#[derive(Debug)]
pub(crate) struct NodeChangesService {
    handle: DriverHandle,
    shutdown: CancellationToken,
}

impl NodeChangesService {
    pub(crate) fn new(handle: DriverHandle, shutdown: CancellationToken) -> Self {
        Self { handle, shutdown }
    }
}

#[tonic::async_trait]
impl NodeChanges for NodeChangesService {
    type FollowStream = ReceiverStream<Result<FollowChangesResponse, Status>>;

    async fn follow(
        &self,
        request: Request<Streaming<FollowChangesRequest>>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let node = caller_node(request.extensions()).ok_or_else(|| {
            status(Details::new(
                ErrorCode::Forbidden,
                "only a node can follow its changes",
            ))
        })?;
        let (output, received) = mpsc::channel(QUEUE_LEN);
        let feed = ChangeFeed {
            handle: self.handle.clone(),
            node,
            output,
        };
        let shutdown = self.shutdown.clone();
        let requests = request.into_inner();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = feed.output.closed() => {}
                _ = feed.run(requests) => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(received)))
    }
}

/// The stream to one node. Its methods return `None` once the node has disconnected.
struct ChangeFeed {
    handle: DriverHandle,
    node: NodeId,
    output: mpsc::Sender<Result<FollowChangesResponse, Status>>,
}

impl ChangeFeed {
    async fn run(&self, mut requests: Streaming<FollowChangesRequest>) -> Option<()> {
        let first = requests.message().await.ok()??;
        // A list from a stale state would make the node report its newest containers as removed.
        self.handle.read_index().await.ok()?;
        let mut live = self.replay_and_list(Some(WallTime(first.since))).await?;
        self.send(Message::Barrier(first.barrier), WallTime(0)).await?;
        loop {
            tokio::select! {
                batch = live.next() => match batch {
                    Ok(events) => self.send_changes(&events).await?,
                    Err(_behind) => live = self.replay_and_list(None).await?,
                },
                request = requests.message() => {
                    let barrier = request.ok()??.barrier;
                    self.catch_up(&mut live).await?;
                    self.send(Message::Barrier(barrier), WallTime(0)).await?;
                }
            }
        }
    }

    /// Sends the retained changes from `since` on, followed by the node's containers.
    async fn replay_and_list(&self, since: Option<WallTime>) -> Option<LiveEvents> {
        let (position, _gap) = self.handle.position_since(since);
        let subscribed = self.handle.subscribe_node(&self.node, Some(position.index));
        let Subscription { view, missed, live } = subscribed
            .or_else(|_| self.handle.subscribe_node(&self.node, None))
            .ok()?;
        let first = missed.iter().position(|event| Some(event.wall) >= since);
        self.send_changes(&missed[first.unwrap_or(missed.len())..])
            .await?;
        self.send_list(&view).await?;
        Some(live)
    }

    async fn send_list(&self, view: &StoreView) -> Option<()> {
        let containers: Vec<_> = view.containers_of_node(&self.node).cloned().collect();
        for service in &containers {
            self.send(container_message(Kind::Exists, service), WallTime(0))
                .await?;
        }
        let ids = containers.iter().map(|service| container_id(&service.id));
        let listed = v1::StandaloneIds { ids: ids.collect() };
        self.send(Message::Listed(listed), WallTime(0)).await
    }

    /// Sends every change that the leader has committed. Without a leader, sends those that this manager has.
    async fn catch_up(&self, live: &mut LiveEvents) -> Option<()> {
        drop(self.handle.read_index().await);
        // Without `unconstrained`, the scheduler's budget could end this loop early.
        while let Some(batch) = tokio::task::unconstrained(live.next()).now_or_never() {
            match batch {
                Ok(events) => self.send_changes(&events).await?,
                Err(_behind) => *live = self.replay_and_list(None).await?,
            }
        }
        Some(())
    }

    async fn send_changes(&self, events: &[Event]) -> Option<()> {
        let view = self.handle.view();
        let mut messages = Vec::new();
        for entry in events.chunk_by(|a, b| a.index == b.index) {
            let wall = entry.first()?.wall;
            let changes = changes_for_node(entry, &view, &self.node).into_iter();
            messages.extend(changes.map(|change| (to_message(change), wall)));
        }
        for (message, wall) in messages {
            self.send(message, wall).await?;
        }
        Some(())
    }

    async fn send(&self, message: Message, wall: WallTime) -> Option<()> {
        let response = FollowChangesResponse {
            response: Some(message),
            wall: wall.0,
        };
        self.output.send(Ok(response)).await.ok()
    }
}

fn to_message(change: NodeChange) -> Message {
    match change {
        NodeChange::Container(change, service) => {
            let kind = match change {
                StandaloneChange::Created => Kind::Created,
                StandaloneChange::Renamed => Kind::Exists,
                StandaloneChange::Updated => Kind::Updated,
                StandaloneChange::Restarting => Kind::Restarting,
                StandaloneChange::Removed => Kind::Removed,
            };
            container_message(kind, &service)
        }
        NodeChange::Object(event) => event_message(event),
    }
}

fn container_message(kind: Kind, service: &Service) -> Message {
    let container = &service.spec.task.container;
    Message::Container(v1::StandaloneChange {
        kind: kind.into(),
        id: container_id(&service.id),
        name: service.spec.name.clone(),
        image: container.image.clone(),
        image_digest: container.image_digest.clone().unwrap_or_default(),
        labels: container.labels.clone(),
        created_at: service.meta.created_at.0,
    })
}

fn event_message(event: ObjectEvent) -> Message {
    let attributes = event.attributes.into_iter();
    Message::Event(v1::NodeEvent {
        wall: 0,
        r#type: event.kind.to_owned(),
        action: event.action.to_owned(),
        id: event.id,
        attributes: attributes.map(|(key, value)| (key.to_owned(), value)).collect(),
        cluster_scope: event.is_cluster_scope,
    })
}
