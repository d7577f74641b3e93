//! Docker's credential helper protocol: runs `docker-credential-NAME` and talks to it over standard streams.
//!
//! The helper takes a command as its argument and a server or credentials on standard input, and responds in
//! JSON. On failure it prints a message to standard output and exits with a non-zero code.

use super::Login;
use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use std::{
    io::Write,
    process::{Command, Stdio},
};

/// The user name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

/// The start of every helper's output for an unknown server.
const NOT_FOUND: &str = "credentials not found";

#[derive(Debug)]
pub(super) struct Helper {
    program: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperCredentials {
    #[serde(rename = "ServerURL", default)]
    server: String,
    username: String,
    secret: String,
}

impl Helper {
    pub(super) fn new(name: &str) -> Self {
        Self {
            program: format!("docker-credential-{name}"),
        }
    }

    pub(super) fn get(&self, server: &str) -> Result<Option<Login>> {
        let Some(output) = self.run("get", server.as_bytes())? else {
            return Ok(None);
        };
        // The output contains a password, so errors must not quote it.
        let stored: Option<HelperCredentials> = serde_json::from_slice(&output).ok();
        let stored = stored.with_context(|| format!("{} get: expected a login as JSON", self.program))?;
        let mut login = Login::default();
        if stored.username == TOKEN_USER {
            login.identity_token = stored.secret;
        } else {
            (login.username, login.password) = (stored.username, stored.secret);
        }
        Ok((login != Login::default()).then_some(login))
    }

    pub(super) fn store(&self, server: &str, login: &Login) -> Result<()> {
        let (username, secret) = match login.identity_token.as_str() {
            "" => (login.username.clone(), login.password.clone()),
            token => (TOKEN_USER.to_owned(), token.to_owned()),
        };
        let stored = HelperCredentials {
            server: server.to_owned(),
            username,
            secret,
        };
        self.run("store", &serde_json::to_vec(&stored)?).map(drop)
    }

    pub(super) fn erase(&self, server: &str) -> Result<()> {
        self.run("erase", server.as_bytes()).map(drop)
    }

    /// Runs the helper and returns its output, or `None` if it has no credentials for the server.
    fn run(&self, action: &str, input: &[u8]) -> Result<Option<Vec<u8>>> {
        let program = &self.program;
        let mut child = Command::new(program)
            .arg(action)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .with_context(|| format!("cannot run {program}, which Docker's config.json names for logins"))?;
        if let Some(mut stdin) = child.stdin.take() {
            // Ignore write errors: a helper that exits early explains why in its output.
            drop(stdin.write_all(input));
        }
        let output = child
            .wait_with_output()
            .with_context(|| format!("cannot read from {program}"))?;
        if output.status.success() {
            return Ok(Some(output.stdout));
        }
        let message = String::from_utf8_lossy(&output.stdout);
        if message.trim().starts_with(NOT_FOUND) {
            return Ok(None);
        }
        bail!("{program} {action} failed: {}", message.trim());
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    /// A helper that stores one login in a file next to itself.
    const PROGRAM: &str = r#"#!/bin/sh
kept="$(dirname "$0")/kept"
case "$1" in
    store) cat > "$kept" ;;
    get) cat > /dev/null; cat "$kept" 2> /dev/null || { echo "credentials not found in native keychain"; exit 1; } ;;
    erase) rm "$kept" || { echo "no such login"; exit 1; } ;;
esac
"#;

    #[test]
    fn stores_passwords_and_tokens() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("docker-credential-test");
        // Write the script from a child process: a file cannot be executed while any thread of this process
        // has it open for writing.
        let mut install = Command::new("install");
        let install = install
            .args(["-m", "755", "/dev/stdin"])
            .arg(&path)
            .stdin(Stdio::piped());
        let mut install = install.spawn().unwrap();
        install
            .stdin
            .take()
            .unwrap()
            .write_all(PROGRAM.as_bytes())
            .unwrap();
        assert!(install.wait().unwrap().success());
        let helper = Helper {
            program: path.display().to_string(),
        };
        assert_eq!(helper.get("r.example").unwrap(), None);
        let by_name = Login {
            username: "ada".to_owned(),
            password: "secret".to_owned(),
            ..Login::default()
        };
        let by_token = Login {
            identity_token: "id".to_owned(),
            ..Login::default()
        };
        for login in [by_name, by_token] {
            helper.store("r.example", &login).unwrap();
            assert_eq!(helper.get("r.example").unwrap(), Some(login));
        }
        helper.erase("r.example").unwrap();
        let error = helper.erase("r.example").unwrap_err().to_string();
        assert!(error.ends_with("erase failed: no such login"), "{error}");
        let missing = Helper::new("not-there").get("r.example").unwrap_err().to_string();
        assert!(missing.contains("docker-credential-not-there"), "{missing}");
    }
}
