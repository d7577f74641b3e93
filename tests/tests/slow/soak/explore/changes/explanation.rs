//! Decides whether a command's report accounts for a difference between two observations.

use super::{
    checkout::VOLUME,
    observation::{Aspect, Difference, Fact, Observation},
};
use anyhow::{Context, Result};
use serde_json::Value;
use shoal_tests::text;

/// The details with which a change says that a service's containers start or stop.
const TURNOVER: &[&str] = &["stops", "starts", "replicas", "its tasks"];

pub(super) struct Report {
    changes: Vec<Change>,
    findings: Vec<Finding>,
}

struct Change {
    kind: String,
    name: String,
    action: String,
    details: Vec<String>,
}

struct Finding {
    level: String,
    code: String,
    subject: String,
}

impl Report {
    pub(super) fn parse(json: &str) -> Result<Self> {
        let report: Value = serde_json::from_str(json)?;
        let list = |value: &Value| value.as_array().cloned().context("expected a list");
        let change = |row: &Value| {
            let details = list(&row["Details"])?
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect();
            Ok(Change {
                kind: text(row, "Kind"),
                name: text(row, "Name"),
                action: text(row, "Action"),
                details,
            })
        };
        let finding = |row: &Value| Finding {
            level: text(row, "Level"),
            code: text(row, "Code"),
            subject: text(row, "Subject"),
        };
        Ok(Self {
            changes: list(&report["Changes"])?
                .iter()
                .map(change)
                .collect::<Result<_>>()?,
            findings: list(&report["Findings"])?.iter().map(finding).collect(),
        })
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn has_loss(&self) -> bool {
        self.findings.iter().any(|finding| finding.level == "loss")
    }

    pub(super) fn explains(&self, difference: &Difference, earlier: &Observation) -> bool {
        let Difference { fact, before, after } = difference;
        match fact {
            Fact::Replicas(service) => self.turns_over(service),
            // A service without replicas serves nothing, and `Replicas` has that difference.
            Fact::Served(..) if before.is_none() || after.is_none() => true,
            Fact::Served(service, aspect) => self.explains_served(service, *aspect, after.as_deref()),
            Fact::Reach(_, port, _) => self.explains_reach(*port, difference, earlier),
            Fact::Runs(job) => {
                let has_run = after
                    .as_deref()
                    .unwrap_or_default()
                    .starts_with(before.as_deref().unwrap_or_default());
                (has_run && self.says("service", job, &["runs"]))
                    || self.says("volume", VOLUME, &["restore", "undelete", "import"])
            }
            Fact::Revision => self.says("stack", "shop", &["revision"]),
            // A new line comes from a new container, which `Served` has.
            Fact::Logged(_) => {
                after.is_some()
                    || self
                        .changes
                        .iter()
                        .any(|change| change.mentions(&["with its logs"]))
            }
            Fact::Listed("container", name) => self.changes.iter().any(|change| {
                let is_renamed = change.mentions(&[name]);
                change.kind == "container" && (change.name == *name || is_renamed)
            }),
            Fact::Listed("schedule", job) => {
                self.says("service", job, &["schedule", "on demand", "stops", "starts"])
            }
            Fact::Listed("backup", id) => {
                self.says("volume", VOLUME, &["backup"]) || self.says("backup", id, &["pinned"])
            }
            // The first task that mounts a volume creates it.
            Fact::Listed("volume", name) if before.is_none() && name == VOLUME => {
                self.says("volume", name, &["undelete", "restore"])
                    || self.turns_over("shop_db")
                    || self.says("service", "shop_purge", &["runs"])
            }
            Fact::Listed("volume", name) if before.is_none() && name.starts_with(&format!("{VOLUME}.")) => {
                let prefix = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '-');
                self.says("volume", VOLUME, &[prefix])
            }
            Fact::Listed("image", name) => self
                .changes
                .iter()
                .any(|change| change.kind == "image" && is_image(&change.name, name)),
            Fact::Listed(kind, name) => self
                .changes
                .iter()
                .any(|change| change.kind == *kind && change.name == *name),
        }
    }

    fn explains_served(&self, service: &str, aspect: Aspect, after: Option<&str>) -> bool {
        match aspect {
            Aspect::Code => self.says("service", service, &["image"]),
            Aspect::Files => self.says("service", service, &["volumes"]),
            Aspect::Secret => self.says("service", service, &["secret"]),
            Aspect::Config => self.says("service", service, &["config"]),
            Aspect::Variable => self.says("service", service, &["env"]),
            Aspect::Copy => {
                self.says_of_replica(service, &["/copied"]) || (after.is_some() && self.turns_over(service))
            }
            Aspect::Instance => self.turns_over(service),
        }
    }

    /// A visitor who was kept out of something that ran may be let in only with a finding.
    fn explains_reach(&self, port: u16, difference: &Difference, earlier: &Observation) -> bool {
        let is_admitted = difference
            .after
            .as_ref()
            .is_some_and(|answer| answer.starts_with("shop_"));
        let owners: &[&str] = match port {
            8080 => &["shop_web"],
            5432 => &["shop_db"],
            _ => &["shop_web", "shop_admin"],
        };
        let was_kept_out = match difference.before.as_deref() {
            None => port != 80 && earlier.0.contains_key(&Fact::Replicas(owners[0].to_owned())),
            answer => answer == Some("403"),
        };
        if is_admitted && was_kept_out {
            let place = if port == 80 {
                "shop.test".to_owned()
            } else {
                format!(":{port}")
            };
            let is_about_it =
                |finding: &Finding| finding.subject.contains(&place) || finding.code.starts_with("route");
            return self
                .findings
                .iter()
                .any(|finding| finding.level == "loss" && is_about_it(finding));
        }
        let changes_access = |service: &&str| {
            self.turns_over(service) || self.says("service", service, &["route", "port", "publish"])
        };
        owners.iter().any(changes_access) || (port == 80 && self.says("stack", "shop", &["maintenance"]))
    }

    fn turns_over(&self, service: &str) -> bool {
        self.says("service", service, TURNOVER) || self.says_of_replica(service, &["paused", "signal"])
    }

    /// Returns whether the command creates or removes the object, updates it with one of these words in a detail, or lets the
    /// work of an earlier command on it go on.
    fn says(&self, kind: &str, name: &str, words: &[&str]) -> bool {
        let mut changes = self
            .changes
            .iter()
            .filter(|change| change.kind == kind && change.name == name);
        changes.any(|change| {
            change.action != "update" || change.mentions(words) || change.mentions(&["may go on"])
        })
    }

    fn says_of_replica(&self, service: &str, words: &[&str]) -> bool {
        let mut containers = self.changes.iter().filter(|change| change.kind == "container");
        containers.any(|change| change.name.starts_with(&format!("{service}.")) && change.mentions(words))
    }
}

impl Change {
    fn mentions(&self, words: &[&str]) -> bool {
        self.details
            .iter()
            .any(|detail| words.iter().any(|word| detail.contains(word)))
    }
}

/// Returns whether a reference, which may be short or fully qualified, is that of a row of `image ls`.
fn is_image(reference: &str, listed: &str) -> bool {
    [listed, listed.trim_end_matches(":latest")]
        .iter()
        .any(|name| reference == *name || reference.ends_with(&format!("/{name}")))
}
