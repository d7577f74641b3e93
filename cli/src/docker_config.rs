//! Registry credentials in Docker's `~/.docker/config.json` and its credential helpers.
//!
//! The format is Docker's, so both clients share their logins. Other contents of the file are preserved.

mod helper;

use anyhow::{Context, Result, anyhow};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use helper::Helper;
use serde::Serialize;
use serde_json::{Map, Value, json};
use shoal_core::store::registry::DOCKER_HUB;
use std::{
    env, fmt, fs, io,
    path::{Path, PathBuf},
};

/// Docker's key for Docker Hub in this file.
const HUB_KEY: &str = "https://index.docker.io/v1/";

/// Credentials for one registry. Serializes as Docker's `AuthConfig`.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Login {
    pub(crate) username: String,
    pub(crate) password: String,
    /// Used instead of a password.
    #[serde(rename = "identitytoken")]
    pub(crate) identity_token: String,
    #[serde(rename = "registrytoken")]
    pub(crate) registry_token: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(…)")
    }
}

/// Where credentials were stored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CredentialStore {
    /// Unencrypted in the config file.
    File(PathBuf),
    Helper,
}

#[derive(Debug)]
pub(crate) struct DockerConfig {
    path: PathBuf,
    json: Map<String, Value>,
}

impl DockerConfig {
    /// Reads the file in `DOCKER_CONFIG`, or else in the home directory. A missing file counts as empty.
    pub(crate) fn open() -> Result<Self> {
        let dir = match env::var_os("DOCKER_CONFIG").filter(|dir| !dir.is_empty()) {
            Some(dir) => PathBuf::from(dir),
            None => env::home_dir()
                .context("expected the variable HOME or DOCKER_CONFIG, to find Docker's config.json")?
                .join(".docker"),
        };
        Self::read(dir.join("config.json"))
    }

