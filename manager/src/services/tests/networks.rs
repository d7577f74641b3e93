//! Tests of networks over mutual TLS: create, list, watch and remove, and the network tables sent to a
//! worker.
//!
//! The manager's own node acts as the worker.

use super::*;
use shoal_core::plan::dispatcher::{NetworkTables, TablesDiff};

fn network(name: &str) -> v1::CreateNetworkRequest {
    v1::CreateNetworkRequest {
        spec: Some(v1::NetworkSpec {
            name: name.to_owned(),
            driver: v1::NetworkDriver::Overlay.into(),
            ..v1::NetworkSpec::default()
        }),
        ..v1::CreateNetworkRequest::default()
    }
}

/// Builds a request for a single-task service in these networks.
fn service_in_networks(name: &str, networks: &[&str]) -> v1::CreateServiceRequest {
    let mut request = create(name, "nginx:1");
    let task = request.spec.as_mut().and_then(|spec| spec.task.as_mut()).unwrap();
    let one = |name: &&str| v1::NetworkUse {
        network: (*name).to_owned(),
        aliases: vec!["front".to_owned()],
        ..v1::NetworkUse::default()
    };
    task.networks = networks.iter().map(one).collect();
    request
}

async fn list_networks(control: &mut ControlClient<Channel>, stack: &str) -> Vec<v1::NetworkSummary> {
    let stack = stack.to_owned();
    let request = v1::ListNetworksRequest { stack };
    let mut responses = control.list_networks(request).await.unwrap().into_inner();
    let mut networks = Vec::new();
    while let Some(response) = responses.message().await.unwrap() {
        networks.extend(response.networks);
    }
    networks
}

fn network_name(summary: &v1::NetworkSummary) -> &str {
    &summary.network.as_ref().unwrap().spec.as_ref().unwrap().name
}

fn remove(reference: &str) -> v1::RemoveNetworkRequest {
    v1::RemoveNetworkRequest {
        reference: reference.to_owned(),
        request_id: String::new(),
    }
}

#[tokio::test]
async fn creates_uses_inspects_and_removes_network() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let created = control
        .create_network(network("back"))
        .await
        .unwrap()
        .into_inner();
    let details = error_details(&control.create_network(network("back")).await.unwrap_err());
    assert_eq!(details.code(), ErrorCode::Conflict);

    let service = control
        .create_service(service_in_networks("web", &["back"]))
        .await
        .unwrap();
    let networks = list_networks(&mut control, "").await;
    let found: Vec<_> = networks
        .iter()
        .map(|it| (network_name(it), it.services))
        .collect();
    assert!(
        found.contains(&("back", 1)) && found.contains(&("ingress", 0)),
        "{found:?}"
    );

    let reference = "back".to_owned();
    let shown = control
        .get_network(v1::GetNetworkRequest { reference })
        .await
        .unwrap();
    let shown = shown.into_inner();
    assert_eq!(shown.network.unwrap().network.unwrap().id, created.id);
    let [web] = shown.services.as_slice() else {
        panic!("{:?}", shown.services);
    };
    assert_eq!(
        (&web.name, &web.id),
        (&"web".to_owned(), &service.into_inner().id)
    );
    assert_eq!(web.aliases, ["front"]);
    assert!(web.vip.as_ref().is_some_and(|vip| vip.v4.is_some()));

    let details = error_details(&control.remove_network(remove("back")).await.unwrap_err());
    assert_eq!(details.code(), ErrorCode::InUse);
    assert!(details.message.contains("\"web\""), "{}", details.message);
    let request = v1::RemoveServiceRequest {
        reference: "web".to_owned(),
        ..v1::RemoveServiceRequest::default()
    };
    control.remove_service(request).await.unwrap();
    let removed = control.remove_network(remove("back")).await.unwrap().into_inner();
    assert_eq!(removed.id, created.id);
    let networks = list_networks(&mut control, "").await;
    assert!(!networks.iter().any(|it| network_name(it) == "back"));
    let details = error_details(&control.remove_network(remove("ingress")).await.unwrap_err());
    assert_eq!(details.code(), ErrorCode::InUse);
    manager.stop().await;
}

