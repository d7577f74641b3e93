//! The host routes only subnets in use to the router, and adapts to foreign routes that overlap them, such as
//! a VPN's.

use std::net::IpAddr;
use std::os::fd::{AsFd as _, AsRawFd as _};

use shoal_overlay_net::address::{Mac, Prefix};
use shoal_overlay_net::desired::{PortKey, Protocol};
use shoal_overlay_net::rtnl::{Request, Route, RouteSocket, VethEnd, Via};

use crate::dns::lookup_a;
use crate::guards::ip;
use crate::world::{
    Container, HOST, OUTSIDE, TestConnection, World, request_tcp, serve, until, vip, with_host,
};

/// The index of the host's VPN link.
const LINK: u32 = 77;

fn send_in_host(world: &World, requests: &[Request<()>]) {
    let outside = world.outside.as_fd().as_raw_fd();
    let sent = world
        .host
        .enter(|| RouteSocket::open().unwrap().send(requests, |()| outside));
    assert_eq!(sent.unwrap().unwrap(), []);
}

/// Creates a VPN link with routes for these prefixes.
fn connect_vpn(world: &World, prefixes: &[&str]) {
    let end = |index, name: &str, last| VethEnd {
        index,
        name: name.to_owned(),
        mac: Mac([2, 0, 0, 0, 1, last]),
    };
    let pair = Request::AddVeth {
        here: end(LINK, "vpn0", 1),
        there: end(LINK, "vpn1", 2),
        namespace: (),
        mtu: 1400,
    };
    send_in_host(world, &[pair, Request::Up(LINK)]);
    // Use `ip`, because routes from our own requests would be marked as Shoal's.
    for prefix in prefixes {
        let added = std::process::Command::new("ip")
            .args(["route", "add", prefix, "dev", "vpn0"])
            .status()
            .unwrap();
        assert!(added.success(), "{prefix}");
    }
}

/// Returns Shoal's host routes (/32) into the IPv4 pool.
fn host_routes(world: &World) -> Vec<Prefix> {
    let routes = world.host.enter(|| RouteSocket::open().unwrap().routes());
    let routes: Vec<Route> = routes
        .unwrap()
        .unwrap()
        .into_iter()
        .filter(|route| route.ours)
        .map(|route| route.route)
        .collect();
    let single = routes.into_iter().filter(|route| {
        let to = route.to;
        to == Prefix::host(to.address()) && matches!(route.via, Via::Gateway(..))
    });
    let pool: Prefix = "10.128.0.0/12".parse().unwrap();
    single
        .map(|route| route.to)
        .filter(|to| pool.contains(to.address()))
        .collect()
}

async fn everything_works(world: &World, client: &Container, server: &Container) {
    for (number, host) in HOST.into_iter().enumerate() {
        let host: IpAddr = host.parse().unwrap();
        assert!(
            request_tcp(&world.outside, host, 8080).await.is_ok(),
            "a published port"
        );
        assert!(
            request_tcp(&world.host, vip("blue", 100)[number], 80)
                .await
                .is_ok(),
            "a VIP"
        );
        let direct = [server.v4(), server.v6()][number];
        assert!(request_tcp(&world.host, direct, 80).await.is_ok(), "a task");
        let outside: IpAddr = OUTSIDE[number].parse().unwrap();
        assert!(
            request_tcp(&client.namespace, outside, 81).await.is_ok(),
            "the world"
        );
    }
    let localhost = IpAddr::from([127, 0, 0, 1]);
    assert!(
        request_tcp(&world.host, localhost, 8080).await.is_ok(),
        "over the loopback device"
    );
    let expect = format!("NoError {}", server.v4());
    assert_eq!(lookup_a(&client.namespace, "web").await, expect);
}

