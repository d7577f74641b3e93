//! Takes a three-node cluster through an upgrade, a deploy, a downgrade, a second upgrade and its finalisation.
//!
//! After each node, the mixed cluster must accept writes through every manager and start a task on every node. After each
//! stage, the backups and the scheduled job must continue.

use super::workload::{Totals, Workload, stored_rows};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{
    Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, finish, join, nodes, text, until, wait_nodes,
};
use std::{fs, os::unix::fs::MetadataExt, path::Path};

const FINALIZE: [&str; 2] = ["cluster", "finalize"];
const BACK_UP_CLUSTER: [&str; 3] = ["cluster", "backup", "--to=far"];
const BACK_UP_SPARE: [&str; 4] = ["volume", "backup", "--to=far", "spare"];

struct Scenario {
    hosts: Vec<Host>,
    /// The first hosts are the managers.
    managers: usize,
    workload: Workload,
}

/// Runs the scenario with the programs in the directories `old` and `new`.
pub(super) fn run(old: &Path, new: &Path, managers: usize) -> Result<Totals> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, old, managers)?;
    let workload = Workload::start(&lan, &mut hosts)?;
    let mut scenario = Scenario {
        hosts,
        managers,
        workload,
    };
    let mut backups = vec![scenario.next_backup().context("before the upgrade")?];

    scenario.workload.start_cache(&scenario.hosts)?;
    scenario.install(new, &[2]).context("upgrade")?;
    if managers > 1 {
        let refusal = scenario.hosts[2].shoal_fails(1, &FINALIZE)?;
        ensure!(refusal.contains("older version"), "{refusal}");
    }
    scenario.install(new, &[1, 0]).context("upgrade")?;
    scenario.expect_pending()?;
    scenario
        .workload
        .deploy(&scenario.hosts, "upgraded")
        .context("deploy")?;
    backups.push(scenario.next_backup().context("after the upgrade")?);

    scenario.back_up_spare()?;

    scenario.install(old, &[0, 1, 2]).context("downgrade")?;
    scenario
        .workload
        .deploy(&scenario.hosts, "downgraded")
        .context("deploy after the downgrade")?;
    backups.push(scenario.next_backup().context("after the downgrade")?);

    scenario.use_spare_after_downgrade()?;

    scenario.install(new, &[2, 1, 0]).context("second upgrade")?;
    scenario.expect_pending()?;
    // The nodes accept the volume that the old release has restored and moved.
    scenario.hosts[0].shoal(&BACK_UP_SPARE)?;
    scenario.finalize().context("finalisation")?;
    backups.push(scenario.next_backup().context("after the finalisation")?);
    scenario.finish(&backups)
}

impl Scenario {
    /// Installs the programs on these hosts, one after the other.
    fn install(&mut self, programs: &Path, order: &[usize]) -> Result<()> {
        for &index in order {
            eprintln!(
                "xtask: installing {} on {}",
                programs.display(),
                self.hosts[index].name()
            );
            let result = install(&mut self.hosts[index], programs)
                .and_then(|()| check_writes(&self.hosts[..self.managers]))
                .and_then(|()| self.workload.expect_no_restart(&self.hosts));
            let host = &self.hosts[index];
            result.with_context(|| format!("on {}: {}", host.name(), host.daemon_log()))?;
        }
        Ok(())
    }

    /// Waits for a backup that starts after this call. Returns its id, and the number of rows that it must have.
    fn next_backup(&mut self) -> Result<(String, usize)> {
        // The first one may have started earlier.
        Workload::expect_progress(&mut self.hosts)?;
        let rows = stored_rows(&self.hosts[0])?;
        Workload::expect_progress(&mut self.hosts)?;
        Ok((self.hosts[0].backups("app_db")?.pop().context("no backup")?, rows))
    }

    /// Backs up the cluster, and a volume that no task uses.
    fn back_up_spare(&self) -> Result<()> {
        let manager = &self.hosts[0];
        manager.shoal(&[
            "run",
            "--rm",
            "-v",
            "spare:/data",
            "busybox:1",
            "sh",
            "-c",
            "echo kept >/data/file",
        ])?;
        until("the volume to be reported", WAIT_TIMEOUT, || {
            manager.shoal(&BACK_UP_SPARE)
        })?;
        manager.shoal(&BACK_UP_CLUSTER).map(drop)
    }

    /// Has the old release restore and move the spare volume, and checks that its cluster backup counts as the newest.
    fn use_spare_after_downgrade(&self) -> Result<()> {
        let manager = &self.hosts[0];
        manager.shoal(&["volume", "restore", "spare"])?;
        manager.shoal(&["volume", "move", "spare", "--to", "three"])?;
        let list = ["backup", "ls", "-q", "--cluster"];
        let before = manager.shoal(&list)?;
        manager.shoal(&BACK_UP_CLUSTER)?;
        let after = manager.shoal(&list)?;
        ensure!(
            after.starts_with(&before) && after != before,
            "{before} became {after}"
        );
        Ok(())
    }

