//! The services that run throughout an upgrade, their load, and the checks that none of them notices it.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Hammers, Host, Lan, Postgres, SLEEP, ScheduledJob, WAIT_TIMEOUT, folder_store, start_smooth, text, until,
};
use std::{collections::BTreeSet, time::Duration};

const REPLICAS: usize = 6;

/// The time between the requests of each of the 18 clients. More would keep two cores busy with unoptimised proxies.
const REQUEST_PERIOD: Duration = Duration::from_millis(100);

/// The seconds between runs of the scheduled job.
const JOB_PERIOD: u64 = 5;

/// A task on each node with a volume, a secret and a health check; and a database with scheduled backups. The writer
/// inserts consecutive numbers, each over a new connection, and logs the outcome.
const STACK: &str = r#"
services:
  agent:
    image: busybox:1
    command: [sh, -c, 'echo started >> /data/log; exec sleep 100000']
    stop_signal: KILL
    volumes: ['data:/data']
    secrets: [token]
    networks: [web]
    healthcheck: { test: [CMD, cat, /run/secrets/token], interval: 1s }
    deploy: { mode: global }
  db:
    image: shoal-example/postgres:1
    volumes: ['db:/var/lib/postgresql/data']
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], start_period: 2m, start_interval: 200ms, retries: 10 }
    deploy: { placement: { constraints: [node.hostname==two] } }
  writer:
    image: shoal-example/postgres:1
    stop_signal: KILL
    depends_on: { db: { condition: service_healthy } }
    entrypoint:
      - sh
      - -c
      - |
        until psql -qh db -c 'create table numbers (n int primary key)' 2>/dev/null; do sleep 0.1; done
        while n=$$((n + 1)); do
          psql -qh db -c "insert into numbers values ($$n)" && echo "stored $$n" || echo "failed $$n"
          sleep 0.2
        done
    deploy: { placement: { constraints: [node.hostname==three] } }
networks: { web: { external: true, name: smooth_default } }
volumes:
  data: {}
  db: { x-shoal: { backup: { to: far, every: 15s } } }
secrets: { token: { file: token } }
"#;

pub(super) struct Workload {
    clients: Vec<Hammers>,
    /// The id and process id of each container that must keep running.
    containers: BTreeSet<(String, String)>,
    /// The number of tasks of each service, which a restart would raise.
    services: Vec<(String, usize)>,
}

/// What the workload has done, without a failure.
pub(super) struct Totals {
    pub(super) requests: usize,
    pub(super) rows: usize,
    pub(super) backups: usize,
    pub(super) runs: usize,
}

impl Workload {
    /// Deploys the services, and starts clients of a published port, a route and a VIP on each node.
    pub(super) fn start(lan: &Lan, hosts: &mut [Host]) -> Result<Self> {
        let mut addresses = start_smooth(lan, hosts, REPLICAS)?;
        hosts[0].shoal(&[
            "service",
            "update",
            "-q",
            "--route-add=test:80,tls=off",
            "smooth_web",
        ])?;
        for address in addresses.clone().iter().map(|it| it.replace(":8080", ":80")) {
            until("the route", WAIT_TIMEOUT, || lan.net.get(&address))?;
            addresses.push(address);
        }
        folder_store(hosts)?;
        hosts.iter().try_for_each(Host::load_postgres)?;
        hosts[0].write_file("/srv/app/compose.yaml", STACK)?;
        hosts[0].write_file("/srv/app/token", "secret")?;
        deploy(&hosts[0])?;
        let standalone = ["run", "-d", "--restart=always", "--stop-signal=KILL", "busybox:1"];
        hosts[0].shoal(&[&standalone[..], &SLEEP].concat())?;
        let mut clients = vec![Hammers::with_period(&lan.net, &addresses, REQUEST_PERIOD)?];
        for host in hosts.iter() {
            clients.push(start_internal_clients(host)?);
        }
        ScheduledJob::create(hosts, JOB_PERIOD)?;
        let services = [
            ("smooth_web", REPLICAS),
            ("app_agent", hosts.len()),
            ("app_db", 1),
            ("app_writer", 1),
        ];
        Ok(Self {
            clients,
            containers: containers(hosts)?,
            services: services.map(|(name, count)| (name.to_owned(), count)).into(),
        })
    }

    /// Deploys the stack again, which must change nothing, and adds a service with a new volume.
    pub(super) fn deploy(&mut self, hosts: &[Host], service: &str) -> Result<()> {
        deploy(&hosts[0])?;
        self.expect_no_restart(hosts)?;
        let mount = format!("--mount=source={service},target=/data");
        let route = format!("--route={service}.test:80");
        hosts[0].create(
            service,
            &["--mode=global", "--network", "smooth_default", &mount, &route],
            &SLEEP,
        )?;
        hosts[0].running(service, hosts.len())?;
        self.services.push((service.to_owned(), hosts.len()));
        self.containers = containers(hosts)?;
        Ok(())
    }

    /// Adds a service that writes to an anonymous volume.
    pub(super) fn start_cache(&mut self, hosts: &[Host]) -> Result<()> {
        hosts[0].create("cache", &["--mount=target=/data"], &SLEEP)?;
        hosts[0].run_script("cache.1", "printf dump > /data/file")?;
        self.containers = containers(hosts)?;
        Ok(())
    }

