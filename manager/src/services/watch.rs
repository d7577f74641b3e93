//! `Watch.Watch`: streams changes to selected objects as they are applied, from a given position.
//!
//! Progress displays, `--wait` and all other watchers use it instead of polling. A watcher that requests an
//! expired position or falls behind gets a resync followed by a snapshot.

use super::events;
use crate::{
    access::CallScope,
    driver::{DriverHandle, Subscription},
};
use shoal_api::{
    convert::{Details, snapshot_batches, status},
    v1::{
        self, ErrorCode, EventBatch, EventsRequest, EventsResponse, Kind as WireKind, Resync, SnapshotEnd,
        WatchRequest, WatchResponse, watch_response::Response as WatchMessage, watch_server::Watch,
    },
};
use shoal_core::{
    plan::dispatcher::Position,
    store::{
        Event, Object, ObjectKind, StoreView,
        user_scope::{self, ChangeFilter},
    },
};
use std::collections::BTreeSet;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

/// Capacity of the queue of batches to one watcher.
const QUEUE_LEN: usize = 16;

/// Maximum number of ids per filter list. A progress display watches only a few.
const MAX_FILTER_IDS: usize = 1000;

#[derive(Clone, Debug)]
pub struct WatchService {
    handle: DriverHandle,
    shutdown: CancellationToken,
}

impl WatchService {
    pub fn new(handle: DriverHandle, shutdown: CancellationToken) -> Self {
        Self { handle, shutdown }
    }
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let scope = CallScope::of(&request);
        let request = request.into_inner();
        let mut watcher = Watcher {
            changes: None,
            scope,
            filter: WatchFilter::new(&request)?,
            handle: self.handle.clone(),
        };
        let (output, received) = mpsc::channel(QUEUE_LEN);
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = output.closed() => {}
                _ = watcher.run(&request, &output) => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(received)))
    }

    type EventsStream = ReceiverStream<Result<EventsResponse, Status>>;

    async fn events(&self, request: Request<EventsRequest>) -> Result<Response<Self::EventsStream>, Status> {
        let reader = events::EventReader::new(
            self.handle.clone(),
            CallScope::of(&request).rights().cloned(),
            request.into_inner(),
        )?;
        let (output, received) = mpsc::channel(QUEUE_LEN);
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = output.closed() => {}
                _ = reader.run(&output) => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(received)))
    }
}

/// Selects the objects to send. An empty list matches everything.
struct WatchFilter {
    kinds: BTreeSet<ObjectKind>,
    services: BTreeSet<String>,
    stacks: BTreeSet<String>,
    nodes: BTreeSet<String>,
    tasks: BTreeSet<String>,
    networks: BTreeSet<String>,
}

impl WatchFilter {
    fn new(request: &WatchRequest) -> Result<Self, Status> {
        let mut kinds = BTreeSet::new();
        for number in &request.kinds {
            let kind = WireKind::try_from(*number)
                .ok()
                .and_then(|kind| ObjectKind::try_from(kind).ok());
            kinds.insert(kind.ok_or_else(|| {
                status(
                    Details::new(ErrorCode::Invalid, format!("kind {number} is not known"))
                        .with_field("kinds"),
                )
            })?);
        }
        let ids = |field: &str, list: &[String]| -> Result<BTreeSet<String>, Status> {
            if list.len() > MAX_FILTER_IDS {
                let message = format!("expected at most {MAX_FILTER_IDS} ids, found {}", list.len());
                return Err(status(
                    Details::new(ErrorCode::TooLarge, message).with_field(field),
                ));
            }
            Ok(list.iter().cloned().collect())
        };
        Ok(Self {
            kinds,
            services: ids("services", &request.services)?,
            stacks: ids("stacks", &request.stacks)?,
            nodes: ids("nodes", &request.nodes)?,
            tasks: ids("tasks", &request.tasks)?,
            networks: ids("networks", &request.networks)?,
        })
    }

