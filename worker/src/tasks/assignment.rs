//! The set of tasks assigned to this node, and the rules for updating it.
//!
//! Pure. The session applies updates, `disk` persists the set, and `reconcile` reads it. A stale update is
//! rejected, and a gap makes the session request the full set: the worker never guesses what it missed.

use serde::{Deserialize, Serialize};
use shoal_agent_runtime::ContainerId;
use shoal_core::data::volumes::writers::WriterLimits;
use shoal_core::model::task_labels::CONTAINER_NAME_LABEL;
use shoal_core::model::{
    Attachment, ContainerIdFormat, DataId, DesiredState, Labels, LiveLimits, MacAddress, NetworkId,
    NetworkMode, NetworkUse, PayloadKey, PublishedPort, RestartPolicy, ServiceId, Slot, TaskId, TaskSpec,
    TaskState, container_id, kept_files,
};
use shoal_core::plan::dispatcher::TablesDiff;
use shoal_core::{model::ServiceLifecycle, store::format::labels::Labelled};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A task assigned to this node, together with the spec of its service revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedTask {
    pub id: TaskId,
    pub service: ServiceId,
    /// The number of the task's revision, or 0 if an earlier release stored the task.
    #[serde(default)]
    pub revision: u64,
    /// The last known name of the service. It is kept after the service is removed.
    pub service_name: String,
    pub stack_name: String,
    pub service_labels: Labels,
    #[serde(default)]
    pub service_lifecycle: ServiceLifecycle,
    pub slot: Slot,
    pub desired: DesiredState,
    pub spec: TaskSpec,
    pub ports: Vec<PublishedPort>,
    /// The task's network attachments. The first one provides egress.
    #[serde(default)]
    pub attachments: Vec<Attachment>,
    /// User-specified MAC addresses, by network.
    #[serde(default)]
    pub mac_addresses: BTreeMap<NetworkId, MacAddress>,
    /// The container on this node whose network, PID or IPC namespace the task shares.
    #[serde(default)]
    pub network_container: Option<String>,
    /// Whether the task runs a standalone container (`shoal run`) instead of a service replica. Its writable
    /// layer outlives the task.
    #[serde(default)]
    pub own: bool,
    /// Names of the services that the task's service depends on, directly or indirectly.
    #[serde(default)]
    pub depends_on: BTreeSet<String>,
    /// The data that the task must mount, by volume name or path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub data: BTreeMap<String, DataId>,
    #[serde(default)]
    pub writer_limits: WriterLimits,
    /// Whether the task's anonymous volumes belong to its replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_anonymous_volumes: bool,
    /// Whether the task's predecessor may still hold its host ports, devices or address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_provisional: bool,
    /// The versions of the task's secrets and configs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub payloads: Vec<PayloadKey>,
    /// Whether the task's container IDs use the legacy format. True if an earlier release received the task.
    /// Those releases did not store this field, so it defaults to true.
    #[serde(default = "stored_by_earlier_release")]
    pub legacy_container_id: bool,
    /// How long the task stays in `ready` (the restart delay), counted from the arrival of the assignment.
    pub hold: Duration,
    /// The task's progress as known to the managers when they sent the assignment.
    pub known: TaskProgress,
}

/// The previous release reads a stored task's modes from its labels.
impl Labelled for AssignedTask {
    fn encode_labels(&mut self) {
        std::mem::take(&mut self.service_lifecycle).encode(&mut self.service_labels);
        self.spec.container.encode_labels();
    }

    fn decode_labels(&mut self) {
        self.service_lifecycle = ServiceLifecycle::decode(&mut self.service_labels);
        self.spec.container.decode_labels();
    }
}

fn stored_by_earlier_release() -> bool {
    true
}

/// How far a task has progressed: its attempt number (restarts by this node), then its state. Comparing two
/// values shows which report is newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskProgress {
    pub attempt: u32,
    pub state: TaskState,
}

