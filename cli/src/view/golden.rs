//! Freezes the JSON that `inspect` prints for the objects in `core/docker-json/golden`.
//!
//! After an intended change, `SHOAL_BLESS=1 cargo test -p shoal-cli golden` rewrites `cli/golden/inspect`.

use super::{network, node, payload, service, task};
use crate::response::node_summary;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{Network, Node, Payload, Revision, Service, Task, Timestamp, WallTime};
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
}

#[test]
fn inspect_output_is_unchanged() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    for name in ["minimal.json", "full.json", "job.json", "global.json"] {
        let input = fs::read_to_string(dir.join("../core/docker-json/golden").join(name)).unwrap();
        let objects: Objects = serde_json::from_str(&input).unwrap();
        let actual = json!({
            "service": service_json(&objects),
            "task": task_json(&objects),
            "node": node_json(&objects),
            "network": network_json(&objects),
            "secret": payload_json(&objects, &objects.secret, None),
            "config": payload_json(&objects, &objects.config, objects.content.clone()),
        });
        let actual = format!("{actual:#}\n");
        let path = dir.join("golden/inspect").join(name);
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

fn service_json(objects: &Objects) -> Value {
    service::json(&service::Summary {
        service: objects.service.clone(),
        running: 1,
        desired: 2,
        completed: 3,
        previous: None,
        stack: objects.stack.clone(),
    })
}

fn task_json(objects: &Objects) -> Value {
    let Objects { service, task, .. } = objects;
    let summary = task::Summary {
        task: task.clone(),
        service_name: service.spec.name.clone(),
        node_name: "one".to_owned(),
        image: service.spec.task.container.image.clone(),
        ports: service.endpoint.ports.clone(),
        now: Timestamp(9),
        job: service.spec.mode.is_job(),
    };
    let revision = Revision {
        key: task.revision_key(),
        meta: service.meta,
        task: service.spec.task.clone(),
        ports: service.endpoint.ports.clone(),
        networks: service.endpoint.networks.clone(),
        payloads: service.payloads.clone(),
        docker_spec: String::new(),
        publish_from: Vec::new(),
        outcome: Default::default(),
        completion: None,
    };
    // Pass no revision for an unassigned task, so that the output without one is tested too.
    task::json(&summary, task.node.as_ref().map(|_| &revision))
}

fn node_json(objects: &Objects) -> Value {
    let reachability = v1::ManagerReachability::from_str_name(&objects.reachability).unwrap();
    let mut summary = node_summary(v1::NodeSummary {
        node: Some(objects.node.clone().into()),
        leader: objects.leader,
        self_: true,
        running_tasks: 2,
        reserved: Some(objects.service.spec.task.reservations.into()),
        reachability: reachability.into(),
        voter: objects.voter,
    })
    .unwrap();
    summary.handshakes = [("192.0.2.12".to_owned(), WallTime(1_000))].into();
    node::json(&summary)
}

fn network_json(objects: &Objects) -> Value {
    let summary = network::Summary {
        network: objects.network.clone(),
        stack: objects.stack.clone(),
        services: 1,
        tasks: 2,
    };
    let endpoint = &objects.service.endpoint;
    let members = endpoint.networks.iter().map(|used| network::Member {
        id: objects.service.id.to_string(),
        name: objects.service.spec.name.clone(),
        vip: endpoint.vips.first().map(|vip| vip.addresses),
        aliases: used.aliases.clone(),
        running: 1,
        desired: 2,
    });
    network::json(&summary, &members.collect::<Vec<_>>())
}

fn payload_json(objects: &Objects, payload: &Payload, content: Option<String>) -> Value {
    payload::json(&payload::Summary {
        payload: payload.clone(),
        services: payload.stack.iter().map(|_| "web".to_owned()).collect(),
        stack: objects.stack.clone(),
        content: content.map(String::into_bytes),
    })
}
