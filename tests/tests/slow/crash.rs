//! Kills each program of a node with SIGKILL at every crash point (a named place in its code) of start, exec,
//! update, exit and removal.
//!
//! The service under test (the "subject") runs next to two bystander containers that print numbered lines.
//! Each point is armed in turn and reached by a user operation. Whichever process dies, the operation
//! completes or can be retried, exit codes are correct, logs are complete, and the bystanders are unaffected.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, Netns, WAIT_TIMEOUT, json_lines, text, until};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Output,
};

/// Prints numbered lines, so that a lost or repeated one is detected. `read -t` on an empty pipe pauses
/// without spawning a process.
const COUNT: &str = "i=0; sleep 100000 | while true; do echo line $i; i=$((i+1)); read -t 0.05; done";
/// The script of the service under test. It exits with code 7 on SIGTERM.
const SUBJECT: &str = "trap 'echo bye; exit 7' TERM; echo ready; sleep 100000 & wait";
/// The command for exec tests. Its unusual duration identifies the process on the machine.
const EXEC: [&str; 2] = ["sleep", "43218"];

/// An operation that reaches crash points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// Creates another service.
    Create,
    /// Changes the service's environment, which replaces its task.
    Update,
    Exec,
    /// The task's process exits with code 7, without a request to the cluster.
    Exit,
    Remove,
    /// Runs a standalone container with attached streams.
    Run,
    /// Restarts `shoald`.
    Restart,
}

/// Returns the operations that reach a point.
fn actions(point: &str) -> Result<&'static [Action]> {
    let step = point.rsplit_once('.').map_or(point, |(step, _)| step);
    Ok(match step {
        "shoald.create" | "shim.create" | "spawn.create" => &[Action::Create, Action::Update],
        "shoald.start" | "shim.start" | "spawn.start" => &[Action::Update, Action::Create],
        "shoald.exec" | "shim.exec" | "spawn.exec" => &[Action::Exec],
        "shoald.attach" | "shim.attach" => &[Action::Run],
        "shim.exit" | "worker.end" | "worker.remove" => &[Action::Exit],
        "shoald.remove" | "worker.stop" => &[Action::Remove, Action::Update],
        "worker.leave" | "worker.forget" => &[Action::Remove],
        "worker.open" => &[Action::Restart],
        "worker.assign" | "worker.disk" | "worker.take" | "worker.fetch" | "worker.create"
        | "worker.attach" | "worker.ports" | "worker.start" | "worker.report" => {
            &[Action::Create, Action::Update]
        }
        "worker.detach" => &[Action::Exit, Action::Update],
        "worker.tables" => &[Action::Create, Action::Update, Action::Remove],
        "manager.write" => &[Action::Create, Action::Remove, Action::Update],
        "manager.assign" | "manager.report" => &[Action::Create, Action::Update, Action::Remove],
        _ => bail!("{point}: no known action reaches it"),
    })
}

/// Returns whether the point is in the daemon, not in a helper process.
fn kills_daemon(point: &str) -> bool {
    !point.starts_with("shim.") && !point.starts_with("spawn.")
}

/// One host that is taken through many crash points.
struct Harness {
    host: Host,
    bystanders: Vec<Bystander>,
    service: String,
    created: usize,
    updated: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Bystander {
    task: String,
    pid: String,
    /// Process start time, in clock ticks since boot.
    started: String,
    created: String,
}

impl Harness {
    fn new(name: &str) -> Result<Self> {
        let mut host = Host::new(name, HostOptions::default())?;
        host.start_daemon()?;
        host.import_busybox("busybox:1")?;
        host.import_busybox("busybox:2")?;
        host.shoal(&["network", "create", "--ipv6", "blue"])?;
        host.create(
            "count",
            &["--network", "blue", "--replicas", "2"],
            &["sh", "-c", COUNT],
        )?;
        let mut harness = Self {
            host,
            bystanders: Vec::new(),
            service: String::new(),
            created: 0,
            updated: 0,
        };
        harness.host.wait_running("count", 2)?;
        harness.bystanders = harness.observe_bystanders()?;
        harness.fresh_subject()?;
        Ok(harness)
    }

