//! Carries out the steps with the CLI, and records in the model what each command has reported.

use super::{
    causes::Impairment,
    checks::RECOVERY_TIMEOUT,
    disruption::Disruption,
    model::Model,
    project::{DATABASE, Project, STACK, Service, Version},
    records::Period,
    steps::{Action, Edit, Fault, Restore, Role, Step},
    testbed::{NODES, Outcome, PROJECT, Testbed, address},
    visitors::Visitor,
    workload::Writer,
};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Latency, is_running, text, until};
use std::{
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The delay of a distant client in each direction, in milliseconds.
const CLIENT_DELAY: &str = "75";

pub(super) struct Operator<'a> {
    pub(super) testbed: &'a mut Testbed,
    pub(super) model: Model,
    /// The client of each service that has data.
    pub(super) writers: BTreeMap<&'static str, Rc<Writer>>,
    /// The client of each service that comes through the floating address.
    pub(super) visitors: BTreeMap<&'static str, Visitor>,
    /// The number of backups that were restored as copies.
    pub(super) copies: usize,
    /// The number of faults that began at the stop, exit or start of a task.
    pub(super) aimed_faults: usize,
    /// How often a service was found to have kept its containers through a fault.
    pub(super) kept_containers: usize,
    /// The number of connections that were found to have survived a fault.
    pub(super) kept_connections: usize,
    /// The files on the client. A rollback does not change them.
    pub(super) project: Project,
    /// The last version number that an edit has used.
    version: u32,
    /// Whether all steps so far were routine work, which must cause no alert.
    is_routine: bool,
    /// How long each node will be `recovering` after its next fault, as `docs/status.md` states.
    recovery_times: [Duration; NODES.len()],
}

impl<'a> Operator<'a> {
    /// Deploys the project and starts its clients.
    pub(super) fn start(testbed: &'a mut Testbed, project: Project) -> Result<Self> {
        let mut writers = BTreeMap::new();
        for service in project.services.iter().filter(|service| service.data.is_some()) {
            let addresses = (0..NODES.len()).map(address).collect();
            let writer = Writer::start(testbed.lan.net.try_clone()?, addresses, service.compose_name());
            writers.insert(service.name, Rc::new(writer));
        }
        let visitors = project
            .services
            .iter()
            .map(|service| Ok((service.name, Visitor::start(testbed, service.compose_name())?)));
        let mut operator = Self {
            visitors: visitors.collect::<Result<_>>()?,
            testbed,
            model: Model::new(project.clone()),
            writers,
            copies: 0,
            aimed_faults: 0,
            kept_containers: 0,
            kept_connections: 0,
            project: project.clone(),
            version: 1,
            is_routine: true,
            recovery_times: [Duration::from_secs(10); NODES.len()],
        };
        let outcome = operator.deploy(Role::Admin, &project, false)?;
        ensure!(outcome.has_succeeded, "{}", outcome.stderr);
        operator.check_services(true)?;
        Ok(operator)
    }

    /// Performs a step and checks the cluster.
    pub(super) fn perform(&mut self, step: Step) -> Result<Outcome> {
        self.testbed.note(&format!("# {step}"));
        let outcome = match step.disruption {
            None => self.act(step)?,
            Some(Disruption::Timed(fault)) => self.act_with_fault(step, fault)?,
            Some(Disruption::Latency) => {
                let latency = Latency::start(&self.testbed.lan, &self.testbed.client, CLIENT_DELAY)?;
                let outcome = self.act(step)?;
                latency.end(&self.testbed.lan)?;
                outcome
            }
        };
        let is_forbidden = step.role == Role::Operator && step.action.needs_admin();
        ensure!(
            !(is_forbidden && outcome.has_succeeded),
            "only administrators may do this"
        );
        self.is_routine &= step.fault().is_none();
        self.is_routine &= matches!(
            step.action,
            Action::Deploy(_) | Action::Rollback(_) | Action::Prune | Action::Backup(_) | Action::Move
        );
        // The test machine's own disk may be filling up.
        let mut alerts = self.testbed.webhook.problems();
        alerts.retain(|it| !text(it, "cause").contains("% full"));
        ensure!(
            !self.is_routine || alerts.is_empty(),
            "a healthy cluster sent {alerts:?}"
        );
        let waits_for_stack = matches!(step.action, Action::Deploy(_) | Action::Rollback(_));
        self.check_services(waits_for_stack && outcome.has_succeeded)
            .and_then(|()| self.check_backups(false))
            .and_then(|()| self.check_visitors())
            .with_context(|| format!("after the outcome: {outcome}"))?;
        Ok(outcome)
    }

