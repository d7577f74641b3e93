//! Disables core dumps, which would write secrets, registry passwords and unlock keys to disk.
//!
//! Called once at startup. The kernel resets the dumpable flag on `exec`, so child processes are unaffected;
//! they would inherit a lowered `RLIMIT_CORE`.

/// Disables core dumps. On failure, prints a warning and continues.
#[cfg(target_os = "linux")]
pub(crate) fn disable() {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        crate::output::note(&format!(
            "shoal: warning: cannot turn off core dumps, so a crash may write secrets to a disk: {error}"
        ));
    }
}

/// Does nothing: only Linux has this setting.
#[cfg(not(target_os = "linux"))]
pub(crate) fn disable() {}
