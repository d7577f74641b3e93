//! Reports damage that a job has got past, and records in a repository the damage that has failed a job.
//!
//! A new backup reuses the data of earlier ones without reading it. While the marker exists, backups and checks read
//! all their data. It is a file in the repository, so it outlasts a change of policy and the cluster itself.

use crate::{
    backend::Backend,
    error::{Error, Result},
};
use shoal_core::model::Repository;
use std::sync::{Mutex, PoisonError};

const MARKER: &str = "damaged";

/// Further warnings add nothing, since each one advises a check.
const MAX_WARNINGS: usize = 3;

static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Adds a warning to the job's result.
pub(crate) fn warn(backend: &Backend, detail: &str) {
    let name = &backend.name;
    let warning = format!(
        "found damage in the backup repository {name}: {detail}: run `shoal backup check --read-all`"
    );
    let mut warnings = WARNINGS.lock().unwrap_or_else(PoisonError::into_inner);
    if warnings.len() < MAX_WARNINGS && !warnings.contains(&warning) {
        warnings.push(warning);
    }
}

pub(crate) fn warnings() -> Vec<String> {
    WARNINGS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

pub(crate) fn is_marked(backend: &Backend) -> Result<bool> {
    Ok(backend.read_path(MARKER)?.is_some())
}

/// Marks the repository if `error` reports damage. Returns the error to show.
pub(crate) fn record(repository: &Repository, error: Error) -> Error {
    if repository.read_only || !matches!(error, Error::Damaged { .. }) {
        return error;
    }
    // The marker is not encrypted, and the error may contain file names.
    let content = vec!["Shoal removes this file when a check finds no damage.\n".into()];
    match Backend::connect(repository).and_then(|backend| backend.write_path(MARKER, content)) {
        Ok(()) => error,
        Err(cause) => Error::Invalid(format!(
            "{error}; new backups may reuse the damaged data, because the damage could not be recorded: {cause}"
        )),
    }
}

/// Removes the marker after all data has been verified.
pub(crate) fn clear(repository: &Repository) -> Result<()> {
    if repository.read_only {
        return Ok(());
    }
    Backend::connect(repository)?.remove_path(MARKER)
}