    /// Repairs the cluster, checks everything once more, and returns a summary.
    pub(super) fn finish(mut self) -> Result<String> {
        self.repair()?;
        self.check_services(false)?;
        self.check_backups(true)?;
        self.check_version_backups()?;
        self.wait_for_job()?;
        let records = self
            .writers
            .values()
            .map(|writer| writer.ledger().acknowledged_count());
        Ok(format!(
            "passed with {} acknowledged records, {} restored backups, {} aimed faults, \
             and {} services and {} connections kept through faults; {}",
            records.sum::<usize>(),
            self.model.backups.len(),
            self.aimed_faults,
            self.kept_containers,
            self.kept_connections,
            self.check_visitors()?
        ))
    }

    fn act(
        &mut self,
        Step {
            role,
            action,
            service,
            ..
        }: Step,
    ) -> Result<Outcome> {
        match action {
            Action::Deploy(edit) => {
                self.edit(edit, service)?;
                self.deploy(role, &self.project.clone(), edit == Edit::Name)
            }
            Action::BadRelease => self.release_broken(role, service),
            Action::BadMigration => self.migrate_broken(role),
            Action::Rollback(index) => self.roll_back(role, index),
            Action::Scale(replicas) => self.scale(role, service, replicas),
            Action::StopAndStart => self.stop_and_start(role, service),
            Action::Maintain => self.maintain(role),
            Action::ExceedQuota => self.exceed_quota(role, service),
            Action::Prune => self.prune(role),
            Action::Backup(consistency) => self.back_up(role, service, consistency),
            Action::Restore(kind) => self.restore(role, service, kind),
            Action::Move => self.move_volume(role, service),
            Action::Mirror => self.ask_for_mirror(role, service),
            Action::RotateRoot => self.power_on().and_then(|()| self.testbed.rotate_root(role)),
            Action::Drain => self.drain(role, service, false),
            Action::DrainWithVolumes => self.drain(role, service, true),
            Action::Reboot => self.reboot(&[self.node_of(service)?]),
            Action::RebootAll => self.reboot(&self.testbed.powered()),
            Action::PowerOff => self.power_off(service),
            Action::Break(fault) => self.break_node(service, fault),
            Action::CutHolder(cut) => self.cut_holder(service, cut),
            Action::Wait => Ok(Outcome::done()),
            Action::Repair => self.repair(),
        }
    }

    fn next_version(&mut self) -> Version {
        self.version += 1;
        Version {
            variable: self.version,
            file: self.version,
        }
    }

    pub(super) fn edit(&mut self, edit: Edit, name: &str) -> Result<()> {
        let version = self.next_version();
        let project = &mut self.project;
        match edit {
            Edit::Nothing => {}
            Edit::Variable => project.service_mut(name)?.version.variable = version.variable,
            Edit::File => project.service_mut(name)?.version.file = version.file,
            Edit::Replicas => project.service_mut(name)?.replicas = project.service(name)?.replicas % 3 + 1,
            Edit::Policy => project.service_mut(name)?.policy = project.service(name)?.policy.next(),
            Edit::DataFolder => project.seed_file = version.file,
            Edit::Name => {
                project.service_mut(name)?.is_renamed = !self.model.expected.service(name)?.is_renamed;
            }
            Edit::Release => {
                project.migration = project.migration.and(Some(version.variable));
                for service in &mut project.services {
                    service.version = version;
                }
            }
        }
        Ok(())
    }

