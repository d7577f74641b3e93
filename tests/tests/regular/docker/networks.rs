//! Docker's networks on two nodes: bridge networks of the same name, the default bridge, gateways, and
//! services on the predefined networks.

use super::{call, docker, docker_fails, inspected};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, cluster, finish, until};

/// A shell script that serves the container's host name on port 80.
const SERVER: &str = "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp";

#[test]
fn networks_behave_as_in_docker() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two"], &[])?;
    check_same_network_on_both_nodes(&hosts)?;
    let host = &hosts[0];
    check_endpoint(host)?;
    check_default_bridge(host)?;
    check_isolated_network(host)?;
    check_network_of_stopped_container(host)?;
    check_service_on_host_network(host)?;
    finish(hosts)
}

/// Runs a server with this name, which is also its host name after a `the-` prefix.
fn serve(host: &Host, name: &str, options: &[&str]) -> Result<String> {
    let hostname = format!("the-{name}");
    let run = ["run", "-d", "--init", "--name", name, "--hostname", &hostname];
    docker(
        host,
        &[&run, options, &["busybox:1", "sh", "-c", SERVER]].concat(),
    )
}

fn fetch(host: &Host, from: &str, target: &str) -> Result<String> {
    let url = format!("http://{target}/");
    Ok(docker(host, &["exec", from, "wget", "-qO-", &url])?
        .trim()
        .to_owned())
}

fn expect_page(host: &Host, from: &str, target: &str, page: &str) -> Result<()> {
    let found = until(target, WAIT_TIMEOUT, || fetch(host, from, target))?;
    ensure!(found == page, "{target} from {from}: {found}");
    Ok(())
}

fn expect_refused(host: &Host, from: &str, target: &str) -> Result<()> {
    let url = format!("http://{target}/");
    docker_fails(host, &["exec", from, "wget", "-qO-", &url], "refused")
}

fn settings(host: &Host, container: &str) -> Result<Value> {
    Ok(inspected(host, "container", container)?["NetworkSettings"].take())
}

fn field(value: &Value, key: &str) -> Result<String> {
    let text = value[key].as_str().filter(|text| !text.is_empty());
    Ok(text.with_context(|| format!("no {key} in {value:#}"))?.to_owned())
}

fn check_same_network_on_both_nodes(hosts: &[Host]) -> Result<()> {
    let ipam = json!({
        "Driver": "default", "Options": {"a": "b"},
        "Config": [{"Subnet": "172.30.0.0/24"}, {"Subnet": "fd00:0030::/64"}],
    });
    let body = json!({"Name": "app", "EnableIPv6": true, "IPAM": ipam});
    for (host, name) in hosts.iter().zip(["first", "second"]) {
        call(host, "201", "POST /networks/create", &body)?;
        call(host, "409", "POST /networks/create", &body)?;
        serve(
            host,
            name,
            &["--network", "app", "-p", "8080:80", "--expose", "53/udp"],
        )?;
    }
    for (host, name) in hosts.iter().zip(["first", "second"]) {
        let network = inspected(host, "network", "app")?;
        ensure!(
            network["IPAM"] == ipam && network["Scope"] == "local",
            "{network:#}"
        );
        ensure!(
            docker(host, &["network", "ls", "-qf", "name=^app$"])?
                .lines()
                .count()
                == 1
        );
        let page = format!("the-{name}");
        for target in ["172.30.0.2", &page, "172.30.0.1:8080", "[fd00:30::1]:8080"] {
            expect_page(host, name, target, &page)?;
        }
    }
    let foreign = field(&inspected(&hosts[1], "network", "app")?, "Id")?;
    docker_fails(&hosts[0], &["network", "rm", &foreign], "not found")
}

fn check_endpoint(host: &Host) -> Result<()> {
    let found = settings(host, "first")?;
    let bindings = ["0.0.0.0", "::"].map(|ip| json!({"HostIp": ip, "HostPort": "8080"}));
    ensure!(
        found["Ports"] == json!({"53/udp": null, "80/tcp": bindings}),
        "{found:#}"
    );
    let endpoint = &found["Networks"]["app"];
    let mac = docker(host, &["exec", "first", "cat", "/sys/class/net/eth0/address"])?;
    ensure!(endpoint["MacAddress"] == mac.trim(), "{endpoint:#}");
    ensure!(
        endpoint["Gateway"] == "172.30.0.1" && endpoint["DNSNames"][2] == "the-first",
        "{endpoint:#}"
    );
    let id = field(&inspected(host, "container", "first")?, "Id")?;
    let network = inspected(host, "network", "app")?;
    ensure!(
        network["Containers"][&id]["EndpointID"] == field(endpoint, "EndpointID")?,
        "{network:#}"
    );
    Ok(())
}