#[test]
fn survives_overlapping_vpn_routes() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let server = world.container(11, &["blue"]).await;
        server.serve(80, "here");
        serve(&world.outside, 81, "outside");
        world.group("blue", 100, &[&server]).await;
        world.names("blue", &[("web", &[server.v4()])]).await;
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 8080,
        };
        world.publish(key, Some(100), &[(&server, 80)]).await;
        everything_works(&world, &client, &server).await;
        let host: IpAddr = HOST[0].parse().unwrap();
        let mut open = TestConnection::open(&world.outside, (host, 8080).into())
            .await
            .unwrap();
        let published = [Prefix::host(vip("ingress", 100)[0])];
        assert_eq!(host_routes(&world), published);
        for prefixes in [
            &["10.128.1.0/24", "fd00:1:0:17::/64"][..],
            // Next, routes that cover both `ingress` and `blue`, and then routes that cover only part of
            // `blue`.
            &["10.128.0.0/15", "fd00:1::/50"],
            &["10.128.1.8/29", "fd00:1:0:17::8/125"],
        ] {
            connect_vpn(&world, prefixes);
            // The published port must work at once, before Shoal has reacted to the new routes.
            for host in HOST {
                let host: IpAddr = host.parse().unwrap();
                assert!(
                    request_tcp(&world.outside, host, 8080).await.is_ok(),
                    "{host}, {prefixes:?}"
                );
            }
            let status = world.net().status();
            // The routes are added one by one, so a report may not list all of them yet.
            let is_overlap = |text: &str| {
                text.contains("the link vpn0 and the network blue")
                    && prefixes.iter().all(|prefix| text.contains(prefix))
            };
            until("all VPN routes are reported", || async {
                status
                    .borrow()
                    .problems
                    .iter()
                    .any(|problem| is_overlap(&problem.description))
            })
            .await;
            everything_works(&world, &client, &server).await;
            open.echo().await.unwrap();
            // Containers that start later are reachable too.
            let late = world.container(12, &["blue"]).await;
            late.serve(80, "late");
            assert!(request_tcp(&world.host, late.v4(), 80).await.is_ok());
            let id = late.endpoint.id.clone();
            drop(late);
            world.net().detach(&id).await.unwrap();
            // Unused addresses follow the VPN's route.
            let routes = host_routes(&world);
            assert!(routes.contains(&Prefix::host(server.v4())), "{routes:?}");
            assert!(!routes.contains(&"10.128.1.9/32".parse().unwrap()), "{routes:?}");
            send_in_host(&world, &[Request::RemoveLink(LINK)]);
            until("the extra routes are removed", || async {
                status.borrow().problems.is_empty() && host_routes(&world) == published
            })
            .await;
            everything_works(&world, &client, &server).await;
            open.echo().await.unwrap();
        }
        // Adapting to the VPN must not count as a repair. Repeated repairs trigger a backoff, which would
        // delay the reaction to the next route by a second.
        assert_eq!(world.net().status().borrow().healed, 0);
    });
}

#[test]
fn other_hosts_may_have_the_unused_addresses_of_a_pool() {
    with_host(|mut world| async move {
        let server = world.container(11, &["blue"]).await;
        server.serve(80, "server");
        serve(&world.outside, 81, "outside");
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 8080,
        };
        world.publish(key, Some(100), &[(&server, 80)]).await;
        // Remove the network `red` from this node, so that other hosts can use its subnets.
        world.change(|tables| drop(tables.networks.remove("red"))).await;
        for text in ["10.132.0.5", "fd00:1:0:99::5", "10.128.2.5"] {
            let other: IpAddr = text.parse().unwrap();
            let host: IpAddr = HOST[usize::from(other.is_ipv6())].parse().unwrap();
            ip(&world.outside, &format!("address add {other} dev lo"));
            for from in [&world.host, &server.namespace] {
                assert_eq!(
                    request_tcp(from, other, 81).await.unwrap(),
                    format!("outside {host}")
                );
            }
            let client = TestConnection::open_from(&world.outside, (other, 0).into(), (host, 8080).into());
            assert_eq!(client.await.unwrap().greeting, format!("server {other}"));
        }
    });
}
