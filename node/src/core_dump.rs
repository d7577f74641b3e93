//! Disables core dumps of the daemon, which would write user secrets and cluster keys to disk.
//!
//! Called once at startup. It does not affect programs that the daemon executes.

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

/// Marks the process as not dumpable. A failure is only logged.
pub fn disable() {
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "cannot disable core dumps; a crash may write secrets to disk");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_process_not_dumpable() {
        disable();
        let found = rustix::process::dumpable_behavior().unwrap();
        assert_eq!(found, DumpableBehavior::NotDumpable);
    }
}
