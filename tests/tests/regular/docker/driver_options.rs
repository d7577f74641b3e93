//! Options of the network and log drivers, and what a task's container shows of its service.

use super::{call, docker, docker_fails, get_json, inspected};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, until};

const MTU: &str = "com.docker.network.driver.mtu";

#[test]
fn driver_options_take_effect() -> Result<()> {
    let bare = HostOptions {
        dev: false,
        ..HostOptions::default()
    };
    let mut host = Host::new("drivers", bare)?;
    host.start_daemon()?;
    for verb in ["connect", "disconnect"] {
        call(&host, "400", &format!("POST /networks/bridge/{verb}"), &json!({}))?;
    }
    let bridge = get_json(&host, "/networks/bridge")?;
    ensure!(bridge["IPAM"]["Config"][0]["Subnet"].is_string(), "{bridge:#}");
    host.import_busybox("busybox:1")?;
    run(
        &host,
        "swarm init --advertise-addr 127.0.0.1 --listen-addr 127.0.0.1:7001",
    )?;
    check_bridge_options(&host)?;
    check_container_log_details(&host)?;
    check_service(&host)?;
    check_unknown_constraint(&host)?;
    host.finish()
}

/// Runs `docker` with arguments that contain no spaces.
fn run(host: &Host, line: &str) -> Result<String> {
    docker(host, &line.split_whitespace().collect::<Vec<_>>())
}

fn check_bridge_options(host: &Host) -> Result<()> {
    // 1200 is too small for IPv6.
    for mtu in [1400, 1200] {
        run(host, &format!("network create -o {MTU}={mtu} n{mtu}"))?;
        let start = format!("run --rm --network n{mtu} busybox:1");
        let found = run(host, &format!("{start} cat /sys/class/net/eth0/mtu"))?;
        ensure!(found == format!("{mtu}\n"), "{found}");
        let routes = run(host, &format!("{start} ip route"))?;
        ensure!(routes.contains("default via"), "{routes}");
    }
    let option = "com.docker.network.bridge.enable_ip_masquerade=false";
    docker_fails(host, &["network", "create", "-o", option, "routed"], option)
}

fn check_container_log_details(host: &Host) -> Result<()> {
    let options = "--log-opt labels=tier --log-opt env-regex=^ZO --log-opt tag={{.ImageName}}/{{.Name}}";
    run(
        host,
        &format!("run --name tagged -l tier=a,b -e ZONE=eu -e TOKEN=x {options} busybox:1 echo hello"),
    )?;
    let log = run(host, "logs --details tagged")?;
    ensure!(
        log == "ZONE=eu,tag=busybox%3A1%2Ftagged,tier=a%2Cb hello\n",
        "{log}"
    );
    ensure!(run(host, "logs tagged")? == "hello\n");
    let invalid = ["create", "--log-opt", "tag={{.Nothing}}", "busybox:1", "true"];
    docker_fails(host, &invalid, ".Nothing")
}

fn check_service(host: &Host) -> Result<()> {
    run(host, &format!("network create -d overlay -o {MTU}=1400 wide"))?;
    let secret = call(
        host,
        "201",
        "POST /secrets/create",
        &json!({"Name": "key", "Data": "eA=="}),
    )?;
    let file = json!({"Name": "key", "UID": "0", "GID": "0", "Mode": 0o444});
    let script = "echo $(cat /sys/class/net/eth0/mtu) $(grep secrets/key /proc/mounts | cut -d' ' -f1); exec sleep 1000";
    let log = json!({"env": "ZONE", "tag": "{{.Name}}"});
    let spec = json!({"Name": "web", "TaskTemplate": {
        "ContainerSpec": {
            "Image": "busybox:1", "Args": ["sh", "-c", script], "Env": ["ZONE=eu"], "Init": false, "StopSignal": "KILL",
            "Secrets": [{"SecretID": secret["ID"], "SecretName": "key", "File": file}],
        },
        "Networks": [{"Target": "wide"}], "LogDriver": {"Name": "json-file", "Options": log},
    }});
    call(host, "201", "POST /services/create", &spec)?;
    let task = host.running("web", 1)?.pop().context("no task")?;
    let name = format!("web.1.{task}");
    let line = until("the task's output", WAIT_TIMEOUT, || {
        let line = run(host, "service logs --raw --details web")?;
        ensure!(line.ends_with('\n'), "{line}");
        Ok(line)
    })?;
    let is_complete = line.starts_with("ZONE=eu,") && line.ends_with(&format!("tag={name} 1350 tmpfs\n"));
    ensure!(is_complete, "{line}");
    let settings = &inspected(host, "container", &name)?["HostConfig"];
    ensure!(
        settings["Init"] == false && settings["LogConfig"]["Config"] == log,
        "{settings:#}"
    );
    let members = &get_json(host, "/networks/wide")?["Containers"];
    ensure!(members["lb-wide"]["Name"] == "wide-endpoint", "{members:#}");
    Ok(())
}

fn check_unknown_constraint(host: &Host) -> Result<()> {
    let spec = json!({"Name": "nowhere", "TaskTemplate": {
        "ContainerSpec": {"Image": "busybox:1"}, "Placement": {"Constraints": ["node.label!=a"]},
    }});
    let warnings = call(host, "201", "POST /services/create", &spec)?["Warnings"].to_string();
    ensure!(warnings.contains("no node can satisfy"), "{warnings}");
    let create = [
        "service",
        "create",
        "--name",
        "typo",
        "--constraint",
        "node.label!=a",
        "busybox:1",
    ];
    let output = host.shoal_output(&create)?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && error.contains("node.labels.<name>"),
        "{error}"
    );
    Ok(())
}
