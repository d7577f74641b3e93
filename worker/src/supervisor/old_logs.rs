//! Decides which logs of removed tasks to delete. Pure; called by the supervisor's sweep.

use shoal_agent_runtime::ContainerId;
use shoal_core::model::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a log outlives its task, and the maximum number of such logs.
const LOG_RETENTION: Duration = Duration::from_secs(24 * 3600);
const MAX_LOGS: usize = 1000;

/// Returns the logs past their retention period, and the oldest ones beyond `MAX_LOGS`.
pub(super) fn old_logs(logs: &BTreeMap<ContainerId, WallTime>, now: WallTime) -> Vec<ContainerId> {
    let retention = i64::try_from(LOG_RETENTION.as_nanos()).unwrap_or(i64::MAX);
    let mut by_age: Vec<_> = logs.iter().map(|(id, at)| (*at, id)).collect();
    by_age.sort();
    let surplus = by_age.len().saturating_sub(MAX_LOGS);
    by_age
        .into_iter()
        .enumerate()
        .filter(|(rank, (at, _))| *rank < surplus || now.0.saturating_sub(at.0) > retention)
        .map(|(_, (_, id))| id.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::container_of;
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
        assert_eq!(old_logs(&logs, now), [container(1)]);
        let number = |n: usize| u32::try_from(n).unwrap();
        let many = (0..MAX_LOGS + 2)
            .map(|n| {
                (
                    container(number(n)),
                    WallTime(now.0 - 1000 + i64::from(number(n))),
                )
            })
            .collect();
        assert_eq!(old_logs(&many, now), [container(0), container(1)]);
    }
}
