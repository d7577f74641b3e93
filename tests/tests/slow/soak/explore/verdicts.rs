//! A random operator deploys good and bad releases, and scales, restarts, stops and rolls them back.
//!
//! There is no model of the cluster. A command that waits must exit with 0 if and only if visitors get what it has asked for,
//! from the moment of its exit on. A fault begins so early that the cluster knows of it.

mod probe;
mod releases;

use super::{
    checks::RECOVERY_TIMEOUT,
    pick, report, run_on_testbed,
    steps::Role,
    testbed::{NODES, Outcome, Testbed},
};
use anyhow::{Context, Result, ensure};
use probe::Wish;
use releases::{FILE, Flaw, Releases, SERVERS};
use shoal_tests::{Dice, text, until};

const STEPS_PER_ROUND: usize = 14;

const DEPLOYS: [&str; 3] = [
    "up --to admin -f {file}",
    "compose --to admin -f {file} up -d --wait --wait-timeout 110",
    "--context admin stack deploy -c {file} shop",
];

#[derive(Clone, Copy, Debug)]
enum Step {
    Release(Flaw),
    /// Deploys the file as it is.
    Redeploy,
    /// Gives one service a new image by hand.
    Update(Flaw),
    Scale,
    Restart,
    RollBackService,
    RollBackStack,
    StopAndStart,
    DeployWhilePaused,
    DeployWithoutNode,
}

#[rustfmt::skip]
const STEPS: [Step; 23] = {
    use {Flaw::*, Step::*};
    [
        Release(None), Release(None), Release(None), Release(CrashesLate), Release(CrashesLate), Release(ExitsWithZero),
        Release(WrongPort), Release(ListensLate), Release(DownloadsSlowly), Release(FailsToMigrate), Redeploy, Update(None),
        Update(CrashesLate), Update(DownloadsSlowly), Scale, Scale, Restart, RollBackService, RollBackStack, RollBackStack,
        StopAndStart, DeployWhilePaused, DeployWithoutNode,
    ]
};

struct Judge<'a> {
    testbed: &'a Testbed,
    dice: Dice,
    releases: Releases<'a>,
    /// The number of nodes that visitors can reach, from the first on.
    reachable: usize,
    /// The broken rules. The round goes on after one.
    faults: Vec<String>,
}

#[test]
fn a_command_succeeds_only_if_visitors_get_its_result() -> Result<()> {
    run_on_testbed("verdicts", 0, |testbed| {
        let mut judge = Judge::start(testbed, 0)?;
        for flaw in [Flaw::CrashesLate, Flaw::DownloadsSlowly] {
            judge.perform(Step::Release(flaw))?;
        }
        judge.finish()
    })
}

pub(super) fn run_seed(seed: u64) -> Result<()> {
    run_on_testbed("verdicts", seed, |testbed| {
        let mut judge = Judge::start(testbed, seed)?;
        for _ in 0..STEPS_PER_ROUND {
            let step = pick(&mut judge.dice, &STEPS);
            judge.perform(step).with_context(|| format!("{step:?}"))?;
        }
        judge.finish()
    })
}

impl<'a> Judge<'a> {
    fn start(testbed: &'a Testbed, seed: u64) -> Result<Self> {
        let mut dice = Dice::new(seed);
        let mut judge = Self {
            testbed,
            releases: Releases::start(testbed, &mut dice)?,
            dice,
            reachable: NODES.len(),
            faults: Vec::new(),
        };
        ensure!(judge.release(Flaw::None)?, "the first deploy has failed");
        Ok(judge)
    }

    fn finish(self) -> Result<()> {
        ensure!(self.faults.is_empty(), "{}", self.faults.join("\n"));
        Ok(())
    }

    fn perform(&mut self, step: Step) -> Result<bool> {
        self.testbed.note(&format!("# {step:?}"));
        let name = pick(&mut self.dice, &SERVERS);
        let compose = format!("compose --to admin -f {FILE}");
        match step {
            Step::Release(flaw) => self.release(flaw),
            Step::Redeploy => self.deploy(),
            Step::Update(flaw) => {
                let version = self.releases.publish(flaw, name)?;
                let wish = Wish {
                    version,
                    ..self.stored(name)?
                };
                let image = Releases::image(version);
                self.check(
                    &format!("--context admin service update --image {image} shop_{name}"),
                    &[wish],
                )
            }
            Step::Scale => {
                let replicas = 1 + self.dice.roll(3);
                let wish = Wish {
                    replicas,
                    ..self.stored("web")?
                };
                self.check(
                    &format!("--context admin service scale shop_web={replicas}"),
                    &[wish],
                )
            }
            Step::Restart => {
                let former = probe::instances(self.testbed, name, self.reachable)?;
                let wish = Wish {
                    former,
                    ..self.stored(name)?
                };
                let lines = [
                    format!("{compose} restart {name}"),
                    format!("--context admin service update --force shop_{name}"),
                ];
                let line = &lines[self.dice.roll(2)];
                self.check(line, &[wish])
            }
            Step::RollBackService => {
                self.roll_back(&format!("--context admin service rollback shop_{name}"), &[name])
            }
            Step::RollBackStack => self.roll_back("--context admin stack rollback shop", &SERVERS),
            Step::StopAndStart => {
                let wish = self.stored(name)?;
                self.check(
                    &format!("{compose} stop {name}"),
                    &[Wish {
                        replicas: 0,
                        ..wish.clone()
                    }],
                )?;
                self.check(&format!("{compose} start {name}"), &[wish])
            }
            Step::DeployWhilePaused => {
                self.release(Flaw::None)?;
                self.run(&format!("{compose} pause {name}"))?;
                self.deploy()?;
                Ok(self.run(&format!("{compose} unpause {name}"))?.has_succeeded)
            }
            Step::DeployWithoutNode => {
                let testbed = self.testbed;
                let result = testbed.lan.with_link_down(&testbed.hosts[NODES.len() - 1], || {
                    self.await_nodes(NODES.len() - 1)?;
                    self.release(Flaw::None)
                })?;
                self.await_nodes(NODES.len())?;
                Ok(self.deploy()? && result)
            }
        }
    }

