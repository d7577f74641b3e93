//! The way from files to a stack: parse, interpolate, merge, read.
//!
//! The first file may be followed by others that are merged on top. Each file is interpolated before the
//! merge, with the caller's variables over those of the env files. Whatever happens, all messages come
//! back; the stack only without errors.

mod extends;
mod include;
mod sources;
pub(crate) mod variables;

use crate::{
    check::check,
    interpolate::interpolate,
    keys, links, merge, networks,
    parse::{Cost, parse},
    payloads::{self, Payloads},
    reader::{Field, Reader},
    render::render,
    report::{Diagnostic, Report, Severity},
    service::{self, Build, Scope},
    shared_volumes,
    tree::{At, Directive, Node, Value},
    volumes,
};
use shoal_core::{
    limits,
    model::{ServiceSpec, StackSpec},
    written::{Comments, decode_with_comments},
};
use sources::{Place, Sources};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The names looked for, in this order, where none is given.
pub const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];
/// The files merged on top of a default one, where they exist.
pub const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];

/// Twice what a manager accepts in one transaction. Ranges of ports and shared env files can make a short file much larger.
const MAX_SERVICES_BYTES: usize = 8 << 20;

/// A Compose file as the caller read it.
#[derive(Clone, Debug, Default)]
pub struct SourceFile {
    /// As messages shall name it.
    pub name: String,
    /// UTF-8, or UTF-16 with its mark.
    pub bytes: Vec<u8>,
}

/// What the caller wants read, and with what.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub files: Vec<SourceFile>,
    /// Absolute; relative paths of the files start here.
    pub project_dir: String,
    /// The stack's name; absent, the files' `name` counts.
    pub name: Option<String>,
    /// The stack's name where neither says one.
    pub name_otherwise: Option<String>,
    /// The caller's environment: it wins over env files.
    pub environment: BTreeMap<String, String>,
    /// Files of variables; absent: `.env` in the project directory, if it is there.
    pub env_files: Option<Vec<String>>,
    /// The profiles switched on, beside those of `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// Every warning is an error.
    pub strict: bool,
    /// Leave variables as they stand (only good for showing the files).
    pub skip_interpolation: bool,
}

/// Why a further file could not be had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileError {
    NotFound,
    /// In words that end up in the message.
    Unreadable(String),
}

/// The caller's answer to requests for further files. Paths are absolute or as the user wrote them.
pub trait Files {
    fn read(&mut self, path: &str) -> Result<Vec<u8>, FileError>;
}

/// What came of it.
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// Present if there is no error.
    pub stack: Option<StackSpec>,
    /// How the images of services with `build` are made, by service.
    pub builds: BTreeMap<String, Build>,
    /// Images of services with `pull_policy: never`.
    pub never_pulled: BTreeSet<String>,
    /// The sources of binds that were written as relative paths, made absolute.
    pub project_binds: BTreeSet<String>,
    /// `Options::project_dir`.
    pub project_dir: String,
    pub diagnostics: Vec<Diagnostic>,
    /// The files merged and interpolated, as YAML.
    pub merged: String,
}

/// Reads the files of one stack.
pub fn load(options: &Options, files: &mut dyn Files) -> Loaded {
    let mut report = Report::default();
    let mut reader = Reader { report: &mut report };
    let env_files = (options.env_files.as_deref(), options.project_dir.as_str());
    let environment = variables::environment(&mut reader, files, &options.environment, env_files);
    let merged = merged(options, &environment, (&mut reader, &mut *files));
    let mut loaded = Loaded {
        project_dir: options.project_dir.clone(),
        ..Loaded::default()
    };
    if let Some(tree) = merged {
        loaded.merged = render(&tree, !options.skip_interpolation);
        // With variables left as they stand there is only something to show.
        if !options.skip_interpolation {
            let found = (&mut *files, &mut loaded);
            loaded.stack = stack(options, &environment, &tree, &mut reader, found);
        }
    }
    let failed = report.has_errors();
    loaded.diagnostics = report.finish(options.strict);
    let only_notes = loaded
        .diagnostics
        .iter()
        .all(|said| said.severity == Severity::Note);
    if failed || options.strict && !only_notes {
        loaded.stack = None;
    }
    loaded
}

pub(crate) fn unreadable(what: &str, path: &str, error: &FileError) -> String {
    match error {
        FileError::NotFound => format!("the {what} {path} does not exist"),
        FileError::Unreadable(reason) => format!("the {what} {path} cannot be read: {reason}"),
    }
}

fn whole_file(reader: &mut Reader<'_>, name: &str) -> At {
    At {
        file: reader.report.add_file(name),
        ..At::default()
    }
}

/// What a file says where texts are read.
pub(crate) fn read_text(files: &mut dyn Files, path: &str, comments: Comments) -> Result<String, FileError> {
    decode_with_comments(&files.read(path)?, comments).map_err(FileError::Unreadable)
}

