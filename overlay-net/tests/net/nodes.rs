//! Containers, VIPs and published ports across nodes: reachability, source addresses and MTU.
//!
//! Tested with IPv4 and IPv6 in containers and, where it matters, between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use shoal_overlay_net::Problem;
use shoal_overlay_net::desired::{PortKey, Protocol, Tables, Tunnel};
use shoal_overlay_net::rtnl::{Request, RouteSocket};

use crate::cluster::{Cluster, TUNNEL_PORT, with_cluster};
use crate::world::{
    Container, DEADLINE, OUTSIDE, RESPONSE_TIMEOUT, TestConnection, request_tcp, request_udp, until, vip,
};

const PORT: PortKey = PortKey {
    protocol: Protocol::Tcp,
    address: None,
    port: 8080,
};

#[test]
fn networks_span_nodes_and_stay_isolated() {
    for family in [0, 1] {
        with_cluster(2, family, |mut cluster| async move {
            let here = cluster.container(0, 11, &["blue"]).await;
            let there = cluster.container(1, 12, &["blue", "red"]).await;
            let other = cluster.container(1, 13, &["red"]).await;
            for container in [&here, &there, &other] {
                container.serve(80, "here");
            }
            for (from, to) in [(&here, &there), (&there, &here)] {
                for (own, address) in [(from.v4(), to.v4()), (from.v6(), to.v6())] {
                    let expect = format!("here {own}");
                    assert_eq!(request_tcp(&from.namespace, address, 80).await.unwrap(), expect);
                    assert_eq!(request_udp(&from.namespace, address, 80).await.unwrap(), expect);
                }
            }
            for (from, to) in [(&here, &other), (&other, &here)] {
                for address in [to.v4(), to.v6()] {
                    let refused = request_tcp(&from.namespace, address, 80).await.unwrap_err();
                    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused, "{address}");
                }
            }
        });
    }
}

#[test]
fn vip_balances_across_nodes() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["blue"]).await;
        near.serve(80, "near");
        far.serve(80, "far");
        cluster.group("blue", 100, &[&near, &far]).await;
        for (to, own) in vip("blue", 100).into_iter().zip([client.v4(), client.v6()]) {
            let mut seen = BTreeSet::new();
            for _ in 0..40 {
                seen.insert(request_tcp(&client.namespace, to, 80).await.unwrap());
            }
            assert_eq!(
                seen,
                BTreeSet::from([format!("near {own}"), format!("far {own}")])
            );
            for node in 0..2 {
                for _ in 0..10 {
                    let host = cluster.nodes[node].host.clone();
                    assert!(request_tcp(&host, to, 80).await.is_ok(), "from host {node}");
                }
            }
        }
    });
}

#[test]
fn published_port_works_on_every_node_and_keeps_client_address() {
    for family in [0, 1] {
        with_cluster(3, family, |mut cluster| async move {
            let near = cluster.container(0, 11, &["blue"]).await;
            let far = cluster.container(1, 12, &["inner"]).await;
            near.serve(80, "near");
            far.serve(80, "far");
            // The third node has no backend.
            cluster.publish(PORT, 100, &[&near, &far], 80).await;
            for node in &cluster.nodes {
                for address in node.addresses {
                    assert_both_serve(&cluster.outside, address, None).await;
                }
                let clients = cluster
                    .nodes
                    .iter()
                    .filter(|client| client.underlay != node.underlay);
                for client in clients {
                    let own = client.addresses[0];
                    assert_both_serve(&client.host, node.addresses[0], Some(own)).await;
                }
                // From the node itself, through its own address and through loopback.
                assert_both_serve(&node.host, node.addresses[0], None).await;
                for localhost in ["127.0.0.1", "::1"] {
                    assert_both_serve(&node.host, localhost.parse().unwrap(), None).await;
                }
            }
        });
    }
}

/// Asserts that both backends respond and, if `own` is set, see that client address.
async fn assert_both_serve(from: &shoal_overlay_net::namespace::Namespace, to: IpAddr, own: Option<IpAddr>) {
    let mut names = BTreeSet::new();
    for _ in 0..30 {
        let answer = request_tcp(from, to, 8080)
            .await
            .unwrap_or_else(|error| panic!("{to}: {error}"));
        let (name, client) = answer.split_once(' ').unwrap();
        names.insert(name.to_owned());
        if let Some(own) = own {
            assert_eq!(client, own.to_string(), "{name} by {to}");
        }
    }
    assert_eq!(names.len(), 2, "{to}: {names:?}");
}

