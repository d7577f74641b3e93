//! The dashboard in Chromium, on a laptop beside a cluster of three managers.
//!
//! The cases are in `dashboard.test.js`. They use the laptop's CLI, and kill one of the daemons. Their screenshots are
//! kept in `target/screenshots`.

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value};
use shoal_tests::{Host, Lan, clients, cluster, dist, finish, folder_store};
use std::{path::Path, process::Command};

/// Time limit for all cases, in the syntax of timeout(1).
const TIMEOUT: &str = "10m";

#[test]
fn a_browser_operates_a_cluster() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    folder_store(&hosts)?;
    let laptop = lan.client("laptop")?;
    let context = hosts[0].shoal(&["cluster", "client-cert", "--name", "alice"])?;
    laptop.write_file("/srv/context.toml", context)?;

    let output = cases(&laptop, &hosts)?.output()?;
    let report = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}\n{report}", output.status);
    let saved = dist().join("../screenshots");
    std::fs::create_dir_all(&saved)?;
    for file in std::fs::read_dir(laptop.dir().join("screenshots"))? {
        let file = file?;
        std::fs::copy(file.path(), saved.join(file.file_name()))?;
    }

    for host in &mut hosts {
        if host.shoal(&["image", "ls"]).is_err() {
            host.wait_daemon()?;
            host.start_daemon()?;
        }
    }
    laptop.finish_bare()?;
    finish(hosts)
}

/// Returns the command that runs the cases on the laptop.
fn cases(laptop: &Host, managers: &[Host]) -> Result<Command> {
    let installed = |path| {
        let found = clients().join(path).canonicalize();
        found.with_context(|| format!("{path} is missing: run `cargo xtask clients`"))
    };
    let mut daemons = Map::new();
    for host in managers {
        daemons.insert(host.name().to_owned(), host.daemon_pid()?.into());
    }
    let mut command = laptop.command("timeout");
    command
        .arg(TIMEOUT)
        .arg(installed("node/runtime/bin/node")?)
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/dashboard/dashboard.test.js"))
        .env_remove("SHOAL_HOST")
        .env("NODE_PATH", installed("dashboard/node_modules")?)
        .env("HOME", laptop.dir())
        .env("TEST_CLI", dist().join("dev/shoal"))
        .env("TEST_CONTEXT", "/srv/context.toml")
        .env("TEST_DAEMONS", Value::Object(daemons).to_string());
    Ok(command)
}
