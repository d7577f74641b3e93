//! Tests devices on a simulated clock and network. Only handshake messages and keepalives are exchanged.

use super::{Control, MAX_HANDSHAKE_RATE, Now, Output};
use crate::device::shared::{Event, Shared};
use crate::incoming;
use crate::key::Key;
use crate::session::{Session, receiver};
use crate::socket::Burst;
use crate::uapi::{Request, Settings};
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;

const DAY: u64 = 86_400 * 1_000_000_000;

/// A device without threads and sockets.
struct Node {
    control: Control,
    shared: Arc<Shared>,
    events: Receiver<Event>,
    private: Key,
    at: SocketAddr,
    /// How far the node's wall clock is behind, in nanoseconds.
    behind: u64,
}

/// Two nodes and the network between them.
struct Net {
    nodes: [Node; 2],
    ms: u64,
    tun: OwnedFd,
    /// All messages sent, oldest first.
    sent: Vec<(SocketAddr, SocketAddr, Vec<u8>)>,
}

impl Node {
    fn new(private: Key, at: &str) -> Self {
        let (shared, events) = Shared::new().unwrap();
        let mut control = Control::new(Arc::clone(&shared), 1).unwrap();
        control.set_private_key(private.clone());
        let at = at.parse().unwrap();
        Self {
            control,
            shared,
            events,
            private,
            at,
            behind: 0,
        }
    }

    fn now(&self, ms: u64) -> Now {
        Now {
            ms,
            wall: 30 * DAY + ms * 1_000_000 - self.behind,
        }
    }

    fn configure(&mut self, text: &str, ms: u64) {
        let now = self.now(ms);
        let Request::Set(settings) = Request::parse(&format!("set=1\n{text}")).unwrap() else {
            panic!("expected a set request");
        };
        self.control.configure(settings, now);
    }

    fn session(&self, ms: u64) -> Option<Arc<Session>> {
        self.control.peers.values().next()?.peer.session(ms)
    }
}

impl Net {
    /// Creates two nodes that know each other's key. Only the first knows the other's endpoint.
    fn new() -> Self {
        let keys = [Key([1; 32]).clamped(), Key([2; 32]).clamped()];
        let nodes = [
            Node::new(keys[0].clone(), "192.0.2.1:1"),
            Node::new(keys[1].clone(), "192.0.2.2:2"),
        ];
        let tun = std::fs::OpenOptions::new()
            .write(true)
            .open("/dev/null")
            .unwrap()
            .into();
        let mut net = Self {
            nodes,
            ms: 10_000,
            tun,
            sent: Vec::new(),
        };
        net.introduce(0, "endpoint=192.0.2.2:2\n");
        net.introduce(1, "");
        net
    }

    fn introduce(&mut self, number: usize, more: &str) {
        let public = self.nodes[1 - number].private.public().to_hex();
        let text = format!("public_key={public}\n{more}allowed_ip=10.0.0.{}/32", 2 - number);
        self.nodes[number].configure(&text, self.ms);
    }

    /// Replaces a node with a fresh one that knows the other's endpoint.
    fn restart(&mut self, number: usize, behind: u64) {
        let old = &self.nodes[number];
        self.nodes[number] = Node::new(old.private.clone(), &old.at.to_string());
        self.nodes[number].behind = behind;
        let at = self.nodes[1 - number].at;
        self.introduce(
            number,
            &format!("endpoint={at}\npersistent_keepalive_interval=25\n"),
        );
    }

    /// Advances time in 100 ms steps. Messages arrive immediately unless `arrives` returns false.
    fn run(&mut self, ms: u64, mut arrives: impl FnMut(SocketAddr, &[u8]) -> bool) {
        for step in 0..=ms / 100 {
            if step > 0 {
                self.ms += 100;
            }
            for node in &mut self.nodes {
                let now = node.now(self.ms);
                node.control.tick(now);
            }
            while let Some((from, to, message)) = self.next() {
                if arrives(to, &message) {
                    self.deliver(from, to, &message);
                }
                self.sent.push((from, to, message));
            }
        }
    }

