//! Executes COPY and ADD.
//!
//! For a directory, its contents are copied. A file is copied into the target if that is a directory or ends
//! with a slash, and is otherwise copied as the target.

use crate::tree::{self, Owner, as_os_str, file_error, list_names, open, open_directory};
use rustix::{
    fd::OwnedFd,
    fs::{AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};
use shoal_dockerfile::{Copy, IgnorePatterns, PathPattern, Source};
use shoal_images::building::is_archive;
use shoal_images::error_chain;
use shoal_images::image::Images;
use std::{
    ffi::CString,
    fs::File,
    io::{Seek, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// Maximum directory nesting. Deeper trees are rejected.
const MAX_DEPTH: usize = 200;

/// Maximum size of an xattr value.
const MAX_VALUE_BYTES: usize = 65536;

/// One COPY or ADD step with its source and target trees.
pub(crate) struct CopyOperation<'a> {
    pub(crate) source: &'a OwnedFd,
    pub(crate) target: &'a OwnedFd,
    pub(crate) owner: Owner,
    pub(crate) step: &'a Copy,
    /// The `--exclude` patterns.
    pub(crate) exclude: &'a IgnorePatterns,
    pub(crate) images: &'a Images,
}

/// Parses the `--exclude` patterns.
pub(crate) fn parse_excludes(patterns: &[String]) -> Result<IgnorePatterns, String> {
    IgnorePatterns::parse("--exclude", patterns.join("\n").as_bytes()).map_err(|error| error.message)
}

/// Returns whether `path`, relative to the copied source, is excluded.
pub(crate) fn is_excluded(exclude: &IgnorePatterns, path: &Path) -> bool {
    // Names that are not UTF-8 match no pattern.
    path.to_str().is_some_and(|path| exclude.ignores(path))
}

/// Executes the step. Blocks.
pub(crate) fn copy(operation: &CopyOperation<'_>) -> Result<(), String> {
    let step = operation.step;
    let mut sources = Vec::new();
    for (number, pattern) in step.sources.iter().enumerate() {
        let found = expand_pattern(operation.source, pattern)?;
        if found.is_empty() {
            let origin = match step.from {
                Source::Context => "the context; .dockerignore may leave it out",
                _ => "the files that are copied from",
            };
            return Err(format!("{pattern} is not in {origin}"));
        }
        sources.extend(found.into_iter().map(|path| (number, path)));
    }
    let several = sources.len() + step.files.len() > 1;
    for (number, source) in &sources {
        match step
            .options
            .parents
            .as_ref()
            .and_then(|parents| parents.get(*number))
        {
            None => operation.copy_source(source, several)?,
            Some(skip_components) => operation.copy_with_parents(source, *skip_components)?,
        }
    }
    for file in &step.files {
        let (directory, name) = operation.destination(Path::new(&file.name), several)?;
        let mut created = CopyOperation::create(&directory, &name)?;
        let written = created.write_all(file.content.as_bytes());
        written.map_err(|error| format!("cannot write {}: {error}", file.name))?;
        let (uid, gid) = operation.owner.unwrap_or((Uid::ROOT, Gid::ROOT));
        rustix::fs::fchown(&created, Some(uid), Some(gid))
            .map_err(file_error("set the owner of", &file.name))?;
        let mode = operation.mode(0o644, false);
        rustix::fs::fchmod(&created, mode).map_err(file_error("set the mode of", &file.name))?;
    }
    Ok(())
}

/// Escapes the wildcards in `path`, so that the pattern matches only that path.
pub(crate) fn escape_pattern(path: &str) -> String {
    path.chars()
        .flat_map(|c| {
            matches!(c, '*' | '?' | '[' | '\\')
                .then_some('\\')
                .into_iter()
                .chain([c])
        })
        .collect()
}

/// Returns the existing paths that match `pattern`, sorted.
pub(crate) fn expand_pattern(root: &OwnedFd, pattern: &str) -> Result<Vec<PathBuf>, String> {
    if let Some(path) = PathPattern::new(pattern)?.literal() {
        let path = PathBuf::from(path);
        return match open(root, &path, OFlags::PATH) {
            Ok(_found) => Ok(vec![path]),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(Vec::new()),
            Err(errno) => Err(file_error("open", &path)(errno)),
        };
    }
    let mut found = vec![PathBuf::new()];
    for part in pattern.split('/') {
        let part = PathPattern::new(part)?;
        let mut next = Vec::new();
        for directory in &found {
            // Skip anything that is not a directory.
            let Ok(opened) = open_directory(root, directory) else {
                continue;
            };
            let names = list_names(&opened).map_err(file_error("list", directory))?;
            let matches = names
                .iter()
                .filter(|name| name.to_str().is_ok_and(|name| part.matches(name)));
            next.extend(matches.map(|name| directory.join(as_os_str(name))));
        }
        found = next;
    }
    Ok(found)
}

impl CopyOperation<'_> {
    /// Copies `source` for `--parents`, keeping its path without the first `skip_components` components.
    fn copy_with_parents(&self, source: &Path, skip_components: usize) -> Result<(), String> {
        let relative: PathBuf = source.components().skip(skip_components).collect();
        let is_directory = open_directory(self.source, source).is_ok();
        let subdir = match is_directory {
            true => relative.as_path(),
            false => relative.parent().unwrap_or(Path::new("")),
        };
        let step = Copy {
            target: format!("{}/{}/", self.step.target.trim_end_matches('/'), subdir.display()),
            ..self.step.clone()
        };
        CopyOperation { step: &step, ..*self }.copy_source(source, false)
    }

    fn copy_source(&self, source: &Path, several: bool) -> Result<(), String> {
        let found = open(self.source, source, OFlags::PATH).map_err(file_error("open", source))?;
        let stat = rustix::fs::fstat(&found).map_err(file_error("read", source))?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            let from = open_directory(self.source, source).map_err(file_error("open", source))?;
            let to = tree::make_directories(self.target, &self.step.target, self.owner)?;
            return self.copy_contents(&from, &to, (source, Path::new("")), 0);
        }
        if is_excluded(self.exclude, Path::new(source.file_name().unwrap_or_default())) {
            return Ok(());
        }
        let read = open(self.source, source, OFlags::RDONLY | OFlags::NONBLOCK)
            .map_err(file_error("open", source))?;
        let mut file = File::from(read);
        if self.step.add && self.step.options.unpack != Some(false) && is_archive(&file) {
            return self.unpack(&mut file, source);
        }
        file.rewind()
            .map_err(|error| format!("cannot read {}: {error}", source.display()))?;
        let (directory, name) = self.destination(source, several)?;
        let created = Self::create(&directory, &name)?;
        self.copy_file(&file, created, &stat, source)
    }

    /// Returns the destination directory, created if missing, and the file name for `source`.
    fn destination(&self, source: &Path, several: bool) -> Result<(OwnedFd, CString), String> {
        let target = &self.step.target;
        let relative = Path::new(target.trim_matches('/'));
        let into = several || target.ends_with('/') || open_directory(self.target, relative).is_ok();
        let named = if into { source } else { relative };
        let name = named.file_name().unwrap_or_default();
        let name = CString::new(name.as_bytes())
            .map_err(|_zero| format!("{} is not a valid file name", named.display()))?;
        let directory = match (into, relative.parent()) {
            (false, Some(parent)) => parent.display().to_string(),
            _ => target.clone(),
        };
        Ok((tree::make_directories(self.target, &directory, self.owner)?, name))
    }

    /// Removes the file that is about to be replaced.
    fn remove_existing(directory: &OwnedFd, name: &CString) -> Result<(), String> {
        match rustix::fs::unlinkat(directory, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(Errno::ISDIR) => {
                let name = as_os_str(name).display();
                Err(format!(
                    "{name} is a directory in the image, and a file cannot take its place"
                ))
            }
            Err(errno) => Err(file_error("replace", as_os_str(name))(errno)),
        }
    }

    /// Creates a file, replacing any existing one.
    fn create(directory: &OwnedFd, name: &CString) -> Result<File, String> {
        Self::remove_existing(directory, name)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let created = rustix::fs::openat(directory, name, flags, Mode::from_raw_mode(0o600));
        created
            .map(File::from)
            .map_err(file_error("make", as_os_str(name)))
    }

    fn unpack(&self, file: &mut File, source: &Path) -> Result<(), String> {
        let unusable = |error: &dyn std::error::Error| {
            format!("{} cannot be unpacked: {}", source.display(), error_chain(error))
        };
        file.rewind().map_err(|error| unusable(&error))?;
        let directory = self.images.work_directory().map_err(|error| unusable(&error))?;
        let unpacked = directory.path().join("unpacked");
        std::fs::create_dir(&unpacked).map_err(|error| unusable(&error))?;
        self.images
            .unpack_into(&*file, &unpacked)
            .map_err(|error| unusable(&error))?;
        let from = tree::open_root(&unpacked)?;
        let to = tree::make_directories(self.target, &self.step.target, self.owner)?;
        let all = CopyOperation {
            exclude: &IgnorePatterns::default(),
            ..*self
        };
        all.copy_contents(&from, &to, (Path::new(""), Path::new("")), 0)
    }

    /// Copies a directory's contents recursively. `path` is the directory's path in the source tree, for
    /// error messages. `inside` is its path relative to the COPY source, which `--exclude` patterns are
    /// matched against.
    fn copy_contents(
        &self,
        from: &OwnedFd,
        to: &OwnedFd,
        (path, inside): (&Path, &Path),
        depth: usize,
    ) -> Result<(), String> {
        if depth > MAX_DEPTH {
            return Err(format!(
                "{} is nested more than {MAX_DEPTH} directories deep",
                path.display()
            ));
        }
        for name in list_names(from).map_err(file_error("list", path))? {
            let (path, inside) = (path.join(as_os_str(&name)), inside.join(as_os_str(&name)));
            let (kind, stat) = tree::stat_entry(from, &name).map_err(file_error("read", &path))?;
            let may_have_exceptions = kind == FileType::Directory && self.exclude.has_exceptions();
            if !may_have_exceptions && is_excluded(self.exclude, &inside) {
                continue;
            }
            let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match kind {
                FileType::Directory => {
                    let flags = flags | OFlags::RDONLY | OFlags::DIRECTORY;
                    let subdir = rustix::fs::openat(from, &name, flags, Mode::empty())
                        .map_err(file_error("open", &path))?;
                    let is_new = match rustix::fs::mkdirat(to, &name, Mode::from_raw_mode(0o700)) {
                        Ok(()) => true,
                        Err(Errno::EXIST) => false,
                        Err(errno) => return Err(file_error("make", &path)(errno)),
                    };
                    let created = rustix::fs::openat(to, &name, flags, Mode::empty())
                        // Follow a symlink from the image's root, as a process in the container would.
                        .or_else(|_| open_directory(self.target, &Path::new(&self.step.target).join(&inside)))
                        .map_err(file_error("open", &path))?;
                    self.copy_contents(&subdir, &created, (&path, &inside), depth + 1)?;
                    if is_new {
                        self.copy_metadata(&subdir, &created, &stat, &path)?;
                    }
                }
                FileType::RegularFile => {
                    let read = rustix::fs::openat(from, &name, flags | OFlags::RDONLY, Mode::empty());
                    let read = File::from(read.map_err(file_error("open", &path))?);
                    let created = Self::create(to, &name)?;
                    self.copy_file(&read, created, &stat, &path)?;
                }
                FileType::Symlink => {
                    let target =
                        rustix::fs::readlinkat(from, &name, Vec::new()).map_err(file_error("read", &path))?;
                    Self::remove_existing(to, &name)?;
                    rustix::fs::symlinkat(&target, to, &name)
                        .and_then(|()| {
                            let (uid, gid) = self.effective_owner(&stat);
                            rustix::fs::chownat(to, &name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
                        })
                        .map_err(file_error("make", &path))?;
                }
                // Devices, FIFOs and sockets are not copied.
                _ => {}
            }
        }
        Ok(())
    }

    fn copy_file(&self, from: &File, to: File, stat: &Stat, path: &Path) -> Result<(), String> {
        // `io::copy` copies in the kernel where possible.
        let copied = std::io::copy(&mut &*from, &mut &to);
        copied.map_err(|error| format!("cannot copy {}: {error}", path.display()))?;
        self.copy_metadata(from, &to, stat, path)
    }

    fn effective_owner(&self, stat: &Stat) -> (Uid, Gid) {
        self.owner
            .unwrap_or((Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid)))
    }

    fn mode(&self, mode: u32, is_directory: bool) -> Mode {
        let change = self.step.chmod.as_ref();
        Mode::from_raw_mode(change.map_or(mode & 0o7777, |change| change.apply(mode, is_directory)))
    }

    /// Sets the owner, mode, capabilities and time, in an order in which they do not reset each other.
    fn copy_metadata(
        &self,
        from: &impl std::os::fd::AsFd,
        to: &impl std::os::fd::AsFd,
        stat: &Stat,
        path: &Path,
    ) -> Result<(), String> {
        let (uid, gid) = self.effective_owner(stat);
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        let capability = "security.capability";
        let mut value = vec![0; MAX_VALUE_BYTES];
        let time = Timespec {
            tv_sec: stat.st_mtime,
            tv_nsec: 0,
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        rustix::fs::fchown(to, Some(uid), Some(gid))
            .and_then(|()| rustix::fs::fchmod(to, self.mode(stat.st_mode, is_directory)))
            .and_then(
                |()| match rustix::fs::fgetxattr(from, capability, &mut value[..]) {
                    Ok(length) => {
                        rustix::fs::fsetxattr(to, capability, &value[..length], XattrFlags::empty())
                    }
                    Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(()),
                    Err(errno) => Err(errno),
                },
            )
            .and_then(|()| rustix::fs::futimens(to, &times))
            .map_err(file_error("set the owner, mode and time of", path))
    }
}