#[test]
fn published_port_balances_by_task_not_by_node() {
    with_cluster(3, 0, |mut cluster| async move {
        let mut tasks = Vec::new();
        for (node, host) in [(0, 11), (1, 12), (1, 13), (1, 14)] {
            let task = cluster.container(node, host, &["blue"]).await;
            task.serve(80, &format!("task{host}"));
            tasks.push(task);
        }
        cluster
            .publish(PORT, 100, &tasks.iter().collect::<Vec<_>>(), 80)
            .await;
        for node in &cluster.nodes {
            let mut seen: BTreeMap<String, usize> = BTreeMap::new();
            for _ in 0..400 {
                let answer = request_tcp(&cluster.outside, node.addresses[0], 8080)
                    .await
                    .unwrap();
                *seen.entry(answer).or_default() += 1;
            }
            // Expect 100 each; the bounds are six standard deviations away. Balancing by node would give the
            // first task 200.
            let is_even = seen.len() == 4 && seen.values().all(|count| (48..=152).contains(count));
            assert!(is_even, "by {}: {seen:?}", node.underlay);
        }
    });
}

/// Other nodes accept tunnel datagrams only from advertised addresses.
#[test]
fn tunnel_sends_from_advertised_address() {
    with_cluster(2, 0, |mut cluster| async move {
        let host = &cluster.nodes[0].host;
        let other = cluster.nodes[1].underlay;
        for words in [
            "address add 192.0.2.77/32 dev lo".to_owned(),
            format!("route add {other} via 192.0.2.9 src 192.0.2.77"),
        ] {
            let run = || {
                std::process::Command::new("ip")
                    .args(words.split(' '))
                    .status()
                    .unwrap()
            };
            assert!(host.enter(run).unwrap().success(), "{words}");
        }
        let here = cluster.container(0, 11, &["blue"]).await;
        let there = cluster.container(1, 12, &["blue"]).await;
        there.serve(80, "there");
        let answer = request_tcp(&here.namespace, there.v4(), 80).await.unwrap();
        assert_eq!(answer, format!("there {}", here.v4()));
    });
}

#[test]
fn backend_sees_external_client_address() {
    with_cluster(2, 0, |mut cluster| async move {
        let far = cluster.container(1, 12, &["blue"]).await;
        far.serve(80, "far");
        cluster.publish(PORT, 100, &[&far], 80).await;
        let entry = cluster.nodes[0].addresses;
        for (to, own) in entry.into_iter().zip(["192.0.2.9", "2001:db8::9"]) {
            assert_eq!(
                request_tcp(&cluster.outside, to, 8080).await.unwrap(),
                format!("far {own}")
            );
        }
    });
}

/// A client may connect to several nodes from the same source port. A load balancer in front of the cluster
/// does so routinely, because its kernel picks source ports per destination.
#[test]
fn a_client_may_use_one_port_towards_all_nodes() {
    with_cluster(3, 0, |mut cluster| async move {
        let task = cluster.container(2, 12, &["blue"]).await;
        task.serve(80, "task");
        cluster.publish(PORT, 100, &[&task], 80).await;
        let mut open = Vec::new();
        for node in &cluster.nodes {
            for (address, own) in node.addresses.into_iter().zip(OUTSIDE) {
                // Connect normally first, so that the node's MAC address is cached. NDP cannot resolve it for
                // a source address from another link.
                request_tcp(&cluster.outside, address, 8080).await.unwrap();
                let own = SocketAddr::new(own.parse().unwrap(), 40_000);
                let to = SocketAddr::new(address, 8080);
                let opened = TestConnection::open_from(&cluster.outside, own, to).await;
                open.push(opened.unwrap_or_else(|error| panic!("{to}: {error}")));
            }
        }
        for conversation in &mut open {
            conversation.echo().await.unwrap();
        }
    });
}

#[test]
fn large_transfers_arrive_intact() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let server = cluster.container(1, 11, &["blue"]).await;
        server.serve(80, "server");
        cluster.publish(PORT, 100, &[&server], 80).await;
        let entry = cluster.nodes[0].addresses;
        for (from, to) in [
            (&client.namespace, SocketAddr::new(server.v4(), 80)),
            (&client.namespace, SocketAddr::new(server.v6(), 80)),
            (&cluster.outside, SocketAddr::new(entry[0], 8080)),
            (&cluster.outside, SocketAddr::new(entry[1], 8080)),
        ] {
            let mut open = TestConnection::open(from, to).await.unwrap();
            open.echo_bytes(1 << 20).await.unwrap();
        }
    });
}