/// The settings of a task that managers may change while it runs, without replacing it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveSettings {
    pub service_name: String,
    pub container_name: Option<String>,
    pub stop_grace: Option<Duration>,
    pub stop_signal: Option<String>,
    pub restart: RestartPolicy,
    pub limits: LiveLimits,
    pub links: Links,
}

/// A task's network configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links {
    pub mode: NetworkMode,
    pub attachments: Vec<Attachment>,
    pub mac_addresses: BTreeMap<NetworkId, MacAddress>,
    /// The network options from the task's spec.
    pub uses: Vec<NetworkUse>,
}

impl AssignedTask {
    /// Returns the ID of the task's container. `attempt` counts the times this node has restarted the task.
    pub fn container(&self, attempt: u32) -> Option<ContainerId> {
        let format = if self.legacy_container_id {
            ContainerIdFormat::Legacy
        } else {
            ContainerIdFormat::Current
        };
        crate::tasks::name::container_in(format, &self.id, attempt)
    }

    /// Returns the ID under which the container's writable layer is kept, or `None` if the layer is removed
    /// with the container.
    pub fn layer(&self) -> Option<ContainerId> {
        let kept = || {
            kept_files::layer(&self.service, &self.slot, self.revision)
                .parse()
                .ok()
        };
        self.standalone_id().or_else(|| self.keeps_files().then(kept)?)
    }

    /// Returns the ID by which users know a standalone container in all its runs.
    pub fn standalone_id(&self) -> Option<ContainerId> {
        self.own.then(|| container_id(&self.service))?.parse().ok()
    }

    /// Returns whether this is a replica that [keeps its files](kept_files).
    pub fn keeps_files(&self) -> bool {
        !self.own && self.spec.container.keeps_files()
    }

    /// Returns the settings that may change while the task runs.
    pub fn live_settings(&self) -> LiveSettings {
        let container = &self.spec.container;
        LiveSettings {
            service_name: self.service_name.clone(),
            container_name: self.container_name().cloned(),
            stop_grace: container.stop_grace,
            stop_signal: container.stop_signal.clone(),
            restart: self.spec.restart,
            limits: LiveLimits::of(container),
            links: Links {
                mode: container.network,
                attachments: self.attachments.clone(),
                mac_addresses: self.mac_addresses.clone(),
                uses: self.spec.networks.clone(),
            },
        }
    }

    /// Applies changed settings.
    pub fn set_live_settings(&mut self, to: LiveSettings) {
        self.service_name = to.service_name;
        self.set_container_name(to.container_name);
        self.spec.container.stop_grace = to.stop_grace;
        self.spec.container.stop_signal = to.stop_signal;
        self.spec.restart = to.restart;
        to.limits.apply_to(&mut self.spec.container);
        self.spec.container.network = to.links.mode;
        self.attachments = to.links.attachments;
        self.mac_addresses = to.links.mac_addresses;
        self.spec.networks = to.links.uses;
    }

    /// Returns the user-visible name: `web.3`, `web.<node id>` for a global service, or the name of a
    /// standalone container.
    pub fn name(&self) -> String {
        match &self.slot {
            Slot::Replica(_) if self.own => self.service_name.clone(),
            Slot::Replica(number) => format!("{}.{number}", self.service_name),
            Slot::Node(node) => format!("{}.{node}", self.service_name),
        }
    }

    /// Returns the `container_name` that the service has in its compose file.
    pub fn container_name(&self) -> Option<&String> {
        self.service_labels.get(CONTAINER_NAME_LABEL)
    }

    fn set_container_name(&mut self, name: Option<String>) {
        self.service_labels.remove(CONTAINER_NAME_LABEL);
        let label = name.map(|name| (CONTAINER_NAME_LABEL.to_owned(), name));
        self.service_labels.extend(label);
    }

    /// Returns the user-specified MAC address, if any, of the interface for `attachments[link]`.
    pub fn mac_address(&self, link: usize) -> Option<MacAddress> {
        let network = &self.attachments.get(link)?.network;
        let container_mac = if link == 0 {
            self.spec.container.mac_address
        } else {
            None
        };
        self.mac_addresses.get(network).copied().or(container_mac)
    }
}

