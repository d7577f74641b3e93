//! PostgreSQL serves a connection pool on another node, while its own node has short outages.
//!
//! Its stop signal is SIGTERM, after which it waits for its clients. A replacement that started early would therefore
//! share the volume with it. `SHOAL_OUTAGE_SEED` sets the random seed.

use crate::soak::{faults::report, save_artifacts, setting};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Dice, Host, Lan, Outage, Postgres, cluster, finish, is_running, nodes, text, until, wait_nodes,
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

const OUTAGES: usize = 20;

const KINDS: [Outage; 4] = [
    Outage::LinkCut,
    Outage::DaemonKilled,
    Outage::DaemonStopped,
    Outage::Frozen,
];

/// Bounds on an outage's length.
const MIN_MILLIS: usize = 2_000;
const MAX_MILLIS: usize = 15_000;

/// An outage of this length must mark the node down. Three heartbeats suffice unless the manager is busy.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(8);

/// Covers TCP's retransmission backoff after the longest outage.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The pool's connections, and the seconds between their commits. The second one is idle throughout some outages.
const BUSY: (&str, &str) = ("busy", "0.1");
const POOL: [(&str, &str); 2] = [BUSY, ("idle", "12")];

/// Commits every `$1` seconds, and appends each acknowledgement to `/tmp/$0`. Like a pool, it replaces a broken connection.
const CLIENT: &str = r#"while true; do
    echo "insert into commits values (gen_random_uuid()) returning id, pg_backend_pid() \\watch $1" |
        psql --host=db --quiet --no-align --tuples-only >>"/tmp/$0"
    sleep 1
done"#;

#[test]
fn postgres_keeps_every_commit_through_short_outages() -> Result<()> {
    let seed = setting("SHOAL_OUTAGE_SEED", 1)?;
    report(&format!("seed {seed}"));
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["manager"], &["server", "client"])?;
    if let Err(error) = deploy(&hosts).and_then(|()| run_outages(&lan, &mut hosts, seed)) {
        let tasks = hosts[0].shoal(&["service", "ps", "--no-trunc", "db"]);
        let dir = save_artifacts("outages", &hosts, &tasks.unwrap_or_default())?;
        return Err(error.context(format!(
            "seed {seed}; the tasks and the daemons' logs are in {}",
            dir.display()
        )));
    }
    finish(hosts)
}

fn deploy(hosts: &[Host]) -> Result<()> {
    let manager = &hosts[0];
    let image = Postgres::IMAGE;
    let data = Postgres::DATA;
    hosts.iter().try_for_each(Host::load_postgres)?;
    let create = "service create --quiet --update-monitor 1s --network back --constraint node.hostname";
    for line in [
        "network create --driver overlay back".to_owned(),
        format!("{create}==server --name db --stop-signal TERM --mount source=db,target={data} {image}"),
        format!("{create}==client --name pool --stop-signal KILL --entrypoint sleep {image} 100000"),
    ] {
        manager.shoal(&line.split(' ').collect::<Vec<_>>())?;
    }
    Postgres::connect(manager, "db.1")?.query("create table commits (id uuid primary key)")?;
    for (name, interval) in POOL {
        manager.shoal(&["exec", "pool.1", "touch", &format!("/tmp/{name}")])?;
        manager.shoal(&["exec", "-d", "pool.1", "sh", "-c", CLIENT, name, interval])?;
        wait_for_commit(manager, name, 0)?;
    }
    Ok(())
}

fn run_outages(lan: &Lan, hosts: &mut [Host], seed: u64) -> Result<()> {
    let [manager, server, _] = <&mut [Host; 3]>::try_from(hosts)?;
    let original = Server::observe(manager, server)?;
    let mut dice = Dice::new(seed);
    let mut down_count = 0;
    let mut kinds = KINDS.repeat(OUTAGES / KINDS.len());
    for number in 1..=OUTAGES {
        let kind = kinds.swap_remove(dice.roll(kinds.len()));
        let length = Duration::from_millis((MIN_MILLIS + dice.roll(MAX_MILLIS - MIN_MILLIS + 1)).try_into()?);
        let description = format!("outage {number}: {kind:?} for {length:.1?}");
        let mut was_down = false;
        kind.inject(lan, server, length, || {
            was_down = was_down || nodes(manager).is_ok_and(|rows| text(&rows["server"], "Status") == "Down");
        })?;
        ensure!(
            was_down || length < DETECTION_TIMEOUT,
            "{description} did not mark the node down"
        );
        down_count += usize::from(was_down);
        let ended = Instant::now();
        let commits = check_recovery(manager, server, &original, &[BUSY]).context(description.clone())?;
        let time = ended.elapsed();
        report(&format!(
            "{description}, marked down: {was_down}, {commits} commits checked {time:.1?} later"
        ));
    }
    ensure!(down_count > 0, "no outage marked the node down");
    check_recovery(manager, server, &original, &POOL)?;
    // Only a new server shows that the commits are in the volume, and not just in the old one's memory.
    manager.shoal(&["service", "update", "--quiet", "--force", "db"])?;
    let commits = check_commits(manager).context("after the final update")?;
    report(&format!(
        "seed {seed}: {down_count} of {OUTAGES} outages marked the node down; all {commits} commits were kept, \
         and no outage restarted the server or broke a connection"
    ));
    Ok(())
}