    fn next(&mut self) -> Option<(SocketAddr, SocketAddr, Vec<u8>)> {
        for node in &mut self.nodes {
            let outputs = node.control.take_outputs().into_iter();
            // When a session becomes ready, send a keepalive, as the real device does if no packets are
            // queued.
            let mut sent = outputs.filter_map(|output| match output {
                Output::Send(..) => Some(output),
                Output::Ready(peer) => {
                    let session = peer.session(self.ms).unwrap();
                    drop(peer.take_queued());
                    super::keepalive(&peer, &session, self.ms)
                }
            });
            let first = sent.next();
            node.control.context.outputs = sent.collect();
            if let Some(Output::Send(to, message)) = first {
                return Some((node.at, to, message));
            }
        }
        None
    }

    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, message: &[u8]) {
        let Some(node) = self.nodes.iter_mut().find(|node| node.at == to) else {
            return;
        };
        if receiver(message).is_none() {
            let now = node.now(self.ms);
            return node.control.handle(from, message, now);
        }
        let mut buffer = message.to_vec();
        let burst = Burst {
            length: buffer.len(),
            segment: buffer.len(),
            from,
        };
        incoming::process_burst(&node.shared, self.tun.as_fd(), &mut buffer, burst, self.ms);
        while let Ok(event) = node.events.try_recv() {
            match event {
                Event::Ready(peer) => node.control.context.outputs.push(Output::Ready(peer)),
                Event::Unknown(from) => node.control.handle_unknown_session(from, node.now(self.ms)),
                Event::Handshake(..) | Event::Due => {}
            }
        }
    }

    fn queue_packet(&mut self, number: usize) {
        let peer = &self.nodes[number].control.peers.values().next().unwrap().peer;
        peer.enqueue(&[0; 30]);
        peer.request_handshake();
    }

    fn connected(&self) -> bool {
        self.nodes.iter().all(|node| node.session(self.ms).is_some())
    }
}

#[test]
fn establishes_and_renews_session_without_gap() {
    let mut net = Net::new();
    net.run(1000, |_, _| true);
    assert!(net.sent.is_empty(), "an idle device sends nothing");
    net.queue_packet(0);
    net.run(0, |_, _| true);
    assert!(net.connected());
    assert_eq!(
        net.nodes[1]
            .control
            .peers
            .values()
            .next()
            .unwrap()
            .peer
            .endpoint(),
        Some(net.nodes[0].at)
    );
    let first = net.nodes[0].session(net.ms).unwrap().local;
    for second in 0..400 {
        net.run(1000, |_, _| true);
        // Keep traffic flowing.
        for node in &net.nodes {
            let session = node
                .session(net.ms)
                .unwrap_or_else(|| panic!("no session after {second} s"));
            node.control
                .peers
                .values()
                .next()
                .unwrap()
                .peer
                .record_sent(&session, 1, false, net.ms);
        }
    }
    assert_ne!(net.nodes[0].session(net.ms).unwrap().local, first);
    let initiations = net.sent.iter().filter(|(_, _, message)| message[0] == 1).count();
    assert!(
        (3..=5).contains(&initiations),
        "{initiations} handshakes in 400 s"
    );
}

#[test]
fn simultaneous_handshakes_connect() {
    let mut net = Net::new();
    net.introduce(1, "endpoint=192.0.2.1:1\n");
    net.queue_packet(0);
    net.queue_packet(1);
    net.run(0, |_, _| true);
    let initiations = net.sent.iter().filter(|(_, _, message)| message[0] == 1).count();
    assert_eq!(initiations, 2);
    let received = |net: &Net| {
        let peers = net.nodes.iter().flat_map(|node| node.control.peers.values());
        let bytes = peers.map(|entry| entry.peer.received_bytes.load(Ordering::Relaxed));
        bytes.collect::<Vec<_>>()
    };
    let before = received(&net);
    for node in &mut net.nodes {
        let peer = Arc::clone(&node.control.peers.values().next().unwrap().peer);
        let packet = super::keepalive(&peer, &peer.session(net.ms).unwrap(), net.ms);
        node.control.context.outputs.extend(packet);
    }
    net.run(0, |_, _| true);
    let after = received(&net);
    assert!(
        after[0] > before[0] && after[1] > before[1],
        "{before:?} {after:?}"
    );
}

#[test]
fn retries_handshakes_then_gives_up() {
    let mut net = Net::new();
    net.queue_packet(0);
    net.run(4_900, |_, _| false);
    assert_eq!(net.sent.len(), 1);
    net.run(5_000, |_, _| true);
    assert!(net.connected());
    let mut net = Net::new();
    net.queue_packet(0);
    net.run(200_000, |_, _| false);
    assert!(
        (17..=19).contains(&net.sent.len()),
        "{} attempts in 90 s",
        net.sent.len()
    );
}

