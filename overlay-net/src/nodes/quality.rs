//! Detects packet loss and high latency on the path to one node, from recent probe rounds.
//!
//! A full round has one probe of each size. Losing the largest probes indicates a smaller MTU, not packet loss, so
//! only probes no larger than an acknowledged one count. A round without any response is ignored here,
//! because it indicates an unreachable node.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Number of rounds kept. This covers two minutes on a lossy path.
pub(super) const MAX_ROUNDS: u32 = 12;
/// Time after which a missing response counts as lost. A response that arrives later corrects the count.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum number of rounds before a defect is reported.
const MIN_ROUNDS: usize = 5;
/// Minimum number of rounds with loss before a path counts as lossy. Fewer may be chance or a briefly busy
/// machine.
const MIN_LOSSY_ROUNDS: usize = 3;
/// Loss rate at which TCP slows down noticeably.
const LOST_PERCENT: usize = 3;
/// Round-trip time from which a path counts as slow. Programs designed for a single data center suffer at
/// this latency.
const SLOW_RTT: Duration = Duration::from_millis(100);

/// A problem on a path that is otherwise reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defect {
    /// Packets are lost.
    Lossy,
    /// The round-trip time is high.
    Slow,
}

/// The recent probe rounds of one path.
#[derive(Debug, Default)]
pub(super) struct PathQuality {
    rounds: VecDeque<Round>,
}

#[derive(Debug)]
struct Round {
    number: u64,
    sent_at: Instant,
    /// Which probes were acknowledged, largest first. The last entry is the unpadded probe.
    acked: Vec<bool>,
    rtt: Option<Duration>,
}

impl PathQuality {
    /// Records the start of a round of `lengths` padded probes and one unpadded probe.
    pub(super) fn begin(&mut self, number: u64, lengths: usize, now: Instant) {
        self.rounds.truncate(MAX_ROUNDS as usize - 1);
        self.rounds.push_front(Round {
            number,
            sent_at: now,
            acked: vec![false; lengths + 1],
            rtt: None,
        });
    }

    /// Records the acknowledgement of a probe. Returns whether its round was faster than a slow path allows.
    pub(super) fn record_ack(&mut self, number: u64, step: Option<u8>, now: Instant) -> bool {
        let Some(round) = self.rounds.iter_mut().find(|round| round.number == number) else {
            return false;
        };
        let index = step.map_or(round.acked.len() - 1, usize::from);
        if let Some(acked) = round.acked.get_mut(index) {
            *acked = true;
        }
        let elapsed = now.saturating_duration_since(round.sent_at);
        *round.rtt.get_or_insert(elapsed) < SLOW_RTT
    }

    /// Returns whether enough rounds were answered, and none of them only in part.
    pub(super) fn is_lossless(&self) -> bool {
        let mut answered = self.rounds.iter().filter(|round| round.rtt.is_some());
        answered.clone().count() >= MIN_ROUNDS && answered.all(|round| !round.acked.contains(&false))
    }

    /// Returns whether a round has lost a probe that was smaller than an acknowledged one.
    pub(super) fn has_loss(&self) -> bool {
        let has_gap = |round: &Round| {
            round
                .acked
                .iter()
                .skip_while(|acked| !**acked)
                .any(|acked| !acked)
        };
        self.rounds.iter().any(has_gap)
    }

    /// Returns the index of the largest padded probe that any of the last `rounds` got through.
    pub(super) fn largest_acked(&self, rounds: u32) -> Option<usize> {
        let largest = |round: &Round| round.acked.split_last()?.1.iter().position(|acked| *acked);
        self.rounds.iter().take(rounds as usize).filter_map(largest).min()
    }

    /// Returns the latest round-trip time.
    pub(super) fn rtt(&self) -> Option<Duration> {
        self.rounds.iter().find_map(|round| round.rtt)
    }

    /// Evaluates the rounds that are older than `RESPONSE_TIMEOUT`.
    pub(super) fn defect(&self, now: Instant) -> Option<Defect> {
        let is_over = |round: &&Round| now.saturating_duration_since(round.sent_at) >= RESPONSE_TIMEOUT;
        let rounds = || {
            self.rounds
                .iter()
                .filter(is_over)
                .filter(|round| round.rtt.is_some())
        };
        if rounds().count() < MIN_ROUNDS {
            return None;
        }
        let mut sent = 0;
        let mut lost = 0;
        let mut lossy_rounds = 0;
        for round in rounds() {
            let counted = || round.acked.iter().skip_while(|acked| !**acked);
            let missing = counted().filter(|acked| !**acked).count();
            sent += counted().count();
            lost += missing;
            lossy_rounds += usize::from(missing > 0);
        }
        if lossy_rounds >= MIN_LOSSY_ROUNDS && lost * 100 >= sent * LOST_PERCENT {
            return Some(Defect::Lossy);
        }
        let fastest = rounds().filter_map(|round| round.rtt).min();
        fastest.filter(|rtt| *rtt >= SLOW_RTT).map(|_| Defect::Slow)
    }
}

#[cfg(test)]
mod tests {
    use super::{Defect, PathQuality};
    use std::time::{Duration, Instant};

    /// Returns the verdict after rounds with three probe sizes. Each round lists the acknowledged probes and
    /// the round-trip time in milliseconds.
    fn defect_after(rounds: &[(&[Option<u8>], u64)]) -> Option<Defect> {
        let mut quality = PathQuality::default();
        let mut now = Instant::now();
        for (number, (answers, rtt)) in (0..).zip(rounds) {
            quality.begin(number, 3, now);
            for step in *answers {
                quality.record_ack(number, *step, now + Duration::from_millis(*rtt));
            }
            now += Duration::from_secs(10);
        }
        quality.begin(99, 3, now);
        quality.record_ack(99, None, now);
        quality.defect(now)
    }

    #[test]
    fn distinguishes_loss_and_latency_from_noise_and_mtu() {
        const ALL: &[Option<u8>] = &[None, Some(0), Some(1), Some(2)];
        const SHORTER: &[Option<u8>] = &[None, Some(1), Some(2)];
        const SOME: &[Option<u8>] = &[None, Some(0), Some(2)];
        const NONE: &[Option<u8>] = &[];
        let good = (ALL, 1);
        assert_eq!(defect_after(&[good; 6]), None);
        assert_eq!(defect_after(&[(SHORTER, 1); 6]), None, "a smaller MTU");
        assert_eq!(defect_after(&[(SOME, 1); 4]), None, "too early to tell");
        assert_eq!(
            defect_after(&[good, (SOME, 1), good, (SOME, 1), good, good]),
            None,
            "chance"
        );
        assert_eq!(
            defect_after(&[good, (SOME, 1), good, (SOME, 1), good, (SOME, 1)]),
            Some(Defect::Lossy)
        );
        assert_eq!(
            defect_after(&[(NONE, 0), (NONE, 0), (NONE, 0), good, good, good, good, good]),
            None,
            "an outage"
        );
        assert_eq!(defect_after(&[(ALL, 140); 6]), Some(Defect::Slow));
        assert_eq!(
            defect_after(&[(ALL, 140), good, (ALL, 140), (ALL, 140), (ALL, 140), (ALL, 140)]),
            None,
            "busy"
        );
        let mut long_ago = vec![(SOME, 1); 5];
        long_ago.extend([good; 12]);
        assert_eq!(defect_after(&long_ago), None);
    }
}
