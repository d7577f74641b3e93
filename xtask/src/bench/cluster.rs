//! A single-node cluster for benchmarks: `shoald --dev` in a temporary directory, and its client.
//!
//! It is removed with `dev down --purge`, so that a benchmark leaves nothing behind.

use super::report::{Better, Figure, Report};
use anyhow::{Context, Result, bail};
use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

/// Timeout for a start or a cleanup.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Number of starts measured.
const STARTS: usize = 10;

pub(crate) struct Cluster {
    dist: PathBuf,
    pub(crate) dir: PathBuf,
    daemon: Option<Child>,
}

impl Cluster {
    pub(crate) fn new(dist: &Path) -> Result<Self> {
        let dir = PathBuf::from(format!("/var/tmp/shoal-bench-{}", std::process::id()));
        std::fs::create_dir_all(&dir)?;
        Ok(Self {
            dist: dist.to_owned(),
            dir,
            daemon: None,
        })
    }

    /// Starts the daemon and returns the milliseconds until it first responded to a client.
    pub(crate) fn start(&mut self) -> Result<f64> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("shoald.log"))?;
        let start = Instant::now();
        let mut command = Command::new(self.dist.join("shoald"));
        // Run without backtraces, as users do, because capturing them takes time.
        command.env_remove("RUST_BACKTRACE");
        command
            .arg("--dev")
            .args(["--state-dir", &self.path("state"), "--run-dir", &self.path("run")]);
        self.daemon = Some(
            command
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
                .context("shoald")?,
        );
        while !self
            .shoal(&["node", "ls", "-q"])
            .stderr(Stdio::null())
            .stdout(Stdio::null())
            .status()?
            .success()
        {
            if start.elapsed() > TIMEOUT {
                bail!("shoald did not serve within {TIMEOUT:?}");
            }
        }
        Ok(millis(start.elapsed()))
    }

    pub(crate) fn kill(&mut self) -> Result<()> {
        let mut daemon = self.daemon.take().context("no daemon")?;
        daemon.kill()?;
        daemon.wait()?;
        Ok(())
    }

    pub(crate) fn daemon_pid(&self) -> Result<u32> {
        self.daemon.as_ref().map(Child::id).context("no daemon")
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    pub(crate) fn shoal(&self, args: &[&str]) -> Command {
        let mut command = Command::new(self.dist.join("shoal"));
        command
            .args(args)
            .env("SHOAL_HOST", format!("unix://{}/shoal.sock", self.path("run")));
        command
            .env("SHOAL_STATE_DIR", self.path("state"))
            .env("SHOAL_RUN_DIR", self.path("run"));
        command
    }

    /// Runs the client and returns its output. Fails if the client does.
    pub(crate) fn run(&self, args: &[&str]) -> Result<String> {
        let output = self.shoal(args).output()?;
        if !output.status.success() {
            bail!(
                "shoal {}: {}",
                args.join(" "),
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Waits until no container is left.
    pub(crate) fn wait_empty(&self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.run(&["ps", "-q"])?.trim().is_empty() {
            if Instant::now() > deadline {
                bail!("containers of a removed service still exist");
            }
        }
        Ok(())
    }

    /// Starts a cluster and loads the example image.
    pub(crate) fn with_image(dist: &Path) -> Result<Self> {
        let mut cluster = Self::new(dist)?;
        cluster.start()?;
        let archive = crate::command::root().join("target/dist/hello.tar");
        cluster.run(&["image", "load", "--input", &archive.display().to_string()])?;
        Ok(cluster)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let down = self
            .shoal(&["dev", "down", "--purge"])
            .stdout(Stdio::null())
            .status();
        if let Some(mut daemon) = self.daemon.take() {
            if !down.is_ok_and(|status| status.success()) {
                daemon.kill().unwrap_or_default();
            }
            drop(daemon.wait());
        }
        drop(std::fs::remove_dir_all(&self.dir));
    }
}

pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// Measures how long a killed `shoald` takes to restart on its existing state and respond to a client.
pub(crate) fn measure_start(dist: &Path, report: &mut Report) -> Result<()> {
    let mut cluster = Cluster::with_image(dist)?;
    let mut samples = Vec::new();
    for _ in 0..STARTS {
        cluster.kill()?;
        samples.push(cluster.start()?);
    }
    report.add(Figure {
        name: "Restart of `shoald` after `kill -9`",
        unit: "ms",
        better: Better::Less,
        samples,
        remark: "until `shoal node ls` succeeds".to_owned(),
    })
}
