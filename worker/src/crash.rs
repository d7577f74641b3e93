//! Crash points: named places in a task's lifecycle at which a test build kills `shoald`.
//!
//! Like the runtime's crash points, [`POINTS`] is the complete list that a test iterates over. The node
//! installs the hook that checks a test's trigger; other builds install none.

/// All crash points, in lifecycle order.
pub const POINTS: &[&str] = &[
    "worker.open.1-disk-read",
    "worker.open.2-containers-listed",
    "worker.open.3-network-open",
    "worker.open.4-taken-up",
    "worker.assign.1-received",
    "worker.assign.2-on-disk",
    "worker.tables.1-in-force",
    "worker.assign.3-reconciled",
    "worker.disk.1-written",
    "worker.disk.2-flushed",
    "worker.take.1-keeper-up",
    "worker.take.2-begun",
    "worker.fetch.1-begun",
    "worker.fetch.2-done",
    "worker.create.1-begun",
    "worker.create.2-done",
    "worker.attach.1-begun",
    "worker.attach.2-done",
    "worker.ports.1-checked",
    "worker.start.1-begun",
    "worker.start.2-done",
    "worker.report.1-noted",
    "worker.report.2-posted",
    "worker.report.3-said",
    "worker.report.4-taken",
    "worker.stop.1-begun",
    "worker.stop.2-signalled",
    "worker.end.1-seen",
    "worker.detach.1-begun",
    "worker.detach.2-done",
    "worker.end.2-on-disk",
    "worker.end.3-posted",
    "worker.remove.1-begun",
    "worker.remove.2-done",
    "worker.leave.1-told",
    "worker.forget.1-keeper-gone",
    "worker.forget.2-on-disk",
    "worker.forget.3-off-the-board",
];

/// A hook that kills the process if a test has selected the given point.
pub type CrashHook = fn(&str);

static HOOK: std::sync::OnceLock<CrashHook> = std::sync::OnceLock::new();

/// Installs the hook. Only the first call has an effect.
pub fn install(hook: CrashHook) {
    HOOK.get_or_init(|| hook);
}

/// Kills the process if a test has selected this point.
pub(crate) fn reached(point: &str) {
    if let Some(hook) = HOOK.get() {
        assert!(POINTS.contains(&point), "{point} is not in the table");
        hook(point);
    }
}
