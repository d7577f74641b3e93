//! Kills the leader, the source and the target in each step of a backup, restore and move, and fills their disks.
//!
//! Gates hold an operation in a step: `shoal-data` does not start while its host has `/run/gate`, and the task
//! does not stop while its container has `/gate`.

mod disks;
mod losses;

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Host, HostOptions, Lan, WAIT_TIMEOUT, cluster_with, dist, finish, folder_store, leader, named, text,
    until, wait_nodes,
};
use std::{
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Child, Stdio},
};

/// Records its stop in the volume, so that a move must carry the very last write.
const TASK: &str = "trap 'touch /stopping; while [ -e /gate ]; do sleep 0.05; done; cp /data/file /data/at-stop; exit' TERM; \
    while :; do sleep 0.05; done";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Leader,
    Source,
    Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Copying,
    Stopping,
    Installing,
}

struct Cluster {
    hosts: Vec<Host>,
    writes: u32,
}

impl Cluster {
    fn new(lan: &Lan) -> Result<Self> {
        let mut hosts = cluster_with(lan, &["m1", "m2", "m3"], &["a", "b"], &HostOptions::default())?;
        folder_store(&hosts)?;
        let program = dist().join("dev/shoal-data").canonicalize()?;
        for host in &mut hosts[3..] {
            let helper = host.dir().join("helper");
            let script = format!(
                "#!/bin/sh\ntouch /run/started\nwhile [ -e /run/gate ]; do sleep 0.05; done\nexec {}\n",
                program.display()
            );
            std::fs::write(&helper, script)?;
            std::fs::set_permissions(&helper, std::fs::Permissions::from_mode(0o755))?;
            host.set_daemon_args(&["--data-helper", &helper.display().to_string()]);
            host.restart_daemon()?;
        }
        let flags = [
            "--mount",
            "source=data,target=/data",
            "--constraint",
            "node.role==worker",
            "--stop-signal",
            "TERM",
            "--stop-grace-period",
            "5m",
        ];
        hosts[0].create("db", &flags, &["sh", "-c", TASK])?;
        hosts[0].wait_volume("data", "Users", "db")?;
        Ok(Self { hosts, writes: 0 })
    }

    fn host(&mut self, name: &str) -> Result<&mut Host> {
        named(&mut self.hosts, name)
    }

    /// Writes a new value to the volume and returns it.
    fn write(&mut self) -> Result<String> {
        self.writes += 1;
        let script = format!("test ! -e /stopping; printf {} > /data/file; sync", self.writes);
        until("a write", WAIT_TIMEOUT, || {
            self.hosts[0].run_script("db.1", &script)
        })?;
        Ok(self.writes.to_string())
    }

    /// Runs an operation, cuts the victim's power in the step, and verifies the data once it is back.
    fn interrupt(&mut self, verb: &str, step: Step, victim: Victim) -> Result<()> {
        let saved = self.write()?;
        self.hosts[0].shoal(&["volume", "backup", "data"])?;
        let backups = self.hosts[0].backups("data")?.len();
        let latest = self.write()?;
        let source = text(&self.hosts[0].wait_volume("data", "Status", "available")?, "Node");
        let target = if source == "a" { "b" } else { "a" };
        let leader = leader(&self.hosts[0])?;
        let client = if leader == "m1" { "m2" } else { "m1" };
        let (args, worker) = match verb {
            "backup" => (["--consistency", "stop"], source.as_str()),
            "restore" => (["--node", target], target),
            _ => (["--to", target], target),
        };
        let run_dir = self.host(worker)?.external_path("/run".as_ref());
        drop(std::fs::remove_file(run_dir.join("started")));
        match step {
            Step::Copying => std::fs::write(run_dir.join("gate"), "")?,
            Step::Stopping | Step::Installing => drop(self.hosts[0].run_script("db.1", "touch /gate")?),
        }
        let pid = self.host(&source)?.shoal(&["ps", "--format", "{{.Pid}}"])?;
        let root = format!("/proc/{}/root", pid.trim());
        let mut command = self
            .host(client)?
            .shoal_command(&["volume", verb, args[0], args[1], "data"]);
        let mut process = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let mut messages = BufReader::new(process.stderr.take().context("no pipe")?)
            .lines()
            .map_while(Result::ok);
        let marker = if step == Step::Copying {
            run_dir.join("started")
        } else {
            format!("{root}/stopping").into()
        };
        wait_for_step(&marker, &mut process).with_context(|| Vec::from_iter(&mut messages).join("\n"))?;
        if step == Step::Installing {
            self.signal_daemon(target, "-STOP")?;
            std::fs::remove_file(format!("{root}/gate"))?;
            messages
                .find(|line| line.contains("putting the copy in place"))
                .context("the step was not shown")?;
        }

        let name = match victim {
            Victim::Leader => leader.as_str(),
            Victim::Source => source.as_str(),
            Victim::Target => target,
        };
        self.host(name)?.power_off()?;
        if step == Step::Installing && victim != Victim::Target {
            self.signal_daemon(target, "-CONT")?;
        }
        // The gates are gone if their host has lost power.
        drop([run_dir.join("gate"), format!("{root}/gate").into()].map(std::fs::remove_file));
        let messages: Vec<String> = messages.collect();
        let has_succeeded = process.wait()?.success();
        self.host(name)?.start_daemon()?;
        wait_nodes(&self.hosts[0], self.hosts.len())?;

        let needs_victim = victim == Victim::Target || (victim == Victim::Source && verb != "restore");
        ensure!(has_succeeded != needs_victim, "{messages:#?}");
        let node = if has_succeeded { worker } else { &source };
        let result = if has_succeeded { verb } else { "" };
        self.verify(
            result,
            node,
            if result == "restore" { &saved } else { &latest },
            backups,
        )
    }

