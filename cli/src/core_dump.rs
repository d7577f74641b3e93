//! Keeps the client from writing a core dump, which would put secrets, registry passwords and unlock keys on a disk.
//!
//! Called once at the start. The kernel resets the setting at `exec`, so programs that the client starts are not affected;
//! they would inherit a lowered `RLIMIT_CORE`.

/// If the kernel refuses, the client warns and works all the same.
#[cfg(target_os = "linux")]
pub(crate) fn forbid() {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        crate::output::note(&format!(
            "shoal: warning: cannot turn off core dumps, so a crash may write secrets to a disk: {error}"
        ));
    }
}

/// Only Linux has this setting.
#[cfg(not(target_os = "linux"))]
pub(crate) fn forbid() {}
