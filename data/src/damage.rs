//! Records in a repository that a job has found it damaged.
//!
//! A new backup reuses the data of earlier ones without reading it. While the marker exists, backups and checks read
//! all their data. It is a file in the repository, so it outlasts a change of policy and the cluster itself.

use crate::{
    error::{Error, Result},
    storage,
};
use shoal_core::model::Repository;

pub(crate) fn is_marked(repository: &Repository) -> Result<bool> {
    let marker = storage::connect(&repository.location)?.read(&marker_path(repository), None)?;
    Ok(marker.is_some())
}

/// Marks the repository if `error` reports damage. Returns the error to show.
pub(crate) fn record(repository: &Repository, error: Error) -> Error {
    if repository.read_only || !matches!(error, Error::Damaged { .. }) {
        return error;
    }
    // The marker is not encrypted, and the error may contain file names.
    let content = vec!["Shoal removes this file when a check finds no damage.\n".into()];
    let storage = storage::connect(&repository.location);
    match storage.and_then(|storage| storage.write(&marker_path(repository), content)) {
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
    storage::connect(&repository.location)?.remove(&marker_path(repository))
}

fn marker_path(repository: &Repository) -> String {
    format!("{}/damaged", repository.path)
}
