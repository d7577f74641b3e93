//! `shoal-spawn`: creates one container, or starts one process in a container, as a child of the shim, and
//! then exits.
//!
//! The shim runs it in the container's run directory from a sealed memfd, so that a container cannot
//! overwrite the binary (CVE-2019-5736). It is single-threaded because `libcontainer` clones with raw system
//! calls. The standard streams belong to the container, so all status goes to the report pipe on descriptor
//! 3.

mod binds;
mod causes;
mod cgroup;
mod confine;
mod covered;
mod create;
mod devices;
mod exec;
mod executor;
mod failure;
mod init;
mod label;
mod lookup;
mod mount_points;
mod payloads;
mod report;
mod rootfs;
mod sys;
mod terminal;
mod user_namespace;

use std::path::Path;
use std::process::ExitCode;

use failure::Failure;
use report::ReportPipe;
use shoal_run_dir::crash::ArmedCrashPoint;

/// The daemon's run directory, relative to the container's.
const DAEMON_RUN_DIR: &str = "../..";

fn main() -> ExitCode {
    let report = ReportPipe::inherited();
    let mode = std::env::args().nth(1);
    let armed = |prefixes: &[&str]| ArmedCrashPoint::take(Path::new(DAEMON_RUN_DIR), prefixes);
    let outcome = match mode.as_deref() {
        Some("create") => create::run(&report, &armed(&["spawn.create.", "spawn.start."])),
        Some("exec") => exec::run(&report, &armed(&["spawn.exec."])),
        _ => Err(Failure::runtime("shoal-spawn is run by shoal-shim only")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            report.send_failure(failure);
            ExitCode::FAILURE
        }
    }
}
