//! Builds the test programs. They are run directly, because Cargo would lock the build directory, and would compile a
//! selection of crates with other features.

use crate::command::{cargo_for_tests, cargo_like, root, run_with_output};
use anyhow::{Context, Result, ensure};
use cargo_metadata::Message;
use std::{io::BufReader, path::PathBuf, process::Command};

/// A test program, or a program that integration tests start.
#[derive(Clone)]
pub(super) struct Executable {
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// The folder of its crate.
    pub(super) folder: PathBuf,
    pub(super) is_test: bool,
}

/// Builds the tests that these options of `cargo test` select.
pub(super) fn build(options: &[&str]) -> Result<Vec<Executable>> {
    let mut command = cargo_for_tests("test");
    command
        .args(["--no-run", "--message-format=json-render-diagnostics"])
        .args(options);
    run_with_output(command, |output| {
        let mut built = Vec::new();
        for message in Message::parse_stream(BufReader::new(output)) {
            if let Message::CompilerArtifact(artifact) = message?
                && let Some(path) = artifact.executable
            {
                built.push(Executable {
                    name: artifact.target.name,
                    path: path.into(),
                    folder: artifact
                        .manifest_path
                        .parent()
                        .context("a manifest has no folder")?
                        .into(),
                    is_test: artifact.profile.test,
                });
            }
        }
        built.sort_by(|left, right| left.path.cmp(&right.path));
        Ok(built)
    })
}

impl Executable {
    pub(super) fn is_below(&self, folders: &[&str]) -> bool {
        folders
            .iter()
            .any(|folder| self.folder.starts_with(root().join(folder)))
    }

    /// Returns the command that runs the program in its crate's folder, as Cargo does.
    pub(super) fn command(&self) -> Command {
        let mut command = cargo_like(&self.path);
        command.current_dir(&self.folder);
        command.env("SHOAL_DIST", root().join("target/dist"));
        command.env("SHOAL_TEST_BINARIES", root().join("target/dist/dev"));
        command
    }

    /// Returns the names of the program's tests.
    pub(super) fn tests(&self) -> Result<Vec<String>> {
        let output = self.command().arg("--list").output()?;
        ensure!(
            output.status.success(),
            "cannot list the tests of {}: {output:?}",
            self.name
        );
        let names = str::from_utf8(&output.stdout)?
            .lines()
            .filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }
}
