//! Connects the crash points of the runtime, the worker and the manager to one trigger file.
//!
//! They fire only with the `crash-points` feature. A test lists the points, writes one name to the trigger
//! file in the run directory, and checks how the next daemon recovers.

use shoal_agent_runtime::crash;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

static RUN_DIR: OnceLock<PathBuf> = OnceLock::new();

/// Makes all crash points of this daemon read the trigger file in `run_dir`.
pub fn install(run_dir: &Path) {
    if !crash::ENABLED {
        return;
    }
    RUN_DIR.get_or_init(|| run_dir.to_owned());
    shoal_manager::crash::install(reached);
    shoal_worker::crash::install(reached);
}

/// Kills the process if a test has selected this point. The points of `cluster restore` call it directly, and are not
/// listed, because a running cluster never reaches them.
pub(crate) fn reached(point: &str) {
    if let Some(run_dir) = RUN_DIR.get() {
        crash::trigger(run_dir, point);
    }
}

/// Prints all crash points, one per line.
pub fn print() -> io::Result<()> {
    if !crash::ENABLED {
        return Err(io::Error::other(
            "this build has no crash points: they exist only in test builds (`cargo xtask build --dev`)",
        ));
    }
    let mut out = io::stdout().lock();
    let tables = [
        crash::POINTS,
        shoal_worker::crash::POINTS,
        shoal_manager::crash::POINTS,
    ];
    for point in tables.into_iter().flatten() {
        writeln!(out, "{point}")?;
    }
    out.flush()
}
