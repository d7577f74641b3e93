//! Decides whether `shoal status` explains a failure: it must show a cause, and that cause must be true.
//!
//! The truth comes from the faults that the test itself has injected, never from the cluster.

use super::{
    project::STACK,
    testbed::{FLOATING, NODES},
    workload::lock,
};
use anyhow::Result;
use shoal_tests::{json_lines, text};
use std::{
    collections::BTreeSet,
    process::Output,
    sync::{Arc, Mutex},
};

/// What the test has done to a node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Impairment {
    /// It has no power, or one of the short outages.
    Outage,
    Drained,
    /// Its disk is full or frozen.
    Disk,
    DeadDataPath,
    /// It does not reach one other node.
    CutFromPeer,
    CutFromGateway,
}

/// The impairments that are in effect, by the index of the node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Impairments(Arc<Mutex<BTreeSet<(usize, Impairment)>>>);

impl Impairments {
    pub(super) fn begin(&self, node: usize, impairment: Impairment) {
        lock(&self.0).insert((node, impairment));
    }

    pub(super) fn end(&self, node: usize, impairment: Impairment) {
        lock(&self.0).remove(&(node, impairment));
    }

    /// Records that the nodes are impaired while `inject` runs.
    pub(super) fn during<T>(&self, nodes: &[usize], impairment: Impairment, inject: impl FnOnce() -> T) -> T {
        nodes.iter().for_each(|node| self.begin(*node, impairment));
        let result = inject();
        nodes.iter().for_each(|node| self.end(*node, impairment));
        result
    }

    pub(super) fn truth(&self, managers: usize) -> Truth {
        Truth {
            managers,
            impairments: lock(&self.0).clone(),
        }
    }
}

/// The real state of the cluster at one moment.
#[derive(Debug)]
pub(super) struct Truth {
    /// The number of managers, which are the first nodes.
    managers: usize,
    impairments: BTreeSet<(usize, Impairment)>,
}

impl Truth {
    fn has(&self, node: usize, impairment: Impairment) -> bool {
        self.impairments.contains(&(node, impairment))
    }

    fn is_impaired(&self, node: usize) -> bool {
        self.impairments.iter().any(|(impaired, _)| *impaired == node)
    }

    fn lacks_quorum(&self) -> bool {
        let has_failed =
            |node: &usize| self.has(*node, Impairment::Outage) || self.has(*node, Impairment::Disk);
        2 * (0..self.managers).filter(has_failed).count() >= self.managers
    }
}

/// The answer of `shoal status`.
#[derive(Debug)]
pub(super) enum Status {
    Problems(Vec<Problem>),
    /// The command has failed with this message.
    Unavailable(String),
}

#[derive(Debug)]
pub(super) struct Problem {
    object: String,
    name: String,
    kind: String,
}

impl Status {
    pub(super) const ARGS: [&str; 5] = ["--context", "admin", "status", "--format", "json"];

    /// Parses the output of `shoal` with `ARGS`. The command also exits with 1 if it lists a problem.
    pub(super) fn parse(output: &Output) -> Result<Self> {
        if !output.status.success() && output.stdout.is_empty() {
            return Ok(Self::Unavailable(
                String::from_utf8_lossy(&output.stderr).into_owned(),
            ));
        }
        let rows = json_lines(str::from_utf8(&output.stdout)?)?;
        let problems = rows.iter().map(|row| Problem {
            object: text(row, "Object"),
            name: text(row, "Name"),
            kind: text(row, "Kind"),
        });
        Ok(Self::Problems(problems.collect()))
    }

    /// Returns whether the service with this name in the compose file is reported to lack replicas.
    pub(super) fn shows_missing_replicas(&self, service: &str) -> bool {
        self.shows("service", &format!("{STACK}_{service}"), "replicas-missing")
    }

    /// Returns whether a true cause explains why the floating address fails for a service that the `serving` nodes serve.
    pub(super) fn explains_lapse(&self, service: &str, serving: &[usize], truth: &Truth) -> bool {
        if let Self::Unavailable(_) = self {
            // Only a quorum can move the address.
            return truth.lacks_quorum();
        }
        let has_no_candidate = self.shows("address", FLOATING, "address-failed")
            && serving.iter().all(|node| truth.is_impaired(*node));
        let is_lost = |node: &usize| {
            self.shows("node", NODES[*node], "node-down")
                && (truth.has(*node, Impairment::CutFromPeer) || truth.has(*node, Impairment::Outage))
        };
        let is_isolated = |node: &usize| {
            self.shows("node", NODES[*node], "data-path-dead") && truth.has(*node, Impairment::DeadDataPath)
        };
        has_no_candidate
            || (self.shows_missing_replicas(service) && serving.iter().any(is_lost))
            || serving.iter().all(is_isolated)
    }

