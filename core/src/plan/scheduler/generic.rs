//! Accounts for a node's generic resources.
//!
//! Named resources are allocated in order, and become free again once their task has stopped.

use crate::model::{GenericAmount, GenericResources};
use std::collections::BTreeMap;

/// The amount of each kind that a task reserves.
pub(crate) type GenericReservations = BTreeMap<String, u64>;

/// Returns whether enough of every kind is free.
pub(crate) fn fits(free: &GenericResources, reserved: &GenericReservations) -> bool {
    let has = |kind: &String| free.get(kind).map_or(0, GenericAmount::count);
    reserved.iter().all(|(kind, count)| *count <= has(kind))
}

/// Removes the reserved amounts from `free` and returns them. Call only if `fits` is true.
pub(super) fn take(free: &mut GenericResources, reserved: &GenericReservations) -> GenericResources {
    let mut taken = GenericResources::new();
    for (kind, count) in reserved.iter().filter(|(_, count)| **count > 0) {
        let allocated = match free.get_mut(kind) {
            Some(GenericAmount::Count(left)) => {
                *left = left.saturating_sub(*count);
                GenericAmount::Count(*count)
            }
            Some(GenericAmount::Names(left)) => {
                let count = usize::try_from(*count).unwrap_or(usize::MAX).min(left.len());
                GenericAmount::Names(left.drain(..count).collect())
            }
            None => continue,
        };
        taken.insert(kind.clone(), allocated);
    }
    taken
}

/// Subtracts the resources that an existing task holds.
pub(super) fn hold(free: &mut GenericResources, held: &GenericResources) {
    for (kind, amount) in held {
        match (free.get_mut(kind), amount) {
            (Some(GenericAmount::Names(left)), GenericAmount::Names(names)) => {
                left.retain(|name| !names.contains(name));
            }
            (Some(GenericAmount::Count(left)), amount) => *left = left.saturating_sub(amount.count()),
            // The node has redefined or dropped this kind since the task was assigned.
            (Some(GenericAmount::Names(_)), GenericAmount::Count(_)) | (None, _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> GenericAmount {
        GenericAmount::Names(names.iter().map(|name| (*name).to_owned()).collect())
    }

    #[test]
    fn named_resources_are_exclusive() {
        let kind = |name: &str| name.to_owned();
        let all: GenericResources = [
            (kind("gpu"), names(&["a", "b", "c"])),
            (kind("ssd"), GenericAmount::Count(3)),
        ]
        .into();
        let reserved: GenericReservations = [(kind("gpu"), 2), (kind("ssd"), 1)].into();
        let mut free = all.clone();
        assert!(fits(&free, &reserved));
        let first = take(&mut free, &reserved);
        assert_eq!(first["gpu"], names(&["a", "b"]));
        assert_eq!(first["ssd"], GenericAmount::Count(1));
        assert!(!fits(&free, &reserved));
        assert!(fits(&free, &[(kind("gpu"), 1), (kind("ssd"), 2)].into()));
        assert!(!fits(&free, &[(kind("fpga"), 1)].into()));
        // Recomputing from the tasks gives the same result.
        let mut again = all;
        hold(&mut again, &first);
        assert_eq!(again, free);
    }
}
