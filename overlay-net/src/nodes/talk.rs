//! What the networks of the cluster's nodes say to each other, and what follows from it. Pure: the task around it has the
//! socket and the clock.
//!
//! Each asks the others now and then whether they hear it, through the tunnel that containers' packets take. Before a
//! container is stopped, its node has the others agree that they lead nobody there any more; and before one is started,
//! that its addresses mean no older container to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::quality::{Defect, Quality};
use crate::desired::{Tables, Tunnel};

/// How often a node is asked whether it hears.
const TEST: Duration = Duration::from_secs(10);
/// Until a question is asked again: answers take less than a millisecond, but for a node that is busy.
const AGAIN: Duration = Duration::from_millis(100);
/// Until a test is taken for unanswered.
const UNANSWERED: Duration = Duration::from_millis(500);
/// A node that has not answered so many tests in a row does not hear.
const UNHEARD: u32 = 3;
/// How much shorter than the longest packet tests are. What is around packets on the way to a node takes mostly one of
/// these: another tunnel (VXLAN, GRE, IPsec, WireGuard, PPPoE), or a link of 1,400 or 1,280 bytes.
pub(super) const STEPS: [u32; 7] = [0, 8, 50, 80, 100, 120, 220];
/// Rounds of tests in which long packets were lost and short ones were not: one may be chance.
const NARROW: u32 = 2;
/// Rounds of tests one after the other when somebody asks how the ways are.
const ROUNDS_ASKED: u32 = 6;
/// Between them, for answers to packets of every length.
const APART: Duration = Duration::from_millis(50);
/// Whoever asks waits for as long as an answer may take, and
const HEARD: Duration = Duration::from_millis(1_000);
/// until a node that does not answer is known not to.
const TESTED: Duration = Duration::from_millis(2_200);
/// Nobody waits longer for others to agree: one of them may be gone.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// The longest that a start waits. A node that is later than this loses the container's first packets, which TCP sends again.
const START_PATIENCE: Duration = Duration::from_millis(150);
/// Questions of others that wait for tables to change; more are not answered, and their askers wait in vain.
const QUESTIONS: usize = 1024;

/// One datagram.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Is this heard? It is as long as the tunnel's link takes, less what this step of [`STEPS`] says; without one it is
    /// short.
    Test { number: u64, step: Option<u8> },
    /// It is.
    Heard { number: u64, step: Option<u8> },
    /// Is this so by your tables? Answered once it is.
    Ask { number: u64, about: Matter },
    /// It is so.
    Agreed { number: u64 },
}

/// What nodes agree about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Matter {
    /// Nobody is given new connections to these addresses.
    Unserved(Vec<IpAddr>),
    /// These addresses are nobody's, or live on the node that asks.
    Mine(Vec<IpAddr>),
}

/// Why nothing goes through the tunnel to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Silence {
    /// It does not answer, and is heard itself: what is sent there does not arrive.
    Deaf,
    /// Nothing is heard of it either.
    Complete,
}

#[derive(Debug)]
pub(super) enum Input {
    /// These are in force.
    Tables(Arc<Tables>),
    /// A node said something.
    Message { from: IpAddr, message: Message },
    /// The others are to agree.
    Settle { ticket: u64, about: Matter },
    /// All ways are to be tried at once.
    Test { ticket: u64 },
    /// A deadline has come.
    Wake,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    Send {
        to: IpAddr,
        message: Message,
    },
    /// All agree about the matter of this ticket, or the wait has been long enough.
    Settled {
        ticket: u64,
    },
    /// The node of these backends is about to stop them, and the tables that say so are late.
    Leaving(Vec<IpAddr>),
    /// These nodes have not agreed about this in time.
    Late {
        nodes: BTreeSet<IpAddr>,
        about: Matter,
    },
    /// The nodes that do not hear are others than before.
    Silent(BTreeMap<IpAddr, Silence>),
    /// To these nodes the longest packets do not get through, but those that are so much shorter do.
    Narrow(BTreeMap<IpAddr, u32>),
    /// The ways to these nodes are worse than they should be.
    Defective(BTreeMap<IpAddr, Defect>),
}

