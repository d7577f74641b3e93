//! Benchmarks programming a node's network: applying 1,000 services at once, changing one endpoint among
//! them, and replacing the tasks of one large service.
//!
//! The benchmark programs of the network library and the worker do this in private namespaces.

use super::programs::Lines;
use super::report::{Better, Figure, Report};
use anyhow::Result;
use std::path::Path;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let network = Lines::run(dist, "tables", dist.join("shoal-net"))?;
    report.add(Figure {
        name: "Programming 1,000 services of 10 endpoints",
        unit: "ms",
        better: Better::Less,
        samples: network.samples("whole "),
        remark: "VIPs, DNS and isolation for IPv4 and IPv6, from empty tables".to_owned(),
    })?;
    let worker = Lines::run(dist, "change", dist)?;
    let round_trip = worker.median("asking ")?;
    report.add(Figure {
        name: "Applying one changed endpoint among 1,000 services",
        unit: "ms",
        better: Better::Less,
        // Subtract the round trip, which only this benchmark adds.
        samples: worker
            .samples("change ")
            .into_iter()
            .map(|time| time - round_trip)
            .collect(),
        remark: format!(
            "in a worker with 100 tasks; disk alone: {:.2} ms; kernel and DNS alone: {:.2} ms; excludes the \
             benchmark's own round trip of {round_trip:.2} ms",
            worker.median("disk ")?,
            network.median("one ")?,
        ),
    })?;
    for (size, label) in [(50, "50"), (500, "500"), (5_000, "5,000")] {
        report.add(Figure {
            name: &format!("CPU per replaced task and node, service of {label} endpoints"),
            unit: "ms",
            better: Better::Less,
            samples: worker.samples(&format!("replace-{size} ")),
            remark: format!(
                "worker and shoal-net, four updates per task and 80 per second, 20 other nodes, a published port, unencrypted; if the \
                 updates arrive at once: {:.2} ms; includes the benchmark's manager",
                worker.median(&format!("burst-{size} "))?,
            ),
        })?;
    }
    Ok(())
}
