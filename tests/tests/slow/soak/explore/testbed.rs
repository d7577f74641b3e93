//! Three nodes, a backup store and a client machine with its own files, on which all commands run.

use super::{
    causes::{Impairments, Status},
    project::{Project, STACK},
    steps::Role,
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{
    Background, Host, HostOptions, Lan, Registry, Webhook, cluster_with, finish, folder_store, json_lines,
    until,
};
use std::{
    cell::RefCell,
    fmt, fs,
    process::Command,
    time::{Duration, Instant},
};
use tempfile::NamedTempFile;

pub(super) const NODES: [&str; 3] = ["one", "two", "three"];

pub(super) const FLOATING: &str = "198.51.100.50";

/// The project's directory on the client.
pub(super) const PROJECT: &str = "/srv/shop";

/// A command that takes longer hangs. The slowest ones replace three replicas, one at a time.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Testbed {
    pub(super) hosts: Vec<Host>,
    pub(super) client: Host,
    pub(super) lan: Lan,
    pub(super) webhook: Webhook,
    pub(super) managers: usize,
    /// The index of the node that is powered off.
    pub(super) off: Option<usize>,
    /// The index of the node that is drained.
    pub(super) drained: Option<usize>,
    pub(super) impairments: Impairments,
    transcript: RefCell<Vec<String>>,
    started: Instant,
}