/// A version of the cluster state. Versions are ordered by epoch and then by Raft index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub epoch: u64,
    pub index: u64,
}

/// An update that a manager sends in the session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssignmentUpdate {
    /// The complete set, which replaces the current one.
    Full {
        at: Position,
        tasks: Vec<AssignedTask>,
        /// All networks, services and endpoints that this node needs to know.
        tables: TablesDiff,
    },
    /// The changes since `prev`.
    Diff {
        prev: Position,
        at: Position,
        changed: Vec<AssignedTask>,
        removed: Vec<TaskId>,
        tables: TablesDiff,
    },
}

/// The reason why an update was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    /// The update is older than the current set, because this manager lags behind the one that sent the set.
    /// Applying the update would restore old state.
    #[error("assignments at {offered:?} are older than {held:?}")]
    Older { held: Position, offered: Position },
    /// An update was missed, so the session requests the full set.
    #[error("assignments are based on {prev:?}, but the current position is {held:?}")]
    Gap { held: Position, prev: Position },
}

/// The tasks assigned to this node, as of the cluster state version `at`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignmentSet {
    pub at: Position,
    pub tasks: BTreeMap<TaskId, AssignedTask>,
}

/// The tasks that an update changed, so that only those are written to disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedTasks {
    pub put: Vec<TaskId>,
    pub removed: Vec<TaskId>,
}

impl AssignmentUpdate {
    /// Takes the network tables out of the update. The returned flag is true for a full update, false for a
    /// diff.
    pub fn take_tables(&mut self) -> (TablesDiff, bool) {
        match self {
            Self::Full { tables, .. } => (std::mem::take(tables), true),
            Self::Diff { tables, .. } => (std::mem::take(tables), false),
        }
    }

    /// Extends this diff by the diff that follows it. Returns `next` if it is not such a diff.
    pub fn merge(&mut self, next: Self) -> Option<Self> {
        match (self, next) {
            (
                Self::Diff {
                    at,
                    changed,
                    removed,
                    tables,
                    ..
                },
                Self::Diff {
                    prev,
                    at: next_at,
                    changed: next_changed,
                    removed: next_removed,
                    tables: next_tables,
                },
            ) if prev == *at && next_at >= prev => {
                for mut task in next_changed {
                    removed.retain(|id| *id != task.id);
                    if let Some(old) = changed.iter().position(|old| old.id == task.id) {
                        carry_over(&mut task, &changed.remove(old));
                    }
                    changed.push(task);
                }
                changed.retain(|task| !next_removed.contains(&task.id));
                removed.extend(next_removed);
                tables.merge(next_tables);
                *at = next_at;
                None
            }
            (_, next) => Some(next),
        }
    }
}

impl AssignmentSet {
    /// Applies an update. On error the set is unchanged.
    ///
    /// # Errors
    /// `Older` if the update precedes the current position, `Gap` if it does not start from it.
    pub fn apply(&mut self, update: AssignmentUpdate) -> Result<ChangedTasks, UpdateError> {
        match update {
            AssignmentUpdate::Full { at, tasks, .. } => {
                self.check_not_older(at)?;
                Ok(self.replace(at, tasks))
            }
            AssignmentUpdate::Diff {
                prev,
                at,
                changed,
                removed,
                ..
            } => {
                self.check_not_older(at)?;
                if prev != self.at {
                    return Err(UpdateError::Gap { held: self.at, prev });
                }
                Ok(self.patch(at, changed, removed))
            }
        }
    }

    fn check_not_older(&self, offered: Position) -> Result<(), UpdateError> {
        if offered < self.at {
            Err(UpdateError::Older {
                held: self.at,
                offered,
            })
        } else {
            Ok(())
        }
    }

