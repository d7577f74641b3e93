//! A single session, from the hello to its end.
//!
//! The parts of a large update are collected before it is applied. Diffs that arrive while an update is
//! being applied are merged, so a worker that is behind catches up with one disk write and one network change.

use super::batch::{Batch, Update};
use super::{LeaveState, ResumePoint, SessionContext};
use crate::clock;
use crate::crash;
use crate::network::TablesUpdate;
use crate::session::convert;
use crate::session::membership::Membership;
use crate::tasks::assignment::{Position, UpdateError};
use crate::tasks::supervisor::{ApplyUpdateError, SupervisorMessage};
use crate::tasks::task::Report;
use shoal_api::convert::{AssignmentsJoiner, error_details};
use shoal_api::limits::{API_VERSION, MAX_MESSAGE_BYTES};
use shoal_api::v1::{self, session_down::Down, session_up::Up};
use shoal_core::model::TaskId;
use shoal_core::plan::upgrade;
use shoal_core::request::rejection::RejectionSubject;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Interval, MissedTickBehavior};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

/// Capacity of the send queue, which only ever holds heartbeats and one report message.
const UP_QUEUE: usize = 16;
/// A manager that sends no welcome within this time is considered not to be serving.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new session waits for a busy supervisor to report its position. It then requests the full set,
/// because no heartbeat is sent before the session is open.
const POSITION_TIMEOUT: Duration = Duration::from_millis(500);
/// Bounds on the heartbeat period that a manager may request.
const MIN_HEARTBEAT_PERIOD: Duration = Duration::from_millis(100);
const MAX_HEARTBEAT_PERIOD: Duration = Duration::from_secs(60);
/// Unacknowledged reports are resent after this time. A manager that lost leadership or was overloaded never
/// acknowledges them. Much longer than a commit takes.
const REPORT_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout is twice the previous wait, up to this limit, so that resent reports do not swamp a slow manager.
const MAX_REPORT_ACK_TIMEOUT: Duration = Duration::from_secs(16);
/// Delay before requesting the assignments again after a disk error.
const DISK_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Number of waiting updates at which the session stops reading. Only a full set or a gap starts a second one.
const MAX_QUEUED_UPDATES: usize = 2;

/// Number of other waiting messages at which the session stops reading.
const MAX_DEFERRED: usize = 64;

/// The reason why a session ended.
#[derive(Debug)]
pub(super) enum SessionOutcome {
    Broken(String),
    Ended(String),
    Removed(String),
    /// A manager has refused this machine, because it has the identity of a running node.
    Cloned(String),
}

/// Notifies the managers once that this daemon has started. On failure, the next session retries.
async fn report_start(
    mut containers: v1::containers_client::ContainersClient<Channel>,
    is_known: Arc<AtomicBool>,
) {
    if is_known.swap(true, Ordering::Relaxed) {
        return;
    }
    if let Err(status) = containers.resume_containers(v1::ResumeContainersRequest {}).await {
        tracing::debug!(
            reason = status.message(),
            "cannot report this node's start to the managers"
        );
        is_known.store(false, Ordering::Relaxed);
    }
}

type Applying = oneshot::Receiver<Result<(), ApplyUpdateError>>;

/// The report message that awaits acknowledgement.
struct InFlightReports {
    sequence: u64,
    tasks: Vec<(TaskId, Report)>,
    sent_at: Instant,
}

fn ack_timeout_after(last_wait: Duration) -> Duration {
    (last_wait * 2).clamp(REPORT_ACK_TIMEOUT, MAX_REPORT_ACK_TIMEOUT)
}

pub(super) struct Session<'a> {
    context: &'a SessionContext,
    address: String,
    up: mpsc::Sender<v1::SessionUp>,
    down: Streaming<v1::SessionDown>,
    heartbeat: Interval,
    /// Sends the heartbeat period after each message from the manager.
    contact: watch::Sender<Duration>,
    /// This node's address when the session was opened.
    local_address: String,
    /// Identifies the last assignments that were passed to the supervisor.
    received: ResumePoint,
    /// Whether the kernel's network tables predate a restore of the managers from a backup. If so, heartbeats
    /// do not report their version.
    has_foreign_tables: bool,
    in_flight: Option<InFlightReports>,
    ack_timeout: Duration,
    sequence: u64,
    joiner: AssignmentsJoiner,
    batch: Batch,
    applying: Option<Applying>,
    /// The updates that wait for `applying`.
    queued: VecDeque<Update>,
    /// The messages, and the end of the session, that wait for earlier updates, each with the number of those.
    deferred: VecDeque<(usize, Result<v1::SessionDown, SessionOutcome>)>,
    /// When and why to request the full assignment set.
    resync: Option<(Instant, String)>,
}

