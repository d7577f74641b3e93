//! Entry point of `shoald`: loads the settings, then runs the daemon or a subcommand.

use anyhow::Context;
use rustix::fs::Mode;
use shoal_agent_runtime::priority;
use shoal_node::args::{NodeArgs, NodeCommand};
use shoal_node::config::NodeConfig;
use shoal_node::{core_dump, daemon, down, file_limit, log, manual, rootless};
use std::io::Write;
use std::process::ExitCode;

/// Maximum number of Tokio worker threads. The daemon mostly waits, and blocking work runs on separate
/// threads.
const MAX_WORKER_THREADS: usize = 4;

/// The daemon's umask. It replaces the inherited one, so that file modes do not depend on who started the
/// daemon. All helper programs inherit it.
const UMASK: Mode = Mode::WGRP.union(Mode::WOTH);

fn main() -> ExitCode {
    rustix::process::umask(UMASK);
    shoal_overlay_net::memory::limit_arenas();
    match run(NodeArgs::parse_process_args()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Print one line with all causes. If stderr is closed, there is nowhere to report that.
            drop(writeln!(std::io::stderr(), "shoald: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(args: NodeArgs) -> anyhow::Result<()> {
    let command = args.command.clone();
    match &command {
        Some(NodeCommand::CrashPoints) => return Ok(shoal_node::crash::print()?),
        Some(NodeCommand::GenerateMan { dir }) => {
            return manual::write_man_pages(dir)
                .with_context(|| format!("cannot write to {}", dir.display()));
        }
        Some(NodeCommand::HoldNamespaces { run_dir }) => rootless::holder::run(run_dir),
        Some(NodeCommand::Down { .. }) | None => {}
    }
    let config = NodeConfig::load(args).context("cannot start with these settings")?;
    if rootless::is_outside(&config) {
        match rootless::enter(&config, command.is_none())? {}
    }
    log::init(&config);
    file_limit::raise();
    core_dump::disable();
    priority::lower_oom_score();
    priority::raise_session();
    priority::raise_thread();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.min(MAX_WORKER_THREADS))
        // Only the event loop's threads park. Those for blocking work keep the default priority.
        .on_thread_park(priority::raise_thread)
        .enable_all()
        .build()?;
    priority::raise_thread();
    let result = runtime.block_on(async {
        match command {
            Some(NodeCommand::Down { purge }) => {
                down::down(&config, purge).await.context("cleanup is incomplete")
            }
            Some(_) => Ok(()),
            None => daemon::run(config).await.map_err(anyhow::Error::from),
        }
    });
    // Do not wait for blocking work that was abandoned by its client.
    runtime.shutdown_background();
    result
}
