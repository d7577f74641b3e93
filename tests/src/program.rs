//! Creates executables for tests.
//!
//! A separate process writes them. If this process had the file open for writing, a child forked for another
//! test would inherit the descriptor, and exec would fail with `ETXTBSY`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

/// Copies an executable.
pub fn install(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("install")
        .args(["-m", "755"])
        .args([from, to])
        .status()?;
    ensure!(status.success(), "{} cannot be copied: {status}", from.display());
    Ok(())
}

/// Writes an executable shell script.
pub fn script(text: &str, to: &Path) -> Result<()> {
    let source = to.with_extension("source");
    fs::write(&source, text)?;
    install(&source, to)?;
    fs::remove_file(source)?;
    Ok(())
}
