//! Crosses each kind of data with each way to lose sight of it. In every cell the task gets its data or waits, and
//! the newest backup has that data.
//!
//! A task that starts without `/data/id` writes a new random one, so an empty start changes that file.

use anyhow::{Context, Result, ensure};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_tests::{Host, Lan, Restic, WAIT_TIMEOUT, cluster, finish, folder_store, join, nodes, text, until};
use std::path::PathBuf;

#[derive(Clone, Copy, Debug)]
enum Mode {
    Replicated,
    Job,
    Global,
}

/// A service, the source of its mount, the name of its data in the cluster, and its mode.
const KINDS: [(&str, &str, &str, Mode); 6] = [
    ("named", "named", "app_named", Mode::Replicated),
    ("bound", "bound", "app_bound", Mode::Replicated),
    ("project", "./project", "/srv/app/project", Mode::Replicated),
    ("host", "/srv/host", "/srv/host", Mode::Replicated),
    ("job", "job", "app_job", Mode::Job),
    ("global", "global", "app_global", Mode::Global),
];

type Loss = fn(&mut Site) -> Result<()>;

const LOSSES: [(&str, Loss); 6] = [
    ("late disk", Site::boot_without_disk),
    ("scale to zero", Site::scale_to_zero),
    ("prune", Site::prune),
    ("stack rm", Site::remove_stack),
    ("rejoin", Site::rejoin),
    ("cluster restore", Site::restore_cluster),
];

/// Only the newest backup stays, so a single backup of empty data would expire all good ones.
const STACK_HEAD: &str = "
x-shoal: {backup: {to: far, every: 15s, keep: {last: 1}}}
volumes: {named: {}, job: {}, global: {}, bound: {driver_opts: {type: none, o: bind, device: /srv/bound}}}
services:
";

/// Two managers. The data is on `two`, and `one` is free to take the tasks.
struct Site {
    one: Host,
    two: Host,
    /// The lost first manager, whose directory has the store.
    lost: Option<Host>,
    store: PathBuf,
    lan: Lan,
}

#[test]
fn every_kind_of_data_survives_every_way_to_lose_sight_of_it() -> Result<()> {
    let mut site = Site::new()?;
    let ids = site.ids()?;
    site.check_backups(&ids)?;
    for (name, loss) in LOSSES {
        loss(&mut site).context(name)?;
        let found = site.ids().context(name)?;
        ensure!(found == ids, "{name}: expected {ids:?}, found {found:?}");
        site.check_backups(&ids).context(name)?;
    }
    finish(vec![site.two, site.one])
}

impl Site {
    fn new() -> Result<Self> {
        let lan = Lan::new()?;
        let mut hosts = cluster(&lan, &["one", "two"], &[])?;
        let store = folder_store(&hosts)?;
        let two = hosts.remove(1);
        let one = hosts.remove(0);
        for host in [&one, &two] {
            host.run("mkdir", "-p /srv/bound /srv/host")?;
        }
        let site = Self {
            one,
            two,
            lost: None,
            store,
            lan,
        };
        site.one
            .shoal(&["node", "update", "--availability", "pause", "one"])?;
        site.deploy(true)?;
        site.ids()?;
        site.one
            .shoal(&["node", "update", "--availability", "active", "one"])?;
        Ok(site)
    }

    /// Deploys the stack. If it is not active, no task runs once the job has completed.
    fn deploy(&self, is_active: bool) -> Result<()> {
        if !is_active {
            // The deploy would wait for the running job.
            self.one.shoal(&["service", "scale", "--detach", "app_job=0"])?;
        }
        let mut stack = STACK_HEAD.to_owned();
        let (replicas, seconds, host) = if is_active {
            (1, 9999, "two")
        } else {
            (0, 0, "none")
        };
        for (service, source, _, mode) in KINDS {
            let deploy = match mode {
                Mode::Replicated => format!("replicas: {replicas}"),
                Mode::Job => "mode: replicated-job".to_owned(),
                Mode::Global => format!("mode: global, placement: {{constraints: [node.hostname=={host}]}}"),
            };
            stack += &format!(
                "  {service}: {{image: 'busybox:1', stop_signal: KILL, volumes: ['{source}:/data'], deploy: {{{deploy}}}, \
                 command: [sh, -c, 'test -e /data/id || cat /proc/sys/kernel/random/uuid >/data/id; sleep {seconds}']}}\n"
            );
        }
        self.two.write_file("/srv/app/compose.yaml", stack)?;
        self.two.shoal(&[
            "stack",
            "deploy",
            "--detach",
            "-c",
            "/srv/app/compose.yaml",
            "app",
        ])?;
        if !is_active {
            for (service, ..) in KINDS {
                self.one.wait_running(&format!("app_{service}"), 0)?;
            }
        }
        Ok(())
    }

    /// Waits until all services run, and returns their `/data/id`.
    fn ids(&self) -> Result<Vec<String>> {
        let read = |service: &str| {
            until(&format!("the data of {service}"), WAIT_TIMEOUT * 2, || {
                let tasks = self.one.running(&format!("app_{service}"), 1)?;
                self.one.run_script(&tasks[0], "grep . /data/id")
            })
        };
        KINDS.iter().map(|(service, ..)| read(service)).collect()
    }

