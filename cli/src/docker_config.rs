//! The registry logins of Docker's client: `~/.docker/config.json` and the credential helpers that it names.
//!
//! Read and written as Docker does it, so that whoever is logged in there is logged in here, and the other way round.
//! Whatever else stands in the file stays.

mod helper;

use anyhow::{Context, Result, anyhow};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use helper::Helper;
use serde::Serialize;
use serde_json::{Map, Value, json};
use shoal_core::registry::HUB;
use std::{
    env, fmt, fs, io,
    path::{Path, PathBuf},
};

/// What Docker calls Docker Hub in this file.
const HUB_KEY: &str = "https://index.docker.io/v1/";

/// One login; as JSON it is Docker's `AuthConfig`.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Login {
    pub(crate) username: String,
    pub(crate) password: String,
    /// In place of a password.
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

/// Where a login went.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Kept {
    /// As plain text in the file.
    File(PathBuf),
    Helper,
}

#[derive(Debug)]
pub(crate) struct DockerConfig {
    path: PathBuf,
    json: Map<String, Value>,
}

impl DockerConfig {
    /// The file of `DOCKER_CONFIG`, else that of the user's home; an absent one is empty.
    pub(crate) fn open() -> Result<Self> {
        let folder = match env::var_os("DOCKER_CONFIG").filter(|folder| !folder.is_empty()) {
            Some(folder) => PathBuf::from(folder),
            None => env::home_dir()
                .context("expected the variable HOME or DOCKER_CONFIG, to find Docker's config.json")?
                .join(".docker"),
        };
        Self::read(folder.join("config.json"))
    }

