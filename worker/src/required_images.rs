//! Determines which images this node's tasks need, whether or not they have a container yet.
//!
//! Consulted before images are removed, by the local commands and by garbage collection.

use crate::board::Board;
use crate::project_files::ProjectFiles;
use shoal_images::image::{Digest, Images, LookupError, Reference};
use std::collections::BTreeSet;

/// Returns the manifest digests of the required images that are present, and of the project files that a
/// manager retains.
///
/// # Errors
/// Fails if the image metadata cannot be read. Nothing may be removed then.
pub(crate) async fn required_images(
    images: &Images,
    board: &Board,
    project_files: &ProjectFiles,
) -> Result<BTreeSet<Digest>, LookupError> {
    let posted = board.all().into_iter();
    let live = posted.filter(|posted| !posted.report.state.is_terminal());
    let named: BTreeSet<_> = live
        .flat_map(|posted| {
            let images = posted.task.spec.container.images();
            let owned = images.map(|(image, digest)| (image.to_owned(), digest.map(str::to_owned)));
            owned.collect::<Vec<_>>()
        })
        .collect();
    let mut required = project_files.protected().await?;
    for (name, digest) in named {
        // An invalid reference was already rejected when its task was created.
        let Ok(reference) = name.parse::<Reference>() else {
            continue;
        };
        let reference = match digest.and_then(|digest| digest.parse().ok()) {
            Some(digest) => reference.with_digest(digest),
            None => reference,
        };
        required.extend(images.resolve_local(&reference).await?);
    }
    Ok(required)
}
