//! Tests of the services over mutual TLS, from creating a service to a worker's assignments and reports.
//!
//! Each test starts its own manager on a free port.

mod deploys;
mod events;
mod image_distribution;
mod images;
mod networks;
mod node_scope;
mod payloads;
mod platforms;
mod restore;

use crate::testing::{TEST_TIMEOUT, TestManager, digest_of, issue, now};
use shoal_api::{
    convert::error_details,
    identity::{Identity, JoinToken, NewKey, joining_config},
    v1::{
        self, ErrorCode, ca_client::CaClient, control_client::ControlClient,
        dispatcher_client::DispatcherClient, session_down::Down, session_up::Up, watch_client::WatchClient,
        watch_response::Response as WatchMessage,
    },
};
use shoal_core::{
    model::{ContainerSpec, IdGen, Labels, Mode, RequestId, ServiceSpec, TaskSpec, TaskState},
    store::Object,
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;

fn spec(name: &str, image: &str, replicas: u32) -> v1::ServiceSpec {
    let container = ContainerSpec {
        image: image.to_owned(),
        ..ContainerSpec::default()
    };
    ServiceSpec {
        name: name.to_owned(),
        labels: Labels::new(),
        mode: Mode::Replicated { replicas },
        task: TaskSpec {
            container,
            ..TaskSpec::default()
        },
        ports: Vec::new(),
        ..ServiceSpec::default()
    }
    .into()
}

fn create(name: &str, image: &str) -> v1::CreateServiceRequest {
    v1::CreateServiceRequest {
        spec: Some(spec(name, image, 1)),
        ..v1::CreateServiceRequest::default()
    }
}

async fn admin(manager: &TestManager, state: &std::path::Path) -> Channel {
    let identity = Identity::admin(manager.cluster.clone(), "ann");
    let credentials = issue(&manager.root(state), &identity, now());
    manager.client(&credentials).await.unwrap()
}

struct Session {
    up: mpsc::Sender<v1::SessionUp>,
    down: mpsc::UnboundedReceiver<Down>,
    _reader: AbortOnDropHandle<()>,
}

fn description(hostname: &str) -> v1::NodeDescription {
    v1::NodeDescription {
        hostname: hostname.to_owned(),
        model_version: shoal_core::store::ENTRY_VERSION,
        os: "linux".to_owned(),
        arch: "amd64".to_owned(),
        resources: Some(v1::Resources {
            cpu_nanos: 2_000_000_000,
            memory_bytes: 1 << 30,
        }),
        encryption: Some(v1::NodeEncryption {
            key: vec![7; 32],
            ..v1::NodeEncryption::default()
        }),
        ..v1::NodeDescription::default()
    }
}

impl Session {
    async fn open(channel: Channel) -> Self {
        Self::try_open(channel, description("one")).await.unwrap()
    }

    async fn try_open(channel: Channel, description: v1::NodeDescription) -> Result<Self, tonic::Status> {
        let hello = v1::Hello {
            api_version: 1,
            description: Some(description),
            ..v1::Hello::default()
        };
        Self::open_with_hello(channel, hello).await
    }

    async fn open_with_hello(channel: Channel, hello: v1::Hello) -> Result<Self, tonic::Status> {
        let (up, sent) = mpsc::channel(16);
        up.send(v1::SessionUp {
            up: Some(Up::Hello(hello)),
        })
        .await
        .unwrap();
        let mut client = DispatcherClient::new(channel.clone());
        let mut messages = client.session(ReceiverStream::new(sent)).await?.into_inner();
        let (received, down) = mpsc::unbounded_channel();
        let reader = tokio::spawn(async move {
            while let Ok(Some(message)) = messages.message().await {
                match message.down.unwrap() {
                    Down::Stream(request) => refuse_stream(channel.clone(), request.stream).await,
                    other => drop(received.send(other)),
                }
            }
        });
        Ok(Self {
            up,
            down,
            _reader: AbortOnDropHandle::new(reader),
        })
    }

    async fn send(&self, up: Up) -> bool {
        self.up.send(v1::SessionUp { up: Some(up) }).await.is_ok()
    }

    async fn next(&mut self) -> Down {
        timeout(TEST_TIMEOUT, self.down.recv()).await.unwrap().unwrap()
    }

    /// Waits for the next assigned task.
    async fn task(&mut self) -> v1::TaskAssignment {
        loop {
            if let Down::Assignments(mut assignments) = self.next().await
                && let Some(task) = assignments.tasks.pop()
            {
                return task;
            }
        }
    }
}

/// Accepts a stream and ends it, so that the manager's call to the node fails at once. Without a response, a search for an
/// image would wait until the node is marked down.
async fn refuse_stream(channel: Channel, stream: String) {
    let attached = v1::StreamUp {
        up: Some(v1::stream_up::Up::Attached(v1::Attached { stream })),
    };
    let mut client = v1::streams_client::StreamsClient::new(channel);
    // The manager may have stopped waiting.
    drop(client.attach(tokio_stream::once(attached)).await);
}

/// Returns the first task that the watch reports as running.
async fn running_task(events: &mut tonic::Streaming<v1::WatchResponse>) -> String {
    while let Some(message) = events.next().await {
        let Some(WatchMessage::Events(batch)) = message.unwrap().response else {
            continue;
        };
        let events = shoal_api::convert::events_from_wire(batch).unwrap();
        let running = events.into_iter().find_map(|event| match event.object {
            Object::Task(task) if task.status.state == TaskState::Running => Some(task.id.to_string()),
            _ => None,
        });
        if let Some(id) = running {
            return id;
        }
    }
    panic!("the watch ended");
}

#[tokio::test]
async fn service_is_assigned_and_report_reaches_watch() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    // Open a worker session as the manager's own node, over TLS like any other.
    let own = manager.client(&manager.credentials).await.unwrap();
    let mut session = Session::open(own).await;
    assert!(matches!(session.next().await, Down::Welcome(_)));

    let created = control
        .create_service(create("web", "nginx:1"))
        .await
        .unwrap()
        .into_inner();
    let assigned = session.task().await;
    assert_eq!(assigned.service_name, "web");
    let container = assigned.spec.unwrap().container.unwrap();
    assert_eq!(container.image_digest, Some(digest_of("nginx:1")));
    let task = assigned.task.unwrap();
    assert_eq!(task.service, created.id);
    assert_eq!(task.node, Some(manager.node.to_string()));

    let mut watch = WatchClient::new(admin(&manager, state.path()).await);
    let request = v1::WatchRequest {
        kinds: vec![v1::Kind::Task.into()],
        resume: created.position,
        ..v1::WatchRequest::default()
    };
    let mut events = watch.watch(request).await.unwrap().into_inner();
    let report = v1::TaskReport {
        task: task.id.clone(),
        status: Some(v1::TaskStatus {
            state: v1::TaskState::Running.into(),
            message: "started".to_owned(),
            pid: Some(7),
            ..v1::TaskStatus::default()
        }),
        wait: None,
    };
    let reports = v1::Reports {
        sequence: 1,
        reports: vec![report],
    };
    session
        .up
        .send(v1::SessionUp {
            up: Some(Up::Reports(reports)),
        })
        .await
        .unwrap();
    assert_eq!(
        timeout(TEST_TIMEOUT, running_task(&mut events)).await.unwrap(),
        task.id
    );
    let found = control
        .get_service(v1::GetServiceRequest {
            reference: "web".to_owned(),
        })
        .await
        .unwrap();
    let summary = found.into_inner().service.unwrap();
    assert_eq!((summary.running, summary.desired), (1, 1));
    manager.stop().await;
}

