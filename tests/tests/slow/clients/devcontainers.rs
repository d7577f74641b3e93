//! The devcontainers CLI, which drives the `docker` command and waits for its container's `start` event.

use super::{client_command, installed, new_node, node, stdout};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, text};
use std::{fs, path::PathBuf};

#[test]
fn workspace_from_an_image() -> Result<()> {
    let host = new_node("dev-image")?;
    let config = json!({
        "image": "busybox:1", "init": true, "containerEnv": {"A": "container"}, "remoteEnv": {"B": "remote"},
        "mounts": ["type=volume,source=history,target=/history"],
        "postCreateCommand": "echo created >>log", "postStartCommand": "echo started >>log",
    });
    let workspace = Workspace::new(&host, &config, &[])?;
    let id = workspace.up()?;
    let found = workspace.exec("echo $A $B $PWD")?;
    ensure!(found == "container remote /workspaces/project\n", "{found}");
    stdout(&host, client_command(&host, "docker").args(["stop", &id]))?;
    ensure!(workspace.up()? == id, "the container was not reused");
    let log = fs::read_to_string(workspace.dir.join("log"))?;
    ensure!(log == "created\nstarted\nstarted\n", "{log}");
    host.finish()
}

#[test]
fn workspace_from_a_dockerfile_with_a_feature() -> Result<()> {
    let host = new_node("dev-build")?;
    let config = json!({
        "build": {"dockerfile": "Dockerfile", "args": {"WORD": "built"}},
        "features": {"./greeting": {"word": "installed"}},
        "remoteUser": "user",
    });
    let feature = json!({"id": "greeting", "version": "1.0.0", "options": {"word": {"type": "string"}}});
    let files = [
        ("Dockerfile", "FROM busybox:1\nARG WORD\nRUN echo $WORD >/words\n"),
        ("greeting/devcontainer-feature.json", &feature.to_string()),
        ("greeting/install.sh", "#!/bin/sh\necho $WORD >>/words\n"),
    ];
    let workspace = Workspace::new(&host, &config, &files)?;
    workspace.up()?;
    let found = workspace.exec("cat /words; whoami")?;
    ensure!(found == "built\ninstalled\nuser\n", "{found}");
    host.finish()
}

struct Workspace<'a> {
    host: &'a Host,
    dir: PathBuf,
}

impl<'a> Workspace<'a> {
    /// Creates a project with this configuration, and these further files in `.devcontainer`.
    fn new(host: &'a Host, config: &Value, files: &[(&str, &str)]) -> Result<Self> {
        let dir = host.dir().join("project");
        let config = config.to_string();
        for (name, content) in [&[("devcontainer.json", config.as_str())], files].concat() {
            host.write_file(dir.join(".devcontainer").join(name), content)?;
        }
        // The CLI downloads a list of blocked features unless its cache has a recent copy.
        let blocked = json!({"disallowedFeatures": [], "featureAdvisories": []});
        let cached = host.dir().join("devcontainercli-root/control-manifest.json");
        host.write_file(cached, blocked.to_string())?;
        Ok(Self { host, dir })
    }

    /// Creates or starts the container, and returns its short id.
    fn up(&self) -> Result<String> {
        let result: Value = serde_json::from_str(&self.run("up", &[])?)?;
        ensure!(result["outcome"] == "success", "{result:#}");
        Ok(text(&result, "containerId").chars().take(12).collect())
    }

    fn exec(&self, script: &str) -> Result<String> {
        self.run("exec", &["sh", "-c", script])
    }

    fn run(&self, subcommand: &str, args: &[&str]) -> Result<String> {
        let mut command = node(self.host)?;
        command.arg(installed("npm/node_modules/@devcontainers/cli/devcontainer.js")?);
        command.args([subcommand, "--workspace-folder"]).arg(&self.dir);
        stdout(self.host, command.args(args))
    }
}
