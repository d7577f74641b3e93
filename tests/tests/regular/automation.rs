//! Scheduled jobs, autoscaling on CPU, and port forwarding on real hosts.

mod jobs;
mod port_forward;
mod stack;

use anyhow::{Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, until};

fn shoal(host: &Host, line: &str) -> Result<String> {
    host.shoal(&Vec::from_iter(line.split_whitespace()))
}

/// Waits until a command prints `part`.
fn wait_for(host: &Host, line: &str, part: &str) -> Result<()> {
    until(part, WAIT_TIMEOUT * 2, || {
        let text = shoal(host, line)?;
        ensure!(text.contains(part), "{text}");
        Ok(())
    })
}
