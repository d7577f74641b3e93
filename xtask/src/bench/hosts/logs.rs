//! Measures a search of 1 GB of logs on three nodes, beside `grep` on the same files.

use super::Cluster;
use crate::bench::{
    cluster::millis,
    memory::pss_mb,
    report::{Better, Figure, Report},
};
use anyhow::{Result, ensure};
use shoal_tests::{Host, until};
use std::{
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

const ROUNDS: usize = 5;
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);

/// Each replica writes 2.5 million records of 135 bytes.
const WRITER: &str = "yes 'GET /products/1234 200 18ms Mozilla/5.0 (X11; Linux x86_64) abc' | head -n 2500000
    echo request timed out; exec sleep 1d";
const PATTERN: &str = "timed out";

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::new(dist)?;
    let manager = &cluster.hosts[0];
    let flags = ["--mode=global", "--log-opt=max-size=10m", "--log-opt=max-file=50"];
    manager.create("web", &flags, &["sh", "-c", WRITER])?;
    let count_matches = |flag: &str| {
        let found = manager.shoal(&["service", "logs", flag, "web"])?;
        ensure!(found.matches(PATTERN).count() == cluster.hosts.len(), "{found}");
        Ok(())
    };
    until("the logs to be written", WRITE_TIMEOUT, || {
        count_matches("--tail=1")
    })?;
    let memory_before = pss_mb(manager.daemon_pid()?)?;
    let mut ratios = Vec::new();
    let mut remark = String::new();
    for _ in 0..ROUNDS {
        let start = Instant::now();
        count_matches(&format!("--grep={PATTERN}"))?;
        let own = millis(start.elapsed());
        let peer = millis(time_grep(&cluster.hosts)?);
        ratios.push(own / peer);
        let memory = pss_mb(manager.daemon_pid()?)?;
        remark = format!(
            "Last run: {own:.0} ms, and {peer:.0} ms for one `grep` on each node. PSS of `shoald`: {memory_before:.0} MB before, {memory:.0} MB after"
        );
    }
    report.add(Figure {
        name: "`service logs --grep` for a phrase in 1 GB, relative to `grep`",
        unit: "×",
        better: Better::Less,
        samples: ratios,
        remark,
    })?;
    cluster.finish()
}

/// Runs `grep` on all hosts at once.
fn time_grep(hosts: &[Host]) -> Result<Duration> {
    let start = Instant::now();
    let searches = hosts.iter().map(|host| {
        let mut grep = host.command("grep");
        grep.args(["-rc", PATTERN]).arg(host.state_dir().join("logs"));
        // With /dev/null as its output, grep would stop at the first match.
        grep.stdout(Stdio::piped()).spawn()
    });
    for search in searches.collect::<Result<Vec<_>, _>>()? {
        ensure!(
            search.wait_with_output()?.status.success(),
            "grep has found nothing"
        );
    }
    Ok(start.elapsed())
}
