//! Moves of volumes whose tasks keep writing.

use super::fails;
use anyhow::{Result, ensure};
use shoal_tests::{Lan, Postgres, cluster, finish, nodes, text};

#[test]
fn a_database_under_load_moves_and_is_drained_without_losing_a_commit() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let (one, two) = (&hosts[0], &hosts[1]);
    one.load_postgres()?;
    one.shoal(&["volume", "create", "data"])?;
    one.wait_volume("data", "Node", "one")?;
    let mount = format!("source=data,target={}", Postgres::DATA);
    one.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "db",
        "--network",
        "none",
        "--mount",
        &mount,
        Postgres::IMAGE,
    ])?;
    let db = Postgres::connect(one, "db.1")?;
    db.create_tables()?;
    db.start_load()?;
    let row = one.wait_volume("data", "Users", "db")?;
    ensure!(text(&row, "Size").ends_with("MB"), "{row}");
    fails(
        one,
        &["volume", "move", "data", "--to", "one"],
        "already has volume data",
    )?;

    let commits = db.wait_commits(50)?;
    ensure!(one.shoal(&["volume", "move", "data", "--to", "two"])? == "data: moved to two\n");
    Postgres::connect(one, "db.1")?.check(commits)?;
    ensure!(one.wait_volume_dir("data.moved-")?.join("PG_VERSION").exists());
    one.wait_volume("data", "Node", "two")?;

    db.start_load()?;
    let commits = db.commits()?;
    one.shoal(&[
        "node",
        "update",
        "--availability",
        "drain",
        "--move-volumes",
        "two",
    ])?;
    Postgres::connect(one, "db.1")?.check(commits)?;
    ensure!(text(&nodes(one)?["two"], "Availability") == "Drain");
    two.wait_volume_dir("data.moved-")?;
    fails(
        one,
        &[
            "node",
            "update",
            "--availability",
            "drain",
            "--move-volumes",
            "one",
        ],
        "no node can take volume data",
    )?;
    ensure!(text(&nodes(one)?["one"], "Availability") == "Active");
    finish(hosts)
}
