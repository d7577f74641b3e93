//! Generates the operator's steps, and converts them to and from a script.
//!
//! A script is a list of `[operator] ACTION [SERVICE] [with DISRUPTION]`, separated by semicolons. It stays valid if steps
//! are deleted. A step for a node names a service on that node, so that it has the same effect wherever the scheduler has
//! placed the service. A renamed service keeps its first name in a script.

use super::{
    disruption::{Disruption, FaultKind, TimedFault},
    pick,
    project::Project,
};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Dice, Outage};
use std::{collections::BTreeSet, fmt, iter::repeat_n};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) role: Role,
    pub(super) action: Action,
    /// Empty if the action concerns no single service.
    pub(super) service: &'static str,
    pub(super) disruption: Option<Disruption>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    Admin,
    Operator,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Deploy(Edit),
    BadRelease,
    BadMigration,
    /// Returns to the earlier good revision with this index, newest first.
    Rollback(usize),
    Scale(usize),
    /// Stops a service with `compose stop`, and starts it again.
    StopAndStart,
    /// Turns the stack's maintenance on and off.
    Maintain,
    /// Sets a quota below the size of the stack, tries to scale a service up as the operator, and removes the quota.
    ExceedQuota,
    Prune,
    /// Backs up with this `--consistency`.
    Backup(&'static str),
    Restore(Restore),
    Move,
    /// Asks for a mirror. DRBD cannot run in the hosts' namespaces, so the request must be refused and change nothing.
    Mirror,
    RotateRoot,
    Drain,
    DrainWithVolumes,
    Reboot,
    RebootAll,
    PowerOff,
    /// Breaks a part of a node until the alert arrives.
    Break(Fault),
    /// Cuts a path of the node that has the floating address.
    CutHolder(Cut),
    /// Runs no command during the step's fault.
    Wait,
    /// Powers on and activates all nodes.
    Repair,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    DataPath,
    FullDisk,
    FrozenDisk,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Cut {
    /// The path to the gateway, through which visitors come.
    PublicLink,
    /// The path to one other node. Both still reach the third.
    Peer,
}

/// The change to the project before a deploy.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Edit {
    Nothing,
    Variable,
    File,
    Replicas,
    Policy,
    DataFolder,
    /// Switches a service between its two names, and deploys with `--prune`.
    Name,
    /// A new version of all services and of the migration.
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Restore {
    Newest,
    Oldest,
    OnAnotherNode,
}

/// The services that an action applies to.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    Nothing,
    Any,
    Stateless,
    Stateful,
}

