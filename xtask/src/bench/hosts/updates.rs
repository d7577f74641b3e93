//! Counts lost requests while a service of ten replicas is updated under 1,000 requests a second.
//!
//! Half of the clients connect for each request and the others keep their connection. They cycle through all
//! three hosts.

use super::Cluster;
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{Hammers, start_smooth};

const REPLICAS: usize = 10;

/// Number of clients, each sending 50 requests a second.
const CLIENTS: usize = 20;

/// Number of updates per update order, each followed by a rollback.
const ROUNDS: usize = 3;

pub(super) fn measure(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let host = &cluster.hosts[0];
    let addresses = start_smooth(&cluster.lan, &cluster.hosts, REPLICAS)?;
    let addresses: Vec<String> = addresses.into_iter().cycle().take(CLIENTS / 2).collect();
    let mut lost = Vec::new();
    let mut all = 0;
    let mut slowest = 0.0_f64;
    for round in 0..ROUNDS {
        for order in ["stop-first", "start-first"] {
            let clients = Hammers::start(&cluster.lan.net, &addresses, 1)?;
            let order = format!("--update-order={order}");
            let color = format!("--env-add=ROUND={round}");
            host.shoal(&["service", "update", "-q", &order, &color, "smooth_web"])?;
            host.shoal(&["service", "rollback", "-q", "smooth_web"])?;
            slowest = slowest.max(clients.max_latency().as_secs_f64());
            let (answered, failures) = clients.finish();
            ensure!(answered > 0, "nothing was answered");
            for failure in &failures {
                eprintln!("xtask: lost: {failure}");
            }
            all += answered + failures.len();
            lost.push(f64::from(u32::try_from(failures.len())?));
        }
    }
    host.shoal(&["stack", "rm", "--detach=false", "smooth"])?;
    report.add(Figure {
        name: "Requests lost while 10 replicas are updated and rolled back",
        unit: "",
        better: Better::Less,
        samples: lost,
        remark: format!(
            "of {all} at 1,000 per second through the published ports, half on persistent connections, with both \
             update orders; slowest response: {slowest:.2} s"
        ),
    })
}