#[tokio::test]
async fn stack_response_lists_network_changes() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let mut service = service_in_networks("app_web", &["back"]).spec.unwrap();
    service.name = "app_web".to_owned();
    let own = v1::NetworkSpec {
        name: "app_back".to_owned(),
        driver: v1::NetworkDriver::Overlay.into(),
        ..v1::NetworkSpec::default()
    };
    let own = v1::StackNetwork {
        network: Some(v1::stack_network::Network::Own(own)),
    };
    let request = v1::DeployStackRequest {
        spec: Some(v1::StackSpec {
            name: "app".to_owned(),
            services: [("web".to_owned(), service)].into(),
            networks: [("back".to_owned(), own)].into(),
            ..v1::StackSpec::default()
        }),
        ..v1::DeployStackRequest::default()
    };
    for action in [v1::StackAction::Create, v1::StackAction::Keep] {
        let deployed = control.deploy_stack(request.clone()).await.unwrap().into_inner();
        let found: Vec<_> = deployed
            .networks
            .iter()
            .map(|change| (change.network.as_str(), change.action()))
            .collect();
        assert_eq!(found, [("app_back", action)]);
    }
    let networks = list_networks(&mut control, "app").await;
    let found: Vec<_> = networks
        .iter()
        .map(|it| (network_name(it), it.stack_name.as_str()))
        .collect();
    assert_eq!(found, [("app_back", "app")]);
    let reference = "app".to_owned();
    let shown = control
        .get_stack(v1::GetStackRequest { reference })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(shown.networks.len(), 1);
    let request = v1::RemoveStackRequest {
        reference: "app".to_owned(),
        request_id: String::new(),
    };
    let removed = control.remove_stack(request).await.unwrap().into_inner();
    assert_eq!(removed.networks, ["app_back"]);
    manager.stop().await;
}

#[tokio::test]
async fn pools_are_shown_and_cannot_be_changed() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let info = control
        .get_cluster(v1::GetClusterRequest { omit_tokens: false })
        .await
        .unwrap()
        .into_inner();
    let cluster = info.cluster.unwrap();
    let spec = cluster.spec.unwrap();
    let version = cluster.meta.unwrap().version;
    let pools = spec.pools.clone().unwrap();
    assert_eq!(
        (pools.v4.as_slice(), pools.v4_subnet_length),
        (["10.128.0.0/12".to_owned()].as_slice(), 22)
    );
    let v6 = pools.v6.clone().unwrap();
    assert!(v6.starts_with("fd") && v6.ends_with("/48"), "{v6}");

    let change = |pools, history| v1::UpdateClusterRequest {
        version,
        spec: Some(v1::ClusterSpec {
            pools,
            task_history_limit: history,
            ..spec.clone()
        }),
        ..v1::UpdateClusterRequest::default()
    };
    let other = v1::AddressPools {
        v4: vec!["10.0.0.0/16".to_owned()],
        ..pools.clone()
    };
    let error = control.update_cluster(change(Some(other), 5)).await.unwrap_err();
    let details = error_details(&error);
    assert_eq!(details.field, "pools");
    assert!(
        details
            .message
            .contains("cannot be changed after the cluster is created"),
        "{}",
        details.message
    );
    // An older client omits the pools, which must leave them unchanged.
    control.update_cluster(change(None, 7)).await.unwrap();
    let info = control
        .get_cluster(v1::GetClusterRequest { omit_tokens: false })
        .await
        .unwrap()
        .into_inner();
    let spec = info.cluster.unwrap().spec.unwrap();
    assert_eq!((spec.pools, spec.task_history_limit), (Some(pools), 7));
    manager.stop().await;
}