    /// Returns the current state of the two bystanders.
    fn observe_bystanders(&self) -> Result<Vec<Bystander>> {
        let mut found = Vec::new();
        for row in self.containers()? {
            if row["Service"] != "count" {
                continue;
            }
            let pid = text(&row, "Pid");
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
            let started = stat
                .rsplit_once(')')
                .and_then(|(_, rest)| rest.split(' ').nth(20));
            found.push(Bystander {
                task: text(&row, "Task"),
                started: started.context("no start time")?.to_owned(),
                created: text(&row, "CreatedAt"),
                pid,
            });
        }
        found.sort_by(|a, b| a.task.cmp(&b.task));
        ensure!(found.len() == 2, "{found:?}");
        Ok(found)
    }

    fn containers(&self) -> Result<Vec<Value>> {
        json_lines(&self.host.shoal(&["ps", "--no-trunc", "--format", "json"])?)
    }

    fn create(&self, name: &str) -> Result<Output> {
        let flags = [
            "-d",
            "--network",
            "blue",
            "--stop-signal",
            "TERM",
            "--restart-delay",
            "0s",
            "--update-monitor",
            "100ms",
        ];
        self.host.try_create(name, &flags, &["sh", "-c", SUBJECT])
    }

    fn next_name(&mut self) -> String {
        self.created += 1;
        format!("s{}", self.created)
    }

    /// Creates a new subject service and waits until its task is ready.
    fn fresh_subject(&mut self) -> Result<()> {
        self.service = self.next_name();
        let output = self.create(&self.service)?;
        ensure!(output.status.success(), "{output:?}");
        self.ready(&self.service).map(drop)
    }

    /// Returns the service's only running task, once its signal handler is installed.
    fn ready(&self, service: &str) -> Result<String> {
        let task = text(&self.host.wait_running(service, 1)?[0], "ID");
        until("the program to be ready", WAIT_TIMEOUT, || {
            let log = self.host.shoal(&["logs", &task])?;
            ensure!(log == "ready\n", "{log:?}");
            Ok(())
        })?;
        Ok(task)
    }

    /// Waits until only these services and the bystanders have containers and run directories.
    fn settle(&self, services: &[&str]) -> Result<()> {
        let expected: BTreeSet<&str> = services.iter().copied().chain(["count"]).collect();
        until("only the expected containers to remain", WAIT_TIMEOUT, || {
            let rows = self.containers()?;
            let found: BTreeSet<_> = rows.iter().filter_map(|row| row["Service"].as_str()).collect();
            ensure!(found == expected && rows.len() == services.len() + 2, "{rows:#?}");
            let dir = self.host.external_path(&self.host.run_dir().join("containers"));
            let dir_count = fs::read_dir(dir)?.count();
            ensure!(
                dir_count == rows.len(),
                "{dir_count} run directories, {} containers",
                rows.len()
            );
            Ok(())
        })
        .with_context(|| self.host.daemon_log())
    }

    fn listed(&self, service: &str) -> Result<bool> {
        let names = self.host.shoal(&["service", "ls", "--format", "{{.Name}}"])?;
        Ok(names.lines().any(|name| name == service))
    }

    /// Arms a point, performs the action, and checks the outcome.
    fn test_point(&mut self, point: &str, action: Action) -> Result<()> {
        self.settle(&[&self.service.clone()])?;
        let task = self.ready(&self.service)?;
        let before = self.history(&self.service)?;
        self.host.arm(point)?;
        match action {
            Action::Create => self.create_at(point)?,
            Action::Update => self.update_at(point, &task)?,
            Action::Exec => self.exec_at(point, &task)?,
            Action::Exit => self.exit_at(point, &task)?,
            Action::Remove => self.remove_at(point)?,
            Action::Run => self.run_at(point)?,
            Action::Restart => self.restart_at(point, &task)?,
        }
        if kills_daemon(point) && action != Action::Remove {
            self.expect_no_failures(&before)?;
        }
        let now = self.observe_bystanders()?;
        ensure!(
            now == self.bystanders,
            "disturbed: {now:?}, before {:?}",
            self.bystanders
        );
        ensure!(self.host.is_daemon_running()?, "{}", self.host.daemon_log());
        self.check_dns()
    }

