//! Crash points of volume operations: named steps at which a test kills the process with SIGKILL.
//!
//! Outside tests they do nothing.

/// Environment variable that selects the step at which a test's child process dies.
#[cfg(test)]
pub(super) const DIE_AT: &str = "SHOAL_TEST_DIE_AT";

/// All crash points. The crash test iterates over them.
#[cfg(test)]
pub(super) const STEPS: &[&str] = &[
    "volume.1-made",
    "volume.2-visible",
    "populate.1-copied",
    "populate.2-entry-moved",
    "populate.3-visible",
    "volume-remove.1-hidden",
];

/// Kills this process if the test selected the step `name`.
#[cfg(test)]
pub(super) fn step(name: &str) {
    assert!(STEPS.contains(&name), "unknown crash point {name}");
    if std::env::var(DIE_AT).is_ok_and(|selected| selected == name) {
        let killed = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        killed.expect("kill this process");
    }
}

/// Does nothing outside tests.
#[cfg(not(test))]
#[inline]
pub(super) fn step(_name: &str) {}
