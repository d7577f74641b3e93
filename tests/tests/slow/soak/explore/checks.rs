//! Observes the services and backups from outside, and compares them with the model.
//!
//! A service has a deadline to come back. Lost records, a second writer, or a wrong version after a reported success fail
//! at first sight.

use super::{
    model::{Expectation, check_single_writer},
    operator::Operator,
    project::{DATABASE, STACK, Service},
    records::{Period, Records},
    steps::Role,
    testbed::{FLOATING, NODES, Outcome, address},
    workload::{Page, parse_words},
};
use anyhow::{Context, Result, ensure};
use shoal_tests::{is_running, text, until};
use std::{
    collections::BTreeSet,
    fs::File,
    io,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The time for a service to come back. It covers an election, the detection of a lost node and a rolling update.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// Requests in one attempt to reach every replica. The proxy chooses among them at random.
const MAX_SAMPLES: usize = 30;

/// A row of `backup ls`.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    pub(super) id: String,
    time: String,
}

impl Backup {
    /// Returns whether a command's output names this backup.
    pub(super) fn is_named_in(&self, outcome: &Outcome) -> bool {
        self.id.get(..8).is_some_and(|id| outcome.stdout.contains(id))
    }
}

impl Operator<'_> {
    /// Waits for the services that must run. `has_converged` means that the last command has reported that all do.
    pub(super) fn check_services(&mut self, has_converged: bool) -> Result<()> {
        let absent = if has_converged {
            BTreeSet::new()
        } else {
            self.absent_volumes()?
        };
        let since = SystemTime::now();
        let mut are_all_checked = true;
        self.model.instances.clear();
        for (name, writer) in &self.writers {
            writer.set_service(self.model.expected.compose_name(name));
        }
        for (name, visitor) in &self.visitors {
            visitor.set_service(self.model.expected.compose_name(name));
        }
        for service in self.model.expected.services.clone() {
            let expectation = self.model.expectation(&service, &absent);
            if expectation == Expectation::RunsOrIsReported {
                self.wait_for_tasks_or_report(&service)?;
            }
            if expectation == Expectation::Runs {
                self.wait_for_service(&service, since)?;
            } else {
                are_all_checked = false;
                let start = SystemTime::now();
                let node = address(self.testbed.active_after(0));
                if let Ok(page) = Page::fetch(&self.testbed.lan.net, &node, &service.compose_name()) {
                    self.check_page(&service, &page, Period::since(start))?;
                }
            }
        }
        self.model.is_updating &= !are_all_checked;
        if self.model.expected.has_job {
            let runs = self.testbed.list(&format!("job history {STACK}_job"))?;
            let newest = runs.first().map_or(Ok(0), |run| text(run, "Run").parse())?;
            self.model.check_executions(newest)?;
        }
        Ok(())
    }

    /// Returns the volumes on the nodes that are off or drained.
    fn absent_volumes(&self) -> Result<BTreeSet<String>> {
        let mut absent = BTreeSet::new();
        if self.testbed.off.or(self.testbed.drained).is_none() {
            return Ok(absent);
        }
        for row in self.testbed.list("volume ls --cluster")? {
            if self.testbed.is_unavailable(node_index(&text(&row, "Node"))?) {
                absent.insert(text(&row, "Name"));
            }
        }
        Ok(absent)
    }

    fn wait_for_tasks_or_report(&self, service: &Service) -> Result<()> {
        let description = format!("{} to run, or `shoal status` to report it", service.name);
        until(&description, RECOVERY_TIMEOUT, || {
            let status = self.testbed.status()?;
            if status.shows_missing_replicas(&service.compose_name()) {
                return Ok(());
            }
            self.expect_tasks(service).with_context(|| status.describe())
        })
    }

    fn wait_for_service(&mut self, service: &Service, since: SystemTime) -> Result<()> {
        let description = format!("{} replicas of {} to serve", service.replicas, service.name);
        until(&description, RECOVERY_TIMEOUT, || {
            let mut pages = Vec::new();
            let sampled = self.sample(service, &mut pages);
            let verdict = pages
                .iter()
                .try_for_each(|(page, period)| self.check_page(service, page, *period));
            if verdict.is_ok() {
                sampled?;
                self.expect_converged(service, &pages, since)?;
                let instances = pages.into_iter().map(|(page, _)| page.instance);
                self.model.instances.insert(service.name, instances.collect());
            }
            Ok(verdict)
        })?
    }

    /// Requests the page through every node, until all replicas have responded.
    fn sample(&self, service: &Service, pages: &mut Vec<(Page, Period)>) -> Result<()> {
        let nodes = self.testbed.powered();
        let mut tasks = BTreeSet::new();
        for node in nodes.iter().cycle().take(MAX_SAMPLES) {
            if service.replicas == 0 || (pages.len() >= nodes.len() && tasks.len() >= service.replicas) {
                break;
            }
            let start = SystemTime::now();
            let page = Page::fetch(&self.testbed.lan.net, &address(*node), &service.compose_name());
            let page = page.with_context(|| format!("through node {}", NODES[*node]))?;
            tasks.insert(page.task.clone());
            pages.push((page, Period::since(start)));
        }
        ensure!(tasks.len() == service.replicas, "these tasks respond: {tasks:?}");
        if service.replicas > 0 {
            Page::fetch(&self.testbed.lan.net, FLOATING, &service.compose_name())
                .context("through the floating address")?;
        }
        Ok(())
    }

    /// Checks what must hold for every response.
    fn check_page(&mut self, service: &Service, page: &Page, period: Period) -> Result<()> {
        check_single_writer(page).context(service.name)?;
        if !self.model.is_updating {
            self.model.check_version(service.name, page)?;
        }
        if let Some(writer) = self.writers.get(service.name) {
            let verdict = writer.ledger().check(&page.records, period);
            verdict.with_context(|| format!("task {} of {}", page.task, service.name))?;
        }
        self.model.executions.extend(page.executions.iter().cloned());
        self.model.check_migration_order(page)
    }

    /// Checks what must hold by the deadline.
    fn expect_converged(&self, service: &Service, pages: &[(Page, Period)], since: SystemTime) -> Result<()> {
        for (page, _) in pages {
            self.model.check_version(service.name, page)?;
            if service.name == DATABASE {
                self.model.check_migrated(page)?;
            }
        }
        if let Some(writer) = self.writers.get(service.name)
            && service.replicas > 0
        {
            ensure!(writer.ledger().has_write_since(since), "no write is acknowledged");
        }
        self.expect_tasks(service)
    }

    /// Checks that each replica has a running task on an available node.
    fn expect_tasks(&self, service: &Service) -> Result<()> {
        let nodes = self.task_nodes(service.name)?;
        let is_unavailable = |node: &usize| self.testbed.is_unavailable(*node);
        ensure!(
            nodes.len() == service.replicas && !nodes.iter().any(is_unavailable),
            "`service ps` lists running tasks on {:?}",
            nodes.iter().map(|node| NODES[*node]).collect::<Vec<_>>()
        );
        Ok(())
    }

    /// Returns the node of each running task, in the order of `service ps`.
    pub(super) fn task_nodes(&self, service: &str) -> Result<Vec<usize>> {
        Ok(self
            .running_tasks(service)?
            .into_iter()
            .map(|(_, node)| node)
            .collect())
    }

    /// Returns the ID and node of each running task.
    pub(super) fn running_tasks(&self, service: &str) -> Result<Vec<(String, usize)>> {
        let name = self.model.expected.service(service)?.full_name();
        let mut tasks = self.testbed.list(&format!("service ps --no-trunc {name}"))?;
        tasks.retain(|task| is_running(task) && text(task, "DesiredState") == "Running");
        tasks
            .iter()
            .map(|task| Ok((text(task, "ID"), node_index(&text(task, "Node"))?)))
            .collect()
    }

    /// Returns the node that has a volume. There must be exactly one.
    pub(super) fn volume_node(&self, volume: &str) -> Result<usize> {
        let mut rows = self.testbed.list("volume ls --cluster")?;
        rows.retain(|row| text(row, "Name") == volume);
        ensure!(rows.len() == 1, "expected one volume {volume}, found {rows:?}");
        node_index(&text(&rows[0], "Node"))
    }

    /// Waits until the scheduled job is executed once more, if the database is there to show it.
    pub(super) fn wait_for_job(&mut self) -> Result<()> {
        let known = self.model.executions.len();
        let database = self.model.expected.service(DATABASE)?.clone();
        if !self.model.expected.has_job || database.replicas == 0 || !self.model.has_neighbours(&database) {
            return Ok(());
        }
        until("the scheduled job to run", RECOVERY_TIMEOUT, || {
            let page = Page::fetch(&self.testbed.lan.net, &address(0), &database.compose_name())?;
            self.model.executions.extend(page.executions);
            ensure!(
                self.model.executions.len() > known,
                "it was executed {known} times"
            );
            Ok(())
        })
    }

    /// Restores each listed backup as a copy. Unless `repeats` is set, it skips those that it has restored before.
    pub(super) fn check_backups(&mut self, repeats: bool) -> Result<()> {
        for service in self.model.expected.services.clone() {
            let Some(volume) = service.volume() else { continue };
            for backup in self.list_backups(&volume)? {
                if repeats || !self.model.backups.contains_key(&backup.id) {
                    self.check_backup(&service, &backup, UNIX_EPOCH)?;
                }
            }
        }
        Ok(())
    }

    /// Restores each listed backup of the writable folders that hold a version, which the stack's policy covers too.
    pub(super) fn check_version_backups(&mut self) -> Result<()> {
        let services = self.model.expected.services.clone();
        for volume in services.iter().filter_map(Service::version_volume) {
            for Backup { id, .. } in self.list_backups(&volume)? {
                let description = format!("backup {id} of {volume}");
                let found = self
                    .read_backup(&volume, &id, "version")
                    .context(description.clone())?;
                ensure!(
                    found.is_none_or(|versions| versions.len() == 1),
                    "{description} has no version"
                );
            }
        }
        Ok(())
    }

    /// Returns a volume's backups, oldest first.
    pub(super) fn list_backups(&self, volume: &str) -> Result<Vec<Backup>> {
        let rows = self.testbed.list(&format!("backup ls --no-trunc {volume}"))?;
        let ids: Vec<_> = rows.iter().filter_map(|row| row["ID"].as_str()).collect();
        self.model.check_listed(volume, &ids)?;
        let backups = rows.iter().map(|row| Backup {
            id: text(row, "ID"),
            time: text(row, "Time"),
        });
        Ok(backups.collect())
    }

    /// Checks that a backup restores all records up to its listed time, and up to `requested`.
    pub(super) fn check_backup(
        &mut self,
        service: &Service,
        backup: &Backup,
        requested: SystemTime,
    ) -> Result<()> {
        let volume = service.volume().context("the service has no data")?;
        let millis = self
            .testbed
            .client
            .run("date", &format!("-d {} +%s%3N", backup.time))?;
        let period = Period::since(requested.max(UNIX_EPOCH + Duration::from_millis(millis.trim().parse()?)));
        let description = format!("backup {} of {volume}, made at {}", backup.id, backup.time);
        let Some(found) = self
            .read_backup(&volume, &backup.id, "records")
            .context(description.clone())?
        else {
            return Ok(());
        };
        self.writers[service.name]
            .ledger()
            .check(&found, period)
            .context(description)?;
        self.model.add_backup(&backup.id, &found)
    }

    /// Returns the numbers in one file of a backup, or `None` if it has expired meanwhile.
    fn read_backup(&mut self, volume: &str, id: &str, file: &str) -> Result<Option<Records>> {
        self.copies += 1;
        let copy = format!("copy{}", self.copies);
        let node = NODES[self.testbed.active_after(self.copies % NODES.len())];
        let restore = format!("volume restore {volume} --backup {id} --as {copy} --node {node}");
        let outcome = self.run_on_volume(Role::Admin, &restore)?;
        if !outcome.has_succeeded {
            let is_listed = self.list_backups(volume)?.iter().any(|backup| backup.id == id);
            ensure!(
                !is_listed,
                "it is listed, but cannot be restored: {}",
                outcome.stderr
            );
            return Ok(None);
        }
        let archive = self.testbed.client.dir().join(format!("{copy}.tar"));
        let export = format!("volume export {copy} --node {node} -o {}", archive.display());
        let outcome = self.testbed.run(Role::Admin, &export)?;
        ensure!(
            outcome.has_succeeded,
            "its copy cannot be exported: {}",
            outcome.stderr
        );
        read_numbers(&archive, file).map(Some)
    }

    /// Runs a volume command. A volume has one operation at a time, so this waits for the end of a scheduled backup.
    pub(super) fn run_on_volume(&self, role: Role, line: &str) -> Result<Outcome> {
        until(
            "the volume's other operation to end",
            RECOVERY_TIMEOUT,
            || match self.testbed.run(role, line) {
                Ok(outcome) if !outcome.has_succeeded && outcome.stderr.contains("volume cancel") => {
                    Err(anyhow::Error::msg(outcome.stderr))
                }
                result => Ok(result),
            },
        )?
    }
}

pub(super) fn node_index(name: &str) -> Result<usize> {
    let index = NODES.iter().position(|node| *node == name);
    index.with_context(|| format!("unknown node {name:?}"))
}

/// Returns the numbers in one file of an archive. A missing file has none.
fn read_numbers(archive: &Path, file: &str) -> Result<Records> {
    for entry in tar::Archive::new(File::open(archive)?).entries()? {
        let entry = entry?;
        if entry.path()?.ends_with(file) {
            return parse_words(&io::read_to_string(entry)?);
        }
    }
    Ok(Records::new())
}
