//! Reads the top-level `secrets` and `configs` and their contents.
//!
//! Contents are loaded only for those that a service uses. As in Compose, a missing file is not an error for
//! an unused one.

use crate::{
    keys::{self, Keys},
    load::{Files, file_error_message},
    paths,
    reader::{Field, Reader},
};
use shoal_core::model::{PayloadContent, PayloadKind, PayloadSpec, StackPayload, StackSpec};
use std::collections::{BTreeMap, BTreeSet};

/// A declared secret or config.
pub(crate) struct DeclaredPayload<'a> {
    spec: PayloadSpec,
    source: Source<'a>,
    field: Field<'a>,
}

enum Source<'a> {
    /// The source is invalid, which has already been reported.
    Invalid,
    External,
    /// The cluster creates the content once.
    Generated,
    File(String, Field<'a>),
    Variable(String, Field<'a>),
    Text(String),
}

/// The source of a build secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// An absolute path.
    File(String),
    /// The value of a variable.
    Value(PayloadContent),
}

/// Secrets and configs, by their keys in the file.
#[derive(Default)]
pub(crate) struct Payloads<'a> {
    secrets: BTreeMap<String, DeclaredPayload<'a>>,
    configs: BTreeMap<String, DeclaredPayload<'a>>,
}

/// The variables and files from which contents are loaded.
pub(crate) struct ContentSources<'s> {
    pub(crate) environment: &'s BTreeMap<String, String>,
    pub(crate) project_dir: &'s str,
    pub(crate) files: &'s mut dyn Files,
}

impl<'a> Payloads<'a> {
    pub(crate) fn read(
        reader: &mut Reader<'_>,
        secrets: Option<&Field<'a>>,
        configs: Option<&Field<'a>>,
    ) -> Self {
        Self {
            secrets: read_all(reader, secrets, (PayloadKind::Secret, keys::SECRET)),
            configs: read_all(reader, configs, (PayloadKind::Config, keys::CONFIG)),
        }
    }

    pub(crate) fn declares(&self, kind: PayloadKind, name: &str) -> bool {
        match kind {
            PayloadKind::Secret => self.secrets.contains_key(name),
            PayloadKind::Config => self.configs.contains_key(name),
        }
    }

    pub(crate) fn names(&self, kind: PayloadKind) -> impl Iterator<Item = &String> {
        match kind {
            PayloadKind::Secret => self.secrets.keys(),
            PayloadKind::Config => self.configs.keys(),
        }
    }

    /// Returns the source of a declared secret for a build. Returns `None` for an external secret, which only
    /// services can use.
    pub(crate) fn secret_source(
        &self,
        name: &str,
        (environment, project_dir): (&BTreeMap<String, String>, &str),
    ) -> Option<SecretSource> {
        match &self.secrets.get(name)?.source {
            Source::File(path, _) => {
                let home = environment.get("HOME").map_or("/", String::as_str);
                Some(SecretSource::File(paths::absolute(path, project_dir, home)))
            }
            Source::Variable(variable, _) => {
                let value = environment.get(variable)?.clone();
                Some(SecretSource::Value(value.into_bytes().into()))
            }
            Source::Invalid | Source::External | Source::Generated | Source::Text(_) => None,
        }
    }

    /// Loads the secrets and configs that services use, and adds them to the stack. Returns the cluster's names of
    /// the generated secrets, which the stack has as external ones.
    pub(crate) fn resolve(
        self,
        reader: &mut Reader<'_>,
        stack: &mut StackSpec,
        mut sources: ContentSources<'_>,
    ) -> BTreeSet<String> {
        let containers = stack.services.values().map(|service| &service.task.container);
        let uses = containers.flat_map(|container| &container.payloads);
        let routes = stack
            .services
            .values()
            .flat_map(|service| &service.routing.routes);
        let of_routes = routes
            .flat_map(|route| route.payloads())
            .map(|(kind, name)| (kind, name.clone()));
        let used: BTreeSet<(PayloadKind, String)> = uses
            .map(|payload| (payload.kind, payload.source.clone()))
            .chain(of_routes)
            .collect();
        let mut generated = BTreeSet::new();
        for (name, mut declared) in self.secrets {
            if used.contains(&(PayloadKind::Secret, name.clone())) {
                generated.extend(declared.take_generated(&stack.name, &name));
                let payload = declared.load(reader, &name, &mut sources);
                stack.secrets.insert(name, payload);
            }
        }
        for (name, declared) in self.configs {
            if used.contains(&(PayloadKind::Config, name.clone())) {
                let payload = declared.load(reader, &name, &mut sources);
                stack.configs.insert(name, payload);
            }
        }
        generated
    }
}

