//! Responses that strict clients depend on: version checks, typed models and exact messages.

use super::{call, docker, get_json, request};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, SLEEP};
use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
    time::{Duration, Instant},
};

/// Deadline for a sample. One arrives every second.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn responses_satisfy_strict_clients() -> Result<()> {
    let host = Host::with_busybox("strict")?;
    versions(&host)?;
    stats_follow_restarts(&host)?;
    swarm_objects(&host)?;
    host.finish()
}

fn versions(host: &Host) -> Result<()> {
    let version = get_json(host, "/v1.32.0/version")?;
    ensure!(version["Version"] == "26.1.5+shoal", "{version:#}");
    let own = &version["Components"][1];
    ensure!(
        own["Name"] == "Shoal" && own["Version"] == env!("CARGO_PKG_VERSION"),
        "{own:#}"
    );
    ensure!(get_json(host, "/info")?["ServerVersion"] == version["Version"]);
    let head = request(host, "200", &["--include", "http://docker/_ping"])?;
    ensure!(head.contains("\r\nApi-Version: 1.45\r\n"), "{head}");
    Ok(())
}

fn stats_follow_restarts(host: &Host) -> Result<()> {
    let create = ["create", "--pull=never", "--name", "web", "busybox:1"];
    docker(host, &[&create[..], &SLEEP].concat())?;
    call(host, "400", "GET /containers/web/stats?one-shot=1", &Value::Null)?;
    let mut socket = UnixStream::connect(host.external_path(&host.run_dir().join("docker.sock")))?;
    socket.set_read_timeout(Some(SAMPLE_TIMEOUT))?;
    socket.write_all(b"GET /containers/web/stats HTTP/1.0\r\n\r\n")?;
    let mut lines = BufReader::new(socket).lines();
    // Returns the first sample in that state, or `None` if the stream ends before.
    let mut await_sample = |is_running: bool| -> Result<Option<Value>> {
        let deadline = Instant::now() + SAMPLE_TIMEOUT;
        for line in lines.by_ref() {
            let line = line?;
            ensure!(Instant::now() < deadline, "last line: {line}");
            if line.starts_with('{') {
                let sample: Value = serde_json::from_str(&line)?;
                if (sample["memory_stats"] != json!({})) == is_running {
                    return Ok(Some(sample));
                }
            }
        }
        Ok(None)
    };
    await_sample(false)?.context("no sample before the start")?;
    docker(host, &["start", "web"])?;
    let sample = await_sample(true)?.context("no sample after the start")?;
    let counters = &sample["memory_stats"]["stats"];
    let is_complete =
        counters["hierarchical_memory_limit"].is_u64() || counters["workingset_refault"].is_u64();
    ensure!(is_complete, "{sample:#}");
    docker(host, &["pause", "web"])?;
    call(host, "409", "POST /containers/web/start", &Value::Null)?;
    docker(host, &["unpause", "web"])?;
    call(host, "304", "POST /containers/web/start", &Value::Null)?;
    docker(host, &["stop", "-t", "0", "web"])?;
    await_sample(false)?.context("no sample after the stop")?;
    docker(host, &["rm", "web"])?;
    ensure!(await_sample(true)?.is_none());
    Ok(())
}

fn swarm_objects(host: &Host) -> Result<()> {
    let pruned = call(host, "200", "POST /networks/prune", &Value::Null)?;
    ensure!(pruned == json!({"NetworksDeleted": null}), "{pruned}");
    let node = get_json(host, "/nodes")?[0].take();
    let managers = get_json(host, "/info")?["Swarm"]["RemoteManagers"].take();
    let expected = json!([{"NodeID": node["ID"], "Addr": node["ManagerStatus"]["Addr"]}]);
    ensure!(managers == expected, "{managers:#}");
    let id = node["ID"].as_str().context("no id")?;
    let version = &node["Version"]["Index"];
    let update = format!("POST /nodes/{id}/update?version={version}");
    let error = call(host, "400", &update, &json!({"Role": "manager", "Name": "other"}))?;
    ensure!(error.to_string().contains("Name"), "{error}");
    call(host, "200", &update, &json!({"Role": "manager", "Name": ""}))?;

    for kind in ["secret", "config"] {
        let create = format!("POST /{kind}s/create");
        let spec = json!({"Name": "key", "Data": "eA==\n"});
        call(host, "201", &create, &spec)?;
        let error = call(host, "409", &create, &spec)?;
        let expected = format!("rpc error: code = AlreadyExists desc = {kind} key already exists");
        ensure!(error["message"] == expected, "{error}");
        let version = get_json(host, &format!("/{kind}s/key"))?["Version"]["Index"].take();
        let update = format!("POST /{kind}s/key/update?version={version}");
        call(host, "400", &update, &json!({"Name": "other"}))?;
        call(
            host,
            "200",
            &update,
            &json!({"Name": "key", "Labels": {"a": "b"}}),
        )?;
    }
    Ok(())
}
