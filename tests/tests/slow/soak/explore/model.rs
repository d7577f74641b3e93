//! The model of the stack: what the manual promises after the commands so far. It shares no code with Shoal.

use super::{
    project::{Data, Project, Service},
    records::Records,
    workload::Page,
};
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub(super) struct Model {
    /// The services as they must run.
    pub(super) expected: Project,
    /// Whether an update may still be in progress, so that earlier versions may be served.
    pub(super) is_updating: bool,
    /// The project of each revision in `stack history`.
    pub(super) revisions: BTreeMap<u64, Project>,
    newest_migration: Option<u32>,
    /// The migration that the database must have. A restore or rollback ends that promise.
    due_migration: Option<u32>,
    /// How often the database has been restored. Each time, the next deploy repeats the migration.
    database_restores: usize,
    /// All executions of the scheduled job that the database has ever shown.
    pub(super) executions: BTreeSet<String>,
    /// The records of each backup that has been restored, by its ID.
    pub(super) backups: BTreeMap<String, Records>,
    /// The volume and ID of each backup that was made by hand. These do not expire for a week.
    pub(super) manual_backups: Vec<(String, String)>,
    /// The instances of each service that had to run in the last check.
    pub(super) instances: BTreeMap<&'static str, BTreeSet<String>>,
}

/// What a check may demand of a service.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Expectation {
    /// All of its replicas serve.
    Runs,
    /// Its data or that of a neighbour is absent, so `shoal status` may report it instead.
    RunsOrIsReported,
    /// It lacks a neighbour, or an update is blocked.
    Nothing,
}

/// The services and their instances before a fault.
pub(super) struct Snapshot {
    project: Project,
    instances: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Model {
    pub(super) fn new(expected: Project) -> Self {
        Self {
            expected,
            is_updating: false,
            revisions: BTreeMap::new(),
            newest_migration: None,
            due_migration: None,
            database_restores: 0,
            executions: BTreeSet::new(),
            backups: BTreeMap::new(),
            manual_backups: Vec::new(),
            instances: BTreeMap::new(),
        }
    }

    /// Records the end of a deploy, after which the stack is at `revision`.
    pub(super) fn deploy(&mut self, project: &Project, revision: u64, has_succeeded: bool) -> Result<()> {
        if self.apply(project, revision, has_succeeded)? && project.migration > self.newest_migration {
            self.newest_migration = project.migration;
            self.due_migration = if project.broken == Some("migrate") {
                None
            } else {
                project.migration
            };
        }
        Ok(())
    }

    /// Records the end of a rollback to `target`, after which the stack is at `revision`.
    pub(super) fn roll_back(
        &mut self,
        target: Option<u64>,
        revision: u64,
        has_succeeded: bool,
    ) -> Result<()> {
        let Some(target) = target else {
            ensure!(!has_succeeded, "a rollback succeeded without an earlier revision");
            return Ok(());
        };
        let project = self.revisions.get(&target).cloned();
        let project = project.with_context(|| format!("no command has created revision {target}"))?;
        ensure!(
            project.broken.is_none(),
            "revision {target} was bad, but is not listed as failed"
        );
        if self.apply(&project, revision, has_succeeded)? {
            self.due_migration = None;
        }
        Ok(())
    }

    /// Records a restore of the database's volume.
    pub(super) fn restore_database(&mut self) {
        self.due_migration = None;
        self.database_restores += 1;
    }

    /// Makes `project` the expected one, unless the command was refused. Returns whether it did.
    fn apply(&mut self, project: &Project, revision: u64, has_succeeded: bool) -> Result<bool> {
        ensure!(
            !has_succeeded || project.broken.is_none(),
            "a bad release was reported as a success"
        );
        if !has_succeeded && self.revisions.contains_key(&revision) {
            return Ok(false);
        }
        self.revisions.insert(revision, project.clone());
        let before = std::mem::replace(&mut self.expected, project.clone());
        if let Some(broken) = project.broken.and_then(|name| before.service(name).ok()) {
            self.expected.service_mut(broken.name)?.version = broken.version;
        }
        self.is_updating = !has_succeeded;
        Ok(true)
    }

    /// Returns what is expected of a service while the `absent` volumes are on nodes that are off or drained.
    pub(super) fn expectation(&self, service: &Service, absent: &BTreeSet<String>) -> Expectation {
        let has_absent_data = |service: &Service| {
            let mut volumes = service.volume().into_iter().chain(service.version_volume());
            volumes.any(|volume| absent.contains(&volume))
        };
        let services = &self.expected.services;
        // An update that waits for absent data also holds back the services that follow it.
        let is_update_blocked = self.is_updating && services.iter().any(has_absent_data);
        if is_update_blocked || !self.has_neighbours(service) {
            return Expectation::Nothing;
        }
        let group = self.group_of(service);
        let mut members = services.iter().filter(|other| self.group_of(other) == group);
        if members.any(has_absent_data) {
            return Expectation::RunsOrIsReported;
        }
        Expectation::Runs
    }

    /// Returns whether the services that a service must be near, directly or through others, all have replicas.
    pub(super) fn has_neighbours(&self, service: &Service) -> bool {
        self.neighbour_of(service)
            .is_none_or(|neighbour| neighbour.replicas > 0 && self.has_neighbours(neighbour))
    }

    fn neighbour_of(&self, service: &Service) -> Option<&Service> {
        self.expected.service(service.near?).ok()
    }

    /// Returns the last service in the chain of `near` rules. Services with the same one are placed together.
    fn group_of(&self, service: &Service) -> &'static str {
        self.neighbour_of(service)
            .map_or(service.name, |neighbour| self.group_of(neighbour))
    }