#[test]
fn reconnects_within_5_seconds_after_clock_is_set_back() {
    let mut net = Net::new();
    net.queue_packet(0);
    net.run(60_000, |_, _| true);
    let before = net.nodes[1].session(net.ms).unwrap().local;
    net.restart(0, DAY);
    assert!(!net.connected());
    net.run(4_900, |_, _| true);
    assert!(net.connected());
    assert_ne!(net.nodes[1].session(net.ms).unwrap().local, before);
}

#[test]
fn stays_reachable_during_key_change() {
    let mut net = Net::new();
    net.queue_packet(0);
    net.run(60_000, |_, _| true);
    let next = Key([3; 32]).clamped();
    let now = net.ms;
    let at = net.nodes[0].at;
    // The peer learns the new key first.
    let known = format!("public_key={}\nendpoint={at}", next.public().to_hex());
    net.nodes[1].configure(&known, now);
    net.nodes[0].configure(&format!("private_key={}", next.to_hex()), now);
    let received = |net: &Net| {
        let peers = net.nodes[0].control.peers.values();
        peers
            .map(|entry| entry.peer.received_bytes.load(Ordering::Relaxed))
            .sum::<u64>()
    };
    let before = received(&net);
    let old = net.nodes[0].private.public();
    let other = &mut net.nodes[1];
    let peer = Arc::clone(&other.control.peers[&old].peer);
    let packet = super::keepalive(&peer, &peer.session(now).unwrap(), now);
    other.control.context.outputs.extend(packet);
    // Drop handshake messages and deliver only transport packets (type 4).
    net.run(100, |_, message| message[0] == 4);
    assert!(received(&net) > before, "by the old session");
    net.run(6_000, |_, _| true);
    let by_next = &net.nodes[1].control.peers[&next.public()].peer;
    assert!(by_next.session(net.ms).is_some() && by_next.handshake_at.load(Ordering::Relaxed) > 0);
}

#[test]
fn restarted_node_initiates_on_unknown_session() {
    let mut net = Net::new();
    net.queue_packet(0);
    net.run(60_000, |_, _| true);
    let old = &net.nodes[0];
    net.nodes[0] = Node::new(old.private.clone(), &old.at.to_string());
    net.introduce(0, "endpoint=192.0.2.2:2\n");
    net.run(5_000, |_, _| true);
    assert!(!net.connected(), "an idle device sends nothing");
    let other = &mut net.nodes[1];
    let peer = Arc::clone(&other.control.peers.values().next().unwrap().peer);
    let packet = super::keepalive(&peer, &peer.session(net.ms).unwrap(), net.ms);
    other.control.context.outputs.extend(packet);
    net.run(100, |_, _| true);
    assert!(net.connected());
    // Packets from an unknown address are ignored.
    let before = net.sent.len();
    let packet = [[4, 0, 0, 0].as_slice(), &[9; 36]].concat();
    let from = "192.0.2.66:6".parse().unwrap();
    let to = net.nodes[0].at;
    net.deliver(from, to, &packet);
    net.run(5_000, |_, _| true);
    assert_eq!(net.sent.len(), before);
}

#[test]
fn ignores_replays_and_unknown_peers() {
    let mut net = Net::new();
    net.queue_packet(0);
    net.run(10_000, |_, _| true);
    let all = std::mem::take(&mut net.sent);
    let before: Vec<_> = net
        .nodes
        .iter()
        .map(|node| node.session(net.ms).unwrap().local)
        .collect();
    let somewhere: SocketAddr = "192.0.2.66:6".parse().unwrap();
    for (_, to, message) in &all {
        net.deliver(somewhere, *to, message);
    }
    // A stranger who knows both public keys but neither private key.
    let stranger = Key([3; 32]).clamped();
    let (_, first) =
        crate::noise::initiate(&stranger, &net.nodes[1].private.public(), &Key::ZERO, &[255; 12]).unwrap();
    let mut message = [&[1, 0, 0, 0, 1, 2, 3, 4], first.as_slice(), &[0; 32]].concat();
    crate::cookies::MacKeys::new(&net.nodes[1].private.public()).sign(&mut message, None);
    let to = net.nodes[1].at;
    net.deliver(somewhere, to, &message);
    for (node, before) in net.nodes.iter().zip(before) {
        assert_eq!(node.session(net.ms).unwrap().local, before);
        let peer = &node.control.peers.values().next().unwrap().peer;
        assert_ne!(peer.endpoint(), Some(somewhere));
    }
    // A replayed initiation may start a new handshake, but only with the peer's known endpoint, never with
    // the sender.
    while let Some((_, to, _)) = net.next() {
        assert_ne!(to, somewhere);
    }
}

