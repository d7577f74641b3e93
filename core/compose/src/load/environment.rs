//! Collects the variables of a project from the caller and from env files, and reads the `COMPOSE_…` settings.
//!
//! As in Compose, the caller's variables come first. They are followed by the env files that the caller names,
//! or else by `.env` in the working directory and then `.env` in the project directory.

use super::{FileError, Files, Options, file_error_message, file_location, read_text, variables::env_file};
use crate::{
    dotenv,
    reader::Reader,
    report::{Diagnostic, Report, Severity},
    tree::{Location, Origin},
};
use shoal_core::model::syntax::CommentStyle;
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
};

/// The variable that sets the stack's name, and exposes it to the files.
pub(super) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";
const DISABLE_ENV_FILE: &str = "COMPOSE_DISABLE_ENV_FILE";
const ENV_FILES: &str = "COMPOSE_ENV_FILES";

/// Returns the files that `COMPOSE_FILE` lists, or the first error in an env file. `options` needs no files yet,
/// and its project directory is the working directory. `separator` applies without `COMPOSE_PATH_SEPARATOR`.
pub fn files_from_variables(
    options: &Options,
    files: &mut dyn Files,
    separator: &str,
) -> Result<Vec<String>, Diagnostic> {
    let mut report = Report::default();
    let environment = Environment::of_project(&mut Reader { report: &mut report }, files, options);
    let mut diagnostics = report.finish(false).into_iter();
    if let Some(error) = diagnostics.find(|diagnostic| diagnostic.severity == Severity::Error) {
        return Err(error);
    }
    let separator = environment.setting("COMPOSE_PATH_SEPARATOR").unwrap_or(separator);
    Ok(environment.list("COMPOSE_FILE", separator))
}

/// The variables that a file can use.
#[derive(Clone, Debug, Default)]
pub(super) struct Environment {
    pub(super) values: BTreeMap<String, String>,
    origins: BTreeMap<String, Origin>,
    /// The variables that an env file sets, but that have another value already.
    pub(super) overridden: BTreeSet<String>,
    /// The first env file with a value that is built from `COMPOSE_PROJECT_NAME`.
    name_used_at: Option<Location>,
}

impl Environment {
    pub(super) fn of_project(reader: &mut Reader<'_>, files: &mut dyn Files, options: &Options) -> Self {
        let origin = |name: &str| {
            if name == "PWD" {
                Origin::WorkingDir
            } else {
                Origin::Caller
            }
        };
        let mut environment = Self {
            values: options.environment.clone(),
            origins: options
                .environment
                .keys()
                .map(|name| (name.clone(), origin(name)))
                .collect(),
            overridden: BTreeSet::new(),
            name_used_at: None,
        };
        let listed = Some(environment.list(ENV_FILES, ",")).filter(|paths| !paths.is_empty());
        if let Some(paths) = options.env_files.clone().or(listed) {
            environment.add_files(reader, files, &paths, true);
            return environment;
        }
        let first_dir = options.working_dir.as_ref().unwrap_or(&options.project_dir);
        if !environment.is_enabled(DISABLE_ENV_FILE) {
            environment.add_default_file(reader, files, first_dir);
        }
        if environment.is_enabled(DISABLE_ENV_FILE) {
            // A `.env` that disables itself still provides Compose's own settings.
            let is_kept = |name: &str| name.starts_with("COMPOSE_") || options.environment.contains_key(name);
            environment.values.retain(|name, _| is_kept(name));
        } else if *first_dir != options.project_dir {
            environment.add_default_file(reader, files, &options.project_dir);
        }
        environment
    }

    /// Adds the variables of `.env` in `dir`, if that file exists.
    pub(super) fn add_default_file(&mut self, reader: &mut Reader<'_>, files: &mut dyn Files, dir: &str) {
        let path = format!("{}/.env", dir.trim_end_matches('/'));
        self.add_files(reader, files, &[path], false);
    }

