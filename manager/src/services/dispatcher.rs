//! `Dispatcher.Session`: a worker's one connection to the control plane.
//!
//! The worker speaks first; from then on each side says what it has. The machine decides what the node
//! is assigned and what its reports change; this file passes both on and adds the streams that the
//! broker wants dialled back.

mod admission;
mod openings;
mod roster;

pub(crate) use roster::{Roster, keep_roster};

use crate::{
    driver::{Handle, LeaderState, SessionFeed, SessionMessage, WriteError},
    streams::{Broker, CallerNode},
};
use admission::{Admitted, admit, check_identity, checked};
use openings::{Openings, PendingOpening, computed};
use shoal_api::{
    convert::{Details, assignments_parts, reports_from_wire, status},
    limits::API_VERSION,
    v1::{
        self, ErrorCode, HeartbeatPeriod, Membership, ReportsTaken, SessionDown, SessionEnd, SessionUp,
        StreamRequest, Welcome, dispatcher_server::Dispatcher, session_down::Down, session_up::Up,
    },
};
use shoal_core::{
    dispatcher::{Position, TaskReport},
    liveness,
    model::NodeId,
    store::{ENTRY_VERSION, StoreView},
};
use std::time::Duration;
use tokio::{
    sync::{mpsc, watch},
    time::{MissedTickBehavior, interval, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Messages on their way to a worker: its own reading is the bound, this only evens it out.
const MESSAGES: usize = 64;

/// How often a silent session's node is looked up.
const LOOK: Duration = Duration::from_secs(5);

/// Without a leader for so long, another manager may be better off: an election takes a second.
const LEADERLESS: Duration = Duration::from_secs(3);

/// How long a new node's welcome waits for its description to be stored, or for two of the three heartbeats that it may miss.
const FIRST_DESCRIPTION: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct DispatcherService {
    handle: Handle,
    broker: Broker,
    caller: CallerNode,
    roster: watch::Receiver<Roster>,
    openings: Openings,
    shutdown: CancellationToken,
}

impl DispatcherService {
    pub(crate) fn new(
        handle: Handle,
        broker: Broker,
        caller: CallerNode,
        roster: watch::Receiver<Roster>,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            handle,
            broker,
            caller,
            roster,
            openings: Openings::default(),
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
            .ok_or_else(|| status(Details::of(ErrorCode::Forbidden, "only a node opens a session")))?;
        let mut up = request.into_inner();
        let Admitted {
            description,
            resume_from,
            history_changed,
        } = admit(&self.handle, &node, &mut up).await?;
        let (hostname, address) = (description.hostname.clone(), description.address.clone());
        let feed = self
            .handle
            .open_session(node.clone(), description)
            .await
            .map_err(unavailable)?;
        let (down, received) = mpsc::channel(MESSAGES);
        let period = period(&self.handle.view());
        let session = Session {
            requests: self.broker.requests_for(&node),
            handle: self.handle.clone(),
            node,
            period,
            feed,
            down,
            roster: self.roster.clone(),
            said: None,
            openings: self.openings.clone(),
            resume_from,
            history_changed,
            hostname,
            address,
            opening: None,
        };
        tokio::spawn(session.run(up, self.shutdown.clone()));
        Ok(Response::new(ReceiverStream::new(received)))
    }
}

fn unavailable(error: WriteError) -> Status {
    status(Details::of(ErrorCode::Unavailable, error.to_string()))
}

/// Returns once the store has the node's host name. `cluster join` ends with the welcome, and the next command may name the node.
async fn described(handle: &Handle, node: &NodeId) {
    let mut applied = handle.applied();
    let is_new = || {
        handle
            .view()
            .node(node)
            .is_some_and(|node| node.description.is_none())
    };
    while is_new() && applied.changed().await.is_ok() {}
}

/// Returns once there has been no leader for too long.
async fn leaderless(mut leader: watch::Receiver<LeaderState>) {
    let known = |leader: &LeaderState| leader.leader.is_some();
    loop {
        // It fails when the driver has ended, which ends the session otherwise.
        if leader.wait_for(|leader| !known(leader)).await.is_err() {
            return std::future::pending().await;
        }
        if timeout(LEADERLESS, leader.wait_for(known)).await.is_err() {
            return;
        }
    }
}

fn period(view: &StoreView) -> Duration {
    let configured = view
        .cluster()
        .map_or(Duration::from_secs(1), |cluster| cluster.spec.heartbeat_period);
    liveness::period(configured, view.node_count())
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

struct Session {
    handle: Handle,
    node: NodeId,
    period: Duration,
    feed: SessionFeed,
    requests: mpsc::Receiver<StreamRequest>,
    down: mpsc::Sender<Result<SessionDown, Status>>,
    roster: watch::Receiver<Roster>,
    /// The node's role and the managers, as it was told last.
    said: Option<Membership>,
    openings: Openings,
    /// Used once: a later opening answers a worker that asked for everything, or follows a snapshot.
    resume_from: Option<Position>,
    history_changed: bool,
    /// The host name and address that the node last claimed.
    hostname: String,
    address: String,
    /// Diffs wait for it; heartbeats and reports do not.
    opening: Option<PendingOpening>,
}

/// What ends a session.
enum End {
    /// The connection is gone, or the worker does not read.
    Lost,
    Goodbye,
    /// Told to the worker first.
    Said {
        reason: String,
        reconnect: bool,
    },
}

impl Session {
    async fn run(mut self, mut up: Streaming<SessionUp>, shutdown: CancellationToken) {
        let end = match self.serve(&mut up, &shutdown).await {
            Ok(()) => End::Lost,
            Err(end) => end,
        };
        let goodbye = matches!(end, End::Goodbye);
        if let End::Said { reason, reconnect } = end {
            drop(self.say(Down::End(SessionEnd { reason, reconnect })).await);
        }
        self.feed.close(goodbye).await;
    }

    async fn serve(
        &mut self,
        up: &mut Streaming<SessionUp>,
        shutdown: &CancellationToken,
    ) -> Result<(), End> {
        let patience = FIRST_DESCRIPTION.min(self.period * 2);
        let _late = timeout(patience, described(&self.handle, &self.node)).await;
        let view = self.handle.view();
        self.say(Down::Welcome(Welcome {
            session: self.node.to_string(),
            heartbeat_period_ns: nanos(self.period),
            cluster_id: view
                .cluster()
                .map(|cluster| cluster.id.to_string())
                .unwrap_or_default(),
            api_version: API_VERSION,
            now: view.now().0,
            model_version: ENTRY_VERSION,
            history_changed: self.history_changed,
        }))
        .await?;
        self.tell_membership().await?;
        let leaderless = leaderless(self.handle.leader());
        tokio::pin!(leaderless);
        let mut looks = interval(LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => {
                    return Err(End::Said { reason: "the manager stops".to_owned(), reconnect: true });
                }
                () = &mut leaderless => {
                    return Err(End::Said { reason: "this manager has no leader".to_owned(), reconnect: true });
                }
                Ok(()) = self.roster.changed() => self.tell_membership().await?,
                parts = computed(&mut self.opening) => self.assign(parts.or(Err(End::Lost))?).await?,
                message = self.feed.next(), if self.opening.is_none() => match message {
                    Some(message) => self.pass_down(message).await?,
                    None => return Err(End::Said { reason: "another session took its place".to_owned(), reconnect: true }),
                },
                Some(request) = self.requests.recv() => {
                    self.still_a_member()?;
                    self.say(Down::Stream(request)).await?;
                }
                // A node that was removed may have been told by nobody, and say nothing itself.
                _ = looks.tick() => self.still_a_member()?,
                message = up.message() => match message {
                    Ok(Some(SessionUp { up: Some(message) })) => self.pass_up(message).await?,
                    Ok(Some(SessionUp { up: None })) => {}
                    Ok(None) | Err(_) => return Ok(()),
                },
            }
        }
    }

    /// If it is news.
    async fn tell_membership(&mut self) -> Result<(), End> {
        let Some(now) = self.roster.borrow_and_update().membership(&self.node) else {
            return Ok(());
        };
        let same = |said: &Membership| (said.role, &said.managers) == (now.role, &now.managers);
        if self.said.as_ref().is_some_and(same) {
            return Ok(());
        }
        self.said = Some(now.clone());
        self.say(Down::Membership(now)).await
    }

    async fn pass_down(&mut self, message: SessionMessage) -> Result<(), End> {
        match message {
            SessionMessage::Opening(opening) => {
                let held = self.resume_from.take();
                self.opening = Some(self.openings.compute(&self.handle, opening, held));
                Ok(())
            }
            SessionMessage::Assignments(assignments) => self.assign(assignments_parts(*assignments)).await,
            SessionMessage::ReportsTaken { sequence } => {
                self.say(Down::ReportsTaken(ReportsTaken { sequence })).await
            }
        }
    }

    async fn assign(&self, parts: Vec<v1::Assignments>) -> Result<(), End> {
        self.still_a_member()?;
        for mut part in parts {
            let history = part.position.and_then(|at| self.handle.history_at(at.index));
            part.history = history.unwrap_or_default();
            self.say(Down::Assignments(part)).await?;
        }
        Ok(())
    }

    async fn pass_up(&mut self, message: Up) -> Result<(), End> {
        self.still_a_member()?;
        let passed = match message {
            Up::Heartbeat(heartbeat) => {
                let identity = check_identity(&self.handle.view(), &self.node, &self.hostname, &self.address);
                identity.map_err(|reason| End::Said {
                    reason,
                    reconnect: true,
                })?;
                self.look_around().await?;
                self.feed.heartbeat(heartbeat.in_force.map(Into::into)).await
            }
            Up::Reports(reports) => {
                let parsed =
                    reports_from_wire(reports.reports).map_err(|error| refuse(&error.to_string()))?;
                let bounded = parsed.into_iter().map(TaskReport::bounded).collect();
                self.feed.reports(reports.sequence, bounded).await
            }
            Up::Goodbye(_) => return Err(End::Goodbye),
            Up::Resync(_) => self.feed.resync().await,
            Up::Description(description) => {
                let description = checked(description).map_err(|reason| refuse(&reason))?;
                self.hostname.clone_from(&description.hostname);
                self.address.clone_from(&description.address);
                self.feed.described(description).await
            }
            Up::Hello(_) => return Err(refuse("hello was said already")),
        };
        passed.or(Err(End::Said {
            reason: "the manager stops".to_owned(),
            reconnect: true,
        }))
    }

    /// With each heartbeat: is the period still the same?
    async fn look_around(&mut self) -> Result<(), End> {
        let now = period(&self.handle.view());
        if now != self.period {
            self.period = now;
            self.say(Down::HeartbeatPeriod(HeartbeatPeriod {
                period_ns: nanos(now),
            }))
            .await?;
        }
        Ok(())
    }

    /// A node that was removed is told nothing more.
    fn still_a_member(&self) -> Result<(), End> {
        if self.handle.view().node(&self.node).is_some() {
            return Ok(());
        }
        Err(End::Said {
            reason: "the node was removed from the cluster".to_owned(),
            reconnect: false,
        })
    }

    async fn say(&self, down: Down) -> Result<(), End> {
        self.down
            .send(Ok(SessionDown { down: Some(down) }))
            .await
            .or(Err(End::Lost))
    }
}

/// The worker broke the protocol: it comes back, and the log says why.
fn refuse(reason: &str) -> End {
    tracing::warn!(reason, "a worker's message does not parse");
    End::Said {
        reason: reason.to_owned(),
        reconnect: true,
    }
}
