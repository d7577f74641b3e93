//! A simulated host with its own network, mount and UTS namespaces, root file system and boot id.
//!
//! Several hosts can run side by side. They are entered with setns, so they share /sys and its cgroups with
//! the real machine. See `root.rs` for per-host files and `power.rs` for power cuts.
//!
//! `finish` stops the daemon and asserts that nothing leaked. A host dropped without it, as in a failed test,
//! is cleaned up by force.

use crate::{
    holder::NamespaceHolder,
    leftovers::{Leftovers, kill_processes},
    power::{Uplink, boot},
    root::RootFileSystem,
    service::{is_running, json_lines},
    until,
    user::{USER_HOME, USER_ID, User, UserCgroup},
};
use anyhow::{Context, Result, bail, ensure};
use std::{
    ffi::OsStr,
    fs::{self, File},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::Mutex,
    time::Duration,
};

/// Default timeout for waits. Generous, because several hosts share two cores.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the directory of the built binaries.
pub fn dist() -> PathBuf {
    std::env::var_os("SHOAL_DIST").map_or_else(
        || Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/dist"),
        PathBuf::from,
    )
}

/// Configuration of a test host.
#[derive(Clone, Debug)]
pub struct HostOptions {
    /// Subdirectory of `SHOAL_DIST` with the binaries.
    pub kind: &'static str,
    /// Whether the daemon bootstraps a cluster by itself (`--dev`).
    pub dev: bool,
    /// Extra arguments for `shoald`.
    pub daemon_args: Vec<String>,
    /// Size of a dedicated disk for the state, such as `64m`. By default the machine's disk is used.
    pub disk: Option<&'static str>,
    /// Whether that disk is ext4 on a loop device, which can be frozen, instead of a tmpfs.
    pub ext4: bool,
    /// State directory on the host. By default a path unique to this host.
    pub state_dir: Option<&'static str>,
    /// Clock offset from the machine, such as `+80d` or `-1d`. `set_clock` changes it.
    pub clock: Option<&'static str>,
    /// The ordinary user who runs the cluster instead of root.
    pub user: Option<User>,
}

/// Library preloaded to fake a host's clock.
const LIBFAKETIME: &str = if cfg!(target_arch = "aarch64") {
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"
} else {
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"
};

impl Default for HostOptions {
    fn default() -> Self {
        Self {
            kind: "dev",
            dev: true,
            daemon_args: Vec::new(),
            disk: None,
            ext4: false,
            state_dir: None,
            clock: None,
            user: None,
        }
    }
}

#[derive(Debug)]
pub struct Host {
    name: String,
    /// Holds the namespaces of the current boot.
    pub(crate) holder: NamespaceHolder,
    pub(crate) root: RootFileSystem,
    /// The host's temporary directory. Declared after the namespaces that mount it, so that it is dropped
    /// later.
    dir: tempfile::TempDir,
    pub(crate) uplinks: Mutex<Vec<Uplink>>,
    pub(crate) is_off: bool,
    pub(crate) daemon: Option<Child>,
    options: HostOptions,
    /// Directory of the binaries.
    bin_dir: PathBuf,
    user_cgroup: Option<UserCgroup>,
    finished: bool,
}

impl Host {
    /// Creates a host with a running single-node cluster.
    pub fn with_cluster(name: &str) -> Result<Self> {
        let mut host = Self::new(name, HostOptions::default())?;
        host.start_daemon()?;
        Ok(host)
    }

    /// Creates a host without starting its daemon.
    pub fn new(name: &str, mut options: HostOptions) -> Result<Self> {
        if !rustix::process::geteuid().is_root() {
            bail!("host tests create namespaces and mounts: run them as root");
        }
        let dir = tempfile::Builder::new()
            .prefix("shoal-test-")
            .tempdir_in("/var/tmp")?;
        let root = RootFileSystem::new(dir.path(), options.disk, options.ext4)?;
        if options.dev {
            options.user = options.user.or(User::from_environment());
        }
        let cgroup_name = dir.path().file_name().unwrap_or_default().to_string_lossy();
        let is_delegated = options.user == Some(User::Delegated);
        let host = Self {
            user_cgroup: is_delegated
                .then(|| UserCgroup::create(&cgroup_name))
                .transpose()?,
            name: name.to_owned(),
            holder: boot(&root, name)?,
            root,
            dir,
            uplinks: Mutex::default(),
            is_off: false,
            daemon: None,
            bin_dir: dist().join(options.kind),
            options,
            finished: false,
        };
        host.admit_user()?;
        if let Some(offset) = host.options.clock {
            host.set_clock(offset)?;
        }
        Ok(host)
    }

