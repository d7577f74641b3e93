//! Linearizability checker: verifies that one total order of all operations explains every response.
//!
//! Used by the simulator and the soak test, which record each operation's request and response times. Every
//! write to a register must have a unique value, which makes the check fast: Gibbons and Korach, "Testing
//! Shared Memories", SIAM J. Comput. 26 (1997), section 4.

use std::{collections::BTreeMap, fmt::Debug};

/// The history of operations on a set of named registers. All times must come from one clock.
#[derive(Clone, Debug)]
pub struct Registers<K, V> {
    operations: BTreeMap<K, BTreeMap<V, ValueHistory>>,
}

/// The write of one value, and the reads that returned it.
#[derive(Clone, Copy, Debug)]
struct ValueHistory {
    write_invoked: Option<u64>,
    /// The earliest response to the write or to a read.
    first_response: u64,
    /// The latest invocation of the write or of a read.
    last_invocation: u64,
}

impl<K, V> Default for Registers<K, V> {
    fn default() -> Self {
        Self {
            operations: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Debug, V: Ord + Debug> Registers<K, V> {
    /// Records a write. Without a response, it may take effect at any time after `invoked`, or never.
    pub fn write(&mut self, key: K, value: V, invoked: u64, completed: Option<u64>) {
        let history = self.value(key, value);
        let earlier = history.write_invoked.unwrap_or(u64::MAX);
        history.write_invoked = Some(invoked.min(earlier));
        history.add(invoked, completed.unwrap_or(u64::MAX));
    }

    /// Records a read that returned `value`.
    pub fn read(&mut self, key: K, value: V, invoked: u64, completed: u64) {
        self.value(key, value).add(invoked, completed);
    }

    /// Returns the first violation as an error.
    pub fn check(&self) -> Result<(), String> {
        self.operations.iter().try_for_each(|(key, values)| {
            check_register(values).map_err(|reason| format!("{key:?}: {reason}"))
        })
    }

    fn value(&mut self, key: K, value: V) -> &mut ValueHistory {
        let values = self.operations.entry(key).or_default();
        values.entry(value).or_insert(ValueHistory {
            write_invoked: None,
            first_response: u64::MAX,
            last_invocation: 0,
        })
    }
}

impl ValueHistory {
    fn add(&mut self, invoked: u64, completed: u64) {
        self.first_response = self.first_response.min(completed);
        self.last_invocation = self.last_invocation.max(invoked);
    }

    /// Returns whether one operation on this value completed before another was invoked. The register must
    /// then have held the value for the whole time in between.
    fn is_held(&self) -> bool {
        self.first_response < self.last_invocation
    }
}

fn check_register<V: Debug>(values: &BTreeMap<V, ValueHistory>) -> Result<(), String> {
    for (value, history) in values {
        match history.write_invoked {
            None => return Err(format!("{value:?} was read and never written")),
            Some(invoked) if history.first_response < invoked => {
                let read = history.first_response;
                return Err(format!(
                    "{value:?} was read at {read} and written from {invoked} on"
                ));
            }
            Some(_) => {}
        }
    }
    let mut held: Vec<_> = values.iter().filter(|(_, history)| history.is_held()).collect();
    held.sort_by_key(|(_, history)| history.first_response);
    for pair in held.windows(2) {
        let (first, one) = pair[0];
        let (second, other) = pair[1];
        if other.first_response < one.last_invocation {
            return Err(contradiction((first, one), (second, other)));
        }
    }
    // Each remaining value needs only one instant in the register. Fail if all its possible instants lie
    // within an interval in which the register must have held another value.
    for (value, history) in values.iter().filter(|(_, history)| !history.is_held()) {
        let before = held.partition_point(|(_, other)| other.first_response < history.last_invocation);
        if let Some((other, around)) = before.checked_sub(1).map(|last| held[last])
            && history.first_response < around.last_invocation
        {
            return Err(contradiction((other, around), (value, history)));
        }
    }
    Ok(())
}

fn contradiction<V: Debug>(held: (&V, &ValueHistory), other: (&V, &ValueHistory)) -> String {
    let (held, around) = held;
    let (other, between) = other;
    format!(
        "{held:?} was there at {} and was still returned by a read invoked at {}; {other:?} was there \
         at {} in between",
        around.first_response, around.last_invocation, between.first_response
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Copy, Debug)]
    struct Operation {
        value: u8,
        writes: bool,
        invoked: u64,
        completed: u64,
    }

    fn accepts(operations: &[Operation]) -> bool {
        let mut registers = Registers::default();
        for operation in operations {
            let Operation {
                value,
                invoked,
                completed,
                ..
            } = *operation;
            if operation.writes {
                let completed = Some(completed).filter(|at| *at != u64::MAX);
                registers.write("r", value, invoked, completed);
            } else {
                registers.read("r", value, invoked, completed);
            }
        }
        registers.check().is_ok()
    }

    /// Searches by brute force for a valid order that respects the operations' times.
    fn has_order(left: &[Operation], current: Option<u8>) -> bool {
        let completed = |operation: &Operation| operation.completed != u64::MAX;
        let earliest = left.iter().map(|operation| operation.completed).min();
        !left.iter().any(completed)
            || left.iter().enumerate().any(|(number, next)| {
                let fits = Some(next.invoked) <= earliest && (next.writes || Some(next.value) == current);
                let mut rest = left.to_vec();
                rest.remove(number);
                fits && has_order(&rest, Some(next.value))
            })
    }

    fn history() -> impl Strategy<Value = Vec<Operation>> {
        let write = (0..20_u64, prop_oneof![4 => 0..8_u64, 1 => Just(u64::MAX)]);
        let read = (0..4_u8, 0..20_u64, 0..8_u64);
        let lists = (
            prop::collection::vec(write, 1..4),
            prop::collection::vec(read, 0..4),
        );
        lists.prop_map(|(writes, reads)| {
            let writes = (0..)
                .zip(writes)
                .map(|(value, (invoked, time))| (value, true, invoked, time));
            let reads = reads
                .into_iter()
                .map(|(value, invoked, time)| (value, false, invoked, time));
            let operation = |(value, writes, invoked, time): (u8, bool, u64, u64)| Operation {
                value,
                writes,
                invoked,
                completed: invoked.saturating_add(time),
            };
            writes.chain(reads).map(operation).collect()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn accepts_exactly_the_histories_that_have_an_order(history in history()) {
            prop_assert_eq!(accepts(&history), has_order(&history, None), "{:?}", history);
        }
    }

    #[test]
    fn detects_lost_write_and_stale_read() {
        let mut registers = Registers::default();
        registers.write("r", 1, 0, Some(1));
        registers.write("r", 2, 2, Some(3));
        assert_eq!(registers.check(), Ok(()));
        registers.read("r", 1, 4, 5);
        let reason = registers
            .check()
            .expect_err("2 was acknowledged before 1 was read");
        assert!(reason.contains("1 was there at 1"), "{reason}");
    }
}
