//! Runs other programs. Each command is logged and timed, and its error names it.

use crate::build::TEST_FEATURES;
use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    ffi::OsStr,
    fs, io,
    path::PathBuf,
    process::{Child, ChildStdout, Command, ExitStatus, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// The root of the workspace.
pub(crate) fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map_or_else(PathBuf::new, PathBuf::from)
}

/// Returns a command for the cargo that runs xtask.
pub(crate) fn cargo<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = cargo_like(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args);
    command
}

/// Returns a command for cargo, or for a program that runs it.
///
/// xtask's own `CARGO_MANIFEST_DIR` and similar variables are removed. ring's build script depends on them, so ring and its
/// dependents would be rebuilt after every direct call of cargo.
pub(crate) fn cargo_like(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    let is_own_variable = |name: &OsStr| {
        let name = name.to_string_lossy();
        ["CARGO_MANIFEST_", "CARGO_PKG_", "CARGO_BIN_", "CARGO_CRATE_"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_own_variable(name)) {
        command.env_remove(name);
    }
    command
}

/// Returns a cargo command with the test features for the whole workspace.
///
/// Selecting fewer packages would change the features of dependencies, and so compile them again.
pub(crate) fn cargo_for_tests(subcommand: &str) -> Command {
    cargo([subcommand, "--workspace", "--features", TEST_FEATURES])
}

/// Returns the command that runs the slow host tests. Further arguments go to the test program.
pub(crate) fn slow_tests() -> Command {
    let mut command = cargo_for_tests("test");
    command.args(["--test", "slow", "--"]);
    command.env("SHOAL_DIST", root().join("target/dist"));
    command
}

/// Runs a command and fails unless it exits with 0.
pub(crate) fn run(command: Command) -> Result<()> {
    timed(command, Command::status)
}

/// Waits for a program, and kills it once it has run for `limit`.
pub(crate) fn wait_within(mut child: Child, limit: Duration) -> io::Result<ExitStatus> {
    let pid = Pid::from_child(&child);
    let (_running, ended) = mpsc::channel::<()>();
    thread::spawn(move || {
        if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            eprintln!("xtask: killing a program that has not ended in {limit:?}");
            let _may_have_exited = kill_process(pid, Signal::KILL);
        }
    });
    child.wait()
}

/// Like [`run`], but passes the standard output to `read`, which must consume it.
pub(crate) fn run_with_output<T>(command: Command, read: impl FnOnce(ChildStdout) -> Result<T>) -> Result<T> {
    let mut value = None;
    timed(command, |command| {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        value = child.stdout.take().map(read);
        child.wait()
    })?;
    value.context("the program has no standard output")?
}

/// Logs a command, calls `run` to start it and wait for it, and fails unless it exits with 0.
pub(crate) fn timed(
    mut command: Command,
    run: impl FnOnce(&mut Command) -> io::Result<ExitStatus>,
) -> Result<()> {
    let words: Vec<_> = std::iter::once(command.get_program())
        // Leave out the list of test names, which can fill a screen.
        .chain(command.get_args().take_while(|word| *word != "--exact"))
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let line = words.join(" ");
    eprintln!("xtask: {line}");
    let started = Instant::now();
    let cpu_before = children_cpu_seconds()?;
    let status = run(&mut command).with_context(|| format!("cannot start {line}"))?;
    eprintln!(
        "xtask: {:.1} s, {:.1} s of CPU time",
        started.elapsed().as_secs_f64(),
        children_cpu_seconds()? - cpu_before
    );
    if !status.success() {
        bail!("{line}: {status}");
    }
    Ok(())
}

/// Returns the user and system time of all descendants that have exited.
fn children_cpu_seconds() -> Result<f64> {
    /// `USER_HZ`, the unit of these fields.
    const TICKS_A_SECOND: f64 = 100.0;
    let stat = fs::read_to_string("/proc/self/stat").context("cannot read /proc/self/stat")?;
    // Read fields 16 and 17 of proc_pid_stat(5). Split after field 2, the program's name in parentheses,
    // because it may contain spaces.
    let (_, after_name) = stat.rsplit_once(')').context("no name in /proc/self/stat")?;
    let ticks = after_name.split_whitespace().skip(13).take(2);
    let ticks: Vec<f64> = ticks.map(str::parse).collect::<Result<_, _>>()?;
    Ok(ticks.iter().sum::<f64>() / TICKS_A_SECOND)
}
