//! How the files and data directories of a compose project are represented in a spec.
//!
//! Files that `stack deploy` uploads ("ships") become an image that exists only on the cluster's nodes and is
//! mounted like any other. A writable directory of a remote client becomes a named volume with two labels.
//! Neither needs a spec field of its own, so both survive a round trip through Docker's API.

/// Repository of the images that hold project files. The tag is a hash of the content. No registry has this name.
pub const PROJECT_REPOSITORY: &str = "shoal.invalid/project-files";

/// Path of the shipped file or directory inside its image.
pub const PROJECT_CONTENT: &str = "content";

/// Volume label that names the project directory the volume represents. The cluster keeps a single copy of
/// such a volume.
pub const PROJECT_FOLDER_LABEL: &str = "shoal.project.folder";

/// The label of a service on a single server that lists, as a JSON array, the host paths which are files of its project.
pub const PROJECT_FILES_LABEL: &str = "shoal.project.files";

/// Volume label with the project image that fills the volume: when it is created, and again if the image changes
/// while no task has changed the files.
pub const PROJECT_SEED_LABEL: &str = "shoal.project.seed";

/// Added to a seeded mount in a task's assignment: the [`WallTime`](crate::model::WallTime) at which a deploy or a rollback chose
/// the seed. Of several services that share a volume, the one that was changed last decides its files.
pub const PROJECT_CHOSEN_LABEL: &str = "shoal.project.chosen-at";

/// Formats the identity of a file: the host name and boot ID of a machine, and the file's device and inode. A client and a
/// node that compute the same identity for a path share that file.
pub fn file_identity(hostname: &str, boot: &str, (device, inode): (u64, u64)) -> String {
    format!("{}/{}/{device}/{inode}", hostname.trim(), boot.trim())
}

/// Returns whether the reference names an image of project files.
pub fn is_project_image(reference: &str) -> bool {
    reference
        .strip_prefix(PROJECT_REPOSITORY)
        .is_some_and(|rest| rest.starts_with([':', '@']))
}

/// Returns the digest in a reference to project files.
pub fn project_digest(reference: &str) -> Option<&str> {
    let (_, digest) = reference.split_once('@')?;
    is_project_image(reference).then_some(digest)
}

/// Returns the stack in the tag of an operator's project files, `<hash>-<stack>`. The suffix keeps an operator from
/// replacing the files of another stack.
pub fn project_stack(reference: &str) -> Option<&str> {
    let tag = reference.strip_prefix(PROJECT_REPOSITORY)?.strip_prefix(':')?;
    let (_, stack) = tag.split_once('-')?;
    (!tag.contains(['@', '/', ':'])).then_some(stack)
}

const BUILD_REPOSITORIES: &str = "shoal.invalid/builds/";

/// Returns the name of an image that an operator builds. No other stack resolves that name.
pub fn built_image(stack: &str, service: &str) -> String {
    format!("{BUILD_REPOSITORIES}{}:{stack}", service.to_ascii_lowercase())
}

/// Returns the stack in such a name, which may have a digest.
pub fn built_stack(reference: &str) -> Option<&str> {
    let name = reference.strip_prefix(BUILD_REPOSITORIES)?.split('@').next()?;
    Some(name.split_once(':').map_or("latest", |(_, tag)| tag))
}