/// The identity of the running server.
#[derive(Debug, PartialEq)]
struct Server {
    task: String,
    /// The task and pid of each container on its node.
    containers: Vec<[String; 2]>,
    start_time: String,
}

impl Server {
    /// Waits until the service has converged, and returns its server.
    fn observe(manager: &Host, node: &Host) -> Result<Self> {
        let task = until("the database's task to run", RECOVERY_TIMEOUT, || {
            let mut tasks = manager.tasks("db")?;
            tasks.retain(|task| text(task, "DesiredState") == "Running");
            ensure!(tasks.len() == 1 && is_running(&tasks[0]), "{tasks:?}");
            Ok(text(&tasks[0], "ID"))
        })?;
        let rows = node.containers()?;
        Ok(Self {
            task,
            containers: rows
                .iter()
                .map(|row| [text(row, "Task"), text(row, "Pid")])
                .collect(),
            start_time: Postgres::connect(manager, "db.1")?.query("select pg_postmaster_start_time()")?,
        })
    }
}

/// Checks that the original server serves these connections again, and returns the number of commits.
fn check_recovery(
    manager: &Host,
    node: &Host,
    original: &Server,
    connections: &[(&str, &str)],
) -> Result<usize> {
    wait_nodes(manager, 3)?;
    let found = Server::observe(manager, node)?;
    ensure!(
        found == *original,
        "the server has restarted: expected {original:?}, found {found:?}"
    );
    for (name, _) in connections {
        let commits = wait_for_commit(manager, name, acknowledged(manager, name)?.len())?;
        let backends: BTreeSet<_> = commits.iter().map(|commit| &commit.backend).collect();
        ensure!(
            backends.len() == 1,
            "the {name} connection broke: it had the backends {backends:?}"
        );
    }
    check_commits(manager)
}

/// Checks that the database has every acknowledged commit, and returns their number.
fn check_commits(manager: &Host) -> Result<usize> {
    let mut commits = Vec::new();
    for (name, _) in POOL {
        commits.extend(acknowledged(manager, name)?);
    }
    let rows = Postgres::connect(manager, "db.1")?.query("select id from commits")?;
    let stored: BTreeSet<_> = rows.lines().collect();
    let lost = commits
        .iter()
        .filter(|commit| !stored.contains(commit.id.as_str()))
        .count();
    ensure!(
        lost == 0,
        "{lost} of {} acknowledged commits are lost",
        commits.len()
    );
    Ok(commits.len())
}

struct Commit {
    id: String,
    /// The pid of the server process, which identifies the connection.
    backend: String,
}

/// Waits until a connection has more than `known` commits, and returns all of them.
fn wait_for_commit(manager: &Host, connection: &str, known: usize) -> Result<Vec<Commit>> {
    until(
        &format!("a commit on the {connection} connection"),
        RECOVERY_TIMEOUT,
        || {
            let commits = acknowledged(manager, connection)?;
            ensure!(commits.len() > known, "it still has {known}");
            Ok(commits)
        },
    )
}

fn acknowledged(manager: &Host, connection: &str) -> Result<Vec<Commit>> {
    let log = manager.shoal(&["exec", "pool.1", "cat", &format!("/tmp/{connection}")])?;
    // The client may be in the middle of the last line.
    let lines = log
        .split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'));
    let commits = lines
        .filter_map(|line| line.split_once('|'))
        .map(|(id, backend)| Commit {
            id: id.to_owned(),
            backend: backend.to_owned(),
        });
    Ok(commits.collect())
}
