//! A SQLite database that a project mounts as a single file, which is empty at first.

use super::START_TIMEOUT;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, cluster, dist, finish, folder_store, until};

const FILE: &str = "/srv/notes/compose.yaml";
const VOLUME_PREFIX: &str = "notes_project_app_db";

/// Keeps the database open and never writes its log back, so that all commits are in the log.
const SERVER: &str = "
import sqlite3, time
db = sqlite3.connect('/tmp/app.db')
db.executescript('pragma journal_mode=wal; create table if not exists notes(id)')
open('/tmp/ready', 'w').close()
time.sleep(100000)
";

const PROJECT: &str = "
services:
  app:
    image: shoal-example/python:1
    command: [python3, /server.py]
    stop_signal: SIGKILL
    volumes: ['./app.db:/tmp/app.db', './server.py:/server.py:ro']
    deploy: {update_config: {monitor: 1ms}}
";

/// Checks that the database has `count` rows, and adds one.
fn count_and_add(host: &Host, count: usize) -> Result<()> {
    until("the server", START_TIMEOUT, || {
        host.run_script("notes_app.1", "test -e /tmp/ready")
    })?;
    let script = "import sqlite3\nwith sqlite3.connect('/tmp/app.db') as db:\n \
                  print(len(list(db.execute('select * from notes'))), *next(db.execute('pragma integrity_check')))\n \
                  db.execute('insert into notes values (1)')";
    let found = host.shoal(&["exec", "notes_app.1", "python3", "-c", script])?;
    ensure!(
        found.trim() == format!("{count} ok"),
        "expected {count} rows, found {found}"
    );
    Ok(())
}

#[test]
fn the_log_survives_updates_moves_restores_and_a_power_cut() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    folder_store(&hosts)?;
    let image = dist().join("python.tar").canonicalize();
    let image = image.context("python.tar is missing: run `cargo xtask image --all`")?;
    one.shoal(&["image", "load", "--input", &image.display().to_string()])?;
    one.write_file(FILE, PROJECT)?;
    one.write_file("/srv/notes/server.py", SERVER)?;
    one.write_file("/srv/notes/app.db", "")?;
    one.run("chmod", "666 /srv/notes/app.db")?;
    let deploy = ["stack", "deploy", "-c", FILE, "notes"];
    one.shoal(&deploy)?;
    count_and_add(one, 0)?;

    one.shoal(&["service", "update", "--force", "notes_app"])?;
    count_and_add(one, 1).context("after an update")?;
    let names = one.shoal(&["volume", "ls", "--cluster", "--quiet"])?;
    let volume = names.lines().find(|name| name.starts_with(VOLUME_PREFIX));
    let volume = volume.with_context(|| format!("no volume in {names}"))?;
    one.shoal(&["volume", "move", volume])?;
    count_and_add(one, 2).context("after a move")?;

    one.shoal(&["volume", "backup", "--to", "far", volume])?;
    count_and_add(one, 3).context("after a backup")?;
    one.shoal(&["volume", "restore", volume])?;
    count_and_add(one, 3).context("after a restore")?;

    one.shoal(&["stack", "rm", "--detach=false", "notes"])?;
    one.shoal(&deploy)?;
    count_and_add(one, 4).context("after a new deploy")?;
    hosts.iter_mut().try_for_each(Host::power_off)?;
    hosts.iter_mut().try_for_each(Host::start_daemon)?;
    count_and_add(&hosts[0], 5).context("after a power cut")?;
    finish(hosts)
}
