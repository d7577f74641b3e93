//! Loads Compose files, with their variables and the related flags.
//!
//! Without `-c` and `COMPOSE_FILE`, Compose's default file names are searched in the current directory and its
//! parents, and an override file next to the match is included.
//! Diagnostics go to standard error, errors last.

mod project;

pub(crate) use project::Project;

use crate::{failure::hinted, output::note_line};
use anyhow::{Context, Result};
use shoal_compose::{
    DEFAULT_FILES, FileError, Files, Loaded, MAX_FILE_BYTES, OVERRIDE_FILES, Options, Severity, SourceFile,
};
use shoal_core::model::{MountSource, StackSpec};
use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

const LIST_SEPARATOR: &str = if cfg!(windows) { ";" } else { ":" };

// The flags of commands that read Compose files.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ComposeArgs {
    /// Path to a Compose file, or - for standard input; later files override earlier ones
    #[arg(short = 'c', long = "compose-file", value_name = "FILE")]
    pub(crate) files: Vec<String>,
    /// File of variables for interpolation (default: .env next to the Compose file)
    #[arg(long = "env-file", value_name = "FILE")]
    pub(crate) env_files: Option<Vec<String>>,
    /// Enable a profile
    #[arg(long = "profile", value_name = "NAME")]
    pub(crate) profiles: Vec<String>,
    /// Base directory for relative paths (default: the Compose file's directory)
    #[arg(long, value_name = "FOLDER")]
    pub(crate) project_directory: Option<PathBuf>,
    /// Fail on unsupported options, and on any warning of a deploy
    #[arg(long)]
    pub(crate) strict: bool,
    /// Translate Traefik's labels into routes, and refuse those that have no equivalent; a stack remembers this
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) traefik_labels: Option<bool>,
    /// The project's name, if the command line gives one.
    #[arg(skip)]
    pub(crate) name: Option<String>,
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
        self.read(name, skip_interpolation)?.load()
    }

    pub(crate) fn read(&self, name: StackName<'_>, skip_interpolation: bool) -> Result<ComposeFiles> {
        let mut options = self.options(name, skip_interpolation);
        let mut files = LocalFiles::default();
        let mut paths = self.files.clone();
        if paths.is_empty() {
            options.project_dir = self.project_dir(&[])?;
            options.working_dir = Some(options.project_dir.clone());
            paths = files_from_variables(&options, &mut files)?;
        }
        let mut implicit_override = None;
        if paths.is_empty() {
            paths = default_files(self.project_directory.as_deref())?;
            implicit_override = paths.get(1).cloned();
        }
        options.files = paths
            .iter()
            .map(|path| read_source(path))
            .collect::<Result<_>>()?;
        options.project_dir = self.project_dir(&paths)?;
        Ok(ComposeFiles {
            options,
            files,
            implicit_override,
            printed: Vec::new(),
        })
    }

    /// Returns the loader's options, without files and directories.
    fn options(&self, name: StackName<'_>, skip_interpolation: bool) -> Options {
        // Skip variables that are not valid UTF-8: they cannot be interpolated.
        let mut environment: BTreeMap<_, _> = env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        // Only shells set PWD. Compose provides it for other callers too.
        if environment.get("PWD").is_none_or(String::is_empty) {
            environment.extend(canonical(Path::new(".")).ok().map(|cwd| ("PWD".to_owned(), cwd)));
        }
        Options {
            name: name.explicit.map(str::to_owned),
            default_name: name.fallback.map(str::to_owned),
            resolved_pwd: environment
                .get("PWD")
                .and_then(|pwd| canonical(Path::new(pwd)).ok()),
            environment,
            env_files: self.env_files.clone(),
            profiles: self.profiles.clone(),
            strict: self.strict,
            traefik_labels: self.traefik_labels == Some(true),
            skip_interpolation,
            ..Options::default()
        }
    }

    /// Returns `--project-directory`, or else the directory of the first file, or else the current one.
    fn project_dir(&self, paths: &[String]) -> Result<String> {
        let of_file = paths.first().and_then(|path| Path::new(path).parent());
        let dir = self.project_directory.as_deref().or(of_file);
        canonical(
            dir.filter(|dir| !dir.as_os_str().is_empty())
                .unwrap_or(Path::new(".")),
        )
    }
}

