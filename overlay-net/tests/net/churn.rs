//! Containers and backends that come and go cause neither repairs nor full checks, and their clients are
//! disconnected whenever they connected.

use std::io;
use std::net::{IpAddr, SocketAddr};

use shoal_overlay_net::desired::{PortKey, Protocol};
use shoal_overlay_net::rtnl::RouteSocket;

use crate::cluster::with_cluster;
use crate::world::{HOST, TestConnection, World, request_tcp, until, vip, with_host};

fn router_links(world: &World) -> usize {
    let links = world.router().enter(|| RouteSocket::open().unwrap().links());
    links.unwrap().unwrap().len()
}

/// Waits until the engine has handled all earlier notifications, and returns its number of full checks. It
/// handles them before it reports a container that exits later.
async fn full_checks(world: &World, host: u8) -> u64 {
    let container = world.container(host, &["red"]).await;
    let id = container.endpoint.id.clone();
    drop(container);
    let status = world.net().status();
    until("the exit is reported", || async {
        status.borrow().lost.contains_key(&id)
    })
    .await;
    world.net().detach(&id).await.unwrap();
    status.borrow().full_checks
}

#[test]
fn replacing_containers_needs_no_full_check() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        // The end of duplicate address detection changes the host's routes, which does need a full check.
        until("the uplink has its link-local address", || async {
            let addresses = RouteSocket::open().unwrap().local_v6_addresses().unwrap();
            addresses
                .iter()
                .any(|address| matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()))
        })
        .await;
        let links = router_links(&world);
        let before = full_checks(&world, 11).await;
        for host in 20..25 {
            let backend = world.container(host, &["blue"]).await;
            backend.serve(80, "backend");
            world.group("blue", 100, &[&backend]).await;
            request_tcp(&client.namespace, vip("blue", 100)[0], 80)
                .await
                .unwrap();
            let idle = world.container(host + 10, &["blue"]).await;
            let id = idle.endpoint.id.clone();
            drop(idle);
            world.net().detach(&id).await.unwrap();
            until("the link is gone", || async {
                router_links(&world) == links + usize::from(host) - 19
            })
            .await;
            world.group("blue", 100, &[]).await;
        }
        assert_eq!(full_checks(&world, 12).await, before);
        assert_eq!(world.net().status().borrow().healed, 0);
        assert_eq!(world.net().verify().await.unwrap().differences, [""; 0]);
    });
}

/// Each backend's stop causes a scan, so the connections are older than the recording rules, older than the
/// last scan, and newer than it.
#[test]
fn clients_are_disconnected_whenever_they_connected() {
    with_host(|mut world| async move {
        let client = world.container(10, &["blue"]).await;
        let mut backends = Vec::new();
        for number in 0..3 {
            let backend = world.container(11 + number, &["blue"]).await;
            backend.serve(80, "backend");
            world.group("blue", 100 + number, &[&backend]).await;
            backends.push(backend);
        }
        let open = async |to| {
            TestConnection::open(&client.namespace, SocketAddr::new(to, 80))
                .await
                .unwrap()
        };
        let mut old = [open(vip("blue", 100)[0]).await, open(vip("blue", 101)[1]).await];
        world
            .reopen(&[&client, &backends[0], &backends[1], &backends[2]])
            .await;
        for (number, connection) in (100..).zip(&mut old) {
            connection.echo().await.unwrap();
            world.group("blue", number, &[]).await;
            assert_aborted(connection).await;
        }
        let mut direct = open(backends[2].v6()).await;
        world.group("blue", 102, &[]).await;
        assert_aborted(&mut direct).await;
    });
}

#[test]
fn udp_flow_follows_a_published_port_to_its_new_vip() {
    with_host(|mut world| async move {
        let old = world.container(11, &["blue"]).await;
        let new = world.container(12, &["blue"]).await;
        old.serve(80, "old");
        new.serve(80, "new");
        // The first scan makes the older destinations known.
        world.group("blue", 100, &[&old]).await;
        let to = SocketAddr::new(old.v4(), 80);
        let mut first = TestConnection::open(&new.namespace, to).await.unwrap();
        world.group("blue", 100, &[]).await;
        assert_aborted(&mut first).await;
        let key = PortKey {
            protocol: Protocol::Udp,
            address: None,
            port: 8080,
        };
        let socket = world
            .outside
            .enter(|| std::net::UdpSocket::bind("0.0.0.0:0"))
            .unwrap()
            .unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        for (vip, backend, name) in [(100, &old, "old "), (101, &new, "new ")] {
            // The old backend stays in use, so only the VIP's connections are flushed.
            world.group("blue", 102, &[&old]).await;
            world.publish(key, Some(vip), &[(backend, 80)]).await;
            until("the backend responds", || async {
                socket.send_to(b"who?", (HOST[0], key.port)).await.unwrap();
                let mut response = [0; 100];
                let received =
                    tokio::time::timeout(crate::world::RESPONSE_TIMEOUT, socket.recv(&mut response));
                matches!(received.await, Ok(Ok(_))) && response.starts_with(name.as_bytes())
            })
            .await;
        }
    });
}

#[test]
fn batched_flushes_disconnect_clients_of_every_released_address() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let mut servers = Vec::new();
        for host in 11..14 {
            let server = cluster.container(1, host, &["blue"]).await;
            server.serve(80, "server");
            let connection = TestConnection::open(&client.namespace, SocketAddr::new(server.v4(), 80));
            servers.push((connection.await.unwrap(), server));
        }
        for (_, server) in &servers {
            cluster.nodes[1].container_addresses.remove(&server.v4());
            cluster.change(|_| {}).await;
        }
        for (connection, _) in &mut servers {
            assert_aborted(connection).await;
        }
    });
}

async fn assert_aborted(connection: &mut TestConnection) {
    let error = connection.wait().await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted, "{error}");
}
