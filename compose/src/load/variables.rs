//! Variables: where they come from, and their values in the texts of a tree.
//!
//! Called once for each file, before files are merged. A variable that is not set becomes nothing, with a warning.

use super::{FileError, Files, read_text, unreadable, whole_file};
use crate::{
    dotenv,
    interpolate::{Lookup, interpolate},
    reader::Reader,
    tree::{At, Node, Value},
};
use shoal_core::written::Comments;
use std::collections::BTreeMap;

/// The caller's variables, with those of env files below them.
pub(super) fn environment(
    reader: &mut Reader<'_>,
    files: &mut dyn Files,
    caller: &BTreeMap<String, String>,
    (env_files, folder): (Option<&[String]>, &str),
) -> BTreeMap<String, String> {
    let mut environment = BTreeMap::new();
    let default = [format!("{}/.env", folder.trim_end_matches('/'))];
    let (paths, required) = match env_files {
        Some(paths) => (paths, true),
        None => (default.as_slice(), false),
    };
    for path in paths {
        let text = match read_text(files, path, Comments::Trailing) {
            Ok(text) => text,
            Err(FileError::NotFound) if !required => continue,
            Err(error) => {
                let at = whole_file(reader, path);
                reader.report.error(at, "", unreadable("env file", path, &error));
                continue;
            }
        };
        let lookup = |name: &str| caller.get(name).cloned();
        environment.extend(env_file(reader, path, dotenv::read(&text, false, &lookup)));
    }
    environment.extend(caller.clone());
    environment
}

/// The variables of an env file, whose faults are reported.
pub(crate) fn env_file(
    reader: &mut Reader<'_>,
    path: &str,
    read: Result<dotenv::Read, dotenv::EnvFileError>,
) -> BTreeMap<String, String> {
    match read {
        Ok(read) => {
            for (line, name) in &read.missing {
                let at = line_of(reader, path, *line);
                let message = format!("{}; write '…' around a value with dollar signs", not_set(name));
                reader.report.warn_about(at, ("", name), message);
            }
            read.values
        }
        Err(error) => {
            let at = line_of(reader, path, error.line);
            reader.report.error(at, "", error.message);
            BTreeMap::new()
        }
    }
}

fn line_of(reader: &mut Reader<'_>, path: &str, line: u32) -> At {
    At {
        line,
        column: 1,
        ..whole_file(reader, path)
    }
}

fn not_set(name: &str) -> String {
    format!("variable {name} is not set; it becomes nothing")
}

/// Most bytes that variables may add to one file: a large variable named often ends in an error.
const MAX_SUBSTITUTED_BYTES: usize = 16 << 20;

/// Puts values in the place of variables.
pub(super) fn substitute(reader: &mut Reader<'_>, tree: &mut Node, lookup: &Lookup<'_>) {
    let mut substitution = Substitution {
        lookup,
        reader,
        spent: 0,
    };
    substitution.walk(tree, "", false);
}

struct Substitution<'a, 'r> {
    lookup: &'a Lookup<'a>,
    reader: &'a mut Reader<'r>,
    spent: usize,
}

/// Mappings in which an empty text is something else than nothing.
const PAIRS: [&str; 5] = ["annotations", "args", "environment", "labels", "sysctls"];

impl Substitution<'_, '_> {
    /// `is_text` where the value of a variable is a text whatever it says: an empty one is no key with nothing in it, and
    /// `True` no boolean, which programs would get as `true`.
    fn walk(&mut self, node: &mut Node, path: &str, is_text: bool) {
        match &mut node.value {
            Value::Scalar(scalar) if scalar.text.contains('$') => {
                if let Some(text) = self.replaced(&scalar.text, node.at, path) {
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
                let in_pairs = PAIRS.contains(&key);
                for entry in entries {
                    self.walk(&mut entry.value, &format!("{path}{dot}{}", entry.key), in_pairs);
                }
            }
        }
    }

    fn replaced(&mut self, text: &str, at: At, path: &str) -> Option<String> {
        let report = &mut *self.reader.report;
        if self.spent > MAX_SUBSTITUTED_BYTES {
            return None;
        }
        match interpolate(text, self.lookup) {
            Ok(done) => {
                for name in done.missing {
                    report.warn_about(at, (path, &name), not_set(&name));
                }
                self.spent += done.text.len();
                if self.spent > MAX_SUBSTITUTED_BYTES {
                    report.error(
                        at,
                        path,
                        format!("variables add more than {MAX_SUBSTITUTED_BYTES} bytes"),
                    );
                }
                Some(done.text)
            }
            Err(error) => {
                report.unfilled(at, path, error.to_string());
                None
            }
        }
    }
}