/// Compose files that have been read. They can be loaded again with other options.
pub(crate) struct ComposeFiles {
    pub(crate) options: Options,
    files: LocalFiles,
    implicit_override: Option<String>,
    printed: Vec<shoal_compose::Diagnostic>,
}

impl ComposeFiles {
    /// Activates a profile of each of these services. Returns whether any of them has one.
    pub(crate) fn activate(&mut self, services: &[&str]) -> bool {
        let loaded = shoal_compose::load(&self.options, &mut self.files);
        let profiles = services.iter().filter_map(|it| loaded.profiles.get(*it)?.first());
        self.options.profiles.extend(profiles.cloned());
        services.iter().any(|it| loaded.profiles.contains_key(*it))
    }

    /// Returns whether a service has read `.env`, although other files of variables were chosen.
    pub(crate) fn leaks_default_variables(&self) -> bool {
        let default = Path::new(&self.options.project_dir).join(".env");
        self.options
            .env_files
            .as_ref()
            .is_some_and(|all| !all.iter().any(|it| Path::new(it).ends_with(".env")))
            && self.files.requested.contains(&default)
            && default.exists()
    }

    /// Loads the files and prints the new diagnostics.
    pub(crate) fn load(&mut self) -> Result<Loaded> {
        let mut loaded = shoal_compose::load(&self.options, &mut self.files);
        loaded.implicit_override.clone_from(&self.implicit_override);
        loaded.files_read.iter_mut().for_each(shorten);
        loaded.stack.iter_mut().for_each(disable_create_for_files);
        let (errors, warnings): (Vec<_>, Vec<_>) = loaded
            .diagnostics
            .iter()
            .partition(|diagnostic| diagnostic.severity == Severity::Error);
        warnings
            .iter()
            .chain(&errors)
            .filter(|it| !self.printed.contains(it))
            .for_each(|diagnostic| note_line(&diagnostic.to_string()));
        self.printed.clone_from(&loaded.diagnostics);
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

/// Returns whether the current directory has a project, whether or not it is valid.
pub(crate) fn has_project() -> bool {
    default_files(None).is_ok()
        || env::var_os("COMPOSE_FILE").is_some()
        || ComposeArgs::default().read(StackName::default(), true).is_ok()
}

fn canonical(dir: &Path) -> Result<String> {
    let dir =
        fs::canonicalize(dir).with_context(|| format!("cannot find the directory {}", dir.display()))?;
    let text = dir
        .to_str()
        .context("the project directory's path is not valid UTF-8")?;
    Ok(text.to_owned())
}

/// Makes a path inside the current directory relative, for display.
fn shorten(path: &mut String) {
    if let Ok(cwd) = env::current_dir()
        && let Ok(relative) = Path::new(path).strip_prefix(cwd)
    {
        *path = relative.display().to_string();
    }
}

/// Returns the files that `COMPOSE_FILE` lists. Their paths are relative to the current directory.
fn files_from_variables(options: &Options, files: &mut LocalFiles) -> Result<Vec<String>> {
    let paths =
        shoal_compose::files_from_variables(options, files, LIST_SEPARATOR).map_err(|diagnostic| {
            note_line(&diagnostic.to_string());
            hinted(
                "cannot load the variables for the compose file",
                "Nothing was changed.",
            )
        })?;
    match paths
        .iter()
        .find(|path| *path != "-" && !Path::new(path).exists())
    {
        Some(path) => Err(hinted(
            format!("the compose file {path}, which COMPOSE_FILE lists, does not exist"),
            "Correct COMPOSE_FILE in the environment or in .env, or name a compose file with -c.",
        )),
        None => Ok(paths),
    }
}

/// Clears `create` on bind mounts whose local source is a file. Otherwise a node that lacks the file would
/// create an empty directory in its place, which would mislead the program. Without `create`, that node
/// rejects the task.
fn disable_create_for_files(stack: &mut StackSpec) {
    let services = stack.services.values_mut();
    for mount in services.flat_map(|service| &mut service.task.container.mounts) {
        if let MountSource::Bind { path, create, .. } = &mut mount.source {
            *create &= !fs::metadata(path.as_str()).is_ok_and(|metadata| is_bound_file(path, &metadata));
        }
    }
}

/// Returns whether a bind source is a file. A regular file in place of Docker's socket does not count: it is a mount
/// point that exists only while a container uses it, and must not change the spec of the next deploy.
fn is_bound_file(path: &str, metadata: &fs::Metadata) -> bool {
    let is_mount_point = metadata.is_file() && matches!(path, "/var/run/docker.sock" | "/run/docker.sock");
    !metadata.is_dir() && !is_mount_point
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

/// Returns the default Compose file in `project_dir`, or else in the current directory or its nearest parent, and its
/// override file.
fn default_files(project_dir: Option<&Path>) -> Result<Vec<String>> {
    let cwd = env::current_dir().context("cannot determine the current directory")?;
    for dir in project_dir.into_iter().chain(cwd.ancestors()) {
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
#[derive(Default)]
struct LocalFiles {
    /// The contents of pipes such as `--env-file <(…)`, which are needed twice but can be read only once.
    pipes: BTreeMap<String, Vec<u8>>,
    requested: Vec<PathBuf>,
}

impl Files for LocalFiles {
    fn read(&mut self, path: &str) -> Result<Vec<u8>, FileError> {
        self.requested.push(path.into());
        if let Some(bytes) = self.pipes.get(path) {
            return Ok(bytes.clone());
        }
        if Path::new(path).is_dir() {
            return Err(FileError::Directory);
        }
        match fs::File::open(path).and_then(read_bounded) {
            Ok(bytes) if bytes.len() > MAX_FILE_BYTES => Err(FileError::Unreadable(format!(
                "it is larger than {MAX_FILE_BYTES} bytes"
            ))),
            Ok(bytes) => {
                if !Path::new(path).is_file() {
                    self.pipes.insert(path.to_owned(), bytes.clone());
                }
                Ok(bytes)
            }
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

    #[test]
    fn variables_select_the_files_instead_of_the_override() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        fs::write(path("a.yaml"), "services: {web: {image: a}}").unwrap();
        fs::write(path("b.yaml"), "services: {web: {image: b}}").unwrap();
        let variables = format!(
            "COMPOSE_FILE={}:{}\nCOMPOSE_PROJECT_NAME=shop",
            path("a.yaml"),
            path("b.yaml")
        );
        fs::write(path(".env"), variables).unwrap();
        let args = ComposeArgs {
            project_directory: Some(dir.path().to_owned()),
            ..ComposeArgs::default()
        };
        let loaded = args.load(StackName::default(), false).unwrap();
        assert_eq!(loaded.files_read, [".env", "a.yaml", "b.yaml"].map(path));
        assert_eq!(loaded.implicit_override, None);
        assert_eq!(loaded.stack.unwrap().services["web"].name, "shop_web");

        fs::remove_file(path("b.yaml")).unwrap();
        let error = args.load(StackName::default(), false).unwrap_err();
        assert!(error.to_string().contains("which COMPOSE_FILE lists"), "{error}");
    }

    #[test]
    fn a_directory_named_env_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("compose.yaml");
        fs::write(&file, "{name: shop, services: {web: {image: a}}}").unwrap();
        fs::create_dir(dir.path().join(".env")).unwrap();
        let args = ComposeArgs {
            files: vec![file.display().to_string()],
            ..ComposeArgs::default()
        };
        assert_eq!(
            args.load(StackName::default(), false).unwrap().files_read.len(),
            1
        );
    }

    #[test]
    fn mount_point_of_docker_socket_is_not_a_bound_file() {
        let file = tempfile::tempfile().unwrap().metadata().unwrap();
        assert!(!is_bound_file("/var/run/docker.sock", &file));
        assert!(is_bound_file("/srv/site.conf", &file));
    }
}
