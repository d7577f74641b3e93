//! Backing up a cluster, losing its machines, and restoring it on new ones at other addresses.

mod bad_input;
mod used_store;

use super::{cluster, finish, join, spread, wait_nodes};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, Lan, Restic, S3Server, SLEEP, WAIT_TIMEOUT, json_lines, text, until};
use std::fs;

const PASSWORD: &str = "correct horse battery";
const SECRET: &str = "the-database-password";

const COMPOSE: &str = "
services:
  web:
    image: busybox:1
    command: [sleep, '100000']
    stop_signal: SIGKILL
    volumes: ['./web.conf:/web.conf:ro']
    secrets: [key]
    deploy: {replicas: 2, update_config: {monitor: 1ms}}
secrets:
  key: {file: ./key}
";

/// A directory that outlives the hosts and that they all mount, with a password file.
struct Shared(tempfile::TempDir);

impl Shared {
    fn new() -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("shoal-backups-")
            .tempdir_in("/var/tmp")?;
        fs::write(dir.path().join("password"), format!("{PASSWORD}\n"))?;
        Ok(Self(dir))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Creates a host that is in no cluster and has no image.
    fn host(&self, lan: &Lan, name: &str) -> Result<Host> {
        let host = lan.host(name)?;
        host.mount_shared(self.0.path())?;
        Ok(host)
    }

    /// Runs `shoal` with the password file. `$DIR` stands for the shared directory.
    fn shoal(&self, host: &Host, args: &str) -> Result<String> {
        let args = format!("{args} --password-file $DIR/password");
        shoal(host, &args.replace("$DIR/", &self.path("")))
    }
}

fn shoal(host: &Host, args: &str) -> Result<String> {
    host.shoal(&args.split(' ').collect::<Vec<_>>())
}

fn expect_error(result: Result<String>, expected: &str) -> Result<()> {
    let error = format!(
        "{:#}",
        result.err().with_context(|| format!("expected {expected:?}"))?
    );
    ensure!(error.contains(expected), "expected {expected:?}, found {error}");
    Ok(())
}

fn expect_lines(output: &str, expected: &[&str]) -> Result<()> {
    let output = output
        .split(' ')
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    for line in expected {
        ensure!(output.contains(line), "expected {line:?} in {output}");
    }
    Ok(())
}

fn info(host: &Host) -> Result<Value> {
    Ok(serde_json::from_str(&shoal(host, "cluster info --format json")?)?)
}

fn address(manager: &Host) -> Result<String> {
    let command = shoal(manager, "cluster join-token worker")?;
    Ok(command
        .split_whitespace()
        .last()
        .context("no address")?
        .to_owned())
}

/// Returns the process ids of the running containers.
fn pids(host: &Host) -> Result<Vec<String>> {
    Ok(host.containers()?.iter().map(|row| text(row, "Pid")).collect())
}

fn destroy(hosts: impl IntoIterator<Item = Host>) -> Result<()> {
    hosts.into_iter().try_for_each(|mut host| host.power_off())
}

fn deploy_shop(host: &Host) -> Result<()> {
    host.write_file("/srv/shop/compose.yaml", COMPOSE)?;
    host.write_file("/srv/shop/web.conf", "configured\n")?;
    host.write_file("/srv/shop/key", SECRET)?;
    shoal(host, "stack deploy -c /srv/shop/compose.yaml shop").map(drop)
}

fn expect_shop(manager: &Host) -> Result<()> {
    spread(manager, "shop_web", 2)?;
    for task in ["shop_web.1", "shop_web.2"] {
        let files = shoal(manager, &format!("exec {task} cat /web.conf /run/secrets/key"))?;
        ensure!(files == format!("configured\n{SECRET}"), "{files}");
    }
    Ok(())
}

