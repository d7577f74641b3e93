//! Tests that new networks are encrypted by default, and that existing ones keep their setting.

use super::*;

fn network(name: &str, choice: Option<&str>) -> NetworkSpec {
    NetworkSpec {
        name: name.to_owned(),
        options: choice
            .map(|choice| (ENCRYPTED.to_owned(), choice.to_owned()))
            .into_iter()
            .collect(),
        ..NetworkSpec::default()
    }
}

fn is_encrypted(world: &World, name: &str) -> bool {
    let view = world.store.view();
    view.network_by_name(name).unwrap().spec.is_encrypted()
}

#[test]
fn new_networks_are_encrypted_by_default() {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    assert!(is_encrypted(&world, INGRESS));
    for (choice, expect) in [
        (None, true),
        (Some(""), true),
        (Some("true"), true),
        (Some("false"), false),
        (Some("False"), false),
        (Some("0"), false),
    ] {
        let spec = network("back", choice);
        world.execute(&Request::CreateNetwork { spec });
        assert_eq!(is_encrypted(&world, "back"), expect, "{choice:?}");
        let reference = "back".to_owned();
        world.execute(&Request::RemoveNetwork { reference });
    }
    let spec = NetworkSpec {
        driver: NetworkDriver::Bridge,
        ..network("local", None)
    };
    world.execute(&Request::CreateNetwork { spec });
    assert!(is_encrypted(&world, "local"), "its published ports cross nodes");
}

/// Returns a deploy request for a stack with one network.
fn stack(choice: Option<&str>) -> Request {
    let mut service = web();
    service.task.networks = vec![NetworkUse {
        network: "in".to_owned(),
        ..NetworkUse::default()
    }];
    let spec = StackSpec {
        name: "app".to_owned(),
        services: [("web".to_owned(), service)].into(),
        networks: [("in".to_owned(), StackNetwork::Own(network("", choice)))].into(),
        ..StackSpec::default()
    };
    Request::DeployStack { spec, prune: false }
}

#[test]
fn redeploy_keeps_encryption() {
    // Stands for a network that was stored before networks had the option.
    const UNSET: &str = "false";
    // Columns: the `encrypted` option at creation, the option at the redeploy, and whether the network is then
    // encrypted (`None` if the redeploy is rejected).
    for (created, next, stays) in [
        (Some(UNSET), None, Some(false)),
        (Some(UNSET), Some("false"), Some(false)),
        (Some(UNSET), Some("true"), None),
        (None, None, Some(true)),
        (None, Some("true"), Some(true)),
        (None, Some("false"), None),
        (Some("0"), None, Some(false)),
        (Some("0"), Some("false"), Some(false)),
    ] {
        let case = format!("made with {created:?}, then {next:?}");
        let mut world = World::new();
        world.execute(&bootstrap_request());
        assert!(is_encrypted(&world, INGRESS), "{case}");
        world.execute(&stack(created));
        if created == Some(UNSET) {
            let mut network = Network::clone(world.store.view().network_by_name("app_in").unwrap());
            network.spec.options.clear();
            world.apply(vec![network.into()]);
        }
        let before = world.store.view().network_by_name("app_in").unwrap().clone();
        match (world.plan(&stack(next)), stays) {
            (Ok((changes, _)), Some(expect)) => {
                world.apply(changes);
                assert_eq!(is_encrypted(&world, "app_in"), expect, "{case}");
                let after = world.store.view().network_by_name("app_in").unwrap();
                assert_eq!(after.status, before.status, "{case}");
                assert!(next.is_some() || after.spec == before.spec, "{case}");
            }
            (Err(rejection), None) => {
                assert!(
                    rejection
                        .message
                        .contains("cannot be changed after it is created"),
                    "{case}: {rejection:?}"
                );
            }
            (other, _) => panic!("{case}: {other:?}"),
        }
    }
}