    pub(super) fn deploy(&mut self, role: Role, project: &Project, prunes: bool) -> Result<Outcome> {
        self.testbed.write_project(project)?;
        let leaves_writer = !prunes && self.model.is_renamed_in(project);
        let outcome = self.change_stack(role, &deploy_command(prunes), leaves_writer)?;
        self.record_deploy(project, &outcome)?;
        Ok(outcome)
    }

    /// Runs a deploy or rollback. If it would leave a service's data to both of its names and is refused, follows the hint.
    fn change_stack(&self, role: Role, line: &str, leaves_writer: bool) -> Result<Outcome> {
        let before = leaves_writer.then(|| self.revision()).transpose()?;
        let outcome = self.testbed.run(role, line)?;
        let has_hint = leaves_writer && !outcome.has_succeeded && outcome.stderr.contains("--prune");
        if has_hint && before == Some(self.revision()?) {
            return self.testbed.run(role, &format!("{line} --prune"));
        }
        Ok(outcome)
    }

    pub(super) fn record_deploy(&mut self, project: &Project, outcome: &Outcome) -> Result<()> {
        let revision = self.revision().with_context(|| outcome.to_string())?;
        // A deploy reports the folders that it leaves unchanged because their node is off.
        let mut deployed = project.clone();
        for service in &mut deployed.services {
            let warning = format!("changes to ./{}conf are not deployed", service.name);
            if self.testbed.off.is_some() && outcome.stderr.contains(&warning) {
                service.version.file = self.model.expected.service(service.name)?.version.file;
            }
        }
        self.model.deploy(&deployed, revision, outcome.has_succeeded)
    }

    fn release_broken(&mut self, role: Role, service: &'static str) -> Result<Outcome> {
        let mut project = self.project.clone();
        project.service_mut(service)?.version = self.next_version();
        project.broken = Some(service);
        // A service with a new name would have no revision to roll back to.
        for (service, deployed) in project.services.iter_mut().zip(&self.model.expected.services) {
            service.is_renamed = deployed.is_renamed;
        }
        self.deploy(role, &project, false)
    }

    /// Deploys a migration that fails, and then a release with a working one.
    fn migrate_broken(&mut self, role: Role) -> Result<Outcome> {
        if self.project.migration.is_some() {
            self.edit(Edit::Release, "")?;
            let mut project = self.project.clone();
            project.broken = Some("migrate");
            self.deploy(role, &project, false)?;
        }
        self.edit(Edit::Release, "")?;
        self.deploy(role, &self.project.clone(), false)
    }

    /// Returns the numbers and statuses of the stack's revisions, newest first.
    fn history(&self) -> Result<Vec<(u64, String)>> {
        let rows = self.testbed.list(&format!("stack history {STACK}"))?;
        rows.iter()
            .map(|row| Ok((text(row, "Revision").parse()?, text(row, "Status"))))
            .collect()
    }

    fn revision(&self) -> Result<u64> {
        Ok(self.history()?.first().context("the stack has no revision")?.0)
    }

    fn roll_back(&mut self, role: Role, index: usize) -> Result<Outcome> {
        let earlier = self.history()?.into_iter().skip(1);
        let good: Vec<_> = earlier.filter(|row| row.1 != "failed").map(|row| row.0).collect();
        let chosen = if index > 0 { good.get(index) } else { None };
        let flag = chosen.map(|number| format!("--to {number}")).unwrap_or_default();
        let target = chosen.or(good.first()).copied();
        let project = target.and_then(|number| self.model.revisions.get(&number));
        let leaves_writer = project.is_some_and(|project| self.model.is_renamed_in(project));
        let outcome = self.change_stack(role, &format!("stack rollback {flag} {STACK}"), leaves_writer)?;
        let revision = self.revision()?;
        self.model.roll_back(target, revision, outcome.has_succeeded)?;
        Ok(outcome)
    }

