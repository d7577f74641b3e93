//! Benchmarks a node's network tables: applying 1,000 services at once, and changing one endpoint among them.
//!
//! The benchmark programs of the network library and the worker do this in private namespaces.

use super::programs::Lines;
use super::report::{Better, Figure, Report};
use anyhow::Result;
use std::path::Path;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let network = Lines::run("examples/tables", dist.join("shoal-net"))?;
    report.add(Figure {
        name: "1,000 services of 10 endpoints programmed",
        unit: "ms",
        goal: 300.0,
        better: Better::Less,
        samples: network.samples("whole "),
        remark: "VIPs, names and isolation, IPv4 and IPv6, from empty tables until the kernel has them and names are \
                 answered"
            .to_owned(),
    })?;
    let worker = Lines::run("examples/change", dist)?;
    let round_trip = worker.median("asking ")?;
    report.add(Figure {
        name: "one endpoint's change among 1,000 services of 10, from the worker's having it until the kernel has it",
        unit: "ms",
        goal: 2.0,
        better: Better::Less,
        // Subtract the round trip, which only this benchmark adds.
        samples: worker.samples("change ").into_iter().map(|time| time - round_trip).collect(),
        remark: format!(
            "kept on disk, in force in the kernel, names answered, and ready for the next one, in a worker with 100 tasks; \
             alone, its parts take: the disk {:.2} ms, kernel and names {:.2} ms. {round_trip:.2} ms for telling and asking are \
             taken off",
            worker.median("disk ")?,
            network.median("one ")?,
        ),
    })
}