    fn matches(&self, object: &Object, view: &StoreView) -> bool {
        let within = |set: &BTreeSet<String>, id: Option<&str>| {
            set.is_empty() || id.is_some_and(|id| set.contains(id))
        };
        let (service, node, task) = match object {
            Object::Cluster(_)
            | Object::Stack(_)
            | Object::Network(_)
            | Object::Payload(_)
            | Object::PayloadVersion(_)
            | Object::User(_)
            | Object::HostCertificate(_)
            | Object::BackupStore(_)
            | Object::ClusterVolume(_)
            | Object::VolumeOperation(_) => (None, None, None),
            Object::Node(node) => (None, Some(node.id.as_str()), None),
            Object::Service(service) => (Some(service.id.as_str()), None, None),
            Object::Revision(revision) => (Some(revision.key.service.as_str()), None, None),
            Object::Task(task) => (
                Some(task.service.as_str()),
                task.node.as_ref().map(|node| node.as_str()),
                Some(task.id.as_str()),
            ),
        };
        let stack = || match object {
            Object::Stack(stack) => Some(stack.id.to_string()),
            Object::Network(network) => network.stack.as_ref().map(ToString::to_string),
            Object::Service(service) => service.stack.as_ref().map(ToString::to_string),
            Object::Revision(revision) => stack_of(view, &revision.key.service),
            Object::Task(task) => stack_of(view, &task.service),
            Object::Payload(payload) => payload.stack.as_ref().map(ToString::to_string),
            Object::Cluster(_)
            | Object::Node(_)
            | Object::PayloadVersion(_)
            | Object::User(_)
            | Object::HostCertificate(_)
            | Object::BackupStore(_)
            | Object::ClusterVolume(_)
            | Object::VolumeOperation(_) => None,
        };
        // The kinds from users on are sent only on request.
        let is_default = self.kinds.is_empty() && object.kind() < ObjectKind::User;
        (is_default || self.kinds.contains(&object.kind()))
            && within(&self.services, service)
            && within(&self.nodes, node)
            && within(&self.tasks, task)
            && (self.networks.is_empty() || self.matches_networks(object))
            && (self.stacks.is_empty() || within(&self.stacks, stack().as_deref()))
    }
}

impl WatchFilter {
    fn matches_networks(&self, object: &Object) -> bool {
        match object {
            Object::Network(network) => self.networks.contains(network.id.as_str()),
            Object::Task(task) => task
                .attachments
                .iter()
                .any(|attachment| self.networks.contains(attachment.network.as_str())),
            Object::Cluster(_)
            | Object::Node(_)
            | Object::Service(_)
            | Object::Revision(_)
            | Object::Stack(_)
            | Object::Payload(_)
            | Object::PayloadVersion(_)
            | Object::User(_)
            | Object::HostCertificate(_)
            | Object::BackupStore(_)
            | Object::ClusterVolume(_)
            | Object::VolumeOperation(_) => false,
        }
    }
}

fn stack_of(view: &StoreView, service: &shoal_core::model::ServiceId) -> Option<String> {
    view.service(service)?.stack.as_ref().map(ToString::to_string)
}

struct Watcher {
    scope: CallScope,
    /// Set for a viewer or operator.
    changes: Option<ChangeFilter>,
    filter: WatchFilter,
    handle: DriverHandle,
}

type WatchSender = mpsc::Sender<Result<WatchResponse, Status>>;

/// The watcher has disconnected or was asked to use another manager.
struct ClientGone;

impl Watcher {
    async fn run(&mut self, request: &WatchRequest, output: &WatchSender) -> Result<(), ClientGone> {
        let mut subscription = self.start(request, output).await?;
        loop {
            match subscription.live.next().await {
                Ok(events) => self.send_events(&events, &self.handle.view(), output).await?,
                Err(behind) => subscription = self.resync(&behind.to_string(), output).await?,
            }
        }
    }

    async fn start(
        &mut self,
        request: &WatchRequest,
        output: &WatchSender,
    ) -> Result<Subscription, ClientGone> {
        let Some(resume) = request.resume else {
            let subscription = self.subscribe().await;
            if request.snapshot {
                self.send_snapshot(&subscription.view, output).await?;
            }
            return Ok(subscription);
        };
        let seen = Position {
            epoch: resume.epoch,
            index: resume.index,
        };
        // If the watcher's position comes from a manager that is ahead of this one, catch up first. Serving
        // the local state would move the watcher back in time.
        if seen > Position::of(&self.handle.view())
            && let Err(error) = self.handle.read_index().await
        {
            drop(output.send(Err(super::read_error_status(&error))).await);
            return Err(ClientGone);
        }
        if resume.epoch != self.handle.view().epoch() {
            return self.resync("the cluster was recovered since then", output).await;
        }
        if self.scope.rights().is_some() {
            return self
                .resync(
                    "the stacks of the objects that were removed since then are unknown",
                    output,
                )
                .await;
        }
        match self.handle.subscribe(Some(resume.index)) {
            Ok(subscription) => {
                self.send_events(&subscription.missed, &subscription.view, output)
                    .await?;
                Ok(subscription)
            }
            Err(behind) => self.resync(&behind.to_string(), output).await,
        }
    }

    async fn resync(&mut self, reason: &str, output: &WatchSender) -> Result<Subscription, ClientGone> {
        send(
            output,
            WatchMessage::Resync(Resync {
                reason: reason.to_owned(),
            }),
        )
        .await?;
        let subscription = self.subscribe().await;
        self.send_snapshot(&subscription.view, output).await?;
        Ok(subscription)
    }