    fn scale(&mut self, role: Role, service: &str, replicas: usize) -> Result<Outcome> {
        let name = self.model.expected.service(service)?.full_name();
        let outcome = self
            .testbed
            .run(role, &format!("service scale {name}={replicas}"))?;
        // The command also fails if it has changed the count, but a new replica has to wait.
        let rows = self.testbed.list("service ls")?;
        let count = format!("/{replicas}");
        let mut rows = rows.iter().filter(|row| text(row, "Name") == name);
        if outcome.has_succeeded || rows.any(|row| text(row, "Replicas").contains(&count)) {
            self.model.expected.service_mut(service)?.replicas = replicas;
        }
        Ok(outcome)
    }

    fn stop_and_start(&self, role: Role, service: &str) -> Result<Outcome> {
        let service = self.model.expected.service(service)?;
        let run = |verb: &str| {
            self.testbed.run(
                role,
                &format!("compose -p {STACK} {verb} {}", service.compose_name()),
            )
        };
        if run("stop")?.has_succeeded {
            let tasks = self
                .testbed
                .list(&format!("service ps {}", service.full_name()))?;
            ensure!(
                !tasks.iter().any(is_running),
                "a task runs after the stop: {tasks:?}"
            );
        }
        run("start")
    }

    /// Prunes every node. The outcome is a success if any of the commands has succeeded.
    fn prune(&self, role: Role) -> Result<Outcome> {
        let mut outcomes = Vec::new();
        for node in self.testbed.powered() {
            for kind in ["system", "volume"] {
                let line = format!("{kind} prune --all --force --node {}", NODES[node]);
                outcomes.push(self.testbed.run(role, &line)?);
            }
        }
        let best = outcomes.into_iter().max_by_key(|outcome| outcome.has_succeeded);
        best.context("no node has power")
    }

    fn with_volume(&self, name: &str) -> Result<(Service, String)> {
        let service = self.project.service(name)?;
        Ok((
            service.clone(),
            service.volume().context("the service has no data")?,
        ))
    }

    fn back_up(&mut self, role: Role, name: &str, consistency: &str) -> Result<Outcome> {
        let (service, volume) = self.with_volume(name)?;
        let start = SystemTime::now();
        let outcome = self.run_on_volume(
            role,
            &format!("volume backup --consistency {consistency} {volume}"),
        )?;
        if outcome.has_succeeded {
            let backup = self
                .list_backups(&volume)?
                .into_iter()
                .find(|it| it.is_named_in(&outcome));
            let backup = backup.with_context(|| format!("the backup is not listed: {}", outcome.stdout))?;
            self.model.manual_backups.push((volume, backup.id.clone()));
            self.check_backup(&service, &backup, start)?;
        }
        Ok(outcome)
    }

    fn restore(&mut self, role: Role, name: &str, kind: Restore) -> Result<Outcome> {
        let (service, volume) = self.with_volume(name)?;
        self.check_backups(false)?;
        let before = self.list_backups(&volume)?;
        let destination = self.testbed.active_after(self.volume_node(&volume)?);
        let (flags, required) = match (kind, before.first()) {
            (Restore::Oldest, Some(oldest)) => (format!("--backup {}", oldest.id), Some(oldest)),
            (Restore::OnAnotherNode, _) => (format!("--node {}", NODES[destination]), None),
            _ => (String::new(), None),
        };
        let writer = Rc::clone(&self.writers[name]);
        writer.paused(|| {
            let start = SystemTime::now();
            let outcome = self.run_on_volume(role, &format!("volume restore {flags} {volume}"))?;
            if !outcome.has_succeeded {
                return Ok(outcome);
            }
            let period = Period::since(start);
            // A scheduled backup may have become the newest one since the listing.
            let mut candidates = self.list_backups(&volume)?;
            candidates.retain(|new| before.iter().all(|old| old.id != new.id) && required.is_none());
            candidates.extend(required.or(before.last()).cloned());
            let backup = candidates.iter().find(|backup| backup.is_named_in(&outcome));
            let backup =
                backup.with_context(|| format!("expected one of {candidates:?}: {}", outcome.stdout))?;
            if !self.model.backups.contains_key(&backup.id) {
                self.check_backup(&service, backup, UNIX_EPOCH)?;
            }
            let records = self
                .model
                .backups
                .get(&backup.id)
                .context("the restored backup has expired")?;
            writer.ledger().restore(records.clone(), period);
            if name == DATABASE {
                self.model.restore_database();
            }
            if kind == Restore::OnAnotherNode {
                self.expect_volume_on(&volume, destination)?;
            }
            Ok(outcome)
        })
    }