    /// Checks that the subject's name resolves to exactly its one task.
    fn check_dns(&self) -> Result<()> {
        let task = self.ready(&self.service)?;
        let mut addresses = self.host.task_net(&task)?.addresses()?;
        addresses.sort();
        let client = Netns::from_pid(&self.bystanders[0].pid)?;
        until("the name to resolve to the task", WAIT_TIMEOUT, || {
            let found = client.lookup(&format!("tasks.{}", self.service))?;
            ensure!(found == addresses, "{found:?}, expected {addresses:?}");
            Ok(())
        })
    }

    /// Waits for the crash, and restarts the daemon if it died.
    fn recover_from_crash(&mut self, point: &str) -> Result<()> {
        self.host.wait_crashed(point)?;
        if kills_daemon(point) {
            self.host.wait_daemon_killed()?;
            self.host.start_daemon()?;
        }
        ensure!(self.host.is_daemon_running()?, "{}", self.host.daemon_log());
        Ok(())
    }

    /// Returns state and error by task id.
    fn history(&self, service: &str) -> Result<BTreeMap<String, (String, String)>> {
        let rows = self.host.tasks(service)?;
        let row = |row: &Value| (text(row, "ID"), (text(row, "CurrentState"), text(row, "Error")));
        Ok(rows.iter().map(row).collect())
    }

    /// Checks that the daemon's crash failed no task. Only the deliberate exit is allowed.
    fn expect_no_failures(&self, before: &BTreeMap<String, (String, String)>) -> Result<()> {
        for (task, (state, error)) in self.history(&self.service)? {
            ensure!(
                before
                    .get(&task)
                    .is_some_and(|(state, _)| !state.starts_with("Running"))
                    || error.is_empty()
                    || error.contains("exited with code 7"),
                "{task}: {state} {error}"
            );
        }
        Ok(())
    }

    fn create_at(&mut self, point: &str) -> Result<()> {
        let name = self.next_name();
        let output = self.create(&name)?;
        self.recover_from_crash(point)?;
        let exists = self.listed(&name)?;
        ensure!(
            exists || !output.status.success(),
            "an acknowledged service is lost: {output:?}"
        );
        if !exists {
            let again = self.create(&name)?;
            ensure!(again.status.success(), "{again:?}");
        }
        let task = self.ready(&name)?;
        let history = self.history(&name)?;
        if kills_daemon(point) {
            ensure!(
                history.len() == 1,
                "the daemon's crash replaced a task: {history:#?}"
            );
        } else {
            ensure!(history.len() == 2, "{history:#?}");
            let failed = history
                .iter()
                .find(|(id, _)| **id != task)
                .context("no other task")?;
            ensure!(
                [
                    "creating container",
                    "starting container",
                    "talking to the shim",
                    "its shim was killed"
                ]
                .iter()
                .any(|step| failed.1.1.contains(step)),
                "the error does not name the interrupted step: {failed:?}"
            );
        }
        self.settle(&[&self.service, &name])?;
        self.host.shoal(&["service", "rm", &name])?;
        self.settle(&[&self.service])
    }

    fn update_at(&mut self, point: &str, old: &str) -> Result<()> {
        let variable = format!("AT={point}");
        self.updated += 1;
        let image = format!("busybox:{}", 1 + self.updated % 2);
        let service = self.service.clone();
        let args = [
            "service",
            "update",
            "-q",
            "-d",
            "--env-add",
            &variable,
            "--image",
            &image,
            &service,
        ];
        let output = self.host.shoal_output(&args)?;
        self.recover_from_crash(point)?;
        let inspected = self.host.shoal(&["service", "inspect", &self.service])?;
        let applied = inspected.contains(&variable);
        ensure!(
            applied || !output.status.success(),
            "an acknowledged update is lost: {inspected}"
        );
        if !applied {
            self.host.shoal(&args)?;
        }
        self.host.wait_replaced(&self.service, old)?;
        let new = self.ready(&self.service)?;
        let printed = self.host.shoal(&["exec", &new, "sh", "-c", "echo AT=$AT"])?;
        ensure!(printed.trim() == variable, "{printed}");
        let running = self.host.wait_running(&self.service, 1)?;
        ensure!(running[0]["Image"] == image.as_str(), "{running:#?}");
        self.expect_clean_exit(old, "")?;
        self.settle(&[&self.service.clone()])
    }