/// Returns a VXLAN packet for the tunnel, containing a UDP datagram.
pub(crate) fn vxlan_packet(cluster: &Cluster, from: IpAddr, to: &Container) -> Vec<u8> {
    let (IpAddr::V4(node), IpAddr::V4(from), IpAddr::V4(to)) = (cluster.nodes[1].underlay, from, to.v4())
    else {
        panic!("expected IPv4");
    };
    let mut bytes = vec![8, 0, 0, 0, 0, 0, 7, 0];
    bytes.extend([2, 0x4e]);
    bytes.extend(node.octets());
    bytes.extend([2, 0x4e, 192, 0, 2, 2, 8, 0]);
    // IPv4 of 32 bytes: UDP from port 9 to 90, without a checksum, and four bytes of content.
    let mut header = vec![0x45, 0, 0, 32, 0, 0, 0, 0, 64, 17, 0, 0];
    header.extend(from.octets());
    header.extend(to.octets());
    let sum: u32 = header
        .chunks(2)
        .map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]))
        .sum();
    let sum = !u16::try_from((sum & 0xffff) + (sum >> 16)).unwrap();
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    bytes.extend(header);
    bytes.extend([0, 9, 0, 90, 0, 12, 0, 0]);
    bytes.extend(b"here");
    bytes
}

/// Returns a socket on the outside machine that sends with the first node's address.
pub(crate) fn as_first_node(cluster: &Cluster) -> UdpSocket {
    let address = cluster.nodes[0].underlay;
    let open = || {
        std::fs::write("/proc/sys/net/ipv4/ip_nonlocal_bind", "1").unwrap();
        UdpSocket::bind((address, 0)).unwrap()
    };
    let socket = cluster.outside.enter(open).unwrap();
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::IpTransparent, &true).unwrap();
    socket
}

#[test]
fn tunnel_accepts_packets_only_from_nodes() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let server = cluster.container(1, 11, &["blue"]).await;
        let receiver = server
            .namespace
            .enter(|| UdpSocket::bind((server.v4(), 90)))
            .unwrap()
            .unwrap();
        receiver.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
        let packet = vxlan_packet(&cluster, client.v4(), &server);
        let to = SocketAddr::new(cluster.nodes[1].underlay, TUNNEL_PORT);
        let mut received = [0; 10];
        // The datagram from an unknown source must not arrive.
        let stranger = cluster.outside.enter(|| UdpSocket::bind("0.0.0.0:0"));
        for (socket, arrives) in [
            (stranger.unwrap().unwrap(), false),
            (as_first_node(&cluster), true),
        ] {
            socket.send_to(&packet, to).unwrap();
            let got = receiver.recv_from(&mut received);
            assert_eq!(got.is_ok(), arrives, "{got:?}");
        }
    });
}

#[test]
fn closes_connections_to_a_removed_node() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["blue"]).await;
        near.serve(80, "near");
        far.serve(80, "far");
        cluster.group("blue", 100, &[&far]).await;
        let mut waiting = Vec::new();
        for to in [vip("blue", 100)[0], far.v4(), far.v6()] {
            let to = SocketAddr::new(to, 80);
            waiting.push(TestConnection::open(&client.namespace, to).await.unwrap());
        }
        cluster.nodes[1].container_addresses.clear();
        cluster.group("blue", 100, &[&near]).await;
        for open in &mut waiting {
            let error = open.wait().await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted, "{error}");
        }
        assert!(
            request_tcp(&client.namespace, vip("blue", 100)[0], 80)
                .await
                .unwrap()
                .starts_with("near ")
        );
    });
}

