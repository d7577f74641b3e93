//! Generates the short faults that accompany a step, and converts them to and from a script.
//!
//! In a script, a disruption is `latency` or `FAULT SECONDS MOMENT`, such as `link-cut 5s at-stop`.

use super::pick;
use anyhow::{Context, Result, bail};
use shoal_tests::{Dice, Outage};
use std::{fmt, str::FromStr};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Disruption {
    /// The client is far from the cluster throughout the step.
    Latency,
    Timed(TimedFault),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct TimedFault {
    pub(super) kind: FaultKind,
    pub(super) seconds: usize,
    pub(super) moment: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum FaultKind {
    /// An outage of the node that has the step's service.
    Node(Outage),
    /// The leader's daemon stops while a client writes to the cluster's state.
    Handover,
}

/// When a fault begins, in the replacement of the task of the step's service.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Moment {
    AtOnce,
    /// The old task has received its stop signal.
    Stop,
    /// The old task has exited, so that the new one is about to start.
    Exit,
    /// The new task's container runs.
    Start,
}

/// The longest fault. A node is marked down after three seconds.
const MAX_SECONDS: usize = 10;

const KINDS: [(FaultKind, &str); 7] = [
    (FaultKind::Node(Outage::LinkCut), "link-cut"),
    (FaultKind::Node(Outage::InboundLoss), "inbound-loss"),
    (FaultKind::Node(Outage::OutboundLoss), "outbound-loss"),
    (FaultKind::Node(Outage::DaemonKilled), "daemon-killed"),
    (FaultKind::Node(Outage::Frozen), "frozen"),
    (FaultKind::Node(Outage::SlowDisk), "slow-disk"),
    (FaultKind::Handover, "handover"),
];

const MOMENTS: [(Moment, &str); 4] = [
    (Moment::AtOnce, "at-once"),
    (Moment::Stop, "at-stop"),
    (Moment::Exit, "at-exit"),
    (Moment::Start, "at-start"),
];

impl TimedFault {
    /// Generates a fault. Only a step that replaces a task offers a choice of moments.
    pub(super) fn generate(dice: &mut Dice, replaces_task: bool) -> Self {
        Self {
            kind: pick(dice, &KINDS).0,
            seconds: 1 + dice.roll(MAX_SECONDS),
            moment: if replaces_task {
                pick(dice, &MOMENTS).0
            } else {
                Moment::AtOnce
            },
        }
    }
}

impl fmt::Display for Disruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Timed(fault) = self else {
            return f.write_str("latency");
        };
        let (_, kind) = KINDS.iter().find(|row| row.0 == fault.kind).ok_or(fmt::Error)?;
        let (_, moment) = MOMENTS
            .iter()
            .find(|row| row.0 == fault.moment)
            .ok_or(fmt::Error)?;
        write!(f, "{kind} {}s {moment}", fault.seconds)
    }
}

impl FromStr for Disruption {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            ["latency"] => Ok(Self::Latency),
            [kind, seconds, moment] => Ok(Self::Timed(TimedFault {
                kind: find_named(KINDS, kind)?,
                seconds: seconds
                    .trim_end_matches('s')
                    .parse()
                    .context("expected a length such as 5s")?,
                moment: find_named(MOMENTS, moment)?,
            })),
            _ => bail!("expected `latency` or FAULT SECONDS MOMENT, found {text:?}"),
        }
    }
}

fn find_named<T: Copy, const N: usize>(rows: [(T, &str); N], name: &str) -> Result<T> {
    let found = rows.iter().find(|row| row.1 == name).map(|row| row.0);
    found.with_context(|| format!("expected one of {:?}, found {name:?}", rows.map(|row| row.1)))
}
