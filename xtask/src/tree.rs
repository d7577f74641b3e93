//! Lists the files of the source tree, whether it is a Git checkout or an exported tree.

use anyhow::{Context, Result};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Returns the sorted paths of the files below `root`, except for caches and the files that Git ignores.
pub(crate) fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let ignored = ignored(root)?;
    let mut files = Vec::new();
    let mut open = vec![root.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
            let entry = entry?;
            let path = entry.path();
            if ignored.contains(&path) || path.join("CACHEDIR.TAG").exists() {
                continue;
            }
            if entry.file_type()?.is_dir() {
                open.push(path);
            } else if path.is_file() {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

fn ignored(root: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut git = Command::new("git");
    git.args([
        "--git-dir=.git",
        "ls-files",
        "-z",
        "--others",
        "--ignored",
        "--exclude-standard",
        "--directory",
    ]);
    // In an exported tree, Git fails and lists nothing.
    let output = git.current_dir(root).output().context("cannot run git")?;
    let listed = String::from_utf8_lossy(&output.stdout);
    let names = listed.split_terminator('\0').chain([".git", "target"]);
    Ok(names.map(|name| root.join(name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkout_has_its_untracked_files_but_not_its_ignored_ones() {
        let root = tempfile::tempdir().unwrap();
        let paths = [".gitignore", "new.rs", "test.log"].map(|name| root.path().join(name));
        for path in &paths {
            fs::write(path, "*.log").unwrap();
        }
        assert_eq!(files(root.path()).unwrap(), paths);
        let init = Command::new("git").arg("init").arg(root.path()).output().unwrap();
        assert!(init.status.success());
        assert_eq!(files(root.path()).unwrap(), paths[..2]);
    }
}
