//! Runs commands in a project's folder, on Docker's host or on Shoal's.

use super::project::IMAGE;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, busybox_root, dist, json_lines, text, until};
use std::{
    io::{Seek, Write},
    process::{self, Command, Stdio},
};

/// Lists the containers, the services of the open pipes, the records and the project's volumes, with a line between them.
const OBSERVATION: &str = r#"compose --profile extra ps -a --format json 2>/dev/null
echo --
for pipe in out/pipes/*; do
    dd if=/dev/null of=$pipe oflag=nonblock conv=nocreat 2>/dev/null && basename ${pipe%.*}
done
echo --
LC_ALL=C sort out/records
$TOOL volume ls -q | grep "^${PWD##*/}_" | LC_ALL=C sort
"#;

#[derive(Clone, Copy)]
pub(super) enum Engine<'a> {
    /// The program that runs a command on Docker's host.
    Docker(&'a str),
    Shoal(&'a Host),
}

pub(super) struct Side<'a> {
    engine: Engine<'a>,
    folder: String,
}

pub(super) struct Outcome {
    pub(super) code: i32,
    pub(super) text: String,
}

impl Engine<'_> {
    pub(super) fn import_image(&self) -> Result<()> {
        let mut archive = tempfile::tempfile()?;
        archive.write_all(&busybox_root()?)?;
        archive.rewind()?;
        let output = self
            .shell(&format!("$TOOL image import - {IMAGE}"))
            .stdin(archive)
            .output()?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stdout)
        );
        Ok(())
    }

    fn shell(&self, script: &str) -> Command {
        let (mut command, tool) = match self {
            Self::Docker(program) => {
                let mut command = Command::new(program);
                command.args(["1", "sh"]).env("DOCKER_BUILDKIT", "0");
                (command, "docker".to_owned())
            }
            Self::Shoal(host) => (host.command("sh"), format!("{}/dev/shoal", dist().display())),
        };
        let prelude = r#"exec 2>&1; compose() { timeout 120 $TOOL compose "$@"; }"#;
        command
            .args(["-c", &format!("{prelude}\n{script}")])
            .env("TOOL", tool)
            .stdin(Stdio::null());
        command
    }
}

impl<'a> Side<'a> {
    pub(super) fn new(engine: Engine<'a>, seed: u64) -> Self {
        Self {
            engine,
            folder: format!("/srv/p{}s{seed}", process::id()),
        }
    }

    /// Runs a script, which may fail.
    pub(super) fn attempt(&self, script: &str) -> Result<Outcome> {
        let output = self
            .engine
            .shell(&format!("mkdir -p {0} && cd {0} || exit\n{script}", self.folder))
            .output()?;
        Ok(Outcome {
            code: output.status.code().context("the shell was killed")?,
            text: String::from_utf8(output.stdout)?,
        })
    }

    pub(super) fn run(&self, script: &str) -> Result<String> {
        let outcome = self.attempt(script)?;
        ensure!(outcome.code == 0, "{script}: {}", outcome.text);
        Ok(outcome.text)
    }

    /// Waits until the running containers are exactly the servers that have written their records, and describes the state.
    pub(super) fn observe(&self) -> Result<String> {
        until("the containers to settle", WAIT_TIMEOUT, || {
            let output = self.run(OBSERVATION)?;
            let [containers, pipes, records] = output
                .split("--\n")
                .collect::<Vec<_>>()
                .try_into()
                .ok()
                .context(output.clone())?;
            let containers = json_lines(containers)?;
            let running = containers
                .iter()
                .filter(|row| ["running", "restarting"].contains(&text(row, "State").as_str()));
            let running = sorted(running.map(|row| text(row, "Service")));
            ensure!(
                running == sorted(pipes.lines().map(str::to_owned)),
                "{running} is listed, and {pipes} runs"
            );
            ensure!(
                containers
                    .iter()
                    .all(|row| text(row, "Health") != "starting" || text(row, "State") != "running"),
                "{output}"
            );
            let states = containers.iter().map(|row| {
                format!(
                    "{} {} {}",
                    text(row, "Service"),
                    text(row, "State"),
                    row["ExitCode"]
                )
            });
            Ok(sorted(states) + records)
        })
    }

    pub(super) fn remove(&self) -> Result<()> {
        self.run(&format!(
            "compose --profile extra down -v -t 0 --remove-orphans && rm -r {}",
            self.folder
        ))
        .map(drop)
    }
}

fn sorted(lines: impl Iterator<Item = String>) -> String {
    let mut lines = Vec::from_iter(lines.map(|line| line + "\n"));
    lines.sort();
    lines.concat()
}
