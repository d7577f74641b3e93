//! Forwards writes from other managers to the leader, multiplexed on one stream.
//!
//! A separate gRPC call per write would cost both managers more than the write itself. `RelaySender` is the
//! forwarding manager's end. `RelayReceiver` is the leader's end, where each call passes through the same
//! access guard and services as a direct one.

mod headers;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;

pub(crate) use receiver::RelayReceiver;
pub(crate) use sender::RelaySender;

use tokio::sync::mpsc;

/// The RPC path of the relay stream.
pub(crate) const RELAY_PATH: &str = "/shoal.v1.Relay/Pass";

/// The maximum number of calls or responses per message, and their approximate maximum size.
const MAX_BATCH_LEN: usize = 128;
const MAX_BATCH_BYTES: usize = 256 << 10;

/// Larger calls are forwarded separately, so that they do not delay others.
pub(crate) const MAX_RELAYED_BYTES: usize = 64 << 10;

/// Waits for an item and returns it together with any others already queued. Returns `None` once the queue is
/// closed.
async fn next_batch<T>(queue: &mut mpsc::Receiver<T>, bytes: fn(&T) -> usize) -> Option<Vec<T>> {
    let mut batch = vec![queue.recv().await?];
    let mut size = batch.first().map_or(0, bytes);
    while batch.len() < MAX_BATCH_LEN
        && size < MAX_BATCH_BYTES
        && let Ok(next) = queue.try_recv()
    {
        size += bytes(&next);
        batch.push(next);
    }
    Some(batch)
}
