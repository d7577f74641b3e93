//! Reads the documents whose commands the tests follow. Embedding them would recompile the tests after every edit.

use anyhow::{Context, Result};
use std::{fs, path::Path};

/// Reads a document by its path in the repository.
pub fn document(path: &str) -> Result<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    fs::read_to_string(file).with_context(|| format!("cannot read {path}"))
}
