//! `shoal-docker`: serves Docker's REST API by translating requests to `shoald` RPCs.
//!
//! `server` serves HTTP, `calls` is the routing table, and one module per API area has the handlers. The JSON
//! of services, tasks, nodes, networks, secrets and configs is in `shoal-docker-json`.
//!
//! `shoald` starts it with a listening socket as stdin and two arguments: a tag that identifies it in process
//! lists, and the daemon's socket path. Optional further arguments select the mode: `read`, or `tls` and a
//! certificate directory. It outlives `shoald`, so containers that mount the socket keep working during an
//! upgrade.

// `json!` needs this for Docker's large objects.
#![recursion_limit = "256"]

mod buildkit;
mod builds;
mod calls;
mod cluster_objects;
mod containers;
mod distribution;
mod error;
mod execs;
mod filters;
#[cfg(test)]
mod golden;
mod images;
mod implicit_cluster;
mod logs;
mod networks;
mod nodes;
mod payloads;
mod plugins;
mod read_only;
mod request;
mod response;
mod revocation;
mod server;
mod services;
mod session;
mod shoald;
mod stacks;
mod swarm;
mod system;
mod tasks;
mod time;
mod tls;
mod volumes;

use server::SocketMode;
use std::{io, process::ExitCode};

/// Newest and oldest supported versions of Docker's API.
const API_VERSION: &str = "1.45";
const MIN_API_VERSION: &str = "1.24";

fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .with_target(false)
        // Do not report failed log writes: the report would go to the same broken stderr and panic.
        .log_internal_errors(false)
        .init();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "ended");
            ExitCode::FAILURE
        }
    }
}

fn run() -> io::Result<()> {
    // Start a new session, so that signals sent to the daemon's terminal or process group do not reach this
    // process.
    let _already_leader = rustix::process::setsid();
    // Secrets and registry passwords pass through this process, and a core dump would write them to disk.
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    let mut arguments = std::env::args_os().skip(1);
    let _tag = arguments
        .next()
        .ok_or_else(|| io::Error::other("expected a tag"))?;
    let daemon = arguments
        .next()
        .ok_or_else(|| io::Error::other("expected the path of shoald's socket"))?;
    let kind = match (arguments.next(), arguments.next()) {
        (None, _) => SocketMode::Local,
        (Some(mode), None) if mode == "read" => SocketMode::ReadOnly,
        (Some(mode), Some(dir)) if mode == "tls" => SocketMode::Remote(dir.into()),
        (Some(mode), _) => {
            let mode = mode.display();
            return Err(io::Error::other(format!(
                "expected read or tls DIR, found {mode}"
            )));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(server::run(daemon.into(), kind))
}