    /// Returns whether `project` has another name for a deployed service.
    pub(super) fn is_renamed_in(&self, project: &Project) -> bool {
        let mut pairs = self.expected.services.iter().zip(&project.services);
        pairs.any(|(deployed, service)| deployed.is_renamed != service.is_renamed)
    }

    /// Returns the services that ran in the last check and that no backup may stop. A backup can outlast its policy, so
    /// earlier revisions count too.
    pub(super) fn settled_services(&self) -> impl Iterator<Item = &Service> {
        self.expected.services.iter().filter(|service| {
            let may_stop = self
                .revisions
                .values()
                .any(|project| project.stops_for_backups(service));
            !may_stop
                && self
                    .instances
                    .get(service.name)
                    .is_some_and(|instances| !instances.is_empty())
        })
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        Snapshot {
            project: self.expected.clone(),
            instances: self.instances.clone(),
        }
    }

    /// Checks that the unchanged services that can run on only one node have kept their containers, and returns their names.
    pub(super) fn check_restarts(&self, before: &Snapshot) -> Result<Vec<&'static str>> {
        let mut kept = Vec::new();
        for service in self
            .settled_services()
            .filter(|service| service.has_writable_mount())
        {
            let name = service.name;
            let Some(expected) = before.instances.get(name) else {
                continue;
            };
            if !self.has_changed(service, &before.project)? {
                let found = &self.instances[name];
                ensure!(
                    found == expected,
                    "{name} was restarted needlessly: expected {expected:?}, found {found:?}"
                );
                kept.push(name);
            }
        }
        Ok(kept)
    }

    /// Returns whether the user has changed a service, its data folder or the name in its placement rule.
    fn has_changed(&self, service: &Service, before: &Project) -> Result<bool> {
        let now = &self.expected;
        Ok(before.service(service.name)? != service
            || (service.data == Some(Data::Folder) && before.seed_file != now.seed_file)
            || service
                .near
                .is_some_and(|near| before.compose_name(near) != now.compose_name(near)))
    }

    pub(super) fn check_version(&self, service: &str, page: &Page) -> Result<()> {
        let expected = self.expected.service(service)?.version;
        ensure!(
            page.version == expected,
            "task {} of {service} serves {:?}, expected {expected:?}",
            page.task,
            page.version
        );
        Ok(())
    }

    /// Checks that the database has the newest migration.
    pub(super) fn check_migrated(&self, page: &Page) -> Result<()> {
        let due = self.due_migration;
        let found = &page.migrations;
        ensure!(
            due.is_none_or(|due| found.contains(&due)),
            "expected migration {due:?}, found {found:?}"
        );
        Ok(())
    }

    /// Checks that no migration has run after a newer one, and that only restores have led to repetitions.
    pub(super) fn check_migration_order(&self, page: &Page) -> Result<()> {
        let found = &page.migrations;
        let repetitions = found.windows(2).filter(|pair| pair[0] == pair[1]).count();
        ensure!(
            found.is_sorted() && repetitions <= self.database_restores,
            "a migration ran again: {found:?}"
        );
        Ok(())
    }

    /// Checks that the job has not been executed more often than its history has runs.
    pub(super) fn check_executions(&self, runs: usize) -> Result<()> {
        let count = self.executions.len();
        ensure!(count <= runs, "the job was executed {count} times in {runs} runs");
        Ok(())
    }

    /// Checks that no backup of the volume has expired too early.
    pub(super) fn check_listed(&self, volume: &str, listed: &[&str]) -> Result<()> {
        for (_, id) in self.manual_backups.iter().filter(|(name, _)| name == volume) {
            ensure!(
                listed.contains(&id.as_str()),
                "backup {id} of {volume} is no longer listed"
            );
        }
        Ok(())
    }

    /// Records what a backup restores, and checks that this has not changed.
    pub(super) fn add_backup(&mut self, id: &str, found: &Records) -> Result<()> {
        let known = self.backups.entry(id.to_owned()).or_insert_with(|| found.clone());
        ensure!(
            known == found,
            "backup {id} restored {known:?} first, and now {found:?}"
        );
        Ok(())
    }
}

