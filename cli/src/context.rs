//! Contexts: named cluster connections, stored as `~/.config/shoal/contexts/NAME.toml` with a host and client
//! credentials.
//!
//! `cluster client-cert` generates one, `context import` stores it and `connect` uses it. Certificates are
//! inline or in separate files; relative paths are resolved against the contexts directory.

use crate::failure::hinted;
use crate::input::{read_commented, read_text};
use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use shoal_core::model::syntax::CommentStyle;
use std::{
    env, fs,
    io::Write,
    path::{Path, PathBuf},
};

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    pub(crate) host: String,
    pub(crate) ca: Option<Pem>,
    pub(crate) cert: Option<Pem>,
    pub(crate) key: Option<Pem>,
    /// Further `host:port` addresses of managers. Any of them can be used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) managers: Vec<String>,
}

/// Inline PEM text, or the path of a PEM file.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(from = "String", into = "String")]
pub(crate) enum Pem {
    File(PathBuf),
    Text(String),
}

impl From<String> for Pem {
    fn from(text: String) -> Self {
        if text.trim_start().starts_with("-----BEGIN ") {
            Self::Text(text)
        } else {
            Self::File(text.into())
        }
    }
}

impl From<Pem> for String {
    fn from(pem: Pem) -> Self {
        match pem {
            Pem::File(path) => path.display().to_string(),
            Pem::Text(text) => text,
        }
    }
}

impl Pem {
    pub(crate) fn read(&self) -> Result<String> {
        match self {
            Self::File(path) => read_text(path).with_context(|| format!("cannot read {}", path.display())),
            Self::Text(text) => Ok(text.clone()),
        }
    }
}

/// Never prints inline text, which may be a private key.
impl std::fmt::Display for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Text(_) => f.write_str("(inline in the context)"),
        }
    }
}

impl Context {
    pub(crate) fn exists(name: &str) -> bool {
        context_path(name).is_ok_and(|path| path.exists())
    }

    /// Reads the named context and makes its paths absolute.
    pub(crate) fn read(name: &str) -> Result<Self> {
        let dir = contexts_dir();
        let path = context_path(name)?;
        if !path.exists() {
            return Err(hinted(
                format!("there is no context {name:?}"),
                format!(
                    "`shoal context ls` lists the contexts in {}. To create one, run `shoal cluster \
                     client-cert` on a manager,\nthen `shoal context import {name} FILE`. This machine's own cluster is called `local`.",
                    dir.display()
                ),
            ));
        }
        let text = read_commented(&path, CommentStyle::Trailing)
            .with_context(|| format!("cannot read {}", path.display()))?;
        let mut context =
            Self::parse(&text).with_context(|| format!("{} is not a context", path.display()))?;
        for file in [&mut context.ca, &mut context.cert, &mut context.key] {
            if let Some(Pem::File(path)) = file {
                *path = dir.join(&*path);
            }
        }
        Ok(context)
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
        let text = text.replace("\r\n", "\n");
        // Report only the line number and the reason. The parser's full error quotes the line, which may
        // contain a private key.
        toml::from_str(&text).map_err(|error| {
            let before = error
                .span()
                .and_then(|span| text.get(..span.start))
                .unwrap_or_default();
            anyhow::anyhow!("line {}: {}", 1 + before.matches('\n').count(), error.message())
        })
    }

    pub(crate) fn to_toml(&self) -> Result<String> {
        Ok(toml::to_string(self)?)
    }

    pub(crate) fn replace(&self, name: &str) -> Result<()> {
        replace_private(&context_path(name)?, &self.to_toml()?)
    }

    /// Saves the context under a new name. The file may contain a key, so only its owner can read it.
    pub(crate) fn save(&self, name: &str) -> Result<PathBuf> {
        let path = context_path(name)?;
        let dir = contexts_dir();
        create_private_dir(&dir)?;
        if path.exists() {
            bail!("there is a context {name:?} already; `shoal context rm {name}` removes it");
        }
        Learned::forget_all(name)?;
        write_private(&path, &self.to_toml()?)?;
        Ok(path)
    }
}

/// A list that the client keeps beside a context, so that it never rewrites what the user has given.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Learned {
    /// Addresses of managers, or their SSH destinations.
    Managers,
    /// The SSH destinations of all nodes that `cluster setup` has seen.
    Servers,
}

impl Learned {
    pub(crate) fn read(self, context: &str) -> Vec<String> {
        let text = self
            .path(context)
            .and_then(|it| Ok(read_text(it)?))
            .unwrap_or_default();
        text.split_whitespace().map(str::to_owned).collect()
    }

