//! Runs stock restic, to prove that backups can be read without Shoal.

use crate::{Netns, S3Server, client};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    path::Path,
    process::{Command, Stdio},
};

/// A repository and its password.
#[derive(Debug)]
pub struct Restic {
    repository: String,
    password: String,
    /// The namespace of the S3 server.
    net: Option<Netns>,
}

impl Restic {
    /// Uses the repository at a path that the test process can open.
    pub fn folder(path: &Path, password: &str) -> Self {
        Self {
            repository: path.display().to_string(),
            password: password.to_owned(),
            net: None,
        }
    }

    /// Uses the repository at a path in the server's bucket, such as `prod/cluster`.
    pub fn s3(server: &S3Server, path: &str, password: &str) -> Result<Self> {
        Ok(Self {
            repository: format!("s3:{}/{}/{path}", server.endpoint(), S3Server::BUCKET),
            password: password.to_owned(),
            net: Some(server.net.try_clone()?),
        })
    }

    /// Runs restic without a lock or cache. It must succeed. Returns its stdout.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new(client("restic/bin/restic", "restic"));
        command
            .args(["--no-cache", "--no-lock", "--repo", &self.repository])
            .args(args)
            .env_clear()
            .env("RESTIC_PASSWORD", &self.password)
            .env("AWS_ACCESS_KEY_ID", S3Server::ACCESS_KEY)
            .env("AWS_SECRET_ACCESS_KEY", S3Server::SECRET_KEY)
            .env("AWS_DEFAULT_REGION", S3Server::REGION)
            .stdin(Stdio::null());
        let output = match &self.net {
            Some(net) => net.inside(|| command.output())?,
            None => command.output(),
        };
        let output = output.context("cannot run restic: run `cargo xtask clients`")?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "restic {args:?}: {stdout}{stderr}");
        Ok(stdout)
    }

    /// Verifies the repository and all its data.
    pub fn check(&self) -> Result<()> {
        self.run(&["check", "--read-data"]).map(drop)
    }

    pub fn snapshots(&self) -> Result<Vec<Value>> {
        Ok(serde_json::from_str(&self.run(&["snapshots", "--json"])?)?)
    }

    /// Restores a snapshot, or `latest`. Its files appear in `target/_data`.
    pub fn restore(&self, snapshot: &str, target: &Path) -> Result<()> {
        let target = target.display().to_string();
        self.run(&["restore", snapshot, "--verify", "--target", &target])
            .map(drop)
    }
}