impl<'a> Session<'a> {
    pub(super) async fn open(
        context: &'a SessionContext,
        channel: Channel,
        address: &str,
    ) -> Result<Self, SessionOutcome> {
        let containers = v1::containers_client::ContainersClient::new(channel.clone());
        let mut client = v1::dispatcher_client::DispatcherClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let (up, queue) = mpsc::channel(UP_QUEUE);
        let description = context.description.borrow().clone();
        let local_address = description.address.clone();
        let held = tokio::time::timeout(POSITION_TIMEOUT, current_position(context)).await;
        let (held, resume) = held
            .map(|held| (held, *context.resume.borrow()))
            .unwrap_or_default();
        let membership = context.membership.borrow().position();
        let hello = v1::Hello {
            api_version: API_VERSION,
            description: Some(description.into()),
            held: Some(position_to_wire(held)),
            resume_version: resume.version,
            history: resume.history,
            membership: membership.map(position_to_wire),
        };
        send(&up, Up::Hello(hello)).await?;
        let opened = tokio::time::timeout(WELCOME_TIMEOUT, async {
            let mut down = client.session(ReceiverStream::new(queue)).await?.into_inner();
            let first = down.message().await?;
            Ok::<_, tonic::Status>((down, first))
        });
        let (down, first) = match opened.await {
            Ok(Ok(opened)) => opened,
            Ok(Err(status)) => return Err(outcome_from_status(&status)),
            Err(_) => {
                return Err(SessionOutcome::Broken(
                    "the manager did not answer in time".to_owned(),
                ));
            }
        };
        let welcome = expect_welcome(first)?;
        if welcome.history_changed {
            reset_positions(context).await?;
        }
        tokio::spawn(report_start(containers, Arc::clone(&context.start_reported)));
        Ok(Self {
            context,
            address: address.to_owned(),
            up,
            down,
            heartbeat: interval(period(welcome.heartbeat_period_ns)),
            contact: watch::Sender::new(period(welcome.heartbeat_period_ns)),
            local_address,
            received: ResumePoint {
                version: welcome.model_version,
                history: 0,
            },
            has_foreign_tables: welcome.history_changed,
            in_flight: None,
            ack_timeout: REPORT_ACK_TIMEOUT,
            sequence: 0,
            joiner: AssignmentsJoiner::default(),
            batch: Batch::new(Instant::now()),
            applying: None,
            queued: VecDeque::new(),
            deferred: VecDeque::new(),
            resync: None,
        })
    }

    pub(super) fn contact(&self) -> watch::Receiver<Duration> {
        self.contact.subscribe()
    }

    /// Runs the session until it ends or `manager_lost` completes.
    pub(super) async fn run(&mut self, manager_lost: impl Future<Output = ()>) -> SessionOutcome {
        let outcome = tokio::select! {
            outcome = self.event_loop() => outcome,
            () = manager_lost => SessionOutcome::Broken("the manager does not respond".to_owned()),
        };
        self.requeue_in_flight();
        outcome
    }

    fn requeue_in_flight(&mut self) {
        if let Some(reports) = self.in_flight.take() {
            self.context
                .board
                .requeue(reports.tasks.into_iter().map(|(id, _)| id));
        }
    }

