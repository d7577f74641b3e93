//! `shoal-http`: serves the cluster's HTTP routes on one node.
//!
//! `control` receives the configuration and builds a `table`. `server` accepts connections, `handler` decides about
//! each request, and `upstream` sends it to a `backend` that its `pool` selects.

mod access_log;
mod backend;
mod basic_auth;
mod body;
mod client;
mod compression;
mod control;
mod dashboard;
mod early_response;
mod exchange;
mod handler;
mod headers;
mod in_flight;
mod limits;
mod metrics;
mod pages;
mod path;
mod peer;
mod pool;
mod proxy_protocol;
mod server;
mod table;
mod task_stream;
mod task_tls;
mod tls;
mod trial;
mod upstream;

use rustix::{
    process::{self, DumpableBehavior, Gid, Resource, Rlimit, Uid},
    thread,
};
use shoal_core::routing::routes::{DASHBOARD_SOCKET, PROXY_USER};
use std::{
    fs::File,
    io,
    num::NonZero,
    os::{fd::AsFd, unix::net::UnixListener},
    path::PathBuf,
    process::ExitCode,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// More threads than this would mostly cost memory on a large machine.
const MAX_THREADS: usize = 16;

fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .log_internal_errors(false)
        .init();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "cannot serve routes");
            ExitCode::FAILURE
        }
    }
}

fn run() -> io::Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(Into::into).collect();
    let [sockets, logs, namespace @ ..] = arguments.as_slice() else {
        return Err(io::Error::other(
            "expected to be started by shoald, with two directories",
        ));
    };
    // The listeners stay in the daemon's namespace.
    if let Some(path) = namespace.first() {
        thread::move_into_link_name_space(
            File::open(path)?.as_fd(),
            Some(thread::LinkNameSpaceType::Network),
        )?;
    }
    // Signals that a terminal sends to the daemon must not reach this process.
    let _already_leader = process::setsid();
    let maximum = process::getrlimit(Resource::Nofile).maximum;
    process::setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )?;
    let control = UnixListener::bind(sockets.join(format!("{}.sock", std::process::id())))?;
    control.set_nonblocking(true)?;
    std::env::set_current_dir(logs)?;
    drop_privileges()?;
    let threads = std::thread::available_parallelism()
        .map_or(1, NonZero::get)
        .min(MAX_THREADS);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()?;
    runtime.block_on(control::run(control, sockets.with_file_name(DASHBOARD_SOCKET)))
}

/// Becomes `nobody`, with write access to the current directory. It must run before any thread is started.
fn drop_privileges() -> io::Result<()> {
    if process::geteuid().is_root() {
        std::os::unix::fs::chown(".", Some(PROXY_USER), Some(PROXY_USER))?;
        thread::set_thread_groups(&[])?;
        thread::set_thread_gid(Gid::from_raw(PROXY_USER))?;
        thread::set_thread_uid(Uid::from_raw(PROXY_USER))?;
    }
    thread::set_no_new_privs(true)?;
    // This keeps the private keys from core dumps and from the user's other processes.
    Ok(process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Locks a mutex. A poisoned one is usable, because no update in this crate can leave its value inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
