//! The loading pipeline: parse, interpolate, merge, then read into a stack.
//!
//! Later files are merged over earlier ones. Each file is interpolated before merging, and the caller's
//! variables override those from env files. Diagnostics are always returned; the stack only if there are no
//! errors.

mod environment;
mod extends;
mod include;
mod project_paths;
mod sources;
pub(crate) mod variables;

pub use environment::files_from_variables;

use crate::{
    backups,
    check::check,
    interpolate::interpolate,
    keys, links, merge, networks,
    parse::{TreeSize, parse},
    payloads::{self, Payloads},
    reader::{Field, Reader},
    render::{render, with_services},
    report::{Diagnostic, Report, Severity},
    service::{self, Build, Scope},
    targets::{self, Target},
    traefik,
    tree::{Directive, Entry, Location, Node, Value},
    volumes, volumes_from,
};
use environment::{Environment, PROJECT_NAME};
use shoal_core::{
    model::{
        ServiceSpec, StackSpec,
        syntax::{CommentStyle, decode_with_comments},
    },
    request::limits,
};
use sources::{FileContext, FileResolver};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Default file names, in search order.
pub const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];
/// Files that are merged over a default file if they exist.
pub const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];

/// Maximum total size of a stack's encoded service specs: twice what a manager accepts in one transaction.
/// Port ranges and shared env files can make the specs much larger than the file.
const MAX_SERVICES_BYTES: usize = 8 << 20;

/// The contents of a Compose file.
#[derive(Clone, Debug, Default)]
pub struct SourceFile {
    /// The name to use in diagnostics.
    pub name: String,
    /// UTF-8, or UTF-16 with a byte order mark.
    pub bytes: Vec<u8>,
}

/// Inputs and options for [`load`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub files: Vec<SourceFile>,
    /// Absolute directory against which relative paths are resolved.
    pub project_dir: String,
    /// The directory in which the Compose files were looked up. Its `.env` overrides the project directory's.
    pub working_dir: Option<String>,
    /// The directory that the variable `PWD` names, without symlinks, if it exists.
    pub resolved_pwd: Option<String>,
    /// The stack's name. Overrides `COMPOSE_PROJECT_NAME`, which overrides `name` in the files.
    pub name: Option<String>,
    /// The stack's name if nothing else sets one.
    pub default_name: Option<String>,
    /// The caller's environment, which overrides env files.
    pub environment: BTreeMap<String, String>,
    /// Env files. Defaults to those in `COMPOSE_ENV_FILES`, or else to `.env` if it exists.
    pub env_files: Option<Vec<String>>,
    /// Active profiles. Defaults to those in `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// Treats warnings as errors.
    pub strict: bool,
    /// Translates Traefik's labels into routes.
    pub traefik_labels: bool,
    /// Leaves variables unexpanded. Only the merged YAML is produced then.
    pub skip_interpolation: bool,
    /// Reads `develop.watch`.
    pub watch: bool,
    /// The services in the merged YAML. It has all of them if this is empty.
    pub printed_services: BTreeSet<String>,
}

/// Error from reading a referenced file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileError {
    NotFound,
    Directory,
    /// The reason, which is included in the diagnostic.
    Unreadable(String),
}

/// Reads files that a Compose file refers to. Paths are absolute or as the user wrote them.
pub trait Files {
    fn read(&mut self, path: &str) -> Result<Vec<u8>, FileError>;
}

