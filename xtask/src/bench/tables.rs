//! Benchmarks programming a node's network: applying 1,000 services at once, and changing one endpoint among
//! them.
//!
//! The benchmark programs of the network library and the worker do this in private namespaces.

use super::programs::Lines;
use super::report::{Better, Figure, Report};
use anyhow::Result;
use std::path::Path;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let network = Lines::run("examples/tables", dist.join("shoal-net"))?;
    report.add(Figure {
        name: "Programming 1,000 services of 10 endpoints",
        unit: "ms",
        better: Better::Less,
        samples: network.samples("whole "),
        remark: "VIPs, DNS and isolation for IPv4 and IPv6, from empty tables".to_owned(),
    })?;
    let worker = Lines::run("examples/change", dist)?;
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
    })
}
