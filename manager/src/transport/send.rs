//! One other member's connections: one for each kind of message, so that a large one delays no heartbeat.
//!
//! A connection is opened when there is something to send, and again when it breaks or the member has moved. What could not be
//! sent is thrown away: Raft hears that the member is unreachable, and sends anew what matters.

use super::{
    ADDRESS, RAFT_ID, Transport,
    outbox::{Mailbox, Queue},
    wire::to_wire,
};
use crate::access::{EPOCH, epoch_of};
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use raft::eraftpb::Message;
use shoal_api::{
    convert::raft_envelope,
    limits::MAX_MESSAGE_BYTES,
    v1::{RaftSnapshotChunk, raft_client::RaftClient},
};
use shoal_machine::Input;
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{Request, metadata::MetadataValue, transport::Channel};

/// Longer than three round trips across the world. A member that is back is found by the next try.
const CONNECT: Duration = Duration::from_secs(2);

/// Between tries to reach a member: a fraction of an election.
const RETRY: Duration = Duration::from_millis(100);

/// Large enough to fill a link, small enough to share it.
const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;

/// A kind of message that has a connection of its own.
#[derive(Clone, Copy, Debug)]
enum Lane {
    Urgent,
    Entries,
    Peer,
}

#[derive(Debug)]
pub(super) struct Link {
    transport: Transport,
    mailbox: Arc<Mailbox>,
}

impl Link {
    pub(super) fn new(transport: Transport, mailbox: Arc<Mailbox>) -> Self {
        Self { transport, mailbox }
    }

    pub(super) async fn keep_sending(self: Arc<Self>) {
        tokio::join!(
            self.serve(Lane::Urgent),
            self.serve(Lane::Entries),
            self.serve(Lane::Peer),
            self.serve_snapshots(),
        );
    }

    async fn serve(&self, lane: Lane) {
        let (member, addresses) = (self.mailbox.member, &self.transport.addresses);
        loop {
            self.filled(lane).await;
            let address = addresses.of(member);
            let reason = tokio::select! {
                () = addresses.changed_from(member, address.as_deref()) => {
                    tracing::debug!(member, ?address, "a manager has moved");
                    continue;
                }
                reason = self.send(lane, address.as_deref()) => reason,
                never = self.report_losses(lane) => match never {},
            };
            tracing::debug!(member, ?lane, ?address, reason, "a manager cannot be reached");
            addresses.failed(member, address.as_deref());
            self.clear(lane);
            self.report(Input::Unreachable { member }).await;
            sleep(RETRY).await;
        }
    }

    /// Sends until it cannot; returns why.
    async fn send(&self, lane: Lane, address: Option<&str>) -> String {
        let mut client = match self.connect(address).await {
            Ok(client) => client,
            Err(reason) => return reason,
        };
        let ended = match lane {
            Lane::Urgent => {
                client
                    .send(self.request(self.envelopes(|mailbox| &mailbox.urgent)))
                    .await
            }
            Lane::Entries => {
                client
                    .send(self.request(self.envelopes(|mailbox| &mailbox.entries)))
                    .await
            }
            Lane::Peer => client.tell(self.request(self.tellings())).await,
        };
        match ended {
            Ok(_) => "it stops".to_owned(),
            Err(status) => {
                if let Some(epoch) = epoch_of(status.metadata().as_ref()) {
                    self.report(Input::NewerEpoch { epoch }).await;
                }
                status.message().to_owned()
            }
        }
    }

