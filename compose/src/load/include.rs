//! `include`: other files' services, networks, volumes, secrets and configs beside the file's own.
//!
//! Each included file is complete in itself: it has a folder and variables of its own, below the caller's. What both files
//! name must be the same.

use super::{
    sources::{Place, Sources},
    variables,
};
use crate::{
    chain::{self, Next},
    keys, merge, paths,
    reader::Field,
    tree::{Entry, Node, Value, entries_of, same, take_entry},
};
use std::collections::BTreeMap;

/// What an included file brings along.
const BROUGHT: [&str; 6] = ["services", "networks", "volumes", "secrets", "configs", "models"];

/// One entry of `include`.
#[derive(Default)]
struct Included {
    /// Several are merged in their order.
    paths: Vec<String>,
    folder: Option<String>,
    env_files: Option<Vec<String>>,
}

impl Sources<'_, '_> {
    /// `chain` are the files that led here.
    pub(super) fn include_all(&mut self, mut tree: Node, place: Place<'_>, chain: &mut Vec<String>) -> Node {
        let Some(include) = take_entry(&mut tree, "include") else {
            return tree;
        };
        let field = Field::new(&include, "include");
        for item in self.reader.one_or_list(&field) {
            let Some(included) = self.read_include(&item, place.folder) else {
                continue;
            };
            if let Some(other) = self.included(&item, &included, place, chain) {
                self.bring(&item, &mut tree, other);
            }
        }
        tree
    }

    fn read_include(&mut self, field: &Field<'_>, folder: &str) -> Option<Included> {
        let mut included = Included::default();
        let path = |text: &str| paths::absolute(text, folder, "/");
        let mut written = Vec::new();
        if field.is_mapping() {
            for (key, inner) in self.reader.entries(field, keys::INCLUDE) {
                let items = self.reader.one_or_list(&inner);
                let texts: Vec<_> = items.iter().filter_map(|item| self.reader.text(item)).collect();
                match key {
                    "path" => written = texts,
                    "project_directory" => included.folder = texts.first().map(|text| path(text)),
                    _ => included.env_files = Some(texts.iter().map(|text| path(text)).collect()),
                }
            }
        } else {
            written.push(self.reader.text(field)?);
        }
        if let Some(remote) = written.iter().find(|path| is_remote(path)) {
            let message = format!("not supported: {remote} is not a file; fetch it and name its path");
            self.reader.error(field, message);
            return None;
        }
        included.paths = written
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

    /// The files of one entry, merged and complete.
    fn included(
        &mut self,
        field: &Field<'_>,
        included: &Included,
        place: Place<'_>,
        chain: &mut Vec<String>,
    ) -> Option<Node> {
        let first = included.paths.first()?;
        let folder = included
            .folder
            .clone()
            .unwrap_or_else(|| paths::folder_of(first).to_owned());
        let env_files = (included.env_files.as_deref(), folder.as_str());
        let environment = variables::environment(self.reader, self.files, place.environment, env_files);
        let inner = Place {
            environment: &environment,
            folder: &folder,
        };
        let mut merged: Option<Node> = None;
        for path in &included.paths {
            if let Next::Refused(message) = chain::next(chain, path) {
                if let Some(message) = message {
                    self.reader.error(field, message);
                }
                return None;
            }
            let tree = self.open(field, path)?;
            chain.push(path.clone());
            let tree = self.complete(tree, inner, chain);
            chain.pop();
            merged = Some(match merged {
                None => tree,
                Some(base) => merge::merge(base, tree),
            });
        }
        let mut merged = merged?;
        merge::drop_resets(&mut merged);
        resolve_names(&mut merged, &environment);
        self.rebase(&mut merged, &folder, place.folder);
        self.spend(field, &merged).then_some(merged)
    }

    fn bring(&mut self, field: &Field<'_>, tree: &mut Node, mut other: Node) {
        for kind in BROUGHT {
            let brought = entries_of(&mut other, kind)
                .map(std::mem::take)
                .unwrap_or_default();
            if brought.is_empty() {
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
            let Some(own) = entries_of(tree, kind) else {
                continue;
            };
            let places: BTreeMap<String, usize> =
                own.iter().map(|entry| entry.key.clone()).zip(0..).collect();
            for entry in brought {
                match places.get(&entry.key).and_then(|place| own.get(*place)) {
                    None => own.push(entry),
                    Some(known) if same(&known.value, &entry.value) => {}
                    Some(_) => {
                        let message = format!(
                            "{kind}.{} is in the file already, and says something else",
                            entry.key
                        );
                        self.reader.error(field, message);
                    }
                }
            }
        }
    }
}

/// Gives variables that are named without a value those of the included file's own env files.
fn resolve_names(tree: &mut Node, environment: &BTreeMap<String, String>) {
    for service in entries_of(tree, "services").into_iter().flatten() {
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

/// Compose takes repositories and registries too.
fn is_remote(path: &str) -> bool {
    path.contains("://") || path.starts_with("git@") || path.starts_with("github.com/")
}