    /// Returns the directory that contains the state directory. It is a separate mount if `HostOptions::disk`
    /// is set.
    fn disk(&self) -> PathBuf {
        self.dir.path().join("disk")
    }

    /// Fills the dedicated state disk completely. `free_disk` undoes it.
    pub fn fill_disk(&self) -> Result<()> {
        ensure!(self.options.disk.is_some(), "only a dedicated disk can be filled");
        let mut fill = self.command("dd");
        fill.args(["if=/dev/zero", "bs=64k", "status=none"])
            .arg(format!("of={}", self.filler()));
        // `dd` is expected to fail once the disk is full.
        fill.stderr(Stdio::null()).status()?;
        Ok(())
    }

    /// Blocks all writes to the dedicated disk while `during` runs.
    pub fn with_frozen_disk(&self, during: impl FnOnce() -> Result<()>) -> Result<()> {
        ensure!(
            self.options.disk.is_some() && self.options.ext4,
            "only a dedicated ext4 disk can be frozen"
        );
        let disk = self.disk().display().to_string();
        ensure!(
            self.run("findmnt", &format!("-no SOURCE {disk}"))?
                .starts_with("/dev/loop")
        );
        self.run("fsfreeze", &format!("--freeze {disk}"))?;
        let result = during();
        self.run("fsfreeze", &format!("--unfreeze {disk}"))?;
        result
    }

    pub fn free_disk(&self) -> Result<()> {
        let status = self.command("rm").arg(self.filler()).status()?;
        ensure!(status.success(), "rm: {status}");
        Ok(())
    }

    fn filler(&self) -> String {
        self.disk().join("filler").display().to_string()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn state_dir(&self) -> PathBuf {
        let given = self.options.state_dir.map(PathBuf::from);
        given.unwrap_or_else(|| self.disk().join("state"))
    }

    /// Returns the run directory, on the host's private /run.
    pub fn run_dir(&self) -> PathBuf {
        PathBuf::from("/run/shoal")
    }

    /// Sets the clock offset of a host with a fake clock.
    pub fn set_clock(&self, offset: &str) -> Result<()> {
        ensure!(
            Path::new(LIBFAKETIME).exists(),
            "{LIBFAKETIME} is missing: is libfaketime installed?"
        );
        ensure!(self.options.clock.is_some(), "the host has no fake clock");
        let staged = self.clock().with_extension("new");
        fs::write(&staged, offset)?;
        fs::rename(staged, self.clock())?;
        Ok(())
    }

    fn clock(&self) -> PathBuf {
        self.dir.path().join("clock")
    }

    /// Translates a path on the host into one that the test process can open.
    pub fn external_path(&self, path: &Path) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Returns a directory that the test and this host see at the same path. Other hosts do not see it.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn program(&self, name: &str) -> PathBuf {
        self.bin_dir.join(name)
    }

    /// Sets the arguments for the daemon's next start.
    pub fn set_daemon_args(&mut self, args: &[&str]) {
        self.options.daemon_args = args.iter().map(|word| (*word).to_owned()).collect();
    }

    /// Copies the binaries to a new directory, as an upgrade does, switches to them and returns the
    /// directory.
    pub fn reinstall(&mut self) -> Result<PathBuf> {
        let dir = self.dir.path().join("installed");
        self.run("cp", &format!("-a {} {}", self.bin_dir.display(), dir.display()))?;
        self.bin_dir.clone_from(&dir);
        Ok(dir)
    }

    /// Copies the binaries in `from` to this host's `bin` directory, replacing any installed before, as a
    /// package upgrade does. No process is restarted.
    pub fn install_programs(&mut self, from: &Path) -> Result<()> {
        let dir = self.dir.path().join("bin");
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(from).with_context(|| from.display().to_string())? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("shoal") {
                crate::install(&entry.path(), &dir.join(entry.file_name()))?;
            }
        }
        self.bin_dir = dir;
        Ok(())
    }

    /// Returns whether an ordinary user runs the host's cluster.
    pub fn is_rootless(&self) -> bool {
        self.options.user.is_some()
    }

