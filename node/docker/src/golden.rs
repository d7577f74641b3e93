//! Freezes the JSON that inspect requests return for the objects in `core/docker-json/golden`.
//!
//! After an intended change, `SHOAL_BLESS=1 cargo test -p shoal-docker golden` rewrites `node/docker/golden`.

use crate::{
    containers::view::{ContainerView, InspectContext},
    networks::NetworkSummary,
    nodes::NodeSummary,
    payloads, services,
    tasks::TaskSummary,
};
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{Network, Node, Payload, Revision, Service, StandaloneSpec, Task};
use shoal_docker_json::{Dialect, task};
use std::{fs, path::Path};

/// One object of each kind, and what the managers report about them.
#[derive(Deserialize)]
struct Objects {
    service: Service,
    task: Task,
    node: Node,
    network: Network,
    secret: Payload,
    config: Payload,
    content: Option<String>,
    stack: String,
    leader: bool,
    voter: bool,
    reachability: String,
    /// The request that created the standalone container.
    created_with: Option<Value>,
}

#[test]
fn inspect_output_is_unchanged() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    for name in ["minimal.json", "full.json", "job.json", "global.json"] {
        let input = fs::read_to_string(dir.join("../../core/docker-json/golden").join(name)).unwrap();
        let actual = format!("{:#}\n", inspect_all(&serde_json::from_str(&input).unwrap()));
        let path = dir.join("golden").join(name);
        if std::env::var_os("SHOAL_BLESS").is_some() {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, &actual).unwrap();
        }
        let expected = fs::read_to_string(path).unwrap();
        for (index, (actual, expected)) in actual.lines().zip(expected.lines()).enumerate() {
            assert_eq!(actual, expected, "{name}:{}", index + 1);
        }
        assert_eq!(actual.len(), expected.len(), "{name}");
    }
}

fn inspect_all(objects: &Objects) -> Value {
    let network = v1::NetworkSummary {
        network: Some(objects.network.clone().into()),
        stack_name: objects.stack.clone(),
        services: 1,
        tasks: 2,
    };
    let networks = [NetworkSummary::try_from(network).unwrap()];
    let summary = v1::ServiceSummary {
        stack_name: objects.stack.clone(),
        ..v1::ServiceSummary::default()
    };
    let service = |with_defaults| services::details(&objects.service, &summary, with_defaults).unwrap();
    json!({
        "service": service(false),
        "service with defaults: UpdateConfig": service(true)["Spec"]["UpdateConfig"],
        "task": task_json(objects, &networks),
        "node": node_json(objects),
        "network": networks[0].details(),
        "secret": payload_json(objects, &objects.secret, None),
        "config": payload_json(objects, &objects.config, objects.content.as_deref()),
        "standalone container": standalone_json(objects, &networks),
        "task container": task_container_json(objects, &networks),
    })
}

fn ports(objects: &Objects) -> Vec<v1::PublishedPort> {
    let ports = objects.service.endpoint.ports.iter();
    ports.map(|port| (*port).into()).collect()
}

fn task_json(objects: &Objects, networks: &[NetworkSummary]) -> Value {
    let spec = &objects.service.spec;
    let summary = v1::TaskSummary {
        task: Some(objects.task.clone().into()),
        service_name: spec.name.clone(),
        node_name: "one".to_owned(),
        image: spec.task.container.image.clone(),
        ports: ports(objects),
        now: 9,
        job: spec.mode.is_job(),
        revision: None,
    };
    let revision = Revision {
        key: objects.task.revision_key(),
        meta: objects.service.meta,
        task: spec.task.clone(),
        ports: objects.service.endpoint.ports.clone(),
        networks: objects.service.endpoint.networks.clone(),
        payloads: objects.service.payloads.clone(),
        docker_spec: String::new(),
        publish_from: Vec::new(),
        outcome: Default::default(),
        completion: None,
    };
    // For an unassigned task, pass no template, so that the golden files also cover a missing revision.
    let template = objects
        .task
        .node
        .as_ref()
        .map(|_| task::write_spec(&revision, Dialect::Engine));
    TaskSummary::try_from(summary)
        .unwrap()
        .details(template.as_ref(), networks)
}

