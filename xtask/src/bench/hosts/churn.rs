//! Packets to and from a node with 500 tasks in an encrypted network, while tasks there come and go.
//!
//! Each change of a task changes the routes and the allowed IPs that the other node has for it.

use super::{Cluster, traffic::between};
use crate::bench::report::{Better, Figure, Report};
use anyhow::Result;
use shoal_tests::Datagrams;

const TASKS: usize = 500;

/// Tasks that are started and stopped in each round.
const CHANGED: usize = 50;
const ROUNDS: usize = 5;

pub(super) fn measure(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let manager = &cluster.hosts[0];
    manager.shoal(&["network", "create", "crowd"])?;
    let (from, to, _) = between(cluster, "crowd")?;
    let replicas = format!("--replicas={TASKS}");
    let flags = ["--network", "crowd", "--constraint=node.hostname==two", &replicas];
    cluster.sleepers("crowd", TASKS, &flags)?;
    let (mut samples, mut all) = (Vec::new(), 0);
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
        name: "packets lost to and from a node with 500 tasks while 50 more come and go",
        unit: "",
        goal: 0.0,
        better: Better::Less,
        samples,
        remark: format!("of {all} numbered UDP datagrams between containers on two hosts, encrypted"),
    })
}
