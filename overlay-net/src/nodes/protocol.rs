//! The node-to-node protocol as a pure state machine. The surrounding task owns the socket and the clock.
//!
//! Each node periodically probes the others through the tunnel that container traffic uses. Before a
//! container stops, its node asks the others to confirm that they send it no new connections. Before a
//! container starts, its node asks them to confirm that they do not route its addresses to an older
//! container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::paths::{MTU_STEPS, Path, Paths, Unreachable};
use super::quality::Defect;
use crate::desired::{OtherNodes, Tables, Tunnel};
use crate::nft::Family;
use crate::plan::tunnel::next_hop;

/// Delay before the first retransmission of a request. A response takes under a millisecond unless the node
/// is busy, so the delay then doubles.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(100);
/// Duration of an on-demand check if all nodes respond.
const MIN_CHECK_TIME: Duration = Duration::from_millis(1_000);
/// Duration of an on-demand check otherwise: long enough to declare a node unreachable.
const MAX_CHECK_TIME: Duration = Duration::from_millis(2_200);
/// Maximum wait for other nodes to confirm, since one of them may be down.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum wait before a container starts. A slower node loses the container's first packets, which TCP
/// retransmits.
const START_CONFIRM_TIMEOUT: Duration = Duration::from_millis(150);
/// Maximum number of requests from other nodes that are kept until this node can confirm them. Further ones
/// are dropped and time out.
const MAX_DEFERRED_REQUESTS: usize = 1024;

/// One datagram.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// A probe, padded to the link MTU minus `MTU_STEPS[step]`. It is unpadded if `step` is `None`.
    Test { number: u64, step: Option<u8> },
    /// The acknowledgement of a probe.
    Heard { number: u64, step: Option<u8> },
    /// A request to confirm a condition. The receiver responds once its applied network state satisfies it.
    Ask { number: u64, about: Condition },
    /// The confirmation.
    Agreed { number: u64 },
}

/// A condition on the network state that a node has applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// No new connections are sent to these addresses.
    Unserved(Vec<IpAddr>),
    /// These addresses are either unknown or located on the requesting node.
    Mine(Vec<IpAddr>),
}

#[derive(Debug)]
pub(super) enum Input {
    /// These tables were applied.
    Tables(Arc<Tables>),
    /// A message arrived.
    Message { from: IpAddr, message: Message },
    /// Have the other nodes confirm a condition.
    Confirm { ticket: u64, about: Condition },
    /// Wait for the packets that the other nodes have already sent, by having them confirm an empty condition.
    Flush { ticket: u64, except: BTreeSet<IpAddr> },
    /// Probe all paths now.
    Check { ticket: u64 },
    /// A deadline has passed.
    Wake,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    Send {
        to: IpAddr,
        message: Message,
    },
    /// The request with this ticket was confirmed by all nodes, or timed out.
    Done {
        ticket: u64,
    },
    /// Another node is about to stop these backends, and the managers have not reported that to this node
    /// yet.
    Leaving(Vec<IpAddr>),
    /// These nodes did not confirm the condition in time.
    TimedOut {
        nodes: BTreeSet<IpAddr>,
        about: Condition,
    },
    /// The set of unreachable nodes changed.
    Unreachable(BTreeMap<IpAddr, Unreachable>),
    /// The path MTUs changed. Each value is the number of bytes below the link MTU.
    MtuReductions(BTreeMap<IpAddr, u32>),
    /// The set of lossy or slow paths changed.
    Degraded(BTreeMap<IpAddr, Defect>),
}

#[derive(Debug, Default)]
pub(super) struct NodeProtocol {
    tables: Arc<Tables>,
    paths: Paths,
    /// The nodes by the address that their messages come from.
    senders: BTreeMap<IpAddr, IpAddr>,
    outgoing: BTreeMap<u64, OutgoingRequest>,
    deferred: Vec<DeferredRequest>,
    unreachable: BTreeMap<IpAddr, Unreachable>,
    mtu_reductions: BTreeMap<IpAddr, u32>,
    degraded: BTreeMap<IpAddr, Defect>,
    /// On-demand checks in progress, with their start times.
    checks: BTreeMap<u64, Instant>,
}