#[derive(Debug, Default)]
pub(super) struct Talk {
    tables: Arc<Tables>,
    nodes: BTreeMap<IpAddr, Path>,
    asked: BTreeMap<u64, Asked>,
    questions: Vec<Question>,
    silent: BTreeMap<IpAddr, Silence>,
    narrow: BTreeMap<IpAddr, u32>,
    defective: BTreeMap<IpAddr, Defect>,
    /// Who waits until all ways were tried, and since when.
    testing: BTreeMap<u64, Instant>,
}

/// The way to one node.
#[derive(Debug)]
struct Path {
    test_at: Instant,
    number: u64,
    unanswered: u32,
    /// From when on a message shows that the node still gets through while its answers are missing. Those that were sent
    /// before a cut may be read much later on a busy machine.
    since: Instant,
    heard_at: Option<Instant>,
    /// It let somebody wait in vain, and has said nothing since.
    late: bool,
    /// It did not confirm a start in time and has confirmed nothing since, so starts do not wait for it.
    lagging: bool,
    /// The longest test of the last round that was answered.
    through: Option<u8>,
    /// Rounds in a row of which only shorter ones were answered.
    narrowed: u32,
    /// How much shorter packets have to be.
    shorter: u32,
    quality: Quality,
    /// Rounds that follow at once.
    rounds_asked: u32,
}

impl Path {
    /// Until the next round, after one that was answered.
    fn pause(&self) -> Duration {
        if self.rounds_asked > 0 {
            APART
        } else if self.is_measured() {
            TEST
        } else {
            UNANSWERED
        }
    }

    /// The last test is still to be answered.
    fn is_silent(&self) -> bool {
        self.unanswered > UNHEARD
    }

    /// Enough rounds say the same of the longest packet.
    fn is_measured(&self) -> bool {
        self.number > u64::from(NARROW) && (self.narrowed == 0 || self.narrowed >= NARROW)
    }

    /// What the last round of tests, of which one was answered, says of the longest packet.
    fn measure(&mut self) {
        let through = self.through.take();
        if self.number == 0 || through == Some(0) {
            (self.narrowed, self.shorter) = (0, 0);
            return;
        }
        self.narrowed += 1;
        if self.narrowed >= NARROW {
            let step = through.map_or(STEPS.len() - 1, usize::from);
            self.shorter = STEPS.get(step).copied().unwrap_or_default();
        }
    }
}

/// An own question.
#[derive(Debug)]
struct Asked {
    about: Matter,
    /// Who has not answered.
    nodes: BTreeSet<IpAddr>,
    again_at: Instant,
    until: Instant,
}

/// A node's question that cannot be answered yet.
#[derive(Debug)]
struct Question {
    from: IpAddr,
    number: u64,
    about: Matter,
    until: Instant,
}

