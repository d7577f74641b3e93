//! The model of one volume's records: which ones it must and may contain at any time.
//!
//! One client writes increasing numbers, one at a time. A write without an acknowledgement may take effect at any later
//! time, or never. Only a restore removes records.

use anyhow::{Result, anyhow, ensure};
use std::{collections::BTreeSet, time::SystemTime};

pub(super) type Records = BTreeSet<u64>;

/// A period that contains the instant of a write, read, backup or restore.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub(super) start: SystemTime,
    pub(super) end: SystemTime,
}

impl Period {
    pub(super) fn since(start: SystemTime) -> Self {
        let end = SystemTime::now();
        Self { start, end }
    }
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    current: Epoch,
    /// Each earlier epoch with the time by which it had ended.
    earlier: Vec<(Epoch, SystemTime)>,
    unacknowledged: Records,
    sent: u64,
}

/// The volume's life between two restores.
#[derive(Debug, Default)]
struct Epoch {
    restore_start: Option<SystemTime>,
    restored: Records,
    acknowledged: Vec<(u64, Period)>,
}

impl Ledger {
    /// Returns the number of the next write.
    pub(super) fn begin_write(&mut self) -> u64 {
        self.sent += 1;
        self.unacknowledged.insert(self.sent);
        self.sent
    }

    pub(super) fn acknowledge(&mut self, number: u64, period: Period) {
        self.unacknowledged.remove(&number);
        self.current.acknowledged.push((number, period));
    }

    /// Records a restore, during which the client did not write.
    pub(super) fn restore(&mut self, restored: Records, period: Period) {
        let next = Epoch {
            restore_start: Some(period.start),
            restored,
            acknowledged: Vec::new(),
        };
        self.earlier
            .push((std::mem::replace(&mut self.current, next), period.end));
    }

    pub(super) fn acknowledged_count(&self) -> usize {
        let epochs = self.earlier.iter().map(|(epoch, _)| epoch).chain([&self.current]);
        epochs.map(|epoch| epoch.acknowledged.len()).sum()
    }

    /// Returns whether the client has an acknowledgement for a write that it sent after `time`.
    pub(super) fn has_write_since(&self, time: SystemTime) -> bool {
        self.current
            .acknowledged
            .last()
            .is_some_and(|(_, write)| write.start >= time)
    }

    /// Checks that the volume had exactly these records at one instant of the period.
    pub(super) fn check(&self, found: &Records, period: Period) -> Result<()> {
        let earlier = self.earlier.iter().filter(|(_, end)| *end >= period.start);
        let epochs = earlier.map(|(epoch, _)| epoch).chain([&self.current]);
        let mut verdict = Err(anyhow!("the period ends before it starts"));
        for epoch in epochs.filter(|epoch| epoch.restore_start.is_none_or(|start| start <= period.end)) {
            verdict = verdict.or_else(|_| self.check_epoch(epoch, found, period));
        }
        verdict
    }

    fn check_epoch(&self, epoch: &Epoch, found: &Records, period: Period) -> Result<()> {
        let mut required = epoch.restored.clone();
        let mut allowed = &epoch.restored | &self.unacknowledged;
        let newest = found.last().copied().unwrap_or(0);
        for (number, write) in &epoch.acknowledged {
            // A later record proves that the instant followed this write.
            if write.end < period.start || *number < newest {
                required.insert(*number);
            }
            if write.start <= period.end {
                allowed.insert(*number);
            }
        }
        let lost = &required - found;
        let extra = found - &allowed;
        ensure!(
            lost.is_empty() || extra.is_empty(),
            "the records {extra:?} exist instead of the acknowledged records {lost:?}"
        );
        ensure!(lost.is_empty(), "acknowledged records are lost: {lost:?}");
        ensure!(extra.is_empty(), "records exist that must not: {extra:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Ledger, Period, Records};
    use std::time::{Duration, UNIX_EPOCH};

    fn period(start: u64, end: u64) -> Period {
        let [start, end] = [start, end].map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds));
        Period { start, end }
    }

    /// Returns a ledger whose record N was written from second 10 N to 10 N + 1. Record 3 was not acknowledged.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        for _ in 1..=4 {
            let number = ledger.begin_write();
            if number != 3 {
                ledger.acknowledge(number, period(number * 10, number * 10 + 1));
            }
        }
        ledger
    }

    fn finding(ledger: &Ledger, found: &[u64], period: Period) -> String {
        let verdict = ledger.check(&found.iter().copied().collect(), period);
        verdict.err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn only_unacknowledged_records_are_optional() {
        let ledger = ledger();
        let now = period(50, 51);
        assert_eq!(finding(&ledger, &[1, 2, 4], now), "");
        assert_eq!(finding(&ledger, &[1, 2, 3, 4], now), "");
        assert!(finding(&ledger, &[1, 2, 3], now).ends_with("lost: {4}"));
        assert!(finding(&ledger, &[], now).ends_with("lost: {1, 2, 4}"));
        assert!(finding(&ledger, &[1, 2, 4, 5], now).ends_with("must not: {5}"));
        assert_eq!(
            finding(&ledger, &[1, 2, 34], now),
            "the records {34} exist instead of the acknowledged records {4}"
        );
    }

    #[test]
    fn a_backup_is_one_instant_of_its_period() {
        let ledger = ledger();
        assert_eq!(finding(&ledger, &[1], period(15, 45)), "");
        assert_eq!(finding(&ledger, &[1, 2, 4], period(15, 45)), "");
        assert!(finding(&ledger, &[1, 4], period(15, 45)).ends_with("lost: {2}"));
        assert!(finding(&ledger, &[1], period(25, 45)).ends_with("lost: {2}"));
        assert!(finding(&ledger, &[1, 2, 4], period(15, 35)).ends_with("must not: {4}"));
    }

    #[test]
    fn a_restore_returns_to_exactly_the_records_of_the_backup() {
        let mut ledger = ledger();
        ledger.restore(Records::from([1]), period(45, 46));
        let number = ledger.begin_write();
        ledger.acknowledge(number, period(50, 51));
        let now = period(60, 61);
        assert_eq!(finding(&ledger, &[1, 5], now), "");
        assert!(finding(&ledger, &[1, 2, 4, 5], now).ends_with("must not: {2, 4}"));
        assert!(finding(&ledger, &[5], now).ends_with("lost: {1}"));
        assert!(finding(&ledger, &[1], now).ends_with("lost: {5}"));
        assert_eq!(finding(&ledger, &[1, 2, 4], period(42, 61)), "");
        assert!(finding(&ledger, &[1], period(42, 44)).ends_with("lost: {2, 4}"));
    }
}
