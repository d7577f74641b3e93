//! Loads Compose files, with their variables and the related flags.
//!
//! Without `-c`, Compose's default file names are searched in the current directory and its parents, and an
//! override file next to the match is included. Diagnostics go to standard error, errors last.

use crate::{failure::hinted, output::note_line};
use anyhow::{Context, Result};
use shoal_compose::{
    DEFAULT_FILES, FileError, Files, Loaded, MAX_FILE_BYTES, OVERRIDE_FILES, Options, Severity, SourceFile,
};
use shoal_core::model::{MountSource, StackSpec};
use std::{
    env, fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

// The flags of commands that read Compose files.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ComposeArgs {
    /// Path to a Compose file, or - for standard input; later files override earlier ones
    #[arg(short = 'c', long = "compose-file", value_name = "FILE")]
    files: Vec<String>,
    /// File of variables for interpolation (default: .env next to the Compose file)
    #[arg(long = "env-file", value_name = "FILE")]
    env_files: Option<Vec<String>>,
    /// Enable a profile
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// Base directory for relative paths (default: the Compose file's directory)
    #[arg(long, value_name = "FOLDER")]
    project_directory: Option<PathBuf>,
    /// Treat unsupported options as errors instead of warnings
    #[arg(long)]
    pub(crate) strict: bool,
    /// Translate Traefik's labels into routes, and refuse those that have no equivalent
    #[arg(long)]
    traefik_labels: bool,
}

/// The sources of the stack's name.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StackName<'a> {
    /// Overrides the name in the files.
    pub(crate) explicit: Option<&'a str>,
    /// Used if neither the command line nor the files set a name.
    pub(crate) fallback: Option<&'a str>,
}

impl ComposeArgs {
    /// Loads the files and prints all diagnostics.
    pub(crate) fn load(&self, name: StackName<'_>, skip_interpolation: bool) -> Result<Loaded> {
        let paths = if self.files.is_empty() {
            default_files()?
        } else {
            self.files.clone()
        };
        let implicit_override = paths.get(1).filter(|_| self.files.is_empty()).cloned();
        let dir = match &self.project_directory {
            Some(dir) => dir.clone(),
            None => paths
                .first()
                .filter(|path| *path != "-")
                .and_then(|path| Path::new(path).parent())
                .map_or_else(|| PathBuf::from("."), Path::to_owned),
        };
        let dir = if dir.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &dir
        };
        let dir =
            fs::canonicalize(dir).with_context(|| format!("cannot find the directory {}", dir.display()))?;
        let project_dir = dir
            .to_str()
            .context("the project directory's path is not valid UTF-8")?
            .to_owned();
        let files = paths
            .iter()
            .map(|path| read_source(path))
            .collect::<Result<_>>()?;
        let options = Options {
            files,
            project_dir,
            name: name.explicit.map(str::to_owned),
            default_name: name.fallback.map(str::to_owned),
            // Skip variables that are not valid UTF-8: they cannot be interpolated.
            environment: env::vars_os()
                .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
                .collect(),
            env_files: self.env_files.clone(),
            profiles: self.profiles.clone(),
            strict: self.strict,
            traefik_labels: self.traefik_labels,
            skip_interpolation,
        };
        let mut loaded = shoal_compose::load(&options, &mut LocalFiles);
        loaded.implicit_override = implicit_override;
        loaded.stack.iter_mut().for_each(disable_create_for_files);
        let (errors, warnings): (Vec<_>, Vec<_>) = loaded
            .diagnostics
            .iter()
            .partition(|diagnostic| diagnostic.severity == Severity::Error);
        warnings
            .iter()
            .chain(&errors)
            .for_each(|diagnostic| note_line(&diagnostic.to_string()));
        if errors.is_empty() {
            return Ok(loaded);
        }
        let count = errors.len();
        let noun = if count == 1 { "error" } else { "errors" };
        Err(hinted(
            format!("{count} {noun} in the compose file"),
            "Nothing was changed.",
        ))
    }
}

/// Clears `create` on bind mounts whose local source is a file. Otherwise a node that lacks the file would
/// create an empty directory in its place, which would mislead the program. Without `create`, that node
/// rejects the task.
fn disable_create_for_files(stack: &mut StackSpec) {
    let services = stack.services.values_mut();
    for mount in services.flat_map(|service| &mut service.task.container.mounts) {
        if let MountSource::Bind { path, create, .. } = &mut mount.source {
            *create &= !fs::metadata(path).is_ok_and(|metadata| !metadata.is_dir());
        }
    }
}

fn read_source(path: &str) -> Result<SourceFile> {
    let bytes = match path {
        "-" => read_bounded(io::stdin().lock()).context("cannot read standard input")?,
        _ => fs::File::open(path)
            .and_then(read_bounded)
            .with_context(|| format!("cannot read the compose file {path}"))?,
    };
    let name = if path == "-" { "(standard input)" } else { path };
    Ok(SourceFile {
        name: name.to_owned(),
        bytes,
    })
}

/// Reads up to one byte over the limit, so that the Compose loader detects and reports an oversized file.
fn read_bounded(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input
        .take(u64::try_from(MAX_FILE_BYTES).unwrap_or(u64::MAX) + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the default Compose file in the current directory or its nearest parent, and its override file.
fn default_files() -> Result<Vec<String>> {
    let cwd = env::current_dir().context("cannot determine the current directory")?;
    for dir in cwd.ancestors() {
        let Some(index) = DEFAULT_FILES.iter().position(|name| dir.join(name).is_file()) else {
            continue;
        };
        let display_path = |name: &str| {
            if dir == cwd {
                name.to_owned()
            } else {
                dir.join(name).display().to_string()
            }
        };
        let mut files = vec![display_path(DEFAULT_FILES[index])];
        let override_file = OVERRIDE_FILES.iter().find(|name| dir.join(name).is_file());
        files.extend(override_file.map(|name| display_path(name)));
        return Ok(files);
    }
    Err(hinted(
        format!(
            "there is no {} in this directory or its parents",
            DEFAULT_FILES.join(", ")
        ),
        "Name a compose file with -c.",
    ))
}

/// Reads the other files that the loader needs: env files, includes, secrets and configs.
struct LocalFiles;

impl Files for LocalFiles {
    fn read(&mut self, path: &str) -> Result<Vec<u8>, FileError> {
        match fs::File::open(path).and_then(read_bounded) {
            Ok(bytes) if bytes.len() > MAX_FILE_BYTES => Err(FileError::Unreadable(format!(
                "it is larger than {MAX_FILE_BYTES} bytes"
            ))),
            Ok(bytes) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(FileError::NotFound),
            Err(error) => Err(FileError::Unreadable(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_create_is_disabled_for_files_only() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("compose.yaml");
        fs::write(dir.path().join("site.conf"), "").unwrap();
        fs::create_dir(dir.path().join("data")).unwrap();
        let text = "services: {web: {image: web, volumes: ['./site.conf:/a', './data:/b', './new:/c']}}";
        fs::write(&file, text).unwrap();
        let args = ComposeArgs {
            files: vec![file.display().to_string()],
            ..ComposeArgs::default()
        };
        let name = StackName {
            explicit: Some("app"),
            fallback: None,
        };
        let stack = args.load(name, false).unwrap().stack.unwrap();
        let mounts = stack.services["web"].task.container.mounts.iter();
        let creates = mounts.map(|mount| match &mount.source {
            MountSource::Bind { create, .. } => *create,
            other => panic!("{other:?}"),
        });
        assert_eq!(creates.collect::<Vec<_>>(), [false, true, true]);
    }
}
