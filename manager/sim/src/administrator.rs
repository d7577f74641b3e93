//! Generates the requests for standalone containers, and the user as whom the operator then acts.

use crate::{operator::STACK_PREFIX, rng::Rng};
use shoal_core::{
    model::{ContainerSpec, Mode, ServiceSpec, StandaloneSpec, StopOptions, TaskSpec, UserRights, UserRole},
    request::{ContainerChange, Request, UserChange},
    store::{StoreView, resolve::ContainerScope},
};

pub(super) const OPERATOR_NAME: &str = "ops";

const MAX_CONTAINERS: usize = 3;

pub(super) fn request(view: &StoreView, rng: &mut Rng) -> Option<Request> {
    if view.user(OPERATOR_NAME).is_none() {
        return Some(create_operator());
    }
    let nodes: Vec<_> = view.nodes().filter(|it| it.description.is_some()).collect();
    let containers = view
        .services()
        .filter_map(|it| Some((it, &it.spec.own.as_ref()?.node)));
    let containers: Vec<_> = containers.collect();
    let (node, request) = if containers.len() < MAX_CONTAINERS && rng.chance(400) {
        let own = StandaloneSpec {
            node: rng.pick(&nodes)?.id.clone(),
            listed: false,
            unless_stopped: rng.chance(500),
            earlier_tasks: 0,
            awaits_client: false,
            created_with: String::new(),
            node_scoped: false,
        };
        let name = format!("container-{}", view.index());
        (own.node.clone(), create_container(name, own, rng))
    } else {
        let (container, node) = *rng.pick(&containers)?;
        let changes = [
            ContainerChange::Start { awaits_client: false },
            ContainerChange::Stop(StopOptions::default()),
            ContainerChange::Restart(StopOptions::default()),
            ContainerChange::Remove { force: true },
        ];
        let request = Request::ChangeContainer {
            of: ContainerScope::Node(node.clone()),
            reference: container.spec.name.clone(),
            change: rng.pick(&changes)?.clone(),
        };
        (node.clone(), request)
    };
    Some(if rng.chance(300) {
        Request::AsNode {
            node,
            request: Box::new(request),
        }
    } else {
        request
    })
}

pub(super) fn create_operator() -> Request {
    Request::ChangeUser(UserChange::Set {
        name: OPERATOR_NAME.to_owned(),
        rights: UserRights {
            role: UserRole::Operator,
            stacks: vec![format!("{STACK_PREFIX}*")],
            hosts: vec!["*.test".to_owned()],
            ports: Vec::new(),
            shared: Vec::new(),
        },
        version: None,
    })
}

fn create_container(name: String, own: StandaloneSpec, rng: &mut Rng) -> Request {
    let spec = ServiceSpec {
        name,
        mode: Mode::Replicated {
            replicas: rng.chance(800).into(),
        },
        task: TaskSpec {
            container: ContainerSpec {
                image: "busybox:1".to_owned(),
                ..ContainerSpec::default()
            },
            ..TaskSpec::default()
        },
        own: Some(own),
        ..ServiceSpec::default()
    };
    Request::CreateContainer {
        spec,
        any_node: false,
    }
}
