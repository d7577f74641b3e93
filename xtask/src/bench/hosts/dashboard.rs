//! Measures the dashboard and `shoal top` on a large cluster, the dashboard's memory, and revocation.

use super::{
    Cluster,
    fleet::{self, add},
};
use crate::{
    bench::{memory::pss_mb, report::Report},
    command::root,
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, from_value};
use shoal_tests::{Host, InteractiveShell, WAIT_TIMEOUT, clients, until, until_precise};
use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Stdio},
    time::{Duration, Instant},
};

const WORKERS: u32 = 50;
const REPLICAS: u32 = 10;
const SERVICES_PER_STACK: u32 = 50;
const ROUNDS: usize = 9;

/// A manager closes its connections to nodes after 30 idle seconds.
const IDLE_TIME: Duration = Duration::from_secs(35);

/// The only service with real containers. They do not run on the manager that is measured.
const PROBE: &str = "probe";

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let is_release = crate::build::kind(dist) != "dev";
    let services = fleet::size(
        "SHOAL_BENCH_DASHBOARD_SERVICES",
        if is_release { 1000 } else { 50 },
    )?;
    crate::clients::dashboard::install()?;
    let program = crate::bench::programs::build_program(dist, "fleet")?;
    let cluster = Cluster::new(dist)?;
    let command = ["sh", "-c", "echo started; exec sleep 1000000"];
    cluster.hosts[0].create(PROBE, &["--constraint", "node.hostname==two"], &command)?;
    memory(&cluster.hosts[0], report).context("memory")?;
    revocation(&cluster, report).context("revocation")?;

    let (cluster, workers) = fleet::add_workers(cluster, program, WORKERS)?;
    let manager = &cluster.hosts[0];
    deploy(manager, services).context("deploying")?;
    let overview = format!(
        "Overview of {services} services and {} tasks",
        services * REPLICAS
    );
    browser(manager, &overview, report).context("the browser")?;
    top(manager, dist, &overview, report).context("top")?;
    drop(workers);
    cluster.finish()
}

#[expect(clippy::disallowed_methods, reason = "being idle is a matter of time")]
fn memory(manager: &Host, report: &mut Report) -> Result<()> {
    let idle = || {
        std::thread::sleep(IDLE_TIME);
        pss_mb(manager.daemon_pid()?)
    };
    let before = idle()?;
    run_browser(manager)?;
    let after = idle()?;
    let remark = format!("PSS of `shoald`: {before:.1} MB before, {after:.1} MB after");
    add(
        report,
        "Idle memory that using the dashboard adds to a manager",
        "MB",
        vec![after - before],
        remark,
    )
}

fn revocation(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let mut times = Vec::new();
    for (round, host) in cluster.hosts.iter().cycle().take(ROUNDS).enumerate() {
        let user = format!("user{round}");
        host.write_file(
            "/srv/user.toml",
            host.shoal(&["cluster", "client-cert", "--name", &user])?,
        )?;
        host.shoal(&["context", "import", &user, "/srv/user.toml"])?;
        let (mut logs, _) =
            RunningClient::start(host, &["--context", &user, "service", "logs", "-f", PROBE])?;
        let start = Instant::now();
        cluster.hosts[0].shoal(&["user", "rm", &user])?;
        until_precise("the log stream to end", WAIT_TIMEOUT, || {
            logs.0.try_wait()?.context("it is open")
        })?;
        times.push(millis_since(start));
    }
    add(
        report,
        "`user rm`, until the user's `service logs -f` has exited",
        "ms",
        times,
        String::new(),
    )
}

fn deploy(manager: &Host, services: u32) -> Result<()> {
    let spec = format!(
        "{{image: 'fleet:1', network_mode: none, \
         deploy: {{replicas: {REPLICAS}, placement: {{constraints: [node.role==worker]}}}}}}"
    );
    for stack in 0..services.div_ceil(SERVICES_PER_STACK) {
        let count = SERVICES_PER_STACK.min(services - stack * SERVICES_PER_STACK);
        let lines = Vec::from_iter((0..count).map(|number| format!("  web{number}: {spec}\n")));
        manager.write_file("/srv/compose.yaml", format!("services:\n{}", lines.concat()))?;
        let line = format!("stack deploy --detach --resolve-image never -c /srv/compose.yaml stack{stack}");
        manager.shoal(&Vec::from_iter(line.split(' ')))?;
    }
    until("all tasks to run", WAIT_TIMEOUT * 10, || {
        let complete = manager
            .shoal(&["service", "ls"])?
            .matches(&format!(" {REPLICAS}/{REPLICAS} "))
            .count();
        ensure!(complete == services as usize, "{complete} services are complete");
        Ok(())
    })
}