#[tokio::test]
async fn acknowledged_writes_survive_restart() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let id = control
        .create_service(create("web", "nginx:1"))
        .await
        .unwrap()
        .into_inner()
        .id;
    let credentials = manager.credentials.clone();
    let cluster = manager.cluster.clone();
    manager.stop().await;
    let manager = TestManager::start(state.path(), credentials).await;
    assert_eq!(manager.cluster, cluster);
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let reference = "web".to_owned();
    let found = control
        .get_service(v1::GetServiceRequest { reference })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(found.service.unwrap().service.unwrap().id, id);
    let info = control
        .get_cluster(v1::GetClusterRequest { omit_tokens: false })
        .await
        .unwrap()
        .into_inner();
    let status = info.cluster.unwrap().status.unwrap();
    assert!(status.sealed_root_key.is_empty() && status.worker_join_secret.is_empty());
    assert!(info.worker_join_token.parse::<JoinToken>().is_ok());
    manager.stop().await;
}

#[tokio::test]
async fn errors_carry_field_hint_and_request_id() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let mut request = tonic::Request::new(create("web", "missing:1"));
    request
        .metadata_mut()
        .insert("shoal-request-id", "abc".parse().unwrap());
    let details = error_details(&control.create_service(request).await.unwrap_err());
    assert_eq!(details.code(), ErrorCode::Image);
    assert_eq!(details.field, "task.container.image");
    assert_eq!(
        (details.hint.as_str(), details.request_id.as_str()),
        ("load it", "abc")
    );
    let details = error_details(
        &control
            .create_service(create("no spaces", "a"))
            .await
            .unwrap_err(),
    );
    assert_eq!(
        (details.code(), details.field.as_str()),
        (ErrorCode::Invalid, "name")
    );
    assert!(!details.request_id.is_empty());
    control.create_service(create("web", "a")).await.unwrap();
    let details = error_details(&control.create_service(create("web", "a")).await.unwrap_err());
    assert_eq!(details.code(), ErrorCode::Conflict);
    manager.stop().await;
}

