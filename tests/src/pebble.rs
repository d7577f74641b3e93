//! Pebble, an ACME server, on the switch.

use crate::{Background, Host, Lan, address, curl, lan::GATEWAY, self_signed, wait_for};
use anyhow::Result;
use serde_json::{Value, json};
use std::{fs, process::Command};

#[derive(Debug)]
pub struct Pebble {
    _process: Background,
    dir: tempfile::TempDir,
    certificate: String,
}

impl Pebble {
    /// Starts a CA that finds `shop.test` at `target`, and whose certificates are valid for `seconds`.
    pub fn start(lan: &Lan, target: &str, seconds: u32) -> Result<Self> {
        lan.net.serve_dns("127.0.0.1:8053", &[("shop.test", target)])?;
        Self::with_settings(lan, json!({"certificateValidityPeriod": seconds}))
    }

    /// Starts a CA whose name server is on port 8053.
    pub fn with_settings(lan: &Lan, mut settings: Value) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (certificate, key) = self_signed(&lan.net, &format!("IP:{GATEWAY}"))?;
        for (key, value) in [
            ("listenAddress", json!(":14000")),
            ("managementListenAddress", json!(":15000")),
            ("httpPort", json!(80)),
            ("tlsPort", json!(443)),
            ("certificate", json!("both.pem")),
            ("privateKey", json!("both.pem")),
            ("domainBlocklist", json!(["refused.test"])),
        ] {
            settings[key] = value;
        }
        fs::write(
            dir.path().join("config.json"),
            json!({"pebble": settings}).to_string(),
        )?;
        fs::write(dir.path().join("both.pem"), key + &certificate)?;
        let mut command = Command::new("pebble");
        command
            .args(["-config", "config.json", "-dnsserver", "127.0.0.1:8053"])
            .current_dir(&dir);
        command.envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
            ("PEBBLE_AUTHZREUSE", "0"),
        ]);
        let _process = Background::start(
            &lan.net,
            command.stdout(fs::File::create(dir.path().join("log"))?),
        )?;
        wait_for("newOrder", || curl(&lan.net, GATEWAY, "-k https://ca:14000/dir"))?;
        fs::write(
            dir.path().join("root.pem"),
            wait_for("BEGIN", || curl(&lan.net, GATEWAY, "-k https://ca:15000/roots/0"))?,
        )?;
        Ok(Self {
            _process,
            dir,
            certificate,
        })
    }

    /// Returns the flags that select this CA in a command on `host`.
    pub fn flags(&self, host: &Host) -> Result<String> {
        host.write_file("/tmp/pebble.pem", &self.certificate)?;
        Ok(format!(
            "--acme https://{GATEWAY}:14000/dir --acme-root /tmp/pebble.pem"
        ))
    }

    pub fn enable(&self, manager: &Host) -> Result<()> {
        manager
            .shoal(&Vec::from_iter(
                format!("cluster update {}", self.flags(manager)?).split(' '),
            ))
            .map(drop)
    }

    /// Returns the arguments with which curl trusts this CA.
    pub fn trust(&self) -> String {
        format!("--cacert {}/root.pem", self.dir.path().display())
    }

    pub fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.path().join("log"))?)
    }

    /// Returns the chain that a host presents, once curl accepts it.
    pub fn wait_trusted(&self, lan: &Lan, host: usize) -> Result<String> {
        let args = format!("{} -w %{{certs}} https://shop.test/", self.trust());
        wait_for("BEGIN CERTIFICATE", || curl(&lan.net, &address(host), &args))
    }
}
