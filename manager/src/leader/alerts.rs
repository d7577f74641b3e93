//! Sends alerts and heartbeats while this manager leads. `shoal_core::report::alerts` decides what is due.
//!
//! Each receiver has its own delivery, so one that hangs delays no other. A delivery is recorded after it has succeeded, so the
//! death of the leader can repeat a message but not lose it.

mod delivery;
mod message;

pub(crate) use delivery::send;
pub(crate) use message::Message;

use crate::{
    driver::DriverHandle,
    leader::{LeaderTask, problems},
};
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use shoal_core::{
    model::{AlertFormat, AlertReceiver, NodeCondition},
    report::{
        alerts::{Notification, ProblemTracker},
        problems::Subject,
    },
    request::{AlertChange, Request},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(20);

/// With the wait for the next check, a heartbeat is sent every minute.
const HEARTBEAT_DELAY: Duration = Duration::from_secs(55);

/// How long to wait for the record of a delivery. The problem that was sent may be this manager's own disk.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct AlertSender(pub(crate) DriverHandle);

impl LeaderTask for AlertSender {
    const NAME: &'static str = "alerts";

    async fn lead(&self, _term: u64) {
        let mut tracker = ProblemTracker::new(self.0.now());
        // Each receiver's state, which is ahead of the store's while that cannot be written. `None` during a delivery.
        let mut known: BTreeMap<String, Option<AlertReceiver>> = BTreeMap::new();
        let mut deliveries = FuturesUnordered::new();
        let mut check = interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = check.tick() => {}
                Some((name, receiver)) = deliveries.next() => {
                    known.insert(name, receiver);
                    continue;
                }
            }
            let stored = self
                .0
                .view()
                .cluster()
                .map(|it| it.status.alerts.clone())
                .unwrap_or_default();
            self.0
                .metrics()
                .record_task(Self::NAME, stored.values().all(|it| it.error.is_empty()));
            let found = if stored.is_empty() {
                Vec::new()
            } else {
                problems::list(&self.0).await
            };
            tracker.observe(found, self.0.now());
            known.retain(|name, it| {
                it.as_ref()
                    .is_none_or(|it| stored.get(name).is_some_and(|now| now.spec == it.spec))
            });
            for (name, stored) in stored {
                if let Some(receiver) = known
                    .entry(name.clone())
                    .or_insert_with(|| Some(stored.clone()))
                    .take()
                {
                    let due = tracker.due(&name, &receiver.notified);
                    let delivery = self.serve(name.clone(), (receiver, stored), due);
                    deliveries.push(delivery.map(|receiver| (name, Some(receiver))));
                }
            }
        }
    }
}

/// Tells the receivers that the cluster's only manager is ending, since no other leader will.
pub(crate) async fn report_storage_failure(view: &shoal_core::store::StoreView, cause: &str) {
    let ([node], Some(cluster)) = (&Vec::from_iter(view.managers())[..], view.cluster()) else {
        return;
    };
    let subject = Subject::Node(node.name().to_owned());
    let condition = NodeCondition::DiskFailed;
    let problem = subject.has(
        condition.name(),
        format!("the only manager has stopped: {cause}"),
        condition.problem(node.name()).remedy,
    );
    let message = &Message::new(
        view,
        Notification {
            groups: [(subject, vec![problem])].into(),
            open: 1,
            ..Notification::default()
        },
    );
    let receivers = cluster
        .status
        .alerts
        .values()
        .filter(|it| it.spec.format != AlertFormat::Heartbeat);
    for error in futures::future::join_all(receivers.map(|it| send(&it.spec, message)))
        .await
        .into_iter()
        .filter_map(Result::err)
    {
        tracing::warn!(error, "cannot deliver an alert");
    }
}

/// Returns whether the last delivery has reached nobody.
fn has_failed(receiver: &AlertReceiver) -> bool {
    !receiver.error.is_empty() && !receiver.is_partly_delivered
}

impl AlertSender {
    /// Sends and records what is due. Returns the receiver's new state when it may be served again.
    async fn serve(
        &self,
        name: String,
        (mut receiver, stored): (AlertReceiver, AlertReceiver),
        due: Option<Notification>,
    ) -> AlertReceiver {
        let is_heartbeat = receiver.spec.format == AlertFormat::Heartbeat;
        let due = if is_heartbeat { None } else { due };
        // After a failure, only a delivery shows that the receiver works again. It gets a test if nothing is due any more.
        if due.is_some() || is_heartbeat || has_failed(&receiver) {
            let message = Message::new(&self.0.view(), due.clone().unwrap_or_default());
            let failure = delivery::send_patiently(&receiver.spec, &message)
                .await
                .err()
                .unwrap_or_default();
            receiver.error = failure.error;
            receiver.is_partly_delivered = failure.is_partial;
        }
        if let Some(delivered) = due
            && !has_failed(&receiver)
        {
            receiver.notified = delivered.notified;
        }
        if receiver != stored {
            let change = AlertChange::Record {
                notified: receiver.notified.clone(),
                error: receiver.error.clone(),
                is_partly_delivered: receiver.is_partly_delivered,
            };
            let request = Request::ChangeAlert {
                name: name.clone(),
                change,
            };
            // The next check repeats a write that fails.
            drop(timeout(RECORD_TIMEOUT, self.0.propose_unattended(request, None)).await);
        }
        if has_failed(&receiver) {
            tracing::warn!(name, error = receiver.error, "cannot deliver an alert");
            sleep(RETRY_DELAY).await;
        } else if is_heartbeat {
            sleep(HEARTBEAT_DELAY).await;
        }
        receiver
    }
}
