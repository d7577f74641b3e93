//! An S3 server for backups: seaweedfs, with one bucket and one pair of keys.
//!
//! It runs in a network namespace of the test, so it can reach nothing outside.

use crate::{Lan, Netns, WAIT_TIMEOUT, client, holder::NamespaceHolder, until};
use anyhow::{Context, Result};
use serde_json::json;
use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
};
use tempfile::TempDir;

const PORT: u16 = 8333;
const TLS_PORT: u16 = 8443;

#[derive(Debug)]
pub struct S3Server {
    process: Option<Child>,
    /// The namespace in which the server listens.
    pub net: Netns,
    ip: String,
    dir: TempDir,
    _holder: Option<NamespaceHolder>,
}

impl S3Server {
    pub const BUCKET: &str = "backups";
    pub const ACCESS_KEY: &str = "test-access-key";
    pub const SECRET_KEY: &str = "test-secret-key";
    pub const REGION: &str = "us-east-1";

    /// Starts a server on the switch, where every host reaches it and no host's failure affects it.
    pub fn on_lan(lan: &Lan) -> Result<Self> {
        Self::start(&lan.net, crate::lan::GATEWAY)
    }

    /// Starts a server on the loopback address of a new network namespace.
    pub fn isolated() -> Result<Self> {
        let holder = NamespaceHolder::start()?;
        let mut server = Self::start(&holder.net()?, "127.0.0.1")?;
        server._holder = Some(holder);
        Ok(server)
    }

    /// Starts a server on an address of `net`, such as a host's 127.0.0.1, and creates its bucket.
    pub fn start(net: &Netns, ip: &str) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("shoal-s3-")
            .tempdir_in("/var/tmp")?;
        let identity = json!({
            "name": "test",
            "credentials": [{"accessKey": Self::ACCESS_KEY, "secretKey": Self::SECRET_KEY}],
            "actions": ["Admin", "Read", "Write", "List"],
        });
        let config = json!({ "identities": [identity] });
        fs::write(dir.path().join("s3.json"), config.to_string())?;
        let files = dir.path().display();
        net.run(
            "openssl",
            &format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3 \
                 -addext subjectAltName=IP:{ip} -addext basicConstraints=CA:FALSE \
                 -keyout {files}/key.pem -out {files}/cert.pem"
            ),
        )?;
        let mut server = Self {
            process: None,
            net: net.try_clone()?,
            ip: ip.to_owned(),
            dir,
            _holder: None,
        };
        server.spawn()?;
        server.wait_for("PUT", Self::BUCKET)?;
        Ok(server)
    }

    /// Returns the URL for `--endpoint`.
    pub fn endpoint(&self) -> String {
        format!("http://{}:{PORT}", self.ip)
    }

    /// Returns the URL for HTTPS, and the self-signed certificate that a client must trust, in PEM.
    pub fn tls_endpoint(&self) -> Result<(String, String)> {
        let certificate = fs::read_to_string(self.dir.path().join("cert.pem"))?;
        Ok((format!("https://{}:{TLS_PORT}", self.ip), certificate))
    }

    /// Returns the URL of a store at `prefix` in the bucket.
    pub fn url(prefix: &str) -> String {
        format!("s3://{}/{prefix}", Self::BUCKET)
    }

    /// Kills the server. Its data stays.
    pub fn stop(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Starts the server again with the same address and data.
    pub fn restart(&mut self) -> Result<()> {
        self.stop()?;
        self.spawn()?;
        self.wait_for("GET", "")
    }

    /// Removes the bucket with all its objects.
    pub fn remove_bucket(&self) -> Result<()> {
        self.request("DELETE", Self::BUCKET).map(drop)
    }

    /// Sends a signed request without a body, such as `DELETE` for `backups/prod/cluster/config`.
    pub fn request(&self, method: &str, path: &str) -> Result<String> {
        let args = format!(
            "--silent --show-error --fail --noproxy * --max-time 20 --aws-sigv4 aws:amz:{}:s3 --user {}:{} \
             --header x-amz-content-sha256:UNSIGNED-PAYLOAD --request {method} {}/{path}",
            Self::REGION,
            Self::ACCESS_KEY,
            Self::SECRET_KEY,
            self.endpoint()
        );
        self.net.run("curl", &args)
    }

    fn spawn(&mut self) -> Result<()> {
        let program = client("seaweedfs/bin/weed", "weed");
        let log = File::create(self.log())?;
        // Without its old Raft state, the master needs no election.
        drop(fs::remove_dir_all(self.dir.path().join("m9333")));
        // seaweedfs creates sockets with fixed names in /tmp.
        let mut command = Command::new("unshare");
        command
            .args([
                "--mount",
                "sh",
                "-ec",
                r#"mount -t tmpfs tmp /tmp; exec "$@""#,
                "sh",
            ])
            .arg(program.canonicalize().unwrap_or(program))
            .args(["server", "-dir=.", "-master.peers=none"])
            .args(["-master.telemetry=false", "-master.volumeSizeLimitMB=1024"])
            .args(["-volume.max=100", "-volume.minFreeSpace=0"])
            .args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"])
            .args([format!("-ip={}", self.ip), format!("-s3.port={PORT}")])
            .args(["-s3.cert.file=cert.pem", "-s3.key.file=key.pem"])
            .arg(format!("-s3.port.https={TLS_PORT}"))
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let process = self.net.inside(|| command.spawn())?;
        self.process = Some(process.context("cannot start seaweedfs")?);
        Ok(())
    }

    fn wait_for(&self, method: &str, path: &str) -> Result<()> {
        until("the S3 server", WAIT_TIMEOUT, || {
            self.request(method, path).map(drop)
        })
        .with_context(|| fs::read_to_string(self.log()).unwrap_or_default())
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        drop(self.stop());
    }
}
