//! Tests of probes and confirmations between this node and one other, in simulated time.

use super::{
    CONFIRM_TIMEOUT, Condition, Defect, Input, Message, NodeProtocol, Output, START_CONFIRM_TIMEOUT,
    Unreachable,
};
use crate::address::Addresses;
use crate::desired::{Group, Network, Tables, Tunnel};
use crate::nodes::paths::{IDLE_INTERVAL, MTU_STEPS, PROBE_INTERVAL, PROBE_TIMEOUT};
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
    let mut now = from;
    let mut outputs = Vec::new();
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
    let mut protocol = NodeProtocol::default();
    let start = Instant::now();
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
    let mut protocol = NodeProtocol::default();
    let start = Instant::now();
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
    let mut protocol = NodeProtocol::default();
    let start = Instant::now();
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
    let mut protocol = NodeProtocol::default();
    let start = Instant::now();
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
    let mut protocol = NodeProtocol::default();
    let start = Instant::now();
    protocol.handle(tables(&[]), start);
    let (outputs, now) = rounds(&mut protocol, &[None, Some(5), Some(3), Some(6), Some(4)], start);
    assert_eq!(
        outputs,
        [Output::MtuReductions(BTreeMap::from([(NODE, MTU_STEPS[3])]))]
    );
    assert!(
        now > start + IDLE_INTERVAL,
        "a measured path is probed at the normal interval"
    );
    let (outputs, _) = rounds(&mut protocol, &ALL, now);
    assert_eq!(outputs, [Output::MtuReductions(BTreeMap::new())]);
}

#[test]
fn confirms_request_once_condition_holds() {
    let mut protocol = NodeProtocol::default();
    let now = Instant::now();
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
        let mut protocol = NodeProtocol::default();
        let now = Instant::now();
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
    let mut protocol = NodeProtocol::default();
    let now = Instant::now();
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
    let mut protocol = NodeProtocol::default();
    let now = Instant::now();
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
    let mut protocol = NodeProtocol::default();
    let start = Instant::now();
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
        let mut protocol = NodeProtocol::default();
        let start = Instant::now();
        protocol.handle(tables(&[]), start);
        let (_, next_round) = rounds(&mut protocol, &ALL, start);
        let start = next_round - IDLE_INTERVAL / 2;
        let about = Condition::Unserved(vec![TASK]);
        protocol.handle(Input::Confirm { ticket: 1, about }, start);
        if is_heard {
            protocol.handle(
                incoming(Message::Agreed { number: 0 }),
                start + CONFIRM_TIMEOUT / 2,
            );
        }
        let end = start + CONFIRM_TIMEOUT;
        let number = protocol.paths.get(NODE).unwrap().number;
        let mut outputs = protocol.handle(Input::Wake, end);
        outputs.extend(protocol.handle(Input::Wake, end));
        outputs.retain(|output| matches!(output, Output::Send { .. }));
        let single = vec![sent(Message::Test { number, step: None })];
        assert_eq!(outputs, if is_heard { single } else { probes(number + 1) });
    }
}

#[test]
fn late_acknowledgement_ends_the_retries() {
    let mut protocol = NodeProtocol::default();
    let start = Instant::now();
    protocol.handle(tables(&[]), start);
    let (_, now) = rounds(&mut protocol, &ALL, start);
    protocol.handle(Input::Wake, now);
    let number = protocol.paths.get(NODE).unwrap().number;
    let now = now + PROBE_TIMEOUT;
    assert_eq!(protocol.handle(Input::Wake, now), probes(number + 1));
    for step in ALL {
        protocol.handle(incoming(Message::Heard { number, step }), now);
    }
    assert_eq!(protocol.next_deadline(), Some(now + IDLE_INTERVAL));
}

#[test]
fn flush_skips_excepted_nodes() {
    let mut protocol = NodeProtocol::default();
    let now = Instant::now();
    protocol.handle(tables(&[]), now);
    let flush = |ticket, except| Input::Flush {
        ticket,
        addresses: Vec::new(),
        except,
    };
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

/// Runs the next round on a path that carries the steps from `largest` on. Returns the number of probes.
fn answer_round(protocol: &mut NodeProtocol, largest: u8, rtt: Duration) -> usize {
    let now = protocol.next_deadline().unwrap();
    let mut count = 0;
    for output in protocol.handle(Input::Wake, now) {
        if let Output::Send {
            message: Message::Test { number, step },
            ..
        } = output
        {
            count += 1;
            if step.is_none_or(|step| step >= largest) {
                protocol.handle(incoming(Message::Heard { number, step }), now + rtt);
            }
        }
    }
    count
}

#[test]
fn lossless_path_gets_two_probes_until_one_is_lost() {
    let mut protocol = NodeProtocol::default();
    protocol.handle(tables(&[]), Instant::now());
    let counts =
        [0, 0, 0, 0, 0, 0, 3, 3, 3].map(|largest| answer_round(&mut protocol, largest, Duration::ZERO));
    assert_eq!(counts, [8, 8, 8, 8, 8, 2, 2, 8, 8]);
    assert_eq!(protocol.mtu_reductions, [(NODE, MTU_STEPS[3])].into());
}

#[test]
fn retransmission_waits_for_a_slow_path() {
    for times in [[1, 100], [80, 160], [450, 300]] {
        let [rtt, delay] = times.map(Duration::from_millis);
        let mut protocol = NodeProtocol::default();
        protocol.handle(tables(&[]), Instant::now());
        answer_round(&mut protocol, 0, rtt);
        let now = protocol.paths.get(NODE).unwrap().received_at.unwrap();
        protocol.handle(
            Input::Confirm {
                ticket: 1,
                about: Condition::Unserved(vec![TASK]),
            },
            now,
        );
        assert_eq!(protocol.next_deadline(), Some(now + delay));
    }
}