    fn await_nodes(&mut self, count: usize) -> Result<()> {
        self.reachable = count;
        until("the cluster to know its nodes", RECOVERY_TIMEOUT, || {
            let nodes = self.testbed.list("node ls")?;
            ensure!(
                nodes
                    .iter()
                    .filter(|node| text(node, "Status") == "Ready")
                    .count()
                    == count,
                "{nodes:?}"
            );
            Ok(())
        })
    }

    fn release(&mut self, flaw: Flaw) -> Result<bool> {
        // A published port without a listener is only a warning.
        let needs_route = matches!(flaw, Flaw::WrongPort | Flaw::ListensLate);
        let victim = if needs_route {
            "web"
        } else {
            pick(&mut self.dice, &SERVERS)
        };
        let version = self.releases.publish(flaw, victim)?;
        self.releases.write_file(version)?;
        self.deploy()
    }

    fn deploy(&mut self) -> Result<bool> {
        let line = pick(&mut self.dice, &DEPLOYS).replace("{file}", FILE);
        self.check(&line, &self.releases.wishes())
    }

    /// Checks a rollback, which asks for the specs that it leaves. One that is refused must leave them as they were.
    fn roll_back(&mut self, line: &str, names: &[&'static str]) -> Result<bool> {
        let stored = |judge: &Self| {
            names
                .iter()
                .map(|name| judge.stored(name))
                .collect::<Result<Vec<_>>>()
        };
        let before = stored(self)?;
        let outcome = self.run(line)?;
        let after = stored(self)?;
        let is_refused = ["would change nothing", "no earlier"]
            .iter()
            .any(|words| outcome.stderr.contains(words));
        if is_refused {
            ensure!(
                !outcome.has_succeeded && before == after,
                "`{line}` has changed {before:?} to {after:?}"
            );
            report(&format!("{line}: {outcome}"));
            return Ok(false);
        }
        self.compare(line, &outcome, &after)
    }

    /// Returns the release and the number of replicas that the service's spec has.
    fn stored(&self, service: &'static str) -> Result<Wish> {
        let rows = self.testbed.list("service ls")?;
        let row = rows
            .iter()
            .find(|row| text(row, "Name") == format!("shop_{service}"))
            .context("no such service")?;
        let number_after = |column: &str, separator: char| {
            let text = text(row, column);
            let (_, rest) = text.rsplit_once(separator).with_context(|| text.clone())?;
            anyhow::Ok(rest.split(' ').next().unwrap_or_default().parse()?)
        };
        Ok(Wish::new(
            service,
            number_after("Image", ':')?,
            number_after("Replicas", '/')?,
        ))
    }

    fn run(&self, line: &str) -> Result<Outcome> {
        self.testbed.note(&format!("{:?}$ shoal {line}", Role::Admin));
        let command = self
            .testbed
            .client
            .shoal_command(&Vec::from_iter(line.split(' ')));
        self.testbed
            .finish_command(self.testbed.spawn_command(command, line)?)
    }

    fn check(&mut self, line: &str, wishes: &[Wish]) -> Result<bool> {
        let outcome = self.run(line)?;
        self.compare(line, &outcome, wishes)
    }

    /// Compares the exit code of a command that has just ended with what visitors get. Returns whether it has succeeded.
    fn compare(&mut self, line: &str, outcome: &Outcome, wishes: &[Wish]) -> Result<bool> {
        let shortfall = probe::shortfall(self.testbed, wishes, self.reachable)?;
        report(&format!("{line}: {outcome}"));
        self.testbed.note(&format!("visitors miss: {shortfall:?}"));
        let fault = match shortfall {
            Some(shortfall) if outcome.has_succeeded => format!("`{line}` has succeeded, but {shortfall}"),
            None if !outcome.has_succeeded => {
                format!("`{line}` has failed, although visitors get {wishes:?}: {outcome}")
            }
            Some(_) | None => return Ok(outcome.has_succeeded),
        };
        report(&format!("FAULT: {fault}"));
        self.faults.push(fault);
        Ok(outcome.has_succeeded)
    }
}
