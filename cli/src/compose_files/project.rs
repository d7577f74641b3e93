//! The project in the current folder: its stack's name, and the files and the context of a target.

use super::{ComposeArgs, ComposeFiles, LIST_SEPARATOR, StackName, read_source};
use crate::{connect::project::is_local, failure::hinted};
use anyhow::{Context, Result, anyhow, bail};
use shoal_compose::{Loaded, Severity, Target};
use shoal_core::review::{Finding, FindingCode};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

pub(crate) struct Project {
    pub(crate) stack: String,
    /// The target's context, or `None` without a target.
    pub(crate) context: Option<String>,
    /// The names of all targets.
    pub(crate) targets: BTreeSet<String>,
    pub(crate) files: ComposeFiles,
    /// The override file that Compose would read, and that the target leaves out.
    pub(crate) skipped_override: Option<String>,
}

/// The services in a project's files.
pub(crate) struct Declared {
    pub(crate) all: BTreeSet<String>,
    /// Those that have no active profile.
    pub(crate) inactive: BTreeSet<String>,
    pub(crate) removes_orphans: bool,
}

impl Project {
    /// Returns the declared volumes as they would be named in another stack.
    pub(crate) fn volumes_elsewhere(&mut self) -> BTreeSet<String> {
        let name = Some(if self.stack == "a" { "b" } else { "a" }.to_owned());
        shoal_compose::load(
            &shoal_compose::Options {
                name,
                ..self.files.options.clone()
            },
            &mut self.files.files,
        )
        .own_volumes
    }

    /// Returns a loss for each variable of the target's own file whose value the shell replaces, if that changes the stack.
    pub(crate) fn overridden_variables(&mut self, loaded: &Loaded) -> Vec<Finding> {
        let ComposeFiles { options, files, .. } = &mut self.files;
        let Some(paths) = options.env_files.clone() else {
            return Vec::new();
        };
        let names = Vec::from_iter(
            loaded
                .overridden_variables
                .iter()
                .filter(|name| options.environment.contains_key(*name)),
        );
        let mut load_without = |name: &str| {
            let mut options = options.clone();
            options.environment.remove(name);
            let loaded = shoal_compose::load(&options, files);
            (loaded.stack, loaded.builds)
        };
        let shown = Vec::from_iter(
            paths
                .iter()
                .filter_map(|path| Path::new(path).file_name()?.to_str()),
        )
        .join(", ");
        let mut present = None;
        let used = names
            .into_iter()
            .filter(|name| load_without(name) != *present.get_or_insert_with(|| load_without("")));
        let describe = |name: &String| {
            let message = format!(
                "your shell's {name} replaces its other value in {shown}; unset it to use the target's own"
            );
            FindingCode::VariableOverridden.about(name, message)
        };
        used.map(describe).collect()
    }

    /// Finds the project without interpolating it, since only a target's own variables may be complete.
    pub(crate) fn find(args: &ComposeArgs, target: Option<&str>) -> Result<Self> {
        if let Some(name) = target.filter(|name| is_local(name)) {
            let plain = Self::read(args, None)?;
            if !plain.targets.contains(name) {
                return Ok(plain);
            }
        }
        Self::read(args, target)
    }

    /// Reads the names of the services, without printing diagnostics. Returns `None` if the files are too broken for that.
    pub(crate) fn peek(&mut self) -> Option<Declared> {
        let loaded = shoal_compose::load(&self.files.options, &mut self.files.files);
        Some(Declared {
            all: loaded.merged_json["services"]
                .as_object()?
                .keys()
                .cloned()
                .collect(),
            inactive: loaded.inactive_services,
            removes_orphans: loaded.remove_orphans,
        })
    }

    fn read(args: &ComposeArgs, target: Option<&str>) -> Result<Self> {
        let name = StackName {
            explicit: args.name.as_deref(),
            fallback: None,
        };
        let mut files = args.read(name, true)?;
        let dir = Path::new(&files.options.project_dir).to_owned();
        files.options.default_name = dir
            .file_name()
            .map(|it| default_name(&it.to_string_lossy()))
            .filter(|it| !it.is_empty());
        let mut context = None;
        let is_implied = args.files.is_empty() && std::env::var_os("COMPOSE_FILE").is_none();
        // In a subfolder, the project's variables were not known yet.
        if is_implied
            && files
                .options
                .working_dir
                .as_ref()
                .is_some_and(|it| Path::new(it).starts_with(&dir))
        {
            use_listed_files(&mut files)?;
        }
        let mut skipped = None;
        if let Some(name) = target {
            // The override file is for development.
            if files.implicit_override.take().is_some() {
                skipped = files.options.files.pop().map(|file| file.name);
            }
            let Loaded {
                name: stack, targets, ..
            } = outline(&mut files)?;
            let target = select(targets, name, stack.as_ref())?;
            let path = |file: &str| dir.join(file).display().to_string();
            if let (None, Some(file)) = (&files.options.env_files, &target.env_file) {
                files.options.env_files = Some(vec![path(file)]);
                // `.env` may have listed files for development.
                if is_implied {
                    files.options.files.truncate(1);
                    use_listed_files(&mut files)?;
                }
            }
            for file in &target.files {
                files.options.files.push(read_source(&path(file))?);
            }
            files.options.name = args.name.clone().or(target.stack);
            context = Some(target.context.unwrap_or_else(|| name.to_owned()));
        }
        let outlined = outline(&mut files)?;
        let stack = outlined
            .name
            .context("the folder's name is no name for a stack: add `name` to the compose file")?;
        files.options.skip_interpolation = false;
        files.files.requested.clear();
        Ok(Self {
            skipped_override: skipped.and_then(|path| unread_name(&files, &path)),
            targets: outlined.targets.into_keys().collect(),
            stack,
            context,
            files,
        })
    }
}

/// Returns the name of the file at `path`, unless a file of that name is read.
fn unread_name(files: &ComposeFiles, path: &str) -> Option<String> {
    let name = Path::new(path).file_name()?.to_str()?;
    let mut read = files.options.files.iter();
    (!read.any(|file| Path::new(&file.name).ends_with(name))).then(|| name.to_owned())
}

/// Replaces the files with those in `COMPOSE_FILE`, if the project's variables have it.
fn use_listed_files(files: &mut ComposeFiles) -> Result<()> {
    let listed = shoal_compose::files_from_variables(&files.options, &mut files.files, LIST_SEPARATOR)
        .map_err(|it| anyhow!("{it}"))?;
    if !listed.is_empty() && listed.iter().ne(files.options.files.iter().map(|it| &it.name)) {
        let read = |it: &String| {
            read_source(
                &Path::new(&files.options.project_dir)
                    .join(it)
                    .display()
                    .to_string(),
            )
        };
        (files.options.files, files.implicit_override) =
            (listed.iter().map(read).collect::<Result<_>>()?, None);
    }
    Ok(())
}

/// Returns a target, unless it would overwrite another one's stack.
fn select(mut all: BTreeMap<String, Target>, name: &str, stack: Option<&String>) -> Result<Target> {
    let own = all.remove(name).unwrap_or_default();
    let place = |name: &str, it: &Target| {
        (
            it.context.as_deref().unwrap_or(name).to_owned(),
            it.stack.as_ref().or(stack).cloned(),
        )
    };
    if let Some((other, _)) = all
        .iter()
        .find(|(other, it)| place(other, it) == place(name, &own))
    {
        bail!(
            "the targets {name} and {other} are the same stack of the same cluster: give one another `stack`"
        );
    }
    Ok(own)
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
