//! Data has one writer at a time, and a short outage restarts no task that can run nowhere else.

use super::{cluster, compose_file, finish, nodes, spread};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, text, until};

/// Logs its start and its end. After SIGTERM, it keeps running until the test creates the file `release`.
const WRITER: &str = "trap 'until rm /data/release; do sleep 0.1; done; echo end >>/data/log; exit' TERM; \
                      echo start >>/data/log; while :; do sleep 0.1; done";

fn create_writer(manager: &Host, name: &str, flags: &[&str]) -> Result<()> {
    let flags = [
        &["--detach", "--stop-signal=TERM", "--stop-grace-period=5m"],
        flags,
    ]
    .concat();
    manager.create(name, &flags, &["sh", "-c", WRITER])
}

/// Runs a command beside the writers, in a standalone container that mounts `source` at `/data`.
fn on_data(host: &Host, source: &str, script: &str) -> Result<String> {
    let mount = format!("{source}:/data");
    host.shoal(&[
        "run",
        "--rm",
        "--network=none",
        "-v",
        &mount,
        "busybox:1",
        "sh",
        "-c",
        script,
    ])
}

fn wait_log(host: &Host, source: &str, expected: &str) -> Result<()> {
    until("the writers' log", WAIT_TIMEOUT, || {
        let log = on_data(host, source, "xargs </data/log")?;
        ensure!(log.trim() == expected, "{log}");
        Ok(())
    })
}

fn release(host: &Host, source: &str) -> Result<()> {
    on_data(host, source, ": >/data/release").map(drop)
}

fn wait_blocked(manager: &Host, service: &str, blocker: &str) -> Result<()> {
    until("the task to wait for the other writer", WAIT_TIMEOUT, || {
        let why = manager.shoal(&["service", "why", service])?;
        ensure!(
            why.contains("old-task-stopping") && why.contains(blocker),
            "{why}"
        );
        Ok(())
    })
}

#[test]
fn a_renamed_service_waits_for_its_predecessor() -> Result<()> {
    let mut host = Host::with_busybox("renamed")?;
    let file = |name: &str| {
        let service = serde_json::json!({
            "image": "busybox:1", "command": ["sh", "-c", WRITER], "network_mode": "none",
            "stop_grace_period": "5m", "volumes": ["data:/data"],
        });
        compose_file(
            &host,
            &format!("services:\n  {name}: {service}\nvolumes:\n  data:\n"),
        )
    };
    host.shoal(&["stack", "deploy", "-q", "-c", &file("db")?, "shop"])?;
    wait_log(&host, "shop_data", "start")?;
    let renamed = file("postgres")?;
    let deploy = ["stack", "deploy", "--detach", "-c", &renamed, "shop"];
    let rollback = ["stack", "rollback", "--detach", "shop"];
    let mut log = "start".to_owned();
    for (command, old, new) in [
        (&deploy[..], "shop_db", "shop_postgres"),
        (&rollback[..], "shop_postgres", "shop_db"),
    ] {
        let refusal = host.shoal_fails(1, command)?;
        ensure!(
            refusal.contains("both write to volume shop_data") && refusal.contains("--prune"),
            "{refusal}"
        );
        host.shoal(&[command, &["--prune"]].concat())?;
        wait_blocked(&host, new, &format!("task {old}.1"))?;
        host.restart_daemon()?;
        wait_log(&host, "shop_data", &log)?;
        release(&host, "shop_data")?;
        log.push_str(" end start");
        wait_log(&host, "shop_data", &log)?;
    }
    release(&host, "shop_data")?;
    host.finish()
}

#[test]
fn a_folder_is_recognised_behind_a_symlink_and_a_stopping_sharer_delays_no_task() -> Result<()> {
    let host = Host::with_busybox("symlink")?;
    let [folder, link] = ["folder", "link"].map(|name| host.dir().join(name).display().to_string());
    std::fs::create_dir(&folder)?;
    std::os::unix::fs::symlink(&folder, &link)?;
    let [by_name, by_link] =
        [&folder, &link].map(|source| format!("--mount=type=bind,src={source},dst=/data"));
    create_writer(&host, "old", &[&by_name])?;
    wait_log(&host, &folder, "start")?;
    host.shoal(&["service", "scale", "--detach", "old=0"])?;
    host.create("sharer", &[&by_name], &["sleep", "100000"])?;

    host.shoal(&["service", "rm", "old"])?;
    create_writer(&host, "new", &[&by_link, "--mode=global"])?;
    wait_blocked(&host, "new", "task old.1")?;
    release(&host, &folder)?;
    wait_log(&host, &folder, "start end start")?;
    release(&host, &folder)?;
    host.finish()
}

#[test]
fn a_database_is_adopted_after_an_outage_unless_it_was_stopped_meanwhile() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let [one, two] = &mut hosts[..] else {
        anyhow::bail!("expected two hosts");
    };
    create_writer(
        one,
        "db",
        &["--mount=src=data,dst=/data", "--constraint=node.hostname==two"],
    )?;
    let task = text(&one.wait_running("db", 1)?[0], "ID");
    wait_log(two, "data", "start")?;
    let wait_down = || {
        until("the node to be down", WAIT_TIMEOUT, || {
            ensure!(text(&nodes(one)?["two"], "Status") == "Down", "it is not down");
            spread(one, "db", 0)
        })
    };
    two.kill_daemon()?;
    wait_down()?;
    two.start_daemon()?;
    spread(one, "db", 1)?;
    let tasks = one.tasks("db")?;
    ensure!(tasks.len() == 1 && text(&tasks[0], "ID") == task, "{tasks:#?}");

    two.kill_daemon()?;
    wait_down()?;
    let warning = String::from_utf8(one.shoal_output(&["service", "scale", "db=0"])?.stderr)?;
    ensure!(warning.contains("db.1 may still run"), "{warning}");
    one.shoal(&["service", "scale", "--detach", "db=1"])?;
    two.start_daemon()?;
    wait_blocked(one, "db", &task)?;
    wait_log(two, "data", "start")?;
    release(two, "data")?;
    wait_log(two, "data", "start end start")?;
    release(two, "data")?;
    finish(hosts)
}
