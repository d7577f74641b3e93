//! Orders certificates from Pebble, which runs on the switch.

use super::{Background, address, create_web, curl, self_signed, shoal, wait_for};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, finish, leader, named, until};
use std::{fs, process::Command};

const SWITCH: &str = "198.51.100.1";

pub(super) struct Pebble {
    _process: Background,
    dir: tempfile::TempDir,
    certificate: String,
}

impl Pebble {
    /// Starts a CA that finds `shop.test` at `target`, and whose certificates are valid for `seconds`.
    pub(super) fn start(lan: &Lan, target: &str, seconds: u32) -> Result<Self> {
        lan.net.serve_dns("127.0.0.1:8053", &[("shop.test", target)])?;
        Self::with_settings(lan, json!({"certificateValidityPeriod": seconds}))
    }

    /// Starts a CA whose name server is on port 8053.
    pub(super) fn with_settings(lan: &Lan, mut settings: Value) -> Result<Self> {
        let (dir, (certificate, key)) = (
            tempfile::tempdir()?,
            self_signed(&lan.net, &format!("IP:{SWITCH}"))?,
        );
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
        wait_for("newOrder", || curl(&lan.net, SWITCH, "-k https://ca:14000/dir"))?;
        fs::write(
            dir.path().join("root.pem"),
            wait_for("BEGIN", || curl(&lan.net, SWITCH, "-k https://ca:15000/roots/0"))?,
        )?;
        Ok(Self {
            _process,
            dir,
            certificate,
        })
    }

    pub(super) fn enable(&self, manager: &Host) -> Result<()> {
        manager.write_file("/tmp/pebble.pem", &self.certificate)?;
        shoal(
            manager,
            &format!("cluster update --acme https://{SWITCH}:14000/dir --acme-root /tmp/pebble.pem"),
        )
        .map(drop)
    }

    /// Returns the arguments with which curl trusts this CA.
    pub(super) fn trust(&self) -> String {
        format!("--cacert {}/root.pem", self.dir.path().display())
    }

    pub(super) fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.path().join("log"))?)
    }

    /// Returns the chain that a host presents, once curl accepts it.
    pub(super) fn wait_trusted(&self, lan: &Lan, host: usize) -> Result<String> {
        let args = format!("{} -w %{{certs}} https://shop.test/", self.trust());
        wait_for("BEGIN CERTIFICATE", || curl(&lan.net, &address(host), &args))
    }
}

#[test]
fn one_certificate_is_issued_although_the_leader_dies_during_the_order() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let pebble = Pebble::start(&lan, &address(2), 86_400)?;
    create_web(&hosts[0], "--route shop.test:8000 --route shop.test/a:8000")?;
    wait_for("up", || curl(&lan.net, &address(2), "-k https://shop.test/"))?;
    let name = leader(&hosts[0])?;
    pebble.enable(&hosts[0])?;
    wait_for("Pulled a task", || pebble.log())?;
    named(&mut hosts, &name)?.kill_daemon()?;
    wait_for("Issued certificate", || pebble.log())?;
    named(&mut hosts, &name)?.start_daemon()?;
    for host in 0..3 {
        pebble.wait_trusted(&lan, host)?;
    }
    let log = pebble.log()?;
    ensure!(
        log.matches("Added order").count() == 1 && log.matches("Issued certificate").count() == 1,
        "{log}"
    );
    wait_for("renews in 16 hours", || shoal(&hosts[1], "route ls"))?;
    finish(hosts)
}

#[test]
fn a_failure_shows_its_cause_and_a_certificate_is_renewed() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let (manager, pebble) = (&hosts[0], Pebble::start(&lan, &address(0), 12)?);
    shoal(manager, "cluster update --http-port 81")?;
    pebble.enable(manager)?;
    create_web(manager, "--route shop.test:8000 --route refused.test:8000")?;
    for part in [
        "connection refused",
        "forbidden by policy",
        "order failed, next attempt in",
    ] {
        wait_for(part, || shoal(manager, "route ls"))?;
    }
    shoal(manager, "cluster update --http-port 80")?;
    wait_for("301", || curl(&lan.net, &address(0), "http://shop.test/"))?;
    shoal(manager, "route retry shop.test")?;
    let first = pebble.wait_trusted(&lan, 0)?;
    until("the renewal", WAIT_TIMEOUT, || {
        ensure!(pebble.wait_trusted(&lan, 0)? != first);
        Ok(())
    })?;
    let events = shoal(manager, "events --since 1h --until 0s --filter type=certificate")?;
    ensure!(
        events.contains("order_failed") && events.contains("certificate issue"),
        "{events}"
    );
    finish(hosts)
}