    async fn connect(&self, address: Option<&str>) -> Result<RaftClient<Channel>, String> {
        let address = address.ok_or("its address is not known yet")?;
        let connecting = timeout(CONNECT, self.transport.managers.connect_to(address));
        let connection = connecting
            .await
            .map_err(|_elapsed| format!("no answer within {} s", CONNECT.as_secs()))?
            .map_err(|error| error.explained())?;
        Ok(RaftClient::new(connection.channel).max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// The messages of a queue, as they come.
    fn envelopes(
        &self,
        queue: fn(&Mailbox) -> &Queue<Message>,
    ) -> impl Stream<Item = shoal_api::v1::RaftEnvelope> + Send + 'static {
        let (mailbox, cluster) = (Arc::clone(&self.mailbox), self.transport.cluster.clone());
        stream::unfold((mailbox, cluster), move |(mailbox, cluster)| async move {
            let envelope = raft_envelope(&cluster, &queue(&mailbox).pop().await);
            Some((envelope, (mailbox, cluster)))
        })
    }

    fn tellings(&self) -> impl Stream<Item = shoal_api::v1::PeerEnvelope> + Send + 'static {
        let from = self.transport.raft_id;
        stream::unfold(Arc::clone(&self.mailbox), move |mailbox| async move {
            let envelope = to_wire(from, mailbox.peer.pop().await);
            Some((envelope, mailbox))
        })
    }

    /// Says who sends, of which epoch its state is, and where an answer reaches it.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let raft_id = self.transport.raft_id;
        let metadata = request.metadata_mut();
        metadata.insert(RAFT_ID, MetadataValue::from(raft_id));
        let view = self.transport.handle.view();
        if view.cluster().is_some() {
            metadata.insert(EPOCH, MetadataValue::from(view.epoch()));
        }
        let own = self.transport.addresses.of(raft_id);
        if let Some(address) = own.and_then(|address| address.parse().ok()) {
            metadata.insert(ADDRESS, address);
        }
        request
    }

    async fn serve_snapshots(&self) {
        let member = self.mailbox.member;
        loop {
            let message = self.mailbox.snapshots.pop().await;
            let index = message.get_snapshot().get_metadata().index;
            let sent = self.send_snapshot(message).await;
            match &sent {
                Ok(()) => tracing::info!(member, index, "a manager was sent the whole state"),
                Err(reason) => tracing::warn!(member, index, reason, "a manager could not be sent the state"),
            }
            let arrived = sent.is_ok();
            self.report(Input::SnapshotSent { member, arrived }).await;
        }
    }

    async fn send_snapshot(&self, mut message: Message) -> Result<(), String> {
        let address = self.transport.addresses.of(self.mailbox.member);
        let mut client = self.connect(address.as_deref()).await?;
        let data = message
            .snapshot
            .as_mut()
            .map(|snapshot| std::mem::take(&mut snapshot.data));
        let data = Bytes::from(data.unwrap_or_default());
        let first = RaftSnapshotChunk {
            envelope: Some(raft_envelope(&self.transport.cluster, &message)),
            total: u64::try_from(data.len()).unwrap_or(u64::MAX),
            data: Bytes::new(),
        };
        let parts = (0..data.len()).step_by(SNAPSHOT_CHUNK_BYTES).map(move |begin| {
            let end = data.len().min(begin + SNAPSHOT_CHUNK_BYTES);
            RaftSnapshotChunk {
                data: data.slice(begin..end),
                ..RaftSnapshotChunk::default()
            }
        });
        let chunks = stream::iter([first]).chain(stream::iter(parts));
        let answer = client.send_snapshot(self.request(chunks)).await;
        answer.map(drop).map_err(|status| status.message().to_owned())
    }

    async fn filled(&self, lane: Lane) {
        match lane {
            Lane::Urgent => self.mailbox.urgent.filled().await,
            Lane::Entries => self.mailbox.entries.filled().await,
            Lane::Peer => self.mailbox.peer.filled().await,
        }
    }

    fn clear(&self, lane: Lane) {
        match lane {
            Lane::Urgent => self.mailbox.urgent.clear(),
            Lane::Entries => self.mailbox.entries.clear(),
            Lane::Peer => self.mailbox.peer.clear(),
        }
    }

    /// A connection that is too slow loses messages although it does not break.
    async fn report_losses(&self, lane: Lane) -> Infallible {
        loop {
            match lane {
                Lane::Urgent => self.mailbox.urgent.lost().await,
                Lane::Entries => self.mailbox.entries.lost().await,
                Lane::Peer => self.mailbox.peer.lost().await,
            }
            let member = self.mailbox.member;
            self.report(Input::Unreachable { member }).await;
        }
    }

    /// A machine that has stopped needs no reports.
    async fn report(&self, input: Input) {
        drop(self.transport.handle.member_input(input).await);
    }
}
