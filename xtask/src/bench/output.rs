//! Compares the throughput of short lines through `run`, which also writes them to the container's log, with
//! `exec`, which does not.
//!
//! The two alternate, and both are read through a pipe.

use super::{
    cluster::Cluster,
    docker::timed,
    report::{Better, Figure, Report},
};
use crate::command::root;
use anyhow::Result;
use std::path::Path;

const RUNS: usize = 9;
const IMAGE: &str = "shoal-example/web:1";

/// A command that prints 20 MB.
const LINES: [&str; 3] = ["sh", "-c", "seq 1 2700000"];

pub(super) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let archive = root().join("target/dist/web.tar");
    cluster.run(&["image", "load", "--input", &archive.display().to_string()])?;
    cluster.run(&[
        "run",
        "-d",
        "--name",
        "idle",
        "--stop-signal",
        "KILL",
        IMAGE,
        "sleep",
        "100000",
    ])?;
    let mut samples = Vec::new();
    let mut times = Vec::new();
    for _ in 0..RUNS {
        let run = timed(cluster.shoal(&["run", "--rm", IMAGE]).args(LINES))?;
        let exec = timed(cluster.shoal(&["exec", "idle"]).args(LINES))?;
        samples.push(run / exec);
        times.push(exec);
    }
    times.sort_by(f64::total_cmp);
    report.add(Figure {
        name: "Time for 20 MB of output through `run`, relative to `exec`",
        unit: "×",
        better: Better::Less,
        samples,
        remark: format!(
            "`exec`: {:.0} ms; `run` also creates a container and logs 2.7 million lines",
            times[RUNS / 2]
        ),
    })
}