/// The assignments that the worker has received so far.
#[derive(Default)]
struct WorkerView {
    tables: NetworkTables,
    tasks: Vec<v1::TaskAssignment>,
}

impl WorkerView {
    /// Receives and applies the next assignments message.
    async fn receive(&mut self, session: &mut Session) {
        loop {
            if let Down::Assignments(part) = session.next().await {
                if part.full {
                    *self = Self::default();
                }
                let diff = part.tables.map(TablesDiff::try_from).transpose().unwrap();
                self.tables.apply(&diff.unwrap_or_default());
                self.tasks.extend(part.tasks);
                return;
            }
        }
    }

    async fn receive_until(&mut self, session: &mut Session, reached: impl Fn(&Self) -> bool) {
        while !reached(self) {
            self.receive(session).await;
        }
    }
}

async fn report(session: &Session, task: &str, state: v1::TaskState, sequence: u64) {
    let report = v1::TaskReport {
        task: task.to_owned(),
        status: Some(v1::TaskStatus {
            state: state.into(),
            ..v1::TaskStatus::default()
        }),
        wait: None,
    };
    let reports = v1::Reports {
        sequence,
        reports: vec![report],
    };
    assert!(session.send(Up::Reports(reports)).await);
}

async fn tasks_in(control: &mut ControlClient<Channel>, network: &str) -> Vec<String> {
    let request = v1::ListTasksRequest {
        network: network.to_owned(),
        ..v1::ListTasksRequest::default()
    };
    let mut responses = control.list_tasks(request).await.unwrap().into_inner();
    let response = responses.message().await.unwrap().unwrap();
    let id = |summary: v1::TaskSummary| summary.task.unwrap().id;
    response.tasks.into_iter().map(id).collect()
}

#[tokio::test]
async fn worker_receives_tables_with_its_tasks() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let own = manager.client(&manager.credentials).await.unwrap();
    let mut session = Session::open(own).await;
    let mut worker = WorkerView::default();
    worker.receive(&mut session).await;

    let response = control.create_network(network("back")).await;
    let created = response.unwrap().into_inner();
    let mut watch = WatchClient::new(admin(&manager, state.path()).await);
    let request = v1::WatchRequest {
        networks: vec![created.id.clone()],
        resume: created.position,
        ..v1::WatchRequest::default()
    };
    let mut events = watch.watch(request).await.unwrap().into_inner();
    control
        .create_service(service_in_networks("web", &["back"]))
        .await
        .unwrap();
    worker
        .receive_until(&mut session, |worker| !worker.tasks.is_empty())
        .await;
    let assigned = worker.tasks.pop().unwrap();
    let task = assigned.task.unwrap();
    assert_eq!(
        (assigned.networks[0].network.as_str(), task.attachments.len()),
        (created.id.as_str(), 1)
    );
    let id = task.id.parse().unwrap();
    let back = created.id.parse().unwrap();
    assert_eq!(worker.tables.networks[&back].name, "back");
    assert!(
        !worker.tables.endpoints.contains_key(&id),
        "the task is not running yet"
    );

    report(&session, &task.id, v1::TaskState::Running, 1).await;
    assert_eq!(
        timeout(TEST_TIMEOUT, running_task(&mut events)).await.unwrap(),
        task.id
    );
    worker
        .receive_until(&mut session, |worker| worker.tables.endpoints.contains_key(&id))
        .await;
    let endpoint = &worker.tables.endpoints[&id];
    assert!(!endpoint.draining && endpoint.attachments[0].addresses.v4.is_some());
    assert_eq!(tasks_in(&mut control, "back").await, [task.id.as_str()]);
    assert!(tasks_in(&mut control, "ingress").await.is_empty());

    let request = v1::ScaleServicesRequest {
        scales: vec![v1::Scale {
            reference: "web".to_owned(),
            replicas: 0,
        }],
        ..v1::ScaleServicesRequest::default()
    };
    control.scale_services(request).await.unwrap();
    worker
        .receive_until(&mut session, |worker| !worker.tasks.is_empty())
        .await;
    let endpoint = worker.tables.endpoints.get(&id);
    assert!(
        endpoint.is_none_or(|endpoint| endpoint.draining),
        "a stopping task still receives connections"
    );
    report(&session, &task.id, v1::TaskState::Shutdown, 2).await;
    worker
        .receive_until(&mut session, |worker| !worker.tables.endpoints.contains_key(&id))
        .await;
    manager.stop().await;
}

