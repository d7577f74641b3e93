//! Replays the API calls of Portainer 2.23, which is not packaged: its snapshot, forms, console and
//! "Recreate".
//!
//! Paths, order and bodies follow what its server and UI send, including empty fields. Unlike Docker's CLI,
//! it sends responses back as requests.

use super::{call, docker, get_json, request};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, WAIT_TIMEOUT, text, until};

#[test]
fn portainer_shows_and_manages_a_node() -> Result<()> {
    let host = Host::with_busybox("portainer")?;
    let network = json!({
        "Name": "back", "Driver": "bridge", "CheckDuplicate": true, "Internal": false, "Attachable": false,
        "EnableIPv6": false, "IPAM": {"Driver": "default", "Config": []}, "Labels": {}, "Options": {},
    });
    call(&host, "201", "POST /networks/create", &network)?;
    let volume = json!({"Name": "data", "Driver": "local", "DriverOpts": {}});
    call(&host, "201", "POST /volumes/create", &volume)?;
    service_pages(&host)?;
    for network in ["bridge", "back", "host"] {
        let id = container_form(&host, network)?;
        snapshot(&host)?;
        container_pages(&host, &id)?;
        let id = recreate(&host, &id).with_context(|| format!("in the network {network}"))?;
        call(
            &host,
            "204",
            &format!("DELETE /containers/{id}?v=1&force=true"),
            &Value::Null,
        )?;
    }
    host.finish()
}

