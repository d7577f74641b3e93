//! Crash points: named places at which a test build kills itself with SIGKILL.
//!
//! A test writes the name of a point to the file `crash` in the daemon's run directory, and checks how a
//! restarted daemon recovers. The crashing process removes the file, so each point triggers once. The test
//! iterates over [`POINTS`]. Without the `crash-points` feature, no point triggers.

use std::path::Path;

/// Whether this build has crash points.
pub const ENABLED: bool = cfg!(feature = "crash-points");

/// Name of the file, in the daemon's run directory, that selects the crash point.
pub const FILE: &str = "crash";

/// All crash points, in container lifecycle order.
pub const POINTS: &[&str] = &[
    "shoald.create.1-locked",
    "shoald.create.2-snapshot-prepared",
    "shoald.create.3-directory-made",
    "shoald.create.4-bundle-written",
    "shoald.create.5-shim-running",
    "shoald.create.6-created",
    "shim.create.1-up",
    "shim.create.2-spawn-running",
    "shim.create.3-process-known",
    "shim.create.4-recorded",
    "spawn.create.1-request-read",
    "spawn.create.2-cgroup-made",
    "spawn.create.3-cgroup-joined",
    "spawn.create.4-rootfs-mounted",
    "spawn.create.5-init-prepared",
    "spawn.create.6-built",
    "spawn.create.7-limited",
    "shoald.attach.1-attached",
    "shim.attach.1-asked",
    "shoald.start.1-asked",
    "shoald.start.2-started",
    "shim.start.1-asked",
    "shim.start.2-released",
    "shim.start.3-recorded",
    "spawn.start.1-released",
    "shoald.exec.1-asked",
    "shoald.exec.2-started",
    "shim.exec.1-asked",
    "shim.exec.2-spawn-running",
    "shim.exec.3-process-known",
    "spawn.exec.1-request-read",
    "spawn.exec.2-joined",
    "spawn.exec.3-forked",
    "spawn.exec.4-confined",
    "shim.exit.1-ended",
    "shim.exit.2-noted",
    "shim.exit.3-drained",
    "shim.exit.4-recorded",
    "shoald.remove.1-asked",
    "shoald.remove.2-killed",
    "shoald.remove.3-cgroup-gone",
    "shoald.remove.4-snapshot-released",
    "shoald.remove.5-directory-gone",
];

/// Kills this process if `<run>/crash` names `point`, which must be in [`POINTS`].
pub fn reached(run: &Path, point: &str) {
    assert!(!ENABLED || POINTS.contains(&point), "unknown crash point {point}");
    trigger(run, point);
}

/// Like [`reached`], for points that are not listed in [`POINTS`].
pub fn trigger(run: &Path, point: &str) {
    if !ENABLED {
        return;
    }
    let file = run.join(FILE);
    if std::fs::read_to_string(&file).is_ok_and(|named| named.trim() == point)
        && std::fs::remove_file(&file).is_ok()
    {
        die();
    }
}

/// A crash point that was read in advance. Used by `shoal-spawn`, whose init process cannot see the file
/// after changing its root.
#[derive(Debug, Clone, Default)]
pub struct ArmedCrashPoint {
    point: Option<String>,
}

impl ArmedCrashPoint {
    /// Consumes the crash file if it names a point with one of `prefixes`.
    pub fn take(run: &Path, prefixes: &[&str]) -> Self {
        if !ENABLED {
            return Self::default();
        }
        let file = run.join(FILE);
        let named = std::fs::read_to_string(&file)
            .ok()
            .map(|text| text.trim().to_owned());
        let point = named.filter(|name| {
            prefixes.iter().any(|prefix| name.starts_with(prefix)) && std::fs::remove_file(&file).is_ok()
        });
        Self { point }
    }

    /// Kills this process if `point` is the armed point.
    pub fn reached(&self, point: &str) {
        assert!(!ENABLED || POINTS.contains(&point), "unknown crash point {point}");
        if self.point.as_deref() == Some(point) {
            die();
        }
    }
}

fn die() {
    // PID 1 of a PID namespace ignores its own SIGKILL, so fall back to aborting.
    let _unkillable = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    std::process::abort();
}
