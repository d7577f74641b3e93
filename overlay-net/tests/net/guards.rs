//! Containers and users of a host are kept out of the data path's ports and of internal networks.
//!
//! A permitted datagram follows the forbidden ones, so a forbidden one that passed would be received first.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::sync::Arc;

use shoal_overlay_net::desired::{PortKey, Protocol};
use shoal_overlay_net::namespace::Namespace;

use crate::cluster::{MESH_PORT, TUNNEL_PORT, with_cluster};
use crate::forged::{next_text, udp};
use crate::nodes::{nft, vxlan_packet};
use crate::world::{HOST, OUTSIDE, request_tcp, request_udp, serve, vip, with_host};

const PORT: PortKey = PortKey {
    protocol: Protocol::Tcp,
    address: None,
    port: 8080,
};

/// Runs `ip` in a namespace.
pub(crate) fn ip(namespace: &Namespace, arguments: &str) {
    let run = || Command::new("ip").args(arguments.split(' ')).status().unwrap();
    assert!(namespace.enter(run).unwrap().success(), "{arguments}");
}

#[test]
fn containers_and_local_users_cannot_send_into_the_tunnel() {
    with_cluster(2, 0, |mut cluster| async move {
        let member = cluster.container(0, 10, &["inner"]).await;
        let server = cluster.container(1, 11, &["inner"]).await;
        let far = cluster.container(0, 12, &["red"]).await;
        let near = cluster.container(1, 13, &["red"]).await;
        let [first, second] = [0, 1].map(|node| &cluster.nodes[node]);
        ip(&second.host, "address add 198.51.100.3/24 dev uplink");
        let inbox = udp(&server.namespace, 90);
        let packet = vxlan_packet(&cluster, member.v4(), &server);
        for sender in [&far.namespace, &near.namespace, &first.host, &second.host] {
            for address in [second.underlay, IpAddr::from([198, 51, 100, 3])] {
                // Ignore the result: for a socket of the host itself, the firewall makes the send fail.
                let _sent = udp(sender, 0).send_to(&packet, (address, TUNNEL_PORT));
            }
        }
        udp(&member.namespace, 0)
            .send_to(b"member", (server.v4(), 90))
            .unwrap();
        assert_eq!(next_text(&inbox), "member");
    });
}

#[test]
fn containers_cannot_reach_mesh_port_except_on_other_hosts() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        cluster
            .change(|tables| tables.node.open_host_ports = [(Protocol::Udp, MESH_PORT)].into())
            .await;
        let far = cluster.container(0, 12, &["red"]).await;
        let near = cluster.container(1, 13, &["red"]).await;
        let node = &cluster.nodes[1];
        ip(&node.host, "address add 198.51.100.3/24 dev uplink");
        // Add a rule after Shoal's that redirects the test's datagrams, recognized by their length, from the
        // mesh port to port 90. Any that Shoal lets through can be received there.
        let divert = format!("udp dport {MESH_PORT} udp length 13 udp dport set 90");
        nft(
            &node.host,
            &format!(
                "table inet test {{ chain input {{ type filter hook input priority 10; {divert}; }}; }}"
            ),
        );
        let inbox = node
            .host
            .enter(|| std::net::UdpSocket::bind("[::]:90"))
            .unwrap()
            .unwrap();
        inbox.set_read_timeout(Some(crate::world::DEADLINE)).unwrap();
        for sender in [&far, &near] {
            for address in node
                .addresses
                .into_iter()
                .chain([IpAddr::from([198, 51, 100, 3])])
            {
                let socket = sender.namespace.enter(|| std::net::UdpSocket::bind("[::]:0"));
                socket
                    .unwrap()
                    .unwrap()
                    .send_to(b"guest", (address, MESH_PORT))
                    .unwrap();
            }
        }
        udp(&cluster.outside, 0)
            .send_to(b"other", (node.underlay, MESH_PORT))
            .unwrap();
        assert_eq!(next_text(&inbox), "other");
        for port in [TUNNEL_PORT, MESH_PORT] {
            serve(&cluster.outside, port, "outside");
            let answer = request_udp(&far.namespace, OUTSIDE[0].parse::<IpAddr>().unwrap(), port).await;
            assert_eq!(answer.unwrap(), format!("outside {}", HOST[0]));
        }
    });
}

#[test]
fn the_host_reaches_only_published_ports_of_an_internal_network() {
    with_host(|mut world| async move {
        let server = world.container(11, &["inner"]).await;
        server.serve(80, "published");
        server.serve(81, "private");
        world.group("inner", 100, &[&server]).await;
        world.publish(PORT, Some(101), &[(&server, 80)]).await;
        for address in [server.v4(), server.v6()].into_iter().chain(vip("inner", 100)) {
            let refused = request_tcp(&world.host, address, 81).await.unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{address}");
        }
        request_udp(&world.host, server.v4(), 80).await.unwrap_err();
        for address in HOST.into_iter().chain(["127.0.0.1", "::1"]) {
            let answer = request_tcp(&world.host, address.parse::<IpAddr>().unwrap(), PORT.port).await;
            assert!(answer.unwrap().starts_with("published "), "{address}");
        }
        world.change(|tables| tables.ports.clear()).await;
        request_tcp(&world.host, server.v4(), 80).await.unwrap_err();
    });
}

#[test]
fn host_reaches_only_published_ports_of_remote_networks() {
    with_cluster(2, 0, |mut cluster| async move {
        let server = cluster.container(1, 11, &["inner"]).await;
        server.serve(80, "published");
        server.serve(81, "private");
        cluster.publish(PORT, 101, &[&server], 80).await;
        let node = &cluster.nodes[0];
        let mut tables = cluster.tables.clone();
        tables.revision.index += 1;
        tables.networks.remove("inner");
        tables.others.tunnel = node.tunnel;
        let other = &cluster.nodes[1];
        tables
            .others
            .nodes
            .insert(other.underlay, other.container_addresses.clone());
        node.net.apply(Arc::new(tables)).await.unwrap();
        for address in [Ipv4Addr::LOCALHOST.into(), node.underlay] {
            let answer = request_tcp(&node.host, address, PORT.port).await;
            assert!(answer.unwrap().starts_with("published "), "{address}");
        }
        let refused = request_tcp(&node.host, server.v4(), 81).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    });
}
