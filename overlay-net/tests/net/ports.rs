//! Published ports, reached from outside, the host and containers, on all addresses or a specific one.
//!
//! External traffic comes from another namespace, because the host's connections to itself are never
//! forwarded.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, recv, sendto, socket_with,
};
use shoal_overlay_net::desired::{PortKey, Protocol};
use shoal_overlay_net::namespace::Namespace;

use crate::world::{HOST, OUTSIDE, World, request_tcp, request_udp, until, with_host};

fn key(protocol: Protocol, port: u16) -> PortKey {
    PortKey {
        protocol,
        address: None,
        port,
    }
}

fn hosts() -> impl Iterator<Item = (IpAddr, &'static str)> {
    HOST.into_iter()
        .zip(OUTSIDE)
        .map(|(host, outside)| (host.parse().unwrap(), outside))
}

#[test]
fn published_port_forwards_and_keeps_client_address() {
    with_host(|mut world: World| async move {
        let one = world.container(11, &["blue"]).await;
        let two = world.container(12, &["blue"]).await;
        let inner = world.container(13, &["inner"]).await;
        one.serve(80, "one");
        two.serve(80, "two");
        inner.serve(80, "inner");
        for protocol in Protocol::PROXIED {
            world
                .publish(key(protocol, 8080), Some(100), &[(&one, 80), (&two, 80)])
                .await;
        }
        world
            .publish(key(Protocol::Tcp, 8081), Some(101), &[(&inner, 80)])
            .await;
        for (host, outside) in hosts() {
            let mut seen = std::collections::BTreeSet::new();
            for _ in 0..40 {
                let answer = request_tcp(&world.outside, host, 8080).await.unwrap();
                let (name, from) = answer.split_once(' ').unwrap();
                assert_eq!(from, outside);
                seen.insert(name.to_owned());
            }
            assert_eq!(seen.len(), 2, "both backends serve");
            assert!(
                request_udp(&world.outside, host, 8080)
                    .await
                    .unwrap()
                    .ends_with(outside)
            );
            // From the host itself, by its own address, and from a container.
            assert!(
                request_tcp(&world.host, host, 8080)
                    .await
                    .unwrap()
                    .ends_with(&host.to_string())
            );
            assert!(request_tcp(&one.namespace, host, 8080).await.is_ok());
            // Published ports work in an internal network.
            assert_eq!(
                request_tcp(&world.outside, host, 8081).await.unwrap(),
                format!("inner {outside}")
            );
            let closed = request_tcp(&world.outside, host, 8082).await.unwrap_err();
            assert_eq!(closed.kind(), io::ErrorKind::ConnectionRefused);
        }
        world.change(|tables| tables.ports.clear()).await;
        for (host, _) in hosts() {
            let closed = request_tcp(&world.outside, host, 8080).await.unwrap_err();
            assert_eq!(closed.kind(), io::ErrorKind::ConnectionRefused);
        }
    });
}

/// Returns an SCTP INIT packet (RFC 9260, section 3.3.2), as a userspace SCTP stack would send it.
fn sctp_init(to: u16) -> Vec<u8> {
    let mut packet = [5000_u16.to_be_bytes(), to.to_be_bytes()].concat();
    packet.extend([0; 8]);
    packet.extend([1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1]);
    // CRC32c. Conntrack ignores a packet with a wrong checksum, so it would not be translated.
    let sum = packet.iter().fold(u32::MAX, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| {
            (sum >> 1) ^ (0x82f6_3b78 * (sum & 1))
        })
    });
    packet[8..12].copy_from_slice(&(!sum).to_le_bytes());
    packet
}

#[test]
fn sctp_port_forwards_without_kernel_sctp() {
    with_host(|mut world: World| async move {
        let one = world.container(11, &["blue"]).await;
        let two = world.container(12, &["blue"]).await;
        let raw = |at: &Namespace| {
            let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
            let open = || socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(ipproto::SCTP));
            at.enter(open).unwrap().unwrap()
        };
        world
            .publish(key(Protocol::Sctp, 3868), Some(100), &[(&one, 38)])
            .await;
        world
            .publish(key(Protocol::Sctp, 3869), None, &[(&two, 39)])
            .await;
        let client = raw(&world.outside);
        let [own, _] = OUTSIDE.map(|address| address.parse::<IpAddr>().unwrap());
        for (container, port, expect) in [(&one, 3868, 38_u16), (&two, 3869, 39)] {
            let server = raw(&container.namespace);
            let host: IpAddr = HOST[0].parse().unwrap();
            sendto(
                &client,
                &sctp_init(port),
                SendFlags::empty(),
                &SocketAddr::new(host, 0),
            )
            .unwrap();
            let mut packet = [0_u8; 128];
            until("the packet arrives", || {
                let got = recv(&server, &mut packet, RecvFlags::empty());
                async move { got.is_ok() }
            })
            .await;
            let from = IpAddr::from([packet[12], packet[13], packet[14], packet[15]]);
            assert_eq!((from, &packet[22..24]), (own, &expect.to_be_bytes()[..]));
        }
    });
}

#[test]
fn port_on_one_address_applies_only_there() {
    with_host(|mut world: World| async move {
        let one = world.container(11, &["blue"]).await;
        let two = world.container(12, &["blue"]).await;
        one.serve(80, "one");
        two.serve(81, "two");
        let [v4, v6] = HOST.map(|host| host.parse::<IpAddr>().unwrap());
        let at = |address| PortKey {
            address: Some(address),
            ..key(Protocol::Tcp, 8080)
        };
        world.publish(at(v4), Some(100), &[(&one, 80)]).await;
        // Host mode: no VIP, one backend.
        world.publish(at(v6), None, &[(&two, 81)]).await;
        assert_eq!(
            request_tcp(&world.outside, v4, 8080).await.unwrap(),
            format!("one {}", OUTSIDE[0])
        );
        assert_eq!(
            request_tcp(&world.outside, v6, 8080).await.unwrap(),
            format!("two {}", OUTSIDE[1])
        );
        world.change(|tables| drop(tables.ports.remove(&at(v4)))).await;
        request_tcp(&world.outside, v4, 8080).await.unwrap_err();
        assert!(request_tcp(&world.outside, v6, 8080).await.is_ok());
    });
}

#[test]
fn a_port_without_backends_is_refused_at_once() {
    with_host(|mut world: World| async move {
        world.publish(key(Protocol::Tcp, 8080), Some(100), &[]).await;
        for (host, _) in hosts() {
            let closed = request_tcp(&world.outside, host, 8080).await.unwrap_err();
            assert_eq!(closed.kind(), io::ErrorKind::ConnectionRefused);
        }
    });
}
