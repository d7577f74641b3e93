//! Reachability between containers, the host and the outside, and source address validation.
//!
//! Each case is tested with IPv4 and IPv6.

use std::net::IpAddr;

use shoal_overlay_net::rtnl::{LinkAddress, Request, RouteSocket};

use crate::world::{HOST, OUTSIDE, RESPONSE_TIMEOUT, request_tcp, request_udp, serve, until, with_host};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn networks_are_isolated() {
    with_host(|world| async move {
        let one = world.container(11, &["blue"]).await;
        let two = world.container(12, &["blue"]).await;
        let other = world.container(13, &["red"]).await;
        let apart = world.container(14, &["ingress"]).await;
        let together = world.container(15, &["ingress"]).await;
        for container in [&one, &two, &other, &apart, &together] {
            container.serve(80, "here");
        }
        for (to, from) in [(two.v4(), one.v4()), (two.v6(), one.v6())] {
            let expect = format!("here {from}");
            assert_eq!(request_tcp(&one.namespace, to, 80).await.unwrap(), expect);
            assert_eq!(request_udp(&one.namespace, to, 80).await.unwrap(), expect);
        }
        for (from, to) in [
            (&one, &other),
            (&other, &one),
            (&one, &apart),
            (&apart, &together),
        ] {
            for address in [to.v4(), to.v6()] {
                let refused = request_tcp(&from.namespace, address, 80).await.unwrap_err();
                assert_eq!(
                    refused.kind(),
                    std::io::ErrorKind::ConnectionRefused,
                    "{} {address}",
                    from.endpoint.id
                );
            }
        }
    });
}

#[test]
fn container_in_two_networks_reaches_both() {
    with_host(|world| async move {
        let both = world.container(11, &["blue", "red"]).await;
        let blue = world.container(12, &["blue"]).await;
        let red = world.container(13, &["red"]).await;
        blue.serve(80, "blue");
        red.serve(80, "red");
        both.serve(80, "both");
        for (server, name, own) in [(&blue, "blue", 0), (&red, "red", 1)] {
            for address in server.addresses[0].iter() {
                let from = both.addresses[own]
                    .iter()
                    .find(|a| a.is_ipv4() == address.is_ipv4())
                    .unwrap();
                assert_eq!(
                    request_tcp(&both.namespace, address, 80).await.unwrap(),
                    format!("{name} {from}")
                );
                assert!(
                    request_tcp(&server.namespace, from, 80)
                        .await
                        .unwrap()
                        .starts_with("both ")
                );
            }
        }
        // A shared container does not connect the two networks.
        request_tcp(&blue.namespace, red.v4(), 80).await.unwrap_err();
    });
}

#[test]
fn host_reaches_containers_and_containers_have_egress() {
    with_host(|world| async move {
        let open = world.container(11, &["blue"]).await;
        let closed = world.container(12, &["inner"]).await;
        serve(&world.outside, 80, "outside");
        serve(&world.host, 80, "host");
        open.serve(80, "open");
        for (number, address) in [open.v4(), open.v6()].into_iter().enumerate() {
            let host = ["169.254.200.1", "fd00:1::1"][number];
            assert_eq!(
                request_tcp(&world.host, address, 80).await.unwrap(),
                format!("open {host}")
            );
            // Egress is masqueraded with the host's address.
            let outside = ip(OUTSIDE[number]);
            assert_eq!(
                request_tcp(&open.namespace, outside, 80).await.unwrap(),
                format!("outside {}", HOST[number])
            );
            request_tcp(&closed.namespace, outside, 80).await.unwrap_err();
            // Containers cannot reach the host's own ports.
            request_tcp(&open.namespace, ip(HOST[number]), 80)
                .await
                .unwrap_err();
            request_tcp(&closed.namespace, ip(HOST[number]), 80)
                .await
                .unwrap_err();
        }
    });
}

#[test]
fn opened_host_ports_are_reachable() {
    with_host(|mut world| async move {
        let container = world.container(11, &["blue"]).await;
        serve(&world.host, 8053, "host");
        request_tcp(&container.namespace, ip(HOST[0]), 8053)
            .await
            .unwrap_err();
        world
            .change(|tables| {
                tables.node.open_host_ports = [(shoal_overlay_net::desired::Protocol::Tcp, 8053)].into();
            })
            .await;
        assert!(
            request_tcp(&container.namespace, ip(HOST[0]), 8053)
                .await
                .unwrap()
                .starts_with("host ")
        );
        request_udp(&container.namespace, ip(HOST[0]), 8053)
            .await
            .unwrap_err();
    });
}

#[test]
fn outside_cannot_route_to_containers() {
    with_host(|world| async move {
        let container = world.container(11, &["blue"]).await;
        container.serve(80, "here");
        // Make the outside machine route the containers' address pool through this host.
        let via = shoal_overlay_net::rtnl::Via::Gateway(2, ip(HOST[0]));
        let to = "10.128.0.0/12".parse().unwrap();
        let route = Request::<()>::SetRoute(shoal_overlay_net::rtnl::Route {
            to,
            via,
            source: None,
        });
        let failures = world
            .outside
            .enter(|| RouteSocket::open().unwrap().send(&[route], |()| -1))
            .unwrap();
        assert!(failures.unwrap().is_empty());
        request_tcp(&world.outside, container.v4(), 80).await.unwrap_err();
        request_udp(&world.outside, container.v4(), 80).await.unwrap_err();
    });
}

