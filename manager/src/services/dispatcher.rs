//! `Dispatcher.Session`: a worker's single connection to the control plane.
//!
//! The worker sends the first message; after that both sides send independently. The state machine decides
//! the node's assignments and the effect of its reports. This module relays both, and forwards requests for
//! the worker to open log, exec and other streams.

mod admission;
mod openings;
mod roster;

pub(crate) use roster::sync_roster;

use crate::{
    driver::{DriverHandle, LeaderState, SessionFeed, SessionMessage, WriteError},
    routing::NodeRouter,
    streams::{CallerNode, StreamBroker},
};
use admission::{AdmittedSession, admit, check_identity, parse_description};
use openings::{OpeningQueue, PendingOpening, next_opening};
use shoal_api::{
    convert::{Details, reports_from_wire, split_assignments, status},
    limits::API_VERSION,
    v1::{
        self, ErrorCode, HeartbeatPeriod, Membership, ReportsTaken, SessionDown, SessionEnd, SessionUp,
        StreamRequest, Welcome, dispatcher_server::Dispatcher, session_down::Down, session_up::Up,
    },
};
use shoal_core::{
    model::NodeId,
    plan::{
        dispatcher::{Position, TABLES_VERSION, TaskReport},
        liveness,
    },
    store::StoreView,
};
use std::{collections::VecDeque, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{MissedTickBehavior, interval, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Capacity of the queue to a worker. It only smooths bursts; the worker's read rate is the real limit.
const QUEUE_LEN: usize = 8;

/// The interval at which a session checks that its node is still in the cluster.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// After this long without a leader, the worker is sent to another manager. An election takes about a second.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the `Welcome` message to a new node waits for the node's description to be stored. The wait is
/// also limited to two heartbeat periods, since a node is down after three.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct DispatcherService {
    handle: DriverHandle,
    broker: StreamBroker,
    nodes: NodeRouter,
    caller: CallerNode,
    roster: watch::Receiver<()>,
    openings: OpeningQueue,
    shutdown: CancellationToken,
}

impl DispatcherService {
    pub(crate) fn new(
        handle: DriverHandle,
        broker: StreamBroker,
        nodes: NodeRouter,
        caller: CallerNode,
        roster: watch::Receiver<()>,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            handle,
            broker,
            nodes,
            caller,
            roster,
            openings: OpeningQueue::default(),
            shutdown,
        }
    }
}

#[tonic::async_trait]
impl Dispatcher for DispatcherService {
    type SessionStream = ReceiverStream<Result<SessionDown, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<SessionUp>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let node = (self.caller)(request.extensions())
            .ok_or_else(|| status(Details::new(ErrorCode::Forbidden, "only a node opens a session")))?;
        let mut up = request.into_inner();
        let AdmittedSession {
            description,
            resume_from,
            history_changed,
        } = admit(&self.handle, &self.nodes, &node, &mut up).await?;
        let hostname = description.hostname.clone();
        let address = description.address.clone();
        let feed = self
            .handle
            .open_session(node.clone(), description)
            .await
            .map_err(unavailable)?;
        let (down, received) = mpsc::channel(QUEUE_LEN);
        let period = heartbeat_period(&self.handle.view());
        let session = Session {
            requests: self.broker.requests_for(&node),
            handle: self.handle.clone(),
            node,
            period,
            feed,
            outgoing: VecDeque::new(),
            roster: self.roster.clone(),
            last_membership: None,
            openings: self.openings.clone(),
            resume_from,
            history_changed,
            hostname,
            address,
            opening: None,
            delivery: Delivery::Active,
        };
        tokio::spawn(session.run(up, down, self.shutdown.clone()));
        Ok(Response::new(ReceiverStream::new(received)))
    }
}

fn unavailable(error: WriteError) -> Status {
    status(Details::new(ErrorCode::Unavailable, error.to_string()))
}

