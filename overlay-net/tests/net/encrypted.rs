//! Encrypted networks: reachability across nodes, and what an observer between the hosts can see.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, setsockopt, socket, sockopt,
};
use shoal_overlay_net::desired::{PortKey, Protocol};
use shoal_overlay_net::namespace::Namespace;
use shoal_overlay_net::rtnl::{Request, RouteSocket};

use crate::cluster::{Cluster, MESH_PORT, with_cluster};
use crate::world::{TestConnection, request_tcp, request_udp, until};

const PORT: PortKey = PortKey {
    protocol: Protocol::Tcp,
    address: None,
    port: 8080,
};

/// A capture of all packets in a namespace, in both directions.
pub(crate) struct Capture(OwnedFd);

impl Capture {
    pub(crate) fn start(on: &Namespace) -> Self {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let open = || socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll);
        let socket = on.enter(open).unwrap().unwrap();
        setsockopt(&socket, sockopt::RcvBufForce, &(16 << 20)).unwrap();
        Self(socket)
    }

    /// Returns whether this text appeared in a packet since the last call.
    fn saw(&self, words: &str) -> bool {
        !self.frame_prefixes(words).is_empty()
    }

    /// Returns the first two bytes of each frame that contains this text.
    fn frame_prefixes(&self, words: &str) -> BTreeSet<[u8; 2]> {
        let has_words = |frame: &Vec<u8>| frame.windows(words.len()).any(|part| part == words.as_bytes());
        self.frames()
            .filter(has_words)
            .map(|frame| [frame[0], frame[1]])
            .collect()
    }

    /// Returns the frames since the last call.
    pub(crate) fn frames(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut frame = vec![0; 65_536];
        std::iter::from_fn(move || {
            let length = recv(self.0.as_raw_fd(), &mut frame, MsgFlags::empty()).ok()?;
            Some(frame[..length].to_vec())
        })
    }
}

/// Waits until a connection succeeds, which needs a WireGuard handshake.
pub(crate) async fn wait_reachable(from: &Namespace, to: IpAddr) {
    until("the mesh is up", || async {
        request_tcp(from, to, 80).await.is_ok()
    })
    .await;
}

#[test]
fn encrypted_network_spans_nodes_without_plaintext() {
    for family in [0, 1] {
        with_cluster(2, family, |mut cluster| async move {
            cluster.enable_mesh().await;
            let here = cluster.container(0, 11, &["sealed", "blue"]).await;
            let there = cluster.container(1, 12, &["sealed", "blue"]).await;
            let stranger = cluster.container(1, 13, &["red"]).await;
            for container in [&here, &there, &stranger] {
                container.serve(80, "a word to nobody else");
            }
            wait_reachable(&here.namespace, there.v4()).await;
            let capture = Capture::start(&cluster.outside);
            let inside = Capture::start(&cluster.nodes[0].router());
            for (from, to) in [(&here, &there), (&there, &here)] {
                for (own, address) in [(from.v4(), to.v4()), (from.v6(), to.v6())] {
                    let expect = format!("a word to nobody else {own}");
                    assert_eq!(request_tcp(&from.namespace, address, 80).await.unwrap(), expect);
                    assert_eq!(request_udp(&from.namespace, address, 80).await.unwrap(), expect);
                }
            }
            assert!(!capture.saw("a word"), "an encrypted network");
            // Both addresses are allowed IPs, so the inner tunnel is not used: the capture has raw IP packets
            // and none with a tunnel's MAC address.
            let beginnings = inside.frame_prefixes("a word");
            assert!(
                beginnings.iter().any(|[first, _]| *first == 0x45),
                "{beginnings:?}"
            );
            assert!(!beginnings.contains(&[0x02, 0x4e]), "{beginnings:?}");
            let plain = there.addresses[1].v4.unwrap();
            assert!(request_tcp(&here.namespace, plain, 80).await.is_ok());
            assert!(capture.saw("a word"), "a plain network");
            let refused = request_tcp(&here.namespace, stranger.v4(), 80).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
            let mut open = TestConnection::open(&here.namespace, SocketAddr::new(there.v4(), 80));
            open.await.unwrap().echo_bytes(1 << 20).await.unwrap();
            open = TestConnection::open(&here.namespace, SocketAddr::new(there.v6(), 80));
            open.await.unwrap().echo_bytes(1 << 20).await.unwrap();
        });
    }
}

