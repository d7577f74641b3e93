//! Stages an assignment update, which may change the supervisor's set only once it is on disk.
//!
//! The update is applied to a copy of only the tasks that it affects.

use crate::tasks::assignment::{AssignmentSet, AssignmentUpdate, ChangedTasks};

/// Returns a copy of the part of `set` that `update` can change.
pub(super) fn affected_by(set: &AssignmentSet, update: &AssignmentUpdate) -> AssignmentSet {
    let AssignmentUpdate::Diff { changed, removed, .. } = update else {
        return set.clone();
    };
    let ids = changed.iter().map(|task| &task.id).chain(removed);
    let tasks = ids.filter_map(|id| Some((id.clone(), set.tasks.get(id)?.clone())));
    AssignmentSet {
        at: set.at,
        tasks: tasks.collect(),
    }
}

/// Merges the updated copy into `set`.
pub(super) fn commit(set: &mut AssignmentSet, staged: AssignmentSet, touched: &ChangedTasks) {
    set.at = staged.at;
    for id in &touched.removed {
        set.tasks.remove(id);
    }
    set.tasks.extend(staged.tasks);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assigned, network::at};
    use shoal_core::model::DesiredState;
    use shoal_core::plan::dispatcher::TablesDiff;

    #[test]
    fn copies_only_affected_tasks_and_equals_a_direct_update() {
        let full = |index, numbers: std::ops::Range<u32>| AssignmentUpdate::Full {
            at: at(index),
            tasks: numbers.map(assigned).collect(),
            tables: TablesDiff::default(),
        };
        let mut stopped = assigned(1);
        stopped.desired = DesiredState::Shutdown;
        let diff = AssignmentUpdate::Diff {
            prev: at(1),
            at: at(2),
            changed: vec![stopped, assigned(100)],
            removed: vec![assigned(2).id, assigned(200).id],
            tables: TablesDiff::default(),
        };
        let mut set = AssignmentSet::default();
        let mut direct = AssignmentSet::default();
        for (update, copied) in [(full(1, 0..100), 0), (diff, 2), (full(3, 50..60), 100)] {
            let mut staged = affected_by(&set, &update);
            assert_eq!(staged.tasks.len(), copied);
            let touched = staged.apply(update.clone()).unwrap();
            commit(&mut set, staged, &touched);
            assert_eq!(direct.apply(update), Ok(touched));
            assert_eq!(set, direct);
        }
    }
}
