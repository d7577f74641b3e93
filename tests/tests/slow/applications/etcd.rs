//! A three-member etcd cluster. No member is healthy until it reaches another one by its service's name.

use super::{Deployment, START_TIMEOUT};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::until;
use std::collections::BTreeSet;

const MEMBERS: [&str; 3] = ["etcd1", "etcd2", "etcd3"];

#[test]
fn keys_survive_an_update_and_a_power_cut() -> Result<()> {
    let mut etcd = Deployment::start("etcd", &["etcd"], &[])?;
    let mut nodes = BTreeSet::new();
    for member in MEMBERS {
        nodes.extend(etcd.running(member, "Node")?);
        etcd.exec(member, &["etcdctl", "put", &format!("key/{member}"), member])?;
    }
    ensure!(nodes.len() == 3, "the members run on {nodes:?}");
    wait_members(&etcd, "etcd1 etcd2 etcd3", "1e+08")?;

    etcd.edit("cluster.env", "BYTES=100000000", "BYTES=200000000")?;
    etcd.deploy()?;
    wait_members(&etcd, "etcd1 etcd2 etcd3", "2e+08")?;
    etcd.exec("etcd1", &["etcdctl", "put", "key/later", "updated"])?;

    etcd.power_cycle()?;
    wait_members(&etcd, "etcd1 etcd2 etcd3 updated", "2e+08")?;
    etcd.finish()
}

/// Waits until each member reaches three healthy members, has these values and runs with this storage quota.
fn wait_members(etcd: &Deployment, values: &str, quota: &str) -> Result<()> {
    for member in MEMBERS {
        until(&format!("{member} to serve"), START_TIMEOUT, || {
            let health = etcd.exec(
                member,
                &["etcdctl", "endpoint", "health", "--cluster", "-w", "json"],
            )?;
            let endpoints: Vec<Value> = serde_json::from_str(&health).with_context(|| health.clone())?;
            let healthy = endpoints.iter().filter(|endpoint| endpoint["health"] == true);
            ensure!(healthy.count() == MEMBERS.len(), "{health}");

            let found = etcd.exec(
                member,
                &["etcdctl", "get", "--prefix", "key/", "--print-value-only"],
            )?;
            ensure!(found.split_whitespace().eq(values.split(' ')), "{found}");

            let metrics = etcd.exec(
                member,
                &["wget", "-qO-", &format!("http://{member}:2379/metrics")],
            )?;
            let mut lines = metrics.lines();
            let found = lines.find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "));
            ensure!(
                found == Some(quota),
                "expected the quota {quota}, found {found:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}