#[test]
fn encrypted_published_port_keeps_client_address() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["sealed"]).await;
        far.serve(80, "far away");
        cluster.publish(PORT, 100, &[&far], 80).await;
        let entry = cluster.nodes[0].addresses;
        until("the mesh is up", || async {
            request_tcp(&cluster.outside, entry[0], 8080).await.is_ok()
        })
        .await;
        for (to, own) in entry.into_iter().zip(["192.0.2.9", "2001:db8::9"]) {
            let answer = request_tcp(&cluster.outside, to, 8080).await.unwrap();
            assert_eq!(answer, format!("far away {own}"));
        }
        // The payload is encrypted between the hosts, although the client sends plaintext.
        let capture = Capture::start(&cluster.outside);
        let answer = request_tcp(&near.namespace, entry[0], 8080).await.unwrap();
        assert!(answer.starts_with("far away"), "{answer}");
        assert!(!capture.saw("far away"));
    });
}

#[test]
fn node_without_key_is_unreachable() {
    with_cluster(2, 0, |mut cluster| async move {
        let here = cluster.container(0, 11, &["sealed"]).await;
        let there = cluster.container(1, 12, &["sealed"]).await;
        there.serve(80, "far away");
        assert!(request_tcp(&here.namespace, there.v4(), 80).await.is_err());
        let mut status = cluster.nodes[0].net.status();
        let named = |text: &str| text.contains("198.51.100.2") && text.contains("no key");
        let reported =
            status.wait_for(|status| status.problems.iter().any(|problem| named(&problem.description)));
        drop(reported.await.unwrap());
        cluster.enable_mesh().await;
        wait_reachable(&here.namespace, there.v4()).await;
    });
}

#[test]
fn key_rotation_keeps_connections() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        let here = cluster.container(0, 11, &["sealed"]).await;
        let there = cluster.container(1, 12, &["sealed"]).await;
        there.serve(80, "far away");
        wait_reachable(&here.namespace, there.v4()).await;
        let mut open = TestConnection::open(&here.namespace, SocketAddr::new(there.v4(), 80))
            .await
            .unwrap();
        for node in [0, 1] {
            let mut status = cluster.nodes[node].net.status();
            let next = cluster.nodes[node].net.change_key().await.unwrap();
            let announced = status.wait_for(|status| status.mesh.as_ref().unwrap().next_key == Some(next));
            drop(announced.await.unwrap());
            // Distribute the next key once. The rotation must then complete without any further update.
            cluster.change(|_| {}).await;
            let mut slowest = Duration::ZERO;
            let mut after = 0;
            while after < 1000 {
                let asked = Instant::now();
                open.echo().await.unwrap();
                slowest = slowest.max(asked.elapsed());
                after += usize::from(status.borrow().mesh.as_ref().unwrap().key == next);
            }
            assert!(slowest < Duration::from_secs(2), "{slowest:?}");
            // Distribute the rotated key as the node's current one.
            cluster.change(|_| {}).await;
            open.echo().await.unwrap();
            wait_reachable(&here.namespace, there.v4()).await;
        }
    });
}