/// The result of [`load`].
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// The stack, if there were no errors.
    pub stack: Option<StackSpec>,
    /// The stack's name. Like the targets, it is also known without interpolation.
    pub name: Option<String>,
    pub targets: BTreeMap<String, Target>,
    /// The cluster's names of the declared volumes that are not external.
    pub own_volumes: BTreeSet<String>,
    /// The sizes of the mirrored volumes, by their names in the cluster.
    pub mirrors: BTreeMap<String, u64>,
    /// The services that have `restart` or `deploy.restart_policy`.
    pub with_restart: BTreeSet<String>,
    /// Build settings by service.
    pub builds: BTreeMap<String, Build>,
    /// Images of services with `pull_policy: never`.
    pub never_pulled: BTreeSet<String>,
    /// The `pull_policy` of each service that has one.
    pub pull_policies: BTreeMap<String, crate::PullPolicy>,
    /// The cluster's names of the secrets that it must generate.
    pub generated_secrets: BTreeSet<String>,
    /// Absolute sources of the binds that were written as relative paths or built from `PWD`, and of others
    /// that the caller's environment places in the project directory.
    pub project_binds: BTreeSet<String>,
    /// The sources of the binds that are explicitly writable: with `:rw` or `read_only: false`.
    pub writable_binds: BTreeSet<String>,
    /// The services that have `deploy.update_config`.
    pub with_update_config: BTreeSet<String>,
    /// The services that have a `failure_action` in it.
    pub with_failure_action: BTreeSet<String>,
    /// A copy of `Options::project_dir`.
    pub project_dir: String,
    /// Display names of the Compose files and the files of variables that were read, in order.
    pub files_read: Vec<String>,
    /// The override file that the caller added although the user did not name it. [`load`] leaves it unset.
    pub implicit_override: Option<String>,
    /// Whether `COMPOSE_REMOVE_ORPHANS` asks to remove the services that the files no longer define.
    pub remove_orphans: bool,
    /// The services that are left out because none of their profiles is active. They are known despite most errors.
    pub inactive_services: BTreeSet<String>,
    /// The profiles of each service that has any.
    pub profiles: BTreeMap<String, Vec<String>>,
    /// The variables of the env files that the caller, or a file that is read first, gives another value.
    pub overridden_variables: BTreeSet<String>,
    pub watch: Vec<crate::WatchRule>,
    pub diagnostics: Vec<Diagnostic>,
    /// The merged and interpolated files, as YAML.
    pub merged: String,
    /// The same as JSON.
    pub merged_json: serde_json::Value,
}

/// Loads a stack from its Compose files.
pub fn load(options: &Options, files: &mut dyn Files) -> Loaded {
    let mut report = Report::default();
    let mut reader = Reader { report: &mut report };
    let mut environment = Environment::of_project(&mut reader, files, options);
    let trees = parse_files(options, &mut reader);
    let at = trees
        .first()
        .map(|tree| Location {
            file: tree.at.file,
            ..Location::default()
        })
        .unwrap_or_default();
    let name = name_override(options, &environment, &trees, reader.report);
    let project = name.clone().or_else(|| name_in_files(&environment, &trees));
    if let Some(project) = project.as_ref().or(options.default_name.as_ref()) {
        environment.set_project_name(reader.report, at, project);
    }
    let mut loaded = Loaded {
        name: project.or_else(|| options.default_name.clone()),
        project_dir: options.project_dir.clone(),
        overridden_variables: environment.overridden.clone(),
        remove_orphans: environment.removes_orphans(reader.report, at),
        ..Loaded::default()
    };
    let selection = Selection {
        profiles: environment.profiles(reader.report, at, &options.profiles),
        name,
    };
    if let Some(mut tree) = merge_files(options, &environment, trees, (&mut reader, &mut *files)) {
        loaded.targets = targets::take(&mut reader, &mut tree);
        if options.traefik_labels || !options.skip_interpolation {
            traefik::translate(&mut reader, &mut tree, options.traefik_labels);
        }
        if let Some(name) = &selection.name
            && !options.skip_interpolation
        {
            set_name(&mut tree, name, options.name.is_none());
        }
        loaded.merged = render(
            &with_services(&tree, &options.printed_services),
            !options.skip_interpolation,
        );
        loaded.merged_json = crate::render::to_json(&tree);
        // Without interpolation, values still contain `${…}`, so no stack can be built from them.
        if !options.skip_interpolation {
            let outputs = (&mut *files, &mut loaded);
            project_paths::mark(&mut tree, options, &environment);
            loaded.stack = read_stack(
                options,
                (&environment.values, &selection),
                &tree,
                &mut reader,
                outputs,
            );
        }
    }
    loaded.files_read = std::mem::take(&mut report.files_read);
    let failed = report.has_errors();
    loaded.diagnostics = report.finish(options.strict);
    let only_notes = loaded
        .diagnostics
        .iter()
        .all(|diagnostic| diagnostic.severity == Severity::Note);
    if failed || options.strict && !only_notes {
        loaded.stack = None;
    }
    loaded
}

