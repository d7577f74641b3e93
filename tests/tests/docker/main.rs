//! Docker's own client against a Shoal host: what its users type, and what they see.
//!
//! The client speaks to the host's socket alone, and keeps its logins in the host's folder.

mod alone;
mod bad_clients;
mod buildkit;
mod builds;
mod cluster;
mod compose;
mod containers;
mod discovery;
mod engine;
mod files;
mod outliving;
mod portainer;
mod remote;
mod shapes;
mod suite;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use shoal_tests::{Host, dist, json_lines};
use std::{
    ffi::OsStr,
    io::Write,
    path::PathBuf,
    process::{Command, Output, Stdio},
};

/// A program that speaks Docker's API, ready to run.
fn api_command(host: &Host, program: impl AsRef<OsStr>) -> Command {
    let mut command = host.command(program);
    let socket = host.run_dir().join("docker.sock");
    // Debian's `docker` is there if the machine has none of its own.
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":");
    path.push(clients().join("docker/usr/bin"));
    command
        .env("PATH", path)
        .env("DOCKER_HOST", format!("unix://{}", socket.display()))
        .env("DOCKER_CONFIG", host.folder().join("docker"))
        // Whatever plugins the machine has: those are tried where they are meant.
        .env("DOCKER_BUILDKIT", "0")
        .stdin(Stdio::null());
    command
}

/// `docker` with these words, ready to run.
fn docker_command(host: &Host, words: &[&str]) -> Command {
    let mut command = api_command(host, "docker");
    command.args(words);
    command
}

/// What `cargo xtask clients` has installed, else the machine's own program of this name.
fn client(path: &str, name: &str) -> PathBuf {
    let installed = clients().join(path);
    match installed.exists() {
        true => installed,
        false => name.into(),
    }
}

fn clients() -> PathBuf {
    dist().join("../clients")
}

/// Whether `cargo xtask clients` has reported that no package brings this program to this machine.
fn is_unavailable(name: &str) -> bool {
    clients().join(name).join("unavailable").exists()
}

fn compose_program() -> PathBuf {
    let wheel = clients().join("compose/packages/compose/docker-compose");
    match wheel.exists() {
        true => wheel,
        false => client("compose/conda/bin/docker-compose", "docker-compose"),
    }
}

fn output_of(host: &Host, words: &[&str], input: &[u8]) -> Result<Output> {
    let mut command = docker_command(host, words);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .context("cannot run docker: `cargo xtask clients` installs it")?;
    // A client that reads nothing closes its end.
    drop(child.stdin.take().context("no input")?.write_all(input));
    Ok(child.wait_with_output()?)
}

/// Runs `docker`, which must succeed, and gives its standard output.
fn docker(host: &Host, words: &[&str]) -> Result<String> {
    docker_with(host, words, b"")
}

fn docker_with(host: &Host, words: &[&str], input: &[u8]) -> Result<String> {
    let output = output_of(host, words, input)?;
    if !output.status.success() {
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        bail!(
            "docker {}: {}\n{said}\n{}",
            words.join(" "),
            output.status,
            host.daemon_log()
        );
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs `docker`, which must fail and say this.
fn docker_fails(host: &Host, words: &[&str], expect: &str) -> Result<()> {
    let output = output_of(host, words, b"")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && said.contains(expect),
        "docker {}: {}, expected {expect:?}, found {said}",
        words.join(" "),
        output.status
    );
    Ok(())
}

/// The rows of a listing.
fn rows(host: &Host, words: &[&str]) -> Result<Vec<Value>> {
    json_lines(&docker(host, &[words, &["--format", "{{json .}}"]].concat())?)
}

/// What `inspect` says of one thing.
fn inspected(host: &Host, kind: &str, name: &str) -> Result<Value> {
    let all: Value = serde_json::from_str(&docker(host, &[kind, "inspect", name])?)?;
    all.get(0).cloned().with_context(|| format!("{all:#}"))
}

/// One request as a client makes it that is not Docker's, with the status that it must have; gives the body.
fn request(host: &Host, status: &str, words: &[&str]) -> Result<String> {
    let socket = host.run_dir().join("docker.sock");
    let mut command = host.command("curl");
    command
        .args(["-s", "-w", "\n%{http_code}", "--unix-socket"])
        .arg(socket)
        .args(words);
    let said = String::from_utf8(command.output()?.stdout)?;
    let (body, found) = said.rsplit_once('\n').context("no status")?;
    ensure!(
        found == status,
        "{words:?}: expected {status}, found {found}: {body}"
    );
    Ok(body.trim_end().to_owned())
}

/// Sends `METHOD /path` with a JSON body unless that is null; gives the answer's JSON, or null if it is empty.
fn call(host: &Host, status: &str, line: &str, body: &Value) -> Result<Value> {
    let (method, path) = line.split_once(' ').context("no method")?;
    let (address, text) = (
        format!("http://docker{}", path.replace('"', "%22")),
        body.to_string(),
    );
    let mut words = vec!["--globoff", "--max-time", "30", "-X", method, &address];
    if !body.is_null() {
        words.extend(["-H", "Content-Type: application/json", "-d", &text]);
    }
    match request(host, status, &words)?.as_str() {
        "" => Ok(Value::Null),
        answer => serde_json::from_str(answer).with_context(|| format!("{line}: {answer}")),
    }
}

fn get_json(host: &Host, path: &str) -> Result<Value> {
    call(host, "200", &format!("GET {path}"), &Value::Null)
}
