//! Decides when each upstream resolver gets a query, and which response is returned. Pure.
//!
//! Resolvers are queried in their configured order. If one is slow, the next is queried in parallel, and the
//! first one's response still counts.

use std::time::{Duration, Instant};

/// Delay before the next resolver is also queried.
const STAGGER: Duration = Duration::from_secs(1);
/// Replaces `STAGGER` after a resolver that was recently slow or silent. If that resolver has recovered, it
/// usually still responds first.
const SHORT_STAGGER: Duration = Duration::from_millis(50);
/// How long an NXDOMAIN is held back while a resolver earlier in the list has not answered, since that one
/// may know private names. Shorter than the 5 s after which libc retries.
const PREFERENCE: Duration = Duration::from_secs(4);
/// Overall timeout: just before glibc gives up, after two attempts of 5 s.
const TIMEOUT: Duration = Duration::from_secs(9);

const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;
const REFUSED: u8 = 5;

/// How a resolver failed to answer an earlier query in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lag {
    /// A later resolver answered first.
    Slow,
    /// It did not answer within `PREFERENCE`.
    Silent,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Send the query to the resolver with this index.
    Ask(usize),
    /// Wait for an answer, until this time at most.
    Wait(Instant),
    /// Return this answer, or a failure if there is none.
    Finish(Option<Vec<u8>>),
}

#[derive(Debug)]
enum Attempt {
    Pending(Instant),
    Unreachable,
    Answered(Vec<u8>),
}

#[derive(Debug)]
pub(super) struct Race {
    /// For each resolver, whether it was recently slow or silent.
    lags: Vec<Option<Lag>>,
    /// One entry per resolver queried so far.
    attempts: Vec<Attempt>,
    started: Instant,
}

impl Race {
    pub(super) fn new(lags: Vec<Option<Lag>>, now: Instant) -> Self {
        Self {
            lags,
            attempts: Vec::new(),
            started: now,
        }
    }

    /// Records a resolver's answer, or that it cannot be reached.
    pub(super) fn record(&mut self, resolver: usize, answer: Option<Vec<u8>>) {
        if let Some(attempt) = self.attempts.get_mut(resolver) {
            *attempt = answer.map_or(Attempt::Unreachable, Attempt::Answered);
        }
    }

    pub(super) fn next(&mut self, now: Instant) -> Step {
        if let Some((_, answer)) = self.answer(|code| !matches!(code, SERVFAIL | NXDOMAIN | REFUSED)) {
            return Step::Finish(Some(answer));
        }
        let preference_ends = self.started + PREFERENCE;
        if let Some((resolver, answer)) = self.answer(|code| code == NXDOMAIN) {
            let is_preferred = |(other, _)| other < resolver && self.lags[other] != Some(Lag::Silent);
            return if now < preference_ends && self.pending().any(is_preferred) {
                Step::Wait(preference_ends)
            } else {
                Step::Finish(Some(answer))
            };
        }
        let refusal = self.answer(|_| true).map(|(_, answer)| answer);
        let deadline = match refusal {
            Some(_) => preference_ends,
            None => self.started + TIMEOUT,
        };
        let next = self.attempts.len();
        if next < self.lags.len() {
            let due = match self.attempts.last() {
                Some(Attempt::Pending(asked)) => {
                    *asked + self.lags[next - 1].map_or(STAGGER, |_| SHORT_STAGGER)
                }
                Some(_) | None => now,
            };
            if due > now {
                return Step::Wait(due);
            }
            self.attempts.push(Attempt::Pending(now));
            return Step::Ask(next);
        }
        if now < deadline && self.pending().next().is_some() {
            Step::Wait(deadline)
        } else {
            Step::Finish(refusal)
        }
    }

    /// Returns the resolvers that lagged in a finished race.
    pub(super) fn lagging(&self, now: Instant) -> impl Iterator<Item = (usize, Lag)> {
        self.pending().filter_map(
            move |(resolver, asked)| match now.saturating_duration_since(asked) {
                waited if waited >= PREFERENCE => Some((resolver, Lag::Silent)),
                waited if waited >= STAGGER => Some((resolver, Lag::Slow)),
                _ => None,
            },
        )
    }

