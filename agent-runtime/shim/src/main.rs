//! `shoal-shim`: one process per container. Owns its streams, writes its log, reaps it and records its exit.
//!
//! The daemon starts the shim in the container's run directory, with the listening socket as stdin and the
//! snapshot lock as stdout. The shim outlives the daemon. Because there is one for every container, it is
//! kept small: a single thread around `poll`, with few dependencies.

mod batching;
mod connection;
mod follower;
mod log;
mod process;
mod reports;
mod shim;
mod stream;
mod sys;

use std::path::Path;
use std::process::ExitCode;

use shoal_run_dir::conf::ShimConf;
use shoal_run_dir::exit::ExitRecord;
use shoal_run_dir::layout;
use shoal_run_dir::pid::PidRecord;

/// Makes the shim the OOM killer's last choice: if the shim dies, its container's log and exit code are lost.
const OOM_SCORE: &str = "-999";

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        // The error is not printed, because stderr is not read. The daemon notices the failure when the
        // socket closes.
        Err(_error) => ExitCode::FAILURE,
    }
}

fn run() -> std::io::Result<()> {
    // Start a new session, so that stopping the daemon from a terminal or service manager does not stop the
    // shim.
    let _leader_already = rustix::process::setsid();
    // Fails without `CAP_SYS_RESOURCE`, which is acceptable.
    let _best_effort = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    let run_dir = Path::new(".");
    let conf = ShimConf::read(run_dir).map_err(std::io::Error::other)?;
    let (listener, lock) = sys::take_standard_streams()?;
    PidRecord::for_pid(std::process::id())?.write(Path::new(layout::SHIM_PID))?;
    ExitRecord::reserve(Path::new(layout::ENDING))?;
    shim::Shim::new(conf, listener, lock)?.run()
}
