//! The connections to one other member: one per kind of message, so that a large message delays no heartbeat.
//!
//! A connection is opened ahead of need, and reopened when it breaks or the member moves. Unsent messages are
//! discarded: Raft is notified that the member is unreachable and resends whatever is still needed.

use super::{
    ADDRESS_HEADER, RAFT_ID_HEADER, Transport,
    outbox::{Mailbox, Outbox, Queue},
    wire::to_wire,
};
use crate::access::{EPOCH_HEADER, parse_epoch};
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
use tokio::{
    net::lookup_host,
    time::{sleep, timeout},
};
use tonic::{Request, metadata::MetadataValue, transport::Channel};

/// The connect timeout. Longer than three intercontinental round trips. A member that comes back is reached
/// by the next attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay between connection attempts: a fraction of an election timeout.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before an unused connection is opened. Followers first need theirs for an election, when the failed
/// leader's workers are competing for TLS handshakes.
const STANDBY_DELAY: Duration = Duration::from_secs(2);

/// The size of one snapshot message: large enough to saturate a link, small enough not to delay other
/// traffic.
const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;

/// A kind of message with its own connection.
#[derive(Clone, Copy, Debug)]
enum Lane {
    Urgent,
    Entries,
    Peer,
}

#[derive(Debug)]
pub(super) struct MemberLink {
    transport: Transport,
    outbox: Outbox,
    mailbox: Arc<Mailbox>,
}

impl MemberLink {
    pub(super) fn new(transport: Transport, outbox: Outbox, mailbox: Arc<Mailbox>) -> Self {
        Self {
            transport,
            outbox,
            mailbox,
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        tokio::join!(
            self.serve(Lane::Urgent),
            self.serve(Lane::Entries),
            self.serve(Lane::Peer),
            self.serve_snapshots(),
        );
    }

    async fn serve(&self, lane: Lane) {
        let member = self.mailbox.member;
        let addresses = &self.transport.addresses;
        loop {
            let is_unused = timeout(STANDBY_DELAY, self.wait_non_empty(lane)).await.is_err();
            if is_unused && !addresses.all().contains_key(&member) {
                // The member was removed.
                self.wait_non_empty(lane).await;
            }
            let address = addresses.get(member);
            let reason = tokio::select! {
                () = addresses.changed_from(member, address.as_deref()) => {
                    tracing::debug!(member, ?address, "manager address changed");
                    continue;
                }
                reason = self.send(lane, address.as_deref()) => reason,
                never = self.report_losses(lane) => match never {},
            };
            tracing::debug!(member, ?lane, ?address, reason, "manager is unreachable");
            addresses.mark_unreachable(member, address.as_deref());
            self.clear(lane);
            self.report(Input::Unreachable { member }).await;
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Sends messages until the stream fails, and returns the reason.
    async fn send(&self, lane: Lane, address: Option<&str>) -> String {
        let mut client = match self.connect(address).await {
            Ok(client) => client,
            Err(reason) => return reason,
        };
        let result = match lane {
            Lane::Urgent => {
                let sending = client.send(self.request(self.envelopes(|mailbox| &mailbox.urgent)));
                tokio::select! {
                    result = sending => result,
                    never = self.publish_endpoint(address) => match never {},
                }
            }
            Lane::Entries => {
                client
                    .send(self.request(self.envelopes(|mailbox| &mailbox.entries)))
                    .await
            }
            Lane::Peer => client.tell(self.request(self.peer_envelopes())).await,
        };
        match result {
            Ok(_) => "the manager is stopping".to_owned(),
            Err(status) => {
                if let Some(epoch) = parse_epoch(status.metadata().as_ref()) {
                    self.report(Input::NewerEpoch { epoch }).await;
                }
                status.message().to_owned()
            }
        }
    }

    /// Resolves the member's address for the driver's probes, and withdraws it when dropped.
    async fn publish_endpoint(&self, address: Option<&str>) -> Infallible {
        struct Withdraw<'a>(&'a MemberLink);
        impl Drop for Withdraw<'_> {
            fn drop(&mut self) {
                self.0.outbox.set_endpoint(self.0.mailbox.member, None);
            }
        }
        let resolved = lookup_host(address.unwrap_or_default()).await;
        let endpoint = resolved.ok().and_then(|mut all| all.next());
        self.outbox.set_endpoint(self.mailbox.member, endpoint);
        let _withdraw = Withdraw(self);
        std::future::pending().await
    }

    async fn connect(&self, address: Option<&str>) -> Result<RaftClient<Channel>, String> {
        let address = address.ok_or("its address is not known yet")?;
        let connecting = timeout(CONNECT_TIMEOUT, self.transport.managers.connect_to(address));
        let connection = connecting
            .await
            .map_err(|_elapsed| format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()))?
            .map_err(|error| error.full_message())?;
        Ok(RaftClient::new(connection.channel).max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Returns a stream of the messages in a queue.
    fn envelopes(
        &self,
        queue: fn(&Mailbox) -> &Queue<Message>,
    ) -> impl Stream<Item = shoal_api::v1::RaftEnvelope> + Send + 'static {
        let mailbox = Arc::clone(&self.mailbox);
        let cluster = self.transport.cluster.clone();
        stream::unfold((mailbox, cluster), move |(mailbox, cluster)| async move {
            let envelope = raft_envelope(&cluster, &queue(&mailbox).pop().await);
            Some((envelope, (mailbox, cluster)))
        })
    }

    fn peer_envelopes(&self) -> impl Stream<Item = shoal_api::v1::PeerEnvelope> + Send + 'static {
        let from = self.transport.raft_id;
        stream::unfold(Arc::clone(&self.mailbox), move |mailbox| async move {
            let envelope = to_wire(from, mailbox.peer.pop().await);
            Some((envelope, mailbox))
        })
    }