    /// Checks that a task ended with this error and that its log is complete.
    fn expect_clean_exit(&self, task: &str, error: &str) -> Result<()> {
        let history = self.history(&self.service)?;
        let ended = history.get(task).context("it is not in the history")?;
        ensure!(
            ended.1.contains(error) && ended.1.is_empty() == error.is_empty(),
            "{ended:?}"
        );
        let log = self.host.shoal(&["logs", task])?;
        ensure!(log == "ready\nbye\n", "{log:?}");
        Ok(())
    }

    fn exec_at(&mut self, point: &str, task: &str) -> Result<()> {
        let output = self.host.shoal_output(&["exec", task, EXEC[0], EXEC[1]])?;
        ensure!(!output.status.success(), "{output:?}");
        self.recover_from_crash(point)?;
        if point.starts_with("shim.") {
            self.host.wait_replaced(&self.service, task)?;
            let history = self.history(&self.service)?;
            let lost = history.get(task).context("it is not in the history")?;
            ensure!(lost.1.contains("shim was killed"), "{lost:?}");
        }
        let task = self.ready(&self.service)?;
        let again = self.host.shoal_output(&["exec", &task, "sh", "-c", "exit 9"])?;
        ensure!(again.status.code() == Some(9), "{again:?}");
        until("the exec to be gone", WAIT_TIMEOUT, || {
            let runs = processes()?.iter().any(|line| line.contains(&EXEC.join("\0")));
            ensure!(!runs, "the exec is still running");
            Ok(())
        })
    }

    /// Checks that `run` reports the failure and leaves nothing behind.
    fn run_at(&mut self, point: &str) -> Result<()> {
        let run = [
            "run",
            "--rm",
            "--network",
            "blue",
            "busybox:1",
            "sh",
            "-c",
            "echo here; exit 9",
        ];
        let output = self.host.shoal_output(&run)?;
        self.recover_from_crash(point)?;
        ensure!(!output.status.success(), "{output:?}");
        self.settle(&[&self.service.clone()])?;
        let again = self.host.shoal_output(&run)?;
        ensure!(
            again.status.code() == Some(9) && again.stdout == b"here\n",
            "{again:?}"
        );
        self.settle(&[&self.service.clone()])
    }

    fn exit_at(&mut self, point: &str, task: &str) -> Result<()> {
        self.host.signal("-TERM", &self.host.task_pid(task)?)?;
        self.recover_from_crash(point)?;
        self.host.wait_replaced(&self.service, task)?;
        self.ready(&self.service)?;
        match point {
            // The shim died before it logged the remaining output, so check only the task's error.
            "shim.exit.1-ended" | "shim.exit.2-noted" => {
                let history = self.history(&self.service)?;
                let ended = history.get(task).context("it is not in the history")?;
                let known = point != "shim.exit.1-ended" || kernel_keeps_exits()?;
                let error = if known {
                    "exited with code 7"
                } else {
                    "its shim was killed"
                };
                ensure!(ended.1.contains(error), "{ended:?}");
                Ok(())
            }
            _ => self.expect_clean_exit(task, "exited with code 7"),
        }
    }

    fn remove_at(&mut self, point: &str) -> Result<()> {
        let output = self.host.shoal_output(&["service", "rm", &self.service])?;
        self.recover_from_crash(point)?;
        let exists = self.listed(&self.service)?;
        ensure!(
            !exists || !output.status.success(),
            "an acknowledged removal is lost: {output:?}"
        );
        if exists {
            self.host.shoal(&["service", "rm", &self.service])?;
        }
        self.settle(&[])?;
        self.fresh_subject()
    }

