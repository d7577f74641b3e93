//! The volumes and folders that tasks create on a fake worker, and that operations install and set aside.

use crate::{
    operator::DiskAction,
    promises::{anonymous_volume, volume_of},
};
use shoal_core::{
    model::{DataId, DataRecord, HostPath, IdGen, NodeDescription, VolumeOwner},
    plan::dispatcher::TaskAssignment,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub(super) struct FakeDisk {
    ids: IdGen,
    volumes: BTreeMap<String, DataRecord>,
    released: BTreeSet<DataId>,
    /// Whether the node's description lacks a change.
    pub(super) has_changed: bool,
}

/// A volume or folder that a task mounts.
#[derive(Clone, Debug)]
pub(super) struct VolumeMount {
    name: String,
    service: String,
    /// The identity that the cluster has recorded on this node.
    recorded: Option<DataId>,
    /// Set for an anonymous volume, to which a task writes at once.
    owner: Option<VolumeOwner>,
}

impl VolumeMount {
    pub(super) fn of(assignment: &TaskAssignment) -> Option<Self> {
        let task = &assignment.task;
        let anonymous = anonymous_volume(&assignment.service_name, &task.slot, &assignment.spec);
        let anonymous = if assignment.keeps_anonymous_volumes {
            anonymous
        } else {
            None
        };
        let owner = anonymous.is_some().then(|| VolumeOwner {
            service: task.service.clone(),
            is_outlasted: false,
        });
        let name = anonymous.or_else(|| volume_of(&assignment.spec).cloned())?;
        Some(Self {
            service: assignment.service_name.clone(),
            recorded: assignment.data.get(&name).cloned(),
            name,
            owner,
        })
    }
}

impl FakeDisk {
    pub(super) fn new(worker: usize) -> Self {
        Self {
            ids: IdGen::from_number(2_000_000 + worker as u64),
            volumes: BTreeMap::new(),
            released: BTreeSet::new(),
            has_changed: false,
        }
    }

    /// Mounts a volume, creating it unless the cluster has recorded one. Returns false if the task must wait for its data.
    pub(super) fn mount(&mut self, mount: &VolumeMount) -> bool {
        let found = self.volumes.get(&mount.name).map(|record| &record.id);
        if mount.recorded.as_ref().is_some_and(|id| found != Some(id)) {
            return false;
        }
        // A new service does not get the volume of an earlier one with its name.
        let owner = self
            .volumes
            .get(&mount.name)
            .and_then(|record| record.owner.as_ref());
        if owner.is_some_and(|owner| mount.owner.as_ref() != Some(owner)) {
            self.apply(DiskAction::SetAside(mount.name.clone()));
        }
        let record = self.volumes.entry(mount.name.clone());
        let record = record.or_insert_with(|| new_record(DataId::mint(&mut self.ids)));
        self.has_changed |= record.writers.insert(mount.service.clone(), 1).is_none();
        self.has_changed |= std::mem::replace(&mut record.owner, mount.owner.clone()) != mount.owner;
        true
    }

    pub(super) fn apply(&mut self, action: DiskAction) {
        self.has_changed = true;
        match action {
            DiskAction::Install(copies) => {
                for (name, id) in copies {
                    // As in the ledger, a copy that is installed without an identity keeps that of the data which it replaces.
                    let id = id.or_else(|| Some(self.volumes.get(&name)?.id.clone()));
                    let id = id.unwrap_or_else(|| DataId::mint(&mut self.ids));
                    self.released.remove(&id);
                    let old = self.volumes.insert(name, new_record(id.clone()));
                    self.released
                        .extend(old.map(|old| old.id).filter(|old| *old != id));
                }
            }
            DiskAction::Delete(name, id) if self.volumes.get(&name).is_none_or(|record| record.id != id) => {}
            DiskAction::SetAside(name) | DiskAction::Delete(name, _) => {
                self.released.extend(self.volumes.remove(&name).map(|old| old.id));
            }
        }
    }

    pub(super) fn describe(&self, description: &mut NodeDescription) {
        description.host_paths.clear();
        for name in self.volumes.keys().cloned() {
            if name.starts_with('/') {
                description.host_paths.insert(name, HostPath::Held);
            } else {
                description.volumes.insert(name);
            }
        }
        description.data.extend(self.volumes.clone());
        description.released_data.clone_from(&self.released);
    }
}

fn new_record(id: DataId) -> DataRecord {
    DataRecord {
        filled: true,
        ..DataRecord::new(id)
    }
}
