//! Containers on a macvlan link, next to the other machines on the host's network.
//!
//! The host cannot reach them, because the kernel does not pass a parent link's own traffic to its macvlan
//! links.

use std::path::Path;

use shoal_overlay_net::desired::{MacvlanMode, Subinterface, SubinterfaceKind};

use crate::world::{Container, OUTSIDE, World, dual_stack, request_tcp, serve, with_host};

/// Returns a container whose first attachment is a macvlan link on `parent`.
fn macvlan_container(dir: &Path, parent: &str, host: u8) -> Container {
    let mut container = Container::new(dir, host, &["blue"]);
    let addresses = dual_stack(&format!("192.0.2.{host}"), &format!("2001:db8::{host:x}"));
    container.addresses[0] = addresses;
    let attachment = &mut container.endpoint.attachments[0];
    attachment.addresses = addresses;
    attachment.wire = Some(Subinterface {
        parent: parent.to_owned(),
        kind: SubinterfaceKind::Macvlan(MacvlanMode::Bridge),
        subnets: vec!["192.0.2.0/24".parse().unwrap(), "2001:db8::/64".parse().unwrap()],
        gateways: dual_stack(OUTSIDE[0], OUTSIDE[1]),
    });
    container
}

#[test]
fn macvlan_container_reaches_neighbours() {
    with_host(|world: World| async move {
        let [one, two] = [21, 22].map(|host| macvlan_container(world.dir(), "uplink", host));
        for container in [&one, &two] {
            world.net().attach(container.endpoint.clone()).await.unwrap();
        }
        one.serve(80, "one");
        serve(&world.outside, 80, "outside");
        for (own, [others, outside]) in [
            (one.v4(), [two.v4(), OUTSIDE[0].parse().unwrap()]),
            (one.v6(), [two.v6(), OUTSIDE[1].parse().unwrap()]),
        ] {
            let asked = [
                (&world.outside, own, format!("one {outside}")),
                (&two.namespace, own, format!("one {others}")),
                (&one.namespace, outside, format!("outside {own}")),
            ];
            for (from, to, expect) in asked {
                assert_eq!(request_tcp(from, to, 80).await.unwrap(), expect);
            }
        }
        // Attaching again changes nothing.
        world.net().attach(one.endpoint.clone()).await.unwrap();
        assert!(request_tcp(&world.outside, one.v4(), 80).await.is_ok());
    });
}

#[test]
fn reports_missing_parent_link() {
    with_host(|world: World| async move {
        let lost = macvlan_container(world.dir(), "eth9", 23);
        let error = world.net().attach(lost.endpoint.clone()).await.unwrap_err();
        assert!(error.to_string().contains("no link \"eth9\""), "{error}");
        // Other containers can still be attached.
        let there = macvlan_container(world.dir(), "uplink", 24);
        world.net().attach(there.endpoint.clone()).await.unwrap();
        there.serve(80, "there");
        assert!(request_tcp(&world.outside, there.v4(), 80).await.is_ok());
        // A VLAN is created, unless the kernel lacks the module.
        let vlan = macvlan_container(world.dir(), "uplink.7", 25);
        if let Err(error) = world.net().attach(vlan.endpoint.clone()).await {
            assert!(error.to_string().contains("no module 8021q"), "{error}");
        }
    });
}