/// Each action with its name in a script, its target and its relative frequency. A second row for an action favours some
/// of its targets.
const ACTIONS: [(Action, &str, Target, usize); 40] = [
    (Action::Deploy(Edit::Nothing), "deploy", Target::Nothing, 2),
    (Action::Deploy(Edit::Variable), "edit-variable", Target::Any, 2),
    (Action::Deploy(Edit::File), "edit-file", Target::Any, 4),
    (
        Action::Deploy(Edit::Replicas),
        "edit-replicas",
        Target::Stateless,
        1,
    ),
    (Action::Deploy(Edit::Policy), "edit-policy", Target::Stateful, 1),
    (
        Action::Deploy(Edit::DataFolder),
        "edit-data-folder",
        Target::Nothing,
        1,
    ),
    (Action::Deploy(Edit::Release), "release", Target::Nothing, 3),
    (Action::Deploy(Edit::Name), "rename", Target::Stateful, 5),
    (
        Action::Deploy(Edit::Variable),
        "edit-variable",
        Target::Stateful,
        6,
    ),
    (Action::Wait, "wait", Target::Stateful, 10),
    (Action::BadRelease, "bad-release", Target::Any, 4),
    (Action::BadMigration, "bad-migration", Target::Nothing, 1),
    (Action::Rollback(0), "rollback", Target::Nothing, 4),
    (Action::Rollback(1), "rollback-further", Target::Nothing, 2),
    (Action::Scale(0), "scale-to-0", Target::Any, 2),
    (Action::Scale(1), "scale-to-1", Target::Any, 1),
    (Action::Scale(3), "scale-to-3", Target::Stateless, 2),
    (Action::StopAndStart, "stop-and-start", Target::Any, 2),
    (Action::Maintain, "maintain", Target::Nothing, 2),
    (Action::ExceedQuota, "exceed-quota", Target::Any, 2),
    (Action::Prune, "prune", Target::Nothing, 3),
    (Action::Backup("pause"), "backup", Target::Stateful, 2),
    (Action::Backup("stop"), "backup-stopped", Target::Stateful, 1),
    (Action::Restore(Restore::Newest), "restore", Target::Stateful, 2),
    (
        Action::Restore(Restore::Oldest),
        "restore-oldest",
        Target::Stateful,
        2,
    ),
    (
        Action::Restore(Restore::OnAnotherNode),
        "restore-elsewhere",
        Target::Stateful,
        2,
    ),
    (Action::Move, "move", Target::Stateful, 4),
    (Action::Mirror, "mirror", Target::Stateful, 0),
    (Action::RotateRoot, "rotate-root", Target::Nothing, 0),
    (Action::Drain, "drain", Target::Any, 2),
    (
        Action::DrainWithVolumes,
        "drain-with-volumes",
        Target::Stateful,
        2,
    ),
    (Action::Reboot, "reboot", Target::Any, 3),
    (Action::RebootAll, "reboot-all", Target::Nothing, 1),
    (Action::PowerOff, "power-off", Target::Any, 3),
    (Action::Break(Fault::DataPath), "cut-data-path", Target::Any, 0),
    (Action::Break(Fault::FullDisk), "fill-disk", Target::Any, 0),
    (Action::Break(Fault::FrozenDisk), "freeze-disk", Target::Any, 0),
    (
        Action::CutHolder(Cut::PublicLink),
        "cut-public-link",
        Target::Nothing,
        3,
    ),
    (Action::CutHolder(Cut::Peer), "cut-holder-from", Target::Any, 5),
    (Action::Repair, "repair", Target::Nothing, 0),
];

impl Step {
    /// Returns whether the nodes need dedicated disks.
    pub(super) fn needs_disks(&self) -> bool {
        let slow_disk = FaultKind::Node(Outage::SlowDisk);
        matches!(self.action, Action::Break(_)) || self.fault().is_some_and(|fault| fault.kind == slow_disk)
    }

    pub(super) fn fault(&self) -> Option<TimedFault> {
        match self.disruption? {
            Disruption::Timed(fault) => Some(fault),
            Disruption::Latency => None,
        }
    }
}

impl Action {
    /// Returns whether the action is a deploy that replaces the tasks of the step's service.
    fn replaces_tasks(self) -> bool {
        matches!(self, Self::Deploy(Edit::Variable | Edit::File | Edit::Name))
    }

    /// Returns whether the action happens to the machines, instead of being a user's command.
    fn is_physical(self) -> bool {
        matches!(
            self,
            Self::Reboot
                | Self::RebootAll
                | Self::PowerOff
                | Self::Break(_)
                | Self::CutHolder(_)
                | Self::Wait
                | Self::Repair
        )
    }

    /// Returns whether the manual reserves the action for administrators.
    pub(super) fn needs_admin(self) -> bool {
        matches!(
            self,
            Self::Prune
                | Self::ExceedQuota
                | Self::Backup(_)
                | Self::Restore(_)
                | Self::Move
                | Self::Mirror
                | Self::RotateRoot
                | Self::Drain
                | Self::DrainWithVolumes
        )
    }
}

impl Target {
    fn services(self, project: &Project) -> Vec<&'static str> {
        if self == Self::Nothing {
            return vec![""];
        }
        let services = project.services.iter();
        let matching =
            services.filter(|it| self == Self::Any || it.data.is_some() == (self == Self::Stateful));
        matching.map(|service| service.name).collect()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.role == Role::Operator {
            "operator "
        } else {
            ""
        };
        let (_, name, ..) = ACTIONS
            .iter()
            .find(|row| row.0 == self.action)
            .ok_or(fmt::Error)?;
        f.write_str(format!("{role}{name} {}", self.service).trim_end())?;
        self.disruption
            .map_or(Ok(()), |disruption| write!(f, " with {disruption}"))
    }
}

