//! Which networks are encrypted: new ones unless the user says otherwise, and whatever there is stays what it is.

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
fn new_networks_are_encrypted_unless_the_user_says_otherwise() {
    let mut world = World::new();
    world.carry_out(&first_entry());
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
        world.carry_out(&Request::CreateNetwork { spec });
        assert_eq!(is_encrypted(&world, "back"), expect, "{choice:?}");
        let reference = "back".to_owned();
        world.carry_out(&Request::RemoveNetwork { reference });
    }
    let spec = NetworkSpec {
        driver: NetworkDriver::Bridge,
        ..network("local", None)
    };
    world.carry_out(&Request::CreateNetwork { spec });
    assert!(is_encrypted(&world, "local"), "its published ports cross nodes");
}

/// A stack with one network.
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
fn a_stack_that_is_deployed_again_changes_nothing_about_its_networks() {
    let older = ENCRYPTED_NETWORKS - 1;
    // With what version and choice it was made, and what the file says at the next deploy.
    for (version, made, next, stays) in [
        (older, None, None, Some(false)),
        (older, None, Some("false"), Some(false)),
        (older, None, Some("true"), None),
        (ENTRY_VERSION, None, None, Some(true)),
        (ENTRY_VERSION, None, Some("true"), Some(true)),
        (ENTRY_VERSION, None, Some("false"), None),
        (ENTRY_VERSION, Some("0"), None, Some(false)),
        (ENTRY_VERSION, Some("0"), Some("false"), Some(false)),
    ] {
        let case = format!("made with {made:?} by version {version}, then {next:?}");
        let mut world = World::new();
        world.version = version;
        world.carry_out(&first_entry());
        assert_eq!(is_encrypted(&world, INGRESS), version == ENTRY_VERSION, "{case}");
        world.carry_out(&stack(made));
        world.version = ENTRY_VERSION;
        let before = world.store.view().network_by_name("app_in").unwrap().clone();
        match (world.plan(&stack(next)), stays) {
            (Ok((changes, _)), Some(expect)) => {
                world.apply(changes);
                assert_eq!(is_encrypted(&world, "app_in"), expect, "{case}");
                let after = world.store.view().network_by_name("app_in").unwrap();
                assert_eq!(after.status, before.status, "{case}");
                assert!(next.is_some() || after.spec == before.spec, "{case}");
            }
            (Err(refusal), None) => {
                assert!(
                    refusal.message.contains("fixed when it is made"),
                    "{case}: {refusal:?}"
                );
            }
            (other, _) => panic!("{case}: {other:?}"),
        }
    }
}
