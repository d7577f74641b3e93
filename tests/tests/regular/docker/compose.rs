//! Docker Compose, in any version that calls the API directly.
//!
//! It creates containers as `docker run` does, and identifies them by label.

use super::{api_command, compose_program, docker, rows};
use anyhow::{Result, bail, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, text, until};
use std::{fs, process::Output};

const PROJECT: &str = r#"
services:
  db:
    image: busybox:1
    init: true
    command: sh -c "echo begun; touch /tmp/ok; exec sleep 1000"
    healthcheck: {test: test -e /tmp/ok, interval: 1s, retries: 5}
    volumes: ["data:/data"]
  web:
    image: busybox:1
    init: true
    command: sh -c "mkdir -p /www; echo from $$NAME > /www/index.html; exec httpd -f -h /www -p 80"
    environment: {NAME: compose}
    ports: ["8080:80"]
    depends_on: {db: {condition: service_healthy}}
volumes: {data: {}}
"#;

fn compose(host: &Host, args: &str) -> Result<String> {
    let mut command = api_command(host, compose_program());
    command
        .args(["--ansi", "never", "--project-directory"])
        .arg(host.dir());
    command.args(args.split_whitespace());
    let Output {
        status,
        stdout,
        stderr,
    } = command.output()?;
    let output = String::from_utf8([stdout, stderr].concat())?;
    if !status.success() {
        bail!("docker-compose {args}: {status}\n{output}\n{}", host.daemon_log());
    }
    Ok(output)
}

/// Returns the names and ids of all containers.
fn containers(host: &Host) -> Result<Vec<(String, String)>> {
    let mut all: Vec<_> = rows(host, &["ps", "-a", "--no-trunc"])?
        .iter()
        .map(|row| (text(row, "Names"), text(row, "ID")))
        .collect();
    all.sort();
    Ok(all)
}

#[test]
fn a_project_goes_up_changes_and_goes_down() -> Result<()> {
    let host = Host::with_busybox("compose")?;
    fs::write(host.dir().join("compose.yaml"), PROJECT)?;
    let up = "--project-name app up --detach";
    let output = compose(&host, up)?;
    ensure!(
        output
            .lines()
            .any(|line| line.contains("app-db-1") && line.contains("Healthy")),
        "up did not wait for the health check: {output}"
    );
    let first = containers(&host)?;
    ensure!(
        first
            .iter()
            .map(|(name, _)| name.as_str())
            .eq(["app-db-1", "app-web-1"]),
        "{first:?}"
    );
    until("the published port", WAIT_TIMEOUT, || {
        let page = host.run("curl", "-s http://127.0.0.1:8080/")?;
        ensure!(page.trim() == "from compose", "{page}");
        Ok(())
    })?;

    compose(&host, up)?;
    ensure!(
        containers(&host)? == first,
        "an unchanged file recreated a container"
    );
    let listed = compose(&host, "-p app ps --format json")?;
    ensure!(
        listed.contains("\"Health\":\"healthy\"") && listed.contains("app-web-1"),
        "{listed}"
    );
    let logs = compose(&host, "-p app logs --no-color db")?;
    ensure!(logs.contains("db-1") && logs.contains("begun"), "{logs}");
    let inside = compose(&host, "-p app exec -T web nslookup db")?;
    ensure!(inside.contains("Name:"), "{inside}");
    let ran = compose(&host, "-p app run --rm -T --no-deps web echo once")?;
    ensure!(ran.contains("once\n"), "{ran}");

    compose(&host, "-p app restart --timeout 5 web")?;
    compose(&host, "-p app up --detach --scale db=2")?;
    let scaled = containers(&host)?;
    ensure!(
        scaled.len() == 3 && first.iter().all(|one| scaled.contains(one)),
        "{scaled:?}"
    );
    fs::write(
        host.dir().join("compose.yaml"),
        PROJECT.replace("NAME: compose", "NAME: change"),
    )?;
    compose(&host, up)?;
    let changed = containers(&host)?;
    ensure!(
        changed.contains(&first[0]) && !changed.contains(&first[1]),
        "{changed:?}"
    );

    compose(&host, "-p app down --volumes --timeout 5")?;
    ensure!(containers(&host)?.is_empty(), "a container is left");
    ensure!(
        docker(&host, &["volume", "ls", "-q"])?.is_empty(),
        "a volume is left"
    );
    let networks = docker(&host, &["network", "ls", "--format", "{{.Name}}"])?;
    ensure!(!networks.contains("app"), "{networks}");
    host.finish()
}

/// A database whose image declares a volume relies on this to keep its data.
#[test]
fn a_recreated_container_inherits_its_anonymous_volume() -> Result<()> {
    let host = Host::with_busybox("inherits")?;
    let mut written = String::new();
    for word in ["one", "two", "three"] {
        let project = format!(
            "services: {{db: {{image: 'busybox:1', volumes: [/data], command: sh -c 'echo {word} >> /data/log; cat /data/log'}}}}"
        );
        fs::write(host.dir().join("compose.yaml"), project)?;
        compose(&host, "-p app up --detach")?;
        docker(&host, &["wait", "app-db-1"])?;
        written.push_str(&format!("{word}\n"));
        let log = docker(&host, &["logs", "app-db-1"])?;
        ensure!(log == written, "{log}");
    }
    compose(&host, "-p app down")?;
    host.finish()
}

#[test]
fn a_project_builds_its_images() -> Result<()> {
    let host = Host::with_busybox("composed")?;
    let context = host.dir().join("job");
    fs::create_dir(&context)?;
    fs::write(
        context.join("Dockerfile"),
        "FROM busybox:1\nARG WORD\nRUN echo $WORD > /word\n",
    )?;
    let project = "services: {job: {build: {context: job, args: {WORD: built}}}}";
    fs::write(host.dir().join("compose.yaml"), project)?;
    compose(&host, "-p app build")?;
    let word = docker(&host, &["run", "--pull=never", "--rm", "app-job", "cat", "/word"])?;
    ensure!(word == "built\n", "{word}");
    host.finish()
}
