//! Runs Docker for comparison. `SHOAL_BENCH_DOCKER` holds the command: `docker`, optionally preceded by a
//! wrapper command.
//!
//! Without that variable the comparative figures are reported as not measured.

use super::cluster::millis;
use anyhow::{Context, Result, ensure};
use shoal_tests::Netns;
use std::{
    env,
    fs::File,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    time::Instant,
};

/// Number of samples of the wrapper's overhead.
const OVERHEAD_SAMPLES: usize = 20;

/// The Docker installation to compare with.
#[derive(Debug)]
pub(super) struct Peer {
    args: Vec<String>,
    /// Overhead of the wrapper command in milliseconds, which is subtracted from each measurement.
    overhead: f64,
}

impl Peer {
    pub(super) fn find() -> Result<Option<Self>> {
        let Ok(args) = env::var("SHOAL_BENCH_DOCKER") else {
            return Ok(None);
        };
        let args: Vec<_> = args.split_whitespace().map(str::to_owned).collect();
        let (docker, wrapper) = args.split_last().context("SHOAL_BENCH_DOCKER is empty")?;
        ensure!(
            docker == "docker",
            "SHOAL_BENCH_DOCKER ends with {docker:?}, expected \"docker\""
        );
        let overhead = match wrapper.split_first() {
            None => 0.0,
            Some((program, rest)) => {
                let mut samples = (0..OVERHEAD_SAMPLES)
                    .map(|_| timed(Command::new(program).args(rest).arg("true")))
                    .collect::<Result<Vec<_>>>()?;
                samples.sort_by(f64::total_cmp);
                samples[OVERHEAD_SAMPLES / 2]
            }
        };
        Ok(Some(Self { args, overhead }))
    }

    /// Returns the milliseconds that `docker` takes with these arguments, minus the wrapper's overhead.
    pub(super) fn time(&self, args: &[&str]) -> Result<f64> {
        let mut command = Command::new(&self.args[0]);
        command.args(&self.args[1..]);
        Ok(timed(command.args(args))? - self.overhead)
    }

    /// Like `time`, with a file as stdin.
    pub(super) fn time_with(&self, args: &[&str], input: &Path) -> Result<f64> {
        let mut command = Command::new(&self.args[0]);
        command.args(&self.args[1..]).env("DOCKER_BUILDKIT", "0");
        Ok(timed_with(command.args(args), input)? - self.overhead)
    }

    /// Starts a local program in Docker's network namespace.
    pub(super) fn spawn_in_netns(&self, program: &str, args: &[&str]) -> Result<Child> {
        let wrapper = &self.args[..self.args.len() - 1];
        let Some((first, rest)) = wrapper.split_first() else {
            return Ok(Command::new(program).args(args).spawn()?);
        };
        // Keep a process in Docker's namespaces until its network namespace has been opened.
        let mut waiting = Command::new(first);
        waiting.args(rest).args(["sh", "-c", "echo $$; read -r end"]);
        let mut waiting = waiting.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut pid = String::new();
        BufReader::new(waiting.stdout.take().context("no output")?).read_line(&mut pid)?;
        let net = Netns::from_pid(pid.trim());
        drop(waiting.stdin.take());
        waiting.wait()?;
        let mut command = Command::new(program);
        net?.inside(|| command.args(args).spawn())?
            .with_context(|| program.to_owned())
    }
}

/// Returns the milliseconds that a command takes. Fails if the command does.
pub(super) fn timed(command: &mut Command) -> Result<f64> {
    timed_with(command, Path::new("/dev/null"))
}

/// Like `timed`, with a file as stdin.
pub(super) fn timed_with(command: &mut Command, input: &Path) -> Result<f64> {
    let input = File::open(input)?;
    let start = Instant::now();
    let output = command.stdin(input).output()?;
    let time = millis(start.elapsed());
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(time)
}
