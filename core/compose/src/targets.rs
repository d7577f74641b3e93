//! Reads `x-shoal.targets`: the clusters to which a project is deployed, each with its own files and variables.

use crate::{
    keys::{self, EXTENSION},
    reader::{Field, Reader},
    tree::{Node, entries_mut},
};
use std::collections::BTreeMap;

/// The settings of one target. Paths are relative to the project's directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// Defaults to the target's name.
    pub context: Option<String>,
    pub stack: Option<String>,
    /// Merged over the project's files.
    pub files: Vec<String>,
    /// Replaces `.env`.
    pub env_file: Option<String>,
}

/// Removes the targets from the merged file, whose stack they do not describe.
pub(crate) fn take(reader: &mut Reader<'_>, tree: &mut Node) -> BTreeMap<String, Target> {
    let Some(entry) =
        entries_mut(tree, EXTENSION).and_then(|all| all.extract_if(.., |it| it.key == "targets").next())
    else {
        return BTreeMap::new();
    };
    let all = reader.named_entries(&Field::new(&entry.value, "x-shoal.targets"));
    all.into_iter()
        .map(|(name, field)| (name.to_owned(), read(reader, &field)))
        .collect()
}

fn read(reader: &mut Reader<'_>, field: &Field<'_>) -> Target {
    let mut target = Target::default();
    for (key, value) in reader.entries(field, keys::TARGET) {
        match key {
            "context" => target.context = reader.text(&value),
            "stack" => target.stack = reader.text(&value),
            "files" => target.files = reader.texts(&value),
            // The only remaining key is `env_file`.
            _ => target.env_file = reader.text(&value),
        }
    }
    target
}
