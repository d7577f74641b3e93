//! Tests of standalone containers' networks: those that belong to a node, and what a stopped container holds.

use super::*;
use shoal_core::{plan::dispatcher::tables_for, request::rejection::Rejection};

fn bridge(name: &str, node: &NodeId) -> NetworkSpec {
    NetworkSpec {
        name: name.to_owned(),
        driver: NetworkDriver::Bridge,
        subnets: vec!["172.30.0.0/24".parse().unwrap()],
        node: Some(node.clone()),
        host_gateways: true,
        ..NetworkSpec::default()
    }
}

fn create_network(world: &mut World, spec: NetworkSpec) -> Result<NetworkId, Rejection> {
    match world.request(&Request::CreateNetwork { spec })? {
        Response::Network { id, .. } => Ok(id),
        other => panic!("{other:?}"),
    }
}

fn remove_network(world: &mut World, id: &NetworkId) -> Result<Response, Rejection> {
    let reference = id.to_string();
    world.request(&Request::RemoveNetwork { reference })
}

fn named(network: &str) -> NetworkUse {
    NetworkUse {
        network: network.to_owned(),
        ..NetworkUse::default()
    }
}

fn member(name: &str, node: &NodeId, networks: Vec<NetworkUse>) -> ServiceSpec {
    let mut spec = container(name, node, RestartCondition::None);
    spec.endpoint_mode = EndpointMode::DnsRoundRobin;
    spec.task.networks = networks;
    spec
}

/// Starts a container and returns the IPv4 addresses of its task.
fn start(world: &mut World, id: &ServiceId) -> Result<Vec<String>, Rejection> {
    world.request(&Request::ChangeContainer {
        of: ContainerScope::Cluster,
        reference: container_id(id),
        change: START,
    })?;
    world.run_workers();
    let task = tasks(world, id).pop().unwrap();
    let addresses = task.attachments.iter().filter_map(|held| held.addresses.v4);
    Ok(addresses.map(|address| address.to_string()).collect())
}

#[test]
fn two_nodes_use_the_same_name_and_subnet() {
    let (mut world, nodes) = with_nodes(&["a", "b"]);
    let shared = NetworkSpec {
        name: "shared".to_owned(),
        ..NetworkSpec::default()
    };
    create_network(&mut world, shared).unwrap();
    let mut networks = Vec::new();
    for node in &nodes {
        networks.push(create_network(&mut world, bridge("app", node)).unwrap());
        let id = create(
            &mut world,
            member("web", node, vec![named("app"), named("shared")]),
        );
        assert_eq!(start(&mut world, &id).unwrap()[0], "172.30.0.2");
    }
    let tables = tables_for(world.view(), &nodes[0]);
    assert_eq!(
        tables.networks[&networks[0]].host_gateways[0].to_string(),
        "172.30.0.1"
    );
    assert!(!tables.networks.contains_key(&networks[1]));
    let remote = tables
        .places
        .values()
        .find(|place| place.node == nodes[1])
        .unwrap();
    assert_eq!(
        (remote.addresses.len(), remote.encrypted.len()),
        (0, 1),
        "only `shared` is routed"
    );

    let cluster_wide = NetworkSpec {
        node: None,
        ..bridge("wide", &nodes[0])
    };
    for (spec, field) in [
        (bridge("app", &nodes[0]), "name"),
        (bridge("shared", &nodes[0]), "name"),
        (bridge("other", &nodes[0]), "subnets[0]"),
        (cluster_wide, "subnets[0]"),
    ] {
        let rejection = create_network(&mut world, spec).unwrap_err();
        assert_eq!(
            (rejection.code, rejection.field.unwrap().as_str()),
            (RejectionCode::Conflict, field)
        );
    }
    let by_id = vec![named(networks[1].as_str())];
    let foreign = create(&mut world, member("foreign", &nodes[0], by_id));
    assert_eq!(
        start(&mut world, &foreign).unwrap_err().code,
        RejectionCode::NotFound
    );

    let reference = nodes[1].to_string();
    world
        .request(&Request::RemoveNode {
            reference,
            force: true,
        })
        .unwrap();
    assert!(world.view().network_of_node(&nodes[1], "app").is_none());
    assert!(world.view().network_of_node(&nodes[0], "app").is_some());
}

