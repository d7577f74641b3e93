//! Emulated Debian servers with the packages: `cluster setup`, routine work, an orderly reboot, power cuts and a failing disk.

use super::programs;
use crate::setup::{deploy_and_restore, expect, keys, shell};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Lan, Machine, Pebble, S3Server, System, Webhook, busybox_archive, curl, install_cluster, start_servers,
    trial_package, until,
};
use std::{fs, time::Duration};

/// Emulated machines need a minute for what takes a real one seconds.
const TIMEOUT: Duration = Duration::from_secs(400);

/// The database needs longer to stop than systemd's default of 90 seconds.
const STACK: &str = r#"
services:
  web:
    image: busybox:1
    command: httpd -f -h /etc
    init: true
    ports: ["8080:80"]
    deploy: {replicas: 3}
  db:
    image: shoal-example/postgres:1
    volumes: [data:/var/lib/postgresql/data]
    stop_grace_period: 3m
    pre_stop:
      - command: [psql, -c, "select pg_sleep(100)", -c, "insert into log values ('hook')"]
    deploy: {placement: {constraints: [node.hostname==two]}}
volumes:
  data:
"#;

#[test]
fn servers_keep_every_commit_and_alert_only_on_faults() -> Result<()> {
    let lan = Lan::new()?;
    let mut machines = start_servers(&lan)?;
    operate(&lan, &mut machines).with_context(|| {
        let logs = machines
            .iter()
            .map(|it| it.run("journalctl -u shoald -n 40").unwrap_or_default());
        Vec::from_iter(logs).join("\n")
    })
}

#[test]
fn two_commands_turn_empty_servers_into_a_site_with_https_and_backups() -> Result<()> {
    let lan = Lan::new()?;
    let laptop = lan.client("laptop")?;
    let machines = [
        Machine::start(&lan, "one", 12)?,
        Machine::start(&lan, "two", 13)?,
        Machine::start(&lan, "three", 14)?,
    ];
    let s3 = S3Server::on_lan(&lan)?;
    let pebble = Pebble::start(&lan, &machines[0].address, 86_400)?;
    laptop.write_file(
        "/srv/shoal.deb",
        fs::read(trial_package(&programs(), tempfile::tempdir()?.path())?)?,
    )?;
    laptop.write_file("/srv/key", machines[0].ssh_key()?)?;
    laptop.write_file("/srv/keys", keys(&s3, S3Server::SECRET_KEY))?;
    shell(
        &laptop,
        "root",
        "useradd -m you; dpkg-deb -x /srv/shoal.deb /opt; ln -s usr/bin /opt/shoal",
    )?;
    shell(
        &laptop,
        "you",
        "install -Dm 600 /srv/key .ssh/id_ed25519; echo StrictHostKeyChecking accept-new >.ssh/config",
    )?;
    machines.iter().try_for_each(|it| it.wait_booted().map(drop))?;
    machines[2].run("dpkg --purge drbd-utils")?;

    let servers = machines
        .each_ref()
        .map(|it| format!("root@{}", it.address))
        .join(" ");
    let flags = format!(
        "{} --backup {} --keys-file /srv/keys",
        pebble.flags(&laptop)?,
        S3Server::url("prod")
    );
    expect(
        &laptop,
        &format!(
            "shoal cluster setup prod {servers} {flags} --package /srv/shoal.deb --dispatcher-heartbeat 5s"
        ),
        "is ready",
    )?;
    machines[2].run("command -v drbdadm")?;
    deploy_and_restore(&laptop)?;
    pebble.wait_trusted(&lan, 3)?;

    shell(&laptop, "root", "printf next >>/opt/shoal/shoald")?;
    for (flag, is_changed) in [("", true), ("--rollback", false)] {
        shell(&laptop, "you", &format!("shoal cluster upgrade --to prod {flag}"))?;
        ensure!(
            (machines[2].run("tail -c 4 /proc/$(cat /run/shoal/shoald.pid)/exe")? == "next") == is_changed
        );
    }
    laptop.finish_bare()
}

