//! Selects the files that a COPY or ADD reads: wildcards, `--parents` and `--exclude`.
//!
//! The copy and its cache key use the same selection.

use crate::tree::{self, as_os_str, file_error, list_names, open, open_directory};
use rustix::{fd::OwnedFd, fs::OFlags, io::Errno};
use shoal_dockerfile::{Copy, IgnorePatterns, PathPattern, Source};
use std::path::{Path, PathBuf};

/// A file or directory to copy.
#[derive(Debug)]
pub(crate) struct Selected {
    /// The path as the source names it.
    pub(crate) path: PathBuf,
    /// The path without symlinks.
    pub(crate) resolved: PathBuf,
    /// For a directory, the filter of its contents.
    pub(crate) filter: Filter,
}

/// Decides which paths within a copied directory are copied.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter {
    /// The pattern of `--parents`. It also includes the contents of the directories that it matches.
    include: Option<PathPattern>,
    /// The components of `include` before its first `**`.
    leading: Vec<PathPattern>,
    exclude: IgnorePatterns,
}

impl Filter {
    pub(crate) fn includes(&self, path: &Path) -> bool {
        let matches = |pattern: &PathPattern| {
            let mut ancestors = path.ancestors().filter(|path| !path.as_os_str().is_empty());
            ancestors.any(|path| pattern.matches(&path.to_string_lossy()))
        };
        self.include.as_ref().is_none_or(matches) && !self.exclude.ignores(&path.to_string_lossy())
    }

    /// Returns false if nothing within `directory` can be included.
    pub(crate) fn may_include_within(&self, directory: &Path) -> bool {
        let mut components = self.leading.iter().zip(directory);
        components.all(|(pattern, name)| pattern.matches(&name.to_string_lossy()))
            && (self.exclude.has_exceptions() || !self.exclude.ignores(&directory.to_string_lossy()))
    }

    fn including(self, components: &[&str]) -> Result<Self, String> {
        if components.is_empty() {
            return Ok(self);
        }
        let leading = components.iter().take_while(|part| !part.contains("**"));
        Ok(Self {
            include: Some(PathPattern::with_directories(&components.join("/"))?),
            leading: leading
                .map(|part| PathPattern::new(part))
                .collect::<Result<_, _>>()?,
            ..self
        })
    }
}

/// Returns what the step's sources name within `root`, in order. A wildcard may match nothing, but a path
/// without one must exist.
pub(crate) fn select(root: &OwnedFd, step: &Copy) -> Result<Vec<Selected>, String> {
    let exclude = IgnorePatterns::parse("--exclude", step.options.exclude.join("\n").as_bytes());
    let filter = Filter {
        exclude: exclude.map_err(|error| error.message)?,
        ..Filter::default()
    };
    let mut selected = Vec::new();
    for (number, source) in step.sources.iter().enumerate() {
        let components: Vec<&str> = source.split('/').filter(|part| !part.is_empty()).collect();
        if let Some(path) = PathPattern::new(source)?.literal() {
            // `--parents` copies a symlink itself, so its target need not exist.
            let flags = step
                .options
                .parents
                .as_ref()
                .map_or(OFlags::empty(), |_| OFlags::NOFOLLOW);
            expect_path(root, Path::new(&path), flags, &step.from)?;
        }
        // With `--parents`, the directory before `/./` is copied, and the rest of the source filters it.
        let pivot = step
            .options
            .parents
            .as_ref()
            .and_then(|parents| parents.get(number));
        let pivot = pivot.map_or(components.len(), |pivot| components.len().min(*pivot));
        let (copied, included) = components.split_at(pivot);
        let filter = filter.clone().including(included)?;
        for path in expand(root, copied, &step.from)? {
            let is_file = open_directory(root, &path).is_err();
            if is_file && !filter.includes(Path::new(path.file_name().unwrap_or_default())) {
                continue;
            }
            expect_path(root, &path, OFlags::empty(), &step.from)?;
            selected.push(Selected {
                resolved: tree::resolve(root, &path)?,
                path,
                filter: filter.clone(),
            });
        }
    }
    Ok(selected)
}

/// Escapes the wildcards in `path`, so that the pattern matches only that path.
pub(crate) fn escape_pattern(path: &str) -> String {
    let escape = |c: char| matches!(c, '*' | '?' | '[' | '\\').then_some('\\');
    path.chars()
        .flat_map(|c| escape(c).into_iter().chain([c]))
        .collect()
}

/// Returns the paths that match the pattern's components, sorted. Symlinks to directories are followed only
/// before the first wildcard.
fn expand(root: &OwnedFd, components: &[&str], from: &Source) -> Result<Vec<PathBuf>, String> {
    let patterns = components.iter().map(|part| PathPattern::new(part));
    let patterns: Vec<PathPattern> = patterns.collect::<Result<_, _>>()?;
    let base: Vec<String> = patterns.iter().map_while(PathPattern::literal).collect();
    let mut found = vec![base.iter().collect::<PathBuf>()];
    expect_path(root, &found[0], OFlags::empty(), from)?;
    let mut flags = OFlags::RDONLY | OFlags::DIRECTORY;
    for pattern in &patterns[base.len()..] {
        let mut next = Vec::new();
        for directory in &found {
            let Ok(opened) = open(root, directory, flags) else {
                continue;
            };
            let names = list_names(&opened).map_err(file_error("list", directory))?;
            let matches = names
                .iter()
                .filter(|name| pattern.matches(&name.to_string_lossy()));
            next.extend(matches.map(|name| directory.join(as_os_str(name))));
        }
        found = next;
        flags |= OFlags::NOFOLLOW;
    }
    Ok(found)
}

fn expect_path(root: &OwnedFd, path: &Path, flags: OFlags, from: &Source) -> Result<(), String> {
    let origin = match from {
        Source::Context | Source::Directory(_) => "the context; .dockerignore may leave it out",
        Source::Scratch | Source::Stage(_) | Source::Image(_) => "the files that are copied from",
    };
    match open(root, path, OFlags::PATH | flags) {
        Ok(_found) => Ok(()),
        Err(Errno::NOENT | Errno::NOTDIR) => Err(format!("{} is not in {origin}", path.display())),
        Err(errno) => Err(file_error("open", path)(errno)),
    }
}
