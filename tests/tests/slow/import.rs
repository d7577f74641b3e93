//! `stack import` against a real Docker Swarm of three disposable hosts, which `SHOAL_BENCH_SWARM` reaches.

use anyhow::{Result, ensure};
use shoal_tests::{compose_program, dist, skip_without_peer};
use std::process::{Command, Stdio};

#[test]
fn a_stack_and_a_project_leave_docker_and_return() -> Result<()> {
    if std::env::var_os("SHOAL_BENCH_SWARM").is_none() {
        return skip_without_peer("SHOAL_BENCH_SWARM");
    }
    let dir = tempfile::tempdir()?;
    let mut script = Command::new("bash");
    script
        .args(["-c", include_str!("import.sh")])
        .env("PROGRAMS", dist().join("dev"))
        .env("COMPOSE", compose_program());
    ensure!(
        script
            .current_dir(dir.path())
            .env("HOME", dir.path())
            .stdin(Stdio::null())
            .status()?
            .success()
    );
    Ok(())
}
