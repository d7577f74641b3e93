//! What the managers assigned to this node: the set, and the rules by which an update may change it.
//!
//! Pure. The session feeds it updates, the disk keeps a copy, `reconcile` reads it. An update that is
//! older than what is held is refused, one that does not follow on asks for the whole set again: the
//! worker never guesses what it missed.

use serde::{Deserialize, Serialize};
use shoal_agent_runtime::ContainerId;
use shoal_core::dispatcher::TablesDiff;
use shoal_core::model::{
    Attachment, ContainerIdFormat, DesiredState, Labels, LiveLimits, MacAddress, NetworkId, NetworkMode,
    NetworkUse, PublishedPort, ServiceId, Slot, TaskId, TaskSpec, TaskState, container_id,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One task as this node has to carry it out: the task and the revision it names, in one piece.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedTask {
    pub id: TaskId,
    pub service: ServiceId,
    /// As it was when last heard of: it stays when the service is gone.
    pub service_name: String,
    pub stack_name: String,
    pub service_labels: Labels,
    pub slot: Slot,
    pub desired: DesiredState,
    pub spec: TaskSpec,
    pub ports: Vec<PublishedPort>,
    /// Its addresses in its networks; the first network has the way out.
    #[serde(default)]
    pub attachments: Vec<Attachment>,
    /// The hardware addresses that the user chose for its links, by their networks.
    #[serde(default)]
    pub mac_addresses: BTreeMap<NetworkId, MacAddress>,
    /// The container on this node whose network, processes or IPC it shares.
    #[serde(default)]
    pub network_container: Option<String>,
    /// Its service is a container of this node's own, whose files outlive the task.
    #[serde(default)]
    pub own: bool,
    /// Names of the services that its service depends on, directly or not.
    #[serde(default)]
    pub depends_on: BTreeSet<String>,
    /// Its containers have ids of the legacy format, because an earlier release received the task. Such a release did not
    /// store this field.
    #[serde(default = "stored_by_earlier_release")]
    pub legacy_container_id: bool,
    /// How long the task stays at `ready` (a restart's delay), counted from when this arrived.
    pub hold: Duration,
    /// How far the managers knew it to be when they sent this.
    pub known: Known,
}

fn stored_by_earlier_release() -> bool {
    true
}

/// An attempt of a task and how far it came: what reports are ordered by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Known {
    pub attempt: u32,
    pub state: TaskState,
}

/// What managers may change of a task that runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changeable {
    pub service_name: String,
    pub stop_grace: Option<Duration>,
    pub stop_signal: Option<String>,
    pub limits: LiveLimits,
    pub links: Links,
}

/// A task's places in networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links {
    pub mode: NetworkMode,
    pub attachments: Vec<Attachment>,
    pub mac_addresses: BTreeMap<NetworkId, MacAddress>,
    /// What the user said of them.
    pub uses: Vec<NetworkUse>,
}

impl AssignedTask {
    /// Returns the container of one attempt.
    pub fn container(&self, attempt: u32) -> Option<ContainerId> {
        let format = match self.legacy_container_id {
            true => ContainerIdFormat::Legacy,
            false => ContainerIdFormat::Current,
        };
        crate::name::container_in(format, &self.id, attempt)
    }

    /// The id under which what its container writes is kept; `None` for files that go with the container.
    pub fn layer(&self) -> Option<ContainerId> {
        let id = self.own.then(|| container_id(&self.service));
        id.and_then(|id| id.parse().ok())
    }

    /// The part that may be another one than when the task began.
    pub fn changeable(&self) -> Changeable {
        let container = &self.spec.container;
        Changeable {
            service_name: self.service_name.clone(),
            stop_grace: container.stop_grace,
            stop_signal: container.stop_signal.clone(),
            limits: LiveLimits::of(container),
            links: Links {
                mode: container.network,
                attachments: self.attachments.clone(),
                mac_addresses: self.mac_addresses.clone(),
                uses: self.spec.networks.clone(),
            },
        }
    }

