//! Moves, exports and imports of volumes and data folders.

use super::fails;
use anyhow::{Result, ensure};
use shoal_tests::{Lan, Postgres, SLEEP, cluster, finish, nodes, text};

#[test]
fn a_database_under_load_moves_and_is_drained_without_losing_a_commit() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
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

#[test]
fn a_project_folder_moves_onto_a_mount_point_and_is_exported_and_imported_remotely() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    let laptop = lan.client("laptop")?;
    let folder = "/srv/app/uploads";
    let service =
        format!("image: busybox:1, command: {SLEEP:?}, stop_grace_period: 0s, volumes: ['./uploads:/data']");
    one.write_file(
        "/srv/app/compose.yaml",
        format!("services: {{db: {{{service}}}}}"),
    )?;
    one.write_file("/srv/app/uploads/file", "first")?;
    two.run("mkdir", "-p /srv/disk /srv/app/uploads")?;
    two.run("mount", "--bind /srv/disk /srv/app/uploads")?;
    let deploy = ["stack", "deploy", "-c", "/srv/app/compose.yaml", "shop"];
    one.shoal(&deploy)?;
    one.wait_volume(folder, "Users", "shop_db")?;
    one.shoal(&["volume", "move", folder])?;
    one.shoal(&deploy)?;
    one.wait_content("shop_db.1", "/data/file", "first")?;

    laptop.write_file("/srv/prod.toml", one.shoal(&["cluster", "client-cert"])?)?;
    laptop.shoal(&["context", "import", "prod", "/srv/prod.toml"])?;
    laptop.shoal(&["--context=prod", "volume", "export", folder, "-o", "/srv/all.tar"])?;
    laptop.write_file("/srv/cut.tar", &laptop.read_file("/srv/all.tar")?[..1536])?;
    one.run_script("shop_db.1", "printf second > /data/file")?;
    let replace = |file| ["--context=prod", "volume", "import", "--replace", folder, file];
    fails(&laptop, &replace("/srv/all.tar"), "is using")?;
    one.shoal(&["service", "scale", "shop_db=0"])?;
    fails(
        &laptop,
        &["--context=prod", "volume", "import", folder, "/srv/all.tar"],
        "not empty",
    )?;
    fails(&laptop, &replace("/srv/cut.tar"), "cut off")?;
    ensure!(two.read_file("/srv/disk/file")? == "second");
    laptop.shoal(&replace("/srv/all.tar"))?;
    one.shoal(&["service", "scale", "shop_db=1"])?;
    ensure!(
        one.run_script("shop_db.1", "cat /data/file /data/.shoal-restore/before-*/file")? == "firstsecond"
    );
    two.run("umount", folder)?;
    finish(hosts)
}
