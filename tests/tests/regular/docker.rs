//! Tests of Docker's CLI and other API clients against a Shoal host.
//!
//! Clients connect only to the test host's socket and store their credentials in the host's directory.

mod alone;
mod bad_clients;
mod buildkit;
mod builds;
mod cluster;
mod compose;
mod containers;
mod discovery;
mod driver_options;
mod engine;
mod events;
mod execs;
mod files;
mod interpolation;
mod lifecycles;
mod networks;
mod nodes;
mod options;
mod outliving;
mod portainer;
mod remote;
mod service_specs;
mod shapes;
mod stack_tasks;
mod strict_clients;
mod suite;
mod tools;
mod unkillable;
mod volumes;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use shoal_tests::{Host, api_command, client, compose_program, json_lines};
use std::{
    io::Write,
    process::{Command, Output, Stdio},
};

/// Returns a `docker` command with these arguments.
fn docker_command(host: &Host, args: &[&str]) -> Command {
    let mut command = api_command(host, "docker");
    command.args(args);
    command
}

fn docker_output(host: &Host, args: &[&str], input: &[u8]) -> Result<Output> {
    let mut command = docker_command(host, args);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .context("cannot run docker: `cargo xtask clients` installs it")?;
    // The write fails if the client does not read its stdin.
    drop(child.stdin.take().context("no input")?.write_all(input));
    Ok(child.wait_with_output()?)
}

/// Runs `docker`, which must succeed, and returns its stdout.
fn docker(host: &Host, args: &[&str]) -> Result<String> {
    docker_with(host, args, b"")
}

fn docker_with(host: &Host, args: &[&str], input: &[u8]) -> Result<String> {
    let output = docker_output(host, args, input)?;
    if !output.status.success() {
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        bail!(
            "docker {}: {}\n{printed}\n{}",
            args.join(" "),
            output.status,
            host.daemon_log()
        );
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs `docker`, which must fail with `expect` in its stderr.
fn docker_fails(host: &Host, args: &[&str], expect: &str) -> Result<()> {
    let output = docker_output(host, args, b"")?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && printed.contains(expect),
        "docker {}: {}, expected {expect:?}, found {printed}",
        args.join(" "),
        output.status
    );
    Ok(())
}

/// Returns the rows of a list command as JSON.
fn rows(host: &Host, args: &[&str]) -> Result<Vec<Value>> {
    json_lines(&docker(host, &[args, &["--format", "{{json .}}"]].concat())?)
}

/// Returns the output of `inspect` for one object.
fn inspected(host: &Host, kind: &str, name: &str) -> Result<Value> {
    let all: Value = serde_json::from_str(&docker(host, &[kind, "inspect", name])?)?;
    all.get(0).cloned().with_context(|| format!("{all:#}"))
}

/// Sends a request with curl, asserts its status, and returns the body.
fn request(host: &Host, status: &str, args: &[&str]) -> Result<String> {
    let socket = host.run_dir().join("docker.sock");
    let mut command = host.command("curl");
    command
        .args(["-s", "-w", "\n%{http_code}", "--unix-socket"])
        .arg(socket)
        .args(args);
    let printed = String::from_utf8(command.output()?.stdout)?;
    let (body, found) = printed.rsplit_once('\n').context("no status")?;
    ensure!(
        found == status,
        "{args:?}: expected {status}, found {found}: {body}"
    );
    Ok(body.trim_end().to_owned())
}

/// Sends `METHOD /path`, with a JSON body unless it is null. Returns the response's JSON, or null if it is
/// empty.
fn call(host: &Host, status: &str, line: &str, body: &Value) -> Result<Value> {
    let (method, path) = line.split_once(' ').context("no method")?;
    let address = format!("http://docker{}", path.replace('"', "%22"));
    let text = body.to_string();
    let mut args = vec!["--globoff", "--max-time", "30", "-X", method, &address];
    if !body.is_null() {
        args.extend(["-H", "Content-Type: application/json", "-d", &text]);
    }
    match request(host, status, &args)?.as_str() {
        "" => Ok(Value::Null),
        response => serde_json::from_str(response).with_context(|| format!("{line}: {response}")),
    }
}

fn get_json(host: &Host, path: &str) -> Result<Value> {
    call(host, "200", &format!("GET {path}"), &Value::Null)
}