#[tokio::test]
async fn retry_with_same_id_writes_once() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let request_id = RequestId::mint(&mut IdGen::from_number(9)).to_string();
    let request = v1::CreateServiceRequest {
        request_id,
        ..create("web", "a")
    };
    let first = control
        .create_service(request.clone())
        .await
        .unwrap()
        .into_inner();
    let again = control.create_service(request).await.unwrap().into_inner();
    assert_eq!(first.id, again.id);
    manager.stop().await;
}

#[tokio::test]
async fn node_joins_with_token_and_renews() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let (worker, _) = manager.manager.tokens().unwrap();
    let (tls, name) = joining_config(worker.root_digest()).unwrap();
    let mut ca = CaClient::new(manager.connect(tls, name).await.unwrap());
    let key = NewKey::generate().unwrap();
    let join = |token: String| v1::JoinRequest {
        token,
        csr: key.csr_pem.clone(),
        request_id: RequestId::mint(&mut IdGen::from_number(5)).to_string(),
        ..v1::JoinRequest::default()
    };
    let wrong = worker.to_string().replace(worker.secret(), &"0".repeat(25));
    for (token, code) in [
        ("nonsense".to_owned(), ErrorCode::Invalid),
        (wrong, ErrorCode::Forbidden),
    ] {
        let details = error_details(&ca.join(join(token)).await.unwrap_err());
        assert_eq!(
            (details.code(), details.field.as_str()),
            (code, "token"),
            "{}",
            details.message
        );
    }
    let joined = ca.join(join(worker.to_string())).await.unwrap().into_inner();
    let again = ca.join(join(worker.to_string())).await.unwrap().into_inner();
    assert_eq!(joined.node_id, again.node_id, "a retry adds no second node");

    let credentials = key.into_credentials(joined.certificate, joined.root_certificate);
    let channel = manager.client(&credentials).await.unwrap();
    let mut session = Session::open(channel.clone()).await;
    assert!(matches!(session.next().await, Down::Welcome(_)));
    let fresh = NewKey::generate().unwrap();
    let request = v1::RenewRequest {
        csr: fresh.csr_pem.clone(),
    };
    let renewed = CaClient::new(channel).renew(request).await.unwrap().into_inner();
    let renewed = fresh.into_credentials(renewed.certificate, renewed.root_certificate);
    assert_eq!(renewed.identity().unwrap(), credentials.identity().unwrap());
    manager.client(&renewed).await.unwrap();
    manager.stop().await;
}

#[tokio::test]
async fn watch_from_unknown_position_resyncs_without_secrets() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let channel = admin(&manager, state.path()).await;
    let created = ControlClient::new(channel.clone())
        .create_service(create("web", "a"))
        .await
        .unwrap();
    let known = created.into_inner().position.unwrap();
    for (resume, expect_resync) in [
        (known, false),
        (
            v1::Position {
                index: known.index + 1000,
                ..known
            },
            true,
        ),
        (
            v1::Position {
                epoch: known.epoch + 1,
                ..known
            },
            true,
        ),
    ] {
        let request = v1::WatchRequest {
            resume: Some(resume),
            ..v1::WatchRequest::default()
        };
        let mut stream = WatchClient::new(channel.clone())
            .watch(request)
            .await
            .unwrap()
            .into_inner();
        if !expect_resync {
            // From a known position nothing is sent until something changes.
            assert!(
                timeout(std::time::Duration::from_millis(200), first_snapshot(&mut stream))
                    .await
                    .is_err()
            );
            continue;
        }
        let (resync, objects) = timeout(TEST_TIMEOUT, first_snapshot(&mut stream)).await.unwrap();
        assert!(resync);
        let cluster = objects.into_iter().find_map(|object| match object.object {
            Some(v1::object::Object::Cluster(cluster)) => Some(cluster.status.unwrap()),
            _ => None,
        });
        let status = cluster.unwrap();
        assert!(status.sealed_root_key.is_empty() && status.manager_join_secret.is_empty());
        assert!(!status.root_certificate.is_empty());
    }
    manager.stop().await;
}

