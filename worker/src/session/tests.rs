//! Tests of the session against a minimal fake manager, without TLS.

use super::*;
use crate::session::board::PostedReport;
use crate::tasks::assignment::{AssignmentSet, AssignmentUpdate, Position, UpdateError};
use crate::tasks::name::container_of;
use crate::tasks::supervisor::ApplyUpdateError;
use crate::tasks::task::{Origin, Report};
use crate::testing::assigned;
use futures::future::BoxFuture;
use shoal_api::call::{CallError, Connection};
use shoal_api::v1::{self, session_down::Down, session_up::Up};
use shoal_core::model::{TaskState, WallTime};
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

/// The manager's side of an accepted session.
struct ManagerSide {
    up: Streaming<v1::SessionUp>,
    down: mpsc::Sender<Result<v1::SessionDown, Status>>,
}

struct FakeManager {
    sessions: mpsc::Sender<ManagerSide>,
}

#[tonic::async_trait]
impl v1::dispatcher_server::Dispatcher for FakeManager {
    type SessionStream = ReceiverStream<Result<v1::SessionDown, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionUp>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (down, stream) = mpsc::channel(16);
        let up = request.into_inner();
        self.sessions.send(ManagerSide { up, down }).await.unwrap();
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

struct PlainDial(SocketAddr);

impl Dial for PlainDial {
    fn dial(&self) -> BoxFuture<'_, Result<Connection, CallError>> {
        self.dial_back(self.0.to_string())
    }

    fn dial_back(&self, address: String) -> BoxFuture<'_, Result<Connection, CallError>> {
        Box::pin(async move {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
            match endpoint.connect().await {
                Ok(channel) => Ok(Connection { channel, address }),
                Err(source) => Err(CallError::Connect { address, source }),
            }
        })
    }

    fn avoid(&self, _: &str) {}
}

struct NoStreams;

impl ServeStreams for NoStreams {
    fn serve(&self, _: v1::StreamRequest, _: &str) {}
}

struct Rig {
    sessions: mpsc::Receiver<ManagerSide>,
    board: Arc<Board>,
    link: watch::Receiver<Connectivity>,
    updates: mpsc::Receiver<AssignmentUpdate>,
}

/// Starts a session against the fake manager, with a supervisor that keeps the assignment set and forwards
/// each update to the test.
async fn rig() -> Rig {
    rig_with(tokio::spawn, Arc::new(Position::default)).await
}

async fn rig_with(
    spawn: fn(BoxFuture<'static, ()>) -> tokio::task::JoinHandle<()>,
    applied_position: Arc<dyn Fn() -> Position + Send + Sync>,
) -> Rig {
    let (sessions, accepted) = mpsc::channel(4);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = v1::dispatcher_server::DispatcherServer::new(FakeManager { sessions });
    let serving = Server::builder()
        .add_service(service)
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(serving);
    let (supervisor, mut messages) = mpsc::channel(4);
    // The supervisor blocks while the test has left this many updates unread.
    let (seen, updates) = mpsc::channel(2);
    tokio::spawn(async move {
        let mut set = AssignmentSet::default();
        while let Some(message) = messages.recv().await {
            match message {
                SupervisorMessage::Position(reply) => drop(reply.send(set.at)),
                SupervisorMessage::NodeRemoved => {}
                SupervisorMessage::ForgetPosition => set.at = Position::default(),
                SupervisorMessage::Update(update, reply) => {
                    let taken = set
                        .apply((*update).clone())
                        .map(drop)
                        .map_err(ApplyUpdateError::Order);
                    seen.send(*update).await.unwrap();
                    drop(reply.send(taken));
                }
            }
        }
    });
    let board = Arc::new(Board::default());
    let (link, linked) = watch::channel(Connectivity::Lost);
    let (_, description) = watch::channel(NodeDescription::default());
    let parts = SessionContext {
        dial: Arc::new(PlainDial(address)),
        board: Arc::clone(&board),
        supervisor,
        streams: Arc::new(NoStreams),
        description,
        applied_position,
        previews: mpsc::channel(1).0,
        contact: watch::Sender::new(Contact::Lost(String::new())),
        membership: watch::Sender::default(),
        leaving: watch::Sender::default().subscribe(),
        start_reported: Arc::default(),
        resume: watch::Sender::default(),
    };
    spawn(Box::pin(async { drop(keep_open(parts, link).await) }));
    Rig {
        sessions: accepted,
        board,
        link: linked,
        updates,
    }
}

impl Rig {
    async fn accept(&mut self) -> (ManagerSide, v1::Hello) {
        self.welcome(false).await
    }

    async fn welcome(&mut self, history_changed: bool) -> (ManagerSide, v1::Hello) {
        let mut manager = within(self.sessions.recv()).await.unwrap();
        let Up::Hello(hello) = manager.next().await else {
            panic!("a session begins with its hello");
        };
        manager
            .send(Down::Welcome(v1::Welcome {
                heartbeat_period_ns: 100_000_000,
                model_version: 77,
                history_changed,
                ..v1::Welcome::default()
            }))
            .await;
        (manager, hello)
    }
}

impl ManagerSide {
    async fn send(&self, down: Down) {
        self.down
            .send(Ok(v1::SessionDown { down: Some(down) }))
            .await
            .unwrap();
    }

    async fn next(&mut self) -> Up {
        within(self.up.message()).await.unwrap().unwrap().up.unwrap()
    }

    /// Returns the next message that is not a heartbeat.
    async fn next_non_heartbeat(&mut self) -> Up {
        loop {
            match self.next().await {
                Up::Heartbeat(_) => {}
                other => return other,
            }
        }
    }

    async fn reports(&mut self) -> v1::Reports {
        match self.next_non_heartbeat().await {
            Up::Reports(reports) => reports,
            other => panic!("expected reports, found {other:?}"),
        }
    }
}

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(20), work)
        .await
        .expect("in time")
}

