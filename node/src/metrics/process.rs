//! The standard `process_*` metrics of the daemon, read from /proc on each scrape.

use super::page::{Page, count, number};
use procfs::ProcResult;
use procfs::process::{LimitValue, Process};

/// Adds the process metrics. Those that cannot be read are omitted.
pub(super) fn add(page: &mut Page) {
    if let Err(error) = try_add(page) {
        tracing::debug!(%error, "cannot read process metrics");
    }
}

fn try_add(page: &mut Page) -> ProcResult<()> {
    let process = Process::myself()?;
    let stat = process.stat()?;
    let ticks = number(procfs::ticks_per_second());
    let started = number(procfs::boot_time_secs()?) + number(stat.starttime) / ticks;
    let help = "User and system CPU time spent";
    page.counter(
        "process_cpu_seconds",
        help,
        number(stat.utime + stat.stime) / ticks,
    );
    let help = "Start time since the Unix epoch";
    page.gauge("process_start_time_seconds", help, started);
    let resident = stat.rss.saturating_mul(procfs::page_size());
    page.gauge(
        "process_resident_memory_bytes",
        "Resident memory size",
        number(resident),
    );
    page.gauge(
        "process_virtual_memory_bytes",
        "Virtual memory size",
        number(stat.vsize),
    );
    let threads = number(u64::try_from(stat.num_threads).unwrap_or(0));
    page.gauge("process_threads", "Number of threads", threads);
    let open = count(process.fd_count()?);
    page.gauge("process_open_fds", "Number of open file descriptors", open);
    let limit = match process.limits()?.max_open_files.soft_limit {
        LimitValue::Value(limit) => number(limit),
        LimitValue::Unlimited => f64::INFINITY,
    };
    page.gauge(
        "process_max_fds",
        "Maximum number of open file descriptors",
        limit,
    );
    Ok(())
}
