//! The update and rollback flags of `service create` and `service update`.
//!
//! The names are Docker's. Each flag is optional and sets one option.

use super::values::{one_of, parse_permille};
use crate::units::parse_duration;
use clap::Args;
use shoal_core::model::{FailureAction, ServiceSpec, UpdateConfig, UpdateOrder};
use std::time::Duration;

/// The valid values of `--rollback-failure-action`. `rollback` is not one: a rollback cannot be rolled back.
const ROLLBACK_ACTIONS: [FailureAction; 2] = [FailureAction::Pause, FailureAction::Continue];

#[derive(Clone, Debug, Default, Args)]
pub(super) struct UpdateFlags {
    /// Maximum number of tasks updated simultaneously (0 to update all at once; default 1)
    #[arg(long, value_name = "NUMBER")]
    update_parallelism: Option<u32>,
    /// Delay between updates (default 0s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_delay: Option<Duration>,
    /// Duration after each task update to monitor for failure (default 5s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_monitor: Option<Duration>,
    /// Action on update failure (default pause, or rollback with a route)
    #[arg(long, value_name = "ACTION", value_parser = one_of(FailureAction::NAMES))]
    update_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during an update (0 to 1; default 0)
    #[arg(long, value_name = "RATIO", value_parser = parse_permille)]
    update_max_failure_ratio: Option<u32>,
    /// Update order (default stop-first, or start-first with a route and no writable data)
    #[arg(long, value_name = "ORDER", value_parser = one_of(UpdateOrder::NAMES))]
    update_order: Option<UpdateOrder>,
    /// Maximum number of tasks rolled back simultaneously (0 to roll back all at once; default 1)
    #[arg(long, value_name = "NUMBER")]
    rollback_parallelism: Option<u32>,
    /// Delay between task rollbacks (default 0s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rollback_delay: Option<Duration>,
    /// Duration after each task rollback to monitor for failure (default 5s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rollback_monitor: Option<Duration>,
    /// Action on rollback failure (default pause)
    #[arg(long, value_name = "ACTION", value_parser = one_of(ROLLBACK_ACTIONS.map(|action| (action.name(), action))))]
    rollback_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during a rollback (0 to 1; default 0)
    #[arg(long, value_name = "RATIO", value_parser = parse_permille)]
    rollback_max_failure_ratio: Option<u32>,
    /// Rollback order (default stop-first)
    #[arg(long, value_name = "ORDER", value_parser = one_of(UpdateOrder::NAMES))]
    rollback_order: Option<UpdateOrder>,
}

impl UpdateFlags {
    /// Returns whether any `--update-*` flag is given.
    pub(super) fn sets_update(&self) -> bool {
        self.update_parallelism.is_some()
            || self.update_delay.is_some()
            || self.update_monitor.is_some()
            || self.update_failure_action.is_some()
            || self.update_max_failure_ratio.is_some()
            || self.update_order.is_some()
    }

    pub(super) fn apply(&self, spec: &mut ServiceSpec) {
        let UpdateConfig {
            parallelism,
            delay,
            monitor,
            failure_action,
            max_failure_ratio_permille,
            order,
        } = spec.update;
        spec.update = UpdateConfig {
            parallelism: self.update_parallelism.unwrap_or(parallelism),
            delay: self.update_delay.unwrap_or(delay),
            monitor: self.update_monitor.unwrap_or(monitor),
            failure_action: self.update_failure_action.unwrap_or(failure_action),
            max_failure_ratio_permille: self
                .update_max_failure_ratio
                .unwrap_or(max_failure_ratio_permille),
            order: self.update_order.unwrap_or(order),
        };
        let UpdateConfig {
            parallelism,
            delay,
            monitor,
            failure_action,
            max_failure_ratio_permille,
            order,
        } = spec.rollback;
        spec.rollback = UpdateConfig {
            parallelism: self.rollback_parallelism.unwrap_or(parallelism),
            delay: self.rollback_delay.unwrap_or(delay),
            monitor: self.rollback_monitor.unwrap_or(monitor),
            failure_action: self.rollback_failure_action.unwrap_or(failure_action),
            max_failure_ratio_permille: self
                .rollback_max_failure_ratio
                .unwrap_or(max_failure_ratio_permille),
            order: self.rollback_order.unwrap_or(order),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: UpdateFlags,
    }

    fn configs(line: &str) -> Result<(UpdateConfig, UpdateConfig), String> {
        let words = ["update"].into_iter().chain(line.split_whitespace());
        let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        let mut spec = ServiceSpec::default();
        line.flags.apply(&mut spec);
        Ok((spec.update, spec.rollback))
    }

    #[test]
    fn flags_set_only_their_own_config() {
        let all = |kind: &str, action: &str| {
            format!(
                "--{kind}-parallelism 0 --{kind}-delay 1m --{kind}-monitor 2s --{kind}-failure-action {action} \
                 --{kind}-max-failure-ratio .25 --{kind}-order start-first"
            )
        };
        let config = |failure_action| UpdateConfig {
            parallelism: 0,
            delay: Duration::from_secs(60),
            monitor: Duration::from_secs(2),
            failure_action,
            max_failure_ratio_permille: 250,
            order: UpdateOrder::StartFirst,
        };
        let default = UpdateConfig::default();
        for (line, expect) in [
            (String::new(), (default, default)),
            (
                all("update", "rollback"),
                (config(FailureAction::Rollback), default),
            ),
            (
                all("rollback", "continue"),
                (default, config(FailureAction::Continue)),
            ),
        ] {
            assert_eq!(configs(&line), Ok(expect), "{line}");
        }
        let error = configs("--rollback-failure-action rollback").unwrap_err();
        assert!(error.contains("pause, continue"), "{error}");
    }
}
