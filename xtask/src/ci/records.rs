//! Runs a part unless it has passed with the same inputs, and records its pass in `target/passed`.

use super::inputs::Inputs;
use anyhow::Result;
use std::{fs, path::Path};

/// The record of a pass.
#[derive(Debug, PartialEq)]
pub(super) struct Pass {
    /// Whether the pass is from an earlier run.
    pub(super) is_earlier: bool,
    /// A line for each test that was skipped for a missing tool.
    pub(super) skipped: String,
}

/// Calls `run`, which returns the skipped tests, unless `may_skip` is set and the part's record matches `inputs`.
pub(super) fn run_unless_passed(
    root: &Path,
    part: &str,
    inputs: &Inputs,
    may_skip: bool,
    run: impl FnOnce() -> Result<String>,
) -> Result<Pass> {
    let dir = root.join("target/passed");
    let path = dir.join(part);
    let digest = inputs.digest(root)?;
    // The digest comes last, so that a truncated record matches nothing.
    if may_skip
        && let Some(skipped) = fs::read_to_string(&path)
            .unwrap_or_default()
            .strip_suffix(&digest)
    {
        return Ok(Pass {
            is_earlier: true,
            skipped: skipped.to_owned(),
        });
    }
    // A run that fails or is interrupted must void the earlier pass.
    fs::create_dir_all(dir)?;
    fs::write(&path, "")?;
    let skipped = run()?;
    if inputs.digest(root)? == digest {
        fs::write(&path, format!("{skipped}{digest}"))?;
    } else {
        eprintln!("xtask: the inputs of {part} changed while it ran, so it will run again next time");
    }
    Ok(Pass {
        is_earlier: false,
        skipped,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ci::inputs::Scope;
    use anyhow::bail;

    fn attempt(root: &Path, may_skip: bool, run: impl FnOnce() -> Result<String>) -> Result<Pass> {
        let inputs = Inputs {
            settings: String::new(),
            programs: [].into(),
            scope: Scope::Everything,
        };
        run_unless_passed(root, "part", &inputs, may_skip, run)
    }

    #[test]
    fn a_pass_counts_with_its_skipped_tests_until_a_run_fails() {
        let root = tempfile::tempdir().unwrap();
        let skipped = "s3: seaweedfs is missing\n".to_owned();
        assert!(
            !attempt(root.path(), true, || Ok(skipped.clone()))
                .unwrap()
                .is_earlier
        );
        assert_eq!(
            attempt(root.path(), true, || bail!("ran")).unwrap(),
            Pass {
                is_earlier: true,
                skipped
            }
        );
        assert!(attempt(root.path(), false, || bail!("ran")).is_err());
        assert!(attempt(root.path(), true, || bail!("ran")).is_err());
    }

    #[test]
    fn a_pass_during_an_edit_counts_for_neither_version() {
        for version in ["old", "new"] {
            let root = tempfile::tempdir().unwrap();
            let write = |text| fs::write(root.path().join("golden"), text).unwrap();
            write("old");
            let edit = || {
                write("new");
                Ok(String::new())
            };
            attempt(root.path(), true, edit).unwrap();
            write(version);
            assert!(attempt(root.path(), true, || bail!("ran")).is_err());
        }
    }
}
