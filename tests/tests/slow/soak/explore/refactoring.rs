//! A random operator restructures a project with `shoal up`, between removals, rollbacks, restores and drains.
//!
//! After a command that exits with 0 and reports no loss, every mount must show the records that it had, every backup that
//! the owner's policy keeps must exist, and the tasks must run the image that the command built. After a command that
//! fails, deploying the previous project must bring all of that back. A deploy must repeat the migration if data was
//! restored or replaced since its last run.

mod layout;

use super::{
    checks::RECOVERY_TIMEOUT,
    pick, report, run_on_testbed,
    steps::Role,
    testbed::{NODES, Outcome, PROJECT, RunningCommand, Testbed},
};
use anyhow::{Context, Result, ensure};
use layout::{Edit, Layout};
use shoal_tests::{Dice, until};
use std::collections::{BTreeMap, BTreeSet};

const STEPS: usize = 10;

/// The circumstances of a deploy.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Course {
    Plain,
    AfterDown,
    AfterDownAndDrain,
    BesideOtherCheckout,
    ThenRollback,
    ThenRestore,
    ThenReader,
}

const COURSES: [Course; 7] = [
    Course::Plain,
    Course::AfterDown,
    Course::AfterDownAndDrain,
    Course::BesideOtherCheckout,
    Course::ThenRollback,
    Course::ThenRestore,
    Course::ThenReader,
];

struct Refactorer<'a> {
    testbed: &'a Testbed,
    dice: Dice,
    deployed: Layout,
    /// The content of each mount's file of records.
    records: Vec<String>,
    /// The ids of the backups that must exist, by volume.
    backups: BTreeMap<String, BTreeSet<String>>,
    /// The ids of the migration's tasks after the last deploy.
    migrations: BTreeSet<String>,
    /// Whether data has been restored or replaced since that deploy.
    is_migration_due: bool,
}

#[test]
fn a_refactored_project_keeps_its_data_or_reports_the_loss() -> Result<()> {
    run_seed(1)
}

pub(super) fn run_seed(seed: u64) -> Result<()> {
    run_on_testbed("refactoring", seed, |testbed| run_round(testbed, seed))
}

fn run_round(testbed: &Testbed, seed: u64) -> Result<()> {
    let deployed = Layout::new();
    let mut operator = Refactorer {
        testbed,
        dice: Dice::new(seed),
        records: vec![String::new(); deployed.mounts.len()],
        deployed,
        backups: BTreeMap::new(),
        migrations: BTreeSet::new(),
        is_migration_due: true,
    };
    operator.redeploy()?;
    for version in 1..=STEPS {
        let dice = &mut operator.dice;
        let edits = Vec::from_iter((0..=dice.roll(2)).map(|_| pick(dice, &Edit::ALL)));
        let mut layout = Layout {
            version,
            ..operator.deployed.clone()
        };
        edits.iter().for_each(|edit| layout.edit(*edit, dice));
        let course = pick(dice, &COURSES);
        let step = format!("seed {seed}, step {version}: {edits:?}, {course:?}");
        testbed.note(&format!("# {step}"));
        let outcome = operator.perform(layout, course).context(step.clone())?;
        report(&format!("{step}: {outcome}"));
    }
    // `status` lists an outdated migration until the next deploy.
    if operator.is_migration_due {
        operator.redeploy()?;
    }
    Ok(())
}