    async fn event_loop(&mut self) -> SessionOutcome {
        let mut description = self.context.description.clone();
        let mut leaving = self.context.leaving.clone();
        loop {
            let stays = *leaving.borrow_and_update() == LeaveState::No;
            let has_ended = self.deferred.back().is_some_and(|(_, message)| message.is_err());
            let reads =
                !has_ended && self.deferred.len() < MAX_DEFERRED && self.queued.len() < MAX_QUEUED_UPDATES;
            let step = tokio::select! {
                message = self.down.message(), if reads => self.receive(match message {
                    Ok(Some(message)) => Ok(message),
                    Ok(None) => Err(SessionOutcome::Broken("the manager closed the session".to_owned())),
                    Err(status) => Err(SessionOutcome::Broken(status.message().to_owned())),
                }).await,
                applied = wait_applied(&mut self.applying) => self.finish_update(applied).await,
                () = clock::sleep_until(self.batch.due()) => self.flush_batch().await,
                () = clock::sleep_until(self.resync.as_ref().map(|(at, _)| *at)) => self.request_resync().await,
                _ = self.heartbeat.tick() => self.send_heartbeat().await,
                () = self.context.board.changed(), if stays && self.in_flight.is_none() => self.send_reports().await,
                () = clock::sleep_until(self.in_flight.as_ref().map(|reports| reports.sent_at + self.ack_timeout)) => {
                    self.ack_timeout = ack_timeout_after(self.ack_timeout);
                    self.requeue_in_flight();
                    Ok(())
                }
                Ok(()) = leaving.changed() => {
                    let goes = *leaving.borrow() == LeaveState::Goodbye;
                    // The manager responds by ending the session.
                    if goes { self.send_up(Up::Goodbye(v1::Goodbye {})).await } else { Ok(()) }
                }
                Ok(()) = description.changed() => {
                    let now = description.borrow_and_update().clone();
                    if now.address != self.local_address {
                        // The connection may use the old address, and would hang until its keep-alive fails.
                        return SessionOutcome::Broken("this node has a new address".to_owned());
                    }
                    self.send_up(Up::Description(now.into())).await
                }
            };
            if let Err(outcome) = step {
                return outcome;
            }
        }
    }

    async fn send_up(&self, up: Up) -> Result<(), SessionOutcome> {
        send(&self.up, up).await
    }

    async fn send_heartbeat(&self) -> Result<(), SessionOutcome> {
        let in_force = if self.has_foreign_tables {
            Position::default()
        } else {
            (self.context.applied_position)()
        };
        let in_force = Some(position_to_wire(in_force));
        self.send_up(Up::Heartbeat(v1::Heartbeat { in_force })).await
    }

    async fn send_reports(&mut self) -> Result<(), SessionOutcome> {
        let batch = self.context.board.take_unsent();
        if batch.is_empty() {
            return Ok(());
        }
        self.sequence += 1;
        let reports = batch
            .iter()
            .map(|(_, posted)| convert::report(posted).into())
            .collect();
        self.in_flight = Some(InFlightReports {
            sequence: self.sequence,
            tasks: batch
                .into_iter()
                .map(|(id, posted)| (id, posted.report))
                .collect(),
            sent_at: Instant::now(),
        });
        let message = v1::Reports {
            sequence: self.sequence,
            reports,
        };
        self.send_up(Up::Reports(message)).await?;
        crash::reached("worker.report.3-said");
        Ok(())
    }

    /// Handles a message, or defers it if it may depend on an update that has not been applied yet.
    async fn receive(
        &mut self,
        message: Result<v1::SessionDown, SessionOutcome>,
    ) -> Result<(), SessionOutcome> {
        let down = message.as_ref().ok().and_then(|message| message.down.as_ref());
        if !matches!(down, Some(Down::Assignments(_) | Down::ReportsTaken(_))) {
            self.flush_batch().await?;
            if self.applying.is_some() {
                self.deferred.push_back((1 + self.queued.len(), message));
                return Ok(());
            }
        }
        self.handle_message(message?).await?;
        self.contact.send_replace(self.heartbeat.period());
        Ok(())
    }

