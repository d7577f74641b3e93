//! Measures packet loss to and from a node with 500 tasks in an encrypted network, while tasks on it start
//! and stop.
//!
//! Each start or stop changes the routes and WireGuard allowed IPs that the other node has for this one.

use super::{Cluster, traffic::start_pair};
use crate::bench::report::{Better, Figure, Report};
use anyhow::Result;
use shoal_tests::Datagrams;

const TASKS: usize = 500;

/// Number of tasks started and stopped in each round.
const CHANGED: usize = 50;
const ROUNDS: usize = 5;

pub(super) fn measure(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let manager = &cluster.hosts[0];
    manager.shoal(&["network", "create", "crowd"])?;
    let (from, to, _) = start_pair(cluster, "crowd")?;
    let replicas = format!("--replicas={TASKS}");
    let flags = ["--network", "crowd", "--constraint=node.hostname==two", &replicas];
    cluster.create_sleepers("crowd", TASKS, &flags)?;
    let mut samples = Vec::new();
    let mut all = 0;
    for _ in 0..ROUNDS {
        let flows = [Datagrams::start(&from, &to)?, Datagrams::start(&to, &from)?];
        for count in [TASKS + CHANGED, TASKS] {
            manager.shoal(&["service", "scale", &format!("crowd={count}")])?;
            manager.running("crowd", count)?;
        }
        let mut lost = 0;
        for flow in flows {
            let count = flow.finish()?;
            all += count.sent;
            lost += count.lost;
        }
        samples.push(f64::from(lost));
    }
    manager.shoal(&["service", "rm", "--detach=false", "crowd"])?;
    report.add(Figure {
        name: "Packets lost on a node with 500 tasks while 50 more start and stop",
        unit: "",
        better: Better::Less,
        samples,
        remark: format!("of {all} encrypted UDP datagrams between two hosts"),
    })
}
