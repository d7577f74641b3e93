//! A random operator uses every command that changes something, from two checkouts with different contents.
//!
//! There is no model of the commands. The operator records what users can observe before and after each one. Every difference
//! must be among the changes and findings in the command's `--report`, and a refused command or a plan must make none.

mod checkout;
mod commands;
mod excluded;
mod explanation;
mod observation;
mod stranger;

use super::{
    pick, report, run_on_testbed,
    testbed::{NODES, Outcome, Testbed},
};
use anyhow::{Context, Result, ensure};
use checkout::{Checkout, VOLUME};
use commands::{BACK_UP, STEPS, Step};
use explanation::Report;
use observation::Observation;
use shoal_tests::{Dice, text, until};
use std::{collections::BTreeSet, time::Duration};

const STEPS_PER_ROUND: usize = 40;

/// A call does not wait for its record.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);

const REPORT: &str = "/srv/report.json";

/// The commands of the round that `make test` runs.
const SHORT_ROUND: [&str; 6] = [
    "compose {project} run --rm web cat /version /run/secrets/key",
    "compose {project} down admin",
    "compose {project} rm --force --stop admin",
    "stack maintenance on shop",
    "down {project}",
    "up {project}",
];

struct Changer<'a> {
    testbed: &'a Testbed,
    dice: Dice,
    checkouts: [Checkout; 2],
    /// The index of the checkout in which the operator works.
    current: usize,
    /// Counts the steps, to make names and contents unique.
    count: usize,
    last: Observation,
    /// The broken rules. The round goes on after one, since it has no model that could be wrong from then on.
    faults: Vec<String>,
}

#[test]
fn a_command_changes_only_what_it_reports() -> Result<()> {
    run_on_testbed("changes", 0, |testbed| {
        let mut operator = Changer::start(testbed, 0)?;
        operator.current = 1;
        stranger::check_refusals(testbed)?;
        for line in SHORT_ROUND {
            operator.check(&operator.expand(line, false))?;
        }
        operator.finish()
    })
}

/// Random rounds accept a command that fails, so this shows that each step can succeed, and makes the calls that it lists.
#[test]
fn every_step_makes_its_calls() -> Result<()> {
    run_on_testbed("changes", 0, |testbed| {
        let mut operator = Changer::start(testbed, 0)?;
        for step in STEPS {
            let known = operator.calls()?;
            let errors = operator.perform(step, true)?;
            operator.faults.extend(errors);
            let missing = until("the calls to be recorded", AUDIT_TIMEOUT, || {
                let made =
                    BTreeSet::from_iter(operator.calls()?.difference(&known).map(|(call, _)| call.clone()));
                ensure!(
                    step.calls.iter().all(|call| made.contains(*call)),
                    "{:?} made only {made:?}",
                    step.lines
                );
                Ok(())
            });
            operator
                .faults
                .extend(missing.err().map(|error| format!("{error:#}")));
        }
        operator.finish()
    })
}

pub(super) fn run_seed(seed: u64) -> Result<()> {
    run_on_testbed("changes", seed, |testbed| {
        let mut operator = Changer::start(testbed, seed)?;
        let weighted = Vec::from_iter(
            STEPS
                .iter()
                .flat_map(|step| std::iter::repeat_n(step, step.weight)),
        );
        for _ in 0..STEPS_PER_ROUND {
            operator.current = operator.dice.roll(2);
            for _ in 0..operator.dice.roll(3) {
                let edit = operator.checkouts[operator.current].edit(&mut operator.dice);
                testbed.note(&format!("# checkout {}: {edit}", operator.current));
            }
            // Most steps need the stack, so it does not stay away for long.
            let needs_deploy = !operator.last.is_serving() && operator.dice.roll(3) > 0;
            let step = if needs_deploy {
                &STEPS[0]
            } else {
                pick(&mut operator.dice, &weighted)
            };
            let needs_backup = step.lines.iter().any(|line| line.contains("{backup}"));
            if needs_backup && !operator.last.has_backup() {
                operator.check(&operator.expand(BACK_UP, false))?;
            }
            let accepts_losses = operator.dice.roll(3) == 0;
            operator.perform(step, accepts_losses)?;
        }
        operator.finish()
    })
}

impl<'a> Changer<'a> {
    fn start(testbed: &'a Testbed, seed: u64) -> Result<Self> {
        let mut operator = Self {
            testbed,
            dice: Dice::new(seed),
            checkouts: [Checkout::released(), Checkout::in_progress()],
            current: 0,
            count: 0,
            faults: Vec::new(),
            last: Observation::at_rest(testbed)?,
        };
        let outcome = operator.check(&operator.expand("up {project}", false))?;
        ensure!(
            outcome.has_succeeded && operator.last.is_serving(),
            "the first deploy: {}",
            outcome.stderr
        );
        Ok(operator)
    }

    fn finish(self) -> Result<()> {
        ensure!(self.faults.is_empty(), "{}", self.faults.join("\n"));
        Ok(())
    }