#[test]
fn requires_cookie_under_load() {
    let mut net = Net::new();
    let stranger = Key([3; 32]).clamped();
    let public = net.nodes[1].private.public();
    let (_, first) = crate::noise::initiate(&stranger, &public, &Key::ZERO, &[255; 12]).unwrap();
    let mut message = [&[1, 0, 0, 0, 1, 2, 3, 4], first.as_slice(), &[0; 32]].concat();
    crate::cookies::MacKeys::new(&public).sign(&mut message, None);
    let from = "192.0.2.66:6".parse().unwrap();
    let to = net.nodes[1].at;
    let flood = |net: &mut Net| {
        for _ in 0..MAX_HANDSHAKE_RATE {
            net.deliver(from, to, &message);
        }
    };
    flood(&mut net);
    assert!(net.nodes[1].control.take_outputs().is_empty());
    net.deliver(from, to, &message);
    let outputs = net.nodes[1].control.take_outputs();
    assert!(matches!(&outputs[..], [Output::Send(to, reply)] if *to == from && reply.len() < message.len()));
    // The peer receives a cookie and uses it in its next attempt.
    net.queue_packet(0);
    net.run(0, |_, _| true);
    assert!(!net.connected());
    for _ in 0..6 {
        net.run(900, |_, _| true);
        flood(&mut net);
        flood(&mut net);
        net.nodes[1]
            .control
            .context
            .outputs
            .retain(|output| !matches!(output, Output::Send(to, _) if *to == from));
    }
    assert!(net.connected());
}

#[test]
fn follows_roaming_peer() {
    let mut net = Net::new();
    net.queue_packet(0);
    net.run(0, |_, _| true);
    let other: SocketAddr = "198.51.100.7:77".parse().unwrap();
    net.nodes[0].at = other;
    net.queue_packet(0);
    net.run(1000, |_, _| true);
    let peer = &net.nodes[1].control.peers.values().next().unwrap().peer;
    assert_eq!(peer.endpoint(), Some(other));
}

#[test]
fn applies_and_reports_settings() {
    let mut net = Net::new();
    let one = Key([5; 32]).to_hex();
    let other = Key([6; 32]).to_hex();
    let node = &mut net.nodes[0];
    let allowed = |node: &Node| {
        let text = node.control.describe(7, 0);
        let lines = text
            .lines()
            .filter(|line| line.starts_with("allowed_ip") || line.starts_with("public_key"));
        let short = lines.map(|line| {
            line.split_once('=')
                .unwrap()
                .1
                .chars()
                .take(11)
                .collect::<String>()
        });
        short.collect::<Vec<_>>().join(" ")
    };
    let both = format!(
        "replace_peers=true\npublic_key={one}\nallowed_ip=10.0.0.1/32\nallowed_ip=10.0.0.2/32\npublic_key={other}\nallowed_ip=10.0.0.3/32"
    );
    node.configure(&both, 1);
    assert_eq!(
        allowed(node),
        "05050505050 10.0.0.1/32 10.0.0.2/32 06060606060 10.0.0.3/32"
    );
    // An allowed IP moves to another peer. A peer cannot remove another peer's range.
    node.configure(
        &format!("public_key={other}\nallowed_ip=10.0.0.1/32\nallowed_ip=-10.0.0.2/32"),
        1,
    );
    assert_eq!(
        allowed(node),
        "05050505050 10.0.0.2/32 06060606060 10.0.0.1/32 10.0.0.3/32"
    );
    node.configure(&format!("public_key={other}\nreplace_allowed_ips=true\nallowed_ip=10.0.0.3/32\npublic_key={}\nupdate_only=true", "07".repeat(32)), 1);
    assert_eq!(allowed(node), "05050505050 10.0.0.2/32 06060606060 10.0.0.3/32");
    node.configure(&format!("public_key={one}\nremove=true"), 1);
    assert_eq!(allowed(node), "06060606060 10.0.0.3/32");
    assert_eq!(Request::parse("set=1"), Ok(Request::Set(Settings::default())));
}
