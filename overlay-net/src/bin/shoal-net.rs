//! `shoal-net`: the parts of a node's network that need a running process.
//!
//! `shoald` starts it with two arguments: the node's tag (an ID that identifies the process in listings) and
//! the path of the router's network namespace. Standard input is a socket: either the control socket or, if a
//! third argument `take-over` is given, the one over which the previous `shoal-net` hands over its state. The
//! process outlives its parent.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::ExitCode;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shoal_overlay_net::serve::{self, Router, Start};
use tokio::task::LocalSet;

/// Makes this process one of the OOM killer's last choices, because containers cannot resolve each other
/// without it.
const OOM_SCORE: &str = "-999";

fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .with_target(false)
        // Drop log lines that cannot be written. The library would report the failure on the same stream and
        // panic when that fails too.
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
    // Start a new session, so that signals from a terminal or service manager to the daemon do not reach us.
    let _already_leader = rustix::process::setsid();
    // Fails without CAP_SYS_RESOURCE, which leaves the score unchanged.
    let _best_effort = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    raise_open_file_limit()?;
    let mut arguments = std::env::args().skip(1);
    let mut expect = |name| {
        arguments
            .next()
            .ok_or_else(|| io::Error::other(format!("expected {name}")))
    };
    let tag = expect("a tag")?.parse().map_err(io::Error::other)?;
    let router = Router {
        tag,
        path: expect("the path of the router's namespace")?.into(),
    };
    let socket = take_standard_input()?;
    let start = match arguments.next().as_deref() {
        None => Start::Fresh(socket.into()),
        Some("take-over") => Start::TakeOver(socket.into()),
        Some(other) => {
            return Err(io::Error::other(format!(
                "expected `take-over` or nothing, found `{other}`"
            )));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, serve::run(start, router))
}

/// File descriptor limit to request. Each endpoint, proxied connection and forwarded DNS query needs two
/// descriptors, and this is enough for the maximum number of all three.
const MAX_OPEN_FILES: u64 = 65_536;

fn raise_open_file_limit() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = maximum.map(|maximum| maximum.max(MAX_OPEN_FILES));
    let limit = |maximum| Rlimit {
        current: maximum,
        maximum,
    };
    if setrlimit(Resource::Nofile, limit(raised)).is_err() {
        // Raising the hard limit needs CAP_SYS_RESOURCE.
        setrlimit(Resource::Nofile, limit(maximum))?;
    }
    Ok(())
}

/// Returns the socket passed as standard input and replaces it with `/dev/null`.
fn take_standard_input() -> io::Result<OwnedFd> {
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    let dev_null = std::fs::File::open("/dev/null")?;
    rustix::stdio::dup2_stdin(&dev_null)?;
    Ok(socket)
}
