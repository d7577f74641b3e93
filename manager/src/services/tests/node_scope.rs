//! Calls every RPC that a worker may use for its own containers, inside and outside that scope.

use super::{
    image_distribution::{find, join_as},
    *,
};
use shoal_api::{
    access::{Access, TABLE},
    v1::{
        containers_client::ContainersClient, exec_client::ExecClient, exec_request::Request as ExecInput,
        images_client::ImagesClient, logs_client::LogsClient, logs_request::Of,
    },
};
use shoal_core::model::{EndpointMode, NetworkDriver, NetworkSpec};
use std::collections::BTreeMap;

/// The error code of each call that was made, by RPC name.
type Outcomes = BTreeMap<&'static str, Option<ErrorCode>>;

fn code<T>(result: Result<T, tonic::Status>) -> Option<ErrorCode> {
    result.err().map(|status| error_details(&status).code())
}

/// A node with a started container and a bridge network, both named after it.
struct Objects {
    node: String,
    container: v1::CreateContainerResponse,
    task: String,
    network: String,
}

impl Objects {
    async fn create(caller: &Channel, node: &str, session: &mut Session) -> Self {
        let mut containers = ContainersClient::new(caller.clone());
        let container = containers.create_container(new_container(node, node)).await;
        let network = ControlClient::new(caller.clone())
            .create_network(new_network(node, node))
            .await;
        Self {
            node: node.to_owned(),
            container: container.unwrap().into_inner(),
            task: session.task().await.task.unwrap().id,
            network: network.unwrap().into_inner().id,
        }
    }

    fn reference(&self) -> Option<v1::ContainerReference> {
        Some(v1::ContainerReference {
            node: String::new(),
            container: self.container.id.clone(),
        })
    }
}

fn new_container(name: &str, node: &str) -> v1::CreateContainerRequest {
    let mut spec = ServiceSpec::try_from(spec(name, "private.example/app:1", 1)).unwrap();
    spec.endpoint_mode = EndpointMode::DnsRoundRobin;
    spec.task.container.image_digest = Some(digest_of("private.example/app:1"));
    v1::CreateContainerRequest {
        node: node.to_owned(),
        spec: Some(spec.into()),
        no_resolve_image: true,
        listed: true,
        ..Default::default()
    }
}

fn new_network(name: &str, node: &str) -> v1::CreateNetworkRequest {
    let spec = NetworkSpec {
        name: name.to_owned(),
        driver: NetworkDriver::Bridge,
        node: Some(node.parse().unwrap()),
        ..NetworkSpec::default()
    };
    v1::CreateNetworkRequest {
        spec: Some(spec.into()),
        ..Default::default()
    }
}

async fn read_calls(caller: &Channel, target: &Objects) -> Outcomes {
    let mut containers = ContainersClient::new(caller.clone());
    let mut control = ControlClient::new(caller.clone());
    let node = || target.node.clone();
    let task = || target.task.clone();
    let wait = v1::WaitContainerRequest {
        container: target.reference(),
        condition: v1::ContainerCondition::Removed.into(),
    };
    let tasks = v1::ListTasksRequest {
        node: node(),
        ..Default::default()
    };
    let logs = v1::LogsRequest {
        of: Some(Of::Task(task())),
        ..Default::default()
    };
    let options = Some(v1::ExecOptions {
        command: vec!["true".to_owned()],
        ..Default::default()
    });
    let first = |request| {
        tokio_stream::once(v1::ExecRequest {
            request: Some(request),
        })
    };
    let run = first(ExecInput::Start(v1::ExecStart {
        task: task(),
        options,
    }));
    let attach = first(ExecInput::Attach(v1::AttachStart {
        container: target.container.id.clone(),
        ..Default::default()
    }));
    let reference = target.network.clone();
    Outcomes::from([
        (
            "GetContainer",
            code(containers.get_container(target.reference().unwrap()).await),
        ),
        (
            "ListContainers",
            code(
                containers
                    .list_containers(v1::ListContainersRequest { node: node() })
                    .await,
            ),
        ),
        ("WaitContainer", code(containers.wait_container(wait).await)),
        (
            "GetTask",
            code(control.get_task(v1::GetTaskRequest { reference: task() }).await),
        ),
        ("ListTasks", code(control.list_tasks(tasks).await)),
        (
            "GetNetwork",
            code(control.get_network(v1::GetNetworkRequest { reference }).await),
        ),
        ("Stream", code(LogsClient::new(caller.clone()).stream(logs).await)),
        ("Run", code(ExecClient::new(caller.clone()).run(run).await)),
        (
            "Attach",
            code(ExecClient::new(caller.clone()).attach(attach).await),
        ),
    ])
}

fn network_use(network: String) -> v1::NetworkUse {
    v1::NetworkUse {
        network,
        ..Default::default()
    }
}

