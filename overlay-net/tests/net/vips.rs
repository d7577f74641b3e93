//! Connections to a VIP are balanced evenly, over both families and protocols, from containers, the host and
//! the backend itself. None is lost while backends change.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use shoal_overlay_net::desired::{Group, GroupId, PortKey, Protocol};

use crate::world::{Container, TestConnection, World, request_tcp, request_udp, until, vip, with_host};

/// Counts the responses of each backend.
async fn count_responses(from: &Container, to: std::net::IpAddr, times: usize) -> BTreeMap<String, usize> {
    let mut seen = BTreeMap::new();
    for _ in 0..times {
        let answer = request_tcp(&from.namespace, to, 80).await.unwrap();
        let (name, _) = answer.split_once(' ').unwrap();
        *seen.entry(name.to_owned()).or_default() += 1;
    }
    seen
}

#[test]
fn connections_are_spread_evenly() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let mut backends = Vec::new();
        for host in 11..15 {
            let backend = world.container(host, &["blue"]).await;
            backend.serve(80, &format!("b{host}"));
            backends.push(backend);
        }
        world
            .group("blue", 100, &backends.iter().collect::<Vec<_>>())
            .await;
        for to in vip("blue", 100) {
            let seen = count_responses(&client, to, 200).await;
            // Expect 50 each. A fair distribution falls outside these bounds once in ten million runs.
            assert!(
                seen.len() == 4 && seen.values().all(|n| (18..=88).contains(n)),
                "{seen:?}"
            );
            assert!(
                request_udp(&client.namespace, to, 80)
                    .await
                    .unwrap()
                    .starts_with('b')
            );
            let client = client.addresses[0]
                .iter()
                .find(|a| a.is_ipv4() == to.is_ipv4())
                .unwrap();
            let answer = request_tcp(&backends[0].namespace, to, 80).await.unwrap();
            assert!(!answer.contains(&client.to_string()));
        }
    });
}

#[test]
fn backend_sees_client_address_and_can_reach_itself() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let backend = world.container(11, &["blue"]).await;
        let stranger = world.container(12, &["red"]).await;
        backend.serve(80, "backend");
        world.group("blue", 100, &[&backend]).await;
        let sources = [
            (client.v4(), "169.254.200.1", "169.254.200.2"),
            (client.v6(), "fd00:1::1", "fd00:1::2"),
        ];
        for (to, (client_address, host, itself)) in vip("blue", 100).into_iter().zip(sources) {
            assert_eq!(
                request_tcp(&client.namespace, to, 80).await.unwrap(),
                format!("backend {client_address}")
            );
            assert_eq!(
                request_tcp(&world.host, to, 80).await.unwrap(),
                format!("backend {host}")
            );
            assert_eq!(
                request_tcp(&backend.namespace, to, 80).await.unwrap(),
                format!("backend {itself}")
            );
            assert_eq!(
                request_udp(&backend.namespace, to, 80).await.unwrap(),
                format!("backend {itself}")
            );
            request_tcp(&stranger.namespace, to, 80).await.unwrap_err();
        }
    });
}

#[test]
fn vip_without_backends_refuses_immediately() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        world.group("blue", 100, &[]).await;
        for to in vip("blue", 100) {
            let error = request_tcp(&client.namespace, to, 80).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "{error}");
            let error = request_udp(&client.namespace, to, 80).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "{error}");
            let error = request_tcp(&world.host, to, 80).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "{error}");
        }
    });
}

async fn set_backends(world: &mut World, active: &[&Container], draining: &[&Container]) {
    let addresses =
        |containers: &[&Container]| containers.iter().flat_map(|c| c.addresses[0].iter()).collect();
    let id: GroupId = "group-100/blue".parse().unwrap();
    let old = Arc::clone(&world.tables().groups[&id]);
    let group = Group {
        backends: addresses(active),
        draining: addresses(draining),
        ..(*old).clone()
    };
    world
        .change(|tables| {
            tables.groups.insert(id, Arc::new(group));
        })
        .await;
}

#[test]
fn no_connection_is_lost_while_backends_come_and_go() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let mut backends = Vec::new();
        for host in 11..16 {
            let backend = world.container(host, &["blue"]).await;
            backend.serve(80, &format!("b{host}"));
            backends.push(backend);
        }
        let all: Vec<&Container> = backends.iter().collect();
        world.group("blue", 100, &all).await;
        let asked = client.namespace.clone();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let fire = tokio::spawn(async move {
            let mut stopped = stopped;
            let mut count = 0_u32;
            while stopped.try_recv().is_err() {
                for to in vip("blue", 100) {
                    request_tcp(&asked, to, 80).await.unwrap();
                    request_udp(&asked, to, 80).await.unwrap();
                    count += 2;
                }
            }
            count
        });
        for round in 0..60 {
            let here = 1 + round % all.len();
            set_backends(&mut world, &all[..here], &all[here..]).await;
            tokio::task::yield_now().await;
        }
        stop.send(()).unwrap();
        let count = fire.await.unwrap();
        assert!(count >= 60, "only {count} connections were made meanwhile");
    });
}

#[test]
fn draining_backend_keeps_connections_until_stopped() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let old = world.container(11, &["blue"]).await;
        let new = world.container(12, &["blue"]).await;
        old.serve(80, "old");
        new.serve(80, "new");
        world.group("blue", 100, &[&old]).await;
        for to in vip("blue", 100).map(|to| SocketAddr::new(to, 80)) {
            set_backends(&mut world, &[&old], &[]).await;
            let mut before = TestConnection::open(&client.namespace, to).await.unwrap();
            assert!(before.greeting.starts_with("old "));
            set_backends(&mut world, &[&new], &[&old]).await;
            before.echo().await.unwrap();
            assert!(
                request_tcp(&client.namespace, to.ip(), 80)
                    .await
                    .unwrap()
                    .starts_with("new ")
            );
            before.echo().await.unwrap();
            set_backends(&mut world, &[&new], &[]).await;
            // Connections are closed in the background, after the tables are applied.
            let error = loop {
                if let Err(error) = before.echo().await {
                    break error;
                }
            };
            assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted, "{error}");
        }
    });
}