#[test]
fn drops_spoofed_source_addresses() {
    with_host(|world| async move {
        let good = world.container(11, &["blue"]).await;
        let bad = world.container(12, &["blue"]).await;
        let server = world.container(13, &["blue"]).await;
        for (stolen, own, to) in [
            (good.v4(), bad.v4(), server.v4()),
            (good.v6(), bad.v6(), server.v6()),
        ] {
            let length = if stolen.is_ipv4() { 32 } else { 128 };
            let address = Request::<()>::AddAddress(LinkAddress {
                link: 2,
                address: stolen,
                length,
            });
            let taken = bad
                .namespace
                .enter(|| RouteSocket::open().unwrap().send(&[address], |()| -1))
                .unwrap();
            assert!(taken.unwrap().is_empty());
            let bind = |address: IpAddr, port| std::net::UdpSocket::bind((address, port)).unwrap();
            let receiver = server.namespace.enter(|| bind(to, 90)).unwrap();
            for source in [stolen, own] {
                let socket = bad.namespace.enter(|| bind(source, 0)).unwrap();
                socket.send_to(source.to_string().as_bytes(), (to, 90)).unwrap();
            }
            // The spoofed datagram was sent first, so it would be received first if it had not been dropped.
            receiver.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
            let mut buffer = [0; 100];
            let (length, from) = receiver.recv_from(&mut buffer).unwrap();
            assert_eq!(
                (from.ip(), String::from_utf8_lossy(&buffer[..length]).into_owned()),
                (own, own.to_string())
            );
        }
    });
}

#[test]
fn detach_leaves_no_links_or_routes() {
    with_host(|world| async move {
        let links = || {
            world
                .router()
                .enter(|| RouteSocket::open().unwrap().links())
                .unwrap()
                .unwrap()
                .len()
        };
        let routes = || {
            world
                .router()
                .enter(|| RouteSocket::open().unwrap().routes())
                .unwrap()
                .unwrap()
                .len()
        };
        let before = (links(), routes());
        let container = world.container(11, &["blue", "red"]).await;
        assert_eq!(links(), before.0 + 2);
        // Attaching again changes nothing.
        world.net().attach(container.endpoint.clone()).await.unwrap();
        assert_eq!(links(), before.0 + 2);
        let id = container.endpoint.id.clone();
        drop(container);
        world.net().detach(&id).await.unwrap();
        until("the links are gone", || async { (links(), routes()) == before }).await;
        assert!(world.net().status().borrow().lost.is_empty());
    });
}

#[test]
fn reports_missing_namespace() {
    with_host(|world| async move {
        let container = world.unattached(11, &["blue"]);
        let endpoint = container.endpoint.clone();
        drop(container);
        let error = world.net().attach(endpoint).await.unwrap_err();
        assert!(error.to_string().contains("namespace is not there"), "{error}");
        let container = world.container(12, &["blue"]).await;
        let id = container.endpoint.id.clone();
        drop(container);
        until("the endpoint is reported as lost", || async {
            world.net().status().borrow().lost.contains_key(&id)
        })
        .await;
    });
}

/// Sets a sysctl in a container, as its runtime does before it is attached.
fn set_sysctl(container: &crate::world::Container, path: &str, value: &str) {
    let path = format!("/proc/sys/net/{path}");
    let written = container.namespace.enter(|| std::fs::write(&path, value));
    written.unwrap().unwrap();
}

#[test]
fn container_with_ipv6_disabled_has_ipv4() {
    with_host(|world| async move {
        let whole = world.container(11, &["blue"]).await;
        whole.serve(80, "whole");
        let mut all = Vec::new();
        for (host, setting) in [(12, "all"), (13, "default")] {
            let without = world.unattached(host, &["blue"]);
            set_sysctl(&without, &format!("ipv6/conf/{setting}/disable_ipv6"), "1");
            world.net().attach(without.endpoint.clone()).await.unwrap();
            let own = without.v4();
            assert_eq!(
                request_tcp(&without.namespace, whole.v4(), 80).await.unwrap(),
                format!("whole {own}")
            );
            assert!(world.net().status().borrow().lost.is_empty());
            all.push(without);
        }
        // Disabling IPv6 later does not cause endless repairs.
        set_sysctl(&whole, "ipv6/conf/all/disable_ipv6", "1");
        assert!(request_tcp(&whole.namespace, whole.v4(), 80).await.is_ok());
        assert!(world.net().status().borrow().lost.is_empty());
    });
}

