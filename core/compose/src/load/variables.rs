//! Substitutes variables in a tree, and reports the problems of env files.
//!
//! Substitution runs on each file before merging. An unset variable expands to the empty string, with a
//! warning.

use super::{environment::Environment, file_location};
use crate::{
    dotenv,
    interpolate::{Interpolated, MISPAIRED, interpolate},
    reader::Reader,
    tree::{Location, Node, Value},
};

/// Reports an env file's errors and warnings, and returns its variables.
pub(crate) fn env_file(
    reader: &mut Reader<'_>,
    path: &str,
    read: Result<dotenv::ParsedEnvFile, dotenv::EnvFileError>,
) -> dotenv::ParsedEnvFile {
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
            for (line, message) in &read.warnings {
                let at = line_location(reader, path, *line);
                reader.report.warn(at, "", *message);
            }
            read
        }
        Err(error) => {
            let at = line_location(reader, path, error.line);
            reader.report.error(at, "", error.message);
            dotenv::ParsedEnvFile::default()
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
pub(super) fn substitute(reader: &mut Reader<'_>, tree: &mut Node, environment: &Environment) {
    let mut substitution = Substitution {
        environment,
        reader,
        added_bytes: 0,
    };
    substitution.walk(tree, "", false);
}

struct Substitution<'a, 'r> {
    environment: &'a Environment,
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
                if let Some(result) = self.substitute_text(&scalar.text, node.at, path) {
                    scalar.plain &= !is_text;
                    scalar.origin = self.environment.origin(result.leading.as_deref());
                    scalar.text = result.text;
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

    fn substitute_text(&mut self, text: &str, at: Location, path: &str) -> Option<Interpolated> {
        let report = &mut *self.reader.report;
        if self.added_bytes > MAX_SUBSTITUTED_BYTES {
            return None;
        }
        match interpolate(text, &|name| self.environment.values.get(name).cloned()) {
            Ok(result) => {
                for name in &result.missing {
                    report.warn_about(at, (path, name), unset_message(name));
                }
                if result.mispaired {
                    report.warn(at, path, MISPAIRED);
                }
                self.added_bytes += result.text.len();
                if self.added_bytes > MAX_SUBSTITUTED_BYTES {
                    report.error(
                        at,
                        path,
                        format!("variables add more than {MAX_SUBSTITUTED_BYTES} bytes"),
                    );
                }
                Some(result)
            }
            Err(error) => {
                report.interpolation_error(at, path, error.to_string());
                None
            }
        }
    }
}
