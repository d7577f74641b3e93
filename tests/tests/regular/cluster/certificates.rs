//! Certificate renewal and clock skew. Each host has a fake clock, so that tests can skip months.

use super::{cluster_with, finish, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, until};

/// Creates a cluster with fake clocks.
fn cluster_with_clocks(lan: &Lan, managers: &[&str], workers: &[&str]) -> Result<Vec<Host>> {
    let options = HostOptions {
        clock: Some("+0"),
        ..HostOptions::default()
    };
    cluster_with(lan, managers, workers, &options)
}

fn renewals(host: &Host) -> usize {
    host.daemon_log().matches("the certificate was renewed").count()
}

#[test]
fn certificates_renew_without_disruption() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster_with_clocks(&lan, &["one", "two", "three"], &["four"])?;
    hosts[0].create("web", &["--mode", "global"], &SLEEP)?;
    let before = hosts[0].running("web", 4)?;
    // A certificate is valid for 90 days, and is renewed after 72 days at the latest.
    for host in &hosts {
        host.set_clock("+75d")?;
    }
    for host in &hosts {
        until("a renewal", WAIT_TIMEOUT, || {
            ensure!(renewals(host) > 0, "none yet");
            Ok(())
        })
        .with_context(|| host.daemon_log())?;
    }
    // After 100 days the original certificates have expired, so nodes can connect only with renewed ones.
    for host in &hosts {
        host.set_clock("+100d")?;
    }
    wait_nodes(&hosts[1], 4)?;
    let after = hosts[1].running("web", 4)?;
    ensure!(before == after, "{before:?} became {after:?}");
    finish(hosts)
}

#[test]
fn node_with_expired_certificate_rejoins() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster_with_clocks(&lan, &["one"], &["two"])?;
    hosts[1].kill_daemon()?;
    hosts[0].set_clock("+75d")?;
    until("the manager's renewal", WAIT_TIMEOUT, || {
        ensure!(renewals(&hosts[0]) > 0, "none yet");
        Ok(())
    })?;
    for host in &hosts {
        host.set_clock("+100d")?;
    }
    hosts[1].start_daemon()?;
    wait_nodes(&hosts[0], 2).with_context(|| hosts[1].daemon_log())?;
    finish(hosts)
}

#[test]
fn cluster_with_expired_certificates_recovers() -> Result<()> {
    let lan = Lan::new()?;
    // All manager certificates will have expired, so no leader can be elected with them.
    let mut hosts = cluster_with_clocks(&lan, &["one", "two", "three"], &["four"])?;
    for host in &mut hosts {
        host.kill_daemon()?;
        host.set_clock("+100d")?;
    }
    for host in &mut hosts {
        host.start_daemon()?;
    }
    wait_nodes(&hosts[0], 4).with_context(|| hosts[0].daemon_log())?;
    finish(hosts)
}

#[test]
fn join_fails_with_clock_skew() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster_with_clocks(&lan, &["one"], &[])?;
    for (name, clock) in [("early", "-1d"), ("late", "+1d")] {
        let options = HostOptions {
            clock: Some(clock),
            ..HostOptions::default()
        };
        let host = lan.host_with(name, options)?;
        let error = format!("{:#}", super::join(&host, &hosts[0], "worker").unwrap_err());
        ensure!(
            error.contains("clock says") && error.contains("set the clock"),
            "{error}"
        );
        // With a corrected clock, the join succeeds.
        host.set_clock("+0")?;
        super::join(&host, &hosts[0], "worker")?;
        host.finish()?;
    }
    finish(hosts)
}

#[test]
fn a_manager_recovers_from_a_clock_that_ran_ahead() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster_with_clocks(&lan, &["one"], &[])?;
    for (renewals, clock) in [(1, "+365d"), (2, "+0")] {
        hosts[0].set_clock(clock)?;
        until("the certificate to be replaced", WAIT_TIMEOUT, || {
            ensure!(
                hosts[0]
                    .daemon_log()
                    .matches("the certificate was renewed")
                    .count()
                    >= renewals
            );
            Ok(())
        })?;
    }
    let two = lan.host("two")?;
    super::join(&two, &hosts[0], "worker")?;
    two.finish()?;
    finish(hosts)
}