pub(super) fn generate(dice: &mut Dice, project: &Project, count: usize) -> Vec<Step> {
    let weighted = ACTIONS.map(|(action, _, target, weight)| repeat_n((action, target), weight));
    let weighted: Vec<_> = weighted.into_iter().flatten().collect();
    let mut is_degraded = false;
    let mut backed_up = BTreeSet::new();
    let mut steps = Vec::new();
    for _ in 0..count {
        let (mut action, mut target) = pick(dice, &weighted);
        // A bad release is only rolled back if its tasks can start.
        if is_degraded && (dice.roll(3) == 0 || matches!(action, Action::BadRelease | Action::BadMigration)) {
            (action, target) = (Action::Repair, Target::Nothing);
        }
        let service = pick(dice, &target.services(project));
        if matches!(action, Action::Restore(_)) && !backed_up.contains(service) {
            action = Action::Backup("pause");
        }
        // It takes two minutes, so it replaces only the reboots in the second half of a long round.
        if action == Action::Reboot && steps.len() >= super::STEPS / 2 {
            action = Action::Break(pick(dice, &[Fault::DataPath, Fault::FullDisk, Fault::FrozenDisk]));
        }
        if action == Action::Move && steps.len() >= super::STEPS / 2 && dice.roll(3) == 0 {
            action = Action::Mirror;
        }
        if action == Action::Prune && steps.len() >= super::STEPS / 2 && dice.roll(2) == 0 {
            action = Action::RotateRoot;
        }
        let is_operator = match action {
            _ if action.is_physical() => false,
            _ if action.needs_admin() => dice.roll(10) == 0,
            _ => dice.roll(2) == 0,
        };
        match action {
            _ if is_operator => {}
            Action::Backup(_) => backed_up.extend([service]),
            Action::Drain | Action::DrainWithVolumes | Action::PowerOff => is_degraded = true,
            Action::Repair | Action::CutHolder(_) => is_degraded = false,
            _ => {}
        }
        let role = if is_operator { Role::Operator } else { Role::Admin };
        let step = Step {
            role,
            action,
            service,
            disruption: generate_disruption(dice, action),
        };
        // A step with a fault repairs the cluster first.
        is_degraded &= step.fault().is_none();
        steps.push(step);
    }
    steps
}

fn generate_disruption(dice: &mut Dice, action: Action) -> Option<Disruption> {
    if action == Action::Wait || (action.replaces_tasks() && dice.roll(2) == 0) {
        return Some(Disruption::Timed(TimedFault::generate(
            dice,
            action.replaces_tasks(),
        )));
    }
    (!action.is_physical() && dice.roll(8) == 0).then_some(Disruption::Latency)
}

pub(super) fn format(steps: &[Step]) -> String {
    steps.iter().map(Step::to_string).collect::<Vec<_>>().join("; ")
}

pub(super) fn parse(script: &str, project: &Project) -> Result<Vec<Step>> {
    let lines = script
        .split([';', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty());
    lines
        .map(|line| parse_step(line, project).with_context(|| format!("step {line:?}")))
        .collect()
}

fn parse_step(line: &str, project: &Project) -> Result<Step> {
    let (line, disruption) = match line.split_once(" with ") {
        Some((line, disruption)) => (line, Some(disruption.parse()?)),
        None => (line, None),
    };
    let mut words = line.split_whitespace().peekable();
    let role = words
        .next_if_eq(&"operator")
        .map_or(Role::Admin, |_| Role::Operator);
    let name = words.next().unwrap_or_default();
    let service = words.next().unwrap_or_default();
    ensure!(
        words.next().is_none(),
        "expected [operator] ACTION [SERVICE] [with DISRUPTION]"
    );
    let row = ACTIONS.into_iter().find(|row| row.1 == name);
    let (action, _, target, _) =
        row.with_context(|| format!("expected one of {:?}", ACTIONS.map(|row| row.1)))?;
    let services = target.services(project);
    let found = services.iter().copied().find(|it| *it == service);
    let service = found.with_context(|| format!("expected one of the services {services:?}"))?;
    let step = Step {
        role,
        action,
        service,
        disruption,
    };
    ensure!(
        step.fault().is_none() || action == Action::Wait || action.replaces_tasks(),
        "only wait, edit-variable, edit-file and rename can have a fault"
    );
    Ok(step)
}