    fn pending(&self) -> impl Iterator<Item = (usize, Instant)> {
        self.attempts
            .iter()
            .enumerate()
            .filter_map(|(resolver, attempt)| match attempt {
                Attempt::Pending(asked) => Some((resolver, *asked)),
                Attempt::Unreachable | Attempt::Answered(_) => None,
            })
    }

    /// Returns the first resolver whose answer has a matching response code, and that answer.
    fn answer(&self, matches: impl Fn(u8) -> bool) -> Option<(usize, Vec<u8>)> {
        self.attempts
            .iter()
            .enumerate()
            .find_map(|(resolver, attempt)| match attempt {
                Attempt::Answered(answer) if matches(answer.get(3)? & 0xf) => {
                    Some((resolver, answer.clone()))
                }
                _ => None,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOERROR: u8 = 0;
    const DEAD: (u64, u8) = (60_000, NOERROR);

    /// Simulates a race. Each resolver is given as (delay in milliseconds, response code). Returns the index
    /// of the resolver whose answer is used, the elapsed milliseconds, and the resolvers that lagged.
    fn run(resolvers: &[(u64, u8)], first_lag: Option<Lag>) -> (Option<u8>, u128, Vec<(usize, Lag)>) {
        let start = Instant::now();
        let lags = (0..resolvers.len()).map(|index| if index == 0 { first_lag } else { None });
        let mut race = Race::new(lags.collect(), start);
        let mut now = start;
        let mut answers = std::collections::BTreeSet::new();
        loop {
            match race.next(now) {
                Step::Ask(index) => {
                    answers.insert((now + Duration::from_millis(resolvers[index].0), index));
                }
                Step::Wait(until) if answers.first().is_none_or(|(at, _)| *at > until) => now = until,
                Step::Wait(_) => {
                    let (at, index) = answers.pop_first().unwrap();
                    race.record(
                        index,
                        Some(vec![u8::try_from(index).unwrap(), 0, 0, resolvers[index].1]),
                    );
                    now = at;
                }
                Step::Finish(answer) => {
                    let winner = answer.map(|answer| answer[0]);
                    return (winner, (now - start).as_millis(), race.lagging(now).collect());
                }
            }
        }
    }

    #[test]
    fn waits_for_slow_resolver_as_long_as_libc() {
        assert_eq!(run(&[(8000, NOERROR)], None), (Some(0), 8000, vec![]));
        assert_eq!(run(&[(2000, NOERROR), DEAD], None).0, Some(0));
        assert_eq!(run(&[DEAD], None), (None, 9000, vec![(0, Lag::Silent)]));
        assert_eq!(run(&[], None), (None, 0, vec![]));
    }

    #[test]
    fn a_dead_first_resolver_delays_only_the_first_queries() {
        let found = [DEAD, (10, NOERROR)];
        let missing = [DEAD, (10, NXDOMAIN)];
        assert_eq!(run(&found, None), (Some(1), 1010, vec![(0, Lag::Slow)]));
        assert_eq!(run(&found, Some(Lag::Slow)), (Some(1), 60, vec![]));
        assert_eq!(run(&missing, None), (Some(1), 4000, vec![(0, Lag::Silent)]));
        assert_eq!(run(&missing, Some(Lag::Silent)), (Some(1), 60, vec![]));
        assert_eq!(run(&[DEAD, DEAD, (10, NOERROR)], None).1, 2010);
    }

    #[test]
    fn a_public_resolver_does_not_deny_the_names_of_a_slow_private_one() {
        for lag in [None, Some(Lag::Slow)] {
            assert_eq!(
                run(&[(3000, NOERROR), (10, NXDOMAIN)], lag),
                (Some(0), 3000, vec![])
            );
        }
        assert_eq!(run(&[(10, NXDOMAIN), (1, NOERROR)], None), (Some(0), 10, vec![]));
    }

    #[test]
    fn refusal_tries_next_resolver_immediately() {
        assert_eq!(run(&[(10, REFUSED), (10, NOERROR)], None), (Some(1), 20, vec![]));
        assert_eq!(run(&[(10, SERVFAIL), (10, REFUSED)], None), (Some(0), 20, vec![]));
    }
}
