//! The `shoal` client: parses the command line, calls a daemon and prints the result.
//!
//! Each command has its own file under `commands/`; the client holds no cluster logic. Exit codes: 2 for a
//! usage error, 1 for a failure, the program's own for `exec` and `run`, and 125 if `run` never started the
//! program.

mod args;
mod argv;
mod commands;
mod complete;
mod compose_files;
mod connect;
mod context;
mod core_dump;
mod docker_config;
mod failure;
mod filter;
mod input;
mod journal;
mod output;
mod progress;
mod registry_login;
mod response;
mod signals;
mod spec;
mod terminal;
mod units;
mod view;

use clap::FromArgMatches as _;
use std::process::ExitCode;

fn main() -> ExitCode {
    core_dump::disable();
    match complete::try_complete() {
        Ok(false) => {}
        Ok(true) => return ExitCode::SUCCESS,
        Err(error) => return finish(Err(error)),
    }
    let words = argv::insert_separator(argv::hoist_global_flags(std::env::args_os().collect()));
    let matches = args::groups::command().try_get_matches_from(words);
    let arguments = match matches.and_then(|mut it| args::Arguments::from_arg_matches_mut(&mut it)) {
        Ok(arguments) => arguments,
        Err(error) => return report_parse_error(&error),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return finish(Err(error.into())),
    };
    let result = runtime.block_on(commands::run(arguments));
    // A thread may be blocked reading standard input; do not wait for it.
    runtime.shutdown_background();
    finish(result)
}

/// Prints a clap error and returns its exit code. clap also reports `--help` and `--version` as errors.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    // A failure to print cannot be reported.
    drop(error.print());
    match error.exit_code() {
        0 => ExitCode::SUCCESS,
        _ if args::is_run(std::env::args_os()) => ExitCode::from(failure::NOT_RUN),
        _ => ExitCode::from(failure::USAGE),
    }
}

fn finish(result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    let (text, code) = failure::report(&error);
    if let Some(text) = text {
        output::note(&text);
    }
    ExitCode::from(code)
}
