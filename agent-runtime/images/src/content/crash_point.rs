//! Crash points of the image store: named steps at which a test kills the process with SIGKILL.
//!
//! Outside tests they do nothing.

/// Environment variable that selects the step at which a test's child process dies.
#[cfg(test)]
pub(crate) const DIE_AT: &str = "SHOAL_TEST_DIE_AT";

/// All crash points. The crash test iterates over them.
#[cfg(test)]
pub(crate) const STEPS: &[&str] = &[
    "commit.1-begun",
    "commit.2-synced",
    "commit.3-blobs-visible",
    "commit.4-layers-visible",
    "commit.5-recorded",
    "remove.1-found",
    "remove.2-recorded",
    "remove.3-hidden",
    "prepare.1-made",
    "prepare.2-visible",
    "release.1-hidden",
];

/// Kills this process if the test selected the step `name`.
#[cfg(test)]
pub(crate) fn step(name: &str) {
    assert!(STEPS.contains(&name), "unknown crash point {name}");
    if std::env::var(DIE_AT).is_ok_and(|selected| selected == name) {
        let killed = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        killed.expect("kill this process");
    }
}

/// Does nothing outside tests.
#[cfg(not(test))]
#[inline]
pub(crate) fn step(_name: &str) {}