    /// Runs and checks the step's commands. Returns the errors of those that have failed.
    fn perform(&mut self, step: &Step, accepts_losses: bool) -> Result<Vec<String>> {
        self.count += 1;
        let choices = [
            ("{service}", pick(&mut self.dice, &["web", "admin", "db"])),
            ("{node}", pick(&mut self.dice, &NODES)),
            ("{count}", pick(&mut self.dice, &["1", "2", "3"])),
        ];
        let mut errors = Vec::new();
        for line in step.lines {
            let line = choices
                .iter()
                .fold(self.expand(line, accepts_losses), |line, (key, value)| {
                    line.replace(key, value)
                });
            let outcome = self.check(&line)?;
            errors.extend((!outcome.has_succeeded).then(|| format!("{line}: {}", outcome.stderr)));
        }
        Ok(errors)
    }

    /// Fills in the placeholders that depend on the checkout or on the cluster's state.
    fn expand(&self, line: &str, accepts_losses: bool) -> String {
        let context = if line.contains("{project}") {
            ""
        } else {
            "--context admin "
        };
        let consent = if accepts_losses { "--accept-loss " } else { "" };
        let first = |listing: &str, column: &str| {
            let rows = self.testbed.list(listing).unwrap_or_default();
            let row = rows
                .iter()
                .find(|row| row.get("Name").is_none_or(|name| name == VOLUME));
            row.map_or_else(|| "none".to_owned(), |row| text(row, column))
        };
        let mut line = format!("{consent}{context}{line}")
            .replace("{project}", "--to prod -f {folder}/compose.yaml")
            .replace("{folder}", self.checkouts[self.current].folder)
            .replace("{n}", &self.count.to_string());
        for (key, listing, column) in [
            ("{backup}", "backup ls shop_tables", "ID"),
            ("{home}", "volume ls --cluster", "Node"),
            ("{token}", "token ls", "ID"),
        ] {
            if line.contains(key) {
                line = line.replace(key, &first(listing, column));
            }
        }
        line
    }

    /// Runs one command, and compares its report with the differences that it has made. A word such as `$NAME=value` sets a
    /// variable of the shell.
    fn check(&mut self, line: &str) -> Result<Outcome> {
        let client = &self.testbed.client;
        self.checkouts[self.current].write(client)?;
        client.write_file("/srv/content", format!("content{}", self.count))?;
        client.write_file("/srv/webhook", self.testbed.webhook.url())?;
        client.write_file(REPORT, "")?;
        let (variables, words): (Vec<_>, Vec<_>) =
            line.split_whitespace().partition(|word| word.starts_with('$'));
        let mut command = client.shoal_command(&[&["--report", REPORT], words.as_slice()].concat());
        command.envs(variables.iter().filter_map(|word| word[1..].split_once('=')));
        self.testbed.note(&format!("$ shoal {line}"));
        let outcome = self
            .testbed
            .finish_command(self.testbed.spawn_command(command, line)?)?;
        // Otherwise a round could pass without reaching the cluster.
        ensure!(
            !outcome.stderr.contains(": error: "),
            "the operator has written an invalid file: {}",
            outcome.stderr
        );
        let text = client.read_file(REPORT)?;
        let said = Report::parse(&text).with_context(|| format!("the report of `{line}`"))?;
        let now = Observation::at_rest(self.testbed).with_context(|| format!("after `{line}`"))?;
        let differences = self.last.differences(&now);
        self.testbed.note(&format!("{text}{differences:#?}"));
        report(&format!("{line}: {outcome}; {} differences", differences.len()));
        // In `compose rm` and `service update`, that flag has another meaning.
        let has_force =
            words.contains(&"--force") && !words.iter().any(|word| ["rm", "update"].contains(word));
        let is_accepted = has_force
            || words
                .iter()
                .any(|word| ["--accept-loss", "--plan"].contains(word));
        let is_inert = outcome.is_unconfirmed || words.contains(&"--plan");
        let unexplained = Vec::from_iter(
            differences
                .iter()
                .filter(|it| is_inert || !said.explains(it, &self.last)),
        );
        let faults = [
            (outcome.has_succeeded && said.has_loss() && !is_accepted)
                .then(|| "has caused a loss without asking".to_owned()),
            (is_inert && said.has_changes()).then(|| "must change nothing, but reports changes".to_owned()),
            (!unexplained.is_empty()).then(|| format!("has not reported {unexplained:?}")),
        ];
        for fault in faults.into_iter().flatten() {
            report(&format!("FAULT: it {fault}"));
            self.faults.push(format!("`{line}` {fault}"));
        }
        self.last = now;
        Ok(outcome)
    }

    /// Returns the call and the whole record of each entry in the audit log.
    fn calls(&self) -> Result<BTreeSet<(String, String)>> {
        Ok(self
            .testbed
            .list("audit --since 1d")?
            .iter()
            .map(|row| (text(row, "Call"), row.to_string()))
            .collect())
    }
}
