//! Data that outlives its containers and its deletion: the trash, anonymous volumes and restores. Also what stays private.

mod anonymous;
mod privacy;
mod restores;
mod sqlite;
mod trash;

use anyhow::{Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, json_lines};

const FILE: &str = "/srv/shop/compose.yaml";

/// Runs a command that must succeed, and returns all its output.
fn said(host: &Host, line: &str) -> Result<String> {
    let output = host.shoal_output(&Vec::from_iter(line.split_whitespace()))?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "shoal {line}: {text}");
    Ok(text)
}

/// Runs a command that must succeed with `part` in its output.
fn says(host: &Host, line: &str, part: &str) -> Result<()> {
    let text = said(host, line)?;
    ensure!(
        text.contains(part),
        "expected {part:?} from shoal {line}, found {text}"
    );
    Ok(())
}

/// Runs a command that must fail with `part` in its error.
fn refuses(host: &Host, line: &str, part: &str) -> Result<()> {
    let output = host.shoal_output(&Vec::from_iter(line.split_whitespace()))?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(
        !output.status.success() && error.contains(part),
        "expected {part:?} from shoal {line}, found {}: {error}",
        output.status
    );
    Ok(())
}

/// Deploys the stack `shop`, and returns the output.
fn deploy(host: &Host, file: &str) -> Result<String> {
    host.write_file(FILE, file)?;
    said(host, &format!("stack deploy -c {FILE} shop"))
}

fn deleted(host: &Host) -> Result<Vec<Value>> {
    json_lines(&host.shoal(&["volume", "ls", "--deleted", "--format", "json"])?)
}

/// Runs a script in a container that has the volume at `/data`.
fn on_volume(host: &Host, volume: &str, script: &str) -> Result<String> {
    let mount = format!("{volume}:/data");
    host.shoal(&[
        "run",
        "--rm",
        "--network=none",
        "-v",
        &mount,
        "busybox:1",
        "sh",
        "-ec",
        script,
    ])
}