fn browser(manager: &Host, overview: &str, report: &mut Report) -> Result<()> {
    let mut result = run_browser(manager)?;
    let bytes: f64 = from_value(result["first_load_bytes"].take())?;
    add(
        report,
        "First load of the dashboard",
        "kB",
        vec![bytes / 1000.0],
        "gzipped, with headers".to_owned(),
    )?;
    for (key, name, remark) in [
        (
            "overview_ms",
            overview,
            "from a navigation without cache until it is painted",
        ),
        (
            "change_ms",
            "A change, until it is shown",
            "from the leader's timestamp",
        ),
    ] {
        add(
            report,
            &format!("{name} in Chromium"),
            "ms",
            from_value(result[key].take())?,
            remark.to_owned(),
        )?;
    }
    Ok(())
}

/// Opens the dashboard in Chromium, and returns the figures of `measure.js`.
fn run_browser(manager: &Host) -> Result<Value> {
    let (_tunnel, url) = RunningClient::start(manager, &["dashboard", "--no-open"])?;
    let output = manager
        .command(clients().join("node/runtime/bin/node").canonicalize()?)
        .arg(root().join("tests/tests/dashboard/measure.js"))
        .args([&url, PROBE])
        .env(
            "NODE_PATH",
            clients().join("dashboard/node_modules").canonicalize()?,
        )
        .env("HOME", manager.dir())
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn top(manager: &Host, dist: &Path, overview: &str, report: &mut Report) -> Result<()> {
    manager.create("first", &["--replicas", "0"], &[])?;
    let mut terminal = InteractiveShell::new(manager, "/", &[])?;
    terminal.line("stty rows 50 cols 160")?;
    let mut loads = Vec::new();
    let mut changes = Vec::new();
    for letter in ('c'..).take(ROUNDS) {
        let start = Instant::now();
        terminal.send_line(&format!("{} top", dist.join("shoal").display()))?;
        loads.push(time_until_shown(&terminal, "fleet:1", start)?);
        // `top` writes only the cells that change, so every character must differ from the previous name.
        let image = letter.to_string().repeat(8);
        let start = Instant::now();
        manager.shoal(&[
            "service",
            "update",
            "--detach",
            "--no-resolve-image",
            "--image",
            &image,
            "first",
        ])?;
        changes.push(time_until_shown(&terminal, &image, start)?);
        terminal.interrupt()?;
    }
    add(
        report,
        &format!("{overview} in `top`"),
        "ms",
        loads,
        "on a manager's socket".to_owned(),
    )?;
    add(
        report,
        "A change, until it is shown in `top`",
        "ms",
        changes,
        "from the start of `service update`".to_owned(),
    )
}

fn time_until_shown(terminal: &InteractiveShell, text: &str, start: Instant) -> Result<f64> {
    until_precise(text, WAIT_TIMEOUT, || {
        let shown = terminal.unread();
        ensure!(shown.contains(text), "{shown:?}");
        Ok(millis_since(start))
    })
}

fn millis_since(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1000.0
}

/// A `shoal` process, which is killed on drop.
struct RunningClient(Child);

impl RunningClient {
    /// Starts a command and waits for its first line.
    fn start(host: &Host, args: &[&str]) -> Result<(Self, String)> {
        let mut client = Self(host.shoal_command(args).stdout(Stdio::piped()).spawn()?);
        let line = BufReader::new(client.0.stdout.as_mut().context("no standard output")?)
            .lines()
            .next();
        Ok((
            client,
            line.with_context(|| format!("shoal {args:?} printed nothing"))??,
        ))
    }
}

impl Drop for RunningClient {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