    pub(crate) fn save(self, context: &str, lines: &[String]) -> Result<()> {
        if self.read(context) == lines {
            return Ok(());
        }
        replace_private(&self.path(context)?, &(lines.join("\n") + "\n"))
    }

    fn path(self, context: &str) -> Result<PathBuf> {
        Ok(context_path(context)?.with_extension(match self {
            Self::Managers => "managers",
            Self::Servers => "servers",
        }))
    }

    fn forget_all(context: &str) -> Result<()> {
        let paths = [Self::Managers.path(context)?, Self::Servers.path(context)?];
        Ok(paths
            .iter()
            .filter(|it| it.exists())
            .try_for_each(fs::remove_file)?)
    }
}

/// Appends the items that `list` lacks.
pub(crate) fn add_missing<T: PartialEq>(list: &mut Vec<T>, items: impl IntoIterator<Item = T>) {
    for item in items {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

/// Returns the context set by `context use`, if any.
pub(crate) fn current_context() -> Option<String> {
    let name = read_text(current_context_path()).ok()?.trim().to_owned();
    Some(name).filter(|name| !name.is_empty())
}

/// Sets the current context. `None` selects the local daemon.
pub(crate) fn set_current_context(name: Option<&str>) -> Result<()> {
    let path = current_context_path();
    let result = match name {
        Some(name) => fs::write(&path, format!("{name}\n")),
        None => fs::remove_file(&path),
    };
    match result {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot change {}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn current_context_path() -> PathBuf {
    contexts_dir().with_file_name("context")
}

/// Removes the named context.
pub(crate) fn remove(name: &str) -> Result<()> {
    Context::read(name)?;
    if current_context().as_deref() == Some(name) {
        set_current_context(None)?;
    }
    Learned::forget_all(name)?;
    let path = context_path(name)?;
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
}

/// Returns the names of all contexts, sorted.
pub(crate) fn names() -> Result<Vec<String>> {
    let dir = contexts_dir();
    let entries = match fs::read_dir(&dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", dir.display())),
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        names.extend(name.strip_suffix(".toml").map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

/// Creates a directory and its missing parents, accessible only to the owner.
pub(crate) fn create_private_dir(path: &Path) -> Result<()> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    let created = builder.recursive(true).create(path);
    created.with_context(|| format!("cannot create {}", path.display()))
}

/// Replaces a file atomically. The PID keeps concurrent commands from sharing a temporary file.
fn replace_private(path: &Path, text: &str) -> Result<()> {
    let staged = path.with_extension(format!("new-{}", std::process::id()));
    write_private(&staged, text)?;
    fs::rename(&staged, path).with_context(|| format!("cannot replace {}", path.display()))
}

/// Writes a new file that only the owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<()> {
    let mut options = fs::File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let display = path.display();
    let mut file = options
        .open(path)
        .with_context(|| format!("cannot create {display}"))?;
    file.write_all(text.as_bytes())
        .with_context(|| format!("cannot write {display}"))
}

pub(crate) fn context_path(name: &str) -> Result<PathBuf> {
    let valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !valid {
        return Err(crate::failure::usage(format!(
            "a context is named with letters, digits, '-', '_' and '.'; found {name:?}"
        )));
    }
    Ok(contexts_dir().join(format!("{name}.toml")))
}

fn contexts_dir() -> PathBuf {
    let config = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let home_var = if cfg!(windows) { "USERPROFILE" } else { "HOME" };
    let home = || {
        env::var_os(home_var)
            .map_or_else(|| PathBuf::from("/"), PathBuf::from)
            .join(".config")
    };
    config.unwrap_or_else(home).join("shoal/contexts")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_inline_and_file_certificates() {
        let context = Context::parse("host = \"tcp://a:1\"\nca = \"ca.pem\"").unwrap();
        assert_eq!(context.host, "tcp://a:1");
        assert_eq!(context.ca, Some(Pem::File("ca.pem".into())));
        assert!(Context::parse("host = \"x\"\nkeys = \"y\"").is_err());
        assert!(Context::read("../../etc/passwd").is_err());
        let inline = Context {
            host: "tcp://a:1".to_owned(),
            ca: Some(Pem::Text("-----BEGIN CERTIFICATE-----\nMIIB\n".to_owned())),
            ..Context::default()
        };
        assert_eq!(Context::parse(&inline.to_toml().unwrap()).unwrap(), inline);
        assert!(
            !inline.ca.unwrap().to_string().contains("MIIB"),
            "inline PEM must not be displayed"
        );
    }
}
