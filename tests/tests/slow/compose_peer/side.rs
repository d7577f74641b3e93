//! Runs commands in a project's folder, on Docker's host or on Shoal's.

use super::{project::IMAGE, steps::Step};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Host, WAIT_TIMEOUT, busybox_root, clients, compose_program, dist, json_lines, text, until,
};
use std::{
    env,
    fs::{self, File},
    io::{Seek, Write},
    process::{self, Command, Stdio},
};

/// The variable with the words that run a program on a disposable Docker host. They must pass on its arguments unchanged.
pub(super) const PEER_VARIABLE: &str = "SHOAL_COMPOSE_PEER";

/// Lists the containers, the services of the open pipes, the records and the project's named volumes, with a line between them.
const OBSERVATION: &str = r#"compose --profile extra ps -a --format json 2>/dev/null
echo --
for pipe in out/pipes/*; do
    dd if=/dev/null of=$pipe oflag=nonblock conv=nocreat 2>/dev/null && basename ${pipe%.*}
done
echo --
LC_ALL=C sort out/records
$TOOL volume ls -q | grep "^${PWD##*/}_[^.]*$" | LC_ALL=C sort
"#;

/// A Docker host with a copy of the pinned Compose, which is removed when this is dropped.
pub(super) struct Peer {
    prefix: String,
    compose: String,
}

#[derive(Clone, Copy)]
pub(super) enum Engine<'a> {
    Docker(&'a Peer),
    Shoal(&'a Host),
}

pub(super) struct Side<'a> {
    engine: Engine<'a>,
    /// The name of the project and of its folder in `/srv`. It differs between runs, which may share a Docker host.
    name: String,
}

pub(super) struct Outcome {
    pub(super) code: i32,
    pub(super) text: String,
}

impl Peer {
    /// Returns the peer that `PEER_VARIABLE` names, if it is set.
    pub(super) fn connect() -> Result<Option<Self>> {
        let Ok(prefix) = env::var(PEER_VARIABLE) else {
            return Ok(None);
        };
        let peer = Self {
            prefix,
            compose: format!("/srv/docker-compose-{}", process::id()),
        };
        let program = File::open(compose_program()).context("run `cargo xtask clients` to fetch Compose")?;
        let install = format!("cat >{0} && chmod +x {0}", peer.compose);
        Engine::Docker(&peer).run(&install, program)?;
        Ok(Some(peer))
    }

    pub(super) fn versions(&self) -> Result<String> {
        // conda-forge's build of Compose does not report its version.
        let compose = fs::read_to_string(clients().join("compose/version"))?;
        let engine =
            Engine::Docker(self).run("$TOOL version --format '{{.Server.Version}}'", Stdio::null())?;
        Ok(format!("{compose}, Docker Engine {}", engine.trim()))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        drop(Engine::Docker(self).run(&format!("rm {}", self.compose), Stdio::null()));
    }
}

impl Engine<'_> {
    pub(super) fn import_image(&self) -> Result<()> {
        let mut archive = tempfile::tempfile()?;
        archive.write_all(&busybox_root()?)?;
        archive.rewind()?;
        self.run(&format!("$TOOL image import - {IMAGE}"), archive)
            .map(drop)
    }

    fn run(&self, script: &str, input: impl Into<Stdio>) -> Result<String> {
        let output = self.shell(script).stdin(input).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{script}: {}: {text}", output.status);
        Ok(text)
    }

    fn shell(&self, script: &str) -> Command {
        let (mut command, variables) = match self {
            Self::Docker(peer) => {
                let mut command = Command::new("env");
                command.args(peer.prefix.split_whitespace()).arg("sh");
                // Fall back to Debian's `docker` if the host is this machine and has none.
                let variables = format!(
                    "export DOCKER_BUILDKIT=0 PATH=\"$PATH:{}/docker/usr/bin\"; TOOL=docker COMPOSE={}",
                    clients().display(),
                    peer.compose
                );
                (command, variables)
            }
            Self::Shoal(host) => {
                let variables = format!("TOOL={}/dev/shoal; COMPOSE=\"$TOOL compose\"", dist().display());
                (host.command("sh"), variables)
            }
        };
        let prelude = r#"exec 2>&1; compose() { timeout 120 $COMPOSE "$@"; }"#;
        command
            .args(["-c", &format!("{variables}\n{prelude}\n{script}")])
            .stdin(Stdio::null());
        command
    }
}

impl<'a> Side<'a> {
    pub(super) fn new(engine: Engine<'a>, seed: u64) -> Self {
        Self {
            engine,
            name: format!("p{}s{seed}", process::id()),
        }
    }

    /// Writes a step's files and runs its command, which may fail.
    pub(super) fn perform(&self, step: &Step) -> Result<Outcome> {
        if let Some(files) = &step.files {
            self.run(files)?;
        }
        self.attempt(&step.command)
    }

    /// Runs a script, which may fail. Its output has `project` for the project's name, so that it compares with a recording.
    fn attempt(&self, script: &str) -> Result<Outcome> {
        let output = self
            .engine
            .shell(&format!(
                "mkdir -p /srv/{0} && cd /srv/{0} || exit\n{script}",
                self.name
            ))
            .output()?;
        Ok(Outcome {
            code: output.status.code().context("the shell was killed")?,
            text: String::from_utf8(output.stdout)?.replace(&self.name, "project"),
        })
    }

    fn run(&self, script: &str) -> Result<String> {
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
            "compose --profile extra down -v -t 0 --remove-orphans && rm -r /srv/{}",
            self.name
        ))
        .map(drop)
    }
}

fn sorted(lines: impl Iterator<Item = String>) -> String {
    let mut lines = Vec::from_iter(lines.map(|line| line + "\n"));
    lines.sort();
    lines.concat()
}