    fn shows(&self, object: &str, name: &str, kind: &str) -> bool {
        let Self::Problems(problems) = self else {
            return false;
        };
        problems
            .iter()
            .any(|problem| problem.object == object && problem.name == name && problem.kind == kind)
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::Problems(problems) => format!("{problems:?}"),
            Self::Unavailable(error) => error.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        FLOATING, Impairment,
        Impairment::{CutFromGateway, CutFromPeer, DeadDataPath, Drained, Outage},
        Impairments, Output, Status, Truth,
    };
    use serde_json::json;
    use std::{os::unix::process::ExitStatusExt, process::ExitStatus};

    /// Parses the output of a command that lists these objects, names and kinds. Without any, the command has failed.
    fn status(problems: &[[&str; 3]]) -> Status {
        let row = |[object, name, kind]: &[&str; 3]| {
            let row = json!({"Object": object, "Name": name, "Kind": kind, "Cause": FLOATING});
            format!("{row}\n")
        };
        let output = Output {
            status: ExitStatus::from_raw(1 << 8),
            stdout: String::from_iter(problems.iter().map(row)).into_bytes(),
            stderr: Vec::new(),
        };
        Status::parse(&output).unwrap()
    }

    fn truth(managers: usize, impairments: &[(usize, Impairment)]) -> Truth {
        Truth {
            managers,
            impairments: impairments.iter().copied().collect(),
        }
    }

    #[test]
    fn a_failed_address_is_a_cause_only_if_no_healthy_node_could_take_it() {
        let failed = status(&[["address", FLOATING, "address-failed"]]);
        let truth = truth(3, &[(0, CutFromGateway), (1, Drained)]);
        assert!(failed.explains_lapse("web", &[1], &truth));
        assert!(!failed.explains_lapse("web", &[1, 2], &truth));
        let mentions_address = status(&[["node", "two", "node-problem"]]);
        assert!(!mentions_address.explains_lapse("web", &[1], &truth));
    }

    #[test]
    fn a_lost_service_is_a_cause_only_if_a_node_that_serves_it_is_cut_off() {
        let missing = ["service", "shop_db", "replicas-missing"];
        let down = ["node", "two", "node-down"];
        let cut = truth(1, &[(0, CutFromPeer), (1, CutFromPeer)]);
        assert!(status(&[missing, down]).explains_lapse("db", &[1], &cut));
        assert!(!status(&[missing, down]).explains_lapse("web", &[1], &cut));
        assert!(!status(&[missing]).explains_lapse("db", &[1], &cut));
        assert!(!status(&[down]).explains_lapse("db", &[1], &cut));
        assert!(!status(&[missing, down]).explains_lapse("db", &[1], &truth(1, &[])));
        assert!(!status(&[missing, down]).explains_lapse("db", &[2], &truth(1, &[(1, Outage)])));
    }

    #[test]
    fn a_dead_data_path_is_a_cause_only_while_every_serving_node_has_one() {
        let dead = status(&[["node", "two", "data-path-dead"]]);
        let impairments = Impairments::default();
        let during = impairments.during(&[1], DeadDataPath, || impairments.truth(3));
        assert!(dead.explains_lapse("db", &[1], &during));
        assert!(!dead.explains_lapse("db", &[1, 2], &during));
        assert!(!dead.explains_lapse("db", &[1], &impairments.truth(3)));
        assert!(!status(&[["node", "one", "data-path-dead"]]).explains_lapse("db", &[1], &during));
    }

    #[test]
    fn a_failure_of_the_command_is_a_cause_only_without_a_quorum() {
        let explains = |truth| status(&[]).explains_lapse("db", &[2], &truth);
        assert!(explains(truth(1, &[(0, Outage)])));
        assert!(explains(truth(3, &[(0, Outage), (1, Outage)])));
        assert!(!explains(truth(1, &[(1, Outage)])));
        assert!(!explains(truth(3, &[(0, Outage), (1, Drained)])));
    }
}
