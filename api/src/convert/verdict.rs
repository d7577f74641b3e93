//! The conversions of verdicts, and of the changes that they are about.

use super::{Malformed, Wire};
use crate::v1::{self, change_verdict::State};
use shoal_core::report::verdict::{
    ChangeState, ChangeVerdict, Culprit, Failure, Goal, Phase, ServiceProgress, Target, Verdict, WaitGroup,
};

wire_struct!(Target <=> v1::ChangeTarget {
    service,
    name,
    revision,
    goal,
    is_restart,
});

same_variants!(
    Goal,
    v1::ChangeGoal,
    Ready,
    Resumed,
    Started,
    Healthy,
    Settled,
    Completed,
    Stopped,
    Removed
);

wire_struct!(Failure <=> v1::ChangeFailure {
    reason,
    hint,
    culprit,
});

wire_struct!(Culprit <=> v1::FailedTask { task, name, });

wire_struct!(ServiceProgress <=> v1::ServiceProgress {
    service,
    name,
    phase,
    done,
    count,
    waits,
    failures,
});

same_variants!(
    Phase,
    v1::ProgressPhase,
    Converging,
    RollingBack,
    Monitoring,
    Converged
);

wire_struct!(WaitGroup <=> v1::WaitGroup {
    subject,
    reason,
    needs_user,
});

impl From<ChangeVerdict> for v1::ChangeVerdict {
    fn from(verdict: ChangeVerdict) -> Self {
        Self {
            state: match verdict.state {
                ChangeState::Pending(reason) => Some(State::Pending(reason)),
                ChangeState::Done => None,
                ChangeState::Failed(failure) => Some(State::Failed(failure.into())),
            },
            services: verdict.services.into_wire(),
            warnings: verdict.warnings,
            since: 0,
        }
    }
}

impl TryFrom<v1::ChangeVerdict> for ChangeVerdict {
    type Error = Malformed;

    fn try_from(verdict: v1::ChangeVerdict) -> Result<Self, Malformed> {
        Ok(Self {
            state: match verdict.state {
                Some(State::Pending(reason)) => ChangeState::Pending(reason),
                None => ChangeState::Done,
                Some(State::Failed(failure)) => ChangeState::Failed(failure.try_into()?),
            },
            services: Wire::from_wire(verdict.services)?,
            warnings: verdict.warnings,
            due: None,
        })
    }
}

impl From<Verdict> for v1::Verdict {
    fn from(verdict: Verdict) -> Self {
        Self {
            tone: verdict.tone.name().to_owned(),
            label: verdict.label.to_owned(),
            running: verdict.running,
            desired: verdict.desired,
        }
    }
}
