//! Measures how an image that one worker has reaches all nodes, and how many copies the busiest node sends.
//!
//! The copies are counted on each host's link, so they include relayed data and protocol overhead.

use super::large::{LargeCluster, OPERATION_TIMEOUT, size};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, is_running, until};
use std::{path::Path, time::Instant};

const IMAGE: &str = "large:1";

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let nodes = size("SHOAL_BENCH_DISTRIBUTION_NODES", 20)?;
    let megabytes = size("SHOAL_BENCH_DISTRIBUTION_MB", 300)?;
    let cluster = LargeCluster::new(dist, nodes)?;
    let manager = &cluster.hosts[0];
    let origin = &cluster.hosts[nodes - 1];
    let image_bytes = origin.import_random(IMAGE, u64::try_from(megabytes)? * 1_000_000)?;
    manager.shoal(&["image", "tag", "--node", origin.name(), IMAGE, IMAGE])?;
    let sent = || {
        cluster
            .hosts
            .iter()
            .map(Host::bytes_sent)
            .collect::<Result<Vec<_>>>()
    };
    let before = sent()?;
    let start = Instant::now();
    let create = format!(
        "service create -d --name all --mode global --network none --stop-signal KILL {IMAGE} sleep 1000000"
    );
    manager.shoal(&create.split(' ').collect::<Vec<_>>())?;
    until("a task on every node", OPERATION_TIMEOUT, || {
        let running = manager.tasks("all")?.into_iter().filter(is_running).count();
        ensure!(running == nodes, "{running} of {nodes} run");
        Ok(())
    })?;
    let seconds = start.elapsed().as_secs_f64();
    let most = sent()?
        .into_iter()
        .zip(before)
        .map(|(after, before)| after - before)
        .max();
    let copies = most.context("no hosts")? as f64 / image_bytes as f64;
    cluster.ensure_stable()?;
    report.add(Figure {
        name: &format!("An image of {megabytes} MB from one worker to {nodes} nodes"),
        unit: "s",
        better: Better::Less,
        samples: vec![seconds],
        remark: "until a task runs on every node; one layer of random data".to_owned(),
    })?;
    report.add(Figure {
        name: "Most data sent by one node, relative to that image",
        unit: "×",
        better: Better::Less,
        samples: vec![copies],
        remark: "all traffic on the node's link".to_owned(),
    })?;
    cluster.finish()
}