    fn move_volume(&self, role: Role, name: &str) -> Result<Outcome> {
        let (_, volume) = self.with_volume(name)?;
        let destination = self.testbed.active_after(self.volume_node(&volume)?);
        let outcome =
            self.run_on_volume(role, &format!("volume move {volume} --to {}", NODES[destination]))?;
        if outcome.has_succeeded {
            self.expect_volume_on(&volume, destination)?;
        }
        Ok(outcome)
    }

    fn ask_for_mirror(&self, role: Role, name: &str) -> Result<Outcome> {
        let (_, volume) = self.with_volume(name)?;
        let outcome = self.run_on_volume(role, &format!("volume update {volume} --mirror 64M"))?;
        ensure!(
            !outcome.has_succeeded,
            "hosts without DRBD have accepted a mirror"
        );
        Ok(outcome)
    }

    fn expect_volume_on(&self, volume: &str, node: usize) -> Result<()> {
        let expected = NODES[node];
        let found = NODES[self.volume_node(volume)?];
        ensure!(
            found == expected,
            "expected {volume} on {expected}, found it on {found}"
        );
        Ok(())
    }

    /// Returns the node of a service's data or first task, or else any node with power.
    pub(super) fn node_of(&self, service: &str) -> Result<usize> {
        let node = match self.project.service(service)?.volume() {
            Some(volume) => Some(self.volume_node(&volume)?),
            None => self.task_nodes(service)?.first().copied(),
        };
        let powered = node.filter(|node| Some(*node) != self.testbed.off);
        Ok(powered.unwrap_or_else(|| self.testbed.active_after(0)))
    }

    /// Drains a node instead of the one that is drained.
    fn drain(&mut self, role: Role, service: &str, moves_volumes: bool) -> Result<Outcome> {
        self.activate()?;
        let node = self.node_of(service)?;
        let flag = if moves_volumes { "--move-volumes" } else { "" };
        let outcome = self.run_on_volume(
            role,
            &format!("node update --availability drain {flag} {}", NODES[node]),
        )?;
        if outcome.has_succeeded {
            self.testbed.drained = Some(node);
            self.testbed.impairments.begin(node, Impairment::Drained);
        }
        if outcome.has_succeeded && moves_volumes {
            let running = self.model.expected.services.iter().filter(|it| it.replicas > 0);
            for volume in running.filter_map(Service::volume) {
                ensure!(
                    self.volume_node(&volume)? != node,
                    "{volume} is still on the drained node"
                );
            }
        }
        Ok(outcome)
    }

    fn activate(&mut self) -> Result<()> {
        if let Some(node) = self.testbed.drained.take() {
            let line = format!("node update --availability active {}", NODES[node]);
            let outcome = self.testbed.run(Role::Admin, &line)?;
            ensure!(outcome.has_succeeded, "{outcome}");
            self.testbed.impairments.end(node, Impairment::Drained);
        }
        Ok(())
    }

    fn cut_power(&mut self, node: usize) -> Result<()> {
        self.testbed.note(&format!("power off {}", NODES[node]));
        self.testbed.impairments.begin(node, Impairment::Outage);
        self.testbed.hosts[node].power_off()
    }

