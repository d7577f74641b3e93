//! Reads the container's environment and label files.
//!
//! Later `env_file`s override earlier ones, and `environment` overrides them all. A variable without a value
//! takes the caller's value, or is omitted if the caller has none.

use super::Scope;
use crate::{
    dotenv, keys,
    load::{FileError, file_error_message, read_text, variables::env_file},
    reader::{Field, Reader},
};
use shoal_core::model::syntax::CommentStyle;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Environment<'a> {
    files: Option<Field<'a>>,
    pairs: Option<Field<'a>>,
}

/// One entry of `env_file`.
struct EnvFile<'a> {
    path: String,
    required: bool,
    raw: bool,
    field: Field<'a>,
}

impl<'a> Environment<'a> {
    pub(super) fn read_key(&mut self, key: &str, field: &Field<'a>) -> bool {
        match key {
            "env_file" => self.files = Some(field.clone()),
            "environment" => self.pairs = Some(field.clone()),
            _ => return false,
        }
        true
    }

    pub(super) fn finish(&self, reader: &mut Reader<'_>, scope: &mut Scope<'_>) -> BTreeMap<String, String> {
        let mut env = BTreeMap::new();
        let files = self.files.as_ref().map(|field| env_files(reader, field));
        let mut pairs = self
            .pairs
            .as_ref()
            .map(|field| reader.pairs(field))
            .unwrap_or_default();
        for (name, value) in &mut pairs {
            *value = value.take().or_else(|| scope.environment.get(name).cloned());
        }
        for file in files.unwrap_or_default() {
            env.extend(read_pairs(reader, &file, scope, (&pairs, &env)));
        }
        for (name, value) in pairs {
            match value {
                Some(value) => env.insert(name, value),
                None => env.remove(&name),
            };
        }
        if let Some(name) = env.keys().find(|name| name.is_empty() || name.contains('=')) {
            let name = name.clone();
            if let Some(field) = &self.pairs {
                reader.error(field, format!("{name:?} is not a valid variable name"));
            }
        }
        env
    }
}

/// Reads `label_file`: files of labels in env file syntax.
pub(super) fn label_files(
    reader: &mut Reader<'_>,
    field: Option<&Field<'_>>,
    scope: &mut Scope<'_>,
) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let Some(field) = field else {
        return labels;
    };
    for item in reader.one_or_list(field) {
        if let Some(path) = reader.text(&item) {
            let file = EnvFile {
                path,
                required: true,
                raw: false,
                field: item,
            };
            labels.extend(read_pairs(reader, &file, scope, (&BTreeMap::new(), &labels)));
        }
    }
    labels
}

fn env_files<'a>(reader: &mut Reader<'_>, field: &Field<'a>) -> Vec<EnvFile<'a>> {
    let mut files = Vec::new();
    let items = if field.is_mapping() {
        vec![field.clone()]
    } else {
        reader.one_or_list(field)
    };
    for item in items {
        let mut file = EnvFile {
            path: String::new(),
            required: true,
            raw: false,
            field: item.clone(),
        };
        if item.is_mapping() {
            for (key, inner) in reader.entries(&item, keys::ENV_FILE) {
                match key {
                    "path" => file.path = reader.text(&inner).unwrap_or_default(),
                    "required" => file.required = reader.boolean(&inner).unwrap_or(true),
                    _ => file.raw = reader.keyword(&inner, &[("raw", true)]).unwrap_or_default(),
                }
            }
        } else {
            file.path = reader.text(&item).unwrap_or_default();
        }
        if file.path.is_empty() {
            reader.error(&item, "expected the path of an env file");
        } else {
            files.push(file);
        }
    }
    files
}

/// Reads a file, whose values can refer to the project's variables, then to the service's `environment`, then
/// to the earlier lines and files.
fn read_pairs(
    reader: &mut Reader<'_>,
    file: &EnvFile<'_>,
    scope: &mut Scope<'_>,
    (own, earlier): (&BTreeMap<String, Option<String>>, &BTreeMap<String, String>),
) -> BTreeMap<String, String> {
    let path = super::mounts::absolute(&file.path, scope);
    let comments = if file.raw {
        CommentStyle::WholeLines
    } else {
        CommentStyle::Trailing
    };
    let text = match read_text(scope.files, &path, comments) {
        Ok(text) => text,
        Err(FileError::NotFound) if !file.required => return BTreeMap::new(),
        Err(error) => {
            reader.error(&file.field, file_error_message("file", &path, &error));
            return BTreeMap::new();
        }
    };
    let lookup = |name: &str| {
        scope
            .environment
            .get(name)
            .or_else(|| own.get(name)?.as_ref())
            .cloned()
    };
    env_file(
        reader,
        &path,
        dotenv::parse_after(&text, file.raw, &lookup, earlier),
    )
    .values
}