fn part(prev: Option<u64>, index: u64, removed: &[&str], last: bool) -> Down {
    let position = |index| v1::Position { epoch: 1, index };
    Down::Assignments(v1::Assignments {
        full: prev.is_none(),
        prev: prev.map(position),
        position: Some(position(index)),
        tasks: Vec::new(),
        removed_tasks: removed.iter().map(|id| (*id).to_owned()).collect(),
        last,
        tables: None,
        history: 100 + index,
    })
}

fn post(board: &Board, number: u32, state: TaskState) {
    let task = assigned(number);
    board.post(PostedReport {
        container: container_of(&task.id, 0).unwrap(),
        report: Report {
            state,
            ..Report::new(&Origin::Fresh)
        },
        task: Arc::new(task),
        wall: WallTime(0),
        health: None,
        oom_kills: 0,
        listening: Default::default(),
    });
}

#[tokio::test]
async fn joins_parts_and_resyncs_after_gap() {
    let mut rig = rig().await;
    let (mut manager, hello) = rig.accept().await;
    assert_eq!(hello.held, Some(v1::Position { epoch: 0, index: 0 }));
    within(rig.link.wait_for(|link| *link == Connectivity::Session))
        .await
        .unwrap();
    manager.send(part(None, 5, &[], true)).await;
    assert!(matches!(
        within(rig.updates.recv()).await,
        Some(AssignmentUpdate::Full { .. })
    ));
    let one = assigned(1).id;
    let two = assigned(2).id;
    manager.send(part(Some(5), 7, &[one.as_str()], false)).await;
    manager.send(part(Some(5), 7, &[two.as_str()], true)).await;
    let Some(AssignmentUpdate::Diff { at, removed, .. }) = within(rig.updates.recv()).await else {
        panic!("expected a diff");
    };
    assert_eq!((at, removed), (Position { epoch: 1, index: 7 }, vec![one, two]));
    manager.send(part(Some(6), 9, &[], true)).await;
    let gap = UpdateError::Gap {
        held: Position { epoch: 1, index: 7 },
        prev: Position { epoch: 1, index: 6 },
    };
    match manager.next_non_heartbeat().await {
        Up::Resync(resync) => assert_eq!(resync.reason, gap.to_string()),
        other => panic!("expected a resync, found {other:?}"),
    }
    // An update older than the worker's assignments ends the session. The next hello reports the version that
    // the worker still has.
    manager.send(part(None, 3, &[], true)).await;
    let (_held, hello) = rig.accept().await;
    assert_eq!(hello.held, Some(v1::Position { epoch: 1, index: 7 }));
    assert_eq!(hello.resume_version, 0, "a rejected update requires the full set");
}

#[tokio::test]
async fn merges_the_diffs_that_arrive_during_an_update() {
    let mut rig = rig().await;
    let (mut manager, _) = rig.accept().await;
    post(&rig.board, 1, TaskState::Preparing);
    let sequence = manager.reports().await.sequence;
    post(&rig.board, 2, TaskState::Preparing);
    manager.send(part(None, 1, &[], true)).await;
    for index in 1..50 {
        manager.send(part(Some(index), index + 1, &[], true)).await;
    }
    // The next report shows that the worker has read everything before this acknowledgement.
    manager
        .send(Down::ReportsTaken(v1::ReportsTaken { sequence }))
        .await;
    assert_eq!(manager.reports().await.reports.len(), 1);
    let mut set = AssignmentSet::default();
    let mut updates = 0;
    while set.at.index < 50 {
        set.apply(within(rig.updates.recv()).await.unwrap()).unwrap();
        updates += 1;
    }
    assert!(
        updates <= 4,
        "two unread, one being applied and one merged: {updates}"
    );
    drop(manager);
    assert_eq!(rig.accept().await.1.history, 150);
}

