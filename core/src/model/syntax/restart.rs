//! Parses the restart policy of a single container: `no`, `always`, `unless-stopped` or `on-failure[:MAX]`.

use crate::model::RestartCondition;

/// The restart policy of a single container, as in `docker run --restart` and Compose's `restart`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartMode {
    No,
    Always,
    UnlessStopped,
    OnFailure,
}

impl RestartMode {
    /// Returns the mode for a restart condition and a standalone container's `unless_stopped`.
    pub fn new(condition: RestartCondition, unless_stopped: bool) -> Self {
        match condition {
            RestartCondition::None => Self::No,
            RestartCondition::OnFailure => Self::OnFailure,
            RestartCondition::Any if unless_stopped => Self::UnlessStopped,
            RestartCondition::Any => Self::Always,
        }
    }

    /// Returns the equivalent restart condition of a service.
    pub fn condition(self) -> RestartCondition {
        match self {
            Self::No => RestartCondition::None,
            Self::Always | Self::UnlessStopped => RestartCondition::Any,
            Self::OnFailure => RestartCondition::OnFailure,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartError {
    #[error("expected no, on-failure[:MAX], always or unless-stopped")]
    Mode,
    #[error("expected a number, found {0:?}")]
    Attempts(String),
}

/// Parses a restart policy into its mode and maximum number of attempts.
pub fn parse_restart(text: &str) -> Result<(RestartMode, Option<u32>), RestartError> {
    let Some((name, max)) = text.split_once(':') else {
        return Ok((RestartMode::from_name(text).ok_or(RestartError::Mode)?, None));
    };
    match (RestartMode::from_name(name), max.parse()) {
        (Some(mode @ RestartMode::OnFailure), Ok(max)) => Ok((mode, Some(max))),
        (Some(RestartMode::OnFailure), Err(_)) => Err(RestartError::Attempts(max.to_owned())),
        _ => Err(RestartError::Mode),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn only_on_failure_takes_a_maximum(max: u32, rest in ".*") {
            for (name, mode) in RestartMode::NAMES {
                let expected = (mode == RestartMode::OnFailure).then_some((mode, Some(max)));
                proptest::prop_assert_eq!(parse_restart(&format!("{name}:{max}")).ok(), expected);
                let invalid = format!("{name}:x{rest}");
                proptest::prop_assert!(parse_restart(&invalid).is_err());
            }
        }
    }

    #[test]
    fn restart_modes_round_trip_through_conditions() {
        for (_, mode) in RestartMode::NAMES {
            let unless_stopped = mode == RestartMode::UnlessStopped;
            assert_eq!(RestartMode::new(mode.condition(), unless_stopped), mode);
        }
    }
}