impl Talk {
    pub(super) fn handle(&mut self, input: Input, now: Instant) -> Vec<Output> {
        let mut outputs = Vec::new();
        match input {
            Input::Tables(tables) => self.become_(tables, now, &mut outputs),
            Input::Message { from, message } => self.hear(from, message, now, &mut outputs),
            Input::Settle { ticket, about } => self.settle(ticket, about, now, &mut outputs),
            Input::Test { ticket } => {
                for path in self.nodes.values_mut() {
                    (path.test_at, path.rounds_asked) = (now, ROUNDS_ASKED);
                }
                self.testing.insert(ticket, now);
            }
            Input::Wake => {}
        }
        self.due(now, &mut outputs);
        let is_up = |node: &IpAddr| !self.tables.others.down.contains(node);
        let mut silent = self.silent(now);
        silent.retain(|node, _| is_up(node));
        if silent != self.silent {
            self.silent.clone_from(&silent);
            outputs.push(Output::Silent(silent));
        }
        let narrow = self.nodes.iter().filter(|(_, path)| path.shorter > 0);
        let narrow: BTreeMap<_, _> = narrow.map(|(node, path)| (*node, path.shorter)).collect();
        if narrow != self.narrow {
            self.narrow.clone_from(&narrow);
            outputs.push(Output::Narrow(narrow));
        }
        let defects = self
            .nodes
            .iter()
            .filter(|(node, path)| is_up(node) && !path.is_silent());
        let defective = defects.filter_map(|(node, path)| Some((*node, path.quality.defect(now)?)));
        let defective: BTreeMap<_, _> = defective.collect();
        if defective != self.defective {
            self.defective.clone_from(&defective);
            outputs.push(Output::Defective(defective));
        }
        // Last, so that who waited finds the rest said.
        let wait = self.testing_time();
        let done = self.testing.extract_if(.., |_, since| *since + wait <= now);
        outputs.extend(done.map(|(ticket, _)| Output::Settled { ticket }));
        outputs
    }

    /// This node's end of the tunnel, if there is anybody at the others.
    pub(super) fn tunnel(&self) -> Option<Tunnel> {
        self.tables.others.tunnel().copied()
    }

    /// The node that something is true of.
    pub(super) fn node_with(&self, holds: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
        self.nodes.keys().copied().find(|node| holds(*node))
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let tests = self.nodes.values().map(|path| path.test_at);
        let asked = self.asked.values().map(|asked| asked.again_at.min(asked.until));
        let testing = self.testing.values().map(|since| *since + self.testing_time());
        tests.chain(asked).chain(testing).min()
    }

    /// How long a test of all ways takes, as far as it is known.
    fn testing_time(&self) -> Duration {
        if self.nodes.is_empty() {
            Duration::ZERO
        } else if self.nodes.values().all(|path| path.rounds_asked == 0) {
            HEARD
        } else {
            TESTED
        }
    }

    fn become_(&mut self, tables: Arc<Tables>, now: Instant, outputs: &mut Vec<Output>) {
        // Probes that were lost while a node was down are no evidence against its path.
        for returned in self.tables.others.down.difference(&tables.others.down) {
            if self.nodes.get(returned).is_some_and(Path::is_silent) {
                self.nodes.remove(returned);
            }
        }
        self.tables = tables;
        let others = &self.tables.others;
        let reached = others.tunnel().map_or_else(BTreeSet::new, |tunnel| {
            let same = |node: &&IpAddr| node.is_ipv4() == tunnel.address.is_ipv4();
            others.nodes.keys().filter(same).copied().collect()
        });
        self.nodes.retain(|node, _| reached.contains(node));
        for node in reached {
            self.nodes.entry(node).or_insert_with(|| Path {
                test_at: now,
                number: 0,
                unanswered: 0,
                since: now,
                heard_at: None,
                late: false,
                lagging: false,
                through: None,
                narrowed: 0,
                shorter: 0,
                quality: Quality::default(),
                rounds_asked: 0,
            });
        }
        for question in std::mem::take(&mut self.questions) {
            if question.until > now {
                self.answer(question, outputs);
            }
        }
    }

