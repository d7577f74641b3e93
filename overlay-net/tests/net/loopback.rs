//! Published ports on the loopback device, and ports that another process has bound.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use shoal_overlay_net::desired::{PortKey, Protocol, Tables};
use shoal_overlay_net::namespace::Namespace;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use crate::world::{
    DEADLINE, HOST, RESPONSE_TIMEOUT, TestConnection, World, request_tcp, request_udp, until, with_host,
};

const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

fn key(protocol: Protocol, port: u16) -> PortKey {
    PortKey {
        protocol,
        address: None,
        port,
    }
}

async fn connect(from: &Namespace, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = from.enter(|| match to {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    });
    tokio::time::timeout(DEADLINE, socket.unwrap()?.connect(to)).await?
}

/// Starts a server that reads until end of stream and then responds with the byte count.
fn serve_byte_count(namespace: &Namespace, port: u16) {
    let listener = namespace
        .enter(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap())
        .unwrap();
    listener.set_nonblocking(true).unwrap();
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut sink = tokio::io::sink();
                let count = tokio::io::copy(&mut stream, &mut sink).await.unwrap();
                let response = format!("{count} ").repeat(100_000);
                stream.write_all(response.as_bytes()).await.unwrap();
            });
        }
    });
}

#[test]
fn published_ports_work_on_loopback() {
    with_host(|mut world| async move {
        let one = world.container(11, &["blue"]).await;
        let two = world.container(12, &["red"]).await;
        one.serve(80, "one");
        two.serve(80, "two");
        for protocol in Protocol::PROXIED {
            world
                .publish(key(protocol, 8080), Some(100), &[(&one, 80), (&two, 80)])
                .await;
            // Without a VIP, the port is published in host mode.
            world.publish(key(protocol, 8081), None, &[(&two, 80)]).await;
        }
        for address in LOOPBACK {
            let mut seen = BTreeSet::new();
            for _ in 0..4 {
                let answer = request_tcp(&world.host, address, 8080).await.unwrap();
                seen.insert(answer.split(' ').next().unwrap().to_owned());
            }
            assert_eq!(seen.len(), 2, "{seen:?}");
            assert!(
                request_tcp(&world.host, address, 8081)
                    .await
                    .unwrap()
                    .starts_with("two ")
            );
            assert!(request_udp(&world.host, address, 8080).await.is_ok());
            assert!(
                request_udp(&world.host, address, 8081)
                    .await
                    .unwrap()
                    .starts_with("two ")
            );
            let mut conversation = TestConnection::open(&world.host, SocketAddr::new(address, 8080))
                .await
                .unwrap();
            // Update the port while the connection is open.
            world
                .publish(key(Protocol::Tcp, 8080), Some(100), &[(&one, 80), (&two, 80)])
                .await;
            conversation.echo().await.unwrap();
        }
        world.change(|tables| tables.ports.clear()).await;
        for address in LOOPBACK {
            let refused = request_tcp(&world.host, address, 8080).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        }
        assert!(world.net().status().borrow().ports_taken.is_empty());
    });
}

#[test]
fn half_close_loses_no_data() {
    with_host(|mut world| async move {
        let container = world.container(11, &["blue"]).await;
        serve_byte_count(&container.namespace, 80);
        world
            .publish(key(Protocol::Tcp, 8080), None, &[(&container, 80)])
            .await;
        for address in LOOPBACK {
            let stream = connect(&world.host, SocketAddr::new(address, 8080))
                .await
                .unwrap();
            let (mut read, mut write) = stream.into_split();
            let sent = tokio::spawn(async move {
                write.write_all(&vec![7; 3_000_000]).await.unwrap();
                // Half-close: the response is still to come.
                write.shutdown().await.unwrap();
                write
            });
            let mut answer = String::new();
            let received = tokio::time::timeout(DEADLINE, read.read_to_string(&mut answer)).await;
            received.unwrap().unwrap();
            assert_eq!(answer.len(), 800_000);
            assert!(answer.starts_with("3000000 3000000 "));
            drop(sent.await.unwrap());
        }
    });
}

#[test]
fn skips_dead_backend_and_resets_without_any() {
    with_host(|mut world| async move {
        let alive = world.container(11, &["blue"]).await;
        let dead = world.container(12, &["blue"]).await;
        alive.serve(80, "alive");
        world
            .publish(key(Protocol::Tcp, 8080), Some(100), &[(&alive, 80), (&dead, 80)])
            .await;
        for _ in 0..6 {
            assert!(
                request_tcp(&world.host, LOOPBACK[0], 8080)
                    .await
                    .unwrap()
                    .starts_with("alive ")
            );
        }
        world
            .publish(key(Protocol::Tcp, 8080), Some(100), &[(&dead, 80)])
            .await;
        let refused = async {
            let mut stream = connect(&world.host, SocketAddr::new(LOOPBACK[0], 8080)).await?;
            stream.read(&mut [0; 10]).await
        };
        let refused = tokio::time::timeout(DEADLINE, refused).await.unwrap();
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    });
}

/// Sends a datagram on `socket` and returns the response.
async fn exchange(socket: &tokio::net::UdpSocket) -> String {
    let mut answer = [0; 100];
    // Retry, because a datagram to a backend that has just stopped is lost.
    for _ in 0..3 {
        // This may return the error of an earlier datagram.
        let _sent = socket.send(b"who?").await;
        let received = tokio::time::timeout(RESPONSE_TIMEOUT, socket.recv(&mut answer)).await;
        if let Ok(Ok(length)) = received {
            return String::from_utf8_lossy(&answer[..length]).into_owned();
        }
    }
    panic!("no answer");
}

