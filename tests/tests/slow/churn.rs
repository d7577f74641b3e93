//! Creates, scales and removes services and kills containers, without affecting other services.
//! `SHOAL_CHURN_SECONDS` sets the duration.
//!
//! Clients query a healthy service throughout, and no request may fail. Afterwards addresses, names, VIPs,
//! rules and routes must match the store, and interfaces, namespaces, memory and files must be back at their
//! baseline.

mod equal;
mod snapshot;

use anyhow::{Context, Result, ensure};
use equal::{Checker, NETWORKS};
use shoal_tests::{Dice, HOST_V4, Hammer, Host, Outside, SLEEP, WAIT_TIMEOUT, text, until};
use snapshot::{Snapshot, Usage};
use std::{
    collections::BTreeMap,
    env,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// Number of random changes when `SHOAL_CHURN_SECONDS` is unset. A count rather than a duration, so that a slow
/// machine tests as much as a fast one.
const STEPS: usize = 800;

/// Number of churn services.
const SERVICES: usize = 6;

/// How many more open files `shoald` and `shoal-net` may each have than at the test's halfway point. Allows for
/// connections between them that are being opened or closed.
const MAX_EXTRA_FILES: usize = 8;

/// Allowed memory growth of `[shoald, shoal-net]` in the second half of the test, once caches have filled:
/// `MEMORY_KB` plus `MEMORY_PER_SERVICE_KB` for each service created. `shoald` normally grows by about 140 kB
/// per service for its history and log.
const MEMORY_KB: [u64; 2] = [3_000, 1_000];
const MEMORY_PER_SERVICE_KB: [u64; 2] = [150, 20];

#[test]
fn churn_affects_no_other_service_and_leaks_nothing() -> Result<()> {
    let half = match env::var("SHOAL_CHURN_SECONDS") {
        Ok(seconds) => Length::Time(Duration::from_secs(seconds.parse()?) / 2),
        Err(_) => Length::Steps(STEPS / 2),
    };
    let host = Host::with_busybox("churn")?;
    let outside = Outside::new(&host)?;
    for network in NETWORKS {
        host.shoal(&["network", "create", "--ipv6", network])?;
    }
    host.create_web("web", &["--network", "blue", "--replicas", "2", "-p", "8080:80"])?;
    host.create("asker", &["--network", "blue", "--network", "red"], &SLEEP)?;
    let client = host.task_net(&host.running("asker", 1)?[0])?;
    let vip = until("the service's address", WAIT_TIMEOUT, || {
        let found = client.lookup("web")?;
        ensure!(
            client.lookup("tasks.web")?.len() == 4,
            "its tasks do not resolve yet"
        );
        found.first().copied().context("no address")
    })?;
    let checker = Checker::new(&host, &client, &outside);
    checker.wait_consistent()?;
    let before = Snapshot::capture(&host)?;
    let settled = |description: &str| {
        until(description, WAIT_TIMEOUT, || {
            Snapshot::capture(&host)?.expect_same_as(&before)
        })
        .with_context(|| host.daemon_log())
    };
    // Warm up first, so that one-time allocations do not count as leaks.
    let mut dice = Dice::new(42);
    let mut churn = Churn::new(&host);
    for _ in 0..SERVICES * 3 {
        churn.step(&mut dice)?;
    }
    churn.remove_all()?;
    settled("the warm-up to leave nothing")?;
    let hammers = [
        Hammer::start(&client, &SocketAddr::new(vip, 80).to_string())?,
        Hammer::start(&outside.net, &format!("{HOST_V4}:8080"))?,
        Hammer::start(&host.net()?, "127.0.0.1:8080")?,
    ];
    churn.run(&mut dice, half, &checker)?;
    settled("the first half to leave nothing")?;
    let load = Usage::capture(&host)?;
    let created = churn.created;
    churn.run(&mut dice, half, &checker)?;
    settled("the second half to leave nothing")?;
    let created = churn.created - created;
    let allowed = [0, 1].map(|process| MEMORY_KB[process] + MEMORY_PER_SERVICE_KB[process] * created);
    until(
        "memory and open files to return to the baseline",
        WAIT_TIMEOUT,
        || Usage::capture(&host)?.expect_within(&load, MAX_EXTRA_FILES, allowed),
    )?;
    for hammer in hammers {
        hammer.finish()?;
    }
    host.finish()
}

#[derive(Clone, Copy)]
enum Length {
    Steps(usize),
    Time(Duration),
}

/// Generator of random service changes.
struct Churn<'a> {
    host: &'a Host,
    replicas: BTreeMap<usize, usize>,
    /// Total number of services created.
    created: u64,
}

