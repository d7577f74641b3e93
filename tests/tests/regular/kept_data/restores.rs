//! What a restore of volumes or of a single server brings back, and what it leaves in place.

use super::{FILE, deploy, refuses, said, says};
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, STORE_PASSWORD, WAIT_TIMEOUT, cluster, folder_store, until};

const APP: &str = "image: 'busybox:1', command: [sleep, '100000'], stop_signal: SIGKILL, deploy: {update_config: {monitor: 1ms}}";

#[test]
fn a_restore_includes_the_volumes_of_its_instant_and_keeps_excluded_files() -> Result<()> {
    let host = Host::with_busybox("together")?;
    folder_store(std::slice::from_ref(&host))?;
    let volumes = "{data: {x-shoal: {backup: {to: far, exclude: [/originals, '*.tmp']}}}, log: {}}";
    deploy(
        &host,
        &format!("{{services: {{db: {{{APP}, volumes: ['data:/data', 'log:/log']}}}}, volumes: {volumes}}}"),
    )?;
    let write =
        |version: u32| host.run_script("shop_db.1", &format!("printf {version} | tee /data/v /log/v"));
    write(1)?;
    until("a backup", WAIT_TIMEOUT, || {
        said(&host, "volume backup --to far shop_data shop_log")
    })?;
    write(2)?;
    host.run_script(
        "shop_db.1",
        "cd /data; mkdir -p originals/a new; printf raw > originals/a/1; touch new/x.tmp new/other",
    )?;

    says(&host, "volume restore shop_data", "shop_log: restored")?;
    host.wait_content("shop_db.1", "/log/v", "1")?;
    let files = host.run_script(
        "shop_db.1",
        "cd /data; find . -type f | sort; cat v originals/a/1",
    )?;
    ensure!(files == "./new/x.tmp\n./originals/a/1\n./v\n1raw", "{files}");

    write(3)?;
    said(&host, "volume restore --mix-instants shop_data")?;
    host.wait_content("shop_db.1", "/data/v", "1")?;
    host.wait_content("shop_db.1", "/log/v", "3")?;
    host.finish()
}

#[test]
fn a_restored_server_has_its_project_files_and_waits_for_volumes_with_later_backups() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["old"], &[])?;
    let options = HostOptions {
        dev: false,
        ..HostOptions::default()
    };
    hosts.push(lan.host_with("new", options)?);
    let store = folder_store(&hosts)?;
    let [old, new] = &mut hosts[..] else {
        unreachable!()
    };
    old.write_file("/srv/shop/site/index.html", "page")?;
    let services =
        format!("{{web: {{{APP}, volumes: ['./site:/site:ro']}}, db: {{{APP}, volumes: ['db:/data']}}}}");
    deploy(old, &format!("{{services: {services}, volumes: {{db: {{}}}}}}"))?;
    said(old, "cluster backup --to far")?;
    old.run_script("shop_db.1", "printf rows > /data/table")?;
    until("a backup", WAIT_TIMEOUT, || {
        said(old, "volume backup --to far shop_db")
    })?;
    old.power_off()?;

    new.write_file("/root/password", STORE_PASSWORD)?;
    said(
        new,
        &format!(
            "cluster restore --password-file /root/password {}",
            store.display()
        ),
    )?;
    said(new, "node rm --force old")?;
    said(new, "cluster resume --force")?;
    new.wait_content("shop_web.1", "/site/index.html", "page")?;
    until("the task to wait", WAIT_TIMEOUT, || {
        says(new, "service why shop_db", "shoal volume recover")
    })?;
    said(new, "volume recover --all")?;
    new.wait_content("shop_db.1", "/data/table", "rows")?;
    old.power_on()?;
    shoal_tests::finish(hosts)
}

#[test]
fn a_deploy_refuses_a_missing_external_volume() -> Result<()> {
    let host = Host::with_busybox("refusals")?;
    let line = format!("stack deploy -c {FILE} shop");
    let external = format!(
        "{{services: {{db: {{{APP}, volumes: ['orders:/data']}}}}, volumes: {{orders: {{external: true}}}}}}"
    );
    host.write_file(FILE, &external)?;
    refuses(&host, &line, "no node has the external volume orders")?;
    said(&host, "volume create orders")?;
    deploy(&host, &external)?;
    host.finish()
}