#[test]
fn a_file_restores_a_destroyed_cluster_on_new_machines() -> Result<()> {
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    let one = shared.host(&lan, "one")?;
    let two = lan.host("two")?;
    shoal(&one, "cluster init --autolock")?;
    join(&two, &one, "worker")?;
    // Only the worker has the image, and it runs all the tasks.
    two.load_busybox()?;
    shoal(&one, "image tag --node two busybox:1 busybox:1")?;
    shoal(&one, "node update --availability pause one")?;
    deploy_shop(&one)?;
    let token = shoal(&one, "cluster join-token --quiet worker")?;
    let unlock_key = shoal(&one, "cluster unlock-key --quiet")?;
    let context = shoal(&one, "cluster client-cert --name me")?;
    let old_address = address(&one)?;
    let printed = shared.shoal(&one, "cluster backup --output $DIR/prod.backup")?;
    expect_lines(&printed, &["with 2 images"])?;
    destroy([one, two])?;

    let mut one = shared.host(&lan, "one")?;
    let two = lan.host("two")?;
    let printed = shared.shoal(&one, "cluster restore $DIR/prod.backup")?;
    expect_lines(&printed, &["with 2 images", "on hold", unlock_key.trim()])?;
    ensure!(
        !one.read_file(one.state_dir().join("node/key.pem"))?
            .contains("PRIVATE KEY")
    );
    // The hold survives a restart.
    one.kill_daemon()?;
    one.spawn_daemon()?;
    until("the manager to be unlocked", WAIT_TIMEOUT, || {
        super::autolock::unlock(&one, &unlock_key)
    })?;
    let new_address = address(&one)?;
    shoal(
        &two,
        &format!("cluster join --token {} {new_address}", token.trim()),
    )?;
    shoal(&one, "node update --label-add new=yes two")?;
    two.write_file("/srv/prod.toml", context.replace(&old_address, &new_address))?;
    shoal(&two, "context import prod /srv/prod.toml")?;
    let listed = two.shoal_output(&["--context", "prod", "service", "ls"])?;
    ensure!(listed.status.success(), "{listed:?}");
    expect_lines(&String::from_utf8(listed.stderr)?, &["on hold"])?;
    expect_error(shoal(&one, "service scale shop_web=3"), "shoal cluster resume")?;
    expect_error(shoal(&one, "cluster resume"), "--force")?;
    ensure!(pids(&one)?.is_empty() && pids(&two)?.is_empty() && !info(&one)?["Hold"].is_null());

    let printed = shoal(&one, "cluster resume --force")?;
    expect_lines(
        &printed,
        &[
            "will end: none",
            "shop_web.1 moves from two, which has not rejoined",
        ],
    )?;
    until("the tasks to run on the new nodes", WAIT_TIMEOUT, || {
        ensure!(pids(&one)?.len() + pids(&two)?.len() == 2);
        Ok(())
    })?;
    expect_shop(&one)?;
    expect_error(shoal(&one, "cluster resume --force"), "not on hold")?;
    // The image has its name again.
    deploy_shop(&one)?;
    finish(vec![one, two])
}