    fn check_backups(&self, ids: &[String]) -> Result<()> {
        for ((_, _, name, _), id) in KINDS.iter().zip(ids) {
            let password = self
                .one
                .shoal(&["backup", "store", "password", "--volume", name, "far"])?;
            let path = shoal_core::data::volumes::backups::repository_path(name, 1);
            let restic = Restic::folder(&self.store.join(path), password.trim());
            until(&format!("a backup of {name}"), WAIT_TIMEOUT * 3, || {
                let found = restic.run(&["dump", "latest", "/_data/id"])?;
                ensure!(found == *id, "expected {id}, found {found}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Runs `during` while `two` has empty directories in place of its data. Every task must then wait, and no backup
    /// may be made or expire.
    fn without_disk(&mut self, during: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let volumes = self.two.state_dir().join("volumes").display().to_string();
        let dirs = [volumes.as_str(), "/srv/bound", "/srv/host", "/srv/app/project"];
        for dir in dirs {
            // Like an unmount, the swap leaves no moment in which a scheduled backup could create the missing directory.
            let [data, empty] =
                [dir, &format!("{dir}.disk")].map(|path| self.two.external_path(path.as_ref()));
            std::fs::create_dir(&empty)?;
            renameat_with(CWD, &data, CWD, &empty, RenameFlags::EXCHANGE)?;
        }
        during(self)?;
        self.wait_for_all("is missing on its node")?;
        for (_, _, name, _) in KINDS {
            let before = self.one.backups(name)?;
            self.one.shoal_fails(1, &["volume", "backup", name])?;
            let after = self.one.backups(name)?;
            ensure!(
                !after.is_empty() && after.last() == before.last(),
                "{name}: {before:?}, {after:?}"
            );
        }
        // Replacing a directory fails unless it is still empty.
        dirs.iter()
            .try_for_each(|dir| self.two.run("mv", &format!("-T {dir}.disk {dir}")).map(drop))
    }

    fn wait_for_all(&self, reason: &str) -> Result<()> {
        KINDS.iter().try_for_each(|(service, ..)| {
            until(&format!("{service} to wait"), WAIT_TIMEOUT * 2, || {
                let why = self.one.shoal(&["service", "why", &format!("app_{service}")])?;
                ensure!(why.contains(reason), "{why}");
                Ok(())
            })
        })
    }

    fn boot_without_disk(&mut self) -> Result<()> {
        self.two.power_off()?;
        self.two.power_on()?;
        self.without_disk(|site| site.two.start_daemon())
    }

    fn scale_to_zero(&mut self) -> Result<()> {
        self.deploy(false)?;
        self.two.restart_daemon()?;
        shoal_tests::wait_nodes(&self.one, 2)?;
        self.deploy(true)
    }

    fn prune(&mut self) -> Result<()> {
        self.deploy(false)?;
        self.two.shoal(&["volume", "prune", "--all", "--force"])?;
        self.two
            .shoal(&["system", "prune", "--all", "--volumes", "--force"])?;
        self.deploy(true)
    }

    fn remove_stack(&mut self) -> Result<()> {
        self.one.shoal(&["stack", "rm", "--detach=false", "app"])?;
        self.one.shoal(&["volume", "create", "app_named"])?;
        self.without_disk(|site| site.deploy(true))?;
        self.one.shoal(&["volume", "rm", "app_named"]).map(drop)
    }

    fn rejoin(&mut self) -> Result<()> {
        let old = text(&nodes(&self.one)?["two"], "ID");
        self.one.shoal(&["node", "demote", "two"])?;
        until("the demotion", WAIT_TIMEOUT, || {
            self.two.shoal(&["cluster", "leave"])
        })?;
        self.without_disk(|site| join(&site.two, &site.one, "worker").map(drop))?;
        self.one.shoal(&["node", "rm", &old]).map(drop)
    }

    fn restore_cluster(&mut self) -> Result<()> {
        let old = text(&nodes(&self.one)?["two"], "ID");
        self.one.shoal(&["cluster", "backup", "--to", "far"])?;
        self.one.power_off()?;
        self.two.power_off()?;
        self.lost = Some(std::mem::replace(&mut self.one, self.lan.host("one")?));
        self.two = self.lan.host("two")?;
        for host in [&self.one, &self.two] {
            host.mount_shared(&self.store)?;
            host.run("mkdir", "-p /srv/bound")?;
        }
        self.one
            .write_file("/root/password", shoal_tests::STORE_PASSWORD)?;
        let store = self.store.display().to_string();
        self.one
            .shoal(&["cluster", "restore", &store, "--password-file", "/root/password"])?;
        join(&self.two, &self.one, "worker")?;
        self.one.shoal(&["cluster", "resume", "--force"])?;
        self.wait_for_all("which is not reachable")?;
        self.one.shoal(&["volume", "recover", "--all"])?;
        self.one.shoal(&["node", "rm", &old]).map(drop)
    }
}
