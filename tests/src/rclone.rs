//! rclone's volume plugin: as a process of a host, and packaged as a managed Docker plugin.

use crate::{Host, WAIT_TIMEOUT, client, until};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
};

/// The address of `Registry`.
const REGISTRY: &str = "127.0.0.1:5000";

/// `rclone serve docker`, which provides the driver `rclone`. Dropping it kills the process.
#[derive(Debug)]
pub struct RclonePlugin(Child);

fn rclone() -> PathBuf {
    client("rclone/bin/rclone", "rclone")
}

impl RclonePlugin {
    /// Starts the plugin and waits until the node reports it.
    pub fn start(host: &Host) -> Result<Self> {
        let dir = host.dir().join("rclone");
        let mut command = host.command(rclone());
        command.args(["serve", "docker", "--config", "", "--base-dir", "/run/rclone"]);
        command.arg("--cache-dir").arg(&dir);
        let plugin = Self(command.stderr(File::create(dir.with_extension("log"))?).spawn()?);
        host.wait_volume_drivers(&["rclone"])?;
        Ok(plugin)
    }

    pub fn pid(&self) -> String {
        self.0.id().to_string()
    }
}

impl Drop for RclonePlugin {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Host {
    /// Waits until Docker's API lists exactly these volume plugins.
    pub fn wait_volume_drivers(&self, names: &[&str]) -> Result<()> {
        let expected = json!([&["local"], names].concat());
        let socket = self.run_dir().join("docker.sock");
        until("the node's volume drivers", WAIT_TIMEOUT, || {
            let info = self.run(
                "curl",
                &format!("-sS --unix-socket {} http://localhost/info", socket.display()),
            )?;
            let found = &serde_json::from_str::<Value>(&info)?["Plugins"]["Volume"];
            ensure!(*found == expected, "expected {expected}, found {found}");
            Ok(())
        })
        .with_context(|| self.daemon_log())
    }
}

/// Assembles a managed plugin in the host's directory, and returns its configuration and root directory. Its
/// setting `store` is a host directory, which the plugin sees as `/store`.
pub fn rclone_plugin(host: &Host) -> Result<(Value, PathBuf)> {
    let root = host.dir().join("rootfs");
    fs::create_dir_all(root.join("bin"))?;
    let mut copy = Command::new("sh");
    let script = r#"cp "$(command -v "$0")" "$(command -v fusermount3)" bin/
        cp --parents -L $(ldd bin/fusermount3 | grep -o '/[^ ]*') ."#;
    let status = copy
        .args(["-ec", script])
        .arg(rclone())
        .current_dir(&root)
        .status()?;
    ensure!(
        status.success(),
        "cannot copy rclone and fusermount3 (package fuse3)"
    );
    let config = json!({
        "Description": "Volumes from rclone",
        "Entrypoint": ["/bin/rclone", "serve", "docker", "--base-dir", "/mnt", "--cache-dir", "/mnt/.cache"],
        "Args": {"Name": "args", "Settable": ["value"], "Value": null},
        "Env": [{"Name": "RCLONE_VERBOSE", "Settable": ["value"], "Value": "0"}],
        "Interface": {"Socket": "rclone.sock", "Types": ["docker.volumedriver/1.0"]},
        "Linux": {"Capabilities": ["CAP_SYS_ADMIN"], "Devices": [{"Path": "/dev/fuse"}]},
        "Mounts": [{
            "Name": "store", "Settable": ["source"], "Source": "/srv/store", "Destination": "/store",
            "Type": "bind", "Options": ["rbind"],
        }],
        "Network": {"Type": "host"},
        "PropagatedMount": "/mnt",
    });
    Ok((config, root))
}

/// Pushes a plugin to the host's `Registry` as `NAME:latest`, in the form that `docker plugin push` sends, and
/// returns its reference.
pub fn push_plugin(host: &Host, name: &str, mut config: Value, root: &Path) -> Result<String> {
    let file = host.dir().join("blob");
    let path = file.display();
    let url = format!("http://{REGISTRY}/v2/{name}");
    let upload = |media_type: &str| -> Result<Value> {
        let bytes = fs::read(&file)?;
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));
        let location = host.run(
            "curl",
            &format!("-sSf -X POST -w %header{{location}} {url}/blobs/uploads/"),
        )?;
        host.run(
            "curl",
            &format!("-sSf -T {path} {}&digest={digest}", location.trim()),
        )?;
        Ok(json!({"mediaType": media_type, "digest": digest, "size": bytes.len()}))
    };
    let mut tar = Command::new("tar");
    let status = tar
        .args(["-I", "gzip -1", "-cf"])
        .arg(&file)
        .arg(".")
        .current_dir(root)
        .status()?;
    ensure!(status.success(), "tar: {status}");
    let layer = upload("application/vnd.docker.image.rootfs.diff.tar.gzip")?;
    // Docker stores the compressed layer's digest as a plugin's diff ID.
    config["rootfs"] = json!({"type": "layers", "diff_ids": [layer["digest"]]});
    fs::write(&file, config.to_string())?;
    let config = upload("application/vnd.docker.plugin.v1+json")?;
    let media_type = "application/vnd.docker.distribution.manifest.v2+json";
    let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": [layer]});
    fs::write(&file, manifest.to_string())?;
    host.run(
        "curl",
        &format!("-sSf -H Content-Type:{media_type} -T {path} {url}/manifests/latest"),
    )?;
    Ok(format!("{REGISTRY}/{name}"))
}
