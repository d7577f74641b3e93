//! Measures the memory of a manager's own processes: while it is idle, and with 20 tasks beside Docker Swarm's.

use super::{Cluster, scaling::settle, swarm::Swarm};
use crate::bench::{
    memory::{HELPERS, pss_mb, wait_until_idle},
    report::{Better, Figure, Report},
};
use anyhow::{Result, ensure};
use shoal_tests::Host;
use std::time::Instant;

const TASKS_PER_HOST: usize = 20;

pub(super) fn measure(cluster: &Cluster, swarm: Option<&Swarm>, report: &mut Report) -> Result<()> {
    // Take one sample per host. All have done the same work, and one of them is the leader.
    let samples = |shims| cluster.hosts.iter().map(move |host| total_mb(host, shims));
    report.add(Figure {
        name: "Memory of the idle daemons of a manager",
        unit: "MB",
        better: Better::Less,
        samples: samples(0).collect::<Result<_>>()?,
        remark: "PSS; the hosts share the pages of their programs, so a real host uses more".to_owned(),
    })?;
    let tasks = TASKS_PER_HOST * cluster.hosts.len();
    cluster.create_sleepers("memory", tasks, &["--replicas", &tasks.to_string()])?;
    wait_until_idle();
    let samples = samples(TASKS_PER_HOST).collect::<Result<_>>()?;
    cluster.hosts[0].shoal(&["service", "rm", "memory"])?;
    settle(cluster, 0)?;
    let mut remark = "PSS of the daemons and the shims".to_owned();
    if let Some(swarm) = swarm {
        swarm.create(1, "memory", tasks)?;
        swarm.wait_running(1, ("memory", tasks), None, Instant::now())?;
        wait_until_idle();
        let mut theirs: Vec<f64> = (1..=3).map(|host| swarm.memory_mb(host)).collect::<Result<_>>()?;
        theirs.sort_by(f64::total_cmp);
        remark = format!("{remark}; Docker Swarm: {:.0} MB, median of 3", theirs[1]);
        swarm.remove(1, "memory")?;
        swarm.settle(0)?;
    }
    report.add(Figure {
        name: &format!("Memory of a manager with {TASKS_PER_HOST} tasks"),
        unit: "MB",
        better: Better::Less,
        samples,
        remark,
    })
}

/// Returns the PSS of a host's daemons and of its shims, whose number is given.
fn total_mb(host: &Host, shims: usize) -> Result<f64> {
    let mut processes = host.processes("shoal-shim")?;
    ensure!(
        processes.len() == shims,
        "expected {shims} shims, found {processes:?}"
    );
    processes.push(host.daemon_pid()?);
    for name in HELPERS {
        processes.push(host.only_process(name)?);
    }
    processes.into_iter().map(pss_mb).sum()
}
