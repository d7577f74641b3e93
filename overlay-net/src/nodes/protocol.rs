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

use super::paths::{Path, Paths, ProbeRound, Unreachable};
use super::quality::Defect;
use crate::desired::{OtherNodes, Tables, Tunnel};
use crate::nft::Family;
use crate::plan::tunnel::next_hop;

/// Delay before the first retransmission of a request. A response takes under a millisecond unless the node
/// is busy, so the delay then doubles.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(100);
/// On slow paths the first delay is two round trips, up to this. Two retransmissions still fit into `CONFIRM_TIMEOUT`.
const MAX_RETRANSMIT_DELAY: Duration = Duration::from_millis(300);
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
    /// Have the other nodes confirm that these addresses get no new connections. The responses queue behind the packets
    /// that the nodes have already sent.
    Flush {
        ticket: u64,
        addresses: Vec<IpAddr>,
        except: BTreeSet<IpAddr>,
    },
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
            Input::Flush {
                ticket,
                addresses,
                except,
            } => {
                self.start_request(ticket, Condition::Unserved(addresses), &except, now, &mut outputs);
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

    pub(super) fn others(&self) -> &OtherNodes {
        &self.tables.others
    }

    /// Returns the node whose messages come from this address.
    pub(super) fn sender(&self, address: IpAddr) -> Option<IpAddr> {
        self.senders.get(&address).copied()
    }

    /// Returns the nodes that have let a request time out, although their path is not known to be blocked.
    pub(super) fn unresponsive(&self) -> BTreeSet<IpAddr> {
        let paths = self
            .paths
            .iter()
            .filter(|(_, path)| path.late && !path.is_unreachable());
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
            path.record_message(now);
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
        let rtt = nodes.iter().filter_map(|node| self.paths.get(*node)?.rtt()).max();
        let outgoing = OutgoingRequest {
            about,
            nodes,
            retransmit_at: now,
            retransmit_delay: (rtt.unwrap_or_default() * 2).clamp(RETRANSMIT_DELAY, MAX_RETRANSMIT_DELAY),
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
        while let Some((to, ProbeRound { number, sizes })) = self.paths.begin_due_round(now) {
            let steps = (0..).take(sizes).map(Some);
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
        let mut unreachable = false;
        let mut mtu_reductions = false;
        let mut degraded = false;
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
        let number = path.number;
        let step = None;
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
mod tests;
