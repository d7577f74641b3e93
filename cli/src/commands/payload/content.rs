//! Reads the content of a secret or config from a file, standard input or an environment variable.
//!
//! The content cannot be passed as a command-line argument, because other users of the machine could read it
//! there. Reading stops at the cluster's size limit.

use crate::failure::hinted;
use anyhow::{Context, Result};
use shoal_core::{
    model::PayloadKind,
    request::validate::{MAX_CONFIG_BYTES, MAX_SECRET_BYTES},
};
use std::{ffi::OsString, fs::File, io::Read};

pub(super) enum Source<'a> {
    /// A path, or `-` for standard input.
    File(&'a str),
    Variable(&'a str),
}

impl Source<'_> {
    /// Returns the source given by the flags, if any.
    pub(super) fn from_args<'a>(
        file: Option<&'a String>,
        variable: Option<&'a String>,
    ) -> Option<Source<'a>> {
        let file = file.map(|path| Source::File(path));
        file.or(variable.map(|name| Source::Variable(name)))
    }

    /// Reads the content. `local_env` looks up environment variables.
    pub(super) fn read(
        &self,
        kind: PayloadKind,
        local_env: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Vec<u8>> {
        match self {
            Self::File("-") => read_limited(kind, "standard input", std::io::stdin().lock()),
            Self::File(path) => {
                let file = File::open(path).with_context(|| format!("cannot read {path}"))?;
                read_limited(kind, path, file)
            }
            Self::Variable(name) => {
                let value =
                    local_env(name).with_context(|| format!("there is no environment variable {name}"))?;
                read_limited(kind, name, value.into_encoded_bytes().as_slice())
            }
        }
    }
}

fn read_limited(kind: PayloadKind, name: &str, source: impl Read) -> Result<Vec<u8>> {
    let limit = match kind {
        PayloadKind::Secret => MAX_SECRET_BYTES,
        PayloadKind::Config => MAX_CONFIG_BYTES,
    };
    let mut bytes = Vec::new();
    // Read one byte over the limit to detect oversized content.
    let read = source.take(limit as u64 + 1).read_to_end(&mut bytes);
    read.with_context(|| format!("cannot read {name}"))?;
    if bytes.len() > limit {
        return Err(hinted(
            format!(
                "{name} is too large for a {}: expected at most {} KiB ({limit} bytes)",
                kind.name(),
                limit / 1024
            ),
            "Put larger files in the image or in a volume.",
        ));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_files_and_variables_up_to_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, bytes: usize| {
            let path = dir.path().join(name);
            std::fs::write(&path, vec![b'x'; bytes]).unwrap();
            path.display().to_string()
        };
        let exact = file("exact", 500 << 10);
        let over = file("over", (500 << 10) + 1);
        let full = file("full", 1000 << 10);
        let more = file("more", (1000 << 10) + 1);
        let missing = dir.path().join("missing").display().to_string();
        let local_env = |name: &str| (name == "TOKEN").then(|| "abc".into());
        for (kind, source, expect) in [
            (PayloadKind::Secret, Source::File(&exact), Ok(500 << 10)),
            (
                PayloadKind::Secret,
                Source::File(&over),
                Err("at most 500 KiB (512000 bytes)"),
            ),
            (PayloadKind::Config, Source::File(&full), Ok(1000 << 10)),
            (
                PayloadKind::Config,
                Source::File(&more),
                Err("at most 1000 KiB (1024000 bytes)"),
            ),
            (
                PayloadKind::Secret,
                Source::File("/dev/zero"),
                Err("at most 500 KiB"),
            ),
            (PayloadKind::Config, Source::File(&missing), Err("cannot read")),
            (PayloadKind::Secret, Source::Variable("TOKEN"), Ok(3)),
            (
                PayloadKind::Secret,
                Source::Variable("TOKNE"),
                Err("no environment variable TOKNE"),
            ),
        ] {
            match (source.read(kind, &local_env), expect) {
                (Ok(bytes), Ok(expected)) => assert_eq!(bytes.len(), expected),
                (Err(error), Err(expected)) => {
                    assert!(error.to_string().contains(expected), "{error}");
                }
                (found, expected) => panic!("{:?} {expected:?}", found.map(|bytes| bytes.len())),
            }
        }
    }
}
