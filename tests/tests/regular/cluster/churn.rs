//! Task churn and daemon restarts on three hosts, for `SHOAL_CHURN_SECONDS`.
//!
//! Long-lived containers must lose no packets, and afterwards every node's network must match the store.

use super::{
    cluster,
    encrypted::{create, wait_all_reachable},
    finish, spread,
};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Datagrams, Dice, Host, Lan, WAIT_TIMEOUT, until};
use std::{
    env,
    time::{Duration, Instant},
};

/// Default duration, as in `make test-hosts`. Use ten minutes for a manual run.
const SECONDS: u64 = 10;

const SERVICES: [&str; 3] = ["red", "green", "blue"];

#[test]
fn churn_loses_no_packets_and_converges() -> Result<()> {
    let seconds = env::var("SHOAL_CHURN_SECONDS").map_or(Ok(SECONDS), |text| text.parse())?;
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two", "three"])?;
    hosts[0].shoal(&["network", "create", "back"])?;
    let nets = create(&hosts, "back")?;
    wait_all_reachable(&nets, "web-back")?;
    let flags = [
        "--network",
        "back",
        "-p",
        "80",
        "--update-monitor=10ms",
        "--update-parallelism=0",
    ];
    for name in SERVICES {
        hosts[0].create_web(name, &flags)?;
    }
    let flows = (0..3).map(|from| Datagrams::start(&nets[from], &nets[(from + 1) % 3]));
    let flows: Vec<_> = flows.collect::<Result<_>>()?;

    let mut dice = Dice::new(7);
    let mut replicas = [1; SERVICES.len()];
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        let number = dice.roll(SERVICES.len());
        let name = SERVICES[number];
        match dice.roll(8) {
            // Restart the manager. The workers reconnect and receive the changes that they missed.
            0 => hosts[0].restart_daemon()?,
            1 | 2 => drop(hosts[0].shoal(&["service", "update", "-q", "--force", name])?),
            _ => {
                replicas[number] = 1 + dice.roll(6);
                hosts[0].shoal(&["service", "scale", &format!("{name}={}", replicas[number])])?;
            }
        }
    }

    for flow in flows {
        let count = flow.finish()?;
        ensure!(count.sent > 0 && count.lost == 0, "{count:?}");
    }
    until("all nodes to match the store", WAIT_TIMEOUT, || {
        hosts[0].shoal(&["network", "verify"])
    })?;
    for (name, count) in SERVICES.into_iter().zip(replicas) {
        spread(&hosts[0], name, count)?;
        for net in &nets {
            until(&format!("all tasks of {name} to respond"), WAIT_TIMEOUT, || {
                let vip = net.lookup(name)?.pop().context("no address")?;
                let pages = Host::pages(net, &format!("{vip}:80"), 5 * count)?;
                let tasks = net.lookup(&format!("tasks.{name}"))?;
                ensure!(
                    pages.len() == count && tasks.len() == count,
                    "{pages:?} at {tasks:?}"
                );
                Ok(())
            })?;
        }
    }
    finish(hosts)
}