    /// Adds the variables of env files that are not set yet. Later files override earlier ones.
    pub(super) fn add_files(
        &mut self,
        reader: &mut Reader<'_>,
        files: &mut dyn Files,
        paths: &[String],
        required: bool,
    ) {
        let mut added = BTreeMap::new();
        for path in paths {
            let Some(text) = read_env_file(reader, files, path, required) else {
                continue;
            };
            let uses_name = Cell::new(false);
            let lookup = |name: &str| {
                uses_name.set(uses_name.get() || name == PROJECT_NAME);
                self.values.get(name).cloned()
            };
            let parsed = env_file(reader, path, dotenv::parse_after(&text, false, &lookup, &added));
            if uses_name.get() {
                self.name_used_at
                    .get_or_insert_with(|| file_location(reader, path));
            }
            if parsed.values.contains_key(ENV_FILES) && !self.values.contains_key(ENV_FILES) {
                let at = file_location(reader, path);
                let message =
                    "as in Docker Compose, it has no effect in an env file; export it, or use --env-file";
                reader.report.note(at, ENV_FILES, message);
            }
            for (name, leading) in parsed.leading {
                if !self.values.contains_key(&name) {
                    self.origins.insert(name, self.origin(leading.as_deref()));
                }
            }
            added.extend(parsed.values);
        }
        let differing = added
            .iter()
            .filter(|(name, value)| self.values.get(*name).is_some_and(|own| own != *value));
        self.overridden.extend(differing.map(|(name, _)| name.clone()));
        added.append(&mut self.values);
        self.values = added;
    }

    /// Returns the origin of a value that starts with the variable `leading`.
    pub(super) fn origin(&self, leading: Option<&str>) -> Origin {
        leading
            .and_then(|name| self.origins.get(name))
            .copied()
            .unwrap_or_default()
    }

    /// Returns a variable's value unless it is empty.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.values
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Sets `COMPOSE_PROJECT_NAME` to the stack's name, and reports a different value that this replaces.
    pub(super) fn set_project_name(&mut self, report: &mut Report, at: Location, name: &str) {
        if let Some(old) = self.setting(PROJECT_NAME).filter(|old| *old != name) {
            report.note(
                at,
                "",
                format!("the stack name {name} replaces {PROJECT_NAME}={old}"),
            );
            if let Some(at) = self.name_used_at {
                let message = format!(
                    "values in this file are built from {PROJECT_NAME}={old}, but the stack is named {name}; \
                     set the variable to {name}"
                );
                report.warn(at, "", message);
            }
        }
        self.values.insert(PROJECT_NAME.to_owned(), name.to_owned());
    }

    /// Returns the active profiles: those of the command line, or else those in `COMPOSE_PROFILES`.
    pub(super) fn profiles(&self, report: &mut Report, at: Location, given: &[String]) -> BTreeSet<String> {
        let listed = self.list("COMPOSE_PROFILES", ",");
        let listed = listed.iter().map(|name| name.trim().to_owned());
        if given.is_empty() {
            return listed.collect();
        }
        let dropped: Vec<_> = listed.filter(|name| !given.contains(name)).collect();
        if !dropped.is_empty() && !given.iter().any(|name| name == "*") {
            let dropped = dropped.join(", ");
            report.note(
                at,
                "",
                format!("--profile replaces COMPOSE_PROFILES; not enabled: {dropped}"),
            );
        }
        given.iter().cloned().collect()
    }

    /// Returns whether `COMPOSE_REMOVE_ORPHANS` is in effect.
    pub(super) fn removes_orphans(&self, report: &mut Report, at: Location) -> bool {
        let removes = self.is_enabled("COMPOSE_REMOVE_ORPHANS");
        if removes && self.is_enabled("COMPOSE_IGNORE_ORPHANS") {
            let message =
                "COMPOSE_REMOVE_ORPHANS is ignored because COMPOSE_IGNORE_ORPHANS is set; unset one of them";
            report.warn(at, "", message);
            return false;
        }
        removes
    }

    fn is_enabled(&self, name: &str) -> bool {
        let value = self.setting(name).unwrap_or_default().trim().to_ascii_lowercase();
        matches!(value.as_str(), "1" | "t" | "true" | "y")
    }

    fn list(&self, name: &str, separator: &str) -> Vec<String> {
        let items = self.setting(name).unwrap_or_default().split(separator);
        items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }
}

fn read_env_file(
    reader: &mut Reader<'_>,
    files: &mut dyn Files,
    path: &str,
    required: bool,
) -> Option<String> {
    match read_text(files, path, CommentStyle::Trailing) {
        Ok(text) => {
            reader.report.record_read(path);
            Some(text)
        }
        // A directory named `.env` is usually a Python environment.
        Err(FileError::NotFound | FileError::Directory) if !required => None,
        Err(error) => {
            let at = file_location(reader, path);
            reader
                .report
                .error(at, "", file_error_message("env file", path, &error));
            None
        }
    }
}
