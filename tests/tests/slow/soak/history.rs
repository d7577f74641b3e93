//! The history of client operations, and its consistency checks.
//!
//! Clients read and write registers, each stored as a service label. Every write has a unique value and
//! records the value that it replaces; the manager rejects it if the service changed since the read.
//! Following these links back from the final value therefore finds every write that took effect.

use anyhow::{Result, bail};
use shoal_core::store::check::Registers;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

/// Value of every register before the first write.
pub(crate) const INITIAL: u64 = 0;

/// Number of operations shown before a violation.
const MAX_OPERATIONS_SHOWN: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Read,
    Write {
        replaces: u64,
    },
    /// The manager reported a version conflict, so the write must have had no effect.
    RejectedWrite {
        replaces: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub(crate) register: usize,
    pub(crate) action: Action,
    pub(crate) value: u64,
    /// Index of the manager that responded or was tried last.
    pub(crate) manager: usize,
    /// Start time, in nanoseconds since the history began.
    pub(crate) started: u64,
    /// Completion time. `None` if a write's outcome is unknown: it may have taken effect, or still may.
    pub(crate) completed: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct History {
    began: Instant,
    operations: Mutex<Vec<Operation>>,
    last_value: AtomicU64,
}

impl Default for History {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            operations: Mutex::default(),
            last_value: AtomicU64::new(INITIAL),
        }
    }
}

impl History {
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns a unique value to write.
    pub(crate) fn new_value(&self) -> u64 {
        self.last_value.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn add(&self, operation: Operation) {
        self.operations().push(operation);
    }

    /// Returns whether this manager has acknowledged a write that started after `since`.
    pub(crate) fn acknowledged_write_since(&self, manager: usize, since: u64) -> bool {
        let operations = self.operations();
        // Operations are stored in order of completion.
        let recent = operations
            .iter()
            .rev()
            .take_while(|operation| operation.completed.is_none_or(|at| at > since));
        recent
            .filter(|operation| operation.manager == manager && operation.started > since)
            .any(Operation::is_acknowledged_write)
    }

    /// Fails with the first non-linearizable operations, or with a lost acknowledged write.
    pub(crate) fn check(&self) -> Result<()> {
        let mut registers: BTreeMap<usize, Vec<Operation>> = BTreeMap::new();
        for operation in self.operations().iter() {
            registers.entry(operation.register).or_default().push(*operation);
        }
        for operations in registers.values_mut() {
            operations.sort_by_key(|operation| operation.started);
            check_order(operations)?;
            check_no_lost_writes(operations)?;
        }
        Ok(())
    }

    /// Formats all operations in order of their start.
    pub(crate) fn text(&self) -> String {
        let mut operations = self.operations().clone();
        operations.sort_by_key(|operation| operation.started);
        lines(&operations)
    }

    /// Ignoring a poisoned lock is safe: each update is a single insertion.
    fn operations(&self) -> MutexGuard<'_, Vec<Operation>> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = self.operations();
        let count =
            |predicate: fn(&Operation) -> bool| operations.iter().filter(|one| predicate(one)).count();
        write!(
            f,
            "{} reads, {} acknowledged writes, {} rejected, {} with an unknown outcome",
            count(|one| one.action == Action::Read),
            count(Operation::is_acknowledged_write),
            count(|one| matches!(one.action, Action::RejectedWrite { .. })),
            count(|one| one.completed.is_none()),
        )
    }
}

impl Operation {
    fn is_acknowledged_write(&self) -> bool {
        matches!(self.action, Action::Write { .. }) && self.completed.is_some()
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let register = self.register;
        let manager = self.manager;
        let value = self.value;
        write!(f, "{:>14} ", self.started)?;
        match self.completed {
            Some(at) => write!(f, "{at:>14} ")?,
            None => write!(f, "{:>14} ", "unknown")?,
        }
        write!(f, "register {register}, manager {manager}: ")?;
        match self.action {
            Action::Read => write!(f, "read {value}"),
            Action::Write { replaces } => write!(f, "wrote {value} over {replaces}"),
            Action::RejectedWrite { replaces } => write!(f, "rejected write of {value} over {replaces}"),
        }
    }
}

fn lines(operations: &[Operation]) -> String {
    let lines = operations.iter().map(|operation| format!("{operation}\n"));
    lines.collect()
}

