//! Resolves the destination directory and name of a copy, as `docker cp` does.
//!
//! Does no I/O. Used for copies both to and from a container.

use crate::failure::hinted;
use anyhow::Result;

/// The source of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CopySource {
    /// The last path component, or `.` for a directory's contents.
    pub(super) name: String,
    pub(super) is_directory: bool,
}

/// The type of file that exists at the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    Nothing,
    File,
    Directory,
}

/// The directory to copy into, and the name of the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CopyTarget {
    pub(super) directory: String,
    pub(super) name: String,
}

pub(super) fn resolve_target(
    source: &CopySource,
    destination: &str,
    existing: Existing,
) -> Result<CopyTarget> {
    match existing {
        Existing::Directory => {
            return Ok(CopyTarget {
                directory: destination.to_owned(),
                name: source.name.clone(),
            });
        }
        Existing::File if source.is_directory => {
            return Err(hinted(
                format!("{destination} is a file: a directory cannot be copied over it"),
                "Specify a directory, or a path that does not exist yet.",
            ));
        }
        Existing::Nothing if destination.ends_with('/') && !source.is_directory => {
            return Err(hinted(
                format!("there is no directory {destination}"),
                "Create it first, or omit the trailing slash to copy the file to that name.",
            ));
        }
        Existing::File | Existing::Nothing => {}
    }
    let path = destination.trim_end_matches("/.").trim_end_matches('/');
    let (directory, name) = match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some((directory, name)) => (directory, name),
        None => (".", path),
    };
    Ok(CopyTarget {
        directory: directory.to_owned(),
        name: name.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // The cases from the documentation of `docker cp`.
    #[test]
    fn resolves_targets_like_docker() {
        let source = |name: &str| CopySource {
            name: name.to_owned(),
            is_directory: name != "file",
        };
        for (name, destination, existing, expect) in [
            ("file", "/to/new", Existing::Nothing, "/to new"),
            ("file", "new", Existing::Nothing, ". new"),
            ("file", "/new", Existing::Nothing, "/ new"),
            ("file", "/to/new/", Existing::Nothing, "no directory /to/new/"),
            ("file", "/to/old", Existing::File, "/to old"),
            ("file", "/to/", Existing::Directory, "/to/ file"),
            ("dir", "/to/new", Existing::Nothing, "/to new"),
            ("dir", "/to/new/", Existing::Nothing, "/to new"),
            ("dir", "/to/old", Existing::File, "cannot be copied over it"),
            ("dir", "/to", Existing::Directory, "/to dir"),
            (".", "/to", Existing::Directory, "/to ."),
            (".", "/to/new", Existing::Nothing, "/to new"),
        ] {
            let actual = match resolve_target(&source(name), destination, existing) {
                Ok(target) => format!("{} {}", target.directory, target.name),
                Err(error) => error.to_string(),
            };
            assert!(actual.contains(expect), "{name} to {destination}: {actual}");
        }
    }
}