    fn hear(&mut self, from: IpAddr, message: Message, now: Instant, outputs: &mut Vec<Output>) {
        let Some(path) = self.nodes.get_mut(&from) else {
            return;
        };
        path.heard_at = Some(now);
        path.late = false;
        if let Message::Heard { number, step } = message {
            path.quality.hear(number, step, now);
        }
        match message {
            Message::Test { number, step } => outputs.push(Output::Send {
                to: from,
                message: Message::Heard { number, step },
            }),
            Message::Heard { number, step } if number == path.number => {
                if path.unanswered > 0 {
                    path.unanswered = 0;
                    path.test_at = now + path.pause();
                }
                path.through = [path.through, step].into_iter().flatten().min();
            }
            Message::Heard { .. } => {}
            Message::Ask { number, about } => {
                let until = now + PATIENCE;
                let waiting = self.questions.len();
                self.questions
                    .retain(|known| (known.from, known.number) != (from, number));
                // The first question mostly comes a moment before the tables.
                if self.questions.len() < waiting {
                    outputs.extend(self.leaving(from, &about));
                }
                let question = Question {
                    from,
                    number,
                    about,
                    until,
                };
                self.answer(question, outputs);
            }
            Message::Agreed { number } => {
                path.lagging = false;
                if let Some(asked) = self.asked.get_mut(&number) {
                    asked.nodes.remove(&from);
                }
            }
        }
    }

    /// A node speaks for its own backends only.
    fn leaving(&self, asker: IpAddr, about: &Matter) -> Option<Output> {
        let Matter::Unserved(addresses) = about else {
            return None;
        };
        let is_own = |address: &IpAddr| self.tables.others.node_of(*address) == Some(asker);
        let own: Vec<_> = addresses.iter().copied().filter(is_own).collect();
        (!own.is_empty()).then_some(Output::Leaving(own))
    }

    /// At once, or when the tables have changed.
    fn answer(&mut self, question: Question, outputs: &mut Vec<Output>) {
        if self.is_so(question.from, &question.about) {
            let message = Message::Agreed {
                number: question.number,
            };
            let to = question.from;
            outputs.push(Output::Send { to, message });
        } else if self.questions.len() < QUESTIONS {
            self.questions.push(question);
        }
    }

    fn is_so(&self, asker: IpAddr, about: &Matter) -> bool {
        match about {
            Matter::Unserved(addresses) => !addresses.iter().any(|address| self.tables.leads_to(*address)),
            Matter::Mine(addresses) => addresses.iter().all(|address| {
                let node = self.tables.others.node_of(*address);
                // Before an address is known to be the asker's, nothing that comes from it is taken in an encrypted network.
                let unknown = || !self.tables.has_backend(*address) && !self.tables.is_encrypted(*address);
                node.map_or_else(unknown, |node| node == asker)
            }),
        }
    }

    /// Nodes that do not hear, or did not answer the last time, are not waited for.
    fn settle(&mut self, ticket: u64, about: Matter, now: Instant, outputs: &mut Vec<Output>) {
        let answering = self
            .nodes
            .iter()
            .filter(|(_, path)| !path.is_silent() && !path.late);
        let mut nodes: BTreeSet<IpAddr> = answering.map(|(node, _)| *node).collect();
        let mut patience = PATIENCE;
        if let Matter::Mine(addresses) = &about {
            patience = START_PATIENCE;
            nodes.retain(|node| self.shares_network(*node, addresses));
            // A lagging node is asked once, so that its answer shows when it has caught up.
            let is_lagging = |node: &IpAddr| self.nodes.get(node).is_some_and(|path| path.lagging);
            outputs.extend(nodes.extract_if(.., is_lagging).map(|to| Output::Send {
                to,
                message: Message::Ask {
                    number: ticket,
                    about: about.clone(),
                },
            }));
        }
        if nodes.is_empty() {
            outputs.push(Output::Settled { ticket });
            return;
        }
        let asked = Asked {
            about,
            nodes,
            again_at: now,
            until: now + patience,
        };
        self.asked.insert(ticket, asked);
    }