fn merged(
    options: &Options,
    environment: &BTreeMap<String, String>,
    (reader, files): (&mut Reader<'_>, &mut dyn Files),
) -> Option<Node> {
    let mut trees = Vec::new();
    for file in &options.files {
        match decode_with_comments(&file.bytes, Comments::Trailing) {
            Ok(text) => trees.extend(parsed(reader, &file.name, &text)),
            Err(message) => {
                let at = whole_file(reader, &file.name);
                reader.report.error(at, "", message);
            }
        }
    }
    let place = Place {
        environment,
        folder: options.project_dir.trim_end_matches('/'),
    };
    let mut sources = Sources {
        reader,
        files,
        project: project_name(options, environment, &trees),
        skip_interpolation: options.skip_interpolation,
        extended: BTreeMap::new(),
        opened: 0,
        spent: Cost::default(),
    };
    let mut merged: Option<Node> = None;
    for tree in trees {
        let tree = sources.complete(tree, place, &mut Vec::new());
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

fn parsed(reader: &mut Reader<'_>, name: &str, text: &str) -> Option<Node> {
    let number = whole_file(reader, name).file;
    match parse(number, text) {
        Ok(tree) => Some(tree),
        Err(error) => {
            reader.report.error(error.at, "", error.message);
            None
        }
    }
}

/// The variable that holds the stack's name, for the rest of the files.
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The name before the files are merged, of which the last one's counts. What is wrong with it is said later, where it is
/// read in its turn.
fn project_name(options: &Options, environment: &BTreeMap<String, String>, trees: &[Node]) -> Option<String> {
    let lookup = |name: &str| environment.get(name).cloned();
    let written = || {
        let mut names = trees.iter().rev().filter_map(|tree| tree.get("name"));
        let name = names.find(|name| !name.is_null() || name.directive == Directive::Reset)?;
        match &name.value {
            Value::Scalar(scalar) if name.directive != Directive::Reset => {
                interpolate(&scalar.text, &lookup).ok()
            }
            Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => None,
        }
    };
    let name = options.name.clone().or_else(|| Some(written()?.text));
    name.filter(|name| !name.is_empty())
        .or_else(|| options.name_otherwise.clone())
}

fn stack(
    options: &Options,
    environment: &BTreeMap<String, String>,
    tree: &Node,
    reader: &mut Reader<'_>,
    (files, loaded): (&mut dyn Files, &mut Loaded),
) -> Option<StackSpec> {
    let root = Field::new(tree, "");
    let fields: BTreeMap<_, _> = reader.entries(&root, keys::TOP).into_iter().collect();
    let name = stack_name(options, fields.get("name"), &root, reader)?;
    let project_dir = options.project_dir.trim_end_matches('/');
    let volumes = fields
        .get("volumes")
        .map(|field| volumes::volumes(reader, field, (&name, project_dir)))
        .unwrap_or_default();
    let payloads = Payloads::read(reader, fields.get("secrets"), fields.get("configs"));
    let networks = networks::declared(reader, fields.get("networks"));
    let mut profiles: BTreeSet<String> = options.profiles.iter().cloned().collect();
    if let Some(listed) = environment.get("COMPOSE_PROFILES") {
        profiles.extend(listed.split(',').map(|name| name.trim().to_owned()));
    }
    let services = fields.get("services").map(|field| reader.named(field));
    let services = services.unwrap_or_default();
    let containers = links::containers(&services);
    let project_binds = RefCell::default();
    let mut scope = Scope {
        environment,
        project_dir,
        stack: &name,
        networks: &networks,
        volumes: &volumes,
        payloads: &payloads,
        containers: &containers,
        profiles: &profiles,
        files: &mut *files,
        builds: &mut loaded.builds,
        project_binds: &project_binds,
    };
    let mut stack = StackSpec {
        name: name.clone(),
        services: read_services(reader, &services, &mut scope)?,
        ..StackSpec::default()
    };
    loaded.project_binds = project_binds.take();
    loaded.never_pulled = service::pull_policy::settle(reader, &services, &stack, &mut loaded.builds);
    links::own_names(reader, &services, &mut stack);
    links::settle(reader, &services, &mut stack);
    service::dependencies::settle(reader, &services, &mut stack);
    shared_volumes::settle(reader, &services, &mut stack);
    stack.networks = networks::joined(networks, &stack);
    let sources = payloads::Sources {
        environment,
        project_dir,
        files,
    };
    payloads.settle(reader, &mut stack, sources);
    check(reader.report, &stack, tree);
    if stack.services.is_empty() && !reader.report.has_errors() {
        let at = tree.at;
        reader.report.error(
            at,
            "services",
            "no service is named, or none of the active profiles",
        );
    }
    Some(stack)
}

/// Reads the active services; `None` once they exceed `MAX_SERVICES_BYTES`.
fn read_services(
    reader: &mut Reader<'_>,
    services: &[(&str, Field<'_>)],
    scope: &mut Scope<'_>,
) -> Option<BTreeMap<String, ServiceSpec>> {
    let (mut specs, mut bytes) = (BTreeMap::new(), 0);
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
    named: Option<&Field<'_>>,
    root: &Field<'_>,
    reader: &mut Reader<'_>,
) -> Option<String> {
    let (name, field) = match (&options.name, named, &options.name_otherwise) {
        (Some(name), _, _) | (None, None, Some(name)) => (name.clone(), root),
        (None, Some(field), _) => (reader.text(field)?, field),
        (None, None, None) => {
            reader.error(
                root,
                "the stack has no name: give one, or write `name:` in the file",
            );
            return None;
        }
    };
    if is_name(&name) {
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

/// Names as Docker allows them for stacks.
fn is_name(name: &str) -> bool {
    is_service_name(name) && !name.contains('.')
}

/// Those of services may have dots.
pub(crate) fn is_service_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}
