//! Runs the README's quick start verbatim.
//!
//! The fenced block under "Use it" is typed line by line at a terminal, and later lines use what `make
//! install` installed. `cargo` is a stub, since the binaries are already built. A line whose comment mentions
//! Ctrl-C is interrupted, a container shell is left with `exit`, and a fetched page must have the expected
//! content.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, InteractiveShell, dist, document, script};
use std::{fs, path::Path};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Number of log lines to wait for before Ctrl-C.
const ENOUGH_LINES: usize = 3;

/// Returns the lines of the first fenced block under a heading.
fn block<'a>(page: &'a str, heading: &str) -> Result<Vec<&'a str>> {
    let (_, section) = page
        .split_once(&format!("\n{heading}\n"))
        .context("no such heading")?;
    let (_, rest) = section.split_once("\n```\n").context("no block")?;
    let (block, _) = rest.split_once("\n```").context("the block has no end")?;
    Ok(block.lines().filter(|line| !line.trim().is_empty()).collect())
}

/// Text on the example's page when its counter works.
const PAGE: &str = "Visit ";

/// Creates a stub `cargo` that accepts only the README's build commands.
fn cargo(dir: &Path) -> Result<()> {
    fs::create_dir(dir)?;
    script(
        "#!/bin/sh\ncase \"$*\" in\n'xtask build' | 'xtask image') ;;\n*) exit 1 ;;\nesac\n",
        &dir.join("cargo"),
    )
}

#[test]
fn readme_quick_start_works() -> Result<()> {
    let host = Host::new("readme", HostOptions::default())?;
    let stubs = host.dir().join("made");
    let root = host.dir().join("root");
    cargo(&stubs)?;
    let bin = root.join("usr/local/bin");
    let path = [bin.display(), stubs.display()]
        .map(|dir| dir.to_string())
        .join(":");
    let environment = [
        ("PATH", format!("{path}:{}", std::env::var("PATH")?)),
        ("CARGO", stubs.join("cargo").display().to_string()),
        ("DESTDIR", root.display().to_string()),
        ("PREFIX", "/usr/local".to_owned()),
        ("PROGRAMS", dist().join("dev").display().to_string()),
        ("SHOAL_STATE_DIR", host.state_dir().display().to_string()),
        ("SHOAL_RUN_DIR", host.run_dir().display().to_string()),
    ];
    // The commands must find the daemon of `dev up` without help from the test's environment.
    let mut shell = InteractiveShell::new(&host, ROOT, &environment)?;
    shell.line("unset SHOAL_HOST")?;
    let readme = document("README.md")?;
    let lines = block(&readme, "## Use it")?;
    ensure!(lines.len() > 5, "{lines:?}");
    for line in lines {
        let (code, output) = type_line(&mut shell, line).with_context(|| line.to_owned())?;
        ensure!(code == 0, "{line}: exit code {code}\n{output}");
        ensure!(
            !line.starts_with("curl ") || output.contains(PAGE),
            "{line}\n{output}"
        );
        if line.starts_with("make install") {
            let (_, used) = shell.line("command -v shoal shoald")?;
            let expected = ["shoal", "shoald"].map(|name| bin.join(name).display().to_string());
            ensure!(
                expected.iter().all(|path| used.lines().any(|line| line == path)),
                "{used}"
            );
        }
    }
    drop(shell);
    host.finish_bare()
}

fn type_line(shell: &mut InteractiveShell, line: &str) -> Result<(i32, String)> {
    let (command, comment) = line.split_once('#').unwrap_or((line, ""));
    if comment.contains("Ctrl-C") {
        shell.send_line(line)?;
        shell.wait_for("\n", ENOUGH_LINES + 1)?;
        let (code, output) = shell.interrupt()?;
        // A shell reports SIGINT as 128 + 2.
        return Ok((if code == 130 { 0 } else { code }, output));
    }
    if command.contains(" -it ") && command.trim_end().ends_with(" sh") {
        shell.send_line(line)?;
        // Input typed before the inner shell has its terminal would be lost.
        shell.wait_for("# ", line.matches("# ").count() + 1)?;
        shell.send_line("echo in-$((40 + 2))")?;
        shell.wait_for("in-42", 1)?;
        return shell.line("exit");
    }
    shell.line(line)
}
