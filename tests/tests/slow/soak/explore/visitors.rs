//! Visitors who come through the floating address, and the faults that separate its holder from them or from a node.
//!
//! While a node could serve a route, its visitors may fail for `MAX_LAPSE`, unless `shoal status` names the cause.

use super::{
    operator::Operator,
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
    /// The longest time for which the address has failed while a node has served the page.
    longest_lapse: Duration,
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
            let mut failing_since = None;
            while stopped.recv_timeout(VISIT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                visit(&net, &shared, &mut failing_since, &mut status);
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

    /// Returns the longest lapse so far, or an error if one has broken the rule.
    pub(super) fn check(&self) -> Result<Duration> {
        let record = lock(&self.record);
        ensure!(
            record.unexplained.is_none(),
            "visitors of {} failed for {:.1?} while a node served it, and `shoal status` said: {}",
            record.service,
            record.longest_lapse,
            record.unexplained.as_deref().unwrap_or_default()
        );
        Ok(record.longest_lapse)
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

fn visit(net: &Netns, record: &Mutex<Record>, failing_since: &mut Option<Instant>, status: &mut Command) {
    let (start, service) = (Instant::now(), lock(record).service.clone());
    let serves = |address: &str| Page::fetch(net, address, &service).is_ok();
    if serves(FLOATING) || !(0..NODES.len()).any(|node| serves(&address(node))) {
        *failing_since = None;
        return;
    }
    let lapse = start - *failing_since.get_or_insert(start);
    let report = (lapse > MAX_LAPSE).then(|| match status.output() {
        Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        Err(error) => error.to_string(),
    });
    let mut record = lock(record);
    record.longest_lapse = record.longest_lapse.max(lapse);
    if let Some(report) = report.filter(|report| !names_cause(report)) {
        record.unexplained.get_or_insert(report);
    }
}

/// Returns whether `shoal status` reports the address, or that no manager could move it.
fn names_cause(report: &str) -> bool {
    [FLOATING, "no manager could be reached"]
        .iter()
        .any(|cause| report.contains(cause))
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

    /// Checks what the visitors have seen, and returns their longest lapse.
    pub(super) fn check_visitors(&self) -> Result<Duration> {
        let mut visitors = self.visitors.values();
        visitors.try_fold(Duration::ZERO, |longest, visitor| {
            Ok(longest.max(visitor.check()?))
        })
    }
}
