//! Decides which logs of removed tasks to delete. Pure; called by the supervisor's sweep.

use shoal_agent_runtime::ContainerId;
use shoal_core::model::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a log outlives its task, and the maximum number of such logs.
const LOG_RETENTION: Duration = Duration::from_secs(24 * 3600);
const MAX_LOGS: usize = 1000;

/// Maximum total size of those logs. The newest are exempt, because they explain why a task has just failed.
const MAX_BYTES: u64 = 1 << 30;
const MIN_LOGS: usize = 10;

/// Number of logs that triggers a deletion before the next sweep. The margin makes deletions come in batches.
pub(super) const PRUNE_THRESHOLD: usize = MAX_LOGS + 50;

/// Returns the logs past their retention period, and the oldest ones beyond `MAX_LOGS` or `MAX_BYTES`.
pub(super) fn old_logs(
    logs: &BTreeMap<ContainerId, WallTime>,
    sizes: &BTreeMap<ContainerId, u64>,
    now: WallTime,
) -> Vec<ContainerId> {
    let retention = i64::try_from(LOG_RETENTION.as_nanos()).unwrap_or(i64::MAX);
    let mut by_age: Vec<_> = logs.iter().map(|(id, at)| (*at, id)).collect();
    by_age.sort();
    let mut bytes = 0_u64;
    let kept = by_age.iter().rev().enumerate().take_while(|(rank, (at, id))| {
        bytes = bytes.saturating_add(sizes.get(*id).copied().unwrap_or(0));
        *rank < MAX_LOGS
            && (*rank < MIN_LOGS || bytes <= MAX_BYTES)
            && now.0.saturating_sub(at.0) <= retention
    });
    let surplus = by_age.len() - kept.count();
    by_age
        .into_iter()
        .take(surplus)
        .map(|(_, id)| id.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::name::container_of;
    use crate::testing::assigned;

    fn container(number: u32) -> ContainerId {
        container_of(&assigned(number).id, 0).unwrap()
    }

    #[test]
    fn logs_are_kept_for_a_day_and_up_to_a_number() {
        let now = WallTime(i64::MAX / 2);
        let day = i64::try_from(LOG_RETENTION.as_nanos()).unwrap();
        let logs = BTreeMap::from([
            (container(1), WallTime(now.0 - day - 1)),
            (container(2), WallTime(now.0 - day)),
        ]);
        assert_eq!(old_logs(&logs, &BTreeMap::new(), now), [container(1)]);
        let number = |n: usize| u32::try_from(n).unwrap();
        let many = (0..MAX_LOGS + 2)
            .map(|n| {
                (
                    container(number(n)),
                    WallTime(now.0 - 1000 + i64::from(number(n))),
                )
            })
            .collect();
        assert_eq!(
            old_logs(&many, &BTreeMap::new(), now),
            [container(0), container(1)]
        );
    }

    #[test]
    fn oldest_logs_make_room_for_the_newest() {
        let logs: BTreeMap<_, _> = (0..21).map(|n| (container(n), WallTime(n.into()))).collect();
        let old = |size| {
            old_logs(
                &logs,
                &logs.keys().map(|id| (id.clone(), size)).collect(),
                WallTime(21),
            )
        };
        assert_eq!(old(MAX_BYTES / 20), [container(0)]);
        assert_eq!(old(MAX_BYTES).len(), logs.len() - MIN_LOGS);
    }
}