#[test]
fn repairs_tunnel_objects() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let server = cluster.container(1, 11, &["blue"]).await;
        server.serve(80, "server");
        cluster.publish(PORT, 100, &[&server], 80).await;
        let router = cluster.nodes[0].router();
        let far_router = cluster.nodes[1].router();
        let outside = cluster.outside.clone();
        let entry = cluster.nodes[0].addresses[0];
        let works = || async {
            request_tcp(&client.namespace, server.v4(), 80).await.is_ok()
                && request_tcp(&outside, entry, 8080).await.is_ok()
        };
        assert!(works().await);
        let tunnel = || {
            let link = RouteSocket::open().unwrap().link("nodes").unwrap();
            link.unwrap().index
        };
        let delete = |from: &shoal_overlay_net::namespace::Namespace,
                      make: &(dyn Fn(&mut RouteSocket) -> Request<()> + Sync)| {
            let sent = from.enter(|| {
                let mut socket = RouteSocket::open().unwrap();
                let request = make(&mut socket);
                socket.send(&[request], |()| -1).unwrap()
            });
            assert_eq!(sent.unwrap(), []);
        };
        let index = router.enter(tunnel).unwrap();
        let far = far_router.enter(tunnel).unwrap();
        let route = |socket: &mut RouteSocket| {
            let routes = socket.routes().unwrap().into_iter().map(|any| any.route);
            let mut routes = routes.filter(|route| route.to.contains(server.v4()) && route.to.length() == 32);
            Request::RemoveRoute(routes.next().unwrap())
        };
        let entries =
            |socket: &mut RouteSocket| Request::RemoveForwarding(socket.forwardings(index).unwrap()[0]);
        let rule = |socket: &mut RouteSocket| {
            let rules = socket.mark_rules().unwrap();
            assert_eq!(rules[0].mark, 0, "unmarked packets must skip the nodes' rules");
            Request::RemoveMarkRule(rules[1])
        };
        let marked =
            |socket: &mut RouteSocket| Request::RemoveMarkedRoute(socket.marked_routes().unwrap()[0]);
        let link = |_: &mut RouteSocket| Request::RemoveLink(far);
        delete(&router, &route);
        until("the route is back", works).await;
        delete(&router, &entries);
        until("the entry is back", works).await;
        delete(&far_router, &rule);
        until("the rule is back", works).await;
        delete(&far_router, &marked);
        until("the return route is back", works).await;
        delete(&far_router, &link);
        until("the link is back", works).await;
    });
}

#[test]
fn other_nodes_drop_a_container_before_it_is_stopped() {
    with_cluster(2, 0, |mut cluster| async move {
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["blue"]).await;
        cluster.group("blue", 100, &[&near, &far]).await;
        let net = cluster.nodes[1].net.clone();
        let addresses: Vec<IpAddr> = far.addresses[0].iter().collect();
        let left = tokio::spawn(async move {
            let start = std::time::Instant::now();
            net.leave(addresses).await;
            start.elapsed()
        });
        cluster.group("blue", 100, &[&near]).await;
        let waited = left.await.unwrap();
        assert!(waited < Duration::from_millis(900), "it waited for {waited:?}");
    });
}

/// A node drains a backend when the backend's node asks, even if it gets no network update, as when a disk or
/// a manager stalls.
#[test]
fn node_with_stale_tables_drains_backend_on_request() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let stays = cluster.container(0, 11, &["blue"]).await;
        let leaves = cluster.container(1, 12, &["blue"]).await;
        stays.serve(80, "stays");
        leaves.serve(80, "leaves");
        cluster.group("blue", 100, &[&stays, &leaves]).await;
        cluster.publish(PORT, 101, &[&stays, &leaves], 80).await;
        let ways = [
            (&client.namespace, vip("blue", 100)[0], 80),
            (&cluster.outside, cluster.nodes[0].addresses[0], PORT.port),
        ];
        let answering = async || {
            let mut names = BTreeSet::new();
            for (from, to, port) in ways.iter().flat_map(|way| [way; 32]) {
                let answer = request_tcp(from, *to, *port).await.unwrap();
                names.insert(answer.split(' ').next().unwrap().to_owned());
            }
            Vec::from_iter(names)
        };
        assert_eq!(answering().await, ["leaves", "stays"]);
        let addresses = leaves.addresses[0].iter().collect();
        cluster.nodes[1].net.leave(addresses).await;
        assert_eq!(answering().await, ["stays"]);
    });
}

/// `leave` waits for a pending TCP handshake. A distant client completes its handshake some time after its
/// connection was assigned a backend.
#[test]
fn a_container_is_not_stopped_during_a_handshake() {
    with_cluster(2, 0, |mut cluster| async move {
        let far = cluster.container(1, 12, &["blue"]).await;
        far.serve(80, "far");
        cluster.publish(PORT, 100, &[&far], 80).await;
        nft(
            &cluster.outside,
            "table inet slow { chain output { type filter hook output priority 0; tcp flags == ack drop; }; }",
        );
        let to = SocketAddr::new(cluster.nodes[0].addresses[0], 8080);
        let socket = cluster.outside.enter(tokio::net::TcpSocket::new_v4).unwrap();
        let _half_open = socket.unwrap().connect(to).await.unwrap();
        let drain = |tables: &mut Tables| {
            let port = Arc::make_mut(tables.ports.get_mut(&PORT).unwrap());
            port.draining.extend(std::mem::take(&mut port.backends));
        };
        cluster.change(drain).await;
        let start = std::time::Instant::now();
        let addresses = far.addresses[0].iter().collect();
        cluster.nodes[1].net.leave(addresses).await;
        assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
    });
}

