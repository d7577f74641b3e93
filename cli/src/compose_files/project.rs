//! The project in the current folder: its stack's name, and the files and the context of a target.

use super::{ComposeArgs, ComposeFiles, StackName, read_source};
use crate::failure::hinted;
use anyhow::{Context, Result};
use shoal_compose::{Loaded, Severity};
use std::path::Path;

pub(crate) struct Project {
    pub(crate) stack: String,
    /// The target's context, or `None` without a target.
    pub(crate) context: Option<String>,
    pub(crate) files: ComposeFiles,
}

impl Project {
    /// Finds the project without interpolating it, since only a target's own variables may be complete.
    pub(crate) fn find(args: &ComposeArgs, target: Option<&str>) -> Result<Self> {
        let mut files = args.read(StackName::default(), true)?;
        let dir = Path::new(&files.options.project_dir).to_owned();
        files.options.default_name = dir
            .file_name()
            .map(|it| default_name(&it.to_string_lossy()))
            .filter(|it| !it.is_empty());
        let mut context = None;
        if let Some(name) = target {
            // The override file is for development.
            if files.implicit_override.take().is_some() {
                files.options.files.pop();
            }
            let target = outline(&mut files)?.targets.remove(name).unwrap_or_default();
            let (options, path) = (&mut files.options, |file: &str| {
                dir.join(file).display().to_string()
            });
            for file in &target.files {
                options.files.push(read_source(&path(file))?);
            }
            options.env_files = options
                .env_files
                .take()
                .or(target.env_file.map(|it| vec![path(&it)]));
            options.name = target.stack;
            context = Some(target.context.unwrap_or_else(|| name.to_owned()));
        }
        let stack = outline(&mut files)?
            .name
            .context("the folder's name is no name for a stack: add `name` to the compose file")?;
        files.options.skip_interpolation = false;
        files.files.requested.clear();
        Ok(Self {
            stack,
            context,
            files,
        })
    }
}

/// Loads the files as far as the name and the targets need. The real load reports errors in the other keys.
fn outline(files: &mut ComposeFiles) -> Result<Loaded> {
    let loaded = shoal_compose::load(&files.options, &mut files.files);
    let mut errors = loaded
        .diagnostics
        .iter()
        .filter(|it| it.severity == Severity::Error);
    match errors.find(|it| it.path.is_empty() || it.path.starts_with("x-shoal.targets")) {
        Some(error) => Err(hinted(error.to_string(), "Nothing was changed.")),
        None => Ok(loaded),
    }
}

/// Names a stack after its folder, as Compose does.
fn default_name(folder: &str) -> String {
    let name = folder
        .to_lowercase()
        .replace(|it: char| !it.is_ascii_alphanumeric() && !"-_".contains(it), "");
    name.trim_start_matches(['-', '_']).to_owned()
}
