//! Multi-node tests: several hosts on one machine, connected by a virtual switch and driven through the CLI.
//!
//! Each module covers one aspect of cluster operation.

mod alerts;
mod autolock;
mod certificates;
mod churn;
mod dependencies;
mod deploys;
mod disks;
mod durability;
mod encrypted;
mod examples;
mod faults;
mod growth;
mod health;
mod host_users;
mod identity;
mod image_sources;
mod images;
mod init_flags;
mod joining;
mod logs;
mod machines;
mod managers;
mod many_logs;
mod names;
mod nodes;
mod on_call;
mod pausing;
mod placement;
mod platforms;
mod project_files;
mod repeats;
mod restarts;
mod restore;
mod secrets;
mod settings;
mod stack_errors;
mod stack_history;
mod team;
mod trust;
mod updates;
mod volumes;
mod writers;

use anyhow::{Result, ensure};
use serde_json::Value;
use shoal_tests::{
    Host, WAIT_TIMEOUT, cluster, cluster_with, finish, is_running, join, leader, named, nodes, text, until,
    wait_nodes,
};
use std::collections::BTreeMap;

/// Writes a Compose file into the host's directory and returns its path.
fn compose_file(host: &Host, content: &str) -> Result<String> {
    let file = host.dir().join("compose.yaml");
    std::fs::write(&file, content)?;
    Ok(file.display().to_string())
}

/// Waits until `count` tasks are running and desired to run, and returns the number per host.
fn spread(manager: &Host, service: &str, count: usize) -> Result<BTreeMap<String, usize>> {
    until(&format!("{count} tasks of {service}"), WAIT_TIMEOUT, || {
        let mut spread = BTreeMap::new();
        let tasks = manager.tasks(service)?;
        // Tasks on a lost node keep their last reported state.
        let current = |task: &&Value| is_running(task) && text(task, "DesiredState") == "Running";
        for task in tasks.iter().filter(current) {
            *spread.entry(text(task, "Node")).or_default() += 1;
        }
        ensure!(spread.values().sum::<usize>() == count, "{tasks:#?}");
        Ok(spread)
    })
}