    fn read(path: PathBuf) -> Result<Self> {
        let text = match crate::input::read_text(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let json = match text.trim() {
            "" => Map::new(),
            // Report only the position: the error text could quote a password.
            text => serde_json::from_str(text).map_err(|error| {
                let line = error.line();
                let column = error.column();
                anyhow!(
                    "{} is not valid JSON: line {line}, column {column}",
                    path.display()
                )
            })?,
        };
        Ok(Self { path, json })
    }

    /// Returns the credentials for a registry host.
    pub(crate) fn login(&self, registry: &str) -> Result<Option<Login>> {
        if let Some(helper) = self.helper(registry) {
            return helper.get(config_key(registry));
        }
        let Some((key, entry)) = self.entry(registry) else {
            return Ok(None);
        };
        let text = |name: &str| {
            entry
                .get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let mut login = Login {
            username: text("username"),
            password: text("password"),
            identity_token: text("identitytoken"),
            registry_token: text("registrytoken"),
        };
        let pair = text("auth");
        if !pair.is_empty() {
            let decoded = STANDARD
                .decode(pair)
                .ok()
                .and_then(|bytes| String::from_utf8(bytes).ok());
            let display = self.path.display();
            let (username, password) = decoded
                .as_deref()
                .and_then(|pair| pair.split_once(':'))
                .with_context(|| {
                    format!("{display}: expected NAME:PASSWORD in base64 as \"auth\" of {key:?}")
                })?;
            login.username = username.to_owned();
            login.password = password.trim_end_matches('\0').to_owned();
        }
        // Docker writes an empty entry when a helper stores the credentials.
        Ok((login != Login::default()).then_some(login))
    }

    /// Stores credentials, replacing any previous ones.
    pub(crate) fn store(&mut self, registry: &str, login: &Login) -> Result<CredentialStore> {
        let helper = self.helper(registry);
        let entry = match &helper {
            Some(helper) => {
                helper.store(config_key(registry), login)?;
                json!({})
            }
            None => {
                let pair = STANDARD.encode(format!("{}:{}", login.username, login.password));
                let mut entry = json!({ "auth": pair });
                if !login.identity_token.is_empty() {
                    entry["identitytoken"] = json!(login.identity_token);
                }
                entry
            }
        };
        let key = self
            .entry(registry)
            .map_or(config_key(registry), |(key, _)| key)
            .to_owned();
        let auths = self.json.entry("auths").or_insert_with(|| json!({}));
        if !auths.is_object() {
            *auths = json!({});
        }
        auths[key] = entry;
        self.write()?;
        Ok(match helper {
            Some(_) => CredentialStore::Helper,
            None => CredentialStore::File(self.path.clone()),
        })
    }

    /// Removes credentials. Returns whether there were any.
    pub(crate) fn erase(&mut self, registry: &str) -> Result<bool> {
        let mut existed = false;
        if let Some(helper) = self.helper(registry) {
            existed = helper.get(config_key(registry))?.is_some();
            if existed {
                helper.erase(config_key(registry))?;
            }
        }
        if let Some(key) = self.entry(registry).map(|(key, _)| key.to_owned()) {
            if let Some(auths) = self.json.get_mut("auths").and_then(Value::as_object_mut) {
                auths.remove(&key);
            }
            self.write()?;
            existed = true;
        }
        Ok(existed)
    }

    /// Returns the credential helper for a registry: from `credHelpers`, or else `credsStore`.
    fn helper(&self, registry: &str) -> Option<Helper> {
        let specific = self.json.get("credHelpers").and_then(Value::as_object);
        let specific = specific.and_then(|helpers| {
            let mut by_host = helpers.iter().filter(|(key, _)| registry_host(key) == registry);
            let exact = helpers.get(config_key(registry));
            exact.or_else(|| by_host.next().map(|(_, name)| name))
        });
        let name = specific.or_else(|| self.json.get("credsStore"))?.as_str()?;
        (!name.is_empty()).then(|| Helper::new(name))
    }

    /// Returns the `auths` entry for a registry. Older clients use URLs as keys, newer ones hosts.
    fn entry(&self, registry: &str) -> Option<(&str, &Value)> {
        let auths = self.json.get("auths")?.as_object()?;
        let exact = auths.get_key_value(config_key(registry));
        let found = exact.or_else(|| auths.iter().find(|(key, _)| registry_host(key) == registry));
        found.map(|(key, entry)| (key.as_str(), entry))
    }

    fn write(&self) -> Result<()> {
        // Follow symlinks, so that the target is replaced and not the link.
        let path = fs::canonicalize(&self.path).unwrap_or_else(|_absent| self.path.clone());
        let display = path.display();
        let dir = path.parent().unwrap_or(Path::new("."));
        crate::context::create_private_dir(dir)?;
        let mut text = Vec::new();
        let tabs = serde_json::ser::PrettyFormatter::with_indent(b"\t");
        self.json
            .serialize(&mut serde_json::Serializer::with_formatter(&mut text, tabs))?;
        let temp_path = path.with_file_name(format!("config.json.{}", std::process::id()));
        crate::context::write_private(&temp_path, &String::from_utf8(text)?)?;
        fs::rename(&temp_path, &path).with_context(|| format!("cannot write {display}"))
    }
}

fn config_key(registry: &str) -> &str {
    if registry == DOCKER_HUB { HUB_KEY } else { registry }
}

/// Returns the host of a config key or server argument: `https://registry.example/v1/` becomes
/// `registry.example`.
pub(crate) fn registry_host(server: &str) -> &str {
    let rest = server.split_once("://").map_or(server, |(_, rest)| rest);
    match rest.split('/').next().unwrap_or_default() {
        "" | "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> (tempfile::TempDir, DockerConfig) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        fs::write(&path, text).unwrap();
        let config = DockerConfig::read(path).unwrap();
        (dir, config)
    }

    fn login(username: &str, password: &str) -> Login {
        Login {
            username: username.to_owned(),
            password: password.to_owned(),
            ..Login::default()
        }
    }

    #[test]
    fn reads_current_and_legacy_entries() {
        // "ada:pass:word" and "ada:" in base64.
        let (_dir, config) = config(
            r#"{"auths": {
                "r.example:5000": {"auth": "YWRhOnBhc3M6d29yZA=="},
                "https://old.example/v1/": {"username": "u", "password": "p"},
                "https://index.docker.io/v1/": {"auth": "YWRhOg==", "identitytoken": "id"},
                "helped.example": {}, "broken.example": {"auth": "?"}
            }}"#,
        );
        let identity = Login {
            identity_token: "id".to_owned(),
            ..login("ada", "")
        };
        for (registry, expect) in [
            ("r.example:5000", Some(login("ada", "pass:word"))),
            ("r.example", None),
            ("old.example", Some(login("u", "p"))),
            ("docker.io", Some(identity)),
            ("helped.example", None),
        ] {
            assert_eq!(config.login(registry).unwrap(), expect, "{registry}");
        }
        let error = config.login("broken.example").unwrap_err().to_string();
        assert!(
            error.contains("broken.example") && !error.contains('?'),
            "{error}"
        );
    }