    /// Checks that the upgraded cluster keeps the old format, and names the step that ends this.
    fn expect_pending(&self) -> Result<()> {
        let manager = &self.hosts[0];
        until("all nodes to report the new release", WAIT_TIMEOUT, || {
            let status = upgrade_status(manager)?;
            ensure!(
                status["Pending"] == true && status["FinalizesInSeconds"].is_u64(),
                "{status}"
            );
            Ok(())
        })?;
        let info = manager.shoal(&["cluster", "info"])?;
        ensure!(info.contains("shoal cluster finalize"), "{info}");
        // The last host may be a worker.
        let commit = self.hosts[2].shoal(&["version", "--format={{.Server.GitCommit}}"])?;
        let rows = nodes(manager)?;
        ensure!(
            rows.values().all(|row| text(row, "GitCommit") == commit.trim()),
            "{rows:#?}"
        );
        Ok(())
    }

    /// Finalises the upgrade through the last manager, and checks that what the old release has recorded is still there.
    fn finalize(&mut self) -> Result<()> {
        let output = self.hosts[self.managers - 1].shoal(&FINALIZE)?;
        ensure!(
            output.contains("cache on ") && !output.contains("not reported"),
            "{output}"
        );
        for manager in &self.hosts[..self.managers] {
            let status = upgrade_status(manager)?;
            ensure!(status["Pending"] == false, "{status}");
        }
        let manager = &self.hosts[0];
        until("the database's identity", WAIT_TIMEOUT, || {
            let data = manager.inspect("node", "two")?["Description"]["Data"].to_string();
            ensure!(data.contains("app_db"), "{data}");
            Ok(())
        })?;
        until("the outcome of the running revision", WAIT_TIMEOUT, || {
            let outcomes = stored_outcomes(manager)?;
            ensure!(outcomes.starts_with("good"), "{outcomes}");
            Ok(())
        })?;
        let first = manager.backups("app_db")?.remove(0);
        manager.shoal(&["backup", "pin", "app_db", "--backup", &first])?;
        check_writes(&self.hosts[..self.managers])?;
        self.workload.expect_no_restart(&self.hosts)?;
        self.workload.expect_kept_cache(&self.hosts)
    }

    /// Stops the load, and restores a backup of each stage.
    fn finish(mut self, backups: &[(String, usize)]) -> Result<Totals> {
        self.workload.expect_no_restart(&self.hosts)?;
        // Check that the new programs can stop and replace tasks that the old ones started.
        self.hosts[0].shoal(&["service", "update", "-q", "--force", "smooth_web"])?;
        let totals = self.workload.finish(&mut self.hosts)?;
        for (backup, expected) in backups {
            let rows = Workload::rows_in_backup(&self.hosts[0], backup)?;
            ensure!(rows >= *expected, "backup {backup} has {rows} of {expected} rows");
        }
        finish(self.hosts)?;
        Ok(totals)
    }
}

fn cluster(lan: &Lan, programs: &Path, managers: usize) -> Result<Vec<Host>> {
    let mut hosts: Vec<Host> = Vec::new();
    for name in ["one", "two", "three"] {
        let options = HostOptions {
            dev: false,
            ..HostOptions::default()
        };
        let mut host = Host::new(name, options)?;
        lan.join(&host)?;
        host.install_programs(programs)?;
        host.start_daemon()?;
        host.load_busybox()?;
        match hosts.first() {
            // The manual asks for this on slow machines. Here, three hosts run unoptimised programs on shared cores.
            None => host.shoal(&["cluster", "init", "--dispatcher-heartbeat=5s"])?,
            Some(first) if hosts.len() < managers => join(&host, first, "manager")?,
            Some(first) => join(&host, first, "worker")?,
        };
        hosts.push(host);
    }
    wait_nodes(&hosts[0], hosts.len())?;
    Ok(hosts)
}

/// Replaces the programs and restarts the daemon, as a package does. Waits until the helpers are replaced too.
fn install(host: &mut Host, programs: &Path) -> Result<()> {
    host.install_programs(programs)?;
    host.restart_daemon()?;
    for helper in ["shoal-net", "shoal-docker", "shoal-http"] {
        until(&format!("the new {helper}"), WAIT_TIMEOUT, || {
            let mut programs = host
                .processes(helper)?
                .into_iter()
                .map(|pid| format!("/proc/{pid}/exe"));
            let is_installed = |path| fs::metadata(path).is_ok_and(|file| file.nlink() > 0);
            ensure!(programs.any(is_installed), "only the old program runs");
            Ok(())
        })?;
    }
    Ok(())
}

fn check_writes(managers: &[Host]) -> Result<()> {
    for manager in managers {
        wait_nodes(manager, 3)?;
        manager.create("probe", &["--mode=global", "--network", "smooth_default"], &SLEEP)?;
        for task in manager.running("probe", 3)? {
            manager.shoal(&["exec", &task, "wget", "-qO-", "http://smooth_web/"])?;
        }
        manager.shoal(&["service", "rm", "probe"])?;
    }
    Ok(())
}

/// Returns the outcomes of a service's revisions, newest first.
fn stored_outcomes(manager: &Host) -> Result<String> {
    manager.shoal(&["service", "history", "--format={{.Outcome}}", "smooth_web"])
}

fn upgrade_status(manager: &Host) -> Result<Value> {
    Ok(serde_json::from_str(&manager.shoal(&[
        "cluster",
        "info",
        "--format={{json .Upgrade}}",
    ])?)?)
}
