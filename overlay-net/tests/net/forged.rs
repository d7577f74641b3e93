//! Bad input to encrypted networks: forged sources, replayed datagrams and a peer with the wrong key.
//!
//! A genuine datagram follows each forged one on the same path, so a forged one that got through would arrive
//! first.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use nix::sys::socket::{setsockopt, sockopt};
use shoal_overlay_net::namespace::Namespace;
use shoal_overlay_net::rtnl::{LinkAddress, Request, RouteSocket};
use shoal_overlay_net::wireguard::PublicKey;

use crate::cluster::{MESH_PORT, TUNNEL_PORT, with_cluster};
use crate::encrypted::{Capture, wait_reachable};
use crate::nodes::{as_first_node, vxlan_packet};
use crate::world::{DEADLINE, TestConnection, request_tcp};

/// Length of the Ethernet, IPv4 and UDP headers.
const HEADERS: usize = 42;

pub(crate) fn udp(namespace: &Namespace, port: u16) -> UdpSocket {
    let socket = namespace
        .enter(|| UdpSocket::bind(("0.0.0.0", port)))
        .unwrap()
        .unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket
}

pub(crate) fn next_text(socket: &UdpSocket) -> String {
    let mut bytes = [0; 100];
    let length = socket.recv(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

/// Opens a socket in a router that sends on one link, from any IPv4 address.
fn sending_as(router: &Namespace, link: &str, address: IpAddr) -> UdpSocket {
    let open = || {
        let on_loopback = Request::<()>::AddAddress(LinkAddress {
            link: 1,
            address,
            length: 32,
        });
        RouteSocket::open()
            .unwrap()
            .send(&[on_loopback], |()| -1)
            .unwrap();
        UdpSocket::bind((address, 0)).unwrap()
    };
    let socket = router.enter(open).unwrap();
    setsockopt(&socket, sockopt::BindToDevice, &link.into()).unwrap();
    socket
}

#[test]
fn node_address_gives_no_access_to_encrypted_network() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        let client = cluster.container(0, 10, &["sealed", "blue"]).await;
        let server = cluster.container(1, 11, &["sealed"]).await;
        let plain = cluster.container(1, 12, &["blue"]).await;
        server.serve(80, "server");
        wait_reachable(&client.namespace, server.v4()).await;
        let inbox = udp(&server.namespace, 90);
        let plain_inbox = udp(&plain.namespace, 90);
        let sender = as_first_node(&cluster);
        for (from, to) in client.addresses.iter().zip([&server, &plain]) {
            let packet = vxlan_packet(&cluster, from.v4.unwrap().into(), to);
            sender
                .send_to(&packet, (cluster.nodes[1].underlay, TUNNEL_PORT))
                .unwrap();
        }
        assert_eq!(next_text(&plain_inbox), "here");
        udp(&client.namespace, 0)
            .send_to(b"genuine", (server.v4(), 90))
            .unwrap();
        assert_eq!(next_text(&inbox), "genuine");
    });
}

#[test]
fn a_node_cannot_send_as_another_nodes_container() {
    with_cluster(3, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        let own = cluster.container(0, 10, &["sealed"]).await;
        let server = cluster.container(1, 11, &["sealed"]).await;
        let other = cluster.container(2, 12, &["sealed"]).await;
        server.serve(80, "server");
        wait_reachable(&own.namespace, server.v4()).await;
        let inbox = udp(&server.namespace, 90);
        let router = cluster.nodes[0].router();
        let outside_client = "192.0.2.9".parse().unwrap();
        for (link, allowed) in [("nodes-wg", own.v4()), ("nodes-inner", outside_client)] {
            for (source, text) in [(other.v4(), "forged"), (allowed, "genuine")] {
                sending_as(&router, link, source)
                    .send_to(text.as_bytes(), (server.v4(), 90))
                    .unwrap();
            }
            assert_eq!(next_text(&inbox), "genuine", "{link}");
        }
    });
}

#[test]
fn replayed_handshakes_and_data_are_ignored() {
    with_cluster(2, 0, |mut cluster| async move {
        let here = cluster.container(0, 10, &["sealed"]).await;
        let there = cluster.container(1, 11, &["sealed"]).await;
        there.serve(80, "server");
        let capture = Capture::start(&cluster.outside);
        cluster.enable_mesh().await;
        wait_reachable(&here.namespace, there.v4()).await;
        let mut frames: Vec<_> = capture.frames().collect();
        let sender = udp(&here.namespace, 0);
        let inbox = udp(&there.namespace, 90);
        sender.send_to(b"once", (there.v4(), 90)).unwrap();
        assert_eq!(next_text(&inbox), "once");
        frames.extend(capture.frames());
        frames.retain(|frame| frame.len() > HEADERS && frame[36..38] == MESH_PORT.to_be_bytes());
        let (initiations, others): (Vec<_>, Vec<_>) = frames.iter().partition(|frame| frame[HEADERS] == 1);
        assert!(!initiations.is_empty() && !others.is_empty());

        let mut open = TestConnection::open(&here.namespace, SocketAddr::new(there.v4(), 80))
            .await
            .unwrap();
        let stranger = udp(&cluster.outside, 0);
        for _ in 0..10 {
            for frame in initiations.iter().cycle().take(500).chain(&others) {
                let to = IpAddr::from(<[u8; 4]>::try_from(&frame[30..34]).unwrap());
                stranger.send_to(&frame[HEADERS..], (to, MESH_PORT)).unwrap();
            }
            open.echo().await.unwrap();
        }
        sender.send_to(b"next", (there.v4(), 90)).unwrap();
        assert_eq!(next_text(&inbox), "next");
    });
}

#[test]
fn peer_with_wrong_key_is_rejected_and_reported() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.nodes[1].listed_key = Some(PublicKey([9; 32]));
        cluster.enable_mesh().await;
        let server = cluster.container(0, 10, &["sealed"]).await;
        let client = cluster.container(1, 11, &["sealed"]).await;
        server.serve(80, "server");
        assert!(request_tcp(&client.namespace, server.v4(), 80).await.is_err());
        let peer = SocketAddr::new(cluster.nodes[1].underlay, MESH_PORT);
        let mut status = cluster.nodes[0].net.status();
        drop(
            status
                .wait_for(|status| status.unreachable.contains_key(&peer))
                .await
                .unwrap(),
        );
        cluster.nodes[1].listed_key = None;
        cluster.change(|_| {}).await;
        wait_reachable(&client.namespace, server.v4()).await;
    });
}
