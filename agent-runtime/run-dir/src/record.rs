//! Small files of `name=value` lines, so that the shim needs no JSON parser.
//!
//! Values are escaped so that a newline cannot forge a field. Writes are atomic: a temporary file is renamed
//! into place.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Maximum size of a record file. The longest field is an error message, which its writer limits to 4 KiB.
const MAX_FILE_SIZE: u64 = 64 * 1024;

/// Bytes reserved for a record: one page, the allocation unit of tmpfs.
const RESERVED_SIZE: usize = 4096;

/// An error from reading a record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The file could not be read.
    #[error("reading {path}")]
    Read {
        /// Path of the file.
        path: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The record has a newer version than this build supports.
    #[error("{path} is of version {version}, this build reads up to {supported}: a newer shoal wrote it")]
    Version {
        /// Path of the file.
        path: String,
        /// The version found.
        version: u32,
        /// The newest version that this build supports.
        supported: u32,
    },
    /// A field is missing or malformed.
    #[error("{path}: field {field} is missing or malformed")]
    Field {
        /// Path of the file.
        path: String,
        /// Name of the field.
        field: &'static str,
    },
}

impl RecordError {
    /// Returns whether the file does not exist.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Read { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// A builder for a record.
#[derive(Debug)]
pub(crate) struct Writer(String);

impl Writer {
    pub(crate) fn new() -> Self {
        Self(format!("version={}\n", crate::VERSION))
    }

    pub(crate) fn field(mut self, name: &str, value: impl ToString) -> Self {
        let escaped = value.to_string().replace('\\', "\\\\").replace('\n', "\\n");
        // Writing to a String cannot fail.
        let _infallible = writeln!(self.0, "{name}={escaped}");
        self
    }

    pub(crate) fn optional(self, name: &str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    /// Writes the record atomically.
    pub(crate) fn write(self, path: &Path) -> io::Result<()> {
        let temporary = temporary_path(path);
        // Do not truncate on open: that would release the space that `reserve` allocated.
        let mut file = fs::File::options()
            .create(true)
            .write(true)
            .truncate(false)
            .open(&temporary)?;
        file.write_all(self.0.as_bytes())?;
        file.set_len(self.0.len() as u64)?;
        fs::rename(&temporary, path)
    }
}

/// Reserves space for a later record of up to one page, so that it can be written even if the file system is
/// full by then.
pub(crate) fn reserve(path: &Path) -> io::Result<()> {
    fs::write(temporary_path(path), [0; RESERVED_SIZE])
}

fn temporary_path(path: &Path) -> PathBuf {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    temporary.into()
}

/// The parsed fields of a record.
#[derive(Debug)]
pub(crate) struct Reader {
    path: String,
    fields: Vec<(String, String)>,
}

impl Reader {
    pub(crate) fn open(path: &Path) -> Result<Self, RecordError> {
        let name = path.display().to_string();
        let mut text = String::new();
        fs::File::open(path)
            .and_then(|file| file.take(MAX_FILE_SIZE).read_to_string(&mut text))
            .map_err(|source| RecordError::Read {
                path: name.clone(),
                source,
            })?;
        let fields = text.lines().filter_map(|line| line.split_once('='));
        let reader = Self {
            path: name,
            fields: fields
                .map(|(name, value)| (name.to_owned(), unescape(value)))
                .collect(),
        };
        let version = reader.get::<u32>("version")?;
        if version > crate::VERSION {
            return Err(RecordError::Version {
                path: reader.path,
                version,
                supported: crate::VERSION,
            });
        }
        Ok(reader)
    }

    pub(crate) fn optional<T: FromStr>(&self, field: &'static str) -> Result<Option<T>, RecordError> {
        match self.fields.iter().find(|(name, _)| name == field) {
            None => Ok(None),
            Some((_, value)) => match value.parse() {
                Ok(value) => Ok(Some(value)),
                Err(_parse_error) => Err(RecordError::Field {
                    path: self.path.clone(),
                    field,
                }),
            },
        }
    }

    pub(crate) fn get<T: FromStr>(&self, field: &'static str) -> Result<T, RecordError> {
        self.optional(field)?.ok_or_else(|| RecordError::Field {
            path: self.path.clone(),
            field,
        })
    }
}

fn unescape(value: &str) -> String {
    let mut plain = String::with_capacity(value.len());
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        match (character, character == '\\') {
            (_, true) => match characters.next() {
                Some('n') => plain.push('\n'),
                Some(other) => plain.push(other),
                None => {}
            },
            (character, false) => plain.push(character),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::{Reader, Writer};

    #[test]
    fn fields_survive_newlines_backslashes_and_equals_signs() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record");
        let text = "a\\n\nb=c\\";
        Writer::new()
            .field("text", text)
            .optional("none", None::<u32>)
            .field("n", 7)
            .write(&path)
            .unwrap();
        let reader = Reader::open(&path).unwrap();
        assert_eq!(reader.get::<String>("text").unwrap(), text);
        assert_eq!(reader.get::<u32>("n").unwrap(), 7);
        assert_eq!(reader.optional::<u32>("none").unwrap(), None);
        assert!(reader.get::<u32>("text").is_err());
    }

    #[test]
    fn error_names_unsupported_version() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record");
        std::fs::write(&path, "version=99\n").unwrap();
        assert!(
            Reader::open(&path)
                .unwrap_err()
                .to_string()
                .contains("version 99")
        );
    }
}