    /// Verifies the state after the operation `completed`, or after a failed one if that is empty.
    fn verify(&self, completed: &str, node: &str, content: &str, earlier_backups: usize) -> Result<()> {
        let manager = &self.hosts[0];
        manager.wait_volume("data", "Node", node)?;
        until("a new task", WAIT_TIMEOUT, || {
            manager.run_script("db.1", "test ! -e /stopping")
        })?;
        manager.wait_content("db.1", "/data/file", content)?;
        if completed == "move" {
            manager.wait_content("db.1", "/data/at-stop", content)?;
        }
        ensure!(manager.backups("data")?.len() == earlier_backups + usize::from(completed == "backup"));
        // A node is refused as a target until the managers know that its outdated copy is set aside.
        until("the outdated copy to be set aside", WAIT_TIMEOUT, || {
            let other = manager.inspect("node", if node == "a" { "b" } else { "a" })?;
            let volumes = other["Description"]["Volumes"].as_array().context("no volumes")?;
            ensure!(volumes.iter().all(|name| name != "data"), "{volumes:?}");
            Ok(())
        })?;
        self.hosts[3..].iter().try_for_each(wait_for_cleanup)
    }

    fn signal_daemon(&mut self, name: &str, signal: &str) -> Result<()> {
        let host = self.host(name)?;
        host.signal(signal, &host.daemon_pid()?.to_string())
    }
}

/// Waits until the marker of a step exists. Kills the command otherwise, so that its output can be read.
fn wait_for_step(marker: &Path, command: &mut Child) -> Result<()> {
    until("the step", WAIT_TIMEOUT, || {
        Ok(std::fs::metadata(marker).map(drop)?)
    })
    .inspect_err(|_| drop(command.kill()))
}

/// Waits until the host has no temporary directory of an operation.
fn wait_for_cleanup(host: &Host) -> Result<()> {
    until("temporary files to be removed", WAIT_TIMEOUT, || {
        for entry in std::fs::read_dir(host.external_path(&host.state_dir().join("volumes")))? {
            let name = entry?.file_name();
            ensure!(
                !name.to_string_lossy().starts_with('.'),
                "{} has {name:?}",
                host.name()
            );
        }
        Ok(())
    })
}

fn interrupt_all(verb: &str, steps: &[Step], victims: &[Victim]) -> Result<()> {
    let lan = Lan::new()?;
    let mut cluster = Cluster::new(&lan)?;
    for step in steps {
        for victim in victims {
            cluster
                .interrupt(verb, *step, *victim)
                .with_context(|| format!("{victim:?} lost while {step:?}"))?;
        }
    }
    finish(cluster.hosts)
}

#[test]
fn an_interrupted_backup_is_repeated_or_reported() -> Result<()> {
    interrupt_all(
        "backup",
        &[Step::Copying, Step::Stopping],
        &[Victim::Leader, Victim::Source],
    )
}

#[test]
fn an_interrupted_move_loses_nothing() -> Result<()> {
    interrupt_all(
        "move",
        &[Step::Copying, Step::Stopping],
        &[Victim::Leader, Victim::Source, Victim::Target],
    )
}

#[test]
fn an_interrupted_restore_takes_effect_completely_or_not_at_all() -> Result<()> {
    interrupt_all(
        "restore",
        &[Step::Copying, Step::Stopping, Step::Installing],
        &[Victim::Leader, Victim::Source, Victim::Target],
    )
}
