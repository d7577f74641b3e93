//! Checks that testing one crate needs no dependency with other features than a build of the whole workspace has.
//!
//! Cargo would compile that dependency, and all that depend on it, a second time.

use super::Finding;
use crate::{arch::Arch, command::cargo};
use anyhow::{Context, Result, ensure};
use cargo_metadata::Metadata;
use std::collections::BTreeSet;

const LIST: &str = "tests/features/Cargo.toml";

/// The crates without tests. They are only built with their own features, or as part of the workspace.
const UNTESTED: [&str; 3] = ["hello", "shoal-bench", "shoal-test-features"];

pub(super) fn check(metadata: &Metadata) -> Result<Vec<Finding>> {
    let unified = dependencies("--workspace")?;
    let mut findings = Vec::new();
    for package in metadata.workspace_packages() {
        if !UNTESTED.contains(&package.name.as_str()) {
            findings.extend(compare(
                &package.name,
                &dependencies(&format!("--package={}", package.name))?,
                &unified,
            ));
        }
    }
    Ok(findings)
}

/// Reports the dependencies of `package` that lack features. Both sets have lines of `NAME VERSION [FEATURES]`.
fn compare(package: &str, own: &BTreeSet<String>, unified: &BTreeSet<String>) -> Vec<Finding> {
    let finding = |line: &String| {
        let name = line.split_inclusive('[').next().unwrap_or_default();
        let expected = Vec::from_iter(
            unified
                .iter()
                .filter(|it| it.starts_with(name))
                .map(String::as_str),
        );
        Finding {
            location: LIST.to_owned(),
            message: format!(
                "the tests of {package} would compile {line} again; list {} here",
                expected.join(" or ")
            ),
            fatal: true,
        }
    };
    own.difference(unified).map(finding).collect()
}

/// Returns the registry's crates that the tests of the selected packages need, each with its features.
fn dependencies(selection: &str) -> Result<BTreeSet<String>> {
    let mut tree = cargo(["tree", selection, "--prefix=none", "--format={p} [{f}]"]);
    // Without a target, cargo shows a crate's dependencies only once if build scripts and programs both use it.
    tree.args(["--target", &Arch::HOST.rust_target()]);
    let output = tree.output().context("cargo tree")?;
    ensure!(
        output.status.success(),
        "cargo tree: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout)?;
    // The workspace's own crates are followed by their path.
    let lines = text.lines().filter(|line| !line.contains(" (/"));
    Ok(lines
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_features_to_list() {
        let lines = |lines: &[&str]| lines.iter().map(|it| (*it).to_owned()).collect();
        let unified = lines(&[
            "hex v0.4.3 [serde,std]",
            "hex-literal v1.0.0 []",
            "log v0.4.1 [std]",
        ]);
        let findings = compare(
            "shoal-core",
            &lines(&["hex v0.4.3 [std]", "log v0.4.1 [std]"]),
            &unified,
        );
        let messages = Vec::from_iter(findings.iter().map(|it| it.message.as_str()));
        assert_eq!(
            messages,
            [
                "the tests of shoal-core would compile hex v0.4.3 [std] again; list hex v0.4.3 [serde,std] here"
            ]
        );
    }
}