fn read_all<'a>(
    reader: &mut Reader<'_>,
    field: Option<&Field<'a>>,
    (kind, keys): (PayloadKind, Keys),
) -> BTreeMap<String, DeclaredPayload<'a>> {
    let named = field.map(|field| reader.named_entries(field)).unwrap_or_default();
    let mut all = BTreeMap::new();
    for (name, inner) in named {
        let declared = read(reader, inner, (kind, keys));
        all.insert(name.to_owned(), declared);
    }
    all
}

fn read<'a>(
    reader: &mut Reader<'_>,
    field: Field<'a>,
    (kind, keys): (PayloadKind, Keys),
) -> DeclaredPayload<'a> {
    let mut spec = PayloadSpec {
        kind,
        name: String::new(),
        labels: BTreeMap::new(),
        template: false,
    };
    let mut external = false;
    let mut sources = Vec::new();
    for (key, value) in reader.entries(&field, keys) {
        match key {
            "name" => spec.name = reader.text(&value).unwrap_or_default(),
            "labels" => spec.labels = reader.plain_pairs(&value),
            "external" if value.is_mapping() => {
                external = true;
                for (_, name) in reader.entries(&value, keys::EXTERNAL) {
                    spec.name = reader.text(&name).unwrap_or_default();
                }
            }
            "external" => external = reader.boolean(&value).unwrap_or_default(),
            "template_driver" => {
                spec.template = reader.keyword(&value, &[("golang", true)]).unwrap_or_default();
            }
            keys::EXTENSION => {
                for (_, generate) in reader.entries(&value, keys::SECRET_EXTENSION) {
                    sources.extend(
                        reader
                            .boolean(&generate)
                            .unwrap_or_default()
                            .then_some(Source::Generated),
                    );
                }
            }
            // Empty content is valid for a config.
            "content" => sources.extend(reader.text(&value).map(Source::Text)),
            _ => {
                let text = reader.text(&value).filter(|text| !text.is_empty());
                sources.extend(text.map(|text| match key {
                    "file" => Source::File(text, value),
                    _ => Source::Variable(text, value),
                }));
            }
        }
    }
    let source_keys = if kind == PayloadKind::Config {
        "file, environment, content or external"
    } else {
        "file, environment or external"
    };
    let source = match (external, sources.len()) {
        (true, 0) => Source::External,
        (false, 1) => sources.remove(0),
        (_, found) => {
            let count = if found == 0 { "none" } else { "several" };
            reader.error(&field, format!("expected one of {source_keys}, found {count}"));
            Source::Invalid
        }
    };
    if matches!(source, Source::Generated) && (spec.template || !spec.labels.is_empty()) {
        reader.error(
            &field,
            "a generated secret cannot have labels or a template_driver",
        );
    }
    DeclaredPayload { spec, source, field }
}

impl DeclaredPayload<'_> {
    /// Turns a generated secret into an external one, and returns its name in the cluster.
    fn take_generated(&mut self, stack: &str, name: &str) -> Option<String> {
        if !matches!(self.source, Source::Generated) {
            return None;
        }
        if self.spec.name.is_empty() {
            self.spec.name = format!("{stack}_{name}");
        }
        self.source = Source::External;
        Some(self.spec.name.clone())
    }

    fn load(self, reader: &mut Reader<'_>, name: &str, sources: &mut ContentSources<'_>) -> StackPayload {
        if matches!(self.source, Source::External) {
            let stored = if self.spec.name.is_empty() {
                name.to_owned()
            } else {
                self.spec.name
            };
            return StackPayload::External(stored);
        }
        let content = load_content(reader, self.source, sources);
        if self.spec.kind == PayloadKind::Secret && content.as_ref().is_some_and(Vec::is_empty) {
            reader.error(&self.field, "a secret cannot be empty");
        }
        StackPayload::Own {
            spec: self.spec,
            content: content.map(PayloadContent::from),
        }
    }
}

/// Loads the content. Returns `None` if it is unavailable, which is then reported.
fn load_content(
    reader: &mut Reader<'_>,
    source: Source<'_>,
    sources: &mut ContentSources<'_>,
) -> Option<Vec<u8>> {
    match source {
        Source::Invalid | Source::External | Source::Generated => None,
        Source::Text(text) => Some(text.into_bytes()),
        Source::Variable(variable, field) => {
            let value = sources.environment.get(&variable);
            if value.is_none() {
                reader.error(&field, format!("the variable {variable} is not set"));
            }
            value.map(|value| value.clone().into_bytes())
        }
        Source::File(path, field) => {
            let home = sources.environment.get("HOME").map_or("/", String::as_str);
            let path = paths::absolute(&path, sources.project_dir, home);
            let read = sources.files.read(&path);
            read.map_err(|error| reader.error(&field, file_error_message("file", &path, &error)))
                .ok()
        }
    }
}
