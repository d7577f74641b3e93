//! The logs of a SQLite database that is mounted as a single file. The slow test `applications::sqlite` uses a real one.

use super::{FILE, refuses, said};
use anyhow::{Result, ensure};
use nix::fcntl::{FcntlArg, fcntl};
use shoal_tests::{Host, HostOptions, Lan, WAIT_TIMEOUT, cluster, finish, until};

/// The start of a database with a write-ahead log.
const HEADER: &[u8] = b"SQLite format 3\0\x10\0\x02\x02";

/// Runs a script in a new container that has `/srv/app.db` at `target`.
fn on_file(host: &Host, flags: &str, target: &str, script: &str) -> Result<String> {
    let line = format!("run --rm --network=none {flags} -v /srv/app.db:{target} busybox:1 sh -c");
    host.shoal(&Vec::from_iter(line.split_whitespace().chain([script])))
}

#[test]
fn the_logs_lie_beside_the_file_unless_a_container_has_them() -> Result<()> {
    let host = Host::with_busybox("sqlite")?;
    host.write_file("/srv/app.db", HEADER)?;
    on_file(
        &host,
        "",
        "/a.db",
        "printf 1 > /a.db-wal; printf j > /a.db-journal",
    )?;
    ensure!(host.read_file("/srv/app.db-journal")? == "j");
    on_file(&host, "", "/a.db", "rm /a.db-journal")?;
    // A rootless daemon has no further user namespaces.
    let private = if host.is_rootless() {
        ""
    } else {
        "--userns=private"
    };
    for (flags, target, expected) in [
        ("", "/data/b.db", "12"),
        (private, "/data/b.db", "122"),
        ("-v /data", "/data/b.db", "1222"),
        ("-v /srv:/data", "/data/app.db", "12222"),
    ] {
        on_file(&host, flags, target, &format!("printf 2 >> {target}-wal"))?;
        let log = host.read_file("/srv/app.db-wal")?;
        ensure!(log == expected, "{flags}: {log}");
    }
    // A database that was closed has no log, and must not get its old one again.
    on_file(&host, "", "/a.db", "rm /a.db-wal")?;
    ensure!(host.run("find", "/srv -name app.db-*")?.is_empty());

    // Nor does a file that has replaced the database.
    for replacement in [&[HEADER, b"backup"].concat(), &Vec::new()] {
        on_file(&host, "", "/a.db", "printf later > /a.db-wal")?;
        host.write_file("/srv/app.db", replacement)?;
        on_file(&host, "", "/a.db", "test ! -e /a.db-wal")?;
        ensure!(host.run("find", "/srv -name app.db-*")? == "/srv/app.db-wal.old\n");
        host.run("rm", "/srv/app.db-wal.old")?;
    }
    host.write_file("/srv/app.db", "a file of another kind")?;
    on_file(&host, "", "/a.db", "printf 1 > /a.db-wal")?;
    ensure!(host.run("find", "/srv -name app.db-*")?.is_empty());
    host.finish()
}

#[test]
fn a_container_of_the_previous_release_keeps_its_log() -> Result<()> {
    let mut host = Host::with_busybox("sqlite-upgrade")?;
    host.write_file("/srv/app.db", HEADER)?;
    said(
        &host,
        "run -d --name db --network=none -v /srv/app.db:/a.db busybox:1 sleep 100000",
    )?;
    host.run_script("db", "printf commits > /a.db-wal")?;
    let records = host.run(
        "find",
        &format!("{} -name sqlite-logs", host.state_dir().display()),
    )?;
    host.run("rm", &format!("-r {}", records.trim()))?;
    host.restart_daemon()?;
    until("the record", WAIT_TIMEOUT, || {
        ensure!(host.run("ls", records.trim())?.trim().len() == 64);
        Ok(())
    })?;
    said(&host, "rm -f db")?;
    let log = until("the log", WAIT_TIMEOUT, || host.read_file("/srv/app.db-wal"))?;
    ensure!(log == "commits", "{log}");
    host.finish()
}

#[test]
fn a_database_that_another_program_has_open_is_refused() -> Result<()> {
    let host = Host::with_busybox("sqlite-open")?;
    host.write_file("/srv/app.db", HEADER)?;
    host.write_file("/srv/app.db-wal", "theirs")?;
    let file = std::fs::File::open(host.external_path("/srv/app.db".as_ref()))?;
    let lock = nix::libc::flock {
        l_type: nix::libc::F_RDLCK.try_into()?,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(&file, FcntlArg::F_OFD_SETLK(&lock))?;
    let line = "run --rm --network=none -v /srv/app.db:/a.db busybox:1 true";
    refuses(&host, line, "mount the file's folder")?;
    ensure!(host.read_file("/srv/app.db-wal")? == "theirs");
    drop(file);
    host.finish()
}

#[test]
fn a_synced_log_of_a_task_survives_a_power_failure() -> Result<()> {
    let mut host = Host::new("sqlite-power", HostOptions::default())?;
    let state = host.state_dir().display().to_string();
    host.run("mkfs.ext4", "-q /tmp/disk 100M")?;
    host.run("mkdir", &format!("-p {state}"))?;
    host.run("mount", &format!("-o loop,commit=600 /tmp/disk {state}"))?;
    host.start_daemon()?;
    host.load_busybox()?;
    host.write_file("/srv/app.db", "")?;
    said(
        &host,
        "service create --name db --stop-signal KILL --update-monitor 1ms \
         --mount type=bind,src=/srv/app.db,dst=/a.db busybox:1 sleep 100000",
    )?;
    host.run_script(
        "db.1",
        r"printf 'SQLite format 3\0\20\0\2\2' > /a.db; printf commits | dd of=/a.db-wal conv=fsync",
    )?;
    host.run("cp", "--sparse=always /tmp/disk /tmp/crashed")?;
    host.power_off()?;
    host.run("mount", &format!("-o loop /tmp/crashed {state}"))?;
    host.start_daemon()?;
    host.wait_content("db.1", "/a.db-wal", "commits")?;
    said(&host, "service rm --detach=false db")?;
    until("the log", WAIT_TIMEOUT, || host.read_file("/srv/app.db-wal"))?;
    host.power_off()?;
    host.finish_bare()
}

#[test]
fn a_database_with_a_log_is_not_uploaded_alone() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].write_file("/srv/shop/app.db", HEADER)?;
    let project = "services: {app: {image: 'busybox:1', volumes: ['./app.db:/app.db']}}";
    hosts[0].write_file(FILE, project)?;
    refuses(
        &hosts[0],
        &format!("stack deploy -c {FILE} shop"),
        "mount that folder",
    )?;
    finish(hosts)
}