#[test]
fn a_store_receives_scheduled_backups_and_restores_any_of_them() -> Result<()> {
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    let options = HostOptions {
        daemon_args: vec!["--metrics-address=127.0.0.1:9323".to_owned()],
        ..HostOptions::default()
    };
    let one = lan.host_with("one", options)?;
    one.mount_shared(shared.0.path())?;
    one.load_busybox()?;
    shoal(&one, "cluster init")?;
    // Project files are shipped only in a cluster of several nodes.
    let two = lan.host("two")?;
    join(&two, &one, "worker")?;
    deploy_shop(&one)?;
    fs::create_dir(shared.path("store"))?;
    shared.shoal(&one, "backup store create far $DIR/store")?;
    let printed = shoal(&one, "cluster backup --to far")?;
    let first = printed.split(' ').nth(1).context("no id")?.to_owned();
    shoal(&one, "network create later")?;
    shoal(
        &one,
        "cluster update --backup-to far --backup-every 1h --backup-keep last=2",
    )?;
    until("the scheduled backup", WAIT_TIMEOUT, || {
        expect_lines(&shoal(&one, "cluster info")?, &["keeping last=2", "Last backup:"])
    })?;

    let copy = shared.host(&lan, "copy")?;
    shared.shoal(
        &copy,
        &format!("cluster restore $DIR/store --backup {first} --as-new-cluster"),
    )?;
    ensure!(info(&copy)?["ID"] != info(&one)?["ID"] && !shoal(&copy, "network ls")?.contains("later"));
    expect_error(
        shoal(&one, &format!("cluster rejoin {}", address(&copy)?)),
        "different cluster",
    )?;
    shoal(&copy, "cluster resume --force")?;
    expect_error(shoal(&copy, "cluster backup"), "no default backup store")?;
    expect_error(shoal(&copy, "cluster backup --to far"), "read-only")?;
    copy.finish()?;

    expect_vanished_store_is_reported(&one, &shared)?;
    shoal(&one, &format!("backup rm --cluster --backup {first}"))?;
    expect_restic_reads(&shared)?;
    destroy([one, two])?;

    let one = shared.host(&lan, "one")?;
    expect_error(
        shared.shoal(&one, "cluster restore $DIR/store --at 2001-01-01"),
        "from that time",
    )?;
    expect_error(
        shared.shoal(&one, &format!("cluster restore $DIR/store --backup {first}")),
        "no backup",
    )?;
    shared.shoal(&one, "cluster restore $DIR/store")?;
    expect_error(shoal(&one, "cluster backup"), "on hold")?;
    shoal(&one, "cluster update --no-backup")?;
    shoal(&one, "cluster resume --force")?;
    until("the tasks to run", WAIT_TIMEOUT, || expect_shop(&one))?;
    ensure!(shoal(&one, "network ls")?.contains("later") && info(&one)?["Spec"]["Backup"].is_null());
    one.finish()
}

/// Checks that a backup fails while its folder is not mounted, and that metrics and events show it.
fn expect_vanished_store_is_reported(manager: &Host, shared: &Shared) -> Result<()> {
    fs::rename(shared.path("store"), shared.path("away"))?;
    expect_error(shoal(manager, "cluster backup"), "store")?;
    let metrics = manager.run("curl", "--silent --noproxy * http://127.0.0.1:9323/metrics")?;
    expect_lines(
        &metrics,
        &["shoal_cluster_backup_failures 1", "shoal_cluster_on_hold 0"],
    )?;
    fs::rename(shared.path("away"), shared.path("store"))?;
    shoal(manager, "cluster backup")?;
    let events = json_lines(&shoal(
        manager,
        "events --since 1h --until 0s --filter type=cluster --format json",
    )?)?;
    let actions: Vec<_> = events.iter().map(|event| text(event, "Action")).collect();
    ensure!(
        actions.ends_with(&["backup".into(), "backup_failed".into(), "backup".into()]),
        "{actions:?}"
    );
    Ok(())
}

/// Checks that stock restic reads the backups, and that the files which were staged for them hide the secret.
fn expect_restic_reads(shared: &Shared) -> Result<()> {
    let restic = Restic::folder(shared.path("store/cluster").as_ref(), PASSWORD);
    ensure!(restic.snapshots()?.len() == 2);
    restic.restore("latest", shared.path("files").as_ref())?;
    let files: Vec<_> = fs::read_dir(shared.path("files/_data"))?.collect::<Result<_, _>>()?;
    ensure!(files.len() == 3, "{files:?}");
    for file in files {
        ensure!(
            !String::from_utf8_lossy(&fs::read(file.path())?).contains(SECRET),
            "{file:?}"
        );
    }
    Ok(())
}