    /// Takes that part over.
    pub fn change(&mut self, to: Changeable) {
        self.service_name = to.service_name;
        self.spec.container.stop_grace = to.stop_grace;
        self.spec.container.stop_signal = to.stop_signal;
        to.limits.write(&mut self.spec.container);
        self.spec.container.network = to.links.mode;
        self.attachments = to.links.attachments;
        self.mac_addresses = to.links.mac_addresses;
        self.spec.networks = to.links.uses;
    }

    /// The task's name as users see it: `web.3`, `web.<node id>` for a global service, or that of the container.
    pub fn name(&self) -> String {
        match &self.slot {
            Slot::Replica(_) if self.own => self.service_name.clone(),
            Slot::Replica(number) => format!("{}.{number}", self.service_name),
            Slot::Node(node) => format!("{}.{node}", self.service_name),
        }
    }

    /// The hardware address that its link with this number shall have, if the user chose one.
    pub fn mac_address(&self, link: usize) -> Option<MacAddress> {
        let network = &self.attachments.get(link)?.network;
        let of_first = self.spec.container.mac_address.filter(|_| link == 0);
        self.mac_addresses.get(network).copied().or(of_first)
    }
}

/// Orders everything the managers say: the epoch first, then the Raft index within it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub epoch: u64,
    pub index: u64,
}

/// What a manager sends down the session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssignmentUpdate {
    /// Everything, replacing what is held.
    Full {
        at: Position,
        tasks: Vec<AssignedTask>,
        /// Every key.
        tables: TablesDiff,
    },
    /// What changed since `prev`.
    Diff {
        prev: Position,
        at: Position,
        changed: Vec<AssignedTask>,
        removed: Vec<TaskId>,
        tables: TablesDiff,
    },
}

/// Why an update was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpdateRefusal {
    /// A manager that lags behind the one spoken to before; taking it would bring back the past.
    #[error("assignments at {offered:?} are older than {held:?}")]
    Older { held: Position, offered: Position },
    /// Something in between was missed: the session asks for the whole set.
    #[error("assignments follow on {prev:?}, held is {held:?}")]
    Gap { held: Position, prev: Position },
}

/// The tasks assigned to this node and where in the managers' history that was true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignmentSet {
    pub at: Position,
    pub tasks: BTreeMap<TaskId, AssignedTask>,
}

/// What an accepted update touched, for the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    pub put: Vec<TaskId>,
    pub removed: Vec<TaskId>,
}

impl AssignmentUpdate {
    /// What it says of networks, and whether that is everything.
    pub fn take_tables(&mut self) -> (TablesDiff, bool) {
        match self {
            Self::Full { tables, .. } => (std::mem::take(tables), true),
            Self::Diff { tables, .. } => (std::mem::take(tables), false),
        }
    }
}

impl AssignmentSet {
    /// Takes an update, or says why not and changes nothing.
    ///
    /// # Errors
    /// `Older` for an update from before what is held, `Gap` for one that does not follow on it.
    pub fn apply(&mut self, update: AssignmentUpdate) -> Result<Touched, UpdateRefusal> {
        match update {
            AssignmentUpdate::Full { at, tasks, .. } => {
                self.refuse_older(at)?;
                Ok(self.replace(at, tasks))
            }
            AssignmentUpdate::Diff {
                prev,
                at,
                changed,
                removed,
                ..
            } => {
                self.refuse_older(at)?;
                if prev != self.at {
                    return Err(UpdateRefusal::Gap { held: self.at, prev });
                }
                Ok(self.patch(at, changed, removed))
            }
        }
    }

    fn refuse_older(&self, offered: Position) -> Result<(), UpdateRefusal> {
        if offered < self.at {
            Err(UpdateRefusal::Older {
                held: self.at,
                offered,
            })
        } else {
            Ok(())
        }
    }

