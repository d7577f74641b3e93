//! A random operator works on a generated compose project with the real CLI, while a model checks the result from outside.
//!
//! A round takes its cluster, project and steps from one seed. The test here runs `FIXED_ROUNDS`, or the steps in
//! `SHOAL_EXPLORE_SCRIPT` with the project of `SHOAL_EXPLORE_SEED`. The tests in `random` generate their steps.

mod causes;
mod changes;
mod checks;
mod deletions;
mod disruption;
mod model;
mod operator;
mod outages;
mod project;
mod quotas;
mod random;
mod records;
mod refactoring;
mod steps;
mod testbed;
mod verdicts;
mod visitors;
mod workload;

use super::{faults::report, save_artifacts, setting, wait_for_agreement};
use anyhow::{Context, Result};
use operator::Operator;
use project::Project;
use shoal_tests::Dice;
use std::{env, time::Instant};
use steps::Step;
use testbed::Testbed;

/// The seeds and scripts of `make test`: one round that is mostly about data, and two about releases. Choose the seeds
/// again if the generator of projects changes.
const FIXED_ROUNDS: [(u64, &str); 3] = [
    (
        888,
        "prune; move db; backup db; restore-elsewhere db; reboot db; wait db with link-cut 5s at-once",
    ),
    (2419, "reboot web; edit-file db; rollback; bad-release cache"),
    (2015, "operator rollback; operator bad-release web"),
];

/// Steps in a round of a timed run. Longer rounds reach more states, but give longer scripts.
const STEPS: usize = 20;

#[test]
fn a_random_operator_loses_no_record_and_gets_the_reported_version() -> Result<()> {
    if let Ok(script) = env::var("SHOAL_EXPLORE_SCRIPT") {
        return Round::scripted(setting("SHOAL_EXPLORE_SEED", 1)?, &script)?.run();
    }
    let mut rounds = FIXED_ROUNDS.into_iter();
    rounds.try_for_each(|(seed, script)| Round::scripted(seed, script)?.run())
}

/// Everything that a seed decides. None of it depends on the cluster's behaviour.
#[derive(Debug, PartialEq)]
struct Round {
    seed: u64,
    managers: usize,
    project: Project,
    steps: Vec<Step>,
}

impl Round {
    fn generate(seed: u64, count: usize) -> Self {
        let mut dice = Dice::new(seed);
        let managers = pick(&mut dice, &[1, 3]);
        let project = Project::generate(&mut dice);
        let steps = steps::generate(&mut dice, &project, count);
        Self {
            seed,
            managers,
            project,
            steps,
        }
    }

    fn scripted(seed: u64, script: &str) -> Result<Self> {
        let mut round = Self::generate(seed, 0);
        round.steps = steps::parse(script, &round.project)?;
        Ok(round)
    }

    fn run(&self) -> Result<()> {
        let seed = self.seed;
        report(&format!("seed {seed}, managers: {}", self.managers));
        let has_disks = self.steps.iter().any(Step::needs_disks);
        let mut testbed =
            Testbed::start(self.managers, has_disks).with_context(|| format!("seed {seed}: no cluster"))?;
        let mut begun = 0;
        if let Err(error) = self.operate(&mut testbed, &mut begun) {
            testbed.record_state();
            let dir = save_artifacts(&format!("explore/{seed}"), &testbed.hosts, &testbed.transcript())?;
            return Err(error.context(format!(
                "seed {seed} failed; the commands and the daemons' logs are in {}. To repeat it:\n\
                 cargo xtask explore --seed {seed} --script '{}'\n",
                dir.display(),
                steps::format(&self.steps[..begun])
            )));
        }
        testbed
            .finish()
            .with_context(|| format!("seed {seed}: no clean shutdown"))
    }

    /// Runs the steps, and counts in `begun` those that a script needs to repeat a failure.
    fn operate(&self, testbed: &mut Testbed, begun: &mut usize) -> Result<()> {
        let started = Instant::now();
        let mut operator = Operator::start(testbed, self.project.clone()).context("the first deploy")?;
        for step in &self.steps {
            *begun += 1;
            let outcome = operator
                .perform(*step)
                .with_context(|| format!("step {begun}: {step}"))?;
            let time = started.elapsed().as_secs_f64();
            report(&format!("{time:>6.1} s: {step}: {outcome}"));
        }
        report(&operator.finish().context("the final checks")?);
        wait_for_agreement(&testbed.hosts[..self.managers])
    }
}

/// Runs a round of the operator that `cargo xtask explore --KIND` starts, and saves the evidence of a failure.
fn run_on_testbed(kind: &str, seed: u64, round: impl FnOnce(&Testbed) -> Result<()>) -> Result<()> {
    let testbed = Testbed::start(1, false).with_context(|| format!("seed {seed}: no cluster"))?;
    if let Err(error) = round(&testbed) {
        testbed.record_state();
        let dir = save_artifacts(
            &format!("explore/{kind}-{seed}"),
            &testbed.hosts,
            &testbed.transcript(),
        )?;
        return Err(error.context(format!(
            "seed {seed} failed; the commands and the daemons' logs are in {}. To repeat it:\n\
             cargo xtask explore --{kind} --seed {seed} --minutes 0\n",
            dir.display()
        )));
    }
    testbed
        .finish()
        .with_context(|| format!("seed {seed}: no clean shutdown"))
}

fn pick<T: Copy>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.roll(choices.len())]
}

#[test]
fn a_seed_repeats_its_round_and_its_script_repeats_the_steps() -> Result<()> {
    for seed in 0..200 {
        let round = Round::generate(seed, STEPS);
        assert_eq!(round, Round::generate(seed, STEPS));
        assert_eq!(round.project, Round::generate(seed, 0).project);
        assert_eq!(
            steps::parse(&steps::format(&round.steps), &round.project)?,
            round.steps
        );
    }
    Ok(())
}
