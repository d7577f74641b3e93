//! Benchmarks placements and worker sessions in large simulated clusters, using the managers' state machine.
//!
//! The simulator takes the measurements; this module reports them.

use super::{
    programs::Lines,
    report::{Better, Figure, Report},
};
use anyhow::Result;

pub(crate) fn measure(report: &mut Report) -> Result<()> {
    let samples = Lines::run("shoal-sim", "--placements")?.samples("");
    report.add(Figure {
        name: "simulated placements a second, 5,000 nodes, three members",
        unit: "/s",
        goal: 10_000.0,
        better: Better::More,
        samples,
        remark: "no network and no disk: what the machine itself allows".to_owned(),
    })
}

pub(crate) fn measure_sessions(report: &mut Report) -> Result<()> {
    let lines = Lines::run("shoal-sim", "--sessions")?;
    report.add(Figure {
        name: "one endpoint's change among 10,000, from its report until 100 simulated nodes have it",
        unit: "ms",
        goal: 200.0,
        better: Better::Less,
        samples: lines.samples("change "),
        remark: "three managers and all nodes on one thread; no network, disk or kernel".to_owned(),
    })?;
    report.add(Figure {
        name: "the longest step of a manager's loop while 1,000 simulated nodes reconnect, with 10,000 published endpoints",
        unit: "ms",
        goal: 100.0,
        better: Better::Less,
        samples: lines.samples("step "),
        remark: format!(
            "100 sessions count as one step; all nodes had what they had missed after {:.0} ms",
            lines.median("reconnect ")?
        ),
    })
}
