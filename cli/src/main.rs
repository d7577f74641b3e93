//! `shoal`: the client. Parses the command line, asks a daemon, prints the answer.
//!
//! One file a verb below `verb/`; nothing here decides anything about a cluster. Exit codes: 2 for a usage
//! error, 1 for a failure, the program's own for `exec` and `run`, and 125 where `run` ran none.

mod args;
mod argv;
mod complete;
mod compose_files;
mod connect;
mod context;
mod core_dump;
mod docker_config;
mod failure;
mod filter;
mod input;
mod output;
mod progress;
mod registry_login;
mod signals;
mod spec;
mod terminal;
mod units;
mod verb;
mod view;
mod wire;

use clap::Parser as _;
use std::process::ExitCode;

fn main() -> ExitCode {
    core_dump::forbid();
    match complete::answered() {
        Ok(false) => {}
        Ok(true) => return ExitCode::SUCCESS,
        Err(error) => return finish(Err(error)),
    }
    let arguments = match args::Arguments::try_parse_from(argv::separated(std::env::args_os())) {
        Ok(arguments) => arguments,
        Err(error) => return refuse(&error),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return finish(Err(error.into())),
    };
    let done = runtime.block_on(verb::run(arguments));
    // A thread may still read standard input: nobody waits for its next line.
    runtime.shutdown_background();
    finish(done)
}

/// Help and versions are asked for with an error too.
fn refuse(error: &clap::Error) -> ExitCode {
    // Nothing can be done if that fails.
    drop(error.print());
    match error.exit_code() {
        0 => ExitCode::SUCCESS,
        _ if args::is_run(std::env::args_os()) => ExitCode::from(failure::NOT_RUN),
        _ => ExitCode::from(failure::USAGE),
    }
}

fn finish(done: anyhow::Result<()>) -> ExitCode {
    let Err(error) = done else {
        return ExitCode::SUCCESS;
    };
    let (text, code) = failure::report(&error);
    if let Some(text) = text {
        output::note(&text);
    }
    ExitCode::from(code)
}
