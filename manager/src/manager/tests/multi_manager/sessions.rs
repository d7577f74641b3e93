//! Tests of worker sessions with several managers: membership updates, and streams requested by another
//! manager.

use super::*;
use shoal_api::v1::{
    dispatcher_client::DispatcherClient, logs_client::LogsClient, session_down::Down, session_up::Up,
    streams_client::StreamsClient,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// A minimal fake worker.
struct Worker {
    up: mpsc::Sender<v1::SessionUp>,
    down: tonic::Streaming<v1::SessionDown>,
}

impl Worker {
    /// Opens a session with manager `manager`, using the identity of the node of manager `node`.
    async fn connect(cluster: &TestCluster, node: usize, manager: usize) -> Self {
        Self::try_connect(cluster, node, manager, 0).await.unwrap()
    }

    /// `resume_version` is 0 for a daemon that has just started.
    async fn try_connect(
        cluster: &TestCluster,
        node: usize,
        manager: usize,
        resume_version: u32,
    ) -> Result<Self, tonic::Status> {
        let credentials = &cluster.managers[node].credentials;
        let channel = cluster.managers[manager].client(credentials).await.unwrap();
        let (up, sent) = mpsc::channel(16);
        let hello = v1::Hello {
            api_version: 1,
            description: Some(v1::NodeDescription {
                hostname: format!("host-{node}"),
                model_version: shoal_core::store::ENTRY_VERSION,
                os: "linux".to_owned(),
                arch: "amd64".to_owned(),
                encryption: Some(v1::NodeEncryption {
                    key: vec![7; 32],
                    ..v1::NodeEncryption::default()
                }),
                ..v1::NodeDescription::default()
            }),
            resume_version,
            ..v1::Hello::default()
        };
        let wrap = |up| v1::SessionUp { up: Some(up) };
        up.send(wrap(Up::Hello(hello))).await.unwrap();
        let mut client = DispatcherClient::new(channel);
        let down = client.session(ReceiverStream::new(sent)).await?.into_inner();
        tokio::spawn(send_heartbeats(up.clone()));
        Ok(Self { up, down })
    }

    async fn next<T>(&mut self, select: impl Fn(Down) -> Option<T>) -> T {
        let waiting = async {
            loop {
                let message = self.down.message().await.unwrap().unwrap();
                if let Some(found) = message.down.and_then(&select) {
                    return found;
                }
            }
        };
        timeout(TEST_TIMEOUT, waiting).await.unwrap()
    }

    async fn membership(&mut self) -> v1::Membership {
        self.next(|down| match down {
            Down::Membership(membership) => Some(membership),
            _ => None,
        })
        .await
    }
}

/// Sends heartbeats until the session ends.
async fn send_heartbeats(up: mpsc::Sender<v1::SessionUp>) {
    let mut period = tokio::time::interval(Duration::from_millis(500));
    let heartbeat = v1::SessionUp {
        up: Some(Up::Heartbeat(v1::Heartbeat::default())),
    };
    while up.send(heartbeat.clone()).await.is_ok() {
        period.tick().await;
    }
}

#[tokio::test]
async fn node_receives_its_role_and_manager_addresses() {
    let cluster = TestCluster::start(2).await;
    let mut worker = Worker::connect(&cluster, 1, 0).await;
    let membership = worker.membership().await;
    assert_eq!(membership.role(), v1::Role::Manager);
    let mut addresses: Vec<String> = membership.managers.into_iter().map(|it| it.address).collect();
    let mut expect: Vec<String> = cluster.managers.iter().map(|it| it.address.to_string()).collect();
    addresses.sort();
    expect.sort();
    assert_eq!(addresses, expect);

    let mut control = cluster.control(0).await;
    let reference = cluster.managers[1].node.to_string();
    // Wait until the node is ready before reading its version. Opening the session updates the node, which
    // would make the demotion fail with a conflict.
    let node = wait_for("the node is ready", async || {
        let reference = reference.clone();
        let response = control.get_node(v1::GetNodeRequest { reference }).await;
        let node = response.unwrap().into_inner().node.unwrap().node.unwrap();
        let state = node.status.as_ref().unwrap().state();
        (state == v1::NodeState::Ready).then_some(node)
    })
    .await;
    let demotion = v1::UpdateNodeRequest {
        reference,
        version: node.meta.unwrap().version,
        spec: Some(v1::NodeSpec {
            role: v1::Role::Worker.into(),
            ..node.spec.unwrap()
        }),
        ..v1::UpdateNodeRequest::default()
    };
    control.update_node(demotion).await.unwrap();
    assert_eq!(worker.membership().await.role(), v1::Role::Worker);
    cluster.stop().await;
}

#[tokio::test]
async fn session_ends_when_manager_has_no_leader() {
    let mut cluster = TestCluster::start(2).await;
    let follower = cluster.follower().await;
    let mut worker = Worker::connect(&cluster, follower, follower).await;
    cluster.kill(1 - follower);
    let end = worker.next(|down| match down {
        Down::End(end) => Some(end),
        _ => None,
    });
    let end = end.await;
    assert!(end.reconnect && end.reason.contains("no leader"), "{end:?}");
    let mut control = cluster.control(0).await;
    let error = control
        .get_cluster(v1::GetClusterRequest { omit_tokens: false })
        .await
        .unwrap_err();
    let details = error_details(&error);
    assert!(
        details.code() == ErrorCode::Unavailable && details.message.contains("majority"),
        "{details:?}"
    );
    let (restarted, resumed) = tokio::join!(
        Worker::try_connect(&cluster, 0, 0, 0),
        Worker::try_connect(&cluster, 0, 0, shoal_core::plan::dispatcher::TABLES_VERSION),
    );
    for session in [restarted, resumed] {
        let refusal = session.err().map(|error| error_details(&error).code());
        assert_eq!(refusal, Some(ErrorCode::Unavailable));
    }
}

fn running(task: &v1::Task) -> v1::TaskReport {
    let status = task.status.clone().unwrap();
    v1::TaskReport {
        task: task.id.clone(),
        status: Some(v1::TaskStatus {
            state: v1::TaskState::Running.into(),
            ..status
        }),
        wait: None,
    }
}

#[tokio::test]
async fn stream_reaches_node_connected_to_another_manager() {
    let cluster = TestCluster::start(2).await;
    let mut worker = Worker::connect(&cluster, 0, 0).await;
    let mut control = cluster.control(1).await;
    let mut request = create("web", 10);
    let one = v1::service_spec::Mode::Replicated(v1::ReplicatedMode { replicas: 1 });
    request.spec.as_mut().unwrap().mode = Some(one);
    control.create_service(request).await.unwrap();
    let assigned = worker
        .next(|down| match down {
            Down::Assignments(mut assignments) => assignments.tasks.pop(),
            _ => None,
        })
        .await;
    let task = assigned.task.unwrap();
    let reports = v1::Reports {
        sequence: 1,
        reports: vec![running(&task)],
    };
    let up = v1::SessionUp {
        up: Some(Up::Reports(reports)),
    };
    worker.up.send(up).await.unwrap();
    worker
        .next(|down| matches!(down, Down::ReportsTaken(_)).then_some(()))
        .await;

    let logs = v1::LogsRequest {
        of: Some(v1::logs_request::Of::Task(task.id)),
        ..v1::LogsRequest::default()
    };
    let mut lines = LogsClient::new(cluster.channel(1).await)
        .stream(logs)
        .await
        .unwrap()
        .into_inner();
    let stream_request = worker
        .next(|down| match down {
            Down::Stream(request) => Some(request),
            _ => None,
        })
        .await;
    assert_eq!(stream_request.manager, cluster.managers[1].address.to_string());
    let back = cluster.managers[1]
        .client(&cluster.managers[0].credentials)
        .await
        .unwrap();
    let wrap = |up| v1::StreamUp { up: Some(up) };
    let line = v1::LogLine {
        data: b"hello\n".to_vec(),
        ..v1::LogLine::default()
    };
    let messages = [
        wrap(v1::stream_up::Up::Attached(v1::Attached {
            stream: stream_request.stream,
        })),
        wrap(v1::stream_up::Up::LogLines(v1::LogLines { lines: vec![line] })),
    ];
    let attached = StreamsClient::new(back)
        .attach(tokio_stream::iter(messages))
        .await
        .unwrap();
    let Some(v1::logs_response::Response::Lines(batch)) = lines.message().await.unwrap().unwrap().response
    else {
        panic!("no lines");
    };
    assert_eq!(batch.lines[0].data, b"hello\n");
    drop((attached, worker));
    cluster.stop().await;
}
