//! Lists the files of the source tree. It needs no Git, so it also works in an exported tree.

use anyhow::{Context, Result};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the sorted paths of the files below `root`, except for the state of Git, Cargo and Python's tools.
pub(crate) fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let (mut files, mut open) = (Vec::new(), vec![root.to_owned()]);
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
            let entry = entry?;
            let path = entry.path();
            let is_state = path.ends_with(".git")
                || path.ends_with("__pycache__")
                || path == root.join("target")
                || path.join("CACHEDIR.TAG").exists();
            if entry.file_type()?.is_dir() && !is_state {
                open.push(path);
            } else if path.is_file() {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}