/// Runs `nft` in a namespace.
pub(crate) fn nft(host: &shoal_overlay_net::namespace::Namespace, rules: &str) {
    let run = || std::process::Command::new("nft").arg(rules).status().unwrap();
    assert!(host.enter(run).unwrap().success(), "{rules}");
}

#[test]
fn reports_blocked_tunnel_on_both_nodes() {
    with_cluster(2, 0, |mut cluster| async move {
        let far = cluster.container(1, 12, &["blue"]).await;
        let drops = format!(
            "table inet wall {{ chain input {{ type filter hook input priority 0; policy accept; \
             udp dport {TUNNEL_PORT} drop; }}; }}"
        );
        nft(&cluster.nodes[1].host, &drops);
        // `leave` times out on the blocked tunnel, which makes the node probe the path immediately.
        let addresses: Vec<IpAddr> = far.addresses[0].iter().collect();
        for node in &cluster.nodes {
            node.net.leave(addresses.clone()).await;
        }
        for (node, words) in cluster
            .nodes
            .iter()
            .zip(["packets to it are lost", "no packets get through"])
        {
            let mut status = node.net.status();
            let named =
                |text: &str| text.contains(words) && text.contains(&format!("UDP port {TUNNEL_PORT}"));
            let found =
                status.wait_for(|status| status.problems.iter().any(|problem| named(&problem.description)));
            drop(tokio::time::timeout(DEADLINE, found).await.expect(words).unwrap());
        }
        nft(&cluster.nodes[1].host, "delete table inet wall");
        for node in &cluster.nodes {
            let mut status = node.net.status();
            let mended = status.wait_for(|status| status.problems.is_empty());
            drop(tokio::time::timeout(DEADLINE * 2, mended).await.unwrap().unwrap());
        }
    });
}

#[test]
fn discovers_and_reports_smaller_path_mtu() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let server = cluster.container(1, 11, &["blue"]).await;
        server.serve(80, "server");
        // The router in between drops large packets without sending ICMP errors.
        let narrow = || {
            let links = [2, 3].map(|link| Request::<()>::Mtu { link, mtu: 1400 });
            RouteSocket::open().unwrap().send(&links, |()| -1).unwrap()
        };
        assert_eq!(cluster.outside.enter(narrow).unwrap(), []);
        let silent = "table inet wall { chain output { type filter hook output priority 0; policy accept; \
                      meta l4proto { icmp, ipv6-icmp } drop; }; }";
        nft(&cluster.outside, silent);
        for (node, other) in [(0, 1), (1, 0)] {
            let name = cluster.nodes[other].underlay.to_string();
            let mut status = cluster.nodes[node].net.status();
            let named = |text: &str| text.contains(&name) && text.contains("path MTU");
            let found =
                status.wait_for(|status| status.problems.iter().any(|problem| named(&problem.description)));
            drop(tokio::time::timeout(DEADLINE * 2, found).await.unwrap().unwrap());
        }
        for to in [server.v4(), server.v6()] {
            let passes = || async {
                let open = TestConnection::open(&client.namespace, SocketAddr::new(to, 80)).await;
                open.unwrap().echo_bytes(1 << 20).await.is_ok()
            };
            until("packets fit the path MTU", passes).await;
        }
    });
}

#[test]
fn reports_tunnel_port_in_use() {
    with_cluster(1, 0, |mut cluster| async move {
        let port = TUNNEL_PORT + 1;
        let host = cluster.nodes[0].host.clone();
        let taken = host
            .enter(|| UdpSocket::bind(("0.0.0.0", port)))
            .unwrap()
            .unwrap();
        let mut tables = cluster.tables.clone();
        tables.revision.index += 1;
        tables.others.tunnel = cluster.nodes[0].tunnel.map(|tunnel| Tunnel { port, ..tunnel });
        let other = "192.0.2.99".parse().unwrap();
        tables.others.nodes.insert(other, []);
        let net = &cluster.nodes[0].net;
        net.apply(Arc::new(tables)).await.unwrap_err();
        let status = net.status();
        let named = |problem: &Problem| problem.remedy.contains(&format!("UDP port {port}"));
        until("the port is reported", || async {
            status.borrow().problems.iter().any(named)
        })
        .await;
        drop(taken);
        until("the tunnel exists", || async {
            !status.borrow().problems.iter().any(named)
        })
        .await;
        cluster.change(|tables| tables.revision.index += 1).await;
    });
}