#[test]
fn verify_reports_differences_and_unreachable_nodes() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        let here = cluster.container(0, 11, &["sealed"]).await;
        let net = cluster.nodes[0].net.clone();
        let found = net.verify().await.unwrap();
        assert_eq!(found.differences, Vec::<String>::new());
        assert_eq!(found.addresses, BTreeSet::from([here.v4(), here.v6()]));
        assert_eq!(net.status().borrow().unreachable.len(), 0);
        let wall = format!(
            "table inet wall {{ chain input {{ type filter hook input priority -300; policy accept; \
             udp dport {MESH_PORT} drop; }}; }}"
        );
        nft(&cluster.nodes[1].host, &wall);
        net.verify().await.unwrap();
        let silent: Vec<_> = net.status().borrow().unreachable.keys().copied().collect();
        assert_eq!(silent, [SocketAddr::new(cluster.nodes[1].underlay, MESH_PORT)]);
        nft(&cluster.nodes[1].host, "delete table inet wall");
        net.verify().await.unwrap();
        assert_eq!(net.status().borrow().unreachable.len(), 0);
    });
}

#[test]
fn repairs_mesh_without_leaking_plaintext() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        let here = cluster.container(0, 11, &["sealed"]).await;
        let there = cluster.container(1, 12, &["sealed"]).await;
        there.serve(80, "far away");
        wait_reachable(&here.namespace, there.v4()).await;
        let capture = Capture::start(&cluster.outside);
        let router = cluster.nodes[0].router();
        for delete in [delete_mark_rule, delete_mesh_route, delete_inner_link] {
            assert_eq!(router.enter(delete).unwrap(), []);
            wait_reachable(&here.namespace, there.v4()).await;
        }
        assert!(!capture.saw("far away"));
    });
}

type Failures = Vec<shoal_overlay_net::netlink::Failure>;

fn send(request: Request<()>) -> Failures {
    RouteSocket::open().unwrap().send(&[request], |()| -1).unwrap()
}

fn delete_mark_rule() -> Failures {
    // The first rule is for unmarked packets.
    let rule = RouteSocket::open().unwrap().mark_rules().unwrap()[1];
    send(Request::RemoveMarkRule(rule))
}

fn delete_mesh_route() -> Failures {
    let mut socket = RouteSocket::open().unwrap();
    let link = socket.link("nodes-wg").unwrap().unwrap().index;
    let routes = socket.routes().unwrap().into_iter().map(|any| any.route);
    let mut routes = routes.filter(|route| route.via.link() == Some(link));
    send(Request::RemoveRoute(routes.next().unwrap()))
}

fn delete_inner_link() -> Failures {
    let inner = RouteSocket::open().unwrap().link("nodes-inner").unwrap();
    send(Request::RemoveLink(inner.unwrap().index))
}

#[test]
fn reports_blocked_mesh_port() {
    with_cluster(2, 0, |mut cluster| async move {
        cluster.enable_mesh().await;
        let wall = format!(
            "table inet wall {{ chain input {{ type filter hook input priority -300; policy accept; \
             udp dport {MESH_PORT} drop; }}; }}"
        );
        for node in &cluster.nodes {
            nft(&node.host, &wall);
        }
        wait_for_report(&cluster, true).await;
        for node in &cluster.nodes {
            nft(&node.host, "delete table inet wall");
        }
        wait_for_report(&cluster, false).await;
    });
}

async fn wait_for_report(cluster: &Cluster, expect: bool) {
    let port = format!("UDP port {MESH_PORT}");
    for node in &cluster.nodes {
        let mut status = node.net.status();
        let reported = status.wait_for(|status| {
            let mut problems = status.problems.iter();
            problems.any(|problem| problem.description.contains(&port)) == expect
        });
        let reported = tokio::time::timeout(crate::world::DEADLINE * 3, reported).await;
        drop(
            reported
                .expect("a blocked port is reported while it is blocked")
                .unwrap(),
        );
    }
}

/// Runs `nft` in a namespace.
fn nft(host: &Namespace, rules: &str) {
    let run = || std::process::Command::new("nft").arg(rules).status().unwrap();
    assert!(host.enter(run).unwrap().success(), "{rules}");
}
