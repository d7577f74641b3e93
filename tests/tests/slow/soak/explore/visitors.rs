//! Visitors who come through the floating address, and the faults that separate its holder from them or from a node.
//!
//! While a node could serve a route, its visitors may fail for `MAX_LAPSE`, unless `shoal status` names the cause.

use super::{
    operator::Operator,
    project::{DATABASE, STACK},
    steps::{Cut, Role},
    testbed::{FLOATING, NODES, Outcome, Testbed, address},
    workload::{Page, lock},
};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Netns, WAIT_TIMEOUT, text, until};
use std::{
    process::Command,
    sync::{
        Arc, Mutex,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

const MAX_LAPSE: Duration = Duration::from_secs(15);

/// The length of a cut, which leaves time for a failed request after `MAX_LAPSE`.
const CUT_LENGTH: Duration = Duration::from_secs(24);

const VISIT_INTERVAL: Duration = Duration::from_millis(400);

/// A client that requests one service's page until it is dropped.
pub(super) struct Visitor {
    record: Arc<Mutex<Record>>,
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

#[derive(Default)]
struct Record {
    /// The service's current name.
    service: String,
    /// The longest time for which the address has failed while a node has served the page, without and with a named cause.
    longest_lapse: Duration,
    longest_explained: Duration,
    /// The output of `shoal status` during the first long lapse that it did not explain.
    unexplained: Option<String>,
}

impl Visitor {
    pub(super) fn start(testbed: &Testbed, service: String) -> Result<Self> {
        let record = Arc::new(Mutex::new(Record {
            service,
            ..Record::default()
        }));
        let (net, shared) = (testbed.lan.net.try_clone()?, Arc::clone(&record));
        let mut status = testbed.client.shoal_command(&["--context", "admin", "status"]);
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut lapse = None;
            while stopped.recv_timeout(VISIT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                visit(&net, &shared, &mut lapse, &mut status);
            }
        });
        Ok(Self {
            record,
            thread: Some((stop, thread)),
        })
    }

    /// Directs the next visits to the service with this name.
    pub(super) fn set_service(&self, service: String) {
        lock(&self.record).service = service;
    }

    /// Returns the longest lapses without and with a named cause, or an error if one has broken the rule.
    pub(super) fn check(&self) -> Result<(Duration, Duration)> {
        let record = lock(&self.record);
        ensure!(
            record.unexplained.is_none(),
            "visitors of {} failed for {:.1?} while a node served it, and `shoal status` said: {}",
            record.service,
            record.longest_lapse,
            record.unexplained.as_deref().unwrap_or_default()
        );
        Ok((record.longest_lapse, record.longest_explained))
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

/// A time in which the address fails while a node serves the page.
struct Lapse {
    start: Instant,
    /// Whether `shoal status` has named a cause during it.
    is_explained: bool,
}

fn visit(net: &Netns, record: &Mutex<Record>, lapse: &mut Option<Lapse>, status: &mut Command) {
    let (start, service) = (Instant::now(), lock(record).service.clone());
    let serves = |address: &str| Page::fetch(net, address, &service).is_ok();
    let serving = match serves(FLOATING) {
        true => Vec::new(),
        false => Vec::from_iter((0..NODES.len()).filter(|node| serves(&address(*node)))),
    };
    if serving.is_empty() {
        *lapse = None;
        return;
    }
    let lapse = lapse.get_or_insert(Lapse {
        start,
        is_explained: false,
    });
    let report = match status.output() {
        Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        Err(error) => error.to_string(),
    };
    lapse.is_explained |= names_cause(&report, &service, &serving);
    let (length, mut record) = (start - lapse.start, lock(record));
    if lapse.is_explained {
        record.longest_explained = record.longest_explained.max(length);
        return;
    }
    record.longest_lapse = record.longest_lapse.max(length);
    if length > MAX_LAPSE {
        record.unexplained.get_or_insert(report);
    }
}

/// Returns whether `shoal status` reports the address, that the managers cannot reach the service's node, that no
/// manager could move the address, or that the `serving` nodes have dead data paths and so may not hold it.
fn names_cause(report: &str, service: &str, serving: &[usize]) -> bool {
    let is_lost = report.contains(&format!("service {STACK}_{service}: replicas-missing"))
        && report.contains("node-down");
    let is_isolated = |node: &usize| report.contains(&format!("node {}: data-path-dead", NODES[*node]));
    is_lost
        || serving.iter().all(is_isolated)
        || report.contains(FLOATING)
        || report.contains("no manager could be reached")
}

impl Operator<'_> {
    /// Separates the holder of the floating address from its visitors, or from another node, for `CUT_LENGTH`.
    ///
    /// That node is the one with the service, unless it is the holder itself.
    pub(super) fn cut_holder(&mut self, service: &str, cut: Cut) -> Result<Outcome> {
        self.repair()?;
        self.check_services(false)?;
        let testbed = &*self.testbed;
        let holder = until("a holder of the address", WAIT_TIMEOUT, || {
            let rows = testbed.list("address ls")?;
            let holds = |name: &&str| rows.iter().any(|row| text(row, "Node") == *name);
            NODES.iter().position(holds).with_context(|| format!("{rows:?}"))
        })?;
        let wait = || {
            let start = Instant::now();
            until("the end of the cut", CUT_LENGTH + WAIT_TIMEOUT, || {
                ensure!(start.elapsed() >= CUT_LENGTH, "it is not over yet");
                Ok(())
            })?;
            testbed.run(Role::Admin, "address ls")
        };
        let host = &testbed.hosts[holder];
        match cut {
            Cut::PublicLink => {
                testbed.note(&format!("the public link of {} is dead", NODES[holder]));
                testbed.lan.with_dead_public_link(host, wait)
            }
            Cut::Peer => {
                let peer = Some(self.node_of(service)?).filter(|node| *node != holder);
                let peer = peer.unwrap_or_else(|| testbed.active_after(holder));
                testbed.note(&format!("{} is cut off from {}", NODES[holder], NODES[peer]));
                testbed.lan.with_cut(host, &address(peer), wait)
            }
        }?;
        self.wait_for_nodes()?;
        Ok(Outcome::done())
    }

    /// Checks what the visitors have seen, and describes their longest lapses.
    pub(super) fn check_visitors(&self) -> Result<String> {
        let (mut silent, mut explained) = (Duration::ZERO, Duration::ZERO);
        for visitor in self.visitors.values() {
            let longest = visitor.check()?;
            (silent, explained) = (silent.max(longest.0), explained.max(longest.1));
        }
        Ok(format!(
            "visitors failed for at most {silent:.1?}, or {explained:.1?} with a named cause"
        ))
    }

    /// Closes the stack's routes and opens them again. Each command's success must hold on every node at once.
    pub(super) fn maintain(&mut self, role: Role) -> Result<Outcome> {
        self.repair()?;
        let (testbed, mut outcome) = (&*self.testbed, Outcome::done());
        let service = self.model.expected.compose_name(DATABASE);
        for (verb, is_closed) in [("on", true), ("off", false)] {
            outcome = testbed.run(role, &format!("stack maintenance {verb} {STACK}"))?;
            ensure!(outcome.has_succeeded, "{outcome}");
            for (node, name) in NODES.iter().enumerate() {
                let error = Page::fetch(&testbed.lan.net, &address(node), &service).err();
                let is_refused = error
                    .as_ref()
                    .is_some_and(|error| error.to_string().contains("maintenance"));
                ensure!(
                    is_refused == is_closed,
                    "after `{verb}`, {name} answers {error:?}"
                );
            }
        }
        Ok(outcome)
    }
}