    fn replace(&mut self, at: Position, tasks: Vec<AssignedTask>) -> ChangedTasks {
        let mut next: BTreeMap<_, _> = tasks.into_iter().map(|task| (task.id.clone(), task)).collect();
        for (id, task) in &mut next {
            if let Some(old) = self.tasks.get(id) {
                carry_over(task, old);
            }
        }
        let put = next
            .iter()
            .filter(|(id, task)| self.tasks.get(id) != Some(task))
            .map(|(id, _)| id.clone())
            .collect();
        let removed = self
            .tasks
            .keys()
            .filter(|id| !next.contains_key(id))
            .cloned()
            .collect();
        *self = Self { at, tasks: next };
        ChangedTasks { put, removed }
    }

    fn patch(&mut self, at: Position, changed: Vec<AssignedTask>, removed: Vec<TaskId>) -> ChangedTasks {
        self.at = at;
        let put = changed.iter().map(|task| task.id.clone()).collect();
        for mut task in changed {
            if let Some(old) = self.tasks.get(&task.id) {
                carry_over(&mut task, old);
            }
            self.tasks.insert(task.id.clone(), task);
        }
        let removed = removed
            .into_iter()
            .filter(|id| self.tasks.remove(id).is_some())
            .collect();
        ChangedTasks { put, removed }
    }
}