/// Checks that one register's operations are linearizable.
fn check_order(operations: &[Operation]) -> Result<()> {
    let Some(reason) = find_violation(operations, u64::MAX) else {
        return Ok(());
    };
    // Find the shortest prefix that is not linearizable.
    let mut completions: Vec<u64> = operations.iter().filter_map(|one| one.completed).collect();
    completions.sort_unstable();
    let first = completions.partition_point(|at| find_violation(operations, *at).is_none());
    let end = completions.get(first).copied().unwrap_or(u64::MAX);
    let reason = find_violation(operations, end).unwrap_or(reason);
    bail!(
        "not linearizable: {reason}. Start and completion times, in nanoseconds:\n{}",
        format_before(operations, end)
    )
}

/// Returns why the operations completed by `end` are not linearizable, if they are not.
fn find_violation(operations: &[Operation], end: u64) -> Option<String> {
    let mut registers = Registers::default();
    if let Some(first) = operations.first() {
        registers.write(first.register, INITIAL, 0, Some(0));
    }
    for operation in operations {
        let register = operation.register;
        let value = operation.value;
        let started = operation.started;
        let completed = operation.completed.filter(|at| *at <= end);
        match (operation.action, completed) {
            (Action::Write { .. }, _) => registers.write(register, value, started, completed),
            (Action::Read, Some(completed)) => registers.read(register, value, started, completed),
            (Action::Read, None) | (Action::RejectedWrite { .. }, _) => {}
        }
    }
    registers.check().err()
}

/// Checks that the last value read chains back to every acknowledged write.
fn check_no_lost_writes(operations: &[Operation]) -> Result<()> {
    let replaced: BTreeMap<u64, u64> = operations
        .iter()
        .filter_map(|operation| match operation.action {
            Action::Write { replaces } => Some((operation.value, replaces)),
            Action::Read | Action::RejectedWrite { .. } => None,
        })
        .collect();
    let last_read = operations.iter().rfind(|one| one.action == Action::Read);
    let mut chain = BTreeSet::new();
    let mut next = last_read.map(|read| read.value);
    while let Some(value) = next.filter(|value| chain.insert(*value)) {
        next = replaced.get(&value).copied();
    }
    let lost = |one: &&Operation| one.is_acknowledged_write() && !chain.contains(&one.value);
    if let Some(lost) = operations.iter().find(lost) {
        let end = lost.completed.unwrap_or(u64::MAX);
        bail!(
            "an acknowledged write is lost:\n{lost}\nBefore it was acknowledged:\n{}",
            format_before(operations, end)
        );
    }
    Ok(())
}

/// Formats the last operations that started before `end`.
fn format_before(operations: &[Operation], end: u64) -> String {
    let count = operations.partition_point(|operation| operation.started <= end);
    lines(&operations[count.saturating_sub(MAX_OPERATIONS_SHOWN)..count])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(operations: &[(Action, u64, u64, Option<u64>)]) -> History {
        let history = History::default();
        for (action, value, started, completed) in operations.iter().copied() {
            history.add(Operation {
                register: 0,
                action,
                value,
                manager: 0,
                started,
                completed,
            });
        }
        history
    }

    #[test]
    fn detects_stale_reads_and_lost_writes() {
        let write =
            |value, replaces, started| (Action::Write { replaces }, value, started, Some(started + 1));
        let read = |value, started| (Action::Read, value, started, Some(started + 1));
        let one = write(1, 0, 10);
        let two = write(2, 1, 20);
        let unknown = (Action::Write { replaces: 2 }, 3, 30, None);
        for (operations, expected) in [
            (vec![one, two, unknown, read(2, 40)], None),
            (vec![one, two, unknown, read(3, 40)], None),
            (vec![one, two, read(1, 30), read(2, 40)], Some("not linearizable")),
            (vec![one, two, read(7, 30)], Some("never written")),
            // Two writes replaced the same value, with no read in between, so write 1 is lost.
            (vec![one, write(2, 0, 10), read(2, 40)], Some("1 over 0")),
        ] {
            let outcome = history(&operations).check().map_err(|error| error.to_string());
            match expected {
                None => assert_eq!(outcome, Ok(())),
                Some(part) => assert!(
                    outcome.as_ref().is_err_and(|message| message.contains(part)),
                    "{outcome:?}"
                ),
            }
        }
    }
}