/// A request sent by this node.
#[derive(Debug)]
struct OutgoingRequest {
    about: Condition,
    /// The nodes that have not confirmed yet.
    nodes: BTreeSet<IpAddr>,
    retransmit_at: Instant,
    retransmit_delay: Duration,
    until: Instant,
}

/// A request from another node that this node cannot confirm until its network state changes.
#[derive(Debug)]
struct DeferredRequest {
    from: IpAddr,
    number: u64,
    about: Condition,
    until: Instant,
}

impl NodeProtocol {
    pub(super) fn handle(&mut self, input: Input, now: Instant) -> Vec<Output> {
        let mut outputs = Vec::new();
        match input {
            Input::Tables(tables) => self.set_tables(tables, now, &mut outputs),
            Input::Message { from, message } => self.receive(from, message, now, &mut outputs),
            Input::Confirm { ticket, about } => {
                self.start_request(ticket, about, &BTreeSet::new(), now, &mut outputs);
            }
            Input::Flush { ticket, except } => {
                self.start_request(
                    ticket,
                    Condition::Unserved(Vec::new()),
                    &except,
                    now,
                    &mut outputs,
                );
            }
            Input::Check { ticket } => {
                self.paths.begin_check(now);
                self.checks.insert(ticket, now);
            }
            Input::Wake => {}
        }
        self.run_timers(now, &mut outputs);
        let checks = self.checks.iter();
        let done = checks.filter(|(_, since)| **since + self.check_duration() <= now);
        let done: Vec<u64> = done.map(|(ticket, _)| *ticket).collect();
        self.report_findings(!done.is_empty(), now, &mut outputs);
        // Complete checks last, so that the caller sees the updated status.
        for ticket in done {
            self.checks.remove(&ticket);
            outputs.push(Output::Done { ticket });
        }
        outputs
    }

    /// Returns this node's end of the tunnel, if there are other nodes.
    pub(super) fn tunnel(&self) -> Option<Tunnel> {
        self.tables.others.tunnel().copied()
    }

    /// Returns the node whose messages come from this address.
    pub(super) fn sender(&self, address: IpAddr) -> Option<IpAddr> {
        self.senders.get(&address).copied()
    }

    /// Returns the nodes that requests do not wait for.
    pub(super) fn unresponsive(&self) -> BTreeSet<IpAddr> {
        let paths = self.paths.iter().filter(|(_, path)| !path.is_responsive());
        paths.map(|(node, _)| node).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let tests = self.paths.next_deadline().into_iter();
        let outgoing = self
            .outgoing
            .values()
            .map(|outgoing| outgoing.retransmit_at.min(outgoing.until));
        let checks = self.checks.values().map(|since| *since + self.check_duration());
        tests.chain(outgoing).chain(checks).min()
    }

    /// Returns the expected duration of an on-demand check.
    fn check_duration(&self) -> Duration {
        if self.senders.is_empty() {
            Duration::ZERO
        } else if self.paths.iter().all(|(_, path)| path.check_rounds == 0) {
            MIN_CHECK_TIME
        } else {
            MAX_CHECK_TIME
        }
    }

    fn set_tables(&mut self, tables: Arc<Tables>, now: Instant, outputs: &mut Vec<Output>) {
        let others = &tables.others;
        if !same_nodes(&self.tables.others, others) {
            let reachable = others.tunnel().map_or_else(BTreeSet::new, |tunnel| {
                let same = |node: &&IpAddr| node.is_ipv4() == tunnel.address.is_ipv4();
                others.nodes.keys().filter(same).copied().collect()
            });
            self.paths.set_nodes(&reachable, &others.down, now);
            self.senders = reachable
                .into_iter()
                .map(|node| (next_hop(node, Family::V6), node))
                .collect();
        }
        self.tables = tables;
        for request in std::mem::take(&mut self.deferred) {
            if request.until > now {
                self.confirm_or_defer(request, outputs);
            }
        }
    }

