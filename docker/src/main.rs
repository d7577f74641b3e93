//! `shoal-docker`: Docker's REST API on a socket, answered by asking `shoald`.
//!
//! `server` serves HTTP, `calls` lists every call with its handler, and one module an area translates between Docker's JSON
//! and Shoal's messages. Started by `shoald` with a tag, which tells it from others in lists of processes, the path of the
//! daemon's socket, and a listening socket as its standard input. It outlives who started it, so that containers that have
//! the socket mounted keep it while the daemon is replaced. Further arguments are for other sockets than that: `read`, or
//! `tls` with the folder of its certificates.

// Docker's objects have many keys.
#![recursion_limit = "256"]

mod alone;
mod answer;
mod buildkit;
mod builds;
mod calls;
mod containers;
mod distribution;
mod execs;
mod fields;
mod filters;
mod images;
mod logs;
mod networks;
mod nodes;
mod payloads;
mod plugins;
mod reading;
mod refusal;
mod request;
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

use server::Kind;
use std::{io, process::ExitCode};

/// The newest version of Docker's API that is spoken, and the oldest.
const API_VERSION: &str = "1.45";
const MIN_API_VERSION: &str = "1.24";

fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .with_target(false)
        // What cannot be written is lost: the library would say so on the same stream, and panic when that fails.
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
    // A session of our own: a terminal or a service manager that stops the daemon does not mean us.
    let _leader_already = rustix::process::setsid();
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
        (None, _) => Kind::Local,
        (Some(word), None) if word == "read" => Kind::Reading,
        (Some(word), Some(folder)) if word == "tls" => Kind::Remote(folder.into()),
        (Some(word), _) => {
            let word = word.display();
            return Err(io::Error::other(format!(
                "expected read or tls FOLDER, found {word}"
            )));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(server::run(daemon.into(), kind))
}
