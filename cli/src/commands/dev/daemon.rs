//! Starts the daemon process, finds it by its PID file and stops it.
//!
//! To detach, the hidden command `shoal dev detached` creates a new session and then executes the daemon.

use super::{DevDirs, find_shoald};
use anyhow::{Context, Result, bail};
use std::{
    fs,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DetachedArgs {
    program: PathBuf,
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Executes the daemon in a new session without a terminal. Returns only on failure.
#[cfg(unix)]
pub(super) fn run_detached(args: &DetachedArgs) -> Result<()> {
    use std::os::unix::process::CommandExt;
    rustix::process::setsid().context("cannot create a session")?;
    let error = Command::new(&args.program).args(&args.arguments).exec();
    Err(error).with_context(|| format!("cannot run {}", args.program.display()))
}

#[cfg(not(unix))]
pub(super) fn run_detached(_args: &DetachedArgs) -> Result<()> {
    bail!("the daemon runs on Linux only")
}

/// Starts the daemon with `extra_flags`. Its output goes to its log file if detached, and otherwise to this
/// terminal.
pub(super) fn start(dirs: &DevDirs, extra_flags: Vec<String>, detach: bool) -> Result<Child> {
    let program = find_shoald()?;
    let arguments = [
        "--dev".into(),
        "--state-dir".into(),
        dirs.state_dir.clone().into_os_string(),
    ];
    let mut run = vec!["--run-dir".into(), dirs.run_dir.clone().into_os_string()];
    run.extend(extra_flags.into_iter().map(Into::into));
    let mut command;
    if detach {
        // The daemon rejects a directory that others can write to, and sets the same umask itself.
        #[cfg(unix)]
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        fs::create_dir_all(&dirs.state_dir)
            .with_context(|| format!("cannot create {}", dirs.state_dir.display()))?;
        let path = dirs.log();
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        command = Command::new(std::env::current_exe().context("cannot find this program")?);
        command
            .args(["dev", "detached"])
            .arg(&program)
            .args(arguments)
            .args(run);
        command
            .stdout(
                log.try_clone()
                    .context("cannot duplicate the log file descriptor")?,
            )
            .stderr(log);
    } else {
        command = Command::new(&program);
        command.args(arguments).args(run);
        // Use a separate process group: Ctrl-C should reach only this program, which then shuts the daemon
        // down cleanly.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
    }
    command
        .stdin(Stdio::null())
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))
}

/// Sleeps between polls of a daemon that is starting or stopping. The delay is a tenth of the elapsed time,
/// so polling adds little latency and little load on a busy machine.
pub(super) async fn poll_delay(start: Instant) {
    const MIN_DELAY: Duration = Duration::from_millis(5);
    const MAX_DELAY: Duration = Duration::from_millis(250);
    tokio::time::sleep((start.elapsed() / 10).clamp(MIN_DELAY, MAX_DELAY)).await;
}

/// Returns the daemon's PID from its PID file, or `None` if it is not running.
pub(super) fn running_pid(dirs: &DevDirs) -> Option<u32> {
    let text = fs::read_to_string(dirs.run_dir.join("shoald.pid")).ok()?;
    let pid: u32 = text.trim().parse().ok()?;
    is_daemon(pid).then_some(pid)
}

/// Returns whether `pid` is a live `shoald`. The PID may have been reused by another program.
fn is_daemon(pid: u32) -> bool {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    name.trim() == "shoald" && !has_exited(&stat)
}

/// Returns whether the process is a zombie whose threads have all exited. Until they have, its files and
/// locks stay open. `stat` is the content of `/proc/PID/stat`: field 3 is the state, field 20 the thread
/// count.
fn has_exited(stat: &str) -> bool {
    let fields = stat.rsplit(") ").next().unwrap_or_default();
    let mut fields = fields.split(' ');
    let zombie = fields.next() == Some("Z");
    let threads = fields.nth(16).and_then(|count| count.parse::<u32>().ok());
    zombie && threads.is_none_or(|count| count <= 1)
}

/// Sends SIGTERM to the daemon and waits for it to exit.
#[cfg(unix)]
pub(super) async fn terminate(pid: u32) -> Result<()> {
    use rustix::process::{Pid, Signal, kill_process};
    // Longer than any of the daemon's drain timeouts.
    const STOP_TIMEOUT: Duration = Duration::from_secs(20);
    let raw = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .context("invalid process ID")?;
    kill_process(raw, Signal::TERM).context("cannot signal the daemon")?;
    let signaled_at = Instant::now();
    while is_daemon(pid) {
        if signaled_at.elapsed() > STOP_TIMEOUT {
            bail!("the daemon (process {pid}) did not exit within {STOP_TIMEOUT:?}; see its log");
        }
        poll_delay(signaled_at).await;
    }
    Ok(())
}

#[cfg(not(unix))]
#[expect(clippy::unused_async, reason = "must match the Unix version")]
pub(super) async fn terminate(_pid: u32) -> Result<()> {
    bail!("the daemon runs on Linux only")
}

#[cfg(test)]
mod tests {
    use super::has_exited;

    #[test]
    fn process_exits_with_its_last_thread() {
        let stat = |state: &str, threads: u32| {
            format!("7 (a) Z b) {state} 1 7 7 0 -1 4194304 1 0 0 0 1 2 0 0 20 0 {threads} 0 99 0")
        };
        assert!(!has_exited(&stat("S", 1)) && !has_exited(&stat("S", 9)));
        assert!(!has_exited(&stat("Z", 2)), "its files are still open");
        assert!(has_exited(&stat("Z", 1)) && has_exited(&stat("Z", 0)));
        assert!(
            !has_exited(""),
            "a missing process is detected by its name instead"
        );
    }
}