/// Copies the fields that an update may lack from the stored task. Once a service is removed, updates carry
/// neither its name nor its standalone flag, but its remaining tasks still need both.
fn carry_over(task: &mut AssignedTask, old: &AssignedTask) {
    task.own |= old.own;
    task.keeps_anonymous_volumes |= old.keeps_anonymous_volumes;
    task.legacy_container_id = old.legacy_container_id;
    if task.service_name.is_empty() {
        task.service_name.clone_from(&old.service_name);
        task.stack_name.clone_from(&old.stack_name);
        task.set_container_name(old.container_name().cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assigned;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch, index }
    }

    #[test]
    fn a_task_stored_by_an_earlier_release_keeps_its_container_id() {
        let mut stored = serde_json::to_value(assigned(1)).unwrap();
        stored.as_object_mut().unwrap().remove("legacy_container_id");
        let old: AssignedTask = serde_json::from_value(stored).unwrap();
        let legacy = format!("{}{:014x}", hex::encode(old.id.as_str()), 0);
        let mut set = AssignmentSet {
            at: at(1, 1),
            tasks: [(old.id.clone(), old)].into(),
        };
        let full = AssignmentUpdate::Full {
            at: at(1, 2),
            tasks: vec![assigned(1), assigned(2)],
            tables: TablesDiff::default(),
        };
        set.apply(full).unwrap();
        let container = |number| set.tasks[&assigned(number).id].container(0);
        assert_eq!(container(1).unwrap().as_str(), legacy);
        assert_eq!(container(2), crate::tasks::name::container_of(&assigned(2).id, 0));
    }

    fn initial_set() -> AssignmentSet {
        let mut set = AssignmentSet::default();
        let first = AssignmentUpdate::Full {
            at: at(1, 10),
            tasks: vec![assigned(1), assigned(2)],
            tables: TablesDiff::default(),
        };
        set.apply(first).unwrap();
        set
    }

    #[test]
    fn mac_address_prefers_network_over_container() {
        use crate::testing::network::{INGRESS, NET, attachment};
        let mut task = assigned(1);
        task.attachments = vec![attachment(NET, 1), attachment(INGRESS, 1)];
        let address = |text: &str| text.parse().ok();
        let first = address("02:00:00:00:00:01");
        let other = address("02:00:00:00:00:02");
        let chosen = |task: &AssignedTask| [0, 1, 2].map(|link| task.mac_address(link));
        task.spec.container.mac_address = first;
        assert_eq!(chosen(&task), [first, None, None]);
        let networks = task
            .attachments
            .iter()
            .map(|attachment| attachment.network.clone());
        task.mac_addresses = networks.zip(other.into_iter().chain(first)).collect();
        assert_eq!(chosen(&task), [other, first, None]);
    }

    #[test]
    fn applies_consecutive_diff() {
        let mut set = initial_set();
        let changes = set
            .apply(AssignmentUpdate::Diff {
                prev: at(1, 10),
                at: at(1, 12),
                changed: vec![assigned(3)],
                removed: vec![assigned(1).id, assigned(9).id],
                tables: TablesDiff::default(),
            })
            .unwrap();
        assert_eq!(changes.put, vec![assigned(3).id]);
        assert_eq!(
            changes.removed,
            vec![assigned(1).id],
            "removing an unknown task is ignored"
        );
        assert_eq!(set.at, at(1, 12));
        assert!(set.tasks.contains_key(&assigned(2).id));
    }

    #[test]
    fn merged_diffs_have_the_effect_of_their_sequence() {
        let diff = |prev, changed, removed: &[u32]| AssignmentUpdate::Diff {
            prev: at(1, prev),
            at: at(1, prev + 1),
            changed,
            removed: removed.iter().map(|number| assigned(*number).id).collect(),
            tables: TablesDiff::default(),
        };
        let stopped = AssignedTask {
            desired: DesiredState::Shutdown,
            service_name: String::new(),
            ..assigned(3)
        };
        let mut merged = diff(10, vec![assigned(3), assigned(4)], &[1]);
        let mut expected = initial_set();
        let mut set = initial_set();
        expected.apply(merged.clone()).unwrap();
        for next in [diff(11, vec![stopped], &[2, 4]), diff(12, vec![assigned(1)], &[])] {
            expected.apply(next.clone()).unwrap();
            assert_eq!(merged.merge(next), None);
        }
        let after_gap = diff(14, Vec::new(), &[3]);
        assert_eq!(merged.merge(after_gap.clone()), Some(after_gap));
        set.apply(merged).unwrap();
        assert_eq!(set, expected);
    }

    #[test]
    fn rejects_gaps_and_stale_updates() {
        let diff = |prev, position| AssignmentUpdate::Diff {
            prev,
            at: position,
            changed: vec![],
            removed: vec![assigned(1).id],
            tables: TablesDiff::default(),
        };
        for (update, expect) in [
            (
                diff(at(1, 11), at(1, 12)),
                UpdateError::Gap {
                    held: at(1, 10),
                    prev: at(1, 11),
                },
            ),
            (
                diff(at(2, 10), at(2, 12)),
                UpdateError::Gap {
                    held: at(1, 10),
                    prev: at(2, 10),
                },
            ),
            (
                diff(at(1, 8), at(1, 9)),
                UpdateError::Older {
                    held: at(1, 10),
                    offered: at(1, 9),
                },
            ),
            (
                AssignmentUpdate::Full {
                    at: at(0, 99),
                    tasks: vec![],
                    tables: TablesDiff::default(),
                },
                UpdateError::Older {
                    held: at(1, 10),
                    offered: at(0, 99),
                },
            ),
        ] {
            let mut set = initial_set();
            assert_eq!(set.apply(update), Err(expect));
            assert_eq!(set, initial_set());
        }
    }

    #[test]
    fn full_update_reports_only_changed_tasks() {
        let mut set = initial_set();
        let mut second = assigned(2);
        second.desired = DesiredState::Shutdown;
        let touched = set
            .apply(AssignmentUpdate::Full {
                at: at(1, 10),
                tasks: vec![second.clone(), assigned(3)],
                tables: TablesDiff::default(),
            })
            .unwrap();
        assert_eq!(touched.put.len(), 2);
        assert_eq!(touched.removed, vec![assigned(1).id]);
        let again = set.apply(AssignmentUpdate::Full {
            at: at(2, 1),
            tasks: vec![second, assigned(3)],
            tables: TablesDiff::default(),
        });
        assert_eq!(
            again,
            Ok(ChangedTasks::default()),
            "a new epoch with the same tasks changes none"
        );
    }
}