    fn receive(&mut self, from: IpAddr, message: Message, now: Instant, outputs: &mut Vec<Output>) {
        let known = self.paths.update(from, |path| {
            (path.received_at, path.late) = (Some(now), false);
            if let Message::Heard { number, step } = message {
                path.record_ack(number, step, now);
            }
        });
        if known.is_none() {
            return;
        }
        match message {
            Message::Test { number, step } => outputs.push(Output::Send {
                to: from,
                message: Message::Heard { number, step },
            }),
            Message::Heard { .. } => {}
            Message::Ask { number, about } => {
                let until = now + CONFIRM_TIMEOUT;
                let waiting = self.deferred.len();
                self.deferred
                    .retain(|known| (known.from, known.number) != (from, number));
                // The managers' update usually arrives just after the first request. Drain the backends
                // without that update only if the request is retransmitted.
                if self.deferred.len() < waiting {
                    outputs.extend(self.leaving(from, &about));
                }
                let request = DeferredRequest {
                    from,
                    number,
                    about,
                    until,
                };
                self.confirm_or_defer(request, outputs);
            }
            Message::Agreed { number } => {
                self.paths.update(from, |path| path.lagging = false);
                if let Some(outgoing) = self.outgoing.get_mut(&number) {
                    outgoing.nodes.remove(&from);
                }
            }
        }
    }

    /// Returns the backends that an `Unserved` request announces as stopping. Addresses that are not on the
    /// requesting node are ignored.
    fn leaving(&self, requester: IpAddr, about: &Condition) -> Option<Output> {
        let Condition::Unserved(addresses) = about else {
            return None;
        };
        let is_own = |address: &IpAddr| self.tables.others.node_of(*address) == Some(requester);
        let own: Vec<_> = addresses.iter().copied().filter(is_own).collect();
        (!own.is_empty()).then_some(Output::Leaving(own))
    }

    /// Confirms a request now, or defers it until the tables change.
    fn confirm_or_defer(&mut self, request: DeferredRequest, outputs: &mut Vec<Output>) {
        if self.holds(request.from, &request.about) {
            let message = Message::Agreed {
                number: request.number,
            };
            let to = request.from;
            outputs.push(Output::Send { to, message });
        } else if self.deferred.len() < MAX_DEFERRED_REQUESTS {
            self.deferred.push(request);
        }
    }

    fn holds(&self, requester: IpAddr, about: &Condition) -> bool {
        match about {
            Condition::Unserved(addresses) => !addresses
                .iter()
                .any(|address| self.tables.is_active_backend(*address)),
            Condition::Mine(addresses) => addresses.iter().all(|address| {
                let node = self.tables.others.node_of(*address);
                // An unknown address is normally fine. In an encrypted network it is not, because WireGuard
                // rejects its packets until it is known to belong to the requester.
                let unknown = || !self.tables.has_backend(*address) && !self.tables.is_encrypted(*address);
                node.map_or_else(unknown, |node| node == requester)
            }),
        }
    }

    /// Sends a request to the other nodes. Skips those that are unreachable or let the previous request time
    /// out.
    fn start_request(
        &mut self,
        ticket: u64,
        about: Condition,
        except: &BTreeSet<IpAddr>,
        now: Instant,
        outputs: &mut Vec<Output>,
    ) {
        let asked = self
            .paths
            .iter()
            .filter(|(node, path)| path.is_responsive() && !except.contains(node));
        let mut nodes: BTreeSet<IpAddr> = asked.map(|(node, _)| node).collect();
        let mut timeout = CONFIRM_TIMEOUT;
        if let Condition::Mine(addresses) = &about {
            timeout = START_CONFIRM_TIMEOUT;
            nodes.retain(|node| self.shares_network(*node, addresses));
            // Send the request to a lagging node once, without waiting for it. Its response shows when it has
            // caught up.
            let is_lagging = |node: &IpAddr| self.paths.get(*node).is_some_and(|path| path.lagging);
            outputs.extend(nodes.extract_if(.., is_lagging).map(|to| Output::Send {
                to,
                message: Message::Ask {
                    number: ticket,
                    about: about.clone(),
                },
            }));
        }
        if nodes.is_empty() {
            outputs.push(Output::Done { ticket });
            return;
        }
        let outgoing = OutgoingRequest {
            about,
            nodes,
            retransmit_at: now,
            retransmit_delay: RETRANSMIT_DELAY,
            until: now + timeout,
        };
        self.outgoing.insert(ticket, outgoing);
    }

