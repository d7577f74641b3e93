//! Encrypted networks: who reaches whom across nodes, and what somebody on the way between the hosts sees of it.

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

use crate::cluster::{Cluster, MESH_PORT, in_a_cluster};
use crate::world::{Conversation, ask, ask_udp, until};

const PORT: PortKey = PortKey {
    protocol: Protocol::Tcp,
    address: None,
    port: 8080,
};

/// Everything that passes through a machine, in any direction.
pub(crate) struct Capture(OwnedFd);

impl Capture {
    pub(crate) fn start(on: &Namespace) -> Self {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let open = || socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll);
        let socket = on.enter(open).unwrap().unwrap();
        setsockopt(&socket, sockopt::RcvBufForce, &(16 << 20)).unwrap();
        Self(socket)
    }

    /// Whether these words have passed by since the last time.
    fn saw(&self, words: &str) -> bool {
        !self.beginnings(words).is_empty()
    }

    /// How the packets begin in which they did.
    fn beginnings(&self, words: &str) -> BTreeSet<[u8; 2]> {
        let has_words = |frame: &Vec<u8>| frame.windows(words.len()).any(|part| part == words.as_bytes());
        self.frames()
            .filter(has_words)
            .map(|frame| [frame[0], frame[1]])
            .collect()
    }

    /// The frames since the last call.
    pub(crate) fn frames(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut frame = vec![0; 65_536];
        std::iter::from_fn(move || {
            let length = recv(self.0.as_raw_fd(), &mut frame, MsgFlags::empty()).ok()?;
            Some(frame[..length].to_vec())
        })
    }
}

/// Until the nodes have agreed about keys.
pub(crate) async fn reaches(from: &Namespace, to: IpAddr) {
    until("the mesh is up", || async { ask(from, to, 80).await.is_ok() }).await;
}

#[test]
fn an_encrypted_network_spans_nodes_and_nobody_on_the_way_reads_it() {
    for family in [0, 1] {
        in_a_cluster(2, family, |mut cluster| async move {
            cluster.meet_in_the_mesh().await;
            let here = cluster.container(0, 11, &["sealed", "blue"]).await;
            let there = cluster.container(1, 12, &["sealed", "blue"]).await;
            let stranger = cluster.container(1, 13, &["red"]).await;
            for container in [&here, &there, &stranger] {
                container.serve(80, "a word to nobody else");
            }
            reaches(&here.namespace, there.v4()).await;
            let capture = Capture::start(&cluster.outside);
            let inside = Capture::start(&cluster.nodes[0].router());
            for (from, to) in [(&here, &there), (&there, &here)] {
                for (own, address) in [(from.v4(), to.v4()), (from.v6(), to.v6())] {
                    let expect = format!("a word to nobody else {own}");
                    assert_eq!(ask(&from.namespace, address, 80).await.unwrap(), expect);
                    assert_eq!(ask_udp(&from.namespace, address, 80).await.unwrap(), expect);
                }
            }
            assert!(!capture.saw("a word"), "an encrypted network");
            // Both addresses are peers' own, so that no tunnel is needed within the mesh: there are packets without a link
            // address, and none with that of a tunnel's end.
            let beginnings = inside.beginnings("a word");
            assert!(
                beginnings.iter().any(|[first, _]| *first == 0x45),
                "{beginnings:?}"
            );
            assert!(!beginnings.contains(&[0x02, 0x4e]), "{beginnings:?}");
            let plain = there.addresses[1].v4.unwrap();
            assert!(ask(&here.namespace, plain, 80).await.is_ok());
            assert!(capture.saw("a word"), "a plain network");
            let refused = ask(&here.namespace, stranger.v4(), 80).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
            let mut open = Conversation::open(&here.namespace, SocketAddr::new(there.v4(), 80));
            open.await.unwrap().echo_much(1 << 20).await.unwrap();
            open = Conversation::open(&here.namespace, SocketAddr::new(there.v6(), 80));
            open.await.unwrap().echo_much(1 << 20).await.unwrap();
        });
    }
}

#[test]
fn a_published_port_of_an_encrypted_network_keeps_the_clients_address() {
    in_a_cluster(2, 0, |mut cluster| async move {
        cluster.meet_in_the_mesh().await;
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["sealed"]).await;
        far.serve(80, "far away");
        cluster.publish(PORT, 100, &[&far], 80).await;
        let entry = cluster.nodes[0].addresses;
        until("the mesh is up", || async {
            ask(&cluster.outside, entry[0], 8080).await.is_ok()
        })
        .await;
        for (to, own) in entry.into_iter().zip(["192.0.2.9", "2001:db8::9"]) {
            let answer = ask(&cluster.outside, to, 8080).await.unwrap();
            assert_eq!(answer, format!("far away {own}"));
        }
        // Between the hosts its payload is encrypted, though the client outside speaks in plain.
        let capture = Capture::start(&cluster.outside);
        let answer = ask(&near.namespace, entry[0], 8080).await.unwrap();
        assert!(answer.starts_with("far away"), "{answer}");
        assert!(!capture.saw("far away"));
    });
}

#[test]
fn without_a_key_a_node_is_not_reached_and_never_in_plain() {
    in_a_cluster(2, 0, |mut cluster| async move {
        let here = cluster.container(0, 11, &["sealed"]).await;
        let there = cluster.container(1, 12, &["sealed"]).await;
        there.serve(80, "far away");
        assert!(ask(&here.namespace, there.v4(), 80).await.is_err());
        let mut status = cluster.nodes[0].net.status();
        let named = |what: &str| what.contains("198.51.100.2") && what.contains("no key");
        let told = status.wait_for(|status| status.problems.iter().any(|problem| named(&problem.what)));
        drop(told.await.unwrap());
        cluster.meet_in_the_mesh().await;
        reaches(&here.namespace, there.v4()).await;
    });
}

