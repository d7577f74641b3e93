//! Deploying a Compose project to nodes that lack its files: bind mounts of uploaded files, data directories
//! and absolute paths.

use super::{cluster, finish, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, until};

pub(super) const FILE: &str = "/srv/shop/compose.yaml";

const ALL: &str = "
x-all: &all
  image: busybox:1
  command: [sleep, '100000']
  network_mode: none
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 1ms}}
";

pub(super) fn write_project(host: &Host, services: &str) -> Result<()> {
    host.write_file(FILE, format!("{ALL}services:\n{services}"))
}

fn deploy(client: &Host, flags: &[&str]) -> Result<String> {
    client.shoal(&[&["stack", "deploy", "-c", FILE], flags, &["shop"]].concat())
}

pub(super) fn exec(client: &Host, service: &str, script: &str) -> Result<String> {
    client.shoal(&["exec", &format!("shop_{service}.1"), "sh", "-c", script])
}

fn node_of(manager: &Host, service: &str) -> Result<String> {
    let nodes = spread(manager, &format!("shop_{service}"), 1)?;
    nodes.into_keys().next().context("no task runs")
}

fn availability(manager: &Host, node: &str, availability: &str) -> Result<()> {
    manager
        .shoal(&["node", "update", "--availability", availability, node])
        .map(drop)
}

fn wait_why(manager: &Host, service: &str, expected: &str) -> Result<()> {
    until("the task to wait for its data", WAIT_TIMEOUT, || {
        let why = manager.shoal(&["service", "why", &format!("shop_{service}")])?;
        ensure!(why.contains(expected), "{why}");
        Ok(())
    })
}

pub(super) fn laptop(lan: &Lan, manager: &Host) -> Result<Host> {
    let laptop = lan.client("laptop")?;
    laptop.write_file(
        "/srv/prod.toml",
        manager.shoal(&["cluster", "client-cert", "--name", "me"])?,
    )?;
    laptop.shoal(&["context", "import", "prod", "/srv/prod.toml"])?;
    Ok(laptop)
}

#[test]
fn remote_project_ships_files_and_seeds_data_once() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let laptop = laptop(&lan, &hosts[0])?;
    let prod = |args: &[&str]| laptop.shoal(&[&["--context", "prod"], args].concat());
    let deploy = || prod(&["stack", "deploy", "-c", FILE, "shop"]);
    write_project(
        &laptop,
        "  web: {<<: *all, volumes: ['./web.conf:/web.conf', './site:/site:ro']}\n  db: {<<: *all, volumes: ['./data:/data']}\n",
    )?;
    laptop.write_file("/srv/shop/web.conf", "first\n")?;
    laptop.write_file("/srv/shop/site/run", "")?;
    laptop.run("chmod", "750 /srv/shop/site/run")?;
    laptop.run("ln", "-s run /srv/shop/site/link")?;
    laptop.write_file("/srv/shop/data/rows", "seed\n")?;

    let printed = deploy()?;
    for line in [
        "Bind ./site: shipped",
        "Bind ./data: data in volume shop_project_data, seeded from",
    ] {
        ensure!(printed.contains(line), "{printed}");
    }
    let two = &hosts[1];
    let found = exec(
        two,
        "web",
        "cat /web.conf; stat -c %a /site/run; readlink /site/link",
    )?;
    ensure!(found == "first\n750\nrun\n", "{found}");
    exec(two, "db", "echo order >> /data/rows")?;

    laptop.write_file("/srv/shop/web.conf", "second\n")?;
    laptop.write_file("/srv/shop/data/rows", "changed\n")?;
    let printed = deploy()?;
    for line in [
        "read-only (unchanged)",
        "Keeping service shop_db",
        "Updating service shop_web",
    ] {
        ensure!(printed.contains(line), "{printed}");
    }
    ensure!(exec(two, "web", "cat /web.conf")? == "second\n");

    let data = node_of(two, "db")?;
    availability(two, &data, "drain")?;
    wait_why(two, "db", &format!("volume shop_project_data is on node {data}"))?;
    availability(two, &data, "active")?;
    node_of(two, "db")?;
    ensure!(exec(two, "db", "cat /data/rows")? == "seed\norder\n");

    // Power off the manager that received the upload. The others must have copies of the files that a
    // rollback needs, and keep them when pruning.
    hosts[0].power_off()?;
    let two = &hosts[1];
    for host in &hosts[1..] {
        host.load_busybox()?;
        host.shoal(&["image", "prune", "--force"])?;
    }
    two.shoal(&["service", "rollback", "shop_web"])?;
    ensure!(exec(two, "web", "cat /web.conf")? == "first\n");
    hosts[0].start_daemon()?;
    laptop.finish_bare()?;
    finish(hosts)
}

#[test]
fn data_directory_pins_all_its_users_to_one_node() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    write_project(
        one,
        "  db: {<<: *all, volumes: ['./data:/data']}\n  backup: {<<: *all, volumes: ['./data:/data:ro']}\n",
    )?;
    let plan = deploy(one, &["--plan"])?;
    ensure!(
        plan.contains("Bind ./data: data in host path /srv/shop/data on node one"),
        "{plan}"
    );
    ensure!(
        one.run("ls", "/srv/shop/data").is_err(),
        "the plan created the directory"
    );
    deploy(one, &[])?;
    exec(one, "db", "echo order > /data/rows")?;
    ensure!(exec(one, "backup", "cat /data/rows")? == "order\n");
    ensure!(one.read_file("/srv/shop/data/rows")? == "order\n");

    availability(one, "one", "drain")?;
    one.shoal(&["stack", "rm", "--detach=false", "shop"])?;
    deploy(one, &["--detach"])?;
    wait_why(
        one,
        "db",
        "folder /srv/shop/data is on node one, which is drained",
    )?;
    finish(hosts)
}

#[test]
fn tasks_follow_existing_and_created_host_paths() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    two.write_file("/srv/media/film", "film\n")?;
    write_project(
        one,
        "  a: {<<: *all, volumes: ['/srv/media:/media']}\n  b: {<<: *all, volumes: ['/srv/media/film:/film:ro']}\n  \
         c: {<<: *all, volumes: ['/srv/new:/new']}\n  d: {<<: *all, volumes: ['/srv/new:/new']}\n",
    )?;
    let printed = deploy(one, &[])?;
    ensure!(printed.contains("Bind /srv/media: host path\n"), "{printed}");
    ensure!(exec(one, "a", "cat /media/film")? == "film\n" && exec(one, "b", "cat /film")? == "film\n");
    ensure!(
        one.run("ls", "/srv/media").is_err(),
        "an empty directory was created"
    );
    let created = node_of(one, "c")?;
    ensure!(node_of(one, "d")? == created);

    availability(one, &created, "drain")?;
    wait_why(one, "c", &format!("folder /srv/new is on node {created}"))?;
    finish(hosts)
}