#[test]
fn services_cannot_use_a_nodes_network() {
    let (mut world, nodes) = with_nodes(&["a"]);
    let id = create_network(&mut world, bridge("app", &nodes[0])).unwrap();
    for (reference, code) in [
        ("app", RejectionCode::NotFound),
        (id.as_str(), RejectionCode::Invalid),
    ] {
        let mut spec = world::service("service", Mode::Global);
        spec.task.networks = vec![named(reference)];
        assert_eq!(
            world.request(&Request::CreateService { spec }).unwrap_err().code,
            code
        );
    }
}

#[test]
fn only_a_running_container_holds_its_network() {
    let (mut world, nodes) = with_nodes(&["a"]);
    let network = create_network(&mut world, bridge("app", &nodes[0])).unwrap();
    let id = create(
        &mut world,
        member("web", &nodes[0], vec![named(network.as_str())]),
    );
    start(&mut world, &id).unwrap();
    let in_use = remove_network(&mut world, &network).unwrap_err();
    assert_eq!(in_use.message, "network \"app\" is used by container \"web\"");
    change(&mut world, &id, stop());
    world.run_workers();
    remove_network(&mut world, &network).unwrap();
    assert_eq!(
        start(&mut world, &id).unwrap_err().message,
        "network app not found"
    );

    // A cluster network that takes the name must not let the container in.
    let private = NetworkSpec {
        name: "app".to_owned(),
        ..NetworkSpec::default()
    };
    create_network(&mut world, private).unwrap();
    assert_eq!(start(&mut world, &id).unwrap_err().code, RejectionCode::NotFound);

    assert!(change(&mut world, &id, Change::Disconnect("app".to_owned())));
    world.pass(Duration::from_secs(15));
    create_network(&mut world, bridge("new", &nodes[0])).unwrap();
    assert!(change(&mut world, &id, Change::Connect(Box::new(named("new")))));
    assert_eq!(start(&mut world, &id).unwrap(), ["172.30.0.2"]);
}

#[test]
fn only_a_running_container_holds_its_static_address() {
    let (mut world, nodes) = with_nodes(&["a"]);
    create_network(&mut world, bridge("app", &nodes[0])).unwrap();
    let mut used = named("app");
    used.addresses.v4 = "172.30.0.9".parse().ok();
    let old = create(&mut world, member("old", &nodes[0], vec![used.clone()]));
    assert_eq!(start(&mut world, &old).unwrap(), ["172.30.0.9"]);
    let new = create(&mut world, member("new", &nodes[0], vec![used]));
    let in_use = start(&mut world, &new).unwrap_err();
    assert!(in_use.message.starts_with("Address already in use"), "{in_use:?}");
    change(&mut world, &old, stop());
    world.run_workers();
    assert_eq!(start(&mut world, &new).unwrap(), ["172.30.0.9"]);
    assert_eq!(start(&mut world, &old).unwrap_err().code, RejectionCode::Conflict);
}

#[test]
fn ports_are_published_only_while_the_container_has_a_network() {
    let (mut world, nodes) = with_nodes(&["a"]);
    create_network(&mut world, bridge("app", &nodes[0])).unwrap();
    let mut spec = member("web", &nodes[0], Vec::new());
    spec.ports
        .extend(syntax::PortFields::split("8080:80").expand().unwrap());
    let id = create(&mut world, spec);
    let modes = |world: &World| -> Vec<PortMode> {
        let ports = &world.view().service(&id).unwrap().endpoint.ports;
        ports.iter().map(|port| port.mode).collect()
    };
    assert_eq!(modes(&world), [PortMode::Ingress]);
    change(&mut world, &id, Change::Disconnect(DEFAULT_BRIDGE.to_owned()));
    assert_eq!(modes(&world), []);
    change(&mut world, &id, Change::Connect(Box::new(named("app"))));
    assert_eq!(modes(&world), [PortMode::Host]);
}
