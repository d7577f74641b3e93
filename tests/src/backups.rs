//! Backup stores for test clusters, and the output of the volume commands.

use crate::{Host, S3Server, WAIT_TIMEOUT, json_lines, text, until};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::PathBuf;

/// The password of the stores that tests create.
pub const STORE_PASSWORD: &str = "correct horse";

/// Creates the store `far` in a folder of the first host, which must be a manager, and shares it with the others.
/// Returns its path, which is the same for the test and for all hosts.
pub fn folder_store(hosts: &[Host]) -> Result<PathBuf> {
    let (manager, others) = hosts.split_first().context("no host")?;
    let shared = manager.dir().join("shared");
    manager.administer(&format!("mkdir {}", shared.display()))?;
    others.iter().try_for_each(|host| host.mount_shared(&shared))?;
    let store = shared.join("store");
    manager.write_file("/root/password", STORE_PASSWORD)?;
    manager.shoal(&[
        "backup",
        "store",
        "create",
        "--password-file",
        "/root/password",
        "far",
        &store.display().to_string(),
    ])?;
    Ok(store)
}

impl Host {
    /// Writes the server's keys and the password to this host, and returns the flags that name them.
    pub fn s3_flags(&self, server: &S3Server) -> Result<Vec<String>> {
        let keys = format!(
            "AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}\n",
            S3Server::ACCESS_KEY,
            S3Server::SECRET_KEY
        );
        self.write_file("/root/keys", keys)?;
        self.write_file("/root/password", STORE_PASSWORD)?;
        Ok([
            "--endpoint",
            &server.endpoint(),
            "--keys-file",
            "/root/keys",
            "--password-file",
            "/root/password",
        ]
        .map(str::to_owned)
        .into())
    }

    /// Creates the store `far` at the prefix `prod` of the server's bucket.
    pub fn s3_store(&self, server: &S3Server) -> Result<()> {
        let mut command = self.shoal_command(&["backup", "store", "create", "far", &S3Server::url("prod")]);
        let output = command.args(self.s3_flags(server)?).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    /// Waits until the only volume of this name has a row in `volume ls --cluster` whose `column` contains `part`.
    pub fn wait_volume(&self, name: &str, column: &str, part: &str) -> Result<Value> {
        until(
            &format!("{part:?} in {column} of volume {name}"),
            WAIT_TIMEOUT * 2,
            || {
                let mut rows =
                    json_lines(&self.shoal(&["volume", "ls", "--cluster", "--format", "json"])?)?;
                rows.retain(|row| text(row, "Name") == name);
                ensure!(
                    rows.len() == 1 && text(&rows[0], column).contains(part),
                    "{rows:#?}"
                );
                Ok(rows.remove(0))
            },
        )
    }

    /// Returns the full ids of a volume's backups, oldest first.
    pub fn backups(&self, volume: &str) -> Result<Vec<String>> {
        Ok(self
            .shoal(&["backup", "ls", "-q", "--no-trunc", volume])?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    /// Waits until this host has a volume whose name starts with `prefix`, and returns its directory.
    pub fn wait_volume_dir(&self, prefix: &str) -> Result<PathBuf> {
        until(
            &format!("a volume {prefix}… on {}", self.name()),
            WAIT_TIMEOUT,
            || {
                let names = self.shoal(&["volume", "ls", "-q"])?;
                let name = names
                    .lines()
                    .find(|name| name.starts_with(prefix))
                    .with_context(|| names.clone())?;
                let path = self.shoal(&["volume", "inspect", "-f", "{{.Mountpoint}}", name])?;
                Ok(self.external_path(path.trim().as_ref()))
            },
        )
    }

    /// Waits until a file in the container of a task such as `db.1` has this content.
    pub fn wait_content(&self, task: &str, path: &str, content: &str) -> Result<()> {
        until(&format!("{content:?} in {path} of {task}"), WAIT_TIMEOUT, || {
            let found = self.shoal(&["exec", task, "cat", path])?;
            ensure!(found == content, "found {found:?}");
            Ok(())
        })
    }

    /// Runs a shell script in the container of a task.
    pub fn run_script(&self, task: &str, script: &str) -> Result<String> {
        self.shoal(&["exec", task, "sh", "-ec", script])
    }
}