    fn replace(&mut self, at: Position, tasks: Vec<AssignedTask>) -> Touched {
        let mut next: BTreeMap<_, _> = tasks.into_iter().map(|task| (task.id.clone(), task)).collect();
        for (id, task) in &mut next {
            if let Some(old) = self.tasks.get(id) {
                keep_names(task, old);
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
        Touched { put, removed }
    }

    fn patch(&mut self, at: Position, changed: Vec<AssignedTask>, removed: Vec<TaskId>) -> Touched {
        self.at = at;
        let put = changed.iter().map(|task| task.id.clone()).collect();
        for mut task in changed {
            if let Some(old) = self.tasks.get(&task.id) {
                keep_names(&mut task, old);
            }
            self.tasks.insert(task.id.clone(), task);
        }
        let removed = removed
            .into_iter()
            .filter(|id| self.tasks.remove(id).is_some())
            .collect();
        Touched { put, removed }
    }
}

/// A removed service has no name any more, but its last tasks are still shown by it; and nothing says any more that it was a
/// container of the node's own.
fn keep_names(task: &mut AssignedTask, old: &AssignedTask) {
    task.own |= old.own;
    task.legacy_container_id = old.legacy_container_id;
    if task.service_name.is_empty() {
        task.service_name.clone_from(&old.service_name);
        task.stack_name.clone_from(&old.stack_name);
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
        assert_eq!(container(2), crate::name::container_of(&assigned(2).id, 0));
    }

    fn held() -> AssignmentSet {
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
    fn links_have_the_hardware_addresses_of_their_networks_or_that_of_the_container() {
        use crate::testing::network::{INGRESS, NET, attachment};
        let mut task = assigned(1);
        task.attachments = vec![attachment(NET, 1), attachment(INGRESS, 1)];
        let address = |text: &str| text.parse().ok();
        let (first, other) = (address("02:00:00:00:00:01"), address("02:00:00:00:00:02"));
        let chosen = |task: &AssignedTask| [0, 1, 2].map(|link| task.mac_address(link));
        task.spec.container.mac_address = first;
        assert_eq!(chosen(&task), [first, None, None]);
        let networks = task.attachments.iter().map(|place| place.network.clone());
        task.mac_addresses = networks.zip(other.into_iter().chain(first)).collect();
        assert_eq!(chosen(&task), [other, first, None]);
    }

    #[test]
    fn a_diff_that_follows_on_is_taken() {
        let mut set = held();
        let touched = set
            .apply(AssignmentUpdate::Diff {
                prev: at(1, 10),
                at: at(1, 12),
                changed: vec![assigned(3)],
                removed: vec![assigned(1).id, assigned(9).id],
                tables: TablesDiff::default(),
            })
            .unwrap();
        assert_eq!(touched.put, vec![assigned(3).id]);
        assert_eq!(
            touched.removed,
            vec![assigned(1).id],
            "an unknown task is no removal"
        );
        assert_eq!(set.at, at(1, 12));
        assert!(set.tasks.contains_key(&assigned(2).id));
    }

    #[test]
    fn a_gap_an_older_index_and_a_foreign_epoch_are_refused_unchanged() {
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
                UpdateRefusal::Gap {
                    held: at(1, 10),
                    prev: at(1, 11),
                },
            ),
            (
                diff(at(2, 10), at(2, 12)),
                UpdateRefusal::Gap {
                    held: at(1, 10),
                    prev: at(2, 10),
                },
            ),
            (
                diff(at(1, 8), at(1, 9)),
                UpdateRefusal::Older {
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
                UpdateRefusal::Older {
                    held: at(1, 10),
                    offered: at(0, 99),
                },
            ),
        ] {
            let mut set = held();
            assert_eq!(set.apply(update), Err(expect));
            assert_eq!(set, held());
        }
    }

    #[test]
    fn a_full_set_replaces_and_names_only_what_differs() {
        let mut set = held();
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
            Ok(Touched::default()),
            "a new epoch with the same tasks touches none"
        );
    }
}
