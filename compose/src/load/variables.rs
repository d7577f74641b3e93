//! Collects variables from the caller and env files, and substitutes them in a tree.
//!
//! Substitution runs on each file before merging. An unset variable expands to the empty string, with a
//! warning.

use super::{FileError, Files, file_error_message, file_location, read_text};
use crate::{
    dotenv,
    interpolate::{Lookup, interpolate},
    reader::Reader,
    tree::{Location, Node, Value},
};
use shoal_core::syntax::CommentStyle;
use std::collections::BTreeMap;

/// Returns the variables from the env files, overridden by the caller's.
pub(super) fn environment(
    reader: &mut Reader<'_>,
    files: &mut dyn Files,
    caller: &BTreeMap<String, String>,
    (env_files, dir): (Option<&[String]>, &str),
) -> BTreeMap<String, String> {
    let mut environment = BTreeMap::new();
    let default = [format!("{}/.env", dir.trim_end_matches('/'))];
    let (paths, required) = match env_files {
        Some(paths) => (paths, true),
        None => (default.as_slice(), false),
    };
    for path in paths {
        let text = match read_text(files, path, CommentStyle::Trailing) {
            Ok(text) => text,
            Err(FileError::NotFound) if !required => continue,
            Err(error) => {
                let at = file_location(reader, path);
                reader
                    .report
                    .error(at, "", file_error_message("env file", path, &error));
                continue;
            }
        };
        let lookup = |name: &str| caller.get(name).cloned();
        environment.extend(env_file(
            reader,
            path,
            dotenv::parse_with_missing(&text, false, &lookup),
        ));
    }
    environment.extend(caller.clone());
    environment
}

/// Reports an env file's errors and warnings, and returns its variables.
pub(crate) fn env_file(
    reader: &mut Reader<'_>,
    path: &str,
    read: Result<dotenv::ParsedEnvFile, dotenv::EnvFileError>,
) -> BTreeMap<String, String> {
    match read {
        Ok(read) => {
            for (line, name) in &read.missing {
                let at = line_location(reader, path, *line);
                let message = format!(
                    "{}; use single quotes around a value with dollar signs",
                    unset_message(name)
                );
                reader.report.warn_about(at, ("", name), message);
            }
            read.values
        }
        Err(error) => {
            let at = line_location(reader, path, error.line);
            reader.report.error(at, "", error.message);
            BTreeMap::new()
        }
    }
}

fn line_location(reader: &mut Reader<'_>, path: &str, line: u32) -> Location {
    Location {
        line,
        column: 1,
        ..file_location(reader, path)
    }
}

fn unset_message(name: &str) -> String {
    format!("variable {name} is not set; using an empty string")
}

/// Maximum bytes that variables may add to one file, in case a large variable is used many times.
const MAX_SUBSTITUTED_BYTES: usize = 16 << 20;

/// Replaces the variables in `tree` with their values.
pub(super) fn substitute(reader: &mut Reader<'_>, tree: &mut Node, lookup: &Lookup<'_>) {
    let mut substitution = Substitution {
        lookup,
        reader,
        added_bytes: 0,
    };
    substitution.walk(tree, "", false);
}

struct Substitution<'a, 'r> {
    lookup: &'a Lookup<'a>,
    reader: &'a mut Reader<'r>,
    added_bytes: usize,
}

/// Keys of the mappings whose values stay strings after substitution. In these, an empty string means
/// something different from null.
const STRING_MAPS: [&str; 5] = ["annotations", "args", "environment", "labels", "sysctls"];

impl Substitution<'_, '_> {
    /// Substitutes variables recursively. With `is_text`, a substituted value always stays a string.
    /// Otherwise an empty result would be read as null, and `True` as a boolean that reaches the program as
    /// `true`.
    fn walk(&mut self, node: &mut Node, path: &str, is_text: bool) {
        match &mut node.value {
            Value::Scalar(scalar) if scalar.text.contains('$') => {
                if let Some(text) = self.substitute_text(&scalar.text, node.at, path) {
                    scalar.plain &= !is_text;
                    scalar.text = text;
                }
            }
            Value::Scalar(_) => {}
            Value::Sequence(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.walk(item, &format!("{path}[{index}]"), true);
                }
            }
            Value::Mapping(entries) => {
                let dot = if path.is_empty() { "" } else { "." };
                let key = path.rsplit('.').next().unwrap_or_default();
                let in_pairs = STRING_MAPS.contains(&key);
                for entry in entries {
                    self.walk(&mut entry.value, &format!("{path}{dot}{}", entry.key), in_pairs);
                }
            }
        }
    }

    fn substitute_text(&mut self, text: &str, at: Location, path: &str) -> Option<String> {
        let report = &mut *self.reader.report;
        if self.added_bytes > MAX_SUBSTITUTED_BYTES {
            return None;
        }
        match interpolate(text, self.lookup) {
            Ok(result) => {
                for name in result.missing {
                    report.warn_about(at, (path, &name), unset_message(&name));
                }
                self.added_bytes += result.text.len();
                if self.added_bytes > MAX_SUBSTITUTED_BYTES {
                    report.error(
                        at,
                        path,
                        format!("variables add more than {MAX_SUBSTITUTED_BYTES} bytes"),
                    );
                }
                Some(result.text)
            }
            Err(error) => {
                report.interpolation_error(at, path, error.to_string());
                None
            }
        }
    }
}