/// Resolves once there has been no leader for `LEADERLESS_TIMEOUT`.
pub(crate) async fn wait_until_leaderless(mut leader: watch::Receiver<LeaderState>) {
    let has_leader = |leader: &LeaderState| leader.leader.is_some();
    loop {
        // An error means that the driver has exited, which ends the session by other means.
        if leader.wait_for(|leader| !has_leader(leader)).await.is_err() {
            return std::future::pending().await;
        }
        if timeout(LEADERLESS_TIMEOUT, leader.wait_for(has_leader))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Resolves once the cluster is not on hold, or the driver has exited.
async fn wait_until_resumed(handle: DriverHandle) {
    let mut applied = handle.applied();
    while handle.view().is_on_hold() && applied.changed().await.is_ok() {}
}

fn heartbeat_period(view: &StoreView) -> Duration {
    let configured = view
        .cluster()
        .map_or(Duration::from_secs(1), |cluster| cluster.spec.heartbeat_period);
    liveness::period(configured, view.node_count())
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

type DownSender = mpsc::Sender<Result<SessionDown, Status>>;

struct Session {
    handle: DriverHandle,
    node: NodeId,
    period: Duration,
    feed: SessionFeed,
    requests: mpsc::Receiver<StreamRequest>,
    /// Messages that wait for the worker to read. Meanwhile the session takes on no assignments or stream requests,
    /// but still receives heartbeats.
    outgoing: VecDeque<Down>,
    roster: watch::Receiver<()>,
    /// The last role and manager list sent to the node.
    last_membership: Option<Membership>,
    openings: OpeningQueue,
    /// The log position of the assignments that the worker already has. Only the session's first assignments
    /// may be a diff from it; after a resync request or a snapshot they are sent in full.
    resume_from: Option<Position>,
    history_changed: bool,
    /// The host name and address that the node last claimed.
    hostname: String,
    address: String,
    /// The initial assignments, while they are being computed. Later assignment changes wait for them; the
    /// worker's heartbeats and reports do not.
    opening: Option<PendingOpening>,
    delivery: Delivery,
}

/// Whether a session sends assignments. While the cluster is on hold it sends none, so that the worker keeps the tasks
/// and network tables that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    Active,
    OnHold,
    /// The hold has ended, and the session waits for the full assignments.
    Resuming,
}

/// The reason why a session ends.
enum SessionExit {
    /// The connection is closed, or the worker is not reading.
    Lost,
    Goodbye,
    /// The manager ends the session and sends the reason to the worker first.
    Closed {
        reason: String,
        reconnect: bool,
    },
}

impl Session {
    async fn run(mut self, mut up: Streaming<SessionUp>, down: DownSender, shutdown: CancellationToken) {
        let end = match self.serve(&mut up, &down, &shutdown).await {
            Ok(()) => SessionExit::Lost,
            Err(end) => end,
        };
        let goodbye = matches!(end, SessionExit::Goodbye);
        if let SessionExit::Closed { reason, reconnect } = end {
            self.outgoing
                .push_back(Down::End(SessionEnd { reason, reconnect }));
            for message in self.outgoing {
                drop(down.send(Ok(SessionDown { down: Some(message) })).await);
            }
        }
        self.feed.close(goodbye).await;
    }

    async fn serve(
        &mut self,
        up: &mut Streaming<SessionUp>,
        down: &DownSender,
        shutdown: &CancellationToken,
    ) -> Result<(), SessionExit> {
        self.wait_for_description().await;
        let view = self.handle.view();
        self.outgoing.push_back(Down::Welcome(Welcome {
            session: self.node.to_string(),
            heartbeat_period_ns: nanos(self.period),
            cluster_id: view
                .cluster()
                .map(|cluster| cluster.id.to_string())
                .unwrap_or_default(),
            api_version: API_VERSION,
            now: view.now().0,
            model_version: TABLES_VERSION,
            history_changed: self.history_changed,
        }));
        if view.is_on_hold() {
            self.delivery = Delivery::OnHold;
        }
        // The view would otherwise keep an old state in memory for as long as the session lasts.
        drop(view);
        self.send_membership();
        let leaderless = wait_until_leaderless(self.handle.leader());
        tokio::pin!(leaderless);
        let resumed = wait_until_resumed(self.handle.clone());
        tokio::pin!(resumed);
        let mut membership_checks = interval(MEMBERSHIP_CHECK_INTERVAL);
        membership_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => {
                    return Err(SessionExit::Closed { reason: "the manager stops".to_owned(), reconnect: true });
                }
                () = &mut leaderless => {
                    return Err(SessionExit::Closed { reason: "this manager has no leader".to_owned(), reconnect: true });
                }
                permit = down.reserve(), if !self.outgoing.is_empty() => {
                    permit.or(Err(SessionExit::Lost))?.send(Ok(SessionDown { down: self.outgoing.pop_front() }));
                }
                () = &mut resumed, if self.delivery == Delivery::OnHold => {
                    self.delivery = Delivery::Resuming;
                    self.feed.resync().await.or(Err(SessionExit::Lost))?;
                }
                Ok(()) = self.roster.changed(), if self.outgoing.is_empty() => self.send_membership(),
                parts = next_opening(&mut self.opening) => self.send_assignments(parts.or(Err(SessionExit::Lost))?)?,
                message = self.feed.next(), if self.opening.is_none() && self.outgoing.is_empty() => match message {
                    Some(message) => self.handle_manager_message(message)?,
                    None => return Err(SessionExit::Closed { reason: "another session took its place".to_owned(), reconnect: true }),
                },
                Some(request) = self.requests.recv(), if self.outgoing.is_empty() => {
                    self.check_membership()?;
                    self.outgoing.push_back(Down::Stream(request));
                }
                // Check periodically, so that the session of a removed node ends even if it is idle.
                _ = membership_checks.tick() => self.check_membership()?,
                message = up.message() => match message {
                    Ok(Some(SessionUp { up: Some(message) })) => self.handle_worker_message(message).await?,
                    Ok(Some(SessionUp { up: None })) => {}
                    Ok(None) | Err(_) => return Ok(()),
                },
            }
        }
    }

    /// Waits until the store has the node's description, which includes its host name. `cluster join` returns
    /// when the node gets `Welcome`, and the user's next command may refer to the node by that name.
    async fn wait_for_description(&mut self) {
        let mut applied = self.handle.applied();
        let is_new = || {
            let view = self.handle.view();
            view.node(&self.node)
                .is_some_and(|node| node.description.is_none())
        };
        if !is_new() {
            return;
        }
        let stored = async { while is_new() && applied.changed().await.is_ok() {} };
        let _late = timeout(DESCRIPTION_TIMEOUT.min(self.period * 2), stored).await;
        // The node sends no heartbeats before `Welcome`, so the wait must not count against it. If the manager has
        // stopped, the session ends by other means.
        let _stopped = self.feed.heartbeat(Some(Position::default())).await;
    }

    /// Sends the node's membership if more than its position has changed.
    fn send_membership(&mut self) {
        self.roster.mark_unchanged();
        let Some(now) = roster::membership(&self.handle.view(), &self.node) else {
            return;
        };
        let same = |last: &Membership| {
            now == Membership {
                position: now.position,
                ..last.clone()
            }
        };
        if !self.last_membership.as_ref().is_some_and(same) {
            self.last_membership = Some(now.clone());
            self.outgoing.push_back(Down::Membership(now));
        }
    }

    fn handle_manager_message(&mut self, message: SessionMessage) -> Result<(), SessionExit> {
        match message {
            SessionMessage::Opening(_) if self.delivery == Delivery::OnHold => {}
            SessionMessage::Assignments(_) if self.delivery != Delivery::Active => {}
            SessionMessage::Opening(opening) => {
                self.delivery = Delivery::Active;
                let held = self.resume_from.take();
                self.opening = Some(self.openings.compute(&self.handle, opening, held));
            }
            SessionMessage::Assignments(assignments) => {
                self.send_assignments(split_assignments(*assignments))?;
            }
            SessionMessage::ReportsTaken { sequence } => {
                self.outgoing
                    .push_back(Down::ReportsTaken(ReportsTaken { sequence }));
            }
        }
        Ok(())
    }

    fn send_assignments(&mut self, parts: Vec<v1::Assignments>) -> Result<(), SessionExit> {
        self.check_membership()?;
        for mut part in parts {
            let history = part.position.and_then(|at| self.handle.history_at(at.index));
            part.history = history.unwrap_or_default();
            self.outgoing.push_back(Down::Assignments(part));
        }
        Ok(())
    }

    async fn handle_worker_message(&mut self, message: Up) -> Result<(), SessionExit> {
        self.check_membership()?;
        let submitted = match message {
            Up::Heartbeat(heartbeat) => {
                let identity = check_identity(&self.handle.view(), &self.node, &self.hostname, &self.address);
                identity.map_err(|reason| SessionExit::Closed {
                    reason,
                    reconnect: true,
                })?;
                self.update_period();
                self.feed.heartbeat(heartbeat.in_force.map(Into::into)).await
            }
            Up::Reports(reports) => {
                let parsed =
                    reports_from_wire(reports.reports).map_err(|error| protocol_error(&error.to_string()))?;
                let bounded = parsed.into_iter().map(TaskReport::truncated).collect();
                self.feed.reports(reports.sequence, bounded).await
            }
            Up::Goodbye(_) => return Err(SessionExit::Goodbye),
            Up::Resync(_) => self.feed.resync().await,
            Up::Description(description) => {
                let description = parse_description(description).map_err(|reason| protocol_error(&reason))?;
                self.hostname.clone_from(&description.hostname);
                self.address.clone_from(&description.address);
                self.feed.update_description(description).await
            }
            Up::Hello(_) => return Err(protocol_error("unexpected second hello")),
        };
        submitted.or(Err(SessionExit::Closed {
            reason: "the manager stops".to_owned(),
            reconnect: true,
        }))
    }

    /// Notifies the worker if the heartbeat period has changed. Called on each heartbeat.
    fn update_period(&mut self) {
        let now = heartbeat_period(&self.handle.view());
        if now != self.period {
            self.period = now;
            self.outgoing.push_back(Down::HeartbeatPeriod(HeartbeatPeriod {
                period_ns: nanos(now),
            }));
        }
    }

    /// Ends the session if the node was removed.
    fn check_membership(&self) -> Result<(), SessionExit> {
        if self.handle.view().node(&self.node).is_some() {
            return Ok(());
        }
        Err(SessionExit::Closed {
            reason: "the node was removed from the cluster".to_owned(),
            reconnect: false,
        })
    }
}

/// Ends the session for a protocol violation and logs the reason. The worker reconnects.
fn protocol_error(reason: &str) -> SessionExit {
    tracing::warn!(reason, "invalid message from worker");
    SessionExit::Closed {
        reason: reason.to_owned(),
        reconnect: true,
    }
}
