//! Computes the digest of everything that decides a part's result.
//!
//! Tests depend on Rust sources only through their programs. Any other file of the tree counts for every part, except
//! that a document counts only if the sources of the tests name it.

use crate::tree;
use anyhow::{Context, Result};
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

#[derive(Clone)]
pub(super) struct Inputs {
    /// The arguments and variables that the part runs with.
    pub(super) settings: String,
    /// The built programs and images.
    pub(super) programs: BTreeSet<PathBuf>,
    pub(super) scope: Scope,
}

/// The files of the tree that a part reads.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    Everything,
    /// All files except for the documents.
    Code,
    /// The data files of the tree, and the documents that Rust sources in these folders name.
    DataOf(&'static [&'static str]),
    Nothing,
}

impl Inputs {
    pub(super) fn digest(&self, root: &Path) -> Result<String> {
        let mut hash = Sha256::new_with_prefix(&self.settings);
        for path in self.programs.iter().chain(&self.scope.files(root)?) {
            let mut file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            let metadata = file.metadata()?;
            hash.update(format!(
                "{path:?} {:?} {}\n",
                metadata.permissions(),
                metadata.len()
            ));
            io::copy(&mut file, &mut hash)?;
        }
        Ok(hex::encode(hash.finalize()))
    }
}

impl Scope {
    fn files(self, root: &Path) -> Result<Vec<PathBuf>> {
        let has_extension = |path: &Path, wanted: &str| path.extension().is_some_and(|found| found == wanted);
        let mut files = tree::files(root)?;
        match self {
            Self::Everything => {}
            Self::Code => files.retain(|path| !has_extension(path, "md")),
            Self::DataOf(folders) => {
                let sources = files.extract_if(.., |path| has_extension(path, "rs"));
                let own =
                    sources.filter(|path| folders.iter().any(|folder| path.starts_with(root.join(folder))));
                let code = own.map(fs::read_to_string).collect::<io::Result<String>>()?;
                // The quote ends a string literal, so a comment that mentions a document does not count.
                let is_named = |path: &Path| {
                    code.contains(&format!("{}\"", path.file_name().unwrap_or_default().display()))
                };
                files.retain(|path| !has_extension(path, "md") || is_named(path));
            }
            Self::Nothing => files.clear(),
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_follows_programs_data_and_named_documents() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("own/test.rs", r#"read("docs/named.md") // See docs/other.md."#);
        write("target/program", "1");
        let digests = || {
            [
                Scope::Everything,
                Scope::Code,
                Scope::DataOf(&["own"]),
                Scope::Nothing,
            ]
            .map(|scope| {
                let programs = [root.path().join("target/program")].into();
                let inputs = Inputs {
                    settings: String::new(),
                    programs,
                    scope,
                };
                inputs.digest(root.path()).unwrap()
            })
        };
        for (name, text, expected) in [
            ("target/program", "1", [false; 4]),
            ("target/log", "1", [false; 4]),
            ("target/program", "2", [true; 4]),
            ("other/golden/.env", "1", [true, true, true, false]),
            ("other/lib.rs", "1", [true, true, false, false]),
            ("docs/named.md", "1", [true, false, true, false]),
            ("docs/other.md", "1", [true, false, false, false]),
        ] {
            let before = digests();
            write(name, text);
            let changed = Vec::from_iter(before.iter().zip(&digests()).map(|(old, new)| old != new));
            assert_eq!(changed, expected, "{name}");
        }
    }
}