/// Returns whether a resync was received, and the objects of the following snapshot.
async fn first_snapshot(stream: &mut tonic::Streaming<v1::WatchResponse>) -> (bool, Vec<v1::Object>) {
    let mut resync = false;
    let mut objects = Vec::new();
    loop {
        match stream.message().await.unwrap().unwrap().response.unwrap() {
            WatchMessage::Resync(_) => resync = true,
            WatchMessage::Snapshot(batch) => objects.extend(batch.objects),
            WatchMessage::SnapshotEnd(_) => return (resync, objects),
            WatchMessage::Events(_) => {}
        }
    }
}

/// Joins a machine with the worker token and returns its node id and channel.
async fn join_worker(manager: &TestManager, seed: u64) -> (String, Channel) {
    let (token, _) = manager.manager.tokens().unwrap();
    let (tls, name) = joining_config(token.root_digest()).unwrap();
    let mut ca = CaClient::new(manager.connect(tls, name).await.unwrap());
    let key = NewKey::generate().unwrap();
    let request = v1::JoinRequest {
        token: token.to_string(),
        csr: key.csr_pem.clone(),
        request_id: RequestId::mint(&mut IdGen::from_number(seed)).to_string(),
        ..v1::JoinRequest::default()
    };
    let response = ca.join(request).await.unwrap().into_inner();
    let credentials = key.into_credentials(response.certificate, response.root_certificate);
    (response.node_id, manager.client(&credentials).await.unwrap())
}

#[tokio::test]
async fn rejects_oversized_node_description() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let (_, channel) = join_worker(&manager, 1).await;
    let labels = v1::NodeDescription {
        engine_labels: [("a".to_owned(), "x".repeat(1 << 20))].into(),
        ..description("one")
    };
    let routes = |routes| v1::NodeDescription {
        routes,
        ..description("one")
    };
    for (hostile, field) in [
        (description(&"x".repeat(1 << 20)), "hostname"),
        (description("\u{1b}]0;mine\u{7}"), "hostname"),
        (labels, "engine_labels"),
        (routes(vec!["10.0.0.0/8".to_owned(); 2000]), "routes"),
        (routes(vec!["everywhere".to_owned()]), "routes[0]"),
    ] {
        let error = Session::try_open(channel.clone(), hostile.clone())
            .await
            .err()
            .unwrap();
        let details = error_details(&error);
        assert_eq!(details.code(), ErrorCode::Invalid);
        assert!(details.message.starts_with(field), "{}", details.message);
        // The same description is also rejected in an open session.
        let mut session = Session::open(channel.clone()).await;
        assert!(session.send(Up::Description(hostile)).await);
        let reason = loop {
            if let Down::End(end) = session.next().await {
                break end.reason;
            }
        };
        assert!(reason.starts_with(field), "{reason}");
    }
    manager.stop().await;
}

#[tokio::test]
async fn removed_silent_node_loses_its_session() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    // Keep four other nodes alive. If too many nodes were silent, the leader would pause evictions.
    let mut others = tokio::task::JoinSet::new();
    for seed in 2..6 {
        let (_, channel) = join_worker(&manager, seed).await;
        let session = Session::try_open(channel, description(&format!("n{seed}")))
            .await
            .unwrap();
        others.spawn(async move {
            while session.send(Up::Heartbeat(v1::Heartbeat::default())).await {
                tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            }
        });
    }
    let (silent, channel) = join_worker(&manager, 1).await;
    let mut session = Session::open(channel).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let removed = async {
        let request = v1::RemoveNodeRequest {
            reference: silent.clone(),
            ..v1::RemoveNodeRequest::default()
        };
        // Retry until the node is down and can be removed.
        while control.remove_node(request.clone()).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_TIMEOUT, removed).await.unwrap();
    let wait_for_end = async {
        loop {
            if let Down::End(end) = session.next().await {
                return end;
            }
        }
    };
    let end = timeout(TEST_TIMEOUT, wait_for_end).await.unwrap();
    assert!(end.reason.contains("removed") && !end.reconnect, "{end:?}");
    others.abort_all();
    manager.stop().await;
}