    fn read(path: PathBuf) -> Result<Self> {
        let text = match crate::input::read_text(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let json = match text.trim() {
            "" => Map::new(),
            // The error's place is enough: its text could quote a password.
            text => serde_json::from_str(text).map_err(|error| {
                let (line, column) = (error.line(), error.column());
                anyhow!(
                    "{} is not valid JSON: line {line}, column {column}",
                    path.display()
                )
            })?,
        };
        Ok(Self { path, json })
    }

    /// The login for a registry, named by its host.
    pub(crate) fn login(&self, registry: &str) -> Result<Option<Login>> {
        if let Some(helper) = self.helper(registry) {
            return helper.get(key_of(registry));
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
            let shown = self.path.display();
            let (username, password) = decoded
                .as_deref()
                .and_then(|pair| pair.split_once(':'))
                .with_context(|| {
                    format!("{shown}: expected NAME:PASSWORD in base64 as \"auth\" of {key:?}")
                })?;
            login.username = username.to_owned();
            login.password = password.trim_end_matches('\0').to_owned();
        }
        // Docker leaves an empty entry where a helper has the login.
        Ok((login != Login::default()).then_some(login))
    }

    /// Keeps a login in place of the one before.
    pub(crate) fn keep(&mut self, registry: &str, login: &Login) -> Result<Kept> {
        let helper = self.helper(registry);
        let entry = match &helper {
            Some(helper) => {
                helper.store(key_of(registry), login)?;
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
            .map_or(key_of(registry), |(key, _)| key)
            .to_owned();
        let auths = self.json.entry("auths").or_insert_with(|| json!({}));
        if !auths.is_object() {
            *auths = json!({});
        }
        auths[key] = entry;
        self.write()?;
        Ok(match helper {
            Some(_) => Kept::Helper,
            None => Kept::File(self.path.clone()),
        })
    }

    /// Forgets a login; says whether there was one.
    pub(crate) fn forget(&mut self, registry: &str) -> Result<bool> {
        let mut known = false;
        if let Some(helper) = self.helper(registry) {
            known = helper.get(key_of(registry))?.is_some();
            if known {
                helper.erase(key_of(registry))?;
            }
        }
        if let Some(key) = self.entry(registry).map(|(key, _)| key.to_owned()) {
            if let Some(auths) = self.json.get_mut("auths").and_then(Value::as_object_mut) {
                auths.remove(&key);
            }
            self.write()?;
            known = true;
        }
        Ok(known)
    }

    /// The helper that has the logins of a registry: its own, else the one for all.
    fn helper(&self, registry: &str) -> Option<Helper> {
        let own = self.json.get("credHelpers").and_then(Value::as_object);
        let own = own.and_then(|helpers| {
            let mut by_host = helpers.iter().filter(|(key, _)| host_of(key) == registry);
            let exact = helpers.get(key_of(registry));
            exact.or_else(|| by_host.next().map(|(_, name)| name))
        });
        let name = own.or_else(|| self.json.get("credsStore"))?.as_str()?;
        (!name.is_empty()).then(|| Helper::new(name))
    }

    /// Older clients wrote addresses where newer ones write hosts.
    fn entry(&self, registry: &str) -> Option<(&str, &Value)> {
        let auths = self.json.get("auths")?.as_object()?;
        let exact = auths.get_key_value(key_of(registry));
        let found = exact.or_else(|| auths.iter().find(|(key, _)| host_of(key) == registry));
        found.map(|(key, entry)| (key.as_str(), entry))
    }

    fn write(&self) -> Result<()> {
        // A link leads to the file that is meant.
        let path = fs::canonicalize(&self.path).unwrap_or_else(|_absent| self.path.clone());
        let shown = path.display();
        let folder = path.parent().unwrap_or(Path::new("."));
        crate::context::create_private_dir(folder)?;
        let mut text = Vec::new();
        let tabs = serde_json::ser::PrettyFormatter::with_indent(b"\t");
        self.json
            .serialize(&mut serde_json::Serializer::with_formatter(&mut text, tabs))?;
        let fresh = path.with_file_name(format!("config.json.{}", std::process::id()));
        crate::context::write_private(&fresh, &String::from_utf8(text)?)?;
        fs::rename(&fresh, &path).with_context(|| format!("cannot write {shown}"))
    }
}

fn key_of(registry: &str) -> &str {
    if registry == HUB { HUB_KEY } else { registry }
}

/// The host of what stands in the file or is typed: `https://registry.example/v1/` is `registry.example`.
pub(crate) fn host_of(server: &str) -> &str {
    let rest = server.split_once("://").map_or(server, |(_, rest)| rest);
    match rest.split('/').next().unwrap_or_default() {
        "" | "index.docker.io" | "registry-1.docker.io" => HUB,
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> (tempfile::TempDir, DockerConfig) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.json");
        fs::write(&path, text).unwrap();
        let config = DockerConfig::read(path).unwrap();
        (folder, config)
    }

    fn login(username: &str, password: &str) -> Login {
        Login {
            username: username.to_owned(),
            password: password.to_owned(),
            ..Login::default()
        }
    }

    #[test]
    fn logins_are_found_as_docker_and_older_clients_wrote_them() {
        // "ada:pass:word" and "ada:" in base64.
        let (_folder, config) = config(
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
    fn a_login_is_written_beside_what_is_there_and_forgotten_again() {
        let (folder, mut config) =
            config(r#"{"auths": {"other": {"auth": "YTpi"}}, "HttpHeaders": {"A": "b"}}"#);
        let path = folder.path().join("config.json");
        let kept = config.keep("docker.io", &login("ada", "secret")).unwrap();
        assert_eq!(kept, Kept::File(path.clone()));
        let written: Value = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        // "ada:secret" in base64.
        assert_eq!(written["auths"][HUB_KEY], json!({"auth": "YWRhOnNlY3JldA=="}));
        assert_eq!(written["HttpHeaders"]["A"], "b");
        let mut again = DockerConfig::read(path.clone()).unwrap();
        assert_eq!(again.login("docker.io").unwrap(), Some(login("ada", "secret")));
        assert!(again.forget("docker.io").unwrap());
        assert!(!again.forget("docker.io").unwrap());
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
    fn hosts_of_what_is_typed() {
        for (typed, expect) in [
            ("", "docker.io"),
            ("docker.io", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("http://localhost:5000", "localhost:5000"),
            ("ghcr.io/owner", "ghcr.io"),
        ] {
            assert_eq!(host_of(typed), expect, "{typed}");
        }
    }

    #[test]
    fn a_registrys_own_helper_wins_over_the_store_and_the_store_over_the_file() {
        // No such helpers exist, so the error names the one that was chosen.
        let (_folder, config) = config(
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
        // As in Docker, an empty name chooses the file.
        assert_eq!(config.login("file.example").unwrap(), Some(login("a", "b")));
    }

    #[test]
    fn a_login_is_not_written_to_the_file_when_its_helper_fails() {
        let text = r#"{"credHelpers": {"own.example": "absent-own"}}"#;
        let (folder, mut config) = config(text);
        let path = folder.path().join("config.json");
        assert!(config.keep("own.example", &login("a", "b")).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(
            config.keep("other.example", &login("a", "b")).unwrap(),
            Kept::File(path)
        );
    }
}
