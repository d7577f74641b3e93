//! Prepares a build context that the client sent as an archive, with the Dockerfile inside and without
//! applying `.dockerignore`.
//!
//! Files matched by the ignore file are deleted from the unpacked copy, so that no step sees them.

use crate::{remote, tree};
use rustix::fs::OFlags;
use shoal_dockerfile::{Error, IgnorePatterns, MAX_FILE_BYTES};
use shoal_images::{error_chain, image::Images};
use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

/// Maximum size of the padding that is read after the end of an archive. Tar programs write at most 1 MiB.
const MAX_PADDING_BYTES: u64 = 16 << 20;

/// An error from reading a build context.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    // Docker's clients match the first part.
    #[error("Cannot locate specified Dockerfile: {file}; name another Dockerfile in the context with --file")]
    NoDockerfile { file: String },
    #[error("cannot read {file} of the context")]
    Read {
        file: String,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Ignore(#[from] Error),
}

/// Creates `directory` with the files of an archive. Returns whether the archive had its end marker. Blocks.
///
/// # Errors
/// Fails if the archive is corrupt or too large.
pub fn unpack_context(images: &Images, mut archive: impl Read, directory: &Path) -> Result<bool, String> {
    let is_complete = images.unpack_into(&mut archive, &remote::create(directory)?, None);
    let is_complete = is_complete.map_err(|error| error_chain(&error))?;
    // Let the client finish its upload.
    let drained = io::copy(&mut archive.take(MAX_PADDING_BYTES), &mut io::sink());
    drained.map_err(|error| format!("cannot receive the context: {error}"))?;
    Ok(is_complete)
}

/// Returns the Dockerfile of a context and deletes the files that its ignore file matches. Blocks.
///
/// # Errors
/// Fails if the Dockerfile is missing or the ignore file is invalid.
pub fn read_context(context: &Path, file: &str) -> Result<Vec<u8>, ContextError> {
    let dockerfile = match read(context, file)? {
        None if file == "Dockerfile" => read(context, "dockerfile")?,
        found => found,
    };
    let dockerfile = dockerfile.ok_or_else(|| ContextError::NoDockerfile {
        file: file.to_owned(),
    })?;
    let specific_ignore = format!("{file}.dockerignore");
    for name in [specific_ignore.as_str(), ".dockerignore"] {
        if let Some(bytes) = read(context, name)? {
            let ignore = IgnorePatterns::parse(name, &bytes)?;
            let removed = remove_ignored(context, "", &ignore);
            removed.map_err(read_error(name))?;
            break;
        }
    }
    Ok(dockerfile)
}

fn read_error(file: &str) -> impl FnOnce(io::Error) -> ContextError {
    let file = file.to_owned();
    |source| ContextError::Read { file, source }
}

/// Reads a file, resolving symlinks within the context. Reads one byte past the size limit so that the parser
/// can detect an oversized file.
fn read(context: &Path, file: &str) -> Result<Option<Vec<u8>>, ContextError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(context, flags, rustix::fs::Mode::empty());
    let root = root.map_err(|errno| read_error(file)(errno.into()))?;
    let opened = match tree::open(&root, Path::new(file), OFlags::RDONLY | OFlags::NONBLOCK) {
        Ok(opened) => File::from(opened),
        Err(rustix::io::Errno::NOENT) => return Ok(None),
        Err(errno) => return Err(read_error(file)(errno.into())),
    };
    let mut bytes = Vec::new();
    let limit = u64::try_from(MAX_FILE_BYTES)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    opened
        .take(limit)
        .read_to_end(&mut bytes)
        .map_err(read_error(file))?;
    Ok(Some(bytes))
}

fn remove_ignored(context: &Path, directory: &str, ignore: &IgnorePatterns) -> io::Result<()> {
    for entry in fs::read_dir(context.join(directory))? {
        let entry = entry?;
        // Names that are not UTF-8 match no pattern.
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        let path = if directory.is_empty() {
            name
        } else {
            format!("{directory}/{name}")
        };
        let is_directory = entry.file_type()?.is_dir();
        let ignored = ignore.ignores(&path);
        match (is_directory, ignored) {
            (false, true) => fs::remove_file(entry.path())?,
            (true, true) if !ignore.has_exceptions() => fs::remove_dir_all(entry.path())?,
            (true, _) => {
                remove_ignored(context, &path, ignore)?;
                if ignored && fs::read_dir(entry.path())?.next().is_none() {
                    fs::remove_dir(entry.path())?;
                }
            }
            (false, false) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_ignored_files_and_reads_dockerfile() {
        let context = tempfile::tempdir().unwrap();
        let path = |name: &str| context.path().join(name);
        fs::create_dir_all(path("out/deep")).unwrap();
        fs::create_dir_all(path("empty")).unwrap();
        for (name, content) in [
            ("Dockerfile", "FROM scratch"),
            (".dockerignore", "Dockerfile\nout\nempty\n!out/deep/keep"),
            ("a", ""),
            ("out/b", ""),
            ("out/deep/keep", ""),
        ] {
            fs::write(path(name), content).unwrap();
        }
        let read = read_context(context.path(), "Dockerfile").unwrap();
        assert_eq!(read, b"FROM scratch");
        for (name, expect) in [
            ("Dockerfile", false),
            ("a", true),
            ("out/b", false),
            ("out/deep/keep", true),
            ("empty", false),
        ] {
            assert_eq!(path(name).exists(), expect, "{name}");
        }
        let missing = read_context(context.path(), "Containerfile").unwrap_err();
        assert!(
            missing.to_string().contains("Dockerfile: Containerfile"),
            "{missing}"
        );
        std::os::unix::fs::symlink("/etc/hostname", path("link")).unwrap();
        assert!(
            read_context(context.path(), "link").is_err(),
            "a symlink must not escape the context"
        );
    }
}