impl Refactorer<'_> {
    fn perform(&mut self, layout: Layout, course: Course) -> Result<Outcome> {
        let flags = pick(&mut self.dice, &["", "--force"]);
        let node = pick(&mut self.dice, &NODES);
        let read = 1 + self.dice.roll(2);
        if matches!(course, Course::AfterDown | Course::AfterDownAndDrain) {
            self.must("stack rm --detach=false shop")?;
        }
        if course == Course::AfterDownAndDrain {
            self.drain(node)?;
        }
        let command = self.start_up(PROJECT, &layout, flags)?;
        if course == Course::BesideOtherCheckout {
            let other = Layout {
                version: usize::MAX,
                ..layout.clone()
            };
            self.testbed
                .finish_command(self.start_up("/srv/other", &other, "--plan")?)?;
        }
        let outcome = self.testbed.finish_command(command)?;
        if !outcome.has_succeeded {
            // A deploy that fails after its commit has already replaced the policy.
            self.backups.retain(|_, _| layout.keeps_backups);
            return self.redeploy().map(|()| outcome);
        }
        ensure!(
            flags == "--force" || !reports_loss(&outcome),
            "a loss was not confirmed"
        );
        let previous = std::mem::replace(&mut self.deployed, layout);
        self.check(reports_loss(&outcome))?;
        self.check_migration()?;
        match course {
            Course::ThenRollback => self.roll_back(previous)?,
            Course::ThenRestore => self.restore()?,
            Course::ThenReader => self.read_from_other_stack(read)?,
            Course::Plain | Course::AfterDown | Course::AfterDownAndDrain | Course::BesideOtherCheckout => {}
        }
        Ok(outcome)
    }

    fn start_up(&self, dir: &str, layout: &Layout, flags: &str) -> Result<RunningCommand> {
        let (path, file) = layout.compose();
        let client = &self.testbed.client;
        client.write_file(format!("{dir}/{path}"), file.to_string())?;
        client.write_file(
            format!("{dir}/image/Dockerfile"),
            "FROM busybox:1\nCOPY version /\n",
        )?;
        client.write_file(format!("{dir}/image/version"), layout.version.to_string())?;
        self.testbed.note(&format!("{:?}", layout.mounts));
        self.testbed
            .start_command(Role::Admin, &format!("up --prune -c {dir}/{path} {flags}"))
    }

    /// Deploys the last project that worked, without its constraint: a drain may have moved its data.
    fn redeploy(&mut self) -> Result<()> {
        self.deployed.nodes.clear();
        let outcome = self
            .testbed
            .finish_command(self.start_up(PROJECT, &self.deployed, "--force")?)?;
        ensure!(
            outcome.has_succeeded,
            "the previous project does not run: {}",
            outcome.stderr
        );
        self.check(false)?;
        self.check_migration()
    }

    fn drain(&self, node: &str) -> Result<()> {
        let outcome = self.testbed.run(
            Role::Admin,
            &format!("node update --availability drain --move-volumes {node}"),
        )?;
        if outcome.has_succeeded {
            until(
                "the node to have no volume of the stack",
                RECOVERY_TIMEOUT,
                || {
                    let left = self.must(&format!("volume --node {node} ls -q"))?;
                    ensure!(
                        self.deployed
                            .volumes()
                            .all(|(_, name)| left.lines().all(|line| line != name)),
                        "{left}"
                    );
                    Ok(())
                },
            )?;
        }
        self.must(&format!("node update --availability active {node}"))
            .map(drop)
    }

    fn roll_back(&mut self, previous: Layout) -> Result<()> {
        let outcome = self.testbed.run(Role::Admin, "stack rollback --prune shop")?;
        ensure!(outcome.has_succeeded, "{}", outcome.stderr);
        self.deployed = Layout {
            keeps_backups: previous.keeps_backups || self.deployed.keeps_backups,
            ..previous
        };
        self.check(reports_loss(&outcome))
    }

    fn restore(&mut self) -> Result<()> {
        let (_, volume) = self
            .deployed
            .volumes()
            .next()
            .context("the project has no volume")?;
        self.must(&format!("volume backup {volume}"))?;
        self.must(&format!("volume restore {volume}"))?;
        ensure!(
            self.is_migration_listed()?,
            "`status` does not list the migration"
        );
        self.is_migration_due = true;
        self.check(false)
    }

    /// Deploys a stack that reads `count` volumes, and leaves it running until a backup has applied the retention.
    fn read_from_other_stack(&mut self, count: usize) -> Result<()> {
        self.testbed.client.write_file(
            "/srv/archive/compose.yaml",
            self.deployed.reader(count).to_string(),
        )?;
        let outcome = self
            .testbed
            .run(Role::Admin, "stack deploy -c /srv/archive/compose.yaml")?;
        if outcome.has_succeeded {
            for (index, volume) in self.deployed.volumes().take(count) {
                let found = self.exec("archive_reader", &format!("cat /{index}/records || true"))?;
                ensure!(
                    found == self.records[index],
                    "the reader finds {found:?} in {volume}"
                );
                self.must(&format!("volume backup {volume}"))?;
            }
        }
        self.must("stack rm --detach=false archive")?;
        self.check(false)
    }

    /// Compares the cluster with the model, and adds a record to each mount. After a loss, the model learns the records anew.
    fn check(&mut self, has_loss: bool) -> Result<()> {
        for (index, mount) in self.deployed.mounts.iter().enumerate() {
            let service = format!("shop_{}", mount.service);
            let file = format!("{}/records", mount.target);
            let version = until("a task", RECOVERY_TIMEOUT, || self.exec(&service, "cat /version"))?;
            ensure!(
                version == self.deployed.version.to_string(),
                "{service} runs version {version}"
            );
            let record = format!("{index}.{version},");
            let found = self.exec(
                &service,
                &format!("touch {file}; cat {file}; printf {record} >>{file}"),
            )?;
            let expected = &mut self.records[index];
            ensure!(
                has_loss || found == *expected,
                "expected {expected:?} in {mount:?}, found {found:?}"
            );
            self.is_migration_due |= found != *expected;
            *expected = found + &record;
        }
        let known = std::mem::take(&mut self.backups);
        if !self.deployed.keeps_backups {
            return Ok(());
        }
        for (_, volume) in self.deployed.volumes() {
            let listed = self
                .testbed
                .run(Role::Admin, &format!("backup ls -q {volume}"))?
                .stdout;
            let found = BTreeSet::from_iter(listed.lines().map(str::to_owned));
            ensure!(
                known.get(&volume).is_none_or(|ids| ids.is_subset(&found)),
                "backups of {volume} are gone"
            );
            self.backups.insert(volume, found);
        }
        Ok(())
    }

    /// Checks the migration after a deploy that has succeeded.
    fn check_migration(&mut self) -> Result<()> {
        let listed = self.must("service ps -q shop_migrate")?;
        let tasks = BTreeSet::from_iter(listed.lines().map(str::to_owned));
        ensure!(
            !self.is_migration_due || !tasks.is_subset(&self.migrations),
            "the migration has not run on the new data"
        );
        ensure!(!self.is_migration_listed()?, "`status` still lists the migration");
        (self.migrations, self.is_migration_due) = (tasks, false);
        Ok(())
    }

    fn is_migration_listed(&self) -> Result<bool> {
        // With a problem, the command fails without an error message.
        let status = self
            .testbed
            .client
            .shoal_output(&["--context", "admin", "status"])?;
        ensure!(status.stderr.is_empty(), "{status:?}");
        Ok(String::from_utf8(status.stdout)?.contains("service shop_migrate: migration-outdated"))
    }

    fn exec(&self, service: &str, script: &str) -> Result<String> {
        self.testbed
            .client
            .shoal(&["--context", "admin", "exec", service, "sh", "-c", script])
    }

    fn must(&self, line: &str) -> Result<String> {
        let outcome = self.testbed.run(Role::Admin, line)?;
        ensure!(outcome.has_succeeded, "shoal {line}: {}", outcome.stderr);
        Ok(outcome.stdout)
    }
}

fn reports_loss(outcome: &Outcome) -> bool {
    outcome.stderr.contains("shoal: warning: loss: ")
}
