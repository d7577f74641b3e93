//! `cargo xtask tidy`: checks the project's conventions that no lint covers.
//!
//! These are file sizes, module headers, the direction and features of dependencies, the programs that the network may
//! run, the oldest format that code may depend on, two dense idioms, the RPCs that `explore` must cover, and the paths in documents.
//! Each module returns findings with a location and a message.

use crate::{command::root, tree};
use anyhow::{Context, Result, bail};
use cargo_metadata::MetadataCommand;
use std::{fs, path::Path};

mod documents;
mod edges;
mod features;
mod files;
mod gates;
mod idioms;
mod programs;
mod writes;

/// A violation of a rule.
pub(crate) struct Finding {
    pub(crate) location: String,
    pub(crate) message: String,
    /// Whether the check fails. Otherwise the finding is only a warning.
    pub(crate) fatal: bool,
}

pub(crate) fn run() -> Result<()> {
    let sources = sources()?;
    let mut findings = files::check(&sources);
    findings.extend(programs::check(&sources));
    findings.extend(gates::check(&sources)?);
    findings.extend(writes::check(&sources)?);
    findings.extend(idioms::check(&sources)?);
    let metadata = MetadataCommand::new().exec().context("cargo metadata")?;
    findings.extend(edges::check(&metadata)?);
    findings.extend(features::check(&metadata)?);
    findings.extend(documents::check()?);
    for finding in &findings {
        let severity = if finding.fatal { "error" } else { "warning" };
        println!("{severity}: {}: {}", finding.location, finding.message);
    }
    let fatal = findings.iter().filter(|finding| finding.fatal).count();
    if fatal > 0 {
        bail!("{fatal} rule violation(s) in {} files", sources.len());
    }
    println!("tidy: {} files, {} warning(s)", sources.len(), findings.len());
    Ok(())
}

/// A Rust source file in the repository.
pub(crate) struct Source {
    /// The path relative to the repository root.
    pub(crate) path: String,
    pub(crate) text: String,
}

fn sources() -> Result<Vec<Source>> {
    let mut found = Vec::new();
    for file in tree::files(&root())? {
        let path = relative(&file);
        if path.ends_with(".rs") && !path.starts_with('.') {
            found.push(Source {
                path,
                text: fs::read_to_string(file)?,
            });
        }
    }
    Ok(found)
}

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).display().to_string()
}