    /// Returns a command that runs on the host, as the user who runs its cluster.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        self.command_in(None, program)
    }

    /// Like `command`, but starts in the cgroup whose `cgroup.procs` is given.
    fn command_in(&self, cgroup: Option<PathBuf>, program: impl AsRef<OsStr>) -> Command {
        if !self.is_rootless() {
            return self.root_command(program);
        }
        let mut command = self.root_command("sh");
        let script = format!(
            r#"echo $$ >"$0" && exec setpriv --reuid {USER_ID} --regid {USER_ID} --clear-groups "$@""#
        );
        command
            .args(["-c", &script])
            .arg(cgroup.unwrap_or("/dev/null".into()))
            .arg(program);
        command
    }

    pub(crate) fn root_command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args([
            "--target",
            &self.holder.id().to_string(),
            "--net",
            "--mount",
            "--uts",
            "--",
        ]);
        command.arg(program);
        self.with_environment(command)
    }

    /// Runs a program on the host to completion. It is spawned from a thread that enters the host, which is
    /// much cheaper than nsenter.
    pub(crate) fn output(&self, program: impl AsRef<OsStr>, args: &[&str]) -> Result<Output> {
        let mut command = self.with_environment(Command::new(program));
        command.args(args);
        self.holder.inside(|| Ok(command.output()?))
    }

    fn with_environment(&self, mut command: Command) -> Command {
        if self.is_rootless() {
            command.env("HOME", USER_HOME);
            for name in [
                "XDG_CONFIG_HOME",
                "XDG_DATA_HOME",
                "XDG_RUNTIME_DIR",
                "DBUS_SESSION_BUS_ADDRESS",
            ] {
                command.env_remove(name);
            }
        }
        command.env(
            "SHOAL_HOST",
            format!("unix://{}/shoal.sock", self.run_dir().display()),
        );
        if self.options.clock.is_some() {
            command
                .env("LD_PRELOAD", LIBFAKETIME)
                .env("FAKETIME_TIMESTAMP_FILE", self.clock())
                .env("FAKETIME_NO_CACHE", "1")
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        command
    }

    /// Returns a `shoal` command with these arguments.
    pub fn shoal_command(&self, args: &[&str]) -> Command {
        let mut command = self.command(self.program("shoal"));
        // `LC_ALL=C` saves nsenter from loading a locale on each run; `shoal` does not use one.
        command.args(args).env("LC_ALL", "C").stdin(Stdio::null());
        command
    }

    /// Runs `shoal` and returns its status and output.
    pub fn shoal_output(&self, args: &[&str]) -> Result<Output> {
        let mut command = self.with_environment(Command::new(self.program("shoal")));
        if self.is_rootless() {
            command.uid(USER_ID).gid(USER_ID);
        }
        self.holder
            .inside(|| Ok(command.args(args).output()?))
            .with_context(|| format!("cannot run shoal {args:?}"))
    }

    /// Runs `shoal`, which must succeed, and returns its stdout.
    pub fn shoal(&self, args: &[&str]) -> Result<String> {
        let output = self.shoal_output(args)?;
        if !output.status.success() {
            bail!(
                "shoal {}: {}\n{}{}",
                args.join(" "),
                output.status,
                String::from_utf8_lossy(&output.stdout),
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs `shoal`, which must exit with `code`, and returns its stderr.
    pub fn shoal_fails(&self, code: i32, args: &[&str]) -> Result<String> {
        let output = self.shoal_output(args)?;
        let stderr = String::from_utf8(output.stderr)?;
        if output.status.code() != Some(code) {
            bail!(
                "shoal {}: expected exit code {code}, found {}\n{stderr}",
                args.join(" "),
                output.status
            );
        }
        Ok(stderr)
    }

    /// Starts `shoald` and waits until it responds: to `node ls` with `--dev`, otherwise to `image ls`.
    pub fn start_daemon(&mut self) -> Result<()> {
        self.spawn_daemon()?;
        let object = if self.options.dev { "node" } else { "image" };
        let socket = self.external_path(&self.run_dir().join("shoal.sock"));
        until("the daemon to serve", WAIT_TIMEOUT, || {
            ensure!(socket.exists(), "the socket does not exist");
            self.shoal(&[object, "ls"]).map(|_| ())
        })
        .with_context(|| self.daemon_log())
    }

    /// Starts `shoald` without waiting for it.
    pub fn spawn_daemon(&mut self) -> Result<()> {
        self.power_on()?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join("shoald.log"))?;
        let scope = self.user_cgroup.as_ref().map(UserCgroup::new_scope).transpose()?;
        let mut command = self.command_in(scope, self.program("shoald"));
        if self.options.dev {
            command.arg("--dev");
        }
        command
            .arg("--state-dir")
            .arg(self.state_dir())
            .arg("--run-dir")
            .arg(self.run_dir());
        command
            .args(&self.options.daemon_args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.daemon = Some(command.spawn().context("cannot start shoald")?);
        Ok(())
    }

    pub fn daemon_log(&self) -> String {
        fs::read_to_string(self.dir.path().join("shoald.log")).unwrap_or_default()
    }

    pub fn daemon_pid(&self) -> Result<u32> {
        self.daemon
            .as_ref()
            .map(Child::id)
            .context("the daemon is not running")
    }

    /// Restarts the daemon with SIGTERM, as a service manager does.
    pub fn restart_daemon(&mut self) -> Result<()> {
        self.stop_daemon()?;
        self.start_daemon()
    }

    /// Stops the daemon with SIGTERM. Its shims and containers keep running.
    pub fn stop_daemon(&mut self) -> Result<()> {
        self.signal("-TERM", &self.daemon_pid()?.to_string())?;
        let daemon = self.daemon.as_mut().context("the daemon is not running")?;
        until("the daemon to exit", WAIT_TIMEOUT, || {
            daemon.try_wait()?.context("still running")
        })?;
        self.daemon = None;
        Ok(())
    }

    /// Kills the daemon with SIGKILL. Its shims and containers keep running.
    pub fn kill_daemon(&mut self) -> Result<()> {
        let mut daemon = self.daemon.take().context("the daemon is not running")?;
        daemon.kill()?;
        daemon.wait()?;
        Ok(())
    }

    /// Waits for a daemon that was sent a fatal signal.
    pub fn wait_daemon(&mut self) -> Result<ExitStatus> {
        Ok(self.daemon.take().context("the daemon is not running")?.wait()?)
    }

    /// Kills every process of the host, but keeps its interfaces, mounts and boot id. See also `power_off`.
    pub fn kill_processes(&mut self) -> Result<()> {
        self.kill_daemon()?;
        kill_processes(self.holder.id())
    }

    /// Imports busybox under this reference.
    pub fn import_busybox(&self, reference: &str) -> Result<()> {
        let path = self.dir.path().join("busybox.tar");
        fs::write(&path, crate::busybox_root()?)?;
        self.shoal(&["image", "import", &path.display().to_string(), reference])?;
        Ok(())
    }

    /// Loads busybox as `busybox:1`, the same image on every host.
    pub fn load_busybox(&self) -> Result<()> {
        let path = self.dir.path().join("busybox.tar");
        fs::write(&path, crate::busybox_archive(crate::oci_arch())?)?;
        self.shoal(&["image", "load", "--input", &path.display().to_string()])?;
        Ok(())
    }

    /// Waits until the service has exactly `count` running tasks.
    pub fn wait_running(&self, service: &str, count: usize) -> Result<Vec<serde_json::Value>> {
        until(
            &format!("{count} running tasks of {service}"),
            WAIT_TIMEOUT,
            || {
                let tasks = self.tasks(service)?;
                let running: Vec<_> = tasks.iter().filter(|task| is_running(task)).cloned().collect();
                if running.len() == count {
                    Ok(running)
                } else {
                    bail!("{tasks:#?}")
                }
            },
        )
        .with_context(|| self.daemon_log())
    }

    /// Returns the rows of `service ps`, including finished tasks.
    pub fn tasks(&self, service: &str) -> Result<Vec<serde_json::Value>> {
        json_lines(&self.shoal(&["service", "ps", "--no-trunc", "--format", "json", service])?)
    }

    /// Shuts down the cluster and asserts that only its data remains.
    pub fn finish(mut self) -> Result<()> {
        let stopped = self.shoal(&[
            "dev",
            "down",
            "--state-dir",
            &self.state_dir().display().to_string(),
            "--run-dir",
            &self.run_dir().display().to_string(),
        ]);
        if let Some(mut daemon) = self.daemon.take() {
            until("the daemon to exit", WAIT_TIMEOUT, || {
                daemon.try_wait()?.context("still running")
            })
            .map(drop)?;
        }
        stopped.with_context(|| self.daemon_log())?;
        self.expect_no_leftovers()?;
        self.finished = true;
        Ok(())
    }

    /// Asserts that nothing leaked on a host that never ran a cluster.
    pub fn finish_bare(mut self) -> Result<()> {
        self.expect_no_leftovers()?;
        self.finished = true;
        Ok(())
    }

    fn expect_no_leftovers(&mut self) -> Result<()> {
        let holder = self.holder.id();
        let state = self.state_dir();
        until("nothing to be left behind", Duration::from_secs(5), || {
            let leftovers = Leftovers::find(&state, holder)?;
            if leftovers.is_empty() {
                Ok(())
            } else {
                bail!("left behind: {leftovers}")
            }
        })
        .with_context(|| self.daemon_log())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            drop(daemon.kill());
            drop(daemon.wait());
        }
        if !self.finished {
            Leftovers::clear(&self.state_dir(), self.holder.id());
        }
    }
}