    /// Subscribes from the current state, which cannot fail.
    async fn subscribe(&mut self) -> Subscription {
        match self.handle.subscribe(None) {
            Ok(subscription) => {
                self.changes = self
                    .scope
                    .rights()
                    .map(|it| ChangeFilter::new(&subscription.view, it.clone()));
                subscription
            }
            Err(_) => std::future::pending().await,
        }
    }

    async fn send_snapshot(&self, view: &StoreView, output: &WatchSender) -> Result<(), ClientGone> {
        // Collect first: an iterator over the store must not be held while waiting for a slow reader.
        let selected: Vec<Object> = view
            .objects()
            .filter(|object| self.filter.matches(object, view) && self.scope.contains(view, object))
            .map(|object| redact(&self.scope, object))
            .collect();
        for batch in snapshot_batches(selected.into_iter()) {
            send(output, WatchMessage::Snapshot(batch)).await?;
        }
        let position = Some(v1::Position {
            epoch: view.epoch(),
            index: view.index(),
        });
        let now = self.handle.now().0;
        send(output, WatchMessage::SnapshotEnd(SnapshotEnd { position, now })).await
    }

    /// Sends one message for each entry that changed a selected object.
    async fn send_events(
        &mut self,
        events: &[Event],
        view: &StoreView,
        output: &WatchSender,
    ) -> Result<(), ClientGone> {
        for entry in events.chunk_by(|a, b| a.index == b.index) {
            let selected: Vec<v1::Event> = entry
                .iter()
                .filter(|event| match &mut self.changes {
                    Some(changes) => changes.accept(view, event),
                    None => self.scope.contains(view, &event.object),
                })
                .filter(|event| self.filter.matches(&event.object, view))
                .map(|event| redact_event(&self.scope, event.clone()).into())
                .collect();
            if let (false, Some(first)) = (selected.is_empty(), entry.first()) {
                let position = Some(v1::Position {
                    epoch: view.epoch(),
                    index: first.index,
                });
                send(
                    output,
                    WatchMessage::Events(EventBatch {
                        position,
                        wall: first.wall.0,
                        events: selected,
                    }),
                )
                .await?;
            }
        }
        Ok(())
    }
}

fn redact(scope: &CallScope, object: Object) -> Object {
    super::redact(match scope.rights() {
        Some(rights) => user_scope::redact(rights, object),
        None => object,
    })
}

fn redact_event(scope: &CallScope, event: Event) -> Event {
    Event {
        object: redact(scope, event.object),
        old: event.old.map(|old| redact(scope, old)),
        ..event
    }
}

async fn send(output: &WatchSender, response: WatchMessage) -> Result<(), ClientGone> {
    output
        .send(Ok(WatchResponse {
            response: Some(response),
        }))
        .await
        .or(Err(ClientGone))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        driver::{self, DriverConfig},
        storage::{Storage, StorageOwner, WrappingKey},
    };
    use shoal_core::model::IdGen;
    use shoal_machine::{CorePlanning, MachineConfig, ProtobufCodec};
    use std::time::Duration;
    use tokio_stream::StreamExt;

    /// The manager is one of two members and the other is down, so it cannot catch up with the watcher's
    /// position.
    #[tokio::test]
    async fn lagging_manager_does_not_rewind_watcher() {
        let dir = tempfile::tempdir().unwrap();
        let owner = StorageOwner {
            cluster: "c".repeat(25),
            member: 1,
        };
        let (handle, driver) = driver::start(DriverConfig {
            machine: MachineConfig::new(1, 7, IdGen::from_number(7)),
            first_voters: vec![1, 2],
            codec: || Box::new(ProtobufCodec),
            planning: Box::new(CorePlanning::new()),
            storage: Storage::open(dir.path(), owner, &WrappingKey::from_node_key(b"key")).unwrap(),
            outbox: crate::transport::Outbox::default(),
            workers: tokio::runtime::Handle::current(),
        })
        .unwrap();
        let request = WatchRequest {
            resume: Some(v1::Position { epoch: 0, index: 9 }),
            ..WatchRequest::default()
        };
        let watch = WatchService::new(handle.clone(), CancellationToken::new());
        let mut stream = watch.watch(Request::new(request)).await.unwrap().into_inner();
        let first = tokio::time::timeout(Duration::from_secs(20), stream.next()).await;
        let status = first.unwrap().unwrap().unwrap_err();
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
        assert!(stream.next().await.is_none());
        handle.stop().await;
        driver.await.unwrap();
    }
}