#[test]
fn rejected_endpoint_does_not_affect_others() {
    with_host(|mut world| async move {
        let whole = world.container(11, &["blue"]).await;
        whole.serve(80, "whole");
        world.group("blue", 100, &[&whole]).await;
        let vip = crate::world::vip("blue", 100)[0];
        // The container already has a link named `eth0`.
        let blocked = world.unattached(12, &["blue"]);
        let block = |index, name: &str| {
            let end = |index, name: String, last| shoal_overlay_net::rtnl::VethEnd {
                index,
                name,
                mac: shoal_overlay_net::address::Mac([2, 0, 0, 0, 2, last]),
            };
            Request::AddVeth {
                here: end(index, name.to_owned(), 1),
                there: end(index + 1, format!("{name}-end"), 2),
                namespace: (),
                mtu: 1500,
            }
        };
        let inside = |request: Request<()>| {
            let home = std::os::fd::AsFd::as_fd(&blocked.namespace);
            let home = std::os::fd::AsRawFd::as_raw_fd(&home);
            let sent = blocked
                .namespace
                .enter(|| RouteSocket::open().unwrap().send(&[request], |()| home));
            assert_eq!(sent.unwrap().unwrap(), []);
        };
        inside(block(50, "eth0"));
        let refused = world.net().attach(blocked.endpoint.clone()).await.unwrap_err();
        assert!(
            matches!(refused, shoal_overlay_net::AttachError::Kernel { .. }),
            "{refused}"
        );
        assert!(
            world.net().status().borrow().lost.is_empty(),
            "a failed attach is rolled back"
        );
        // With a rejected endpoint in the desired state, the network still opens, repairs and attaches
        // others.
        world.reopen(&[&whole, &blocked]).await;
        let id = blocked.endpoint.id.clone();
        assert!(world.net().status().borrow().lost.contains_key(&id));
        let other = world.container(13, &["blue"]).await;
        world.group("blue", 100, &[&whole]).await;
        assert!(request_tcp(&other.namespace, vip, 80).await.is_ok());
        let before = world.net().status().borrow().healed;
        crate::heal::flush_ruleset(&world.router());
        let mut status = world.net().status();
        let healed = status.wait_for(|status| status.healed > before);
        drop(
            tokio::time::timeout(crate::world::DEADLINE, healed)
                .await
                .unwrap()
                .unwrap(),
        );
        assert!(request_tcp(&other.namespace, vip, 80).await.is_ok());
        // Once the conflicting link is gone, the endpoint is configured.
        inside(Request::RemoveLink(50));
        until("the endpoint is repaired", || async {
            world.net().status().borrow().lost.is_empty()
        })
        .await;
        assert!(request_tcp(&blocked.namespace, vip, 80).await.is_ok());
    });
}

/// Polls a request once, so that it is queued, and then drops it like a caller that stops waiting.
fn give_up(asked: impl Future) {
    let asked = std::pin::pin!(asked);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(asked.poll(&mut context).is_pending());
}

#[test]
fn abandoned_requests_do_not_block_others() {
    with_host(|world| async move {
        let whole = world.container(11, &["blue"]).await;
        whole.serve(80, "whole");
        let left = world.unattached(12, &["blue"]);
        let next = world.unattached(13, &["blue"]);
        let links = || {
            let links = left.namespace.enter(|| RouteSocket::open().unwrap().links());
            links.unwrap().unwrap().len()
        };
        let before = links();
        give_up(world.net().attach(left.endpoint.clone()));
        world.net().attach(next.endpoint.clone()).await.unwrap();
        assert!(request_tcp(&next.namespace, whole.v4(), 80).await.is_ok());
        assert_eq!(links(), before, "an abandoned attach is dropped");
        world.net().attach(left.endpoint.clone()).await.unwrap();
        assert!(request_tcp(&left.namespace, whole.v4(), 80).await.is_ok());
        // An abandoned `apply` still takes effect, because callers do not retry it.
        let mut tables = world.tables().clone();
        tables.revision.index += 1;
        give_up(world.net().apply(std::sync::Arc::new(tables.clone())));
        world.net().detach(&left.endpoint.id).await.unwrap();
        assert_eq!(world.net().status().borrow().revision, tables.revision);
    });
}

#[test]
fn attaches_concurrent_containers() {
    with_host(|world| async move {
        let whole = world.container(11, &["blue"]).await;
        whole.serve(80, "whole");
        let all: Vec<_> = (0..20).map(|n| world.unattached(20 + n, &["blue"])).collect();
        let gone = world.unattached(50, &["blue"]);
        let ended = gone.endpoint.clone();
        drop(gone);
        let attach = |endpoint| {
            let net = world.net().clone();
            tokio::task::spawn_local(async move { net.attach(endpoint).await })
        };
        let asked: Vec<_> = all
            .iter()
            .map(|container| attach(container.endpoint.clone()))
            .collect();
        let refused = attach(ended).await.unwrap();
        assert!(matches!(
            refused,
            Err(shoal_overlay_net::AttachError::Gone { .. })
        ));
        for attached in asked {
            attached.await.unwrap().unwrap();
        }
        for container in &all {
            assert!(request_tcp(&container.namespace, whole.v4(), 80).await.is_ok());
        }
        assert!(world.net().status().borrow().lost.is_empty());
    });
}
