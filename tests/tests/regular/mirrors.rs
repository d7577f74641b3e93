//! A stack with a mirror on hosts that cannot have one. `release::mirrors` tests real mirrors.

use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, cluster, finish};

const DEPLOY: [&str; 5] = ["stack", "deploy", "-c", "/srv/shop.yml", "shop"];
const STACK: &str = "
services:
  db: {image: 'busybox:1', command: sleep 600, init: true, volumes: ['data:/data']}
volumes:
  data: {x-shoal: {mirror: 64M}}
";

#[test]
fn a_development_cluster_uses_a_plain_volume_and_reports_that() -> Result<()> {
    let host = Host::with_busybox("plain")?;
    host.write_file(DEPLOY[3], STACK)?;
    let output = host.shoal(&DEPLOY)?;
    ensure!(output.contains("uses a plain volume"), "{output}");
    host.shoal(&["exec", "shop_db.1", "touch", "/data/file"])?;
    host.shoal(&DEPLOY)?;
    ensure!(host.state_dir().join("volumes/shop_data/_data/file").exists());
    host.finish()
}

#[test]
fn a_mirror_that_no_node_fits_is_refused_before_anything_stops() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let host = &hosts[0];
    host.load_busybox()?;
    host.write_file(DEPLOY[3], STACK.replace("x-shoal: {mirror: 64M}", ""))?;
    host.shoal(&DEPLOY)?;
    let tasks = || host.shoal(&["service", "ps", "-q", "shop_db"]);
    let before = tasks()?;
    host.write_file(DEPLOY[3], STACK.replace("600", "601"))?;
    for command in [DEPLOY, ["volume", "update", "shop_data", "--mirror", "64M"]] {
        let error = host.shoal_fails(1, &command)?;
        ensure!(error.contains("the mirror of volume shop_data"), "{error}");
    }
    ensure!(tasks()? == before);
    finish(hosts)
}
