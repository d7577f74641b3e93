//! Visitors who come through the floating address, and the faults that separate its holder from them or from a node.
//!
//! While a node could serve a route, its visitors may fail for `MAX_LAPSE`. The time in which `shoal status` shows a true
//! cause does not count.

use super::{
    causes::{Impairment, Impairments, Status},
    operator::Operator,
    project::{DATABASE, STACK},
    steps::{Cut, Role},
    testbed::{FLOATING, NODES, Outcome, Testbed, address},
    workload::{Page, lock},
};
use anyhow::{Context, Result, bail, ensure};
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
    lapse: Option<Lapse>,
    /// The longest times of one lapse without and with a cause.
    longest_unexplained: Duration,
    longest_explained: Duration,
    /// The evidence of the first visit that broke the rule.
    violation: Option<String>,
}

impl Visitor {
    pub(super) fn start(testbed: &Testbed, service: String) -> Result<Self> {
        let record = Arc::new(Mutex::new(Record {
            service,
            ..Record::default()
        }));
        let mut observer = Observer {
            net: testbed.lan.net.try_clone()?,
            status: testbed.client.shoal_command(&Status::ARGS),
            impairments: testbed.impairments.clone(),
            managers: testbed.managers,
        };
        let shared = Arc::clone(&record);
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(VISIT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let service = lock(&shared).service.clone();
                let visit = observer.visit(&service);
                lock(&shared).add(visit);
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
        if let Some(violation) = &record.violation {
            bail!("visitors of {} {violation}", record.service);
        }
        Ok((record.longest_unexplained, record.longest_explained))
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

/// A visit at which the address has failed while a node has served the page.
struct FailedVisit {
    start: Instant,
    /// Whether `shoal status` has shown a true cause.
    is_explained: bool,
    /// The serving nodes, the injected faults and the answer of `shoal status`.
    evidence: String,
}

/// An unbroken series of failed visits. The verdict of each visit holds until the next one.
struct Lapse {
    last_visit: FailedVisit,
    explained: Duration,
    unexplained: Duration,
}

impl Record {
    /// Adds a visit. `None` is one that has succeeded, or that no node could have served.
    fn add(&mut self, visit: Option<FailedVisit>) {
        let Some(visit) = visit else {
            self.lapse = None;
            return;
        };
        let Some(lapse) = &mut self.lapse else {
            self.lapse = Some(Lapse {
                last_visit: visit,
                explained: Duration::ZERO,
                unexplained: Duration::ZERO,
            });
            return;
        };
        let interval = visit.start - lapse.last_visit.start;
        if lapse.last_visit.is_explained {
            lapse.explained += interval;
        } else {
            lapse.unexplained += interval;
        }
        if lapse.unexplained > MAX_LAPSE && self.violation.is_none() {
            self.violation = Some(format!(
                "failed for {:.1?} without a true cause, and {:.1?} with one: {}",
                lapse.unexplained, lapse.explained, lapse.last_visit.evidence
            ));
        }
        lapse.last_visit = visit;
        self.longest_explained = self.longest_explained.max(lapse.explained);
        self.longest_unexplained = self.longest_unexplained.max(lapse.unexplained);
    }
}

/// The means by which a visitor's thread requests a page and judges a failure.
struct Observer {
    net: Netns,
    status: Command,
    impairments: Impairments,
    managers: usize,
}

impl Observer {
    fn visit(&mut self, service: &str) -> Option<FailedVisit> {
        let start = Instant::now();
        let truth = self.impairments.truth(self.managers);
        let serves = |address: &str| Page::fetch(&self.net, address, service).is_ok();
        if serves(FLOATING) {
            return None;
        }
        let serving = Vec::from_iter((0..NODES.len()).filter(|node| serves(&address(*node))));
        if serving.is_empty() {
            return None;
        }
        let output = self.status.output().context("cannot start it");
        let status = output.and_then(|output| Status::parse(&output));
        let is_explained = status
            .as_ref()
            .is_ok_and(|status| status.explains_lapse(service, &serving, &truth));
        let answer = status.map_or_else(|error| format!("{error:#}"), |status| status.describe());
        Some(FailedVisit {
            start,
            is_explained,
            evidence: format!(
                "the nodes {serving:?} served the page, with {truth:?}; `shoal status`: {answer}"
            ),
        })
    }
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
                let cut = || testbed.lan.with_dead_public_link(host, wait);
                testbed
                    .impairments
                    .during(&[holder], Impairment::CutFromGateway, cut)
            }
            Cut::Peer => {
                let peer = Some(self.node_of(service)?).filter(|node| *node != holder);
                let peer = peer.unwrap_or_else(|| testbed.active_after(holder));
                testbed.note(&format!("{} is cut off from {}", NODES[holder], NODES[peer]));
                let cut = || testbed.lan.with_cut(host, &address(peer), wait);
                testbed
                    .impairments
                    .during(&[holder, peer], Impairment::CutFromPeer, cut)
            }
        }?;
        self.wait_for_nodes()?;
        Ok(Outcome::done())
    }

    /// Checks what the visitors have seen, and describes their longest lapses.
    pub(super) fn check_visitors(&self) -> Result<String> {
        let mut silent = Duration::ZERO;
        let mut explained = Duration::ZERO;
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
        let testbed = &*self.testbed;
        let mut outcome = Outcome::done();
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

#[cfg(test)]
mod tests {
    use super::{Duration, FailedVisit, Instant, Record};

    /// Visits once a second, and returns whether that breaks the rule. Each pair is a number of visits, and whether
    /// their failure is explained. `None` stands for success.
    fn breaks_rule(periods: &[(usize, Option<bool>)]) -> bool {
        let mut record = Record::default();
        let mut start = Instant::now();
        for (count, verdict) in periods {
            for _ in 0..*count {
                start += Duration::from_secs(1);
                record.add(verdict.map(|is_explained| FailedVisit {
                    start,
                    is_explained,
                    evidence: String::new(),
                }));
            }
        }
        record.violation.is_some()
    }

    #[test]
    fn a_lapse_without_a_cause_may_last_fifteen_seconds() {
        assert!(!breaks_rule(&[(16, Some(false))]));
        assert!(breaks_rule(&[(17, Some(false))]));
        assert!(!breaks_rule(&[(16, Some(false)), (1, None), (16, Some(false))]));
    }

    #[test]
    fn a_cause_excuses_only_the_time_in_which_it_holds() {
        assert!(!breaks_rule(&[
            (10, Some(false)),
            (100, Some(true)),
            (5, Some(false))
        ]));
        assert!(breaks_rule(&[(1, Some(true)), (17, Some(false))]));
        assert!(breaks_rule(&[
            (10, Some(false)),
            (1, Some(true)),
            (10, Some(false))
        ]));
        assert!(breaks_rule(&[(17, Some(false)), (100, Some(true)), (1, None)]));
    }
}