    /// Wraps a message in a request with this member's Raft id, epoch and address.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let raft_id = self.transport.raft_id;
        let metadata = request.metadata_mut();
        metadata.insert(RAFT_ID_HEADER, MetadataValue::from(raft_id));
        let view = self.transport.handle.view();
        if view.cluster().is_some() {
            metadata.insert(EPOCH_HEADER, MetadataValue::from(view.epoch()));
        }
        let own = self.transport.addresses.get(raft_id);
        if let Some(address) = own.and_then(|address| address.parse().ok()) {
            metadata.insert(ADDRESS_HEADER, address);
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
                Ok(()) => tracing::info!(member, index, "sent snapshot to manager"),
                Err(reason) => tracing::warn!(member, index, reason, "cannot send snapshot to manager"),
            }
            let delivered = sent.is_ok();
            self.report(Input::SnapshotSent { member, delivered }).await;
        }
    }

    async fn send_snapshot(&self, mut message: Message) -> Result<(), String> {
        let address = self.transport.addresses.get(self.mailbox.member);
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
        let response = client.send_snapshot(self.request(chunks)).await;
        response.map(drop).map_err(|status| status.message().to_owned())
    }

    async fn wait_non_empty(&self, lane: Lane) {
        match lane {
            Lane::Urgent => self.mailbox.urgent.wait_non_empty().await,
            Lane::Entries => self.mailbox.entries.wait_non_empty().await,
            Lane::Peer => self.mailbox.peer.wait_non_empty().await,
        }
    }

    fn clear(&self, lane: Lane) {
        match lane {
            Lane::Urgent => self.mailbox.urgent.clear(),
            Lane::Entries => self.mailbox.entries.clear(),
            Lane::Peer => self.mailbox.peer.clear(),
        }
    }

    /// Reports the member as unreachable whenever its queue overflows, so that Raft resends. A slow
    /// connection loses messages this way without breaking.
    async fn report_losses(&self, lane: Lane) -> Infallible {
        loop {
            match lane {
                Lane::Urgent => self.mailbox.urgent.wait_overflow().await,
                Lane::Entries => self.mailbox.entries.wait_overflow().await,
                Lane::Peer => self.mailbox.peer.wait_overflow().await,
            }
            let member = self.mailbox.member;
            self.report(Input::Unreachable { member }).await;
        }
    }

    /// Reports to the state machine. An error means that it has stopped and is ignored.
    async fn report(&self, input: Input) {
        drop(self.transport.handle.member_input(input).await);
    }
}