    async fn handle_message(&mut self, message: v1::SessionDown) -> Result<(), SessionOutcome> {
        match message.down {
            // A leaving node ignores assignments.
            Some(Down::Assignments(_)) if *self.context.leaving.borrow() != LeaveState::No => Ok(()),
            Some(Down::Assignments(part)) => self.handle_assignments(part).await,
            Some(Down::ReportsTaken(taken)) => {
                if let Some(stored) = self
                    .in_flight
                    .take_if(|reports| reports.sequence <= taken.sequence)
                {
                    self.ack_timeout = ack_timeout_after(stored.sent_at.elapsed());
                    self.context.board.events().reports_stored(&stored.tasks);
                    crash::reached("worker.report.4-taken");
                }
                Ok(())
            }
            Some(Down::Stream(request)) => {
                self.context.streams.serve(request, &self.address);
                Ok(())
            }
            Some(Down::Membership(reports)) => {
                self.update_membership(reports);
                Ok(())
            }
            Some(Down::HeartbeatPeriod(change)) => {
                self.heartbeat = interval(period(change.period_ns));
                Ok(())
            }
            Some(Down::End(end)) => Err(outcome_from_end(end)),
            // Ignore a second welcome, and message types that this version does not know.
            Some(Down::Welcome(_)) | None => Ok(()),
        }
    }

    fn update_membership(&self, membership: v1::Membership) {
        match Membership::try_from(membership) {
            Ok(membership) => {
                self.context
                    .membership
                    .send_if_modified(|known| known.replace(membership));
            }
            Err(error) => tracing::warn!(%error, "the manager sent a malformed membership"),
        }
    }

    async fn handle_assignments(&mut self, part: v1::Assignments) -> Result<(), SessionOutcome> {
        let history = part.history;
        let whole = match self.joiner.take(part) {
            Ok(Some(whole)) => whole,
            Ok(None) => return Ok(()),
            Err(malformed) => return Err(SessionOutcome::Broken(format!("assignments: {malformed}"))),
        };
        let awaited = whole.tasks.iter().filter(|assignment| assignment.awaits_report);
        let awaited: Vec<TaskId> = awaited.map(|assignment| assignment.task.id.clone()).collect();
        if !awaited.is_empty() {
            self.context.board.requeue(awaited);
        }
        let due = self.batch.push((convert::update(whole), history), Instant::now());
        due.into_iter().flatten().for_each(|update| self.enqueue(update));
        self.apply_next().await
    }

    async fn flush_batch(&mut self) -> Result<(), SessionOutcome> {
        if let Some(update) = self.batch.take(Instant::now()) {
            self.enqueue(update);
        }
        self.apply_next().await
    }

    fn enqueue(&mut self, (update, history): Update) {
        if let Some(tables) = TablesUpdate::of_diff(&update) {
            drop(self.context.previews.try_send(tables));
        }
        let unmerged = match self.queued.back_mut() {
            Some((last, last_history)) => {
                let unmerged = last.merge(update);
                if unmerged.is_none() {
                    *last_history = history;
                }
                unmerged
            }
            None => Some(update),
        };
        self.queued.extend(unmerged.map(|update| (update, history)));
    }

    /// Passes the oldest waiting update to the supervisor, unless it is busy with one.
    async fn apply_next(&mut self) -> Result<(), SessionOutcome> {
        if self.applying.is_some() {
            return Ok(());
        }
        if *self.context.leaving.borrow() != LeaveState::No {
            self.queued.clear();
        }
        let Some((update, history)) = self.queued.pop_front() else {
            return Ok(());
        };
        self.received.history = history;
        // Until this update has been applied, a reconnect must request the full set.
        self.context.resume.send_replace(ResumePoint::default());
        let (reply, applying) = oneshot::channel();
        let message = SupervisorMessage::Update(Box::new(update), reply);
        let sent = self.context.supervisor.send(message).await;
        sent.or(Err(SessionOutcome::Broken("the worker is stopping".to_owned())))?;
        self.applying = Some(applying);
        Ok(())
    }

    async fn finish_update(&mut self, result: Result<(), ApplyUpdateError>) -> Result<(), SessionOutcome> {
        self.handle_applied(result)?;
        self.apply_next().await?;
        for (awaited, _) in &mut self.deferred {
            *awaited -= 1;
        }
        let is_idle = self.applying.is_none();
        while let Some((_, message)) = self
            .deferred
            .pop_front_if(|(awaited, _)| is_idle || *awaited == 0)
        {
            self.handle_message(message?).await?;
        }
        Ok(())
    }

