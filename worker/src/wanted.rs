//! Which images the tasks of this node need, whether they have a container yet or not.
//!
//! Asked before images are removed: by the local verbs, and by the node itself when its disk fills up.

use crate::board::Board;
use crate::project_files::ProjectFiles;
use shoal_agent_runtime::image::{Digest, Images, LookupError, Reference};
use std::collections::BTreeSet;

/// Returns the manifests of those images that are here, and of the project files that a manager retains.
///
/// # Errors
/// When the metadata of the images cannot be read: then nothing may be removed.
pub(crate) async fn wanted_images(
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
    let mut wanted = project_files.protected().await?;
    for (name, digest) in named {
        // What cannot be read was refused when its task was made.
        let Ok(reference) = name.parse::<Reference>() else {
            continue;
        };
        let reference = match digest.and_then(|digest| digest.parse().ok()) {
            Some(digest) => reference.with_digest(digest),
            None => reference,
        };
        wanted.extend(images.resolve_local(&reference).await?);
    }
    Ok(wanted)
}
