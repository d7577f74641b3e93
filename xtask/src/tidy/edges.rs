//! Checks the direction of dependencies between crates, using cargo's metadata.
//!
//! A crate may depend only on the workspace crates listed for it. The pure crates must not depend, even
//! indirectly, on an async runtime, sockets, clocks or OS randomness.

use super::Finding;
use crate::command::cargo;
use anyhow::{Context, Result, bail};
use cargo_metadata::{DependencyKind, Metadata};
use std::collections::{BTreeMap, BTreeSet};

/// The workspace crates that each crate may depend on.
const ALLOWED: [(&str, &[&str]); 32] = [
    ("shoal-template", &[]),
    ("shoal-core", &["shoal-template"]),
    ("shoal-compose", &["shoal-core"]),
    ("shoal-dockerfile", &["shoal-core"]),
    ("shoal-docker-json", &["shoal-core"]),
    ("shoal-api", &["shoal-core"]),
    ("shoal-dashboard", &["shoal-api"]),
    ("shoal-machine", &["shoal-api", "shoal-core"]),
    ("shoal-sim", &["shoal-api", "shoal-core", "shoal-machine"]),
    (
        "shoal-manager",
        &[
            "shoal-api",
            "shoal-core",
            "shoal-dashboard",
            "shoal-data-protocol",
            "shoal-machine",
        ],
    ),
    (
        "shoal-worker",
        &[
            "shoal-agent-runtime",
            "shoal-api",
            "shoal-builder",
            "shoal-core",
            "shoal-data-protocol",
            "shoal-drbd",
            "shoal-http-protocol",
            "shoal-images",
            "shoal-overlay-net",
        ],
    ),
    ("shoal-run-dir", &[]),
    ("shoal-shim", &["shoal-run-dir"]),
    ("shoal-spawn", &["shoal-run-dir"]),
    ("shoal-images", &[]),
    ("shoal-agent-runtime", &["shoal-images", "shoal-run-dir"]),
    (
        "shoal-builder",
        &["shoal-agent-runtime", "shoal-dockerfile", "shoal-images"],
    ),
    ("shoal-drbd", &["shoal-core"]),
    ("shoal-overlay-net", &["shoal-wireguard"]),
    ("shoal-wireguard", &[]),
    ("shoal-data-protocol", &["shoal-core"]),
    ("shoal-http-protocol", &["shoal-core"]),
    ("shoal-data", &["shoal-core", "shoal-data-protocol"]),
    ("shoal-http", &["shoal-core", "shoal-http-protocol"]),
    (
        "shoal-node",
        &[
            "shoal-agent-runtime",
            "shoal-api",
            "shoal-core",
            "shoal-data-protocol",
            "shoal-images",
            "shoal-manager",
            "shoal-overlay-net",
            "shoal-worker",
        ],
    ),
    (
        "shoal-cli",
        &[
            "shoal-api",
            "shoal-compose",
            "shoal-core",
            "shoal-docker-json",
            "shoal-dockerfile",
            "shoal-template",
        ],
    ),
    (
        "shoal-docker",
        &["shoal-api", "shoal-core", "shoal-docker-json", "shoal-dockerfile"],
    ),
    ("shoal-tests", &[]),
    ("shoal-test-features", &[]),
    (
        "shoal-bench",
        &[
            "shoal-agent-runtime",
            "shoal-api",
            "shoal-core",
            "shoal-images",
            "shoal-overlay-net",
            "shoal-run-dir",
            "shoal-worker",
        ],
    ),
    ("hello", &[]),
    ("xtask", &["shoal-tests"]),
];

/// Crates that must not depend on any crate in `IMPURE`, even indirectly, in a normal build.
const PURE: [&str; 5] = [
    "shoal-core",
    "shoal-template",
    "shoal-compose",
    "shoal-docker-json",
    "shoal-dockerfile",
];
const IMPURE: [&str; 10] = [
    "tokio",
    "tonic",
    "prost",
    "nix",
    "rustix",
    "mio",
    "socket2",
    "getrandom",
    "rand",
    "jiff",
];

/// Only `api` may depend on protobuf crates. The Raft library's messages are accessed through it.
const PROTOBUF: [&str; 4] = ["prost", "prost-build", "prost-types", "tonic-prost"];
/// `shoal-bench` is not shipped, and calls etcd for a comparison.
const PROTOBUF_USERS: [&str; 2] = ["shoal-api", "shoal-bench"];

pub(super) fn check(metadata: &Metadata) -> Result<Vec<Finding>> {
    let mut findings = workspace_edges(metadata);
    findings.extend(pure_crates()?);
    findings.extend(protobuf(metadata));
    Ok(findings)
}

fn fatal(location: &str, message: String) -> Finding {
    Finding {
        location: location.to_owned(),
        message,
        fatal: true,
    }
}

fn workspace_edges(metadata: &Metadata) -> Vec<Finding> {
    let allowed: BTreeMap<_, _> = ALLOWED.into_iter().collect();
    let ours: BTreeSet<&str> = metadata
        .workspace_packages()
        .iter()
        .map(|package| package.name.as_str())
        .collect();
    let mut findings = Vec::new();
    for package in metadata.workspace_packages() {
        let Some(list) = allowed.get(package.name.as_str()) else {
            findings.push(fatal(
                &package.name,
                "the crate is missing from the table of allowed dependencies".to_owned(),
            ));
            continue;
        };
        let named = package
            .dependencies
            .iter()
            .filter(|edge| edge.kind == DependencyKind::Normal);
        for edge in
            named.filter(|edge| ours.contains(edge.name.as_str()) && !list.contains(&edge.name.as_str()))
        {
            findings.push(fatal(&package.name, format!("must not depend on {}", edge.name)));
        }
    }
    findings
}

/// Checks the pure crates. Uses `cargo tree`, because the metadata's graph unifies features across the
/// workspace.
fn pure_crates() -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for pure in PURE {
        let mut tree = cargo(["tree", "--package", pure, "--edges", "normal", "--prefix", "none"]);
        let output = tree
            .args(["--format", "{p} {f}"])
            .output()
            .context("cargo tree")?;
        if !output.status.success() {
            bail!("cargo tree: {}", String::from_utf8_lossy(&output.stderr));
        }
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        // Without its `std` feature, jiff has no clock and only formats times.
        let lines = text
            .lines()
            .filter(|line| !line.starts_with("jiff ") || line.contains("std"));
        let reached: BTreeSet<&str> = lines.filter_map(|line| line.split(' ').next()).collect();
        findings.extend(
            IMPURE
                .iter()
                .filter(|name| reached.contains(**name))
                .map(|name| fatal(pure, format!("is pure but depends on {name}"))),
        );
    }
    Ok(findings)
}

fn protobuf(metadata: &Metadata) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in metadata
        .workspace_packages()
        .into_iter()
        .filter(|package| !PROTOBUF_USERS.contains(&package.name.as_str()))
    {
        for edge in package
            .dependencies
            .iter()
            .filter(|edge| PROTOBUF.contains(&edge.name.as_str()))
        {
            findings.push(fatal(
                &package.name,
                format!("depends on {}: only api may use protobuf", edge.name),
            ));
        }
    }
    findings
}