fn node_json(objects: &Objects) -> Value {
    let reachability = v1::ManagerReachability::from_str_name(&objects.reachability).unwrap();
    let summary = v1::NodeSummary {
        node: Some(objects.node.clone().into()),
        leader: objects.leader,
        reachability: reachability.into(),
        voter: objects.voter,
        ..v1::NodeSummary::default()
    };
    NodeSummary::try_from(summary).unwrap().details()
}

fn payload_json(objects: &Objects, payload: &Payload, content: Option<&str>) -> Value {
    let summary = v1::PayloadSummary {
        payload: Some(payload.clone().into()),
        services: Vec::new(),
        stack_name: objects.stack.clone(),
    };
    payloads::details(summary, content.map(str::as_bytes)).unwrap()
}

/// Returns the node's report of the task's container.
fn local_container(objects: &Objects) -> v1::Container {
    let Objects { service, task, .. } = objects;
    v1::Container {
        id: "c0ffee".repeat(3),
        task: task.id.to_string(),
        service_name: service.spec.name.clone(),
        slot: Some(task.slot.clone().into()),
        image: service.spec.task.container.image.clone(),
        created_at: task.meta.created_at.0,
        pid: task.status.pid,
        ports: ports(objects),
        ..v1::Container::default()
    }
}

/// Returns the inspect context: one volume, and an image only if the test case has a create request.
fn context(objects: &Objects) -> InspectContext {
    let config = json!({"config": {
        "Entrypoint": ["/init"], "Cmd": ["default"], "Env": ["PATH=/bin", "A=image"], "Labels": {"image": "1"},
        "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/declared": {}}, "User": "image", "StopSignal": "SIGHUP",
    }});
    InspectContext {
        image: objects.created_with.as_ref().map(|_| v1::ImageInspectResponse {
            config_json: config.to_string().into_bytes(),
            ..v1::ImageInspectResponse::default()
        }),
        volumes: vec![v1::Volume {
            name: "data".to_owned(),
            path: "/volumes/data".to_owned(),
            driver: "local".to_owned(),
            ..v1::Volume::default()
        }],
        ..InspectContext::default()
    }
}

fn standalone_json(objects: &Objects, networks: &[NetworkSummary]) -> Value {
    let mut service = objects.service.clone();
    service.spec.own = Some(StandaloneSpec {
        node: objects.node.id.clone(),
        listed: false,
        unless_stopped: objects.voter,
        earlier_tasks: 0,
        awaits_client: false,
        created_with: objects.created_with.iter().map(Value::to_string).collect(),
        node_scoped: false,
    });
    let phase = match objects.task.status.pid {
        Some(_) => v1::ContainerPhase::Running,
        None => v1::ContainerPhase::Created,
    };
    let standalone = v1::OwnContainer {
        id: "decade".repeat(3),
        service: Some(service.clone().into()),
        task: Some(objects.task.clone().into()),
        phase: phase.into(),
        ..v1::OwnContainer::default()
    };
    let local = local_container(objects);
    ContainerView::from_standalone(&standalone, &service, Some(&local), networks).details(&context(objects))
}

fn task_container_json(objects: &Objects, networks: &[NetworkSummary]) -> Value {
    let summary = v1::ServiceSummary {
        stack_name: objects.stack.clone(),
        ..v1::ServiceSummary::default()
    };
    let owner = (objects.service.clone(), summary);
    let around = crate::containers::view::TaskSurroundings {
        owner: Some(&owner),
        task: Some(&objects.task),
        networks,
        ..Default::default()
    };
    let view = ContainerView::from_task(&local_container(objects), around);
    view.details(&context(objects))
}
