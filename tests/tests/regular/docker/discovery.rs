//! Service discovery through Docker's API: Traefik with both of its providers, and Prometheus.
//!
//! Both use the read-only socket. Traefik's calls are also replayed, because Traefik is not available on
//! every machine.

use super::{client, docker, get_json, request};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, text, until};
use std::{
    fs,
    process::{Child, Stdio},
};

const TRAEFIK: &str = "
entryPoints: {web: {address: '127.0.0.1:8000'}}
providers:
  docker: {endpoint: 'unix:///run/shoal/docker-read.sock', exposedByDefault: false}
  swarm: {endpoint: 'unix:///run/shoal/docker-read.sock', exposedByDefault: false, refreshSeconds: 1}
global: {checkNewVersion: false, sendAnonymousUsage: false}
";

const PROMETHEUS: &str = "
scrape_configs:
- job_name: containers
  docker_sd_configs: [{host: 'unix:///run/shoal/docker-read.sock', refresh_interval: 1s}]
- job_name: tasks
  dockerswarm_sd_configs: [{host: 'unix:///run/shoal/docker-read.sock', role: tasks, refresh_interval: 1s}]
- job_name: services
  dockerswarm_sd_configs: [{host: 'unix:///run/shoal/docker-read.sock', role: services, refresh_interval: 1s}]
- job_name: nodes
  dockerswarm_sd_configs: [{host: 'unix:///run/shoal/docker-read.sock', role: nodes, refresh_interval: 1s}]
";

/// A process on the host, killed on drop.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn start(host: &Host, program: &std::path::Path, arguments: &[String]) -> Result<Program> {
    let mut command = host.command(program);
    let command = command.args(arguments).current_dir(host.dir());
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Ok(Program(child.with_context(|| {
        format!("cannot start {}", program.display())
    })?))
}