fn check_default_bridge(host: &Host) -> Result<()> {
    let create = [
        "service",
        "create",
        "-d",
        "--init",
        "--name",
        "task",
        "--network",
        "bridge",
    ];
    let place = [
        "--constraint",
        "node.hostname==one",
        "busybox:1",
        "sh",
        "-c",
        SERVER,
    ];
    docker(host, &[&create[..], &place].concat())?;
    serve(host, "left", &[])?;
    serve(host, "right", &["--add-host", "outside:host-gateway"])?;
    let left = settings(host, "left")?;
    expect_page(host, "right", &field(&left, "IPAddress")?, "the-left")?;
    let bridge = inspected(host, "network", "bridge")?;
    let gateway = field(&bridge["IPAM"]["Config"][0], "Gateway")?;
    ensure!(left["Gateway"] == gateway, "{left:#}");
    expect_page(host, "right", &format!("{gateway}:8080"), "the-first")?;
    expect_page(host, "right", "outside:8080", "the-first")?;

    host.wait_running("task", 1)?;
    let service = inspected(host, "service", "task")?;
    ensure!(
        service["Spec"]["TaskTemplate"]["Networks"][0]["Target"] == "bridge",
        "{service:#}"
    );
    let task = docker(host, &["ps", "-qf", "is-task=true"])?;
    let page = until("the task's server", WAIT_TIMEOUT, || {
        fetch(host, task.trim(), "127.0.0.1")
    })?;
    ensure!(!page.is_empty());
    expect_refused(host, "left", &field(&settings(host, task.trim())?, "IPAddress")?)?;
    expect_refused(host, task.trim(), &field(&left, "IPAddress")?)
}

fn check_isolated_network(host: &Host) -> Result<()> {
    let option = "com.docker.network.bridge.enable_icc=false";
    docker(host, &["network", "create", "-o", option, "closed"])?;
    let mut address = String::new();
    for name in ["left", "right"] {
        docker(host, &["network", "connect", "closed", name])?;
        address = field(&settings(host, name)?["Networks"]["closed"], "IPAddress")?;
        expect_page(host, name, &address, &format!("the-{name}"))?;
    }
    expect_refused(host, "left", &address)
}

fn check_network_of_stopped_container(host: &Host) -> Result<()> {
    let error = call(host, "403", "DELETE /networks/app", &Value::Null)?;
    ensure!(
        field(&error, "message")?.contains("has active endpoints"),
        "{error}"
    );
    docker(host, &["stop", "first"])?;
    let stopped = settings(host, "first")?;
    ensure!(
        stopped["Ports"] == json!({}) && stopped["Networks"]["app"]["IPAddress"] == "",
        "{stopped:#}"
    );
    docker(host, &["network", "rm", "app"])?;
    docker_fails(host, &["start", "first"], "network app not found")?;
    docker(host, &["network", "disconnect", "app", "first"])?;
    ensure!(settings(host, "first")?["Networks"] == json!({}));
    docker(host, &["network", "connect", "bridge", "first"])?;
    docker(host, &["start", "first"])?;
    expect_page(host, "right", "outside:8080", "the-first")
}

fn check_service_on_host_network(host: &Host) -> Result<()> {
    let file = host.dir().join("stack.yaml");
    let stack = json!({
        "version": "3.8",
        "services": {"exporter": {"image": "busybox:1", "init": true, "command": "sleep 1000", "networks": ["node"]}},
        "networks": {"node": {"external": true, "name": "host"}},
    });
    std::fs::write(&file, stack.to_string())?;
    docker(
        host,
        &["stack", "deploy", "-c", &file.display().to_string(), "watch"],
    )?;
    host.wait_running("watch_exporter", 1)?;
    let service = inspected(host, "service", "watch_exporter")?;
    ensure!(
        service["Spec"]["TaskTemplate"]["Networks"][0]["Target"] == "host",
        "{service:#}"
    );
    Ok(())
}

#[test]
fn a_port_on_the_ipv4_wildcard_is_not_published_on_ipv6() -> Result<()> {
    let host = Host::with_busybox("wildcard")?;
    let run = "run -d --name web --stop-signal KILL -p 0.0.0.0:8080:80 -p 8081:80 busybox:1 httpd -f -h /etc";
    docker(&host, &run.split(' ').collect::<Vec<_>>())?;
    let ports = docker(&host, &["port", "web", "80"])?;
    let mut ports: Vec<_> = ports.lines().collect();
    ports.sort_unstable();
    ensure!(
        ports == ["0.0.0.0:8080", "0.0.0.0:8081", "[::]:8081"],
        "{ports:?}"
    );
    let responds = |address: &str| {
        let url = format!("http://{address}/passwd");
        let output = host.command("curl").args(["-gfs", "-m", "5", &url]).output();
        output.is_ok_and(|output| output.status.success())
    };
    until("the ports to respond", WAIT_TIMEOUT, || {
        ensure!(
            responds("127.0.0.1:8080") && responds("[::1]:8081"),
            "no response"
        );
        Ok(())
    })?;
    ensure!(!responds("[::1]:8080"), "the port is open on IPv6");
    docker(&host, &["rm", "-f", "web"])?;
    host.finish()
}