#[test]
fn survivors_keep_their_tasks_until_the_cluster_is_resumed() -> Result<()> {
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    let mut hosts = cluster(&lan, &["one", "two"], &["three"])?;
    let old = &hosts[0];
    let two = &hosts[1];
    let three = &hosts[2];
    let on = |node: &str| format!("--constraint=node.hostname=={node}");
    old.create("kept", &[&on("two")], &SLEEP)?;
    old.create("changed", &[&on("three"), "--env", "AGE=old"], &SLEEP)?;
    // A follower writes the file.
    two.mount_shared(shared.0.path())?;
    shared.shoal(two, "cluster backup --output $DIR/prod.backup")?;
    shoal(old, "service update --quiet --env-add AGE=new changed")?;
    old.create("newer", &[&on("three")], &SLEEP)?;
    let late = lan.host("late")?;
    join(&late, old, "worker")?;
    let before = (pids(two)?, pids(three)?);
    ensure!((before.0.len(), before.1.len()) == (1, 2), "{before:?}");
    expect_error(
        shoal(two, &format!("cluster rejoin {}", address(old)?)),
        "not restored",
    )?;
    destroy([hosts.remove(0)])?;

    let one = shared.host(&lan, "one")?;
    let two = &hosts[0];
    let three = &hosts[1];
    shared.shoal(&one, "cluster restore $DIR/prod.backup")?;
    let rejoin = format!("cluster rejoin {}", address(&one)?);
    expect_error(shoal(&late, &rejoin), "joined after")?;
    for host in [two, three] {
        expect_lines(&shoal(host, &rejoin)?, &["as a worker"])?;
    }
    let expected = [
        "newer.1 runs on three, and is newer than the backup",
        "changed.1 runs on three",
        "changed.1 no longer runs on three",
        "Nodes that have not rejoined:\n one ",
    ];
    let printed = until("the nodes to be ready", WAIT_TIMEOUT, || {
        let printed = shoal(&one, "cluster resume --dry-run")?;
        expect_lines(&printed, &expected).map(|()| printed)
    })?;
    ensure!(!printed.contains("kept"), "{printed}");
    ensure!((pids(two)?, pids(three)?) == before);

    shoal(&one, "cluster resume --force")?;
    ensure!(
        pids(three)?.iter().all(|pid| !before.1.contains(pid)),
        "the newer tasks should end first"
    );
    until("the task of the backup to run", WAIT_TIMEOUT, || {
        expect_lines(&shoal(&one, "exec changed.1 env")?, &["AGE=old"])
    })?;
    ensure!(pids(two)? == before.0 && pids(three)?.len() == 1);
    shoal(&one, "node promote two")?;
    until("the former manager to be one again", WAIT_TIMEOUT, || {
        shoal(two, "service ls")
    })?;
    late.finish()?;
    hosts.insert(0, one);
    finish(hosts)
}

#[test]
fn a_manager_that_still_leads_gives_way_to_a_cluster_restored_from_s3() -> Result<()> {
    if shoal_tests::skips_without("seaweedfs")? {
        return Ok(());
    }
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    let server = S3Server::on_lan(&lan)?;
    let keys = format!(
        "AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}\n",
        S3Server::ACCESS_KEY,
        S3Server::SECRET_KEY
    );
    fs::write(shared.path("keys"), keys)?;
    let store = format!(
        "{} --endpoint {} --keys-file $DIR/keys",
        S3Server::url("prod"),
        server.endpoint()
    );
    let mut old = shared.host(&lan, "old")?;
    let worker = lan.host("worker")?;
    shoal(&old, "cluster init --autolock")?;
    join(&worker, &old, "worker")?;
    old.load_busybox()?;
    old.create("web", &["--mode", "global"], &SLEEP)?;
    shared.shoal(&old, &format!("backup store create far {store}"))?;
    shoal(&old, "cluster backup --to far")?;
    let before = (pids(&old)?, pids(&worker)?);

    let new = shared.host(&lan, "new")?;
    shared.shoal(&new, &format!("cluster restore {store}"))?;
    for host in [&worker, &old] {
        shoal(host, &format!("cluster rejoin {}", address(&new)?))?;
    }
    // A worker needs no unlock key, and remembers the new address.
    old.restart_daemon()?;
    wait_nodes(&new, 3)?;
    let printed = until("the nodes to connect", WAIT_TIMEOUT, || {
        shoal(&new, "cluster resume --force")
    })?;
    expect_lines(
        &printed,
        &["will end: none", "web starts on new", "not rejoined: none"],
    )?;
    new.wait_running("web", 3)?;
    ensure!((pids(&old)?, pids(&worker)?) == before);
    finish(vec![new, old, worker])
}
