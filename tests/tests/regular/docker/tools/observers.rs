//! docker-gen and Dozzle keep a list of containers up to date from the event stream.
//!
//! docker-gen reads addresses and ports for a proxy's configuration. Dozzle follows logs and statistics.

use super::{ResponseStream, act, docker, inspect, list, run_idle};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, text};
use std::{io::Read, net::Ipv4Addr};

pub(super) fn replay(host: &Host) -> Result<()> {
    docker(host, &["network", "create", "proxy"])?;
    let mut events = ResponseStream::open(host, r#"/events?filters={"type":["container"]}"#)?;
    let flags = "--name site --network proxy --expose 80 -e VIRTUAL_HOST=site.test -l group=web -m 64m";
    let id = run_idle(host, flags, "busybox:1")?;
    expect_events(&mut events, &id, &["create", "start"])?;
    read_upstream(host, &id)?;
    read_log_and_stats(host, &id)?;
    // docker-gen makes its proxy reload with a numeric signal.
    act(host, &format!("POST /containers/{id}/kill?signal=1"))?;
    expect_events(&mut events, &id, &["kill"])?;
    act(host, &format!("POST /containers/{id}/stop"))?;
    // Docker emits these two events concurrently.
    expect_events(&mut events, &id, &["kill"])?;
    let mut actions = [text(&events.json()?, "Action"), text(&events.json()?, "Action")];
    actions.sort();
    ensure!(actions == ["die", "stop"], "{actions:?}");
    act(host, &format!("DELETE /containers/{id}"))?;
    expect_events(&mut events, &id, &["destroy"])
}

/// Checks the next events, in the legacy fields that docker-gen reads and the current ones that Dozzle reads.
fn expect_events(events: &mut ResponseStream, id: &str, actions: &[&str]) -> Result<()> {
    for action in actions {
        let event = events.json()?;
        let attributes = &event["Actor"]["Attributes"];
        let found = json!([
            [event["status"], event["id"], event["from"]],
            [
                event["Action"],
                event["Actor"]["ID"],
                attributes["name"],
                attributes["group"]
            ],
        ]);
        let expected = json!([[action, id, "busybox:1"], [action, id, "site", "web"]]);
        ensure!(found == expected, "expected {action}, found {event:#}");
    }
    Ok(())
}

fn read_upstream(host: &Host, id: &str) -> Result<()> {
    let listed = list(host, "/containers/json?all=1")?;
    ensure!(listed.len() == 1 && listed[0]["Id"] == id, "{listed:#?}");
    ensure!(listed[0]["Ports"] == json!([{"PrivatePort": 80, "Type": "tcp"}]));
    ensure!(text(&listed[0], "Command").starts_with("sh -c "), "{listed:#?}");
    let is_proxy = |network: &Value| network["Name"] == "proxy" && network["Internal"] == false;
    ensure!(list(host, "/networks")?.iter().any(is_proxy));
    let container = inspect(host, id)?;
    ensure!(container["Config"]["Env"][0] == "VIRTUAL_HOST=site.test");
    ensure!(container["Config"]["Hostname"].as_str() == id.get(..12));
    let settings = &container["NetworkSettings"];
    ensure!(settings["Ports"] == json!({"80/tcp": null}), "{settings:#}");
    for key in ["IPAddress", "Gateway"] {
        let address = text(&settings["Networks"]["proxy"], key).parse::<Ipv4Addr>();
        ensure!(address.is_ok(), "{key}: {settings:#}");
    }
    Ok(())
}

fn read_log_and_stats(host: &Host, id: &str) -> Result<()> {
    let query = "follow=1&stdout=1&stderr=1&tail=100&timestamps=1&since=1000000000.000000001";
    let mut log = ResponseStream::open(host, &format!("/containers/{id}/logs?{query}"))?;
    let mut header = [0; 8];
    log.0.read_exact(&mut header)?;
    let line = log.line()?;
    ensure!(
        header[0] == 1 && usize::from(header[7]) == line.len(),
        "{header:?}"
    );
    ensure!(line.ends_with("Z ready\n"), "{line}");
    // Dozzle computes the CPU load from each sample and the copy of its predecessor.
    let mut stats = ResponseStream::open(host, &format!("/containers/{id}/stats?stream=1"))?;
    let first = stats.json()?;
    let second = stats.json()?;
    ensure!(
        second["precpu_stats"] == first["cpu_stats"],
        "{first:#} {second:#}"
    );
    let system_time = |sample: &Value| sample["cpu_stats"]["system_cpu_usage"].as_u64();
    ensure!(system_time(&second) > system_time(&first), "{second:#}");
    ensure!(second["memory_stats"]["limit"] == 64 << 20, "{second:#}");
    ensure!(second["networks"]["eth0"]["rx_bytes"].is_u64(), "{second:#}");
    Ok(())
}