    /// Returns whether `node` has a container in the same network as one of these addresses. A node without
    /// one may never learn of the addresses, so it is not asked to confirm them.
    fn shares_network(&self, node: IpAddr, addresses: &[IpAddr]) -> bool {
        let others = &self.tables.others;
        let remote = [others.nodes.get(&node), others.encrypted.get(&node)];
        let networks = addresses
            .iter()
            .filter_map(|address| self.tables.shared_network(*address));
        networks.flat_map(|network| &network.subnets).any(|subnet| {
            let mut first = remote
                .iter()
                .flatten()
                .filter_map(|all| all.range(subnet.address()..).next());
            first.any(|address| subnet.contains(*address))
        })
    }

    fn run_timers(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        while let Some((to, number)) = self.paths.begin_due_round(now) {
            let steps = (0..).zip(MTU_STEPS).map(|(step, _)| Some(step));
            outputs.extend(std::iter::once(None).chain(steps).map(|step| Output::Send {
                to,
                message: Message::Test { number, step },
            }));
        }
        let over = |outgoing: &OutgoingRequest| outgoing.nodes.is_empty() || outgoing.until <= now;
        for (ticket, outgoing) in self.outgoing.extract_if(.., |_, outgoing| over(outgoing)) {
            for &to in &outgoing.nodes {
                let probe = self
                    .paths
                    .update(to, |path| record_timeout(path, &outgoing.about, now));
                outputs.extend(probe.flatten().map(|message| Output::Send { to, message }));
            }
            if !outgoing.nodes.is_empty() {
                let OutgoingRequest { nodes, about, .. } = outgoing;
                outputs.push(Output::TimedOut { nodes, about });
            }
            outputs.push(Output::Done { ticket });
        }
        for (ticket, outgoing) in self
            .outgoing
            .iter_mut()
            .filter(|(_, outgoing)| outgoing.retransmit_at <= now)
        {
            outgoing.retransmit_at = now + outgoing.retransmit_delay;
            outgoing.retransmit_delay *= 2;
            outputs.extend(outgoing.nodes.iter().map(|node| Output::Send {
                to: *node,
                message: Message::Ask {
                    number: *ticket,
                    about: outgoing.about.clone(),
                },
            }));
        }
    }

    /// Reports the findings that have changed. Unless `all` is set, only paths with recent events count.
    fn report_findings(&mut self, all: bool, now: Instant, outputs: &mut Vec<Output>) {
        let (mut unreachable, mut mtu_reductions, mut degraded) = (false, false, false);
        for (node, findings) in self.paths.take_findings(all, now) {
            unreachable |= replace(&mut self.unreachable, node, findings.unreachable);
            mtu_reductions |= replace(&mut self.mtu_reductions, node, findings.mtu_reduction);
            degraded |= replace(&mut self.degraded, node, findings.defect);
        }
        outputs.extend(unreachable.then(|| Output::Unreachable(self.unreachable.clone())));
        outputs.extend(mtu_reductions.then(|| Output::MtuReductions(self.mtu_reductions.clone())));
        outputs.extend(degraded.then(|| Output::Degraded(self.degraded.clone())));
    }
}

/// Records that a node did not confirm a request in time. Returns a probe to send to it, if one is needed.
///
/// The usual cause is a busy node, and a round of probes after every timeout would make it busier still.
fn record_timeout(path: &mut Path, about: &Condition, now: Instant) -> Option<Message> {
    if matches!(about, Condition::Mine(_)) {
        path.lagging = true;
        return None;
    }
    path.late = true;
    let is_recent = |at: Instant| now.saturating_duration_since(at) < CONFIRM_TIMEOUT;
    if path.received_at.is_some_and(is_recent) {
        // The node is reachable. Its acknowledgement makes requests wait for it again.
        let (number, step) = (path.number, None);
        return Some(Message::Test { number, step });
    }
    path.probe_at = now;
    None
}

/// Returns whether both have the same nodes and tunnels, whatever their containers.
pub(super) fn same_nodes(old: &OtherNodes, new: &OtherNodes) -> bool {
    (old.tunnel, old.mesh) == (new.tunnel, new.mesh)
        && old.down == new.down
        && old.keys == new.keys
        && old.nodes.has_same_nodes(&new.nodes)
}

