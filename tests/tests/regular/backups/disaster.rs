//! Destroys every machine of a cluster that runs postgres, and rebuilds it with the commands of `docs/backups.md`.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Postgres, S3Server, WAIT_TIMEOUT, cluster, document, finish, join, until};

const STACK: &str = "
services:
  db:
    image: shoal-example/postgres:1
    volumes: [db:/var/lib/postgresql/data]
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 1ms}
volumes:
  db:
    x-shoal:
      backup: {to: far, keep: {hourly: 24, daily: 7}}
";

/// Runs the manual's first command that starts with `start` in the host's `/root`, against the test's bucket.
fn follow_manual(host: &Host, server: &S3Server, section: &str, start: &str, extra: &str) -> Result<String> {
    let manual = document("docs/backups.md")?;
    let (_, text) = manual
        .split_once(&format!("\n## {section}\n"))
        .context("no such section")?;
    let mut commands = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix("one# shoal "));
    let command = commands
        .find(|command| command.starts_with(start))
        .with_context(|| format!("no `{start}` in {section}"))?;
    let command = command
        .replace("s3://bucket/prod", &S3Server::url("prod"))
        .replace("https://s3.example.com", &server.endpoint());
    let (command, output_file) = command.split_once(" > ").unwrap_or((&command, ""));
    let words = command
        .split_whitespace()
        .chain(extra.split_whitespace())
        .take_while(|word| *word != "#");
    let args: Vec<String> = words
        .map(|word| {
            if word.ends_with(".txt") {
                format!("/root/{word}")
            } else {
                word.to_owned()
            }
        })
        .collect();
    let output = host.shoal(&args.iter().map(String::as_str).collect::<Vec<_>>())?;
    if !output_file.is_empty() {
        host.write_file(format!("/root/{output_file}"), &output)?;
    }
    Ok(output)
}

#[test]
fn a_cluster_with_postgres_is_rebuilt_on_new_machines() -> Result<()> {
    if shoal_tests::skips_without("seaweedfs")? {
        return Ok(());
    }
    let lan = Lan::new()?;
    let mut old = cluster(&lan, &["one"], &["two"])?;
    let server = S3Server::on_lan(&lan)?;
    let keys = format!(
        "AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}\n",
        S3Server::ACCESS_KEY,
        S3Server::SECRET_KEY
    );
    let one = &old[0];
    one.write_file("/root/keys.txt", &keys)?;
    follow_manual(one, &server, "Stores", "backup store create far", "")?;
    let password = one.read_file("/root/password.txt")?;
    one.load_postgres()?;
    one.write_file("/root/compose.yaml", STACK)?;
    one.shoal(&["stack", "deploy", "-c", "/root/compose.yaml", "shop"])?;
    let db = Postgres::connect(one, "shop_db.1")?;
    db.create_tables()?;
    db.start_load()?;
    // The volume's backup is newer than the cluster's, which therefore has no record of it.
    one.wait_volume("shop_db", "Node", "two")?;
    follow_manual(one, &server, "The cluster", "cluster backup --to", "")?;
    let saved = one.shoal(&["backup", "ls", "-q", "--cluster"])?;
    follow_manual(one, &server, "The cluster", "cluster backup --to", "")?;
    let newest = one
        .shoal(&["backup", "ls", "-q", "--cluster"])?
        .replace(&saved, "");
    one.shoal(&["backup", "rm", "--cluster", "--backup", newest.trim()])?;
    ensure!(
        one.shoal(&["cluster", "info", "--format", "json"])?
            .contains(saved.trim())
    );
    one.shoal(&["backup", "check", "--cluster"])?;
    let staging = one.external_path(&one.state_dir().join("raft.backup-staging"));
    ensure!(std::fs::read_dir(staging)?.next().is_none());
    let commits = db.wait_commits(100)?;
    follow_manual(one, &server, "Volumes", "volume backup", "")?;
    db.wait_commits(db.commits()? + 1)?;
    old.iter_mut().try_for_each(Host::power_off)?;
    drop(old);

    let new = vec![lan.host("one")?, lan.host("two")?];
    let one = &new[0];
    let section = "After losing all machines";
    one.write_file("/root/keys.txt", &keys)?;
    one.write_file("/root/password.txt", password)?;
    follow_manual(one, &server, section, "cluster restore", "")?;
    join(&new[1], one, "worker")?;
    until("the new machines", WAIT_TIMEOUT, || {
        let statuses = one.shoal(&["node", "ls", "--format", "{{.Status}}"])?;
        ensure!(statuses.matches("Ready").count() == 2, "{statuses}");
        Ok(())
    })?;
    let error = one.shoal_fails(1, &["volume", "recover", "--all"])?;
    ensure!(error.contains("on hold"), "{error}");
    let output = follow_manual(one, &server, section, "cluster resume", "--force")?;
    ensure!(
        output.contains("shop_db: restored on two from backup"),
        "{output}"
    );
    Postgres::connect(one, "shop_db.1")?.check(commits)?;
    drop(server);
    finish(new)
}
