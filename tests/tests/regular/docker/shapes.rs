//! Responses have the same keys and value types as Docker's.
//!
//! `shapes.json` records Docker 26.1.5's responses to its CLI, to Compose, and to the calls of Traefik,
//! Portainer and Prometheus. Each value is given by its type, and `*` matches any key. Values that Docker
//! omitted or left empty are not required.

use super::{docker, request};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::Host;

const SHAPES: &str = include_str!("shapes.json");

#[test]
fn responses_match_docker_shapes() -> Result<()> {
    let host = Host::with_busybox("shapes")?;
    let exec = one_of_each(&host)?;
    let node = host.shoal(&["node", "ls", "--quiet"])?;
    let shapes: serde_json::Map<String, Value> = serde_json::from_str(SHAPES)?;
    let mut missing = Vec::new();
    for (call, shape) in &shapes {
        let path = call.trim_start_matches("GET ");
        let name = match path.split('/').nth(1).unwrap_or_default() {
            "containers" => "web",
            "exec" => &exec,
            "images" => "busybox:1",
            "networks" => "back",
            "nodes" => node.trim(),
            "services" => "api",
            "volumes" => "data",
            _ => "",
        };
        let query = if path.ends_with("/stats") { "?stream=0" } else { "" };
        let address = format!("http://docker/v1.45{}{query}", path.replace("{}", name));
        let found = request(&host, "200", &[&address])?;
        let found: Value = serde_json::from_str(&found).with_context(|| format!("{address}: {found}"))?;
        compare(path, shape, &found, &mut missing);
    }
    ensure!(
        missing.is_empty(),
        "responses differ from Docker's:\n{}",
        missing.join("\n")
    );
    docker(&host, &["rm", "-f", "web"])?;
    host.finish()
}

/// Creates one object of each kind and returns the id of an exec.
fn one_of_each(host: &Host) -> Result<String> {
    docker(host, &["network", "create", "--label", "a=b", "back"])?;
    docker(host, &["volume", "create", "--label", "a=b", "data"])?;
    let run = [
        "run",
        "-d",
        "--init",
        "--name",
        "web",
        "--label",
        "a=b",
        "--network",
        "back",
        "-p",
        "8080:80",
        "-v",
        "data:/data",
        "busybox:1",
        "sleep",
        "1000",
    ];
    docker(host, &run)?;
    for kind in ["secret", "config"] {
        let file = host.dir().join(kind);
        std::fs::write(&file, "x")?;
        docker(host, &[kind, "create", kind, &file.display().to_string()])?;
    }
    let service = [
        "service",
        "create",
        "-q",
        "--name",
        "api",
        "--secret",
        "secret",
        "-p",
        "8081:80",
        "busybox:1",
        "sleep",
        "1000",
    ];
    docker(host, &service)?;
    let exec = request(
        host,
        "201",
        &[
            "-X",
            "POST",
            "-d",
            "{\"Cmd\":[\"true\"]}",
            "http://docker/containers/web/exec",
        ],
    )?;
    let exec: Value = serde_json::from_str(&exec)?;
    let exec = exec["Id"].as_str().context("no exec")?;
    Ok(exec.to_owned())
}

fn compare(path: &str, shape: &Value, found: &Value, missing: &mut Vec<String>) {
    let mut differs = |expected: &str| missing.push(format!("{path}: expected {expected}, found {found}"));
    match (shape, found) {
        // Go may omit an empty value on either side.
        (Value::Null, _) | (_, Value::Null) => {}
        (Value::String(kind), found) => {
            let matches = match kind.as_str() {
                "bool" => found.is_boolean(),
                "number" => found.is_number(),
                _ => found.is_string(),
            };
            if !matches {
                differs(kind);
            }
        }
        (Value::Array(shapes), Value::Array(items)) => {
            if let Some(shape) = shapes.first() {
                for item in items {
                    compare(&format!("{path}[]"), shape, item, missing);
                }
            }
        }
        (Value::Object(shapes), Value::Object(fields)) => {
            if let Some(shape) = shapes.get("*") {
                for (name, field) in fields {
                    compare(&format!("{path}.{name}"), shape, field, missing);
                }
                return;
            }
            for (name, shape) in shapes {
                match fields.get(name) {
                    Some(field) => compare(&format!("{path}.{name}"), shape, field, missing),
                    None if shape.is_null() => {}
                    None => missing.push(format!("{path}.{name}: is missing")),
                }
            }
        }
        (Value::Array(_), _) => differs("a list"),
        (Value::Object(_), _) => differs("an object"),
        (Value::Bool(_) | Value::Number(_), _) => differs("a shape"),
    }
}