#[test]
fn keys_change_while_connections_go_on() {
    in_a_cluster(2, 0, |mut cluster| async move {
        cluster.meet_in_the_mesh().await;
        let here = cluster.container(0, 11, &["sealed"]).await;
        let there = cluster.container(1, 12, &["sealed"]).await;
        there.serve(80, "far away");
        reaches(&here.namespace, there.v4()).await;
        let mut open = Conversation::open(&here.namespace, SocketAddr::new(there.v4(), 80))
            .await
            .unwrap();
        for node in [0, 1] {
            let mut status = cluster.nodes[node].net.status();
            let next = cluster.nodes[node].net.change_key().await.unwrap();
            let announced = status.wait_for(|status| status.mesh.as_ref().unwrap().next_key == Some(next));
            drop(announced.await.unwrap());
            // All hear of the next key, and from here on nothing from the managers.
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
            // The managers' tables follow.
            cluster.change(|_| {}).await;
            open.echo().await.unwrap();
            reaches(&here.namespace, there.v4()).await;
        }
    });
}

#[test]
fn a_check_names_what_is_different_and_who_is_not_reached() {
    in_a_cluster(2, 0, |mut cluster| async move {
        cluster.meet_in_the_mesh().await;
        let here = cluster.container(0, 11, &["sealed"]).await;
        let net = cluster.nodes[0].net.clone();
        let found = net.verify().await.unwrap();
        assert_eq!(found.differences, Vec::<String>::new());
        assert_eq!(found.addresses, BTreeSet::from([here.v4(), here.v6()]));
        assert_eq!(net.status().borrow().silent.len(), 0);
        let wall = format!(
            "table inet wall {{ chain input {{ type filter hook input priority -300; policy accept; \
             udp dport {MESH_PORT} drop; }}; }}"
        );
        nft(&cluster.nodes[1].host, &wall);
        net.verify().await.unwrap();
        let silent: Vec<_> = net.status().borrow().silent.keys().copied().collect();
        assert_eq!(silent, [SocketAddr::new(cluster.nodes[1].underlay, MESH_PORT)]);
        nft(&cluster.nodes[1].host, "delete table inet wall");
        net.verify().await.unwrap();
        assert_eq!(net.status().borrow().silent.len(), 0);
    });
}

#[test]
fn what_is_deleted_of_the_mesh_comes_back_and_nothing_leaves_in_plain_meanwhile() {
    in_a_cluster(2, 0, |mut cluster| async move {
        cluster.meet_in_the_mesh().await;
        let here = cluster.container(0, 11, &["sealed"]).await;
        let there = cluster.container(1, 12, &["sealed"]).await;
        there.serve(80, "far away");
        reaches(&here.namespace, there.v4()).await;
        let capture = Capture::start(&cluster.outside);
        let router = cluster.nodes[0].router();
        for delete in [down, route, link] {
            assert_eq!(router.enter(delete).unwrap(), []);
            reaches(&here.namespace, there.v4()).await;
        }
        assert!(!capture.saw("far away"));
    });
}

type Failures = Vec<shoal_overlay_net::netlink::Failure>;

fn send(request: Request<()>) -> Failures {
    RouteSocket::open().unwrap().send(&[request], |()| -1).unwrap()
}

fn down() -> Failures {
    let rule = RouteSocket::open().unwrap().mark_rules().unwrap()[0];
    send(Request::RemoveMarkRule(rule))
}

fn route() -> Failures {
    let mut socket = RouteSocket::open().unwrap();
    let link = socket.link("nodes-wg").unwrap().unwrap().index;
    let routes = socket.routes().unwrap().into_iter().map(|any| any.route);
    let mut routes = routes.filter(|route| route.via.link() == Some(link));
    send(Request::RemoveRoute(routes.next().unwrap()))
}

fn link() -> Failures {
    let inner = RouteSocket::open().unwrap().link("nodes-inner").unwrap();
    send(Request::RemoveLink(inner.unwrap().index))
}

#[test]
fn an_encrypted_way_that_is_blocked_is_named() {
    in_a_cluster(2, 0, |mut cluster| async move {
        cluster.meet_in_the_mesh().await;
        let wall = format!(
            "table inet wall {{ chain input {{ type filter hook input priority -300; policy accept; \
             udp dport {MESH_PORT} drop; }}; }}"
        );
        for node in &cluster.nodes {
            nft(&node.host, &wall);
        }
        named(&cluster, true).await;
        for node in &cluster.nodes {
            nft(&node.host, "delete table inet wall");
        }
        named(&cluster, false).await;
    });
}

async fn named(cluster: &Cluster, expect: bool) {
    let port = format!("UDP port {MESH_PORT}");
    for node in &cluster.nodes {
        let mut status = node.net.status();
        let told = status.wait_for(|status| {
            let mut problems = status.problems.iter();
            problems.any(|problem| problem.what.contains(&port)) == expect
        });
        let told = tokio::time::timeout(crate::world::DEADLINE * 3, told).await;
        drop(told.expect("a blocked way is named as long as it is").unwrap());
    }
}

/// Rules of another firewall of the host's, by the program that people have for it.
fn nft(host: &Namespace, rules: &str) {
    let run = || std::process::Command::new("nft").arg(rules).status().unwrap();
    assert!(host.enter(run).unwrap().success(), "{rules}");
}
