//! Finds the changed files of a watch rule by comparing listings.
//!
//! Unlike change notifications, listings lose no change, have no limit per user, and work in a virtual machine's shared folders.

use anyhow::{Context, Result};
use shoal_compose::{Build, WatchRule};
use shoal_dockerfile::IgnorePatterns;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// The files of version control and the temporary files of editors.
const ALWAYS_IGNORED: &str = "**/.git\n**/.*.sw?\n**/*~\n**/.#*\n**/*___jb_*___";

/// The mode of each entry, and the size and time of each file.
type Listing = BTreeMap<PathBuf, (fs::Permissions, Option<(u64, SystemTime)>)>;

pub(super) struct WatchedFiles {
    root: PathBuf,
    /// Patterns, each with the directory to which they are relative.
    ignored: Vec<(PathBuf, IgnorePatterns)>,
    included: Option<IgnorePatterns>,
    listing: Listing,
    /// The paths that have ever been symbolic links.
    links: BTreeSet<PathBuf>,
}

impl WatchedFiles {
    pub(super) fn new(rule: &WatchRule, build: Option<&Build>) -> Result<Self> {
        fs::metadata(&rule.path).with_context(|| format!("cannot watch {}", rule.path))?;
        let root = PathBuf::from(&rule.path);
        let parse = |text: String| IgnorePatterns::parse("develop.watch", text.as_bytes());
        let mut ignored = vec![(
            root.clone(),
            parse(format!("{ALWAYS_IGNORED}\n{}", rule.ignore.join("\n")))?,
        )];
        if let Some(build) = build {
            let file = build
                .dockerfile
                .clone()
                .unwrap_or_else(|| format!("{}/Dockerfile", build.context));
            ignored.push((
                build.context.clone().into(),
                crate::commands::build::read_ignore(build.context.as_ref(), &file)?,
            ));
        }
        let included = (!rule.include.is_empty())
            .then(|| parse(rule.include.join("\n")))
            .transpose()?;
        let mut files = Self {
            root,
            ignored,
            included,
            listing: Listing::new(),
            links: BTreeSet::new(),
        };
        files.take_changes()?;
        Ok(files)
    }

    pub(super) fn all(&self) -> BTreeSet<PathBuf> {
        self.listing.keys().cloned().collect()
    }

    pub(super) fn was_link(&self, path: &Path) -> bool {
        self.links.contains(path)
    }

    /// Returns the paths that were added, changed or removed since the last call.
    pub(super) fn take_changes(&mut self) -> Result<BTreeSet<PathBuf>> {
        let mut new = Listing::new();
        let mut pending = vec![self.root.clone()];
        while let Some(path) = pending.pop() {
            match self.visit(&path, &mut new, &mut pending) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) => {}
                result => {
                    result.with_context(|| format!("cannot watch {}; add it to `ignore`", path.display()))?;
                }
            }
        }
        let old = std::mem::replace(&mut self.listing, new);
        Ok(old
            .keys()
            .chain(self.listing.keys())
            .filter(|it| old.get(*it) != self.listing.get(*it))
            .cloned()
            .collect())
    }

    fn visit(&mut self, path: &Path, listing: &mut Listing, pending: &mut Vec<PathBuf>) -> io::Result<()> {
        let is_root = path == self.root;
        let matches = |base: &Path, patterns: &IgnorePatterns| {
            path.strip_prefix(base)
                .is_ok_and(|it| patterns.ignores(&it.to_string_lossy()))
        };
        let ignoring = Vec::from_iter(self.ignored.iter().filter(|it| !is_root && matches(&it.0, &it.1)));
        if ignoring.iter().any(|it| !it.1.has_exceptions()) {
            return Ok(());
        }
        let metadata = if is_root {
            fs::metadata(path)
        } else {
            fs::symlink_metadata(path)
        }?;
        self.links.extend(metadata.is_symlink().then(|| path.to_owned()));
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                pending.push(entry?.path());
            }
        }
        // The target directory itself stays, since it may have other files.
        let is_listed = if is_root {
            !metadata.is_dir()
        } else {
            ignoring.is_empty() && self.included.as_ref().is_none_or(|it| matches(&self.root, it))
        };
        if is_listed {
            listing.insert(
                path.to_owned(),
                (
                    metadata.permissions(),
                    (!metadata.is_dir()).then_some((metadata.len(), metadata.modified()?)),
                ),
            );
        }
        Ok(())
    }
}
