//! One session of a light-weight worker: heartbeats, assignments, and one report message in flight at a time.

use crate::{Outcome, SharedTotals, worker::Worker};
use shoal_api::{
    limits::MAX_MESSAGE_BYTES,
    v1::{self, dispatcher_client::DispatcherClient, session_down::Down, session_up::Up},
};
use std::time::Duration;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout},
};
use tonic::{Streaming, codegen::tokio_stream::wrappers::ReceiverStream, transport::Channel};

/// These four equal a real worker's.
const UP_QUEUE_LEN: usize = 16;
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_ACK_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REPORT_ACK_TIMEOUT: Duration = Duration::from_secs(16);

pub(crate) struct Session {
    up: mpsc::Sender<v1::SessionUp>,
    down: Streaming<v1::SessionDown>,
    model_version: u32,
    heartbeats: Interval,
    /// Sends the heartbeat period after each message from the manager.
    contact: watch::Sender<Duration>,
    sequence: u64,
    /// The unacknowledged reports, when they were sent, and how long to wait for the acknowledgement.
    in_flight: Vec<v1::TaskReport>,
    sent_at: Instant,
    ack_timeout: Duration,
    /// The parts of an incomplete update.
    parts: Vec<v1::Assignments>,
    /// Set once the session counts as open.
    counted_in: Option<SharedTotals>,
}

impl Session {
    pub(crate) async fn open(channel: Channel, hello: v1::Hello) -> Outcome<Self> {
        let (up, queue) = mpsc::channel(UP_QUEUE_LEN);
        up.send(v1::SessionUp {
            up: Some(Up::Hello(hello)),
        })
        .await?;
        let mut client = DispatcherClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let opening = async {
            let mut down = client.session(ReceiverStream::new(queue)).await?.into_inner();
            down.message().await.map(|first| (down, first))
        };
        let (down, first) = timeout(WELCOME_TIMEOUT, opening).await??;
        let Some(Down::Welcome(welcome)) = first.and_then(|first| first.down) else {
            return Err("the manager did not send a welcome message".into());
        };
        Ok(Self {
            up,
            down,
            model_version: welcome.model_version,
            heartbeats: every(welcome.heartbeat_period_ns),
            contact: watch::Sender::new(Duration::from_nanos(welcome.heartbeat_period_ns)),
            sequence: 0,
            in_flight: Vec::new(),
            sent_at: Instant::now(),
            ack_timeout: REPORT_ACK_TIMEOUT,
            parts: Vec::new(),
            counted_in: None,
        })
    }

    pub(crate) fn contact(&self) -> watch::Receiver<Duration> {
        self.contact.subscribe()
    }

    /// Runs until the session ends.
    pub(crate) async fn run(mut self, worker: &mut Worker) -> Outcome<()> {
        loop {
            tokio::select! {
                message = self.down.message() => match message?.and_then(|message| message.down) {
                    Some(Down::End(end)) => return Err(end.reason.into()),
                    None => return Ok(()),
                    Some(message) => self.handle(message, worker)?,
                },
                _ = self.heartbeats.tick() => {
                    let in_force = Some(worker.hello.held.unwrap_or_default());
                    self.send(Up::Heartbeat(v1::Heartbeat { in_force })).await?;
                }
                () = sleep_until(self.sent_at + self.ack_timeout), if !self.in_flight.is_empty() => drop(self.stop_waiting()),
            }
            if self.in_flight.is_empty() && worker.tasks.has_unreported() {
                self.in_flight = worker.tasks.reports();
                self.sequence += 1;
                self.sent_at = Instant::now();
                let sequence = self.sequence;
                let reports = self.in_flight.clone();
                self.send(Up::Reports(v1::Reports { sequence, reports })).await?;
            }
        }
    }

    /// Returns the unacknowledged reports, and adapts the timeout to the time that they have waited.
    fn stop_waiting(&mut self) -> Vec<v1::TaskReport> {
        self.ack_timeout = (self.sent_at.elapsed() * 2).clamp(REPORT_ACK_TIMEOUT, MAX_REPORT_ACK_TIMEOUT);
        std::mem::take(&mut self.in_flight)
    }

    fn handle(&mut self, message: Down, worker: &mut Worker) -> Outcome<()> {
        match message {
            Down::Assignments(part) => {
                let is_last = part.last;
                self.parts.push(part);
                if is_last {
                    self.apply(worker)?;
                }
            }
            Down::ReportsTaken(taken) if taken.sequence >= self.sequence => {
                worker.tasks.acknowledge(self.stop_waiting());
            }
            Down::HeartbeatPeriod(change) => self.heartbeats = every(change.period_ns),
            Down::Membership(membership) => {
                worker.hello.membership = membership.position;
                let addresses = membership.managers.into_iter().map(|manager| manager.address);
                worker.managers.set(addresses.collect());
            }
            Down::ReportsTaken(_) | Down::Welcome(_) | Down::Stream(_) | Down::End(_) => {}
        }
        self.contact.send_replace(self.heartbeats.period());
        Ok(())
    }

    fn apply(&mut self, worker: &mut Worker) -> Outcome<()> {
        let parts = std::mem::take(&mut self.parts);
        let first = parts.first().ok_or("an update without parts")?;
        if !first.full && first.prev != worker.hello.held {
            worker.hello.resume_version = 0;
            return Err("the assignments have a gap".into());
        }
        worker.hello.held = first.position;
        worker.hello.history = first.history;
        worker.hello.resume_version = if first.history == 0 { 0 } else { self.model_version };
        worker.tasks.assign(&parts);
        let nodes = parts
            .into_iter()
            .filter_map(|part| part.tables)
            .flat_map(|tables| tables.nodes);
        for node in nodes.filter_map(|change| change.node).filter(|node| node.down) {
            worker.totals.lock().down.insert(node.address);
        }
        worker.join_permit = None;
        if self.counted_in.replace(worker.totals.clone()).is_none() {
            worker.totals.lock().sessions += 1;
        }
        Ok(())
    }

    async fn send(&mut self, message: Up) -> Outcome<()> {
        Ok(self.up.send(v1::SessionUp { up: Some(message) }).await?)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(totals) = &self.counted_in {
            let mut totals = totals.lock();
            totals.sessions -= 1;
            totals.lost_sessions += 1;
        }
    }
}

fn every(nanos: u64) -> Interval {
    let mut ticks = interval(Duration::from_nanos(nanos));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
