//! Orders wildcards with DNS-01. Knot serves the zone, and Pebble demands an external account binding.

use super::{Background, address, create_web, curl, fails, shoal, wait_for};
use anyhow::{Result, ensure};
use serde_json::json;
use shoal_tests::{Lan, Pebble, cluster, finish};
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

/// Valid in both alphabets of Base64.
const KEY: &str = "dGhpcyBrZXkgaXMgb25seSBmb3IgdGhlIHRlc3RzIGhlcmUu";

fn start_knot(lan: &Lan, dir: &Path) -> Result<Background> {
    let path = dir.display();
    let config = format!(
        "server:\n  listen: 0.0.0.0@8053\n  rundir: {path}\ndatabase:\n  storage: {path}\n\
         key:\n- id: shoal\n  algorithm: hmac-sha256\n  secret: {KEY}\nacl:\n- id: update\n  key: shoal\n  action: update\n\
         zone:\n- domain: shop.test\n  file: {path}/zone\n  acl: update\n"
    );
    fs::write(dir.join("knot.conf"), config)?;
    fs::write(
        dir.join("zone"),
        "@ 1 SOA ns admin 1 60 60 60 1\n@ 1 NS ns\nns 1 A 127.0.0.1\n_acme-challenge 1 TXT foreign\n",
    )?;
    Background::start(
        &lan.net,
        Command::new("knotd")
            .stdout(Stdio::null())
            .arg("-c")
            .arg(dir.join("knot.conf")),
    )
}

#[test]
fn a_wildcard_is_issued_through_a_signed_update_and_renewed_through_a_hook() -> Result<()> {
    let lan = Lan::new()?;
    let dir = tempfile::tempdir()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let manager = &hosts[0];
    let _knot = start_knot(&lan, dir.path())?;
    let knot = |args: &str| {
        lan.net
            .run("knotc", &format!("-s {}/knot.sock {args}", dir.path().display()))
    };
    wait_for("foreign", || knot("zone-read shop.test"))?;
    let binding = json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": {"kid": KEY}});
    let pebble = Pebble::with_settings(&lan, binding)?;
    for (name, text) in [
        ("eab", KEY),
        ("wrong", "hmac-sha256:shoal:d3Jvbmch"),
        ("tsig", &format!("hmac-sha256:shoal:{KEY}\n")),
    ] {
        manager.write_file("/tmp/secret", text)?;
        shoal(manager, &format!("secret create {name} /tmp/secret"))?;
    }
    pebble.enable(manager)?;
    shoal(
        manager,
        "cluster update --acme-eab-id kid --acme-eab-key eab --acme-dns-zones shop.test \
         --acme-dns-server 198.51.100.1:8053 --acme-dns-key wrong --acme-dns-delay 0s",
    )?;
    create_web(manager, "--route shop.test:8000 --route *.shop.test:8000")?;
    wait_for("was refused", || {
        Ok(String::from_utf8(manager.shoal_output(&["status"])?.stdout)?)
    })?;
    shoal(manager, "cluster update --acme-dns-key tsig")?;
    fails(manager, "secret rm tsig", "tsig")?;
    pebble.wait_trusted(&lan, 0)?;
    wait_for("up", || {
        curl(
            &lan.net,
            &address(0),
            &format!("{} https://any.shop.test/", pebble.trust()),
        )
    })?;
    wait_for("1", || {
        Ok(knot("zone-read shop.test _acme-challenge")?
            .lines()
            .count()
            .to_string())
    })?;
    ensure!(knot("zone-read shop.test")?.contains("foreign"));

    // The test plays the provider: it publishes the value that the hook has written, and lets the hook end.
    manager.write_file("/srv/provider/add", "")?;
    let flags = [
        "--mode=replicated-job",
        "--replicas=0",
        "--mount=type=bind,src=/srv/provider,dst=/api",
    ];
    let script = "echo $SHOAL_DNS_ZONE $SHOAL_DNS_NAME 1 TXT $SHOAL_DNS_VALUE >/api/$SHOAL_DNS_ACTION
        until test -e /api/done; do sleep 0.1; done";
    manager.create("dns", &flags, &["sh", "-c", script])?;
    shoal(manager, "cluster update --acme-dns-hook dns")?;
    let mut renewal = manager
        .shoal_command(&["route", "renew", "*.shop.test"])
        .spawn()?;
    let record = wait_for("\n", || manager.read_file("/srv/provider/add"))?;
    for line in [
        "zone-begin shop.test",
        &format!("-- zone-set {}", record.trim()),
        "zone-commit shop.test",
    ] {
        knot(line)?;
    }
    manager.write_file("/srv/provider/done", "")?;
    ensure!(renewal.wait()?.success() && pebble.log()?.matches("Issued certificate").count() == 3);
    wait_for(&record, || manager.read_file("/srv/provider/remove"))?;
    finish(hosts)
}