/// Replays the calls of Portainer's environment snapshot, and checks one value that it reads from each
/// response.
fn snapshot(host: &Host) -> Result<()> {
    for (path, pointer, expected) in [
        ("/info", "/Swarm/ControlAvailable", json!(true)),
        ("/info", "/Plugins/Volume/0", json!("local")),
        ("/version", "/ApiVersion", json!("1.45")),
        ("/plugins", "", json!([])),
        ("/swarm", "/Spec/Name", json!("default")),
        ("/nodes", "/0/Description/Hostname", json!("portainer")),
        ("/services", "/0/Spec/Name", json!("api")),
        (r#"/tasks?filters={"service":["api"]}"#, "/0/Slot", json!(1)),
        ("/containers/json?all=1", "/0/Names/0", json!("/web")),
        ("/images/json", "/0/RepoTags/0", json!("busybox:1")),
        (
            r#"/volumes?filters={"dangling":["false"]}"#,
            "/Volumes/0/Name",
            json!("data"),
        ),
        (r#"/volumes?filters={"dangling":["true"]}"#, "/Volumes", json!([])),
        (
            r#"/networks?filters={"name":["back"]}"#,
            "/0/Driver",
            json!("bridge"),
        ),
        ("/secrets", "", json!([])),
        ("/configs", "", json!([])),
    ] {
        let response = get_json(host, path)?;
        ensure!(
            response.pointer(pointer) == Some(&expected),
            "{path} {pointer}: {response:#}"
        );
    }
    Ok(())
}

fn container_form(host: &Host, network: &str) -> Result<String> {
    let form = json!({
        "Image": "busybox:1", "Cmd": ["sh", "-c", "echo started; exec sleep 1000"], "Env": ["A=b"], "Labels": {},
        "User": "", "WorkingDir": "", "OpenStdin": false, "Tty": false, "Hostname": "", "Domainname": "", "MacAddress": "",
        "Volumes": {"/data": {}}, "ExposedPorts": {},
        "HostConfig": {
            "Binds": ["data:/data"], "NetworkMode": network, "Dns": [], "ExtraHosts": [], "RestartPolicy": {"Name": "no"},
            "Privileged": false, "Init": true, "Runtime": "", "Devices": [], "Sysctls": {}, "ShmSize": 64 << 20,
            "DeviceRequests": [], "NanoCpus": 0, "MemoryReservation": 0, "Memory": 0, "CapAdd": ["CHOWN", "KILL"],
            "CapDrop": ["SYS_ADMIN", "BLOCK_SUSPEND"], "PublishAllPorts": false, "PortBindings": {}, "AutoRemove": false,
        },
        "NetworkingConfig": {"EndpointsConfig": {network: {"IPAMConfig": {"IPv4Address": "", "IPv6Address": ""}}}},
    });
    let id = text(
        &call(host, "201", "POST /containers/create?name=web", &form)?,
        "Id",
    );
    call(host, "409", "POST /containers/create?name=web", &form)?;
    call(host, "204", &format!("POST /containers/{id}/start"), &json!({}))?;
    Ok(id)
}

fn container_pages(host: &Host, id: &str) -> Result<()> {
    until("the log", WAIT_TIMEOUT, || {
        let log = request(
            host,
            "200",
            &[&format!(
                "http://docker/containers/{id}/logs?stdout=1&stderr=1&tail=100"
            )],
        )?;
        ensure!(log.ends_with("started"), "{log}");
        Ok(())
    })?;
    let top = get_json(host, &format!("/containers/{id}/top"))?;
    ensure!(top["Processes"].to_string().contains("sleep 1000"), "{top:#}");
    for memory in [0, 64 << 20] {
        let limits =
            json!({"MemorySwap": -1, "MemoryReservation": 0, "Memory": memory, "NanoCpus": 500_000_000});
        call(host, "200", &format!("POST /containers/{id}/update"), &limits)?;
    }
    let stats = get_json(host, &format!("/containers/{id}/stats?stream=false"))?;
    ensure!(stats["memory_stats"]["limit"] == 64 << 20, "{stats:#}");
    let console = json!({
        "AttachStdin": true, "AttachStdout": true, "AttachStderr": true, "Tty": true, "User": "",
        "Cmd": ["sh", "-c", "echo $A | tee /data/file"],
    });
    let exec = text(
        &call(host, "201", &format!("POST /containers/{id}/exec"), &console)?,
        "Id",
    );
    let start = format!("http://docker/exec/{exec}/start");
    let output = request(host, "200", &["-d", r#"{"Tty":true,"Detach":false}"#, &start])?;
    ensure!(output == "b", "{output:?}");
    Ok(())
}

/// Recreates a container from its own `inspect` output and returns the new id.
fn recreate(host: &Host, id: &str) -> Result<String> {
    let old = get_json(host, &format!("/containers/{id}/json?size=1"))?;
    call(host, "204", &format!("POST /containers/{id}/stop"), &Value::Null)?;
    call(
        host,
        "204",
        &format!("POST /containers/{id}/rename?name=%2Fweb-old"),
        &Value::Null,
    )?;
    let networks = &old["NetworkSettings"]["Networks"];
    for endpoint in networks.as_object().context("no networks")?.values() {
        let line = format!("POST /networks/{}/disconnect", text(endpoint, "NetworkID"));
        call(host, "200", &line, &json!({"Container": id, "Force": true}))?;
    }
    let mut body = old["Config"].clone();
    body["HostConfig"] = old["HostConfig"].clone();
    body["NetworkingConfig"] = json!({ "EndpointsConfig": networks });
    let new = text(
        &call(host, "201", "POST /containers/create?name=%2Fweb", &body)?,
        "Id",
    );
    call(
        host,
        "204",
        &format!("POST /containers/{new}/start"),
        &Value::Null,
    )?;
    call(host, "204", &format!("DELETE /containers/{id}"), &Value::Null)?;
    let found = get_json(host, &format!("/containers/{new}/json?size=1"))?;
    for key in ["Name", "Config", "HostConfig", "Mounts"] {
        ensure!(
            found[key] == old[key],
            "{key}: {} became {}",
            old[key],
            found[key]
        );
    }
    ensure!(
        docker(host, &["exec", "web", "cat", "/data/file"])? == "b\n",
        "the volume was not reused"
    );
    Ok(new)
}

fn service_pages(host: &Host) -> Result<()> {
    let form = json!({
        "Name": "api", "Labels": {}, "Networks": [], "Mode": {"Replicated": {"Replicas": 1}},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "busybox:1", "Args": ["sh", "-c", "trap exit TERM; sleep 1000 & wait"], "Env": [], "Labels": {},
                "Mounts": [], "Configs": [], "Secrets": [],
            },
            "Placement": {"Constraints": [], "Preferences": []}, "Resources": {"Limits": {}, "Reservations": {}},
            "RestartPolicy": {"Condition": "any", "Delay": 5_000_000_000_u64, "MaxAttempts": 0, "Window": 0},
        },
        "UpdateConfig": {"Parallelism": 1, "Delay": 0, "FailureAction": "pause", "Order": "stop-first"},
        "EndpointSpec": {"Ports": []},
    });
    let id = text(&call(host, "201", "POST /services/create", &form)?, "ID");
    let first = text(&host.wait_running("api", 1)?[0], "ID");
    let service = get_json(host, &format!("/services/{id}"))?;
    let mut spec = service["Spec"].clone();
    spec["registryId"] = json!(1);
    spec["TaskTemplate"]["ForceUpdate"] = json!(1);
    spec["TaskTemplate"]["LogDriver"] = Value::Null;
    spec["EndpointSpec"]["Ports"] = json!([{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress", "$$hashKey": "object:7"}]);
    call(
        host,
        "200",
        &format!(
            "POST /services/{id}/update?version={}",
            service["Version"]["Index"]
        ),
        &spec,
    )?;
    host.wait_replaced("api", &first).map(drop)
}
