//! Installs the last commit with the `cargo install` command of `docs/installing.md`, and deploys a stack.
//!
//! It compiles everything again, so only `make test-release` runs it. Later runs reuse the dependencies in
//! `target/tmp/install`.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, until};
use std::{fs, path::Path, process::Command};

const STACK: &str = "
services:
  web:
    image: busybox:1
    command: [sh, -c, 'mkdir /www; echo installed > /www/index.html; exec httpd -f -p 80 -h /www']
    ports: ['8080:80']
    stop_signal: KILL
";

#[test]
fn programs_from_cargo_install_deploy_a_stack() -> Result<()> {
    let prefix = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    cargo_install(prefix.path())?;
    let mut host = Host::new("install", HostOptions::default())?;
    host.install_programs(&prefix.path().join("bin"))?;
    host.start_daemon()?;
    host.load_busybox()?;
    let file = host.dir().join("compose.yaml");
    fs::write(&file, STACK)?;
    host.shoal(&["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    until("the page", WAIT_TIMEOUT, || {
        let page = host.run("curl", "-sSf http://127.0.0.1:8080/")?;
        ensure!(page == "installed\n", "{page}");
        Ok(())
    })?;
    let log = host.daemon_log();
    let first = log.lines().find(|line| line.contains("starting shoald"));
    ensure!(
        first.is_some_and(|line| line.contains(env!("CARGO_PKG_VERSION"))),
        "{log}"
    );
    host.finish()
}

fn cargo_install(prefix: &Path) -> Result<()> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let page = fs::read_to_string(repository.join("docs/installing.md"))?;
    let args = page.lines().find_map(|line| line.strip_prefix("cargo install "));
    let args = args
        .context("the page has no `cargo install` command")?
        .split(' ');
    let url = format!("file://{}", repository.display());
    // The packages share one build directory, so that their dependencies are compiled once.
    let target_dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("install");
    if target_dir.exists() {
        // Cargo would reuse the build scripts and libraries of an earlier commit.
        let status = Command::new(env!("CARGO"))
            .args(["clean", "--workspace", "--target-dir"])
            .arg(&target_dir)
            .status()?;
        ensure!(status.success(), "cannot clean {}", target_dir.display());
    }
    let output = Command::new(env!("CARGO"))
        .args(["install", "--debug", "--root"])
        .arg(prefix)
        .args(args.map(|word| if word == "URL" { &url } else { word }))
        .env("CARGO_TARGET_DIR", target_dir)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