    fn handle_applied(&mut self, result: Result<(), ApplyUpdateError>) -> Result<(), SessionOutcome> {
        let now = Instant::now();
        self.resync = match result {
            Ok(()) => {
                self.context.resume.send_replace(self.received);
                self.has_foreign_tables = false;
                None
            }
            Err(ApplyUpdateError::Order(refusal @ UpdateError::Older { .. })) => {
                // This manager lags behind the previous one. Reconnect to another, or to the same one later.
                return Err(SessionOutcome::Broken(refusal.to_string()));
            }
            Err(ApplyUpdateError::Order(refusal @ UpdateError::Gap { .. })) => {
                Some((now, refusal.to_string()))
            }
            Err(refused @ ApplyUpdateError::Disk(_)) => {
                tracing::warn!(reason = %refused, "cannot store new assignments; retrying");
                Some((now + DISK_RETRY_DELAY, refused.to_string()))
            }
        };
        Ok(())
    }

    async fn request_resync(&mut self) -> Result<(), SessionOutcome> {
        match self.resync.take() {
            Some((_, reason)) => self.send_up(Up::Resync(v1::ResyncAssignments { reason })).await,
            None => Ok(()),
        }
    }
}

/// Forgets which cluster state versions this node has seen, so that the state of a restored cluster is
/// accepted even if it is older. Tasks keep running until that state arrives.
async fn reset_positions(context: &SessionContext) -> Result<(), SessionOutcome> {
    tracing::warn!("the managers were restored from an older copy: this node resynchronises fully");
    context.resume.send_replace(ResumePoint::default());
    context.membership.send_replace(Membership::Unknown);
    let sent = context.supervisor.send(SupervisorMessage::ForgetPosition).await;
    sent.or(Err(SessionOutcome::Broken("the worker is stopping".to_owned())))
}

/// Waits for the result of the update being applied. Never returns if there is none.
async fn wait_applied(applying: &mut Option<Applying>) -> Result<(), ApplyUpdateError> {
    let Some(reply) = applying else {
        return std::future::pending().await;
    };
    let result = reply.await;
    *applying = None;
    result.unwrap_or_else(|_| Err(ApplyUpdateError::Disk("the worker is stopping".to_owned())))
}

fn position_to_wire(position: Position) -> v1::Position {
    v1::Position {
        epoch: position.epoch,
        index: position.index,
    }
}

async fn current_position(context: &SessionContext) -> Position {
    let (reply, position) = oneshot::channel();
    match context.supervisor.send(SupervisorMessage::Position(reply)).await {
        Ok(()) => position.await.unwrap_or_default(),
        Err(_) => Position::default(),
    }
}

async fn send(up: &mpsc::Sender<v1::SessionUp>, message: Up) -> Result<(), SessionOutcome> {
    let sent = up.send(v1::SessionUp { up: Some(message) }).await;
    sent.or(Err(SessionOutcome::Broken(
        "the manager closed the session's input".to_owned(),
    )))
}

/// Converts the error with which a manager rejected the session. Every member may open a session, so
/// `Forbidden` means that this node was removed.
fn outcome_from_status(status: &tonic::Status) -> SessionOutcome {
    let details = error_details(status);
    match details.code() {
        v1::ErrorCode::Forbidden if details.subject(RejectionSubject::CLONE).is_some() => {
            SessionOutcome::Cloned(details.message)
        }
        v1::ErrorCode::Forbidden => SessionOutcome::Removed(details.message),
        _ => SessionOutcome::Broken(details.message),
    }
}

fn outcome_from_end(end: v1::SessionEnd) -> SessionOutcome {
    if end.reconnect {
        SessionOutcome::Ended(end.reason)
    } else {
        SessionOutcome::Removed(end.reason)
    }
}

fn expect_welcome(first: Option<v1::SessionDown>) -> Result<v1::Welcome, SessionOutcome> {
    match first.and_then(|first| first.down) {
        Some(Down::Welcome(welcome)) => match upgrade::check_release("the manager", welcome.model_version) {
            Ok(()) => Ok(welcome),
            Err(refusal) => Err(SessionOutcome::Broken(refusal.message)),
        },
        Some(Down::End(end)) => Err(outcome_from_end(end)),
        Some(_) | None => Err(SessionOutcome::Broken(
            "the manager did not send a welcome message".to_owned(),
        )),
    }
}

fn period(nanos: u64) -> Duration {
    Duration::from_nanos(nanos).clamp(MIN_HEARTBEAT_PERIOD, MAX_HEARTBEAT_PERIOD)
}

fn interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