impl<'a> Churn<'a> {
    fn new(host: &'a Host) -> Self {
        Self {
            host,
            replicas: BTreeMap::new(),
            created: 0,
        }
    }

    /// Runs for `length`, then checks consistency before and after removing the services.
    fn run(&mut self, dice: &mut Dice, length: Length, checker: &Checker<'_>) -> Result<()> {
        let started = Instant::now();
        let should_continue = |done: &usize| match length {
            Length::Steps(steps) => *done < steps,
            Length::Time(time) => started.elapsed() < time,
        };
        for _ in (0..).take_while(should_continue) {
            self.step(dice)?;
        }
        checker.wait_consistent()?;
        self.remove_all()?;
        checker.wait_consistent()
    }

    fn step(&mut self, dice: &mut Dice) -> Result<()> {
        let number = dice.roll(SERVICES);
        let name = format!("s{number}");
        if !self.replicas.contains_key(&number) {
            let port = format!("{}:80", equal::churn_port(number));
            let count = 1 + dice.roll(3);
            let networks = [&["blue"][..], &["red"], &["blue", "red"]][dice.roll(3)];
            let mut flags = vec![
                "-d",
                "--replicas",
                ["1", "2", "3"][count - 1],
                "--restart-delay",
                "0s",
            ];
            for network in networks {
                flags.extend(["--network", network]);
            }
            flags.extend([
                "-p",
                &port,
                "--update-monitor",
                "10ms",
                "--stop-grace-period",
                "1s",
            ]);
            self.host.create_web(&name, &flags)?;
            self.replicas.insert(number, count);
            self.created += 1;
            return Ok(());
        }
        match dice.roll(4) {
            0 => {
                self.host.shoal(&["service", "rm", &name])?;
                self.replicas.remove(&number);
            }
            1 => {
                let count = dice.roll(4);
                self.host
                    .shoal(&["service", "scale", "-d", &format!("{name}={count}")])?;
                self.replicas.insert(number, count);
            }
            2 => {
                let variable = format!("N={}", dice.roll(1000));
                let args = ["service", "update", "-q", "-d", "--env-add", &variable, &name];
                // This may interrupt an update in progress.
                self.host.shoal(&args)?;
            }
            _ => self.kill_one(&name, dice)?,
        }
        Ok(())
    }

    /// Kills a random container of the service, if it has any.
    fn kill_one(&self, name: &str, dice: &mut Dice) -> Result<()> {
        let rows = self.host.containers()?;
        let running: Vec<_> = rows
            .iter()
            .filter(|row| text(row, "Service") == name && text(row, "State") == "running")
            .collect();
        if !running.is_empty() {
            let pid = text(running[dice.roll(running.len())], "Pid");
            // It may already have exited.
            self.host.command("kill").args(["-9", &pid]).output()?;
        }
        Ok(())
    }

    /// Removes all churn services and waits until their containers are gone.
    fn remove_all(&mut self) -> Result<()> {
        for number in std::mem::take(&mut self.replicas).into_keys() {
            self.host.shoal(&["service", "rm", &format!("s{number}")])?;
        }
        until("their containers to go", WAIT_TIMEOUT, || {
            let rows = self.host.containers()?;
            ensure!(
                rows.iter()
                    .all(|row| ["web", "asker"].contains(&&*text(row, "Service"))),
                "{rows:#?}"
            );
            Ok(())
        })
    }
}