#[test]
fn the_deb_and_the_tarball_serve_a_site_on_debian_13_across_a_reboot() -> Result<()> {
    let lan = Lan::new()?;
    let packages = tempfile::tempdir()?;
    let laptop = lan.client("laptop")?;
    trial_package(&programs(), packages.path())?;
    for file in fs::read_dir(packages.path())? {
        let file = file?;
        laptop.write_file(
            format!("/srv/{}", file.file_name().display()),
            fs::read(file.path())?,
        )?;
    }
    laptop.write_file("/srv/busybox.tar", busybox_archive("amd64")?)?;
    shell(
        &laptop,
        "root",
        "useradd -m you; dpkg-deb -x /srv/*.deb /opt; ln -s usr/bin /opt/shoal",
    )?;
    for (name, number, package) in [("tarball", 12, "*.tar.gz"), ("deb", 13, "*.deb")] {
        let machine = Machine::start_with(&lan, name, number, System::Debian13)?;
        laptop.write_file("/srv/key", machine.ssh_key()?)?;
        machine.wait_booted()?;
        let address = &machine.address;
        let script = format!(
            "install -Dm 600 /srv/key .ssh/id_ed25519; echo StrictHostKeyChecking accept-new >.ssh/config
            shoal cluster setup {name} root@{address} --package /srv/{package} --dispatcher-heartbeat 5s
            shoal --to {name} image load </srv/busybox.tar
            shoal --to {name} service create -qd --name web --init --limit-memory 32M --route shop.test:80,tls=off \
                busybox:1 sh -c 'echo open >/index.html; exec httpd -f -h /'"
        );
        let journal = || machine.run("journalctl -u shoald -n 40").unwrap_or_default();
        expect(&laptop, &script, "is ready").with_context(journal)?;
        let wait_served = || {
            until("the site", TIMEOUT, || {
                ensure!(curl(&lan.net, address, "-f http://shop.test/")?.contains("open"));
                machine.run("systemctl is-active shoald; shoal status")
            })
        };
        wait_served()?;
        machine.reboot()?;
        wait_served()?;
    }
    laptop.finish_bare()
}

fn operate(lan: &Lan, machines: &mut [Machine; 3]) -> Result<()> {
    let webhook = Webhook::start(lan)?;
    install_cluster(machines, &programs())?;
    let busybox = tempfile::NamedTempFile::new()?;
    fs::write(&busybox, busybox_archive("amd64")?)?;
    machines[0].feed("shoal image load", busybox.path())?;
    let [one, two, three] = &*machines;
    one.run(&format!(
        "echo {} | shoal alert add hook --url-file -",
        webhook.url()
    ))?;
    one.run(&format!("shoal stack deploy -c - shop <<'END'{STACK}END"))?;
    wait_healthy(lan, machines)?;
    sql(two, "create table log (event text)")?;

    one.run("shoal node update --availability drain three; shoal service update --force shop_web")?;
    machines
        .iter()
        .try_for_each(|it| it.run("dpkg -i shoal.deb; sync").map(drop))?;
    wait_healthy(lan, machines)?;
    three.run("shoal node update --availability active three")?;
    ensure!(webhook.problems().is_empty(), "{:?}", webhook.problems());

    two.reboot()?;
    wait_healthy(lan, machines)?;
    ensure!(sql(two, "select event from log")? == "hook");
    let tasks = one.run("shoal stack ps --no-trunc shop")?;
    ensure!(!tasks.contains("Failed"), "{tasks}");

    sql(two, "insert into log select g from generate_series(1, 999) g")?;
    one.run("shoal network create last-write")?;
    machines.iter_mut().try_for_each(Machine::power_off)?;
    machines.iter_mut().try_for_each(Machine::power_on)?;
    wait_healthy(lan, machines)?;
    let [one, two, three] = &*machines;
    ensure!(sql(two, "select count(*) from log")? == "1000");
    one.run("shoal network inspect last-write")?;

    three.run("echo test >/sys/fs/ext4/vdb/trigger_fs_error")?;
    webhook.wait("node three: disk-failed", true)?;
    three.reboot()?;
    wait_healthy(lan, machines)
}

fn sql(machine: &Machine, statement: &str) -> Result<String> {
    machine.run(&format!("shoal exec shop_db.1 psql -Atc '{statement}'"))
}

fn wait_healthy(lan: &Lan, machines: &[Machine; 3]) -> Result<()> {
    until("a cluster without problems", TIMEOUT, || {
        for machine in machines {
            machine.run("shoal status")?;
            lan.net.connect(&format!("{}:8080", machine.address))?;
        }
        sql(&machines[1], "select 1").map(drop)
    })
}