    fn restart_at(&mut self, point: &str, task: &str) -> Result<()> {
        self.host.kill_daemon()?;
        self.host.spawn_daemon()?;
        self.recover_from_crash(point)?;
        let running = self.ready(&self.service)?;
        ensure!(running == task, "another task runs");
        Ok(())
    }

    /// Checks that the bystanders' logs have no lost or repeated lines, then shuts down.
    fn finish(self) -> Result<()> {
        for bystander in &self.bystanders {
            let log = self.host.shoal(&["logs", &bystander.task])?;
            for (number, line) in log.lines().enumerate() {
                ensure!(
                    line == format!("line {number}"),
                    "line {number} of {bystander:?} is {line:?}"
                );
            }
            ensure!(log.lines().count() > 20, "{log}");
        }
        ensure!(
            self.history("count")?
                .values()
                .all(|(state, _)| state.starts_with("Running")),
            "a bystander was replaced"
        );
        self.host.finish()
    }
}

/// Returns whether the kernel (6.15 or later) reports the exit status of a process that another process
/// reaped.
fn kernel_keeps_exits() -> Result<bool> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let mut numbers = release.split('.').map_while(|part| part.parse::<u32>().ok());
    Ok((numbers.next(), numbers.next()) >= (Some(6), Some(15)))
}

/// Returns the command lines of all processes.
fn processes() -> Result<Vec<String>> {
    let entries = fs::read_dir("/proc")?.flatten();
    // A process may exit during the scan.
    let lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    Ok(lines
        .map(|line| String::from_utf8_lossy(&line).into_owned())
        .collect())
}

/// Tests every crash point of a group on one host.
fn test_points(name: &str, group: impl Fn(&str) -> bool) -> Result<()> {
    let mut harness = Harness::new(name)?;
    let points = harness.host.crash_points()?;
    let ours: Vec<_> = points.iter().filter(|point| group(point)).collect();
    ensure!(!ours.is_empty(), "no point of this group in {points:?}");
    for point in ours {
        for action in actions(point)? {
            harness
                .test_point(point, *action)
                .with_context(|| format!("{point}, {action:?}"))?;
        }
    }
    harness.finish()
}

/// One test per group. Every point belongs to exactly one group.
const GROUPS: [(&str, &[&str]); 4] = [
    ("crash-helpers", &["shim.", "spawn."]),
    ("crash-shoald", &["shoald."]),
    ("crash-worker", &["worker."]),
    ("crash-manager", &["manager."]),
];

fn group(name: &str) -> Result<()> {
    let (_, prefixes) = GROUPS
        .iter()
        .find(|(group, _)| *group == name)
        .context("no such group")?;
    test_points(name, |point| {
        prefixes.iter().any(|prefix| point.starts_with(prefix))
    })
}

#[test]
fn every_point_has_one_group_and_an_action() -> Result<()> {
    let host = Host::new("crash-table", HostOptions::default())?;
    let points = host.crash_points()?;
    ensure!(
        points.iter().collect::<BTreeSet<_>>().len() == points.len(),
        "{points:?}"
    );
    for point in &points {
        ensure!(!actions(point)?.is_empty(), "{point} has no action");
        let groups = GROUPS
            .iter()
            .filter(|(_, prefixes)| prefixes.iter().any(|prefix| point.starts_with(prefix)))
            .count();
        ensure!(groups == 1, "{point} is in {groups} groups");
    }
    host.finish_bare()
}

#[test]
fn a_shim_or_a_spawner_is_killed_at_every_step() -> Result<()> {
    group("crash-helpers")
}

#[test]
fn shoald_is_killed_at_every_step_of_the_runtime() -> Result<()> {
    group("crash-shoald")
}

#[test]
fn shoald_is_killed_at_every_step_of_the_worker() -> Result<()> {
    group("crash-worker")
}

#[test]
fn shoald_is_killed_at_every_step_of_a_write() -> Result<()> {
    group("crash-manager")
}