pub(crate) fn file_error_message(kind: &str, path: &str, error: &FileError) -> String {
    match error {
        FileError::NotFound => format!("the {kind} {path} does not exist"),
        FileError::Directory => format!("the {kind} {path} is a directory"),
        FileError::Unreadable(reason) => format!("the {kind} {path} cannot be read: {reason}"),
    }
}

fn file_location(reader: &mut Reader<'_>, name: &str) -> Location {
    Location {
        file: reader.report.add_file(name),
        ..Location::default()
    }
}

/// Reads a file and decodes it as text.
pub(crate) fn read_text(
    files: &mut dyn Files,
    path: &str,
    comments: CommentStyle,
) -> Result<String, FileError> {
    decode_with_comments(&files.read(path)?, comments).map_err(FileError::Unreadable)
}

fn parse_files(options: &Options, reader: &mut Reader<'_>) -> Vec<Node> {
    let mut trees = Vec::new();
    for file in &options.files {
        match decode_with_comments(&file.bytes, CommentStyle::Trailing) {
            Ok(text) => trees.extend(parse_file(reader, &file.name, &text)),
            Err(message) => {
                let at = file_location(reader, &file.name);
                reader.report.error(at, "", message);
            }
        }
    }
    trees
}

fn merge_files(
    options: &Options,
    environment: &Environment,
    trees: Vec<Node>,
    (reader, files): (&mut Reader<'_>, &mut dyn Files),
) -> Option<Node> {
    let context = FileContext {
        environment,
        dir: options.project_dir.trim_end_matches('/'),
    };
    let mut sources = FileResolver {
        reader,
        files,
        skip_interpolation: options.skip_interpolation,
        extended: BTreeMap::new(),
        opened: 0,
        used: TreeSize::default(),
    };
    let mut merged: Option<Node> = None;
    for tree in trees {
        let tree = sources.resolve(tree, context, &mut Vec::new());
        merged = Some(match merged {
            None => tree,
            Some(base) => merge::merge(base, tree),
        });
    }
    if let Some(tree) = &mut merged {
        merge::drop_resets(tree);
    }
    merged
}

fn parse_file(reader: &mut Reader<'_>, name: &str, text: &str) -> Option<Node> {
    reader.report.record_read(name);
    let number = file_location(reader, name).file;
    match parse(number, text) {
        Ok(tree) => Some(tree),
        Err(error) => {
            reader.report.error(error.at, "", error.message);
            None
        }
    }
}

/// The choices of the command line and the `COMPOSE_…` variables.
struct Selection {
    /// The stack's name, if it does not come from the files.
    name: Option<String>,
    profiles: BTreeSet<String>,
}

/// Returns the stack's name from the command line, or else from `COMPOSE_PROJECT_NAME`.
fn name_override(
    options: &Options,
    environment: &Environment,
    trees: &[Node],
    report: &mut Report,
) -> Option<String> {
    if options.name.is_some() {
        return options.name.clone();
    }
    let name = environment.setting(PROJECT_NAME)?;
    if let Some(other) = name_in_files(environment, trees).filter(|other| other != name)
        && let Some(node) = trees.iter().rev().find_map(|tree| tree.get("name"))
    {
        let message = format!(
            "{PROJECT_NAME} names the stack {name}; to deploy {other}, pass that name as an argument"
        );
        report.note(node.at, "name", message);
    }
    Some(name.to_owned())
}

/// Determines the files' `name` before merging; the last file wins. An invalid name is reported later, by
/// `stack_name`.
fn name_in_files(environment: &Environment, trees: &[Node]) -> Option<String> {
    let mut names = trees.iter().rev().filter_map(|tree| tree.get("name"));
    let name = names.find(|name| !name.is_null() || name.directive == Directive::Reset)?;
    match &name.value {
        Value::Scalar(scalar) if name.directive != Directive::Reset => {
            let name = interpolate(&scalar.text, &|name| environment.values.get(name).cloned());
            Some(name.ok()?.text).filter(|name| !name.is_empty())
        }
        Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => None,
    }
}

/// Replaces the tree's `name`, so that the rendered file deploys the same stack. With `add`, a tree without
/// that key gets it.
fn set_name(tree: &mut Node, name: &str, add: bool) {
    let Value::Mapping(entries) = &mut tree.value else {
        return;
    };
    let at = tree.at;
    let value = Node::text(tree.at, name, false);
    match entries.iter_mut().find(|entry| entry.key == "name") {
        Some(entry) => entry.value = value,
        None if add => entries.insert(
            0,
            Entry {
                key: "name".to_owned(),
                at,
                value,
            },
        ),
        None => {}
    }
}

fn read_stack(
    options: &Options,
    (environment, selection): (&BTreeMap<String, String>, &Selection),
    tree: &Node,
    reader: &mut Reader<'_>,
    (files, loaded): (&mut dyn Files, &mut Loaded),
) -> Option<StackSpec> {
    let root = Field::new(tree, "");
    let fields: BTreeMap<_, _> = reader.entries(&root, keys::TOP).into_iter().collect();
    let name = stack_name(options, selection, fields.get("name"), &root, reader)?;
    let project_dir = options.project_dir.trim_end_matches('/');
    let volumes = fields
        .get("volumes")
        .map(|field| volumes::volumes(reader, field, (&name, project_dir)))
        .unwrap_or_default();
    let payloads = Payloads::read(reader, fields.get("secrets"), fields.get("configs"));
    let networks = networks::read_networks(reader, fields.get("networks"));
    let services = fields.get("services").map(|field| reader.named_entries(field));
    let services = services.unwrap_or_default();
    let containers = links::container_names(&services);
    let project_binds = RefCell::default();
    let writable_binds = RefCell::default();
    let mut scope = Scope {
        environment,
        project_dir,
        stack: &name,
        networks: &networks,
        volumes: &volumes,
        payloads: &payloads,
        containers: &containers,
        profiles: &selection.profiles,
        files: &mut *files,
        builds: &mut loaded.builds,
        project_binds: &project_binds,
        writable_binds: &writable_binds,
        backup_hooks: BTreeMap::new(),
    };
    let mut stack = StackSpec {
        name: name.clone(),
        services: read_services(reader, &services, &mut scope)?,
        external_volumes: volumes
            .values()
            .filter(|volume| volume.is_external)
            .map(|volume| volume.name.clone())
            .collect(),
        ..StackSpec::default()
    };
    let watched = services
        .iter()
        .filter(|it| options.watch && stack.services.contains_key(it.0));
    loaded.watch = watched
        .flat_map(|it| service::watch::rules(reader, it, &scope))
        .collect();
    stack.backups = backups::of_stack(reader, fields.get(keys::EXTENSION), &volumes, scope.backup_hooks);
    loaded.project_binds = project_binds.take();
    loaded.writable_binds = writable_binds.take();
    classify(&services, &volumes, selection, loaded);
    loaded.pull_policies = service::pull_policy::resolve(reader, &services, &stack, &mut loaded.builds);
    loaded.never_pulled = service::pull_policy::never_pulled(&loaded.pull_policies, &stack);
    links::add_container_aliases(reader, &services, &mut stack);
    links::resolve(reader, &services, &mut stack);
    service::dependencies::resolve(reader, &services, &mut stack);
    volumes_from::resolve_all(reader, &services, &mut stack);
    stack.networks = networks::used_networks(networks, &stack);
    let sources = payloads::ContentSources {
        environment,
        project_dir,
        files,
    };
    loaded.generated_secrets = payloads.resolve(reader, &mut stack, sources);
    check(reader.report, &stack, tree);
    if stack.services.is_empty() && !reader.report.has_errors() {
        let at = tree.at;
        reader.report.error(
            at,
            "services",
            "no services are defined, or none is in an active profile",
        );
    }
    Some(stack)
}

fn classify(
    services: &[(&str, Field<'_>)],
    volumes: &BTreeMap<String, volumes::Volume>,
    selection: &Selection,
    loaded: &mut Loaded,
) {
    loaded.own_volumes = volumes
        .values()
        .filter(|it| !it.is_external)
        .map(|it| it.name.clone())
        .collect();
    loaded.mirrors = volumes
        .values()
        .filter_map(|it| Some((it.name.clone(), it.mirror?)))
        .collect();
    loaded.with_update_config = service::with_any(services, &["deploy.update_config"]);
    loaded.with_failure_action = service::with_any(services, &["deploy.update_config.failure_action"]);
    loaded.with_restart = service::with_any(services, &["restart", "deploy.restart_policy"]);
    // Invalid profiles have been reported already.
    let mut reader = Reader {
        report: &mut Report::default(),
    };
    loaded.profiles = services
        .iter()
        .filter_map(|(name, field)| {
            Some((
                (*name).to_owned(),
                reader.texts(&Field::new(field.node.get("profiles")?, "")),
            ))
        })
        .collect();
    let inactive = loaded
        .profiles
        .iter()
        .filter(|(_, own)| !service::is_selected(own, &selection.profiles));
    loaded.inactive_services = inactive.map(|(name, _)| name.clone()).collect();
}

/// Reads the active services. Returns `None` once they exceed `MAX_SERVICES_BYTES`.
fn read_services(
    reader: &mut Reader<'_>,
    services: &[(&str, Field<'_>)],
    scope: &mut Scope<'_>,
) -> Option<BTreeMap<String, ServiceSpec>> {
    let mut specs = BTreeMap::new();
    let mut bytes = 0;
    for (name, field) in services {
        let Some(spec) = service::read(reader, name, field, scope) else {
            continue;
        };
        bytes += limits::encoded_bytes(&spec);
        if bytes > MAX_SERVICES_BYTES {
            reader.error(field, "expected at most 8 MiB of services in a stack, found more");
            return None;
        }
        specs.insert((*name).to_owned(), spec);
    }
    Some(specs)
}

fn stack_name(
    options: &Options,
    selection: &Selection,
    name_field: Option<&Field<'_>>,
    root: &Field<'_>,
    reader: &mut Reader<'_>,
) -> Option<String> {
    let (name, field) = match (&selection.name, name_field, &options.default_name) {
        (Some(name), _, _) | (None, None, Some(name)) => (name.clone(), root),
        (None, Some(field), _) => (reader.text(field)?, field),
        (None, None, None) => {
            reader.error(
                root,
                "the stack has no name: pass one, or set `name:` in the file or COMPOSE_PROJECT_NAME",
            );
            return None;
        }
    };
    if is_stack_name(&name) {
        return Some(name);
    }
    reader.error(
        field,
        format!(
            "expected a name of letters, digits, - and _ that begins with a letter or digit, found {name:?}"
        ),
    );
    None
}

/// Returns whether `name` is a stack name that Docker allows.
fn is_stack_name(name: &str) -> bool {
    is_service_name(name) && !name.contains('.')
}

/// Like [`is_stack_name`], but also allows dots.
pub(crate) fn is_service_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}