#[test]
fn udp_flow_stays_with_draining_backend() {
    with_host(|mut world| async move {
        let old = world.container(11, &["blue"]).await;
        let new = world.container(12, &["blue"]).await;
        old.serve(80, "old");
        new.serve(80, "new");
        let key = key(Protocol::Udp, 8080);
        world.publish(key, Some(100), &[(&old, 80)]).await;
        let socket = |host: &Namespace| {
            let socket = host
                .enter(|| std::net::UdpSocket::bind("127.0.0.1:0"))
                .unwrap()
                .unwrap();
            socket.connect((LOOPBACK[0], 8080)).unwrap();
            socket.set_nonblocking(true).unwrap();
            tokio::net::UdpSocket::from_std(socket).unwrap()
        };
        let known = socket(&world.host);
        assert!(exchange(&known).await.starts_with("old "));
        let change = |tables: &mut Tables, draining| {
            let published = Arc::make_mut(tables.ports.get_mut(&key).unwrap());
            published.backends = new.addresses[0]
                .iter()
                .map(|address| SocketAddr::new(address, 80))
                .collect();
            published.draining = draining;
        };
        let draining = world.tables().ports[&key].backends.clone();
        world.change(|tables| change(tables, draining)).await;
        for _ in 0..4 {
            assert!(exchange(&known).await.starts_with("old "));
            assert!(exchange(&socket(&world.host)).await.starts_with("new "));
        }
        // Once the backend has stopped, the client gets another one.
        world.change(|tables| change(tables, Default::default())).await;
        assert!(exchange(&known).await.starts_with("new "));
    });
}

#[test]
fn binds_port_only_on_its_address() {
    with_host(|mut world| async move {
        let container = world.container(11, &["blue"]).await;
        container.serve(80, "here");
        let at = |address: &str| PortKey {
            address: Some(address.parse().unwrap()),
            ..key(Protocol::Tcp, 8080)
        };
        world
            .publish(at("127.0.0.1"), Some(100), &[(&container, 80)])
            .await;
        assert!(
            request_tcp(&world.host, LOOPBACK[0], 8080)
                .await
                .unwrap()
                .starts_with("here ")
        );
        for elsewhere in [LOOPBACK[1], HOST[0].parse().unwrap(), HOST[1].parse().unwrap()] {
            let refused = request_tcp(&world.host, elsewhere, 8080).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused, "{elsewhere}");
        }
        for (number, host) in HOST.into_iter().enumerate() {
            request_tcp(&world.outside, host.parse::<IpAddr>().unwrap(), 8080)
                .await
                .unwrap_err();
            world.publish(at(host), Some(101), &[(&container, 80)]).await;
            assert!(
                request_tcp(&world.outside, host.parse::<IpAddr>().unwrap(), 8080)
                    .await
                    .is_ok()
            );
            let others = HOST.into_iter().skip(number + 1);
            for other in others {
                request_tcp(&world.outside, other.parse::<IpAddr>().unwrap(), 8080)
                    .await
                    .unwrap_err();
            }
        }
        request_tcp(&world.host, LOOPBACK[1], 8080).await.unwrap_err();
        // An address that the host does not have.
        world
            .publish(at("192.0.2.200"), Some(102), &[(&container, 80)])
            .await;
        let status = world.net().status();
        let reason = status.borrow().ports_taken[&at("192.0.2.200")].clone();
        assert!(
            reason.lacks_address && reason.description.contains("does not have the address"),
            "{reason:?}"
        );
    });
}

/// Waits until exactly these ports are reported as in use, and returns the reasons.
async fn wait_for_taken(world: &World, expect: &[PortKey]) -> Vec<String> {
    let mut status = world.net().status();
    let changed = status.wait_for(|status| status.ports_taken.keys().eq(expect));
    let status = tokio::time::timeout(DEADLINE, changed).await.unwrap().unwrap();
    status
        .ports_taken
        .values()
        .map(|failure| failure.description.clone())
        .collect()
}

#[test]
fn port_in_use_is_left_alone_and_bound_when_free() {
    with_host(|mut world| async move {
        let container = world.container(11, &["blue"]).await;
        container.serve(80, "ours");
        let theirs = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8080)).unwrap();
        world
            .publish(key(Protocol::Tcp, 8080), Some(100), &[(&container, 80)])
            .await;
        world
            .publish(key(Protocol::Udp, 8080), Some(100), &[(&container, 80)])
            .await;
        let reason = wait_for_taken(&world, &[key(Protocol::Tcp, 8080)]).await;
        let expect = format!("8080/tcp is taken by process {} (", std::process::id());
        assert!(reason[0].starts_with(&expect), "{reason:?}");
        // The owner still receives connections, including external ones.
        let host: IpAddr = HOST[0].parse().unwrap();
        let asked = connect(&world.outside, SocketAddr::new(host, 8080))
            .await
            .unwrap();
        let (_, by) = theirs.accept().unwrap();
        assert_eq!(by, asked.local_addr().unwrap());
        assert!(
            request_udp(&world.outside, host, 8080)
                .await
                .unwrap()
                .starts_with("ours ")
        );
        // Once the owner closes it, Shoal binds the port.
        drop((asked, theirs));
        assert!(wait_for_taken(&world, &[]).await.is_empty());
        for (from, to) in [(&world.outside, host), (&world.host, LOOPBACK[0])] {
            until("the port forwards to the backend", || async {
                request_tcp(from, to, 8080)
                    .await
                    .is_ok_and(|answer| answer.starts_with("ours "))
            })
            .await;
        }
        let refused = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8080)).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        let refused = std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 8080)).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        // Unpublishing frees the port.
        world.change(|tables| tables.ports.clear()).await;
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8080)).unwrap();
    });
}