fn get(host: &Host, name: &str, address: &str) -> Result<String> {
    let mut command = host.command("curl");
    command.args([
        "--silent",
        "--fail",
        "--max-time",
        "5",
        "--header",
        &format!("Host: {name}"),
        address,
    ]);
    let output = command.output()?;
    ensure!(output.status.success(), "{address} for {name}: {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the labels that make Traefik route to port 80.
fn labels(name: &str) -> Vec<String> {
    [
        "traefik.enable=true".to_owned(),
        format!("traefik.http.routers.{name}.rule=Host(`{name}.test`)"),
        format!("traefik.http.services.{name}.loadbalancer.server.port=80"),
    ]
    .into_iter()
    .flat_map(|label| ["--label".to_owned(), label])
    .collect()
}

#[test]
fn traefik_and_prometheus_discover_containers() -> Result<()> {
    let options = HostOptions {
        daemon_args: vec!["--docker-read-api".to_owned()],
        ..HostOptions::default()
    };
    let mut host = Host::new("discovery", options)?;
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;
    docker(&host, &["network", "create", "front"])?;
    docker(&host, &["network", "create", "-d", "overlay", "back"])?;
    for (name, network, run) in [
        ("web", "front", &["run", "-d"][..]),
        ("api", "back", &["service", "create", "-q"]),
    ] {
        let labels = labels(name);
        let page = format!("echo {name} > /tmp/index.html; exec httpd -f -p 0.0.0.0:80 -h /tmp");
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let program = ["busybox:1", "sh", "-c", &page];
        docker(
            &host,
            &[
                run,
                &["--name", name, "--network", network],
                &labels[..],
                &program,
            ]
            .concat(),
        )?;
    }
    replay_docker_provider(&host)?;
    replay_swarm_provider(&host)?;
    if !shoal_tests::skips_without("traefik")? {
        check_traefik(&host)?;
    }
    check_prometheus(&host)?;
    docker(&host, &["rm", "-f", "web"])?;
    docker(&host, &["service", "rm", "api"])?;
    host.finish()
}

/// Checks that a discovered address serves this page.
fn expect_page(host: &Host, address: &str, name: &str) -> Result<()> {
    let address: std::net::Ipv4Addr = address.parse()?;
    until(&format!("the page of {name}"), WAIT_TIMEOUT, || {
        let page = get(host, name, &format!("http://{address}/"))?;
        ensure!(page.trim() == name, "{page}");
        Ok(())
    })
}

/// Replays the calls of Traefik's Docker provider. Traefik before 3.6 uses API version 1.24.
fn replay_docker_provider(host: &Host) -> Result<()> {
    let version = get_json(host, "/v1.24/version")?;
    ensure!(version["ApiVersion"] == "1.45", "{version:#}");
    let listed = get_json(host, "/v1.24/containers/json?limit=0")?;
    let mut all = listed.as_array().into_iter().flatten();
    let web = all.find(|one| one["Labels"]["traefik.enable"] == "true");
    let id = text(web.context("no container has the label")?, "Id");
    let web = get_json(host, &format!("/v1.24/containers/{id}/json"))?;
    ensure!(
        web["State"]["Running"] == true && web["Config"]["Labels"]["traefik.enable"] == "true",
        "{web:#}"
    );
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs_f64();
    let filters = "%7B%22type%22:%7B%22container%22:true%7D%7D";
    let events = request(
        host,
        "200",
        &[&format!(
            "http://docker/v1.24/events?filters={filters}&since=1&until={now:.6}"
        )],
    )?;
    let is_start = |event: &Value| event["Action"] == "start" && event["Actor"]["ID"] == id;
    ensure!(shoal_tests::json_lines(&events)?.iter().any(is_start), "{events}");
    expect_page(
        host,
        &text(&web["NetworkSettings"]["Networks"]["front"], "IPAddress"),
        "web",
    )
}

fn replay_swarm_provider(host: &Host) -> Result<()> {
    let service = &get_json(host, "/v1.24/services")?[0];
    ensure!(
        service["Spec"]["Labels"]["traefik.enable"] == "true",
        "{service:#}"
    );
    let networks = get_json(host, r#"/v1.24/networks?filters={"scope":{"swarm":true}}"#)?;
    let back = networks
        .as_array()
        .into_iter()
        .flatten()
        .find(|one| one["Name"] == "back");
    let back = &back.context("the overlay is not listed")?["Id"];
    let mut vips = service["Endpoint"]["VirtualIPs"].as_array().into_iter().flatten();
    ensure!(vips.any(|vip| vip["NetworkID"] == *back), "{service:#}");
    let filters =
        serde_json::json!({"desired-state": {"running": true}, "service": {text(service, "ID"): true}});
    let task = &get_json(host, &format!("/v1.24/tasks?filters={filters}"))?[0];
    ensure!(task["Status"]["State"] == "running", "{task:#}");
    let node = get_json(host, &format!("/v1.24/nodes/{}", text(task, "NodeID")))?;
    ensure!(node["Status"]["Addr"].is_string(), "{node:#}");
    let mut attachments = task["NetworksAttachments"].as_array().into_iter().flatten();
    let attachment = attachments.find(|attachment| attachment["Network"]["ID"] == *back);
    let address = attachment.and_then(|attachment| attachment["Addresses"][0].as_str()?.split_once('/'));
    expect_page(host, address.with_context(|| format!("{task:#}"))?.0, "api")
}

fn check_traefik(host: &Host) -> Result<()> {
    let settings = host.dir().join("traefik.yml");
    fs::write(&settings, TRAEFIK)?;
    let program = client("traefik/conda/bin/traefik", "traefik");
    let _traefik = start(host, &program, &[format!("--configFile={}", settings.display())])?;
    let address = "http://127.0.0.1:8000/";
    for name in ["web", "api"] {
        until(&format!("Traefik to find {name}"), WAIT_TIMEOUT, || {
            let page = get(host, &format!("{name}.test"), address)?;
            ensure!(page == format!("{name}\n"), "{page}");
            Ok(())
        })?;
    }
    docker(host, &["stop", "-t", "1", "web"])?;
    until("Traefik to drop the stopped container", WAIT_TIMEOUT, || {
        ensure!(get(host, "web.test", address).is_err(), "it is still routed");
        Ok(())
    })?;
    docker(host, &["start", "web"]).map(drop)
}

fn check_prometheus(host: &Host) -> Result<()> {
    let settings = host.dir().join("prometheus.yml");
    fs::write(&settings, PROMETHEUS)?;
    let data = host.dir().join("prometheus");
    let arguments = [
        format!("--config.file={}", settings.display()),
        format!("--storage.tsdb.path={}", data.display()),
        "--web.listen-address=127.0.0.1:9090".to_owned(),
        format!("--web.console.templates={}", host.dir().display()),
        format!("--web.console.libraries={}", host.dir().display()),
    ];
    let program = client("prometheus/usr/bin/prometheus", "prometheus");
    let _prometheus = start(host, &program, &arguments)?;
    let mut found = Vec::new();
    until("Prometheus to discover all targets", WAIT_TIMEOUT, || {
        let response = get(
            host,
            "localhost",
            "http://127.0.0.1:9090/api/v1/targets?state=active",
        )?;
        let response: Value = serde_json::from_str(&response)?;
        let targets = response["data"]["activeTargets"]
            .as_array()
            .context("no targets")?;
        found = targets
            .iter()
            .map(|target| target["discoveredLabels"].clone())
            .collect();
        let pools = ["containers", "tasks", "services", "nodes"];
        ensure!(
            pools
                .iter()
                .all(|pool| found.iter().any(|labels| labels["job"] == *pool)),
            "{response:#}"
        );
        Ok(())
    })?;
    let label_values = |pool: &str, key: &str| -> Vec<String> {
        let labels = found.iter().filter(|labels| labels["job"] == pool);
        let mut values: Vec<String> = labels
            .filter_map(|labels| labels[key].as_str().map(str::to_owned))
            .collect();
        values.sort();
        values
    };
    let containers = label_values("containers", "__meta_docker_container_name");
    ensure!(
        containers.len() == 2 && containers[0].starts_with("/api.1.") && containers[1] == "/web",
        "{containers:?}"
    );
    ensure!(
        label_values("services", "__meta_dockerswarm_service_name") == ["api"],
        "{found:#?}"
    );
    // Expect exactly one task target: a standalone container is not a task, and IPv6 addresses are shown only
    // on request.
    ensure!(
        label_values("tasks", "__meta_dockerswarm_task_slot") == ["1"],
        "{found:#?}"
    );
    ensure!(
        label_values("nodes", "__address__") == ["127.0.0.1:80"],
        "{found:#?}"
    );
    Ok(())
}