/// Sets or removes a node's entry. Returns whether that changed it.
fn replace<T: Copy + PartialEq>(entries: &mut BTreeMap<IpAddr, T>, node: IpAddr, new: Option<T>) -> bool {
    let old = match new {
        Some(new) => entries.insert(node, new),
        None => entries.remove(&node),
    };
    old != new
}

#[cfg(test)]
mod tests {
    use super::{
        CONFIRM_TIMEOUT, Condition, Defect, Input, MTU_STEPS, Message, NodeProtocol, Output,
        START_CONFIRM_TIMEOUT, Unreachable,
    };
    use crate::address::Addresses;
    use crate::desired::{Group, Network, Tables, Tunnel};
    use crate::nodes::paths::{PROBE_INTERVAL, PROBE_TIMEOUT};
    use std::collections::{BTreeMap, BTreeSet};
    use std::net::IpAddr;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 3));
    const TASK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7));

    /// Returns tables with one other node and these active backends.
    fn tables(backends: &[IpAddr]) -> Input {
        let mut tables = Tables::default();
        tables.others.tunnel = Some(Tunnel {
            address: [192, 0, 2, 2].into(),
            port: 7,
            id: 7,
        });
        tables.others.nodes.insert(NODE, []);
        let group = Group {
            network: "n".parse().unwrap(),
            vip: Addresses::default(),
            backends: backends.iter().copied().collect(),
            draining: vec![TASK].into(),
            records: Default::default(),
        };
        tables.groups.insert("g".parse().unwrap(), Arc::new(group));
        Input::Tables(Arc::new(tables))
    }

    /// Returns the same tables without any backends.
    fn empty_tables() -> Input {
        let Input::Tables(tables) = tables(&[]) else {
            unreachable!()
        };
        let mut tables = Tables::clone(&tables);
        tables.groups.clear();
        Input::Tables(Arc::new(tables))
    }

    fn incoming(message: Message) -> Input {
        Input::Message { from: NODE, message }
    }

    fn sent(message: Message) -> Output {
        Output::Send { to: NODE, message }
    }

    /// Returns the probes of one round.
    fn probes(number: u64) -> Vec<Output> {
        let steps = (0..).zip(MTU_STEPS).map(|(step, _)| Some(step));
        let all = std::iter::once(None).chain(steps);
        all.map(|step| sent(Message::Test { number, step })).collect()
    }

    /// Runs four rounds in which these steps are acknowledged. Returns the outputs other than messages, and
    /// the end time.
    fn rounds(protocol: &mut NodeProtocol, answered: &[Option<u8>], from: Instant) -> (Vec<Output>, Instant) {
        let (mut now, mut outputs) = (from, Vec::new());
        for _ in 0..4 {
            outputs.extend(protocol.handle(Input::Wake, now));
            for step in answered {
                let number = protocol.paths.get(NODE).unwrap().number;
                outputs.extend(protocol.handle(incoming(Message::Heard { number, step: *step }), now));
            }
            now = protocol.next_deadline().unwrap();
        }
        outputs.retain(|output| !matches!(output, Output::Send { .. }));
        (outputs, now)
    }

    const ALL: [Option<u8>; 8] = [
        None,
        Some(0),
        Some(1),
        Some(2),
        Some(3),
        Some(4),
        Some(5),
        Some(6),
    ];

    #[test]
    fn on_demand_check_runs_several_rounds() {
        let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
        protocol.handle(tables(&[]), start);
        let (_, now) = rounds(&mut protocol, &ALL, start);
        let test = |ticket| Input::Check { ticket };
        let settled = |ticket| Output::Done { ticket };
        let outgoing = protocol.handle(test(1), now);
        assert_eq!(outgoing, probes(protocol.paths.get(NODE).unwrap().number));
        // One probe per round is lost.
        let (outputs, end) = rounds(&mut protocol, &ALL[..7], now);
        assert_eq!(outputs, []);
        assert!(end < now + Duration::from_secs(1));
        let (outputs, end) = rounds(&mut protocol, &ALL, end);
        let lossy = Output::Degraded(BTreeMap::from([(NODE, Defect::Lossy)]));
        assert_eq!(outputs, [lossy, settled(1)]);
        // No probe is acknowledged.
        let mut now = end;
        protocol.handle(test(2), now);
        let mut last = Vec::new();
        while !last.contains(&settled(2)) {
            now = protocol.next_deadline().unwrap();
            last = protocol.handle(Input::Wake, now);
        }
        assert!(protocol.paths.get(NODE).unwrap().is_unreachable() && now < end + PROBE_INTERVAL * 2);
        assert!(
            NodeProtocol::default().handle(test(3), now).contains(&settled(3)),
            "alone"
        );
    }

    #[test]
    fn reports_unreachable_node_until_it_responds() {
        let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
        assert_eq!(protocol.handle(tables(&[]), start), probes(1));
        let (outputs, mut now) = rounds(&mut protocol, &ALL, start);
        assert_eq!(outputs, []);
        let before = protocol.paths.get(NODE).unwrap().number;
        for number in 1..4 {
            assert_eq!(protocol.handle(Input::Wake, now), probes(before + number));
            now += PROBE_TIMEOUT;
        }
        let unreachable = |silence| Output::Unreachable(BTreeMap::from([(NODE, silence)]));
        let outputs = protocol.handle(Input::Wake, now);
        assert_eq!(outputs.last(), Some(&unreachable(Unreachable::BothWays)));
        // The node's own probes still arrive.
        let step = None;
        let asks = protocol.handle(incoming(Message::Test { number: 9, step }), now);
        let received = sent(Message::Heard { number: 9, step });
        assert_eq!(asks, [received, unreachable(Unreachable::OneWay)]);
        // Stopping a container does not wait for this node.
        let settle = Input::Confirm {
            ticket: 1,
            about: Condition::Unserved(vec![TASK]),
        };
        assert_eq!(protocol.handle(settle, now), [Output::Done { ticket: 1 }]);
        let number = protocol.paths.get(NODE).unwrap().number;
        let received = protocol.handle(incoming(Message::Heard { number, step }), now);
        assert_eq!(received, [Output::Unreachable(BTreeMap::new())]);
    }

    #[test]
    fn does_not_report_a_down_node_as_unreachable() {
        let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
        protocol.handle(tables(&[]), start);
        let (outputs, now) = rounds(&mut protocol, &[], start + PROBE_TIMEOUT);
        assert_eq!(
            outputs,
            [Output::Unreachable([(NODE, Unreachable::BothWays)].into())]
        );
        let mut down = Tables::clone(&protocol.tables);
        down.others.down.insert(NODE);
        let outputs = protocol.handle(Input::Tables(Arc::new(down)), now);
        assert_eq!(outputs.last(), Some(&Output::Unreachable(BTreeMap::new())));
        let (outputs, now) = rounds(&mut protocol, &[], now);
        assert_eq!(outputs, []);
        assert_eq!(
            protocol.handle(tables(&[]), now),
            probes(1),
            "the node is probed again"
        );
    }

    #[test]
    fn delayed_message_does_not_imply_one_way_path() {
        let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
        protocol.handle(tables(&[]), start);
        protocol.handle(Input::Wake, start + PROBE_TIMEOUT);
        let late = incoming(Message::Test {
            number: 1,
            step: None,
        });
        protocol.handle(late, start + PROBE_TIMEOUT + Duration::from_millis(1));
        protocol.handle(Input::Wake, start + PROBE_TIMEOUT * 2);
        let outputs = protocol.handle(Input::Wake, start + PROBE_TIMEOUT * 3);
        let unreachable = Output::Unreachable(BTreeMap::from([(NODE, Unreachable::BothWays)]));
        assert_eq!(outputs.last(), Some(&unreachable));
    }

    #[test]
    fn discovers_path_mtu() {
        let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
        protocol.handle(tables(&[]), start);
        let (outputs, now) = rounds(&mut protocol, &[None, Some(5), Some(3), Some(6), Some(4)], start);
        assert_eq!(
            outputs,
            [Output::MtuReductions(BTreeMap::from([(NODE, MTU_STEPS[3])]))]
        );
        assert!(
            now > start + PROBE_INTERVAL,
            "a measured path is probed at the normal interval"
        );
        let (outputs, _) = rounds(&mut protocol, &ALL, now);
        assert_eq!(outputs, [Output::MtuReductions(BTreeMap::new())]);
    }

    #[test]
    fn confirms_request_once_condition_holds() {
        let (mut protocol, now) = (NodeProtocol::default(), Instant::now());
        protocol.handle(tables(&[TASK]), now);
        let agreed = || sent(Message::Agreed { number: 3 });
        for about in [Condition::Unserved(vec![TASK]), Condition::Mine(vec![TASK])] {
            let request = || {
                incoming(Message::Ask {
                    number: 3,
                    about: about.clone(),
                })
            };
            // A duplicate request gets one response.
            protocol.handle(tables(&[TASK]), now);
            assert_eq!(protocol.handle(request(), now), []);
            assert_eq!(protocol.handle(request(), now), []);
            assert_eq!(protocol.handle(empty_tables(), now), [agreed()]);
            assert_eq!(protocol.handle(request(), now), [agreed()]);
        }
        let stranger = Input::Message {
            from: TASK,
            message: Message::Test {
                number: 1,
                step: None,
            },
        };
        assert_eq!(protocol.handle(stranger, now), []);
    }

    /// Returns tables in which the task is a backend on `node`.
    fn task_on(node: IpAddr) -> Input {
        let Input::Tables(tables) = tables(&[TASK]) else {
            unreachable!()
        };
        let mut tables = Tables::clone(&tables);
        tables.others.nodes.insert(node, [TASK]);
        Input::Tables(Arc::new(tables))
    }

    #[test]
    fn retransmitted_request_drains_only_the_senders_backends() {
        let leaving = vec![Output::Leaving(vec![TASK])];
        for (task_node, expected) in [(NODE, leaving), ([192, 0, 2, 4].into(), Vec::new())] {
            let (mut protocol, now) = (NodeProtocol::default(), Instant::now());
            protocol.handle(task_on(task_node), now);
            let request = Message::Ask {
                number: 3,
                about: Condition::Unserved(vec![TASK]),
            };
            assert_eq!(protocol.handle(incoming(request.clone()), now), []);
            assert_eq!(protocol.handle(incoming(request), now), expected);
        }
    }

    #[test]
    fn confirms_address_once_no_other_node_has_it() {
        let (mut protocol, now) = (NodeProtocol::default(), Instant::now());
        protocol.handle(task_on([192, 0, 2, 4].into()), now);
        let request = Message::Ask {
            number: 3,
            about: Condition::Mine(vec![TASK]),
        };
        assert_eq!(protocol.handle(incoming(request), now), []);
        assert_eq!(
            protocol.handle(task_on(NODE), now),
            [sent(Message::Agreed { number: 3 })]
        );
    }

    #[test]
    fn start_waits_only_for_responsive_nodes_in_its_network() {
        let Input::Tables(mut tables) = task_on(NODE) else {
            unreachable!()
        };
        for (id, subnet) in [("shared", "10.0.0.0/24"), ("other", "10.0.1.0/24")] {
            let network = Network {
                subnets: vec![subnet.parse().unwrap()],
                internal: false,
                icc: true,
                local: false,
                encrypted: true,
                host_gateways: Vec::new(),
                mtu: None,
            };
            Arc::make_mut(&mut tables)
                .networks
                .insert(id.parse().unwrap(), Arc::new(network));
        }
        let (mut protocol, now) = (NodeProtocol::default(), Instant::now());
        protocol.handle(Input::Tables(tables), now);
        let waits = |protocol: &mut NodeProtocol, ticket, about| {
            let outputs = protocol.handle(Input::Confirm { ticket, about }, now);
            !outputs.contains(&Output::Done { ticket })
        };
        let start = |subnet| Condition::Mine(vec![[10, 0, subnet, 9].into()]);
        assert!(
            !waits(&mut protocol, 1, start(1)),
            "the node has no container there"
        );
        assert!(waits(&mut protocol, 2, start(0)));
        let timed_out = protocol.handle(Input::Wake, now + START_CONFIRM_TIMEOUT);
        assert!(timed_out.contains(&Output::Done { ticket: 2 }));
        assert!(
            protocol.next_deadline() > Some(now + START_CONFIRM_TIMEOUT),
            "no probe round follows"
        );
        // The node acknowledges probes, but its tables are still behind.
        protocol.handle(
            incoming(Message::Heard {
                number: 1,
                step: None,
            }),
            now,
        );
        assert!(!waits(&mut protocol, 3, start(0)));
        assert!(
            waits(&mut protocol, 4, Condition::Unserved(vec![TASK])),
            "a stop still waits"
        );
        protocol.handle(incoming(Message::Agreed { number: 3 }), now);
        assert!(waits(&mut protocol, 5, start(0)), "it has caught up");
    }

    #[test]
    fn retransmits_requests_and_times_out() {
        let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
        let about = || Condition::Unserved(vec![TASK]);
        let settle = |ticket| Input::Confirm {
            ticket,
            about: about(),
        };
        let settled = |ticket| Output::Done { ticket };
        assert_eq!(protocol.handle(settle(1), start), [settled(1)], "alone");
        protocol.handle(tables(&[]), start);
        let (_, start) = rounds(&mut protocol, &ALL, start);
        rounds(&mut protocol, &ALL, start);
        let asks = |number| {
            sent(Message::Ask {
                number,
                about: about(),
            })
        };
        assert_eq!(protocol.handle(settle(2), start), [asks(2)]);
        let again = protocol.next_deadline().unwrap();
        assert!(again < start + Duration::from_millis(200));
        assert_eq!(protocol.handle(Input::Wake, again), [asks(2)]);
        let answered = protocol.handle(incoming(Message::Agreed { number: 2 }), again);
        assert_eq!(answered, [settled(2)]);
        protocol.handle(settle(3), start);
        let late = protocol.handle(Input::Wake, start + CONFIRM_TIMEOUT);
        let named = Output::TimedOut {
            nodes: BTreeSet::from([NODE]),
            about: about(),
        };
        assert!(late.ends_with(&[named, settled(3)]), "{late:?}");
        assert_eq!(protocol.handle(settle(4), start), [settled(4)], "not again");
    }

    #[test]
    fn timeout_starts_a_probe_round_only_for_a_silent_node() {
        for is_heard in [false, true] {
            let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
            protocol.handle(tables(&[]), start);
            let (_, next_round) = rounds(&mut protocol, &ALL, start);
            let (start, about) = (next_round - PROBE_INTERVAL / 2, Condition::Unserved(vec![TASK]));
            protocol.handle(Input::Confirm { ticket: 1, about }, start);
            if is_heard {
                protocol.handle(
                    incoming(Message::Agreed { number: 0 }),
                    start + CONFIRM_TIMEOUT / 2,
                );
            }
            let (end, number) = (start + CONFIRM_TIMEOUT, protocol.paths.get(NODE).unwrap().number);
            let mut outputs = protocol.handle(Input::Wake, end);
            outputs.extend(protocol.handle(Input::Wake, end));
            outputs.retain(|output| matches!(output, Output::Send { .. }));
            let single = vec![sent(Message::Test { number, step: None })];
            assert_eq!(outputs, if is_heard { single } else { probes(number + 1) });
        }
    }

    #[test]
    fn late_acknowledgement_ends_the_retries() {
        let (mut protocol, start) = (NodeProtocol::default(), Instant::now());
        protocol.handle(tables(&[]), start);
        let (_, now) = rounds(&mut protocol, &ALL, start);
        protocol.handle(Input::Wake, now);
        let (number, now) = (protocol.paths.get(NODE).unwrap().number, now + PROBE_TIMEOUT);
        assert_eq!(protocol.handle(Input::Wake, now), probes(number + 1));
        for step in ALL {
            protocol.handle(incoming(Message::Heard { number, step }), now);
        }
        assert_eq!(protocol.next_deadline(), Some(now + PROBE_INTERVAL));
    }

    #[test]
    fn flush_skips_excepted_nodes() {
        let (mut protocol, now) = (NodeProtocol::default(), Instant::now());
        protocol.handle(tables(&[]), now);
        let flush = |ticket, except| Input::Flush { ticket, except };
        assert_eq!(
            protocol.handle(flush(1, [NODE].into()), now),
            [Output::Done { ticket: 1 }]
        );
        let about = Condition::Unserved(Vec::new());
        assert_eq!(
            protocol.handle(flush(2, BTreeSet::new()), now),
            [sent(Message::Ask { number: 2, about })]
        );
        protocol.handle(Input::Wake, now + CONFIRM_TIMEOUT);
        assert_eq!(protocol.unresponsive(), [NODE].into());
    }
}
