//! Collects the changes and findings of the command, shows each finding once, and asks before a loss.
//!
//! A process runs one command, so there is one journal. `connect::gate` adds the review of every write to it, and `--report`
//! saves it.

use crate::{
    failure::{Exit, usage},
    output::{note_line, one_line},
    terminal::{confirm, stdin_is_terminal},
};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use shoal_api::v1::{self, FindingLevel, StackAction};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Seek as _, Write as _},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Maximum number of changes and findings up to which the report is rewritten after each, in case the command is interrupted.
const MAX_INTERIM_ENTRIES: usize = 1000;

static JOURNAL: Mutex<Journal> = Mutex::new(Journal::EMPTY);

// The global flags of the journal.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Changes")]
pub(crate) struct JournalArgs {
    /// Do not ask before a loss, like --force where that has no other meaning; may also follow the command
    #[arg(long)]
    accept_loss: bool,
    /// Write the command's changes and findings to a file, as JSON; may also follow the command
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

// The flag of the commands that can cause a loss, and in which `--force` has no other meaning.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Force {
    /// Do not ask before a loss, such as that of data or of a protection
    #[arg(long)]
    force: bool,
}

struct Journal {
    accepts_losses: bool,
    /// The flag with which this command accepts losses.
    flag: &'static str,
    /// The messages of `findings`.
    shown: BTreeSet<String>,
    findings: Vec<v1::Finding>,
    /// The losses of the last question that the user has confirmed, without their messages.
    confirmed: Vec<v1::Finding>,
    changes: Vec<v1::Effect>,
    /// The effects of the last dry run, unless the real request has followed.
    planned: Vec<v1::Effect>,
    /// The file of `--report`.
    file: Option<File>,
}

impl JournalArgs {
    /// Applies the flags. The report's file is created first, so that a bad path changes nothing.
    pub(crate) fn open(&self) -> Result<()> {
        let create = |path: &PathBuf| {
            File::create(path).with_context(|| format!("cannot create the report {}", path.display()))
        };
        let mut journal = journal();
        journal.accepts_losses = self.accept_loss;
        journal.file = self.report.as_ref().map(create).transpose()?;
        journal.save_interim();
        Ok(())
    }
}

impl Force {
    pub(crate) fn apply(self) {
        apply_force(self.force);
    }
}

impl Journal {
    const EMPTY: Self = Self {
        accepts_losses: false,
        flag: "--accept-loss",
        shown: BTreeSet::new(),
        findings: Vec::new(),
        confirmed: Vec::new(),
        changes: Vec::new(),
        planned: Vec::new(),
        file: None,
    };

    /// Rewrites the report if it is a regular file. Any error is left for the last write to report.
    fn save_interim(&self) {
        let is_small = self.changes.len() + self.findings.len() <= MAX_INTERIM_ENTRIES;
        if let Some(file) = &self.file
            && is_small
            && is_regular(file)
        {
            drop(self.write(file, false));
        }
    }

    fn write(&self, mut file: &File, has_ended: bool) -> io::Result<()> {
        let report = json!({
            "Changes": Vec::from_iter(self.changes.iter().map(effect_json)),
            "Planned": Vec::from_iter(self.planned.iter().map(effect_json)),
            "Findings": Vec::from_iter(self.findings.iter().map(finding_json)),
            "Ended": has_ended,
        });
        let text = format!("{report:#}\n");
        if !is_regular(file) {
            return file.write_all(text.as_bytes());
        }
        file.rewind()?;
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)
    }
}

/// Writes the complete report, if there is one.
pub(crate) fn save() -> Result<()> {
    let journal = journal();
    let written = journal.file.iter().try_for_each(|file| journal.write(file, true));
    written.context("cannot write the report")
}

/// Records that the command accepts losses with `--force`, and whether the user has given that.
pub(crate) fn apply_force(is_given: bool) {
    let mut journal = journal();
    journal.flag = "--force";
    journal.accepts_losses |= is_given;
}

pub(crate) fn accepts_losses() -> bool {
    journal().accepts_losses
}

pub(crate) fn confirmed() -> Vec<v1::Finding> {
    journal().confirmed.clone()
}

/// Adds the leader's review of a write.
pub(crate) fn add_review(review: v1::Review) {
    review.findings.into_iter().for_each(show);
    let mut journal = journal();
    if review.is_plan {
        journal.planned = review.effects;
    } else {
        journal.planned.clear();
        journal.changes.extend(review.effects);
    }
    journal.save_interim();
}