#[tokio::test]
async fn only_first_session_requests_full_set() {
    let mut rig = rig().await;
    let (manager, hello) = rig.accept().await;
    assert_eq!(hello.resume_version, 0);
    manager.send(part(None, 5, &[], true)).await;
    let end = v1::SessionEnd {
        reason: "the manager stops".to_owned(),
        reconnect: true,
    };
    manager.send(Down::End(end)).await;
    let (_held, hello) = rig.accept().await;
    assert_eq!((hello.held.unwrap().index, hello.resume_version), (5, 77));
    assert_eq!(hello.history, 105);
}

#[tokio::test]
async fn a_restored_cluster_replaces_newer_assignments() {
    let mut rig = rig().await;
    let (manager, _) = rig.accept().await;
    manager.send(part(None, 9, &[], true)).await;
    drop(manager);
    let (manager, hello) = rig.welcome(true).await;
    assert_eq!(hello.held.unwrap().index, 9);
    manager.send(part(None, 4, &[], true)).await;
    drop(manager);
    let (_held, hello) = rig.accept().await;
    assert_eq!((hello.held.unwrap().index, hello.history), (4, 104));
}

#[tokio::test]
async fn resends_unacknowledged_reports() {
    let mut rig = rig().await;
    let (mut manager, _) = rig.accept().await;
    let began = Instant::now();
    post(&rig.board, 1, TaskState::Preparing);
    let first = manager.reports().await;
    post(&rig.board, 2, TaskState::Preparing);
    let again = manager.reports().await;
    assert!(again.sequence > first.sequence);
    assert_eq!(
        again.reports.len(),
        2,
        "includes the report posted in the meantime"
    );
    // A late acknowledgement of the first message does not cover the second.
    manager
        .send(Down::ReportsTaken(v1::ReportsTaken {
            sequence: first.sequence,
        }))
        .await;
    assert_eq!(manager.reports().await.reports.len(), 2);
    assert!(
        began.elapsed() >= Duration::from_secs(2 + 4),
        "the timeout doubles"
    );
}

#[tokio::test]
async fn merges_reports_and_resends_after_reconnect() {
    let mut rig = rig().await;
    let (mut manager, _) = rig.accept().await;
    post(&rig.board, 1, TaskState::Preparing);
    let first = manager.reports().await;
    assert_eq!(first.reports.len(), 1);
    // While the first message is in flight, only each task's latest report is kept.
    post(&rig.board, 1, TaskState::Starting);
    post(&rig.board, 1, TaskState::Running);
    post(&rig.board, 2, TaskState::Preparing);
    manager
        .send(Down::ReportsTaken(v1::ReportsTaken {
            sequence: first.sequence,
        }))
        .await;
    let second = manager.reports().await;
    let states: Vec<_> = second
        .reports
        .iter()
        .map(|report| report.status.as_ref().unwrap().state())
        .collect();
    assert_eq!(states.len(), 2);
    assert!(states.contains(&v1::TaskState::Running));
    drop(manager);
    let (mut manager, _) = rig.accept().await;
    assert_eq!(
        manager.reports().await.reports.len(),
        2,
        "the reports were never acknowledged"
    );
}

#[tokio::test]
async fn sends_heartbeats_while_the_main_event_loop_is_blocked() {
    let (sent, heartbeats) = std::sync::mpsc::channel();
    let mut rig = rig_with(
        thread::spawn,
        Arc::new(move || {
            // The test may have ended.
            let _ended = sent.send(());
            Position::default()
        }),
    )
    .await;
    let (mut manager, _) = rig.accept().await;
    assert!(matches!(manager.next().await, Up::Heartbeat(_)));
    heartbeats.try_iter().for_each(drop);
    for _ in 0..3 {
        // This blocks the test's only thread.
        heartbeats.recv_timeout(Duration::from_secs(20)).unwrap();
    }
}

#[tokio::test]
async fn node_is_cut_off_after_deadline() {
    let (link, mut linked) = watch::channel(Connectivity::Lost);
    let forever = with_cut_off(&link, Instant::now(), std::future::pending::<()>());
    tokio::select! {
        () = forever => {}
        changed = within(linked.wait_for(|link| *link == Connectivity::CutOff)) => drop(changed.unwrap()),
    }
    link.send_replace(Connectivity::Session);
    let short = with_cut_off(&link, Instant::now(), async { 7 });
    assert_eq!(within(short).await, 7);
    assert_eq!(
        *link.borrow(),
        Connectivity::Session,
        "the deadline does not apply during a session"
    );
}
