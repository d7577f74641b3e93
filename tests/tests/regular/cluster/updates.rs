//! Clients of a service are unaffected while its tasks are replaced on all hosts.

use super::{cluster, finish};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Hammers, Lan, start_smooth};
use std::collections::BTreeSet;

const REPLICAS: usize = 6;

#[test]
fn rolling_update_drops_no_request() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let manager = &hosts[0];
    let addresses = start_smooth(&lan, &hosts, REPLICAS)?;
    // 300 requests per second, half of them on keep-alive connections.
    let clients = Hammers::start(&lan.net, &addresses, 1)?;
    let mut before: BTreeSet<String> = manager.running("smooth_web", REPLICAS)?.into_iter().collect();
    for change in [
        &[
            "update",
            "-q",
            "--update-order=stop-first",
            "--env-add=COLOR=red",
            "smooth_web",
        ][..],
        &[
            "update",
            "-q",
            "--update-order=start-first",
            "--env-add=COLOR=blue",
            "smooth_web",
        ],
        &["rollback", "-q", "smooth_web"],
    ] {
        manager.shoal(&[&["service"], change].concat())?;
        let after: BTreeSet<String> = manager.running("smooth_web", REPLICAS)?.into_iter().collect();
        ensure!(
            before.is_disjoint(&after),
            "{change:?}: {before:?} became {after:?}"
        );
        before = after;
    }
    let (succeeded, failures) = clients.finish();
    ensure!(
        failures.is_empty(),
        "{} of {} requests were lost: {failures:#?}",
        failures.len(),
        succeeded + failures.len()
    );
    ensure!(succeeded > 1000, "only {succeeded} requests were made");
    finish(hosts).context("after the updates")
}