/// Records a change that a node has made without the leader.
pub(crate) fn record(kind: &str, name: &str, action: StackAction, detail: &str) {
    let mut journal = journal();
    journal.changes.push(v1::Effect {
        kind: kind.to_owned(),
        name: name.to_owned(),
        action: action.into(),
        details: Vec::from_iter((!detail.is_empty()).then(|| detail.to_owned())),
    });
    journal.save_interim();
}

/// Returns the details of the command's changes to objects of this kind.
pub(crate) fn details(kind: &str) -> Vec<String> {
    let journal = journal();
    let changes = journal.changes.iter().filter(|effect| effect.kind == kind);
    changes.flat_map(|effect| effect.details.clone()).collect()
}

/// Returns the names of the objects of this kind that the command has removed so far.
pub(crate) fn removed(kind: &str) -> BTreeSet<String> {
    let journal = journal();
    let removals = journal
        .changes
        .iter()
        .filter(|effect| effect.kind == kind && effect.action() == StackAction::Remove);
    removals.map(|effect| effect.name.clone()).collect()
}

/// Prints a finding, unless its message has been shown.
pub(crate) fn show(finding: v1::Finding) {
    let mut journal = journal();
    if !journal.shown.insert(finding.message.clone()) {
        return;
    }
    let level = match finding.level() {
        FindingLevel::Note => "note",
        FindingLevel::Warning | FindingLevel::Unspecified => "warning",
        FindingLevel::Loss => "warning: loss",
    };
    note_line(&format!("shoal: {level}: {}", finding.message));
    journal.findings.push(finding);
    journal.save_interim();
}

/// Shows and records a warning that has no code.
pub(crate) fn warn(message: impl Into<String>) {
    show(warning(message.into()));
}

/// Returns a warning that has no code.
pub(crate) fn warning(message: String) -> v1::Finding {
    v1::Finding {
        level: FindingLevel::Warning.into(),
        message,
        ..v1::Finding::default()
    }
}

/// Asks whether to accept these losses, which have been shown. Without a terminal, they are refused.
pub(crate) fn confirm_losses(losses: &[v1::Finding]) -> Result<()> {
    if stdin_is_terminal()
        && confirm(&format!(
            "WARNING! This causes the losses above ({}).",
            subjects(losses)
        ))?
    {
        let short = losses.iter().map(|loss| v1::Finding {
            message: String::new(),
            ..loss.clone()
        });
        journal().confirmed = short.collect();
        return Ok(());
    }
    Err(refusal(losses))
}

/// Returns the error of a command whose losses were not accepted.
pub(crate) fn refusal(losses: &[v1::Finding]) -> anyhow::Error {
    if stdin_is_terminal() {
        return Exit(1).into();
    }
    let flag = journal().flag;
    usage(format!(
        "nothing was changed, because of the losses above ({}); give {flag} to confirm",
        subjects(losses)
    ))
}

fn subjects(losses: &[v1::Finding]) -> String {
    Vec::from_iter(BTreeSet::from_iter(
        losses.iter().map(|loss| one_line(&loss.subject)),
    ))
    .join(", ")
}

/// Locks the journal. Ignoring poisoning is safe: its parts are independent.
fn journal() -> MutexGuard<'static, Journal> {
    JOURNAL.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_regular(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.is_file())
}

fn effect_json(effect: &v1::Effect) -> Value {
    let action = match effect.action() {
        StackAction::Create => "create",
        StackAction::Remove => "remove",
        StackAction::Update | StackAction::Keep | StackAction::Unspecified => "update",
    };
    json!({"Kind": effect.kind, "Name": effect.name, "Action": action, "Details": effect.details})
}

fn finding_json(finding: &v1::Finding) -> Value {
    let level = match finding.level() {
        FindingLevel::Note => "note",
        FindingLevel::Warning | FindingLevel::Unspecified => "warning",
        FindingLevel::Loss => "loss",
    };
    json!({"Level": level, "Code": finding.code, "Subject": finding.subject, "Message": finding.message})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_is_valid_after_each_change_and_says_whether_the_command_has_ended() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = || serde_json::from_slice::<Value>(&std::fs::read(&file).unwrap()).unwrap();
        let mut journal = Journal {
            file: Some(file.reopen().unwrap()),
            ..Journal::EMPTY
        };
        journal.planned.push(v1::Effect::default());
        journal.save_interim();
        assert_eq!(read()["Ended"], false);
        assert_eq!(read()["Planned"].as_array().unwrap().len(), 1);
        journal.planned.clear();
        journal.write(file.as_file(), true).unwrap();
        assert_eq!(
            read(),
            json!({"Changes": [], "Planned": [], "Findings": [], "Ended": true})
        );
    }
}
