//! Deleting volumes, and bringing them back.

use super::{FILE, deleted, on_volume, refuses, said, says};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Host, HostOptions, Lan, Postgres, WAIT_TIMEOUT, cluster, finish, folder_store, text, until,
};

const DATABASE: &str = "
name: shop
services:
  db:
    image: shoal-example/postgres:1
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: [db:/var/lib/postgresql/data]
    deploy: {update_config: {monitor: 1ms}}
secrets:
  password: {x-shoal: {generate: true}}
volumes:
  db: {}
";

/// Runs a query over the network, which needs the password that the task has now.
fn log_in(host: &Host, sql: &str) -> Result<String> {
    let script = format!("PGPASSWORD=$(cat /run/secrets/password) psql --host=shop_db -Atc \"{sql}\"");
    until("a login", WAIT_TIMEOUT * 2, || {
        host.run_script("shop_db.1", &script)
    })
}

#[test]
fn postgres_returns_with_its_password_after_down_and_up() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    one.load_postgres()?;
    folder_store(&hosts)?;
    one.write_file(FILE, DATABASE)?;
    let up_without = |other: &str| -> Result<String> {
        said(one, &format!("node update --availability pause {other}"))?;
        said(one, &format!("up -c {FILE}"))?;
        said(one, &format!("node update --availability active {other}"))?;
        Postgres::connect(one, "shop_db.1")?;
        one.run_script("shop_db.1", "cat /run/secrets/password")
    };
    let password = up_without("one")?;
    one.wait_volume("shop_db", "Node", "two")?;
    log_in(one, "create table orders as select 42 as id")?;
    said(one, "volume backup --to far shop_db")?;
    let backups = one.backups("shop_db")?;

    says(
        one,
        &format!("down -c {FILE} --volumes --force"),
        "shoal volume undelete shop_db",
    )?;
    said(one, "secret rm shop_password")?;
    let files = hosts[1]
        .command("grep")
        .args(["-rlF", &password])
        .arg(hosts[1].state_dir())
        .output()?;
    ensure!(files.stdout.is_empty(), "a node has the secret: {files:?}");
    ensure!(up_without("two")? != password);
    ensure!(log_in(one, "select to_regclass('orders') is null")? == "t\n");

    says(one, "volume undelete shop_db", "undeleted on two")?;
    ensure!(log_in(one, "select id from orders")? == "42\n");
    ensure!(one.run_script("shop_db.1", "cat /run/secrets/password")? == password);
    until("the replaced volume to be in the trash", WAIT_TIMEOUT, || {
        let rows = deleted(one)?;
        ensure!(rows.len() == 1 && text(&rows[0], "Node") == "one", "{rows:?}");
        Ok(())
    })?;
    let output = said(one, "volume backup --to far shop_db")?;
    ensure!(
        !output.contains("other data") && one.backups("shop_db")?.starts_with(&backups),
        "{output}"
    );

    // The replaced database has kept its own password.
    says(one, "volume undelete shop_db", "undeleted on one")?;
    ensure!(log_in(one, "select to_regclass('orders') is null")? == "t\n");
    finish(hosts)
}

#[test]
fn deleted_volumes_are_hidden_until_they_return_or_expire() -> Result<()> {
    let host = Host::with_busybox("trash")?;
    for content in ["first", "second"] {
        on_volume(
            &host,
            "notes",
            &format!("test ! -e /data/file; printf {content} > /data/file"),
        )?;
        says(&host, "volume rm notes", "shoal volume undelete notes")?;
    }
    said(&host, "volume create empty")?;
    on_volume(&host, "large", "head -c 100000 /dev/zero > /data/file")?;
    says(&host, "volume prune --all --force", "Total reclaimed space: ")?;
    let rows = deleted(&host)?;
    ensure!(
        Vec::from_iter(rows.iter().map(|row| text(row, "Name"))) == ["large", "notes", "notes"],
        "{rows:?}"
    );
    ensure!(host.shoal(&["volume", "ls", "-q"])?.is_empty());
    says(&host, "system df", "Deleted Volumes")?;

    let first = text(&rows[1], "ID");
    refuses(&host, "volume undelete notes", &first)?;
    said(&host, &format!("volume undelete {first}"))?;
    ensure!(on_volume(&host, "notes", "cat /data/file")? == "first");
    says(&host, "volume prune --all --force", "Total reclaimed space: 0B")?;
    said(&host, "volume rm --now notes")?;
    refuses(&host, "volume undelete notes", "the trash has no volume")?;

    ensure!(deleted(&host)?.len() == 1);
    said(&host, "cluster update --trash-period 1s")?;
    until("the last volume to expire", WAIT_TIMEOUT * 3, || {
        let rows = deleted(&host)?;
        ensure!(rows.is_empty(), "{rows:?}");
        Ok(())
    })?;
    host.finish()
}

#[test]
fn only_a_short_disk_or_a_restore_takes_the_space_of_the_trash() -> Result<()> {
    let options = HostOptions {
        disk: Some("200m"),
        ..HostOptions::default()
    };
    let mut host = Host::new("short", options)?;
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;
    folder_store(std::slice::from_ref(&host))?;
    let fill = |volume: &str, megabytes: u64| {
        on_volume(
            &host,
            volume,
            &format!("head -c {} /dev/urandom >> /data/file", megabytes << 20),
        )
    };
    let used_percent = || -> Result<u64> {
        let output = host.run("df", &format!("--output=pcent {}", host.state_dir().display()))?;
        Ok(output
            .lines()
            .last()
            .context("no row")?
            .trim_matches([' ', '%'])
            .parse()?)
    };
    let names = || {
        Ok::<_, anyhow::Error>(Vec::from_iter(
            deleted(&host)?.iter().map(|row| text(row, "Name")),
        ))
    };
    fill("saved", 24)?;
    until("a backup", WAIT_TIMEOUT, || {
        said(&host, "volume backup --to far saved")
    })?;
    for name in ["older", "recent"] {
        fill(name, 30)?;
        said(&host, &format!("volume rm {name}"))?;
    }
    fill("live", (88 - used_percent()?) * 2)?;
    ensure!(names()? == ["older", "recent"]);

    said(&host, "volume restore saved --as copy")?;
    ensure!(names()? == ["recent"]);
    fill("live", (95 - used_percent()?) * 2)?;
    until("the eviction", WAIT_TIMEOUT, || {
        ensure!(names()?.is_empty());
        Ok(())
    })?;
    until("the event", WAIT_TIMEOUT, || {
        says(
            &host,
            "events --since 10m --until 0s --filter event=evict",
            "recent",
        )
    })?;

    fill("live", (95 - used_percent()?) * 2)?;
    says(&host, "volume rm copy", "cannot be undone")?;
    host.finish()
}
