//! The volumes that images declare.

use super::{deleted, deploy, said, says};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, finish, text, until};

const VOLUME: &str = "shop_db.1.anonymous.data-3a6eb0";

/// Notes its start and its slow end in the volume, unless that lacks a log.
const SERVER: &str = r#"[sh, -c, "note() { test ! -e /data/log || echo $$1 >> /data/log; }; trap 'sleep 1; note stop; exit' TERM; note start; while :; do sleep 1 & wait; done"]"#;

fn build(host: &Host, version: u32) -> Result<()> {
    let steps =
        format!("FROM busybox:1\nRUN mkdir /data && printf {version} > /data/version\nVOLUME /data\n");
    host.write_file("/srv/image/Dockerfile", steps)?;
    said(host, &format!("build -q -t db:{version} /srv/image")).map(drop)
}

fn stack(version: u32, extension: &str) -> String {
    format!(
        "services: {{db: {{image: 'db:{version}', command: {SERVER}, x-shoal: {{{extension}}}, \
         deploy: {{update_config: {{order: start-first, monitor: 1ms}}}}}}}}"
    )
}

#[test]
fn a_replica_keeps_the_volume_of_its_image_once_it_has_written_to_it() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    (1..=3).try_for_each(|version| build(one, version))?;
    ensure!(deploy(one, &stack(1, ""))?.contains("ephemeral"));
    deploy(one, &stack(2, ""))?;
    one.wait_content("shop_db.1", "/data/version", "2")?;

    one.run_script("shop_db.1", "echo start > /data/log")?;
    one.wait_volume(VOLUME, "Status", "available")?;
    let output = deploy(one, &stack(3, ""))?;
    ensure!(
        output.contains("hides") && output.contains("ephemeral"),
        "{output}"
    );
    one.wait_content("shop_db.1", "/data/log", "start\nstop\nstart\n")?;
    said(one, "service scale shop_db=0")?;
    said(one, "service scale shop_db=1")?;
    one.wait_content("shop_db.1", "/data/version", "2")?;

    let home = one.shoal(&["service", "ps", "--format", "{{.Node}}", "shop_db"])?;
    let home = home.lines().next().unwrap_or_default();
    says(
        one,
        "stack rm --detach=false shop",
        &format!("shoal volume undelete {VOLUME}"),
    )?;
    until("the volume to be in the trash", WAIT_TIMEOUT, || {
        let rows = deleted(one)?;
        ensure!(rows.iter().any(|row| text(row, "Name") == VOLUME), "{rows:?}");
        Ok(())
    })?;
    // The new replica starts on the other node, and has to follow the volume.
    said(one, &format!("node update --availability pause {home}"))?;
    deploy(one, &stack(3, ""))?;
    said(one, &format!("node update --availability active {home}"))?;
    one.wait_content("shop_db.1", "/data/version", "3")?;
    said(one, &format!("volume undelete {VOLUME}"))?;
    one.wait_content("shop_db.1", "/data/version", "2")?;

    deploy(one, &stack(3, "ephemeral: [/data]"))?;
    one.wait_content("shop_db.1", "/data/version", "3")?;
    finish(hosts)
}

#[test]
fn a_first_write_that_the_managers_have_missed_is_kept_and_reported() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    build(&hosts[0], 1)?;
    said(&hosts[0], "node update --availability pause one")?;
    deploy(&hosts[0], &stack(1, ""))?;
    said(&hosts[0], "node update --availability active one")?;
    let dir = hosts[1].shoal(&["volume", "inspect", "-f", "{{.Mountpoint}}", VOLUME])?;
    hosts[1].power_off()?;
    hosts[1].write_file(format!("{}/orders", dir.trim()), "42")?;
    until("the replica to start elsewhere", WAIT_TIMEOUT * 3, || {
        hosts[0].run_script("shop_db.1", "true")
    })?;

    hosts[1].start_daemon()?;
    let one = &hosts[0];
    let step = format!("shoal volume move {VOLUME} --to one");
    until("the problem", WAIT_TIMEOUT, || {
        let status = String::from_utf8(one.shoal_output(&["status"])?.stdout)?;
        ensure!(status.contains(&step), "{status}");
        Ok(())
    })?;
    said(one, "service scale shop_db=0")?;
    said(one, step.trim_start_matches("shoal "))?;
    said(one, "service scale shop_db=1")?;
    one.wait_content("shop_db.1", "/data/orders", "42")?;
    finish(hosts)
}

#[test]
fn a_removed_container_leaves_its_volume_or_puts_it_in_the_trash() -> Result<()> {
    let host = Host::with_busybox("rm")?;
    for name in ["kept", "removed"] {
        said(
            &host,
            &format!("run --network=none --name {name} -v /data busybox:1 touch /data/{name}"),
        )?;
    }
    said(&host, "rm kept")?;
    said(&host, "rm -v removed")?;
    let row = until("the volume to be in the trash", WAIT_TIMEOUT, || {
        let mut rows = deleted(&host)?;
        ensure!(rows.len() == 1, "{rows:?}");
        Ok(rows.remove(0))
    })?;
    let kept = host.shoal(&["volume", "ls", "-q"])?;
    ensure!(super::on_volume(&host, kept.trim(), "ls /data")? == "kept\n");
    said(&host, &format!("volume undelete {}", text(&row, "ID")))?;
    ensure!(super::on_volume(&host, &text(&row, "Name"), "ls /data")? == "removed\n");
    host.finish()
}

#[test]
fn a_volume_that_two_commands_delete_at_once_can_be_brought_back() -> Result<()> {
    let host = Host::with_busybox("twice")?;
    let names = Vec::from_iter((0..10).map(|number| format!("v{number}")));
    let mounts = String::from_iter(names.iter().map(|name| format!("-v {name}:/data/{name} ")));
    let files = String::from_iter(names.iter().map(|name| format!("/data/{name}/file ")));
    said(
        &host,
        &format!("run --rm --network=none {mounts} busybox:1 touch {files}"),
    )?;
    let remove = || {
        host.shoal_command(&["volume", "rm", "--force"])
            .args(&names)
            .spawn()
    };
    for mut command in [remove()?, remove()?] {
        command.wait()?;
    }
    let rows = deleted(&host)?;
    ensure!(rows.len() == names.len(), "{rows:?}");
    for row in rows {
        said(&host, &format!("volume undelete {}", text(&row, "ID")))?;
    }
    host.finish()
}
