//! One upgrade of a three-node cluster, under requests to a published port and to a VIP.
//!
//! After each node, the mixed cluster must accept writes through every manager and start a task on every
//! node.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Hammers, Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, finish, join, start_smooth, text, until, wait_nodes,
};
use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt, path::Path};

const REPLICAS: usize = 6;

/// A second stack, besides the web server: a task on each node with a volume, a secret and a health check.
const STACK: &str = "
services:
  agent:
    image: busybox:1
    command: [sh, -c, 'echo started >> /data/log; exec sleep 100000']
    stop_signal: KILL
    volumes: ['data:/data']
    secrets: [token]
    networks: [web]
    healthcheck: { test: [CMD, cat, /run/secrets/token], interval: 1s }
    deploy: { mode: global }
networks: { web: { external: true, name: smooth_default } }
volumes: { data: {} }
secrets: { token: { file: token } }
";

/// Runs the scenario and returns the number of requests, all of which were answered.
pub(super) fn run(old: &Path, new: &Path, managers: usize) -> Result<usize> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, old, managers)?;
    let published = start_smooth(&lan, &hosts, REPLICAS)?;
    hosts[0].write_file("/srv/app/compose.yaml", STACK)?;
    hosts[0].write_file("/srv/app/token", "secret")?;
    deploy(&hosts[0])?;
    let standalone = ["run", "-d", "--restart=always", "--stop-signal=KILL", "busybox:1"];
    hosts[0].shoal(&[&standalone[..], &SLEEP].concat())?;
    let mut clients = vec![Hammers::start(&lan.net, &published, 1)?];
    for host in &hosts {
        clients.push(start_internal_clients(host)?);
    }
    let before = containers(&hosts)?;

    for index in (0..hosts.len()).rev() {
        let name = hosts[index].name().to_owned();
        upgrade(&mut hosts[index], new).with_context(|| format!("upgrading {name}"))?;
        let checked = check_writes(&hosts[..managers]).and_then(|()| expect_containers(&hosts, &before));
        checked.with_context(|| format!("after upgrading {name}: {}", hosts[index].daemon_log()))?;
    }
    deploy(&hosts[0])?;
    expect_containers(&hosts, &before).context("after deploying the same stack again")?;
    // Check that the new programs can stop and replace tasks that the old ones started.
    hosts[0].shoal(&["service", "update", "-q", "--force", "smooth_web"])?;

    let (counts, lost): (Vec<_>, Vec<_>) = clients.into_iter().map(Hammers::finish).unzip();
    let (answered, lost) = (counts.iter().sum(), lost.concat());
    ensure!(
        lost.is_empty(),
        "{} requests were lost, {answered} answered: {lost:#?}",
        lost.len()
    );
    finish(hosts)?;
    Ok(answered)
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
            None => host.shoal(&["cluster", "init"])?,
            Some(first) if hosts.len() < managers => join(&host, first, "manager")?,
            Some(first) => join(&host, first, "worker")?,
        };
        hosts.push(host);
    }
    wait_nodes(&hosts[0], hosts.len())?;
    Ok(hosts)
}

fn deploy(manager: &Host) -> Result<()> {
    let args = ["stack", "deploy", "-q", "-c", "/srv/app/compose.yaml", "app"];
    manager.shoal(&args).map(drop)
}

/// Starts clients that send requests to the web server's VIP from inside this host's `app_agent` task.
fn start_internal_clients(host: &Host) -> Result<Hammers> {
    let rows = host.containers()?;
    let agent = rows.iter().find(|row| row.to_string().contains("app_agent"));
    let net = host.task_net(&text(agent.context("no agent")?, "Task"))?;
    let address = until("the virtual address", WAIT_TIMEOUT, || {
        let address = format!("{}:80", net.lookup("smooth_web")?.first().context("no address")?);
        net.get(&address).map(|_| address)
    })?;
    Hammers::start(&net, &[address], 1)
}

/// Replaces the programs and restarts the daemon, as a package upgrade does. Waits until the new `shoal-net`
/// and `shoal-docker` run too.
fn upgrade(host: &mut Host, programs: &Path) -> Result<()> {
    host.install_programs(programs)?;
    host.restart_daemon()?;
    for helper in ["shoal-net", "shoal-docker"] {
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

/// Returns the id and process id of every running container.
fn containers(hosts: &[Host]) -> Result<BTreeSet<(String, String)>> {
    let rows = hosts.iter().map(Host::containers).collect::<Result<Vec<_>>>()?;
    let rows = rows.iter().flatten();
    Ok(rows.map(|row| (text(row, "ID"), text(row, "Pid"))).collect())
}

fn expect_containers(hosts: &[Host], before: &BTreeSet<(String, String)>) -> Result<()> {
    until("the probe's containers to be gone", WAIT_TIMEOUT, || {
        let now = containers(hosts)?;
        ensure!(now == *before, "the containers {before:#?} became {now:#?}");
        Ok(())
    })?;
    for (service, count) in [("smooth_web", REPLICAS), ("app_agent", hosts.len())] {
        let tasks = hosts[0].tasks(service)?;
        ensure!(tasks.len() == count, "{service} has new tasks: {tasks:#?}");
    }
    Ok(())
}
