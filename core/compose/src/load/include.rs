//! Resolves `include`, which imports another file's services, networks, volumes, secrets and configs.
//!
//! Each included file is loaded independently, with its own directory and variables; the caller's variables
//! take precedence. A name defined in both files must have the same definition.

use super::sources::{FileContext, FileResolver};
use crate::{
    chain::{self, StepCheck},
    keys, merge, paths,
    reader::Field,
    tree::{Entry, Node, Value, entries_mut, same_content, take_entry},
};
use std::collections::BTreeMap;

/// Top-level keys imported from an included file.
const IMPORTED_KEYS: [&str; 6] = ["services", "networks", "volumes", "secrets", "configs", "models"];

/// One entry of `include`.
#[derive(Default)]
struct IncludeEntry {
    /// Multiple files are merged in order.
    paths: Vec<String>,
    dir: Option<String>,
    env_files: Option<Vec<String>>,
}

impl FileResolver<'_, '_> {
    /// Resolves all `include` entries of `tree`. `chain` lists the files that include this one.
    pub(super) fn include_all(
        &mut self,
        mut tree: Node,
        context: FileContext<'_>,
        chain: &mut Vec<String>,
    ) -> Node {
        let Some(include) = take_entry(&mut tree, "include") else {
            return tree;
        };
        let field = Field::new(&include, "include");
        // The file's own services adjust the included ones, so they are merged last.
        let own = take_entry(&mut tree, "services");
        for item in self.reader.one_or_list(&field) {
            let Some(included) = self.read_include(&item, context.dir) else {
                continue;
            };
            if let Some(other) = self.load_entry(&item, &included, context, chain) {
                self.import(&item, &mut tree, other);
            }
        }
        let Some(own) = own else { return tree };
        let at = own.at;
        let entry = Entry {
            key: "services".to_owned(),
            at,
            value: own,
        };
        merge::merge(tree, Node::mapping(at, vec![entry]))
    }

    fn read_include(&mut self, field: &Field<'_>, dir: &str) -> Option<IncludeEntry> {
        let mut included = IncludeEntry::default();
        let path = |text: &str| paths::absolute(text, dir, "/");
        let mut raw_paths = Vec::new();
        if field.is_mapping() {
            for (key, inner) in self.reader.entries(field, keys::INCLUDE) {
                let items = self.reader.one_or_list(&inner);
                let texts: Vec<_> = items.iter().filter_map(|item| self.reader.text(item)).collect();
                match key {
                    "path" => raw_paths = texts,
                    "project_directory" => included.dir = texts.first().map(|text| path(text)),
                    _ => included.env_files = Some(texts.iter().map(|text| path(text)).collect()),
                }
            }
        } else {
            raw_paths.push(self.reader.text(field)?);
        }
        if let Some(remote) = raw_paths.iter().find(|path| is_remote(path)) {
            let message =
                format!("not supported: {remote} is not a local file; download it and use its path");
            self.reader.error(field, message);
            return None;
        }
        included.paths = raw_paths
            .iter()
            .filter(|text| !text.is_empty())
            .map(|text| path(text))
            .collect();
        if included.paths.is_empty() {
            self.reader.error(field, "expected the path of a compose file");
            return None;
        }
        Some(included)
    }

    /// Loads and merges the files of one entry.
    fn load_entry(
        &mut self,
        field: &Field<'_>,
        included: &IncludeEntry,
        context: FileContext<'_>,
        chain: &mut Vec<String>,
    ) -> Option<Node> {
        let first = included.paths.first()?;
        let dir = included
            .dir
            .clone()
            .unwrap_or_else(|| paths::parent_dir(first).to_owned());
        let mut environment = context.environment.clone();
        match &included.env_files {
            Some(paths) => environment.add_files(self.reader, self.files, paths, true),
            None => environment.add_default_file(self.reader, self.files, &dir),
        }
        let inner = FileContext {
            environment: &environment,
            dir: &dir,
        };
        let mut merged: Option<Node> = None;
        for path in &included.paths {
            if let StepCheck::Rejected(message) = chain::check_step(chain, path) {
                if let Some(message) = message {
                    self.reader.error(field, message);
                }
                return None;
            }
            let tree = self.open(field, path)?;
            chain.push(path.clone());
            let tree = self.resolve(tree, inner, chain);
            chain.pop();
            merged = Some(match merged {
                None => tree,
                Some(base) => merge::merge(base, tree),
            });
        }
        let mut merged = merged?;
        merge::drop_resets(&mut merged);
        fill_environment(&mut merged, &environment.values);
        self.rebase(&mut merged, &dir, context.dir);
        self.charge(field, &merged).then_some(merged)
    }

    fn import(&mut self, field: &Field<'_>, tree: &mut Node, mut other: Node) {
        if let Some(extension) = other.get(keys::EXTENSION) {
            let message =
                "expected a top-level x-shoal in the main file, since it applies to the whole stack";
            self.reader.report.error(extension.at, keys::EXTENSION, message);
        }
        for kind in IMPORTED_KEYS {
            let imported = entries_mut(&mut other, kind)
                .map(std::mem::take)
                .unwrap_or_default();
            if imported.is_empty() {
                continue;
            }
            if tree.get(kind).is_none_or(Node::is_null) {
                take_entry(tree, kind);
                if let Value::Mapping(entries) = &mut tree.value {
                    entries.push(Entry {
                        key: kind.to_owned(),
                        at: field.node.at,
                        value: Node::mapping(field.node.at, Vec::new()),
                    });
                }
            }
            let Some(existing) = entries_mut(tree, kind) else {
                continue;
            };
            let indexes: BTreeMap<String, usize> =
                existing.iter().map(|entry| entry.key.clone()).zip(0..).collect();
            for entry in imported {
                match indexes.get(&entry.key).and_then(|index| existing.get(*index)) {
                    None => existing.push(entry),
                    Some(known) if same_content(&known.value, &entry.value) => {}
                    Some(_) => {
                        let message = format!(
                            "{kind}.{} is already defined differently in another file",
                            entry.key
                        );
                        self.reader.error(field, message);
                    }
                }
            }
        }
    }
}

/// Gives each `environment` entry without a value the value of the included file's variable of that name.
fn fill_environment(tree: &mut Node, environment: &BTreeMap<String, String>) {
    for service in entries_mut(tree, "services").into_iter().flatten() {
        let Value::Mapping(keys) = &mut service.value.value else {
            continue;
        };
        let Some(pairs) = keys.iter_mut().find(|entry| entry.key == "environment") else {
            continue;
        };
        match &mut pairs.value.value {
            Value::Mapping(pairs) => {
                for pair in pairs.iter_mut().filter(|pair| pair.value.is_null()) {
                    if let Some(value) = environment.get(&pair.key) {
                        pair.value = Node::text(pair.value.at, value, false);
                    }
                }
            }
            Value::Sequence(names) => {
                for name in names {
                    if let Value::Scalar(scalar) = &mut name.value
                        && let Some(value) = environment.get(&scalar.text)
                    {
                        scalar.text = format!("{}={value}", scalar.text);
                    }
                }
            }
            Value::Scalar(_) => {}
        }
    }
}

/// Returns whether `path` is a Git or OCI reference, which Docker Compose also accepts.
fn is_remote(path: &str) -> bool {
    path.contains("://") || path.starts_with("git@") || path.starts_with("github.com/")
}