async fn write_calls(caller: &Channel, target: &Objects) -> Outcomes {
    let mut containers = ContainersClient::new(caller.clone());
    let mut control = ControlClient::new(caller.clone());
    macro_rules! change {
        ($rpc:ident, $request:ident { $($field:ident: $value:expr),* }) => {{
            let request = v1::$request { container: target.reference(), $($field: $value,)* ..Default::default() };
            code(containers.$rpc(request).await)
        }};
    }
    let network = || target.network.clone();
    let used = Some(network_use(network()));
    let removal = v1::RemoveNetworkRequest {
        reference: network(),
        ..Default::default()
    };
    Outcomes::from([
        (
            "ConnectContainer",
            change!(connect_container, ConnectContainerRequest { network: used }),
        ),
        (
            "DisconnectContainer",
            change!(
                disconnect_container,
                DisconnectContainerRequest { network: network() }
            ),
        ),
        (
            "RenameContainer",
            change!(
                rename_container,
                RenameContainerRequest {
                    name: "new".to_owned()
                }
            ),
        ),
        (
            "UpdateContainer",
            change!(update_container, UpdateContainerRequest {}),
        ),
        ("StopContainer", change!(stop_container, StopContainerRequest {})),
        (
            "StartContainer",
            change!(start_container, StartContainerRequest {}),
        ),
        (
            "RestartContainer",
            change!(restart_container, StopContainerRequest {}),
        ),
        (
            "RemoveContainer",
            change!(remove_container, RemoveContainerRequest { force: true }),
        ),
        ("RemoveNetwork", code(control.remove_network(removal).await)),
        (
            "CreateContainer",
            code(
                containers
                    .create_container(new_container("more", &target.node))
                    .await,
            ),
        ),
        (
            "CreateNetwork",
            code(control.create_network(new_network("more", &target.node)).await),
        ),
    ])
}

/// Returns everything that the calls without a filter show to the caller, as text.
async fn listings(caller: &Channel) -> BTreeMap<&'static str, String> {
    let mut containers = ContainersClient::new(caller.clone());
    let mut control = ControlClient::new(caller.clone());
    let all = containers
        .list_containers(v1::ListContainersRequest { node: "*".to_owned() })
        .await;
    let tasks = control.list_tasks(v1::ListTasksRequest::default()).await;
    let networks = control.list_networks(v1::ListNetworksRequest::default()).await;
    let exported = containers.export_containers(v1::ExportContainersRequest {}).await;
    let request = v1::WatchRequest {
        snapshot: true,
        ..Default::default()
    };
    let watch = WatchClient::new(caller.clone()).watch(request).await;
    BTreeMap::from([
        (
            "ListContainers",
            format!("{:?}", all.unwrap().into_inner().message().await),
        ),
        (
            "ListTasks",
            format!("{:?}", tasks.unwrap().into_inner().message().await),
        ),
        (
            "ListNetworks",
            format!("{:?}", networks.unwrap().into_inner().message().await),
        ),
        (
            "ExportContainers",
            format!("{:?}", exported.unwrap().into_inner()),
        ),
        (
            "Watch",
            format!("{:?}", watch.unwrap().into_inner().message().await),
        ),
    ])
}

#[tokio::test]
async fn worker_reaches_only_its_own_containers_and_networks() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let admin = admin(&manager, state.path()).await;
    let mut one = Session::open(manager.client(&manager.credentials).await.unwrap()).await;
    let (worker, mut two) = join_as(&manager, description("two")).await;
    let view = manager.manager.handle().view();
    let node = view
        .nodes()
        .find(|node| node.id != manager.node)
        .unwrap()
        .id
        .to_string();
    let theirs = Objects::create(&admin, manager.node.as_str(), &mut one).await;
    let own = Objects::create(&worker, &node, &mut two).await;

    let listed = listings(&worker).await;
    for (rpc, text) in &listed {
        assert!(
            text.contains(&own.node) && !text.contains(&theirs.node),
            "{rpc}: {text}"
        );
    }
    // A task that the worker requested itself entitles it to no image and no registry login.
    let image = find(&digest_of("private.example/app:1"));
    assert_eq!(
        code(ImagesClient::new(worker.clone()).find(image).await),
        Some(ErrorCode::NotFound)
    );

    let mut outside = read_calls(&worker, &theirs).await;
    outside.extend(write_calls(&worker, &theirs).await);
    for (rpc, found) in &outside {
        let expected = if *rpc == "CreateNetwork" {
            ErrorCode::Invalid
        } else {
            ErrorCode::NotFound
        };
        assert_eq!(*found, Some(expected), "{rpc} outside the scope");
    }
    let mut inside = read_calls(&worker, &own).await;
    inside.extend(write_calls(&worker, &own).await);
    for (rpc, found) in inside {
        // The task is found, but this worker never starts it.
        assert_eq!(
            found,
            (rpc == "Run").then_some(ErrorCode::Unavailable),
            "{rpc} inside the scope"
        );
    }
    for (path, _, _) in TABLE
        .iter()
        .filter(|(_, allow, _)| allow.contains(&Access::Owner))
    {
        let rpc = path.rsplit('/').next().unwrap();
        assert!(
            outside.contains_key(rpc) || listed.contains_key(rpc),
            "{path} is not tested"
        );
    }
    manager.stop().await;
}