    #[test]
    fn store_and_erase_preserve_other_entries() {
        let (dir, mut config) =
            config(r#"{"auths": {"other": {"auth": "YTpi"}}, "HttpHeaders": {"A": "b"}}"#);
        let path = dir.path().join("config.json");
        let store = config.store("docker.io", &login("ada", "secret")).unwrap();
        assert_eq!(store, CredentialStore::File(path.clone()));
        let written: Value = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        // "ada:secret" in base64.
        assert_eq!(written["auths"][HUB_KEY], json!({"auth": "YWRhOnNlY3JldA=="}));
        assert_eq!(written["HttpHeaders"]["A"], "b");
        let mut reloaded = DockerConfig::read(path.clone()).unwrap();
        assert_eq!(reloaded.login("docker.io").unwrap(), Some(login("ada", "secret")));
        assert!(reloaded.erase("docker.io").unwrap());
        assert!(!reloaded.erase("docker.io").unwrap());
        let left = DockerConfig::read(path.clone()).unwrap();
        assert_eq!(left.login("docker.io").unwrap(), None);
        assert_eq!(left.login("other").unwrap(), Some(login("a", "b")));
        #[cfg(unix)]
        assert_eq!(
            std::os::unix::fs::PermissionsExt::mode(&fs::metadata(path).unwrap().permissions()) & 0o777,
            0o600
        );
    }

    #[test]
    fn extracts_registry_host() {
        for (typed, expect) in [
            ("", "docker.io"),
            ("docker.io", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("http://localhost:5000", "localhost:5000"),
            ("ghcr.io/owner", "ghcr.io"),
        ] {
            assert_eq!(registry_host(typed), expect, "{typed}");
        }
    }

    #[test]
    fn cred_helpers_override_creds_store_and_file() {
        // These helpers do not exist, so the error shows which one was selected.
        let (_dir, config) = config(
            r#"{
                "auths": {"own.example": {"auth": "YTpi"}, "other.example": {"auth": "YTpi"}, "file.example": {"auth": "YTpi"}},
                "credsStore": "absent-store",
                "credHelpers": {
                    "https://own.example": "absent-address", "own.example": "absent-own",
                    "https://old.example/v1/": "absent-old", "file.example": "",
                    "docker.io": "absent-short", "https://index.docker.io/v1/": "absent-hub"
                }
            }"#,
        );
        for (registry, helper) in [
            ("own.example", "absent-own"),
            ("old.example", "absent-old"),
            ("docker.io", "absent-hub"),
            ("own.example:5000", "absent-store"),
            ("other.example", "absent-store"),
        ] {
            let error = config.login(registry).unwrap_err().to_string();
            assert!(
                error.contains(&format!("docker-credential-{helper},")),
                "{registry}: {error}"
            );
        }
        // As in Docker, an empty helper name selects the file.
        assert_eq!(config.login("file.example").unwrap(), Some(login("a", "b")));
    }

    #[test]
    fn helper_failure_does_not_fall_back_to_file() {
        let text = r#"{"credHelpers": {"own.example": "absent-own"}}"#;
        let (dir, mut config) = config(text);
        let path = dir.path().join("config.json");
        assert!(config.store("own.example", &login("a", "b")).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(
            config.store("other.example", &login("a", "b")).unwrap(),
            CredentialStore::File(path)
        );
    }
}
