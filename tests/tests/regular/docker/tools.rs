//! Replays the API calls of tools that are not available from a package registry.
//!
//! Each module follows one tool's sequence of calls and checks the fields that the tool reads.

mod autoheal;
mod cronjob;
mod dive;
mod observers;
mod watchtower;

use super::{call, docker, docker_with, get_json};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, WAIT_TIMEOUT};
use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
};

/// Prints a line, then waits. Exits at once on SIGTERM.
const IDLE: [&str; 3] = ["sh", "-c", "trap exit TERM; echo ready; sleep 1000 & wait"];

#[test]
fn container_tools() -> Result<()> {
    let host = Host::with_busybox("tools")?;
    observers::replay(&host).context("docker-gen and Dozzle")?;
    watchtower::replay(&host).context("Watchtower")?;
    dive::replay(&host).context("dive")?;
    host.finish()
}

#[test]
fn service_tools() -> Result<()> {
    let host = Host::with_busybox("service-tools")?;
    autoheal::replay(&host).context("autoheal")?;
    cronjob::replay(&host).context("swarm-cronjob")?;
    host.finish()
}

/// The body of a streamed response.
struct ResponseStream(BufReader<UnixStream>);

impl ResponseStream {
    /// Sends a GET request and returns once the headers have arrived. HTTP/1.0 avoids chunked encoding.
    fn open(host: &Host, path: &str) -> Result<Self> {
        let mut socket = UnixStream::connect(host.external_path(&host.run_dir().join("docker.sock")))?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(socket, "GET {} HTTP/1.0\r\n\r\n", path.replace('"', "%22"))?;
        let mut stream = Self(BufReader::new(socket));
        let status = stream.line()?;
        ensure!(status.contains(" 200 "), "{path}: {status}");
        while stream.line()? != "\r\n" {}
        Ok(stream)
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line)? > 0, "the response ended");
        Ok(line)
    }

    fn json(&mut self) -> Result<Value> {
        Ok(serde_json::from_str(&self.line()?)?)
    }
}

/// Starts a container that runs `IDLE`, and returns its id.
fn run_idle(host: &Host, flags: &str, image: &str) -> Result<String> {
    let flags: Vec<&str> = flags.split(' ').collect();
    let id = docker(host, &[&["run", "-d"], &flags[..], &[image], &IDLE].concat())?;
    Ok(id.trim().to_owned())
}

fn build(host: &Host, tag: &str, dockerfile: &str) -> Result<()> {
    docker_with(host, &["build", "-t", tag, "-"], dockerfile.as_bytes()).map(drop)
}

fn inspect(host: &Host, id: &str) -> Result<Value> {
    get_json(host, &format!("/containers/{id}/json"))
}

fn list(host: &Host, path: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(get_json(host, path)?)?)
}

/// Sends `METHOD /path` without a body, and expects 204.
fn act(host: &Host, line: &str) -> Result<()> {
    call(host, "204", line, &Value::Null).map(drop)
}