    /// Returns whether a node has a container in the network of one of these addresses. Other nodes may never learn of them.
    fn shares_network(&self, node: IpAddr, addresses: &[IpAddr]) -> bool {
        let others = &self.tables.others;
        let remote = [others.nodes.get(&node), others.sealed.get(&node)];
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

    fn due(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        for (node, path) in self.nodes.iter_mut().filter(|(_, path)| path.test_at <= now) {
            if path.unanswered == 0 {
                path.measure();
            } else if path.unanswered == 1 {
                path.since = now + UNANSWERED / 2;
            }
            path.number += 1;
            path.unanswered += 1;
            path.rounds_asked = path.rounds_asked.saturating_sub(1);
            if path.is_silent() {
                path.quality = Quality::default();
            } else {
                path.quality.begin(path.number, STEPS.len(), now);
            }
            path.test_at = now + if path.is_silent() { TEST } else { UNANSWERED };
            let number = path.number;
            let steps = (0..).zip(STEPS).map(|(step, _)| Some(step));
            outputs.extend(std::iter::once(None).chain(steps).map(|step| Output::Send {
                to: *node,
                message: Message::Test { number, step },
            }));
        }
        let over = |asked: &Asked| asked.nodes.is_empty() || asked.until <= now;
        for (ticket, asked) in self.asked.extract_if(.., |_, asked| over(asked)) {
            for node in &asked.nodes {
                // Whether it hears at all is asked at once.
                self.nodes.entry(*node).and_modify(|path| {
                    path.test_at = now;
                    match asked.about {
                        Matter::Unserved(_) => path.late = true,
                        Matter::Mine(_) => path.lagging = true,
                    }
                });
            }
            if !asked.nodes.is_empty() {
                let Asked { nodes, about, .. } = asked;
                outputs.push(Output::Late { nodes, about });
            }
            outputs.push(Output::Settled { ticket });
        }
        for (ticket, asked) in self.asked.iter_mut().filter(|(_, asked)| asked.again_at <= now) {
            asked.again_at = now + AGAIN;
            outputs.extend(asked.nodes.iter().map(|node| Output::Send {
                to: *node,
                message: Message::Ask {
                    number: *ticket,
                    about: asked.about.clone(),
                },
            }));
        }
    }

    fn silent(&self, now: Instant) -> BTreeMap<IpAddr, Silence> {
        let silent = self.nodes.iter().filter(|(_, path)| path.is_silent());
        silent
            .map(|(node, path)| {
                let lately = |at: Instant| at > path.since && now.saturating_duration_since(at) < TEST * 2;
                let heard = path.heard_at.is_some_and(lately);
                (*node, if heard { Silence::Deaf } else { Silence::Complete })
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Defect, Input, Matter, Message, Output, PATIENCE, START_PATIENCE, STEPS, Silence, TEST, Talk,
        UNANSWERED,
    };
    use crate::address::Addresses;
    use crate::desired::{Group, Network, Tables, Tunnel};
    use std::collections::{BTreeMap, BTreeSet};
    use std::net::IpAddr;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 3));
    const TASK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7));

    /// One other node, and new connections to these addresses.
    fn tables(backends: &[IpAddr]) -> Input {
        let mut tables = Tables::default();
        tables.others.tunnel = Some(Tunnel {
            address: [192, 0, 2, 2].into(),
            port: 7,
            id: 7,
        });
        tables.others.nodes.insert(NODE, Arc::default());
        let group = Group {
            network: "n".parse().unwrap(),
            vip: Addresses::default(),
            backends: backends.iter().copied().collect(),
            draining: BTreeSet::from([TASK]),
            records: BTreeMap::new(),
        };
        tables.groups.insert("g".parse().unwrap(), Arc::new(group));
        Input::Tables(Arc::new(tables))
    }

    /// The same without anybody.
    fn gone() -> Input {
        let Input::Tables(tables) = tables(&[]) else {
            unreachable!()
        };
        let mut tables = Tables::clone(&tables);
        tables.groups.clear();
        Input::Tables(Arc::new(tables))
    }

    fn says(message: Message) -> Input {
        Input::Message { from: NODE, message }
    }

    fn sends(message: Message) -> Output {
        Output::Send { to: NODE, message }
    }

    /// A round of tests.
    fn tests(number: u64) -> Vec<Output> {
        let steps = (0..).zip(STEPS).map(|(step, _)| Some(step));
        let all = std::iter::once(None).chain(steps);
        all.map(|step| sends(Message::Test { number, step })).collect()
    }

    /// Rounds of which these steps are answered; gives back the end of the last one.
    fn rounds(talk: &mut Talk, answered: &[Option<u8>], from: Instant) -> (Vec<Output>, Instant) {
        let (mut now, mut outputs) = (from, Vec::new());
        for _ in 0..4 {
            outputs.extend(talk.handle(Input::Wake, now));
            for step in answered {
                let number = talk.nodes[&NODE].number;
                outputs.extend(talk.handle(says(Message::Heard { number, step: *step }), now));
            }
            now = talk.next_deadline().unwrap();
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
    fn whoever_asks_how_the_ways_are_waits_for_several_rounds() {
        let (mut talk, start) = (Talk::default(), Instant::now());
        talk.handle(tables(&[]), start);
        let (_, now) = rounds(&mut talk, &ALL, start);
        let test = |ticket| Input::Test { ticket };
        let settled = |ticket| Output::Settled { ticket };
        let asked = talk.handle(test(1), now);
        assert_eq!(asked, tests(talk.nodes[&NODE].number));
        // Of each round one packet is lost.
        let (outputs, end) = rounds(&mut talk, &ALL[..7], now);
        assert_eq!(outputs, []);
        assert!(end < now + Duration::from_secs(1));
        let (outputs, end) = rounds(&mut talk, &ALL, end);
        let lossy = Output::Defective(BTreeMap::from([(NODE, Defect::Lossy)]));
        assert_eq!(outputs, [lossy, settled(1)]);
        // Nobody answers.
        let mut now = end;
        talk.handle(test(2), now);
        let mut last = Vec::new();
        while !last.contains(&settled(2)) {
            now = talk.next_deadline().unwrap();
            last = talk.handle(Input::Wake, now);
        }
        assert!(talk.nodes[&NODE].is_silent() && now < end + TEST * 2);
        assert!(
            Talk::default().handle(test(3), now).contains(&settled(3)),
            "alone"
        );
    }

    #[test]
    fn a_node_that_does_not_answer_is_named_until_it_does() {
        let (mut talk, start) = (Talk::default(), Instant::now());
        assert_eq!(talk.handle(tables(&[]), start), tests(1));
        let (outputs, mut now) = rounds(&mut talk, &ALL, start);
        assert_eq!(outputs, []);
        let before = talk.nodes[&NODE].number;
        for number in 1..4 {
            assert_eq!(talk.handle(Input::Wake, now), tests(before + number));
            now += UNANSWERED;
        }
        let silent = |silence| Output::Silent(BTreeMap::from([(NODE, silence)]));
        let said = talk.handle(Input::Wake, now);
        assert_eq!(said.last(), Some(&silent(Silence::Complete)));
        // It is heard, and asks the same.
        let step = None;
        let asks = talk.handle(says(Message::Test { number: 9, step }), now);
        let heard = sends(Message::Heard { number: 9, step });
        assert_eq!(asks, [heard, silent(Silence::Deaf)]);
        // Nobody who stops a container waits for it.
        let settle = Input::Settle {
            ticket: 1,
            about: Matter::Unserved(vec![TASK]),
        };
        assert_eq!(talk.handle(settle, now), [Output::Settled { ticket: 1 }]);
        let number = talk.nodes[&NODE].number;
        let heard = talk.handle(says(Message::Heard { number, step }), now);
        assert_eq!(heard, [Output::Silent(BTreeMap::new())]);
    }

    #[test]
    fn the_silence_of_a_node_that_is_down_is_no_fault() {
        let (mut talk, start) = (Talk::default(), Instant::now());
        talk.handle(tables(&[]), start);
        let (outputs, now) = rounds(&mut talk, &[], start + UNANSWERED);
        assert_eq!(outputs, [Output::Silent([(NODE, Silence::Complete)].into())]);
        let mut down = Tables::clone(&talk.tables);
        down.others.down.insert(NODE);
        let outputs = talk.handle(Input::Tables(Arc::new(down)), now);
        assert_eq!(outputs.last(), Some(&Output::Silent(BTreeMap::new())));
        let (outputs, now) = rounds(&mut talk, &[], now);
        assert_eq!(outputs, []);
        assert_eq!(talk.handle(tables(&[]), now), tests(1), "it is probed anew");
    }

    #[test]
    fn a_message_from_before_a_cut_does_not_show_that_one_way_works() {
        let (mut talk, start) = (Talk::default(), Instant::now());
        talk.handle(tables(&[]), start);
        talk.handle(Input::Wake, start + UNANSWERED);
        let late = says(Message::Test {
            number: 1,
            step: None,
        });
        talk.handle(late, start + UNANSWERED + Duration::from_millis(1));
        talk.handle(Input::Wake, start + UNANSWERED * 2);
        let said = talk.handle(Input::Wake, start + UNANSWERED * 3);
        let silent = Output::Silent(BTreeMap::from([(NODE, Silence::Complete)]));
        assert_eq!(said.last(), Some(&silent));
    }

    #[test]
    fn the_longest_packet_that_gets_through_is_found() {
        let (mut talk, start) = (Talk::default(), Instant::now());
        talk.handle(tables(&[]), start);
        let (outputs, now) = rounds(&mut talk, &[None, Some(5), Some(3), Some(6), Some(4)], start);
        assert_eq!(outputs, [Output::Narrow(BTreeMap::from([(NODE, STEPS[3])]))]);
        assert!(now > start + TEST, "known, it is looked at now and then");
        let (outputs, _) = rounds(&mut talk, &ALL, now);
        assert_eq!(outputs, [Output::Narrow(BTreeMap::new())]);
    }

    #[test]
    fn a_question_is_answered_once_it_is_so() {
        let (mut talk, now) = (Talk::default(), Instant::now());
        talk.handle(tables(&[TASK]), now);
        let agreed = || sends(Message::Agreed { number: 3 });
        for about in [Matter::Unserved(vec![TASK]), Matter::Mine(vec![TASK])] {
            let question = || {
                says(Message::Ask {
                    number: 3,
                    about: about.clone(),
                })
            };
            // Asked twice, it is answered once.
            talk.handle(tables(&[TASK]), now);
            assert_eq!(talk.handle(question(), now), []);
            assert_eq!(talk.handle(question(), now), []);
            assert_eq!(talk.handle(gone(), now), [agreed()]);
            assert_eq!(talk.handle(question(), now), [agreed()]);
        }
        let stranger = Input::Message {
            from: TASK,
            message: Message::Test {
                number: 1,
                step: None,
            },
        };
        assert_eq!(talk.handle(stranger, now), []);
    }

    /// The task is a backend on this node.
    fn lives_on(node: IpAddr) -> Input {
        let Input::Tables(tables) = tables(&[TASK]) else {
            unreachable!()
        };
        let mut tables = Tables::clone(&tables);
        tables.others.nodes.insert(node, Arc::new(BTreeSet::from([TASK])));
        Input::Tables(Arc::new(tables))
    }

    #[test]
    fn a_node_that_has_to_ask_again_is_believed_about_its_own_backends() {
        let believed = vec![Output::Leaving(vec![TASK])];
        for (home, expected) in [(NODE, believed), ([192, 0, 2, 4].into(), Vec::new())] {
            let (mut talk, now) = (Talk::default(), Instant::now());
            talk.handle(lives_on(home), now);
            let question = Message::Ask {
                number: 3,
                about: Matter::Unserved(vec![TASK]),
            };
            assert_eq!(talk.handle(says(question.clone()), now), []);
            assert_eq!(talk.handle(says(question), now), expected);
        }
    }

    #[test]
    fn an_address_is_the_askers_once_no_other_node_has_it() {
        let (mut talk, now) = (Talk::default(), Instant::now());
        talk.handle(lives_on([192, 0, 2, 4].into()), now);
        let question = Message::Ask {
            number: 3,
            about: Matter::Mine(vec![TASK]),
        };
        assert_eq!(talk.handle(says(question), now), []);
        assert_eq!(
            talk.handle(lives_on(NODE), now),
            [sends(Message::Agreed { number: 3 })]
        );
    }

    #[test]
    fn a_start_waits_briefly_and_only_for_nodes_of_its_network_that_keep_up() {
        let Input::Tables(mut tables) = lives_on(NODE) else {
            unreachable!()
        };
        for (id, subnet) in [("shared", "10.0.0.0/24"), ("other", "10.0.1.0/24")] {
            let network = Network {
                subnets: vec![subnet.parse().unwrap()],
                internal: false,
                meet: true,
                local: false,
                encrypted: true,
            };
            Arc::make_mut(&mut tables)
                .networks
                .insert(id.parse().unwrap(), Arc::new(network));
        }
        let (mut talk, now) = (Talk::default(), Instant::now());
        talk.handle(Input::Tables(tables), now);
        let waits = |talk: &mut Talk, ticket, about| {
            let outputs = talk.handle(Input::Settle { ticket, about }, now);
            !outputs.contains(&Output::Settled { ticket })
        };
        let start = |subnet| Matter::Mine(vec![[10, 0, subnet, 9].into()]);
        assert!(!waits(&mut talk, 1, start(1)), "the node has no container there");
        assert!(waits(&mut talk, 2, start(0)));
        let timed_out = talk.handle(Input::Wake, now + START_PATIENCE);
        assert!(timed_out.contains(&Output::Settled { ticket: 2 }));
        // It answers probes, but its tables are still late.
        talk.handle(
            says(Message::Heard {
                number: 1,
                step: None,
            }),
            now,
        );
        assert!(!waits(&mut talk, 3, start(0)));
        assert!(
            waits(&mut talk, 4, Matter::Unserved(vec![TASK])),
            "a stop still waits"
        );
        talk.handle(says(Message::Agreed { number: 3 }), now);
        assert!(waits(&mut talk, 5, start(0)), "it has caught up");
    }

    #[test]
    fn all_are_asked_and_nobody_waits_for_long() {
        let (mut talk, start) = (Talk::default(), Instant::now());
        let about = || Matter::Unserved(vec![TASK]);
        let settle = |ticket| Input::Settle {
            ticket,
            about: about(),
        };
        let settled = |ticket| Output::Settled { ticket };
        assert_eq!(talk.handle(settle(1), start), [settled(1)], "alone");
        talk.handle(tables(&[]), start);
        let (_, start) = rounds(&mut talk, &ALL, start);
        rounds(&mut talk, &ALL, start);
        let asks = |number| {
            sends(Message::Ask {
                number,
                about: about(),
            })
        };
        assert_eq!(talk.handle(settle(2), start), [asks(2)]);
        let again = talk.next_deadline().unwrap();
        assert!(again < start + Duration::from_millis(200));
        assert_eq!(talk.handle(Input::Wake, again), [asks(2)]);
        let answered = talk.handle(says(Message::Agreed { number: 2 }), again);
        assert_eq!(answered, [settled(2)]);
        talk.handle(settle(3), start);
        let late = talk.handle(Input::Wake, start + PATIENCE);
        let named = Output::Late {
            nodes: BTreeSet::from([NODE]),
            about: about(),
        };
        assert!(late.ends_with(&[named, settled(3)]), "{late:?}");
        assert_eq!(talk.handle(settle(4), start), [settled(4)], "not again");
    }
}
