//! Dependency order in stacks, failed updates, and deploys that change nothing.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, SLEEP, WAIT_TIMEOUT, json_lines, text, until};
use std::fs;

/// The database becomes healthy once the test creates `go`. Each service logs its start, so the order can be
/// checked.
const STACK: &str = "
x-all: &all
  image: busybox:1
  network_mode: none
  stop_signal: SIGKILL
  volumes: ['FOLDER:/shared']
services:
  db:
    <<: *all
    command: [sh, -c, 'until [ -e /shared/go ]; do sleep 0.05; done; trap \"echo db ended >> /shared/order; exit\" TERM; echo db >> /shared/order; touch /ready; while true; do sleep 0.05; done']
    stop_signal: SIGTERM
    healthcheck: { test: [CMD, test, -e, /ready], interval: 100ms, retries: 1000 }
  migrate:
    <<: *all
    command: [sh, -c, 'echo begun >> /shared/order; sleep 0.2; echo migrated >> /shared/order']
    depends_on: { db: { condition: service_healthy } }
  web:
    <<: *all
    stop_signal: SIGTERM
    command: [sh, -c, 'trap \"sleep 0.2; echo web ended >> /shared/order; exit\" TERM; echo web >> /shared/order; while true; do sleep 0.05; done']
    depends_on: { migrate: { condition: service_completed_successfully } }
";

#[test]
fn a_stack_starts_and_ends_in_the_order_of_its_dependencies() -> Result<()> {
    let host = Host::with_busybox("order")?;
    let shared = host.dir().join("shared");
    fs::create_dir(&shared)?;
    let file = host.dir().join("stack.yaml");
    fs::write(&file, STACK.replace("FOLDER", &shared.display().to_string()))?;
    let file = file.display().to_string();
    host.shoal(&["stack", "deploy", "-d", "-c", &file, "app"])?;
    for (service, expect) in [
        ("app_migrate", "waits for app_db to be healthy"),
        ("app_web", "waits for app_migrate to complete"),
    ] {
        until("its task to be ready and held", WAIT_TIMEOUT, || {
            let why = host.shoal(&["service", "why", service])?;
            ensure!(why.contains(expect), "{why}");
            Ok(())
        })?;
    }
    ensure!(!shared.join("order").exists(), "a service started too early");
    fs::write(shared.join("go"), "")?;
    // Without `-d`, the deploy waits for all services, including the migration, which must complete.
    host.shoal(&["stack", "deploy", "-c", &file, "app"])?;
    let order = fs::read_to_string(shared.join("order"))?;
    ensure!(order == "db\nbegun\nmigrated\nweb\n", "{order}");
    let migrations = host.tasks("app_migrate")?;
    ensure!(migrations.len() == 1, "it runs once: {migrations:#?}");
    host.shoal(&["stack", "rm", "--detach=false", "app"])?;
    let order = fs::read_to_string(shared.join("order"))?;
    ensure!(order.ends_with("web\nweb ended\ndb ended\n"), "{order}");
    host.finish()
}

#[test]
fn an_update_that_never_becomes_healthy_is_rolled_back() -> Result<()> {
    let host = Host::with_busybox("rollback")?;
    let options = [
        "--env=COLOR=red",
        "--health-cmd=true",
        "--health-interval=100ms",
        "--health-retries=1",
        "--update-order=start-first",
        "--update-failure-action=rollback",
        "--update-monitor=100ms",
        "--rollback-monitor=100ms",
    ];
    host.create("web", &options, &SLEEP)?;
    let first = text(&host.wait_running("web", 1)?[0], "ID");
    let update = ["service", "update", "-q"];
    let error = host.shoal_fails(1, &[&update[..], &["--health-cmd=false", "web"]].concat())?;
    ensure!(error.contains("runs its earlier revision again"), "{error}");
    let kept = text(&host.wait_running("web", 1)?[0], "ID");
    ensure!(
        kept == first,
        "the old task was stopped though no new one was healthy"
    );

    // A successful update, then a manual rollback.
    host.shoal(&[&update[..], &["--env-add=COLOR=blue", "web"]].concat())?;
    let color = || -> Result<String> {
        let task = text(&host.wait_running("web", 1)?[0], "ID");
        host.shoal(&["exec", &task, "sh", "-c", "echo $COLOR"])
    };
    ensure!(color()?.trim() == "blue");
    host.shoal(&["service", "rollback", "-q", "web"])?;
    ensure!(color()?.trim() == "red");
    let history = json_lines(&host.shoal(&["service", "history", "--format", "json", "web"])?)?;
    let status: Vec<_> = history.iter().map(|row| text(row, "Status")).collect();
    ensure!(status == ["previous", "", "current"], "{history:#?}");
    let outcomes = Vec::from_iter(history.iter().map(|row| text(row, "Outcome")));
    ensure!(outcomes == ["good", "failed", "good"], "{history:#?}");
    let changes = text(history.first().context("no revision")?, "Changes");
    ensure!(changes.contains("COLOR"), "{changes}");
    host.finish()
}

/// A stack that uses every kind of object that a deploy compares with the cluster's state.
const VARIED: &str = "
x-all: &all
  image: busybox:1
  command: [sleep, '100000']
  stop_signal: SIGKILL
services:
  web:
    <<: *all
    networks: { front: {}, back: { aliases: [www] } }
    ports: ['80', '8080:80']
    secrets: [password]
    configs: [{ source: settings, target: /etc/settings }]
    volumes: ['data:/data']
    environment: { NAME: '{{.Task.Name}}' }
  db:
    <<: *all
    networks: [back]
    secrets: [password]
    depends_on: [cache]
  cache:
    <<: *all
    deploy: { replicas: 2 }
networks:
  front:
  back: { internal: true, ipam: { config: [{ subnet: 10.77.0.0/24 }] } }
volumes: { data: {} }
secrets: { password: { file: ./password } }
configs: { settings: { content: 'color=blue' } }
";

#[test]
fn unchanged_deploy_writes_no_raft_entry() -> Result<()> {
    let address = "127.0.0.1:9323";
    let options = HostOptions {
        daemon_args: vec!["--metrics-address".to_owned(), address.to_owned()],
        ..HostOptions::default()
    };
    let mut host = Host::new("unchanged", options)?;
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;
    fs::write(host.dir().join("password"), "open sesame")?;
    let file = host.dir().join("stack.yaml");
    fs::write(&file, VARIED)?;
    let file = file.display().to_string();
    let deploy = || host.shoal(&["stack", "deploy", "-c", &file, "app"]);
    let last_entry = || -> Result<String> {
        let page = host.run("curl", &format!("-s http://{address}/metrics"))?;
        let mut lines = page.lines();
        let line = lines.find(|line| line.starts_with("shoal_raft_committed_index "));
        Ok(line.context("no such metric")?.to_owned())
    };
    let output = deploy()?;
    // Three networks, a config, a secret and three services.
    ensure!(output.matches("Creating").count() == 8, "{output}");
    let before = last_entry()?;
    for _ in 0..3 {
        let output = deploy()?;
        ensure!(output.lines().all(|line| line.starts_with("Keeping")), "{output}");
    }
    let after = last_entry()?;
    ensure!(before == after, "{before} became {after}");
    host.finish()
}