    /// Replaces the task of that service. Its successor must find the file.
    pub(super) fn expect_kept_cache(&mut self, hosts: &[Host]) -> Result<()> {
        hosts[0].shoal(&["service", "update", "-q", "--force", "cache"])?;
        hosts[0].wait_content("cache.1", "/data/file", "dump")?;
        hosts[0].shoal(&["service", "rm", "--detach=false", "cache"])?;
        self.containers = containers(hosts)?;
        Ok(())
    }

    pub(super) fn expect_no_restart(&self, hosts: &[Host]) -> Result<()> {
        until("only the lasting containers", WAIT_TIMEOUT, || {
            let before = &self.containers;
            let now = containers(hosts)?;
            ensure!(now == *before, "the containers {before:#?} became {now:#?}");
            Ok(())
        })?;
        for (service, count) in &self.services {
            let tasks = hosts[0].tasks(service)?;
            ensure!(tasks.len() == *count, "{service} has new tasks: {tasks:#?}");
        }
        Ok(())
    }

    /// Waits for another row, scheduled backup and run of the job.
    pub(super) fn expect_progress(hosts: &mut [Host]) -> Result<()> {
        let rows = stored_rows(&hosts[0])?;
        let backups = hosts[0].backups("app_db")?;
        let runs = ScheduledJob::existing(hosts).executions(0)?.len();
        until("a row and a backup", WAIT_TIMEOUT * 3, || {
            let now = hosts[0].backups("app_db")?;
            ensure!(
                now.starts_with(&backups) && now.len() > backups.len(),
                "{backups:?} became {now:?}"
            );
            ensure!(stored_rows(&hosts[0])? > rows, "no new row");
            Ok(())
        })?;
        ScheduledJob::existing(hosts).executions(runs + 1).map(drop)
    }

    /// Stops the load. Fails if a request, a row or a run of the job was lost.
    pub(super) fn finish(self, hosts: &mut [Host]) -> Result<Totals> {
        let (counts, lost): (Vec<_>, Vec<_>) = self.clients.into_iter().map(Hammers::finish).unzip();
        let requests = counts.iter().sum();
        let lost = lost.concat();
        ensure!(
            lost.is_empty(),
            "{} requests were lost, {requests} answered: {lost:#?}",
            lost.len()
        );
        let job = ScheduledJob::existing(hosts);
        let runs = job.suspend()?;
        let executions = job.executions(runs)?.len();
        ensure!(
            executions == runs,
            "{runs} runs of the job had {executions} executions"
        );
        let rows = stored_rows(&hosts[0])?;
        let found = Postgres::connect(&hosts[0], "app_db.1")?
            .query(&format!("select count(*) from numbers where n <= {rows}"))?;
        ensure!(
            found == rows.to_string(),
            "the database has {found} of {rows} rows"
        );
        let backups = hosts[0].backups("app_db")?.len();
        Ok(Totals {
            requests,
            rows,
            backups,
            runs,
        })
    }

    /// Restores a backup into a new database, and returns its number of rows, which must be consecutive.
    pub(super) fn rows_in_backup(manager: &Host, backup: &str) -> Result<usize> {
        let name = format!("copy-{backup:.8}");
        manager.shoal(&["volume", "restore", "app_db", "--backup", backup, "--as", &name])?;
        let mount = format!("--mount=source={name},target={}", Postgres::DATA);
        manager.shoal(&[
            "service",
            "create",
            "-q",
            "--name",
            &name,
            &mount,
            Postgres::IMAGE,
        ])?;
        let task = format!("{name}.1");
        let row =
            Postgres::connect(manager, &task)?.query("select count(*), coalesce(max(n), 0) from numbers")?;
        let (count, highest) = row.split_once('|').context("no row")?;
        ensure!(
            count == highest,
            "backup {backup} has {count} of the first {highest} rows"
        );
        Ok(count.parse()?)
    }
}

/// Returns the number of rows that the database has acknowledged. Fails if an insert has failed.
pub(super) fn stored_rows(manager: &Host) -> Result<usize> {
    let logs = manager.shoal(&["service", "logs", "--raw", "app_writer"])?;
    let failed = Vec::from_iter(logs.lines().filter(|line| !line.starts_with("stored ")));
    ensure!(failed.is_empty(), "inserts failed: {failed:#?}");
    Ok(logs.lines().count())
}

fn deploy(manager: &Host) -> Result<()> {
    let args = ["stack", "deploy", "-q", "-c", "/srv/app/compose.yaml", "app"];
    manager.shoal(&args).map(drop)
}

/// Starts clients that send requests to the web server's VIP from inside this host's `app_agent` task.
fn start_internal_clients(host: &Host) -> Result<Hammers> {
    let rows = host.containers()?;
    let agent = rows.iter().find(|row| row.to_string().contains("app_agent"));
    let net = host.task_net(&text(agent.context("no agent")?, "Task"))?;
    let address = until("the virtual address", WAIT_TIMEOUT, || {
        let address = format!("{}:80", net.lookup("smooth_web")?.first().context("no address")?);
        net.get(&address).map(|_| address)
    })?;
    Hammers::with_period(&net, &[address], REQUEST_PERIOD)
}

/// Returns the id and process id of every running container, except for those of the scheduled job.
fn containers(hosts: &[Host]) -> Result<BTreeSet<(String, String)>> {
    let rows = hosts.iter().map(Host::containers).collect::<Result<Vec<_>>>()?;
    let rows = rows
        .iter()
        .flatten()
        .filter(|row| !row.to_string().contains("mktemp"));
    Ok(rows.map(|row| (text(row, "ID"), text(row, "Pid"))).collect())
}