/// The result of a command that succeeded or failed with an error message.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) has_succeeded: bool,
    /// Whether the command has stopped for want of a confirmation.
    pub(super) is_unconfirmed: bool,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Outcome {
    /// Returns the outcome of a step that runs no command.
    pub(super) fn done() -> Self {
        Self {
            has_succeeded: true,
            is_unconfirmed: false,
            stdout: String::new(),
            stderr: String::new(),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_succeeded {
            return f.write_str("ok");
        }
        let mut lines = self.stderr.lines();
        let error = lines.clone().find(|line| line.starts_with("shoal: "));
        f.write_str(error.or(lines.next_back()).unwrap_or_default())
    }
}

/// A `shoal` process on the client, which is killed if it is dropped.
pub(super) struct RunningCommand {
    process: Background,
    line: String,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl RunningCommand {
    pub(super) fn has_ended(&mut self) -> Result<bool> {
        Ok(self.process.0.try_wait()?.is_some())
    }

    fn wait(mut self) -> Result<Outcome> {
        let status = until("the command to end", COMMAND_TIMEOUT, || {
            self.process.0.try_wait()?.context("it hangs")
        });
        let line = &self.line;
        let stdout = fs::read_to_string(&self.stdout)?;
        let stderr = fs::read_to_string(&self.stderr)?;
        let status = status.with_context(|| format!("shoal {line}\n{stdout}{stderr}"))?;
        let names_flag = ["give --force", "give --accept-loss"]
            .iter()
            .any(|hint| stderr.contains(hint));
        // A run that never started exits with 125, because the lower codes belong to its program.
        let has_not_run = status.code() == Some(125) && line.contains(" run ");
        let is_unconfirmed = (status.code() == Some(2) || has_not_run) && names_flag;
        let has_failed = status.code() == Some(1) || has_not_run;
        let is_refusal = is_unconfirmed || (has_failed && !stderr.trim().is_empty());
        ensure!(
            status.success() || is_refusal,
            "shoal {line}: {status}\n{stdout}{stderr}"
        );
        Ok(Outcome {
            has_succeeded: status.success(),
            is_unconfirmed,
            stdout,
            stderr,
        })
    }
}

impl Testbed {
    pub(super) fn start(managers: usize, has_disks: bool) -> Result<Self> {
        let lan = Lan::new()?;
        let options = HostOptions {
            disk: has_disks.then_some("768m"),
            ext4: true,
            daemon_args: Registry::daemon_args(),
            ..HostOptions::default()
        };
        let hosts = cluster_with(&lan, &NODES[..managers], &NODES[managers..], &options)?;
        let webhook = Webhook::start(&lan)?;
        hosts[0].write_file("/srv/webhook", webhook.url())?;
        hosts[0].shoal(&["alert", "add", "hook", "--url-file=/srv/webhook"])?;
        hosts[0].shoal(&["address", "create", FLOATING])?;
        folder_store(&hosts)?;
        let client = lan.client("client")?;
        hosts[0].shoal(&["user", "create", "admin", "--role", "admin"])?;
        let create = format!("user create operator --role operator --stack {STACK} --host *.{STACK}.test");
        hosts[0].shoal(&create.split(' ').collect::<Vec<_>>())?;
        for user in ["admin", "operator"] {
            let context = hosts[0].shoal(&["cluster", "client-cert", "--name", user])?;
            client.write_file("/srv/context.toml", context)?;
            client.shoal(&["context", "import", user, "/srv/context.toml"])?;
        }
        Ok(Self {
            hosts,
            client,
            lan,
            webhook,
            managers,
            off: None,
            drained: None,
            impairments: Impairments::default(),
            transcript: RefCell::default(),
            started: Instant::now(),
        })
    }

    /// Returns whether a node is off or drained.
    pub(super) fn is_unavailable(&self, node: usize) -> bool {
        [self.off, self.drained].contains(&Some(node))
    }

    /// Returns the indexes of the nodes that have power.
    pub(super) fn powered(&self) -> Vec<usize> {
        (0..NODES.len()).filter(|node| Some(*node) != self.off).collect()
    }

    /// Returns the first node after `node` that is powered and active.
    pub(super) fn active_after(&self, node: usize) -> usize {
        let mut others = (1..NODES.len()).map(|distance| (node + distance) % NODES.len());
        let found = others.find(|other| !self.is_unavailable(*other));
        found.unwrap_or(node)
    }

    pub(super) fn write_project(&self, project: &Project) -> Result<()> {
        for (path, content) in project.files() {
            self.client.write_file(format!("{PROJECT}/{path}"), content)?;
        }
        self.client
            .run("chmod", &format!("-R 755 {PROJECT}/app"))
            .map(drop)
    }

    /// Runs `shoal` and records it in the transcript. A hang, a crash or a failure without a message is an error.
    pub(super) fn run(&self, role: Role, line: &str) -> Result<Outcome> {
        self.finish_command(self.start_command(role, line)?)
    }

    /// Starts a command like `run`, without waiting for it.
    pub(super) fn start_command(&self, role: Role, line: &str) -> Result<RunningCommand> {
        self.note(&format!("{role:?}$ shoal {line}"));
        self.spawn(role, line)
    }

    pub(super) fn finish_command(&self, command: RunningCommand) -> Result<Outcome> {
        let outcome = command.wait()?;
        self.note(&format!("{outcome}\n{}{}", outcome.stdout, outcome.stderr));
        Ok(outcome)
    }

    /// Runs a listing as administrator, which must succeed, and returns its rows.
    pub(super) fn list(&self, line: &str) -> Result<Vec<Value>> {
        let outcome = self
            .spawn(Role::Admin, &format!("{line} --format json"))?
            .wait()?;
        ensure!(outcome.has_succeeded, "shoal {line}: {}", outcome.stderr);
        json_lines(&outcome.stdout)
    }

    pub(super) fn status(&self) -> Result<Status> {
        Status::parse(&self.client.shoal_command(&Status::ARGS).output()?)
    }

    /// Replaces the root CA, and renews the context that has not followed the rotation.
    pub(super) fn rotate_root(&self, role: Role) -> Result<Outcome> {
        let outcome = self.run(role, "cluster ca --rotate")?;
        if role == Role::Admin {
            ensure!(outcome.has_succeeded, "{outcome}");
            ensure!(
                !self.run(Role::Operator, "service ls")?.has_succeeded,
                "the old root still admits a user"
            );
            let root = self.run(role, "cluster ca --fingerprint")?.stdout;
            self.client
                .shoal(&["context", "renew", "operator", "--root", root.trim()])?;
        }
        Ok(outcome)
    }

    fn spawn(&self, role: Role, line: &str) -> Result<RunningCommand> {
        let context = if role == Role::Admin { "admin" } else { "operator" };
        let flag = if line.starts_with("up ") || line.starts_with("down ") {
            "--to"
        } else {
            "--context"
        };
        let args: Vec<_> = [flag, context]
            .into_iter()
            .chain(line.split_whitespace())
            .collect();
        self.spawn_command(self.client.shoal_command(&args), line)
    }

    /// Starts a command of the client. Errors call it `line`.
    pub(super) fn spawn_command(&self, mut command: Command, line: &str) -> Result<RunningCommand> {
        let stdout = NamedTempFile::new_in(self.client.dir())?;
        let stderr = NamedTempFile::new_in(self.client.dir())?;
        command.stdout(stdout.reopen()?).stderr(stderr.reopen()?);
        Ok(RunningCommand {
            process: Background(command.spawn()?),
            line: line.to_owned(),
            stdout,
            stderr,
        })
    }

    pub(super) fn note(&self, text: &str) {
        let time = self.started.elapsed().as_secs_f64();
        self.transcript.borrow_mut().push(format!("[{time:.1} s] {text}"));
    }

    /// Adds the compose file and the cluster's own view to the transcript.
    pub(super) fn record_state(&self) {
        let services = self.list("service ls").unwrap_or_default();
        let names = services.iter().filter_map(|row| row["Name"].as_str());
        let tasks = format!("stack ps --no-trunc {STACK}");
        let lines = ["node ls", "volume ls --cluster", &tasks].map(str::to_owned);
        for line in lines
            .into_iter()
            .chain(names.map(|name| format!("service why {name}")))
        {
            // The cluster may be too broken to respond.
            drop(self.run(Role::Admin, &line));
        }
        self.note(
            &self
                .client
                .read_file(format!("{PROJECT}/compose.yaml"))
                .unwrap_or_default(),
        );
    }

    pub(super) fn transcript(&self) -> String {
        self.transcript.borrow().join("\n")
    }

    pub(super) fn finish(self) -> Result<()> {
        self.client.finish_bare()?;
        finish(self.hosts)
    }
}

/// Returns a node's address on the switch.
pub(super) fn address(node: usize) -> String {
    format!("198.51.100.{}", 11 + node)
}
