//! Benchmarks placements and worker sessions in large simulated clusters, using the managers' state machine.
//!
//! The simulator takes the measurements; this module reports them.

use super::{
    programs::Lines,
    report::{Better, Figure, Report},
};
use anyhow::Result;
use std::path::Path;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let samples = Lines::run(dist, "shoal-sim", "--placements")?.samples("");
    report.add(Figure {
        name: "Task placements on 5,000 nodes",
        unit: "/s",
        better: Better::More,
        samples,
        remark: "three managers".to_owned(),
    })
}

pub(crate) fn measure_sessions(dist: &Path, report: &mut Report) -> Result<()> {
    let lines = Lines::run(dist, "shoal-sim", "--sessions")?;
    report.add(Figure {
        name: "Delivery of one changed endpoint of 10,000 to 100 nodes",
        unit: "ms",
        better: Better::Less,
        samples: lines.samples("change "),
        remark: "three managers and all nodes share one thread".to_owned(),
    })?;
    report.add(Figure {
        name: "Longest step of a manager while 1,000 nodes reconnect",
        unit: "ms",
        better: Better::Less,
        samples: lines.samples("step "),
        remark: format!(
            "10,000 published endpoints, 100 sessions per step; all nodes caught up after {:.0} ms",
            lines.median("reconnect ")?
        ),
    })
}