async fn first_assignments(mut session: Session) -> v1::Assignments {
    loop {
        if let Down::Assignments(assignments) = session.next().await {
            return assignments;
        }
    }
}

#[tokio::test]
async fn reconnecting_worker_receives_only_missed_changes() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let own = manager.client(&manager.credentials).await.unwrap();
    let mut session = Session::open(own.clone()).await;
    control
        .create_service(service_in_networks("early", &[]))
        .await
        .unwrap();
    session.task().await;
    let first = first_assignments(Session::open(own.clone()).await).await;
    let held = first.position;
    let history = first.history;
    let mut session = Session::open(own.clone()).await;
    control
        .create_service(service_in_networks("late", &[]))
        .await
        .unwrap();
    WorkerView::default()
        .receive_until(&mut session, |worker| worker.tables.services.len() == 2)
        .await;

    let ours = shoal_core::plan::dispatcher::TABLES_VERSION;
    for (resume_version, history, prev, services) in [
        (ours, history, held, 1),
        (ours - 1, history, None, 2),
        (0, history, None, 2),
        (ours, history + 1, None, 2),
        (ours, 0, None, 2),
    ] {
        let hello = v1::Hello {
            api_version: 1,
            description: Some(description("one")),
            held,
            resume_version,
            history,
            membership: None,
        };
        let sent = first_assignments(Session::open_with_hello(own.clone(), hello).await.unwrap()).await;
        assert_eq!((sent.prev, sent.full), (prev, prev.is_none()));
        assert_eq!(
            (sent.tasks.len(), sent.tables.unwrap().services.len()),
            (2, services)
        );
    }
    manager.stop().await;
}

#[tokio::test]
async fn worker_ahead_of_cluster_resyncs_unless_its_epoch_is_newer() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let own = manager.client(&manager.credentials).await.unwrap();
    let hello = |epoch| v1::Hello {
        api_version: 1,
        description: Some(description("one")),
        held: Some(v1::Position { epoch, index: 999 }),
        ..v1::Hello::default()
    };
    let mut session = Session::open_with_hello(own.clone(), hello(0)).await.unwrap();
    assert!(matches!(session.next().await, Down::Welcome(welcome) if welcome.history_changed));
    assert!(first_assignments(session).await.full);
    let error = Session::open_with_hello(own.clone(), hello(1))
        .await
        .err()
        .unwrap();
    assert!(error_details(&error).hint.contains("cluster recover"), "{error}");
    manager.stop().await;
}

#[tokio::test]
async fn a_worker_before_the_previous_release_is_refused_and_keeps_its_tasks() {
    use shoal_core::store::format::PREVIOUS_RELEASE;
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let own = manager.client(&manager.credentials).await.unwrap();
    let hello = |model_version| v1::Hello {
        api_version: 1,
        description: Some(v1::NodeDescription {
            model_version,
            ..description("one")
        }),
        ..v1::Hello::default()
    };
    let error = Session::open_with_hello(own.clone(), hello(PREVIOUS_RELEASE - 1))
        .await
        .err()
        .unwrap();
    let details = error_details(&error);
    // A worker would take `Forbidden` for its removal, and stop its tasks.
    assert_eq!(details.code(), ErrorCode::Unsupported);
    assert!(
        details.message.contains("upgrade every node to 0.4 first"),
        "{error}"
    );
    Session::open_with_hello(own, hello(PREVIOUS_RELEASE))
        .await
        .unwrap();
    manager.stop().await;
}
