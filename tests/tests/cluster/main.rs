//! Clusters of several hosts on one machine, joined by a switch, driven as users do.
//!
//! One file for each part of a cluster's life.

mod autolock;
mod certificates;
mod churn;
mod dependencies;
mod disks;
mod durability;
mod encrypted;
mod examples;
mod faults;
mod host_users;
mod identity;
mod images;
mod init_flags;
mod joining;
mod logs;
mod machines;
mod managers;
mod names;
mod nodes;
mod pausing;
mod placement;
mod project_files;
mod restarts;
mod secrets;
mod settings;
mod stack_history;
mod stack_refusals;
mod updates;
mod volumes;

use anyhow::{Result, ensure};
use serde_json::Value;
use shoal_tests::{
    Host, PATIENCE, cluster, cluster_with, finish, is_running, join, leader, named, nodes, text, until,
    wait_nodes,
};
use std::collections::BTreeMap;

/// Writes a compose file into the host's folder and returns its path.
fn compose_file(host: &Host, content: &str) -> Result<String> {
    let file = host.folder().join("compose.yaml");
    std::fs::write(&file, content)?;
    Ok(file.display().to_string())
}

/// Waits until a service has so many tasks that run and shall run, and says how many of them each host has.
fn spread(manager: &Host, service: &str, count: usize) -> Result<BTreeMap<String, usize>> {
    until(&format!("{count} tasks of {service}"), PATIENCE, || {
        let mut spread = BTreeMap::new();
        let tasks = manager.tasks(service)?;
        // What ran on a node that has gone is shown as it was last heard of.
        let current = |task: &&Value| is_running(task) && text(task, "DesiredState") == "Running";
        for task in tasks.iter().filter(current) {
            *spread.entry(text(task, "Node")).or_default() += 1;
        }
        ensure!(spread.values().sum::<usize>() == count, "{tasks:#?}");
        Ok(spread)
    })
}
