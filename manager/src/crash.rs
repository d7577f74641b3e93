//! Named crash points on the write path, at which a test build kills `shoald`.
//!
//! [`POINTS`] lists them all, so that a test can iterate over them. The `node` crate installs the hook that
//! kills the process, because it knows which point a test has selected. Other builds have no hook.

/// All crash points, in the order in which a write reaches them.
pub const POINTS: &[&str] = &[
    "manager.write.1-asked",
    "manager.write.2-on-its-way",
    "manager.write.3-synced",
    "manager.write.4-applied",
    "manager.write.5-published",
    "manager.write.6-answered",
    "manager.assign.1-made",
    "manager.report.1-durable",
];

/// A hook that kills the process if a test has selected this point.
pub type CrashHook = fn(&str);

static HOOK: std::sync::OnceLock<CrashHook> = std::sync::OnceLock::new();

/// Installs the crash hook. Only the first call has an effect.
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