/// Checks that no server has seen another one on its data. The project declares only the migration and the job as sharers.
pub(super) fn check_single_writer(page: &Page) -> Result<()> {
    let found = &page.overlaps;
    ensure!(
        found.is_empty(),
        "the data had an undeclared second writer: {found:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        Expectation,
        Expectation::{Nothing, Runs, RunsOrIsReported},
        Model, Page, Project, Records, check_single_writer,
    };
    use crate::soak::explore::project::{Bind, Policy};
    use anyhow::Result;
    use shoal_tests::Dice;

    fn release(version: u32) -> Project {
        let mut project = Project::generate(&mut Dice::new(1));
        project.migration = Some(version);
        for service in &mut project.services {
            (service.version.variable, service.version.file) = (version, version);
            service.near = None;
            service.policy = Policy::Absent;
        }
        project
    }

    fn deployed() -> Result<Model> {
        let mut model = Model::new(release(1));
        model.deploy(&release(1), 1, true)?;
        model.deploy(&release(2), 2, true)?;
        Ok(model)
    }

    fn page(variable: u32, file: u32, migrations: &str) -> Result<Page> {
        Page::parse(&format!("task\n{variable}\n{file}\n\n{migrations}\n\n\nend\n"))
    }

    #[test]
    fn an_outdated_variable_or_file_is_found() -> Result<()> {
        let mut model = deployed()?;
        model.check_version("web", &page(2, 2, "")?)?;
        assert!(model.check_version("web", &page(1, 2, "")?).is_err());
        assert!(model.check_version("web", &page(2, 1, "")?).is_err());
        model.roll_back(Some(1), 3, true)?;
        assert!(model.check_version("web", &page(2, 2, "")?).is_err());
        model.check_version("web", &page(1, 1, "")?)
    }

    #[test]
    fn a_refused_deploy_changes_nothing_and_an_unfinished_one_continues() -> Result<()> {
        let mut model = deployed()?;
        model.deploy(&release(3), 2, false)?;
        assert!(model.check_version("web", &page(3, 3, "")?).is_err() && !model.is_updating);
        model.deploy(&release(3), 3, false)?;
        assert!(model.check_version("web", &page(2, 2, "")?).is_err() && model.is_updating);
        Ok(())
    }

    #[test]
    fn a_bad_release_neither_succeeds_nor_stays_nor_returns() -> Result<()> {
        let mut model = deployed()?;
        let mut bad = release(3);
        bad.broken = Some("web");
        assert!(model.deploy(&bad, 3, true).is_err());
        model.deploy(&bad, 3, false)?;
        model.check_version("db", &page(3, 3, "")?)?;
        model.check_version("web", &page(2, 2, "")?)?;
        assert!(model.check_version("web", &page(2, 3, "")?).is_err());
        assert!(model.roll_back(Some(3), 4, false).is_err());
        assert!(model.roll_back(None, 4, true).is_err());
        Ok(())
    }

    /// Returns the expectations for `cache`, `db` and `web`.
    fn expectations(model: &Model, absent: &[&str]) -> Vec<Expectation> {
        let absent = absent.iter().map(|volume| (*volume).to_owned()).collect();
        let services = model.expected.services.iter().take(3);
        services
            .map(|service| model.expectation(service, &absent))
            .collect()
    }

    #[test]
    fn only_its_own_absent_data_excuses_a_service() -> Result<()> {
        let mut model = deployed()?;
        model.expected.service_mut("web")?.bind = Bind::WritableFolder;
        assert_eq!(expectations(&model, &["copy1"]), [Runs; 3]);
        assert_eq!(expectations(&model, &["shop_db"]), [Runs, RunsOrIsReported, Runs]);
        assert_eq!(
            expectations(&model, &["shop_project_webconf"]),
            [Runs, Runs, RunsOrIsReported]
        );
        Ok(())
    }

    #[test]
    fn a_neighbour_excuses_a_service_only_without_its_data_or_replicas() -> Result<()> {
        let mut model = deployed()?;
        model.expected.service_mut("db")?.near = Some("cache");
        assert_eq!(expectations(&model, &[]), [Runs; 3]);
        assert_eq!(
            expectations(&model, &["shop_db"]),
            [RunsOrIsReported, RunsOrIsReported, Runs]
        );
        model.expected.service_mut("web")?.near = Some("db");
        assert_eq!(expectations(&model, &["shop_db"]), [RunsOrIsReported; 3]);
        model.expected.service_mut("cache")?.replicas = 0;
        assert_eq!(expectations(&model, &[]), [Runs, Nothing, Nothing]);
        Ok(())
    }

    #[test]
    fn an_unfinished_update_excuses_services_only_while_data_is_absent() -> Result<()> {
        let mut model = deployed()?;
        model.deploy(&release(3), 3, false)?;
        assert_eq!(expectations(&model, &["copy1"]), [Runs; 3]);
        assert_eq!(expectations(&model, &["shop_db"]), [Nothing; 3]);
        Ok(())
    }

    #[test]
    fn missing_and_repeated_work_is_found() -> Result<()> {
        let mut model = deployed()?;
        model.check_migrated(&page(2, 2, "1 2")?)?;
        assert!(model.check_migrated(&page(2, 2, "1")?).is_err());
        model.check_migration_order(&page(2, 2, "1 2")?)?;
        assert!(model.check_migration_order(&page(2, 2, "1 2 2")?).is_err());
        model.restore_database();
        model.check_migration_order(&page(2, 2, "1 2 2")?)?;
        assert!(model.check_migration_order(&page(2, 2, "1 2 2 2")?).is_err());
        assert!(model.check_migration_order(&page(2, 2, "1 2 1")?).is_err());
        model.executions.extend(["a", "b"].map(str::to_owned));
        assert!(model.check_executions(1).is_err());
        model.check_executions(2)
    }

    #[test]
    fn a_second_writer_is_found() -> Result<()> {
        assert!(check_single_writer(&Page::parse("b/2\n1\n1\n\n\n\na/1+b/2\nend\n")?).is_err());
        check_single_writer(&page(1, 1, "")?)
    }

    #[test]
    fn only_a_change_or_a_backup_excuses_a_restart() -> Result<()> {
        let mut model = deployed()?;
        model.instances.insert("db", ["a/1".to_owned()].into());
        let before = model.snapshot();
        assert_eq!(model.check_restarts(&before)?, ["db"]);
        model.instances.insert("db", ["a/2".to_owned()].into());
        model.expected.service_mut("web")?.version.variable = 3;
        assert!(model.check_restarts(&before).is_err());
        let mut project = release(3);
        model.deploy(&project, 3, true)?;
        assert!(model.check_restarts(&before)?.is_empty());
        project.service_mut("db")?.policy = Policy::ScheduledWithStop;
        model.deploy(&project, 4, true)?;
        assert!(model.check_restarts(&model.snapshot())?.is_empty());
        Ok(())
    }

    #[test]
    fn a_backup_that_vanishes_or_changes_is_found() -> Result<()> {
        let mut model = deployed()?;
        model.manual_backups.push(("db".to_owned(), "a".to_owned()));
        model.check_listed("db", &["a", "b"])?;
        assert!(model.check_listed("db", &["b"]).is_err());
        model.add_backup("a", &Records::from([1, 2]))?;
        assert!(model.add_backup("a", &Records::from([1])).is_err());
        Ok(())
    }
}
