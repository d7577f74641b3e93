//! The volume of a fake worker, which can go missing, and whose record the worker can lose.

use shoal_core::{
    model::{DataId, DataRecord, IdGen, MountSource},
    plan::dispatcher::Assignments,
};
use std::collections::BTreeMap;

const NAME: &str = "data";

#[derive(Debug)]
pub(super) struct FakeVolume {
    id: DataId,
    /// The epoch in which an assignment last had the identity.
    recorded_in: Option<u64>,
}

impl FakeVolume {
    pub(super) fn new(worker: usize) -> Self {
        Self {
            id: DataId::mint(&mut IdGen::from_number(worker as u64)),
            recorded_in: None,
        }
    }

    /// Returns the records for a session. In turn, the volume is present, missing and unknown.
    pub(super) fn report(&self, session: u64) -> BTreeMap<String, DataRecord> {
        let record = DataRecord {
            id: self.id.clone(),
            missing: session % 3 == 2,
            filled: false,
            writers: BTreeMap::new(),
            database: None,
            owner: None,
        };
        BTreeMap::from_iter((!session.is_multiple_of(3)).then(|| (NAME.to_owned(), record)))
    }

    /// Checks that no assignment allows the volume to be created once the cluster has recorded it.
    pub(super) fn check(&mut self, assignments: &Assignments) -> Result<(), String> {
        let epoch = Some(assignments.position.epoch);
        let was_recorded = self.recorded_in == epoch;
        for assignment in &assignments.tasks {
            let mut mounts = assignment.spec.container.mounts.iter();
            if assignment.data.get(NAME) == Some(&self.id) {
                self.recorded_in = epoch;
            } else if was_recorded
                && mounts.any(
                    |it| matches!(&it.source, MountSource::Volume { name: Some(name), .. } if name == NAME),
                )
            {
                return Err(format!(
                    "task {} may create a recorded volume",
                    assignment.task.id
                ));
            }
        }
        Ok(())
    }
}
