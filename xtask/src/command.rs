//! Running other programs: said aloud, timed, and an error that names the command.
//!
//! Used by every verb that calls cargo; nothing else in the tool starts a process.

use anyhow::{Context, Result, bail};
use std::{
    ffi::OsStr,
    fs,
    io::{self, BufRead, BufReader},
    path::PathBuf,
    process::{ChildStdout, Command, ExitStatus, Stdio},
    time::Instant,
};

/// The root of the workspace.
pub(crate) fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map_or_else(PathBuf::new, PathBuf::from)
}

/// The cargo that called us. What it says of this tool (`CARGO_MANIFEST_DIR` and the like) is not passed on: ring's build script
/// looks at it, and would be run anew, with all that depends on ring, whenever somebody has called cargo directly in between.
pub(crate) fn cargo<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args).current_dir(root());
    let of_this_tool = |name: &OsStr| {
        let name = name.to_string_lossy();
        ["CARGO_MANIFEST_", "CARGO_PKG_", "CARGO_BIN_", "CARGO_CRATE_"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    for (name, _) in std::env::vars_os().filter(|(name, _)| of_this_tool(name)) {
        command.env_remove(name);
    }
    command
}

/// A cargo that compiles for tests, with `scripts/test-rustc`. It always selects the whole workspace, even to build one
/// program: the selected packages decide the features of their dependencies, and a dependency is compiled once for each
/// set of features.
pub(crate) fn cargo_for_tests(verb: &str) -> Command {
    let mut command = cargo([verb, "--workspace"]);
    command.env("RUSTC_WORKSPACE_WRAPPER", root().join("scripts/test-rustc"));
    command
}

/// Runs to the end; an exit code other than 0 is an error.
pub(crate) fn run(command: Command) -> Result<()> {
    timed(command, Command::status)
}

/// The same, with the standard output given to `read`, which reads all of it.
pub(crate) fn run_with_output<T>(command: Command, read: impl FnOnce(ChildStdout) -> Result<T>) -> Result<T> {
    let mut value = None;
    timed(command, |command| {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        value = child.stdout.take().map(read);
        child.wait()
    })?;
    value.context("the program has no standard output")?
}

/// Runs `cargo test`, and beside it `background` at the lowest priority. That begins with the tests' first output, when cargo
/// has released its lock on the target folder.
pub(crate) fn run_with_background(tests: Command, background: fn() -> Result<()>) -> Result<()> {
    run_with_output(tests, |output| {
        let mut output = BufReader::new(output);
        output.fill_buf()?;
        let thread = std::thread::spawn(move || {
            // On Linux this affects the calling thread and the programs that it starts.
            rustix::process::setpriority_process(None, 19)?;
            background()
        });
        // Line by line, so that the standard output is not locked while the tests are silent.
        for line in output.split(b'\n') {
            println!("{}", String::from_utf8_lossy(&line?));
        }
        thread.join().ok().context("the background work panicked")?
    })
}

fn timed(mut command: Command, run: impl FnOnce(&mut Command) -> io::Result<ExitStatus>) -> Result<()> {
    let words: Vec<_> = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let line = words.join(" ");
    eprintln!("xtask: {line}");
    let (begun, cpu_before) = (Instant::now(), children_cpu_seconds()?);
    let status = run(&mut command).with_context(|| format!("cannot start {line}"))?;
    eprintln!(
        "xtask: {:.1} s, {:.1} s of CPU time",
        begun.elapsed().as_secs_f64(),
        children_cpu_seconds()? - cpu_before
    );
    if !status.success() {
        bail!("{line}: {status}");
    }
    Ok(())
}

/// User and system time of all children that have ended, and of theirs.
fn children_cpu_seconds() -> Result<f64> {
    /// The unit of these fields for every program, whatever the kernel's own clock (`USER_HZ`).
    const TICKS_A_SECOND: f64 = 100.0;
    let stat = fs::read_to_string("/proc/self/stat").context("cannot read /proc/self/stat")?;
    // Fields 16 and 17 of proc_pid_stat(5); the second is the program's name in parentheses, which may have spaces.
    let (_, after_name) = stat.rsplit_once(')').context("no name in /proc/self/stat")?;
    let ticks = after_name.split_whitespace().skip(13).take(2);
    let ticks: Vec<f64> = ticks.map(str::parse).collect::<Result<_, _>>()?;
    Ok(ticks.iter().sum::<f64>() / TICKS_A_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_either_side_fails_the_run() {
        assert!(run_with_background(Command::new("echo"), || Ok(())).is_ok());
        assert!(run_with_background(Command::new("false"), || Ok(())).is_err());
        assert!(run_with_background(Command::new("echo"), || bail!("failed")).is_err());
    }
}