#[test]
fn idle_clients_are_disconnected_when_backend_stops() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let old = world.container(11, &["blue"]).await;
        let new = world.container(12, &["blue"]).await;
        old.serve(80, "old");
        for number in 0..2 {
            world.group("blue", 100, &[&old]).await;
            let vip = SocketAddr::new(vip("blue", 100)[number], 80);
            let direct = SocketAddr::new([old.v4(), old.v6()][number], 80);
            let elsewhere = SocketAddr::new([client.v4(), client.v6()][number], 81);
            if number == 0 {
                client.serve(81, "client");
            }
            let mut waiting = Vec::new();
            for (from, to) in [(&client, vip), (&client, direct), (&new, vip)] {
                waiting.push(TestConnection::open(&from.namespace, to).await.unwrap());
            }
            waiting.push(TestConnection::open(&world.host, vip).await.unwrap());
            let mut unharmed = TestConnection::open(&new.namespace, elsewhere).await.unwrap();
            set_backends(&mut world, &[&new], &[]).await;
            for conversation in &mut waiting {
                let error = conversation.wait().await.unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted, "{error}");
            }
            unharmed.echo().await.unwrap();
        }
    });
}

/// The test flushes the host's nftables, so the update fails there after it has succeeded in the router.
/// Clients of the removed backend must be disconnected anyway.
#[test]
fn clients_are_disconnected_even_if_later_step_fails() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let old = world.container(11, &["blue"]).await;
        let new = world.container(12, &["blue"]).await;
        old.serve(80, "old");
        new.serve(80, "new");
        world.group("blue", 100, &[&old]).await;
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 8080,
        };
        world.publish(key, None, &[(&old, 80)]).await;
        let to = SocketAddr::new(vip("blue", 100)[0], 80);
        let mut waiting = TestConnection::open(&client.namespace, to).await.unwrap();
        crate::heal::flush_ruleset(&world.host);
        let backends = |container: &Container| container.addresses[0].iter().collect::<Vec<_>>();
        let new_backends = backends(&new);
        world
            .change(|tables| {
                let id = "group-100/blue";
                let group = Arc::make_mut(tables.groups.get_mut(id).unwrap());
                group.backends = new_backends.iter().copied().collect();
                let port = Arc::make_mut(tables.ports.get_mut(&key).unwrap());
                port.backends = new_backends
                    .iter()
                    .map(|address| SocketAddr::new(*address, 80))
                    .collect();
            })
            .await;
        let error = waiting.wait().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted, "{error}");
        let host: std::net::IpAddr = crate::world::HOST[0].parse().unwrap();
        assert!(
            request_tcp(&world.outside, host, 8080)
                .await
                .unwrap()
                .starts_with("new ")
        );
    });
}

#[test]
fn udp_flow_moves_to_another_backend() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let old = world.container(11, &["blue"]).await;
        let new = world.container(12, &["blue"]).await;
        old.serve(80, "old");
        new.serve(80, "new");
        world.group("blue", 100, &[&old]).await;
        for to in vip("blue", 100) {
            set_backends(&mut world, &[&old], &[]).await;
            let local = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
            let socket = client
                .namespace
                .enter(|| std::net::UdpSocket::bind(local))
                .unwrap()
                .unwrap();
            socket.set_nonblocking(true).unwrap();
            let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
            socket.connect((to, 80)).await.unwrap();
            let request = || async {
                socket.send(b"who?").await.unwrap();
                let mut answer = [0; 100];
                let answered =
                    tokio::time::timeout(crate::world::RESPONSE_TIMEOUT, socket.recv(&mut answer)).await;
                answered.map_or(String::new(), |length| {
                    String::from_utf8_lossy(&answer[..length.unwrap()]).into_owned()
                })
            };
            assert!(request().await.starts_with("old "));
            set_backends(&mut world, &[&new], &[]).await;
            until("the new backend responds", || async {
                request().await.starts_with("new ")
            })
            .await;
        }
    });
}

#[test]
fn a_thousand_groups_and_one_change() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let backend = world.container(11, &["blue"]).await;
        backend.serve(80, "backend");
        world.group("blue", 100, &[&backend]).await;
        let many = |tables: &mut shoal_overlay_net::desired::Tables| {
            for number in 0..1000_u16 {
                let [high, low] = number.to_be_bytes();
                let backends = (0..10_u8)
                    .map(|n| std::net::IpAddr::from([10, 130 + n, high, low]))
                    .collect();
                let group = Group {
                    network: "red".parse().unwrap(),
                    vip: [std::net::IpAddr::from([10, 129, high, low])]
                        .into_iter()
                        .collect(),
                    backends,
                    draining: Default::default(),
                    records: Default::default(),
                };
                tables
                    .groups
                    .insert(format!("many-{number}/red").parse().unwrap(), Arc::new(group));
            }
        };
        let start = std::time::Instant::now();
        world.change(many).await;
        println!("a thousand groups of ten: {:?}", start.elapsed());
        let start = std::time::Instant::now();
        set_backends(&mut world, &[&backend, &client], &[]).await;
        println!("one change among them: {:?}", start.elapsed());
        set_backends(&mut world, &[&backend], &[]).await;
        assert!(
            request_tcp(&client.namespace, vip("blue", 100)[0], 80)
                .await
                .unwrap()
                .starts_with("backend ")
        );
    });
}