    /// Cuts the power of the nodes, and starts them again at once.
    fn reboot(&mut self, nodes: &[usize]) -> Result<Outcome> {
        for node in nodes {
            self.cut_power(*node)?;
        }
        self.boot(nodes)?;
        Ok(Outcome::done())
    }

    /// Powers off a node instead of the one that is off. The only manager is rebooted, since all commands need it.
    fn power_off(&mut self, service: &str) -> Result<Outcome> {
        self.power_on()?;
        let node = self.node_of(service)?;
        if node == 0 && self.testbed.managers == 1 {
            return self.reboot(&[node]);
        }
        self.cut_power(node)?;
        self.testbed.off = Some(node);
        self.wait_for_nodes()?;
        Ok(Outcome::done())
    }

    /// Keeps a fault on a node until an alert names the cause, and waits for the node to recover.
    fn break_node(&mut self, service: &str, fault: Fault) -> Result<Outcome> {
        self.repair()?;
        let node = self.node_of(service)?;
        let host = &self.testbed.hosts[node];
        let name = NODES[node];
        let (kind, impairment) = match fault {
            Fault::DataPath => ("data-path-dead", Impairment::DeadDataPath),
            Fault::FullDisk => ("disk-full", Impairment::Disk),
            Fault::FrozenDisk => ("disk-frozen", Impairment::Disk),
        };
        let id = format!("node {name}: {kind}");
        self.testbed.note(&id);
        let alert = || self.testbed.webhook.wait(&id, true);
        let inject = || match fault {
            Fault::DataPath => host
                .drop_udp()
                .and_then(|()| alert())
                .and_then(|()| host.allow_udp()),
            Fault::FullDisk => host
                .fill_disk()
                .and_then(|()| alert())
                .and_then(|()| host.free_disk()),
            Fault::FrozenDisk => host.with_frozen_disk(alert),
        };
        self.testbed.impairments.during(&[node], impairment, inject)?;
        self.testbed.webhook.wait(&id, false)?;
        let recovery = self.recovery_times[node];
        self.recovery_times[node] = (recovery * 6).min(Duration::from_mins(30));
        until(
            "the nodes to be healthy",
            RECOVERY_TIMEOUT.max(recovery * 3 / 2),
            || {
                let rows = self.testbed.list("node ls")?;
                ensure!(
                    rows.iter()
                        .all(|it| text(it, "Conditions").is_empty()
                            && !text(it, "Network").contains("blocked")),
                    "{rows:?}"
                );
                Ok(())
            },
        )?;
        Ok(Outcome::done())
    }

    fn power_on(&mut self) -> Result<()> {
        self.testbed.off.take().map_or(Ok(()), |node| self.boot(&[node]))
    }

    fn boot(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.testbed.note(&format!("power on {}", NODES[*node]));
            self.testbed.hosts[*node].spawn_daemon()?;
            self.testbed.impairments.end(*node, Impairment::Outage);
        }
        self.wait_for_nodes()
    }

    /// Waits until the cluster knows which nodes have power, and reaches those.
    pub(super) fn wait_for_nodes(&self) -> Result<()> {
        until("the nodes' statuses", RECOVERY_TIMEOUT, || {
            for row in self.testbed.list("node ls")? {
                let name = text(&row, "Hostname");
                let is_off = self.testbed.off.is_some_and(|node| NODES[node] == name);
                ensure!(
                    text(&row, "Status") == if is_off { "Down" } else { "Ready" },
                    "{row}"
                );
                if !is_off {
                    self.testbed.list(&format!("volume ls --node {name}"))?;
                }
            }
            Ok(())
        })
    }

    pub(super) fn repair(&mut self) -> Result<Outcome> {
        self.power_on()?;
        self.activate()?;
        Ok(Outcome::done())
    }
}

pub(super) fn deploy_command(prunes: bool) -> String {
    let flag = if prunes { " --prune" } else { "" };
    format!("stack deploy -c {PROJECT}/compose.yaml {STACK}{flag}")
}
