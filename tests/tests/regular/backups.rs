//! Backups, restores and moves of volumes on real hosts. `backup_faults` kills nodes in the middle of them.

mod disaster;
mod freezes;
mod hooks;
mod missing;
mod moves;
mod restores;
mod schedules;

use anyhow::{Result, ensure};
use shoal_tests::{Host, SLEEP};

/// Creates the service `db` on the node, with the volume `data` in which `/data/file` holds `first`.
fn database(manager: &Host, node: &str) -> Result<()> {
    manager.shoal(&["volume", "--node", node, "create", "--label", "team=a", "data"])?;
    manager.wait_volume("data", "Node", node)?;
    manager.create("db", &["--mount", "source=data,target=/data"], &SLEEP)?;
    write(manager, "first")
}

fn write(manager: &Host, content: &str) -> Result<()> {
    manager
        .run_script("db.1", &format!("printf {content} > /data/file"))
        .map(drop)
}

/// Runs a command that must fail with `part` in its error.
fn fails(host: &Host, args: &[&str], part: &str) -> Result<()> {
    let error = host.shoal_fails(1, args)?;
    ensure!(
        error.contains(part),
        "expected {part:?} from {args:?}, found {error}"
    );
    Ok(())
}
