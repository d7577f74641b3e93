//! `shoal build --secret`: data that a RUN step can read but that is stored in no layer.
//!
//! As in Docker, a secret without a source comes from the environment variable of the same name, or else from
//! the file of that name.

use crate::failure::usage;
use anyhow::{Context, Result};
use shoal_api::v1;
use std::{env, fs, path::Path};

/// Docker's size limit for a build secret.
const MAX_BYTES: u64 = 500 * 1024;

pub(super) fn read(given: &[String]) -> Result<Vec<v1::ImageBuildSecret>> {
    given.iter().map(|text| load_secret(text)).collect()
}

fn load_secret(text: &str) -> Result<v1::ImageBuildSecret> {
    let mut id = "";
    let mut source = "";
    let mut variable = "";
    let mut kind = "";
    for field in text.split(',') {
        let (key, value) = field.split_once('=').unwrap_or((field, ""));
        match key {
            "id" => id = value,
            "src" | "source" => source = value,
            "env" => variable = value,
            "type" if matches!(value, "file" | "env") => kind = value,
            _ => {
                let expected = "expected id=NAME, and src=FILE or env=VARIABLE after a comma";
                return Err(usage(format!("--secret {text}: {field} is unknown; {expected}")));
            }
        }
    }
    if id.is_empty() {
        return Err(usage(format!("--secret {text} has no id: write id=NAME")));
    }
    if kind == "env" && variable.is_empty() {
        (variable, source) = (source, "");
    }
    if variable.is_empty() && source.is_empty() {
        match env::var_os(id) {
            Some(_) if kind != "file" => variable = id,
            _ => source = id,
        }
    }
    let content = if variable.is_empty() {
        read_file(source)?
    } else {
        let value = env::var(variable);
        value
            .with_context(|| format!("cannot read the secret {id} from the environment variable {variable}"))?
            .into_bytes()
    };
    Ok(v1::ImageBuildSecret {
        id: id.to_owned(),
        content,
    })
}

/// Reads a secret's file. Expands `~/`, which shells do not do after `src=`.
pub(crate) fn read_file(path: &str) -> Result<Vec<u8>> {
    let home = env::var("HOME").unwrap_or_default();
    let path = match path.strip_prefix("~/") {
        Some(rest) => Path::new(&home).join(rest),
        None => Path::new(path).to_owned(),
    };
    let read = || format!("cannot read the secret {}", path.display());
    let size = fs::metadata(&path).with_context(read)?.len();
    if size > MAX_BYTES {
        anyhow::bail!(
            "the secret {} has {size} bytes; the limit is {MAX_BYTES}",
            path.display()
        );
    }
    fs::read(&path).with_context(read)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_from_file_or_environment() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("key");
        fs::write(&path, "hunter2").unwrap();
        let source = format!("id=k,src={}", path.display());
        let path = env::var("PATH").unwrap();
        for (text, id, content) in [
            (source.as_str(), "k", "hunter2"),
            ("id=p,env=PATH", "p", &path),
            ("type=env,id=p,src=PATH", "p", &path),
            ("id=PATH", "PATH", &path),
        ] {
            let found = load_secret(text).unwrap();
            assert_eq!((found.id.as_str(), found.content), (id, content.into()), "{text}");
        }
        for text in ["src=/x", "id=", "id=a,mode=4", "id=a,src=/nosuch", "id=/nosuch"] {
            assert!(load_secret(text).is_err(), "{text}");
        }
    }
}
