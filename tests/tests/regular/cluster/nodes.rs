//! Inspecting and managing individual nodes, through any manager and from a remote client.

use super::{cluster, finish, join, managers::wait_manager, nodes, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, busybox_root, dist, json_lines, text, until};
use std::{
    fs::File,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
};

/// Returns a `shoal` command for a remote client that has a context directory and no daemon.
fn outside_command(home: &Host, args: &[&str]) -> Command {
    let mut command = Command::new(dist().join("dev/shoal"));
    command
        .args(args)
        .env("XDG_CONFIG_HOME", home.dir())
        .env_remove("SHOAL_HOST");
    command
}

/// Returns the networks whose creation `events` has reported so far. Fails on any other event.
fn created_networks(file: &Path) -> Result<Vec<String>> {
    let rows = json_lines(&std::fs::read_to_string(file)?)?;
    let created = rows.iter().map(|row| {
        ensure!(row["Type"] == "network" && row["Action"] == "create", "{row:#}");
        Ok(text(&row["Actor"]["Attributes"], "name"))
    });
    created.collect()
}

fn from_outside(lan: &Lan, home: &Host, args: &[&str]) -> Result<String> {
    let mut command = outside_command(home, args);
    let output = lan.net.inside(|| command.output())??;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{args:?}: {stderr}");
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn images_and_containers_of_any_node_are_reached_through_any_manager() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    one.create("web", &["--mode", "global"], &SLEEP)?;
    one.running("web", 2)?;
    let local = two.shoal(&["ps", "-q"])?;
    let output = one.shoal(&["ps", "-q", "--node", "two"])?;
    ensure!(
        output == local && !output.trim().is_empty(),
        "{output:?} is not {local:?}"
    );
    // Streams an archive of several megabytes through the manager.
    let archive = one.dir().join("root.tar");
    std::fs::write(&archive, busybox_root()?)?;
    one.shoal(&[
        "image",
        "import",
        "--node",
        "two",
        &archive.display().to_string(),
        "other:1",
    ])?;
    let there =
        [two.shoal(&["image", "ls"])?, one.shoal(&["image", "ls"])?].map(|output| output.contains("other"));
    ensure!(there == [true, false], "{there:?}");
    let output = one.shoal_fails(1, &["image", "ls", "--node", "nobody"])?;
    ensure!(output.contains("nobody"), "{output}");
    let output = one.shoal(&["node", "ps", "two"])?;
    ensure!(output.contains("web.") && output.contains("two"), "{output}");
    one.shoal(&["service", "update", "-q", "--label-add", "tier=front", "web"])?;
    for (filter, listed) in [("label=tier", true), ("label=tier=back", false)] {
        let output = one.shoal(&["node", "ps", "--filter", filter, "two"])?;
        ensure!(output.contains("web.") == listed, "{filter}: {output}");
    }
    finish(hosts)
}

#[test]
fn context_fails_over_to_other_managers() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let context_text = hosts[0].shoal(&["cluster", "client-cert"])?;
    let home = lan.host("home")?;
    let file = home.dir().join("context.toml");
    std::fs::write(&file, context_text)?;
    from_outside(
        &lan,
        &home,
        &["context", "import", "demo", &file.display().to_string()],
    )?;
    from_outside(
        &lan,
        &home,
        &["--context", "demo", "node", "promote", "two", "three"],
    )?;
    until("the context to know all managers", WAIT_TIMEOUT, || {
        from_outside(&lan, &home, &["--context", "demo", "node", "ls"])?;
        let stored = std::fs::read_to_string(home.dir().join("shoal/contexts/demo.managers"))?;
        ensure!(stored.lines().count() == 3, "{stored}");
        Ok(())
    })?;
    for name in ["two", "three"] {
        wait_manager(&hosts[0], name, &["Reachable"])?;
    }
    let output = home.dir().join("events");
    let args = "--context demo events --since 1h --format json --filter type=network --filter network=red --filter network=blue";
    let mut events = outside_command(&home, &args.split(' ').collect::<Vec<_>>());
    events.stdout(File::create(&output)?);
    let mut events = lan.net.inside(|| events.spawn())??;
    from_outside(&lan, &home, &["--context", "demo", "network", "create", "red"])?;
    let wait_events = |expect: &[&str]| {
        until(&format!("events to report {expect:?}"), WAIT_TIMEOUT, || {
            let networks = created_networks(&output)?;
            ensure!(networks == expect, "{networks:?}");
            Ok(())
        })
    };
    wait_events(&["red"])?;
    // The context's original manager is down. Another one responds and accepts writes.
    hosts[0].kill_daemon()?;
    from_outside(&lan, &home, &["--context", "demo", "network", "create", "blue"])?;
    // The event stream fails over too, without losing or repeating events.
    wait_events(&["red", "blue"])?;
    events.kill()?;
    events.wait()?;
    let output = from_outside(&lan, &home, &["--context", "demo", "network", "ls"])?;
    ensure!(output.contains("blue"), "{output}");
    home.finish()?;
    finish(hosts)
}

#[test]
fn removed_node_stops_its_tasks_and_cannot_rejoin() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].create("web", &["--replicas", "2"], &SLEEP)?;
    let output = hosts[0].shoal_fails(1, &["node", "rm", "two"])?;
    ensure!(
        output.contains("not down") && output.contains("cluster leave"),
        "{output}"
    );
    hosts[0].shoal(&["node", "rm", "--force", "two"])?;
    until("its tasks to stop", WAIT_TIMEOUT, || {
        let left = hosts[1].containers()?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .with_context(|| hosts[1].daemon_log())?;
    let output = hosts[1].shoal(&["cluster", "info"])?;
    ensure!(
        output.contains("removed") && output.contains("cluster leave"),
        "{output}"
    );
    // A restart does not make it a member again.
    hosts[1].kill_daemon()?;
    hosts[1].start_daemon()?;
    until("the node to learn that it was removed", WAIT_TIMEOUT, || {
        let output = hosts[1].shoal(&["cluster", "info"])?;
        ensure!(output.contains("removed"), "{output}");
        Ok(())
    })?;
    ensure!(nodes(&hosts[0])?.len() == 1, "the removed node rejoined");
    hosts[1].shoal(&["cluster", "leave"])?;
    join(&hosts[1], &hosts[0], "worker")?;
    let rows = wait_nodes(&hosts[0], 2)?;
    ensure!(text(&rows["two"], "Availability") == "Active", "{rows:#?}");
    finish(hosts)
}

#[test]
fn exec_attach_and_logs_reach_a_worker_through_every_manager() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts.push(lan.host("three")?);
    let one = &hosts[0];
    let three = &hosts[2];
    let token = one.shoal(&["cluster", "join-token", "-q", "manager"])?;
    let args = [
        "cluster",
        "join",
        "--availability=drain",
        "--token",
        token.trim(),
        "198.51.100.11",
    ];
    three.shoal(&args)?;
    // No wait is needed: a manager is a voter by the time `join` returns.
    let row = &nodes(three)?["three"];
    ensure!(
        row["ManagerStatus"] == "Reachable" && row["Availability"] == "Drain",
        "{row:#}"
    );
    let ticks = ["sh", "-c", "while :; do echo tick; sleep 0.1; done"];
    three.create("clock", &["--constraint=node.role==worker"], &ticks)?;
    // Both managers must reach the worker, although it has a session with only one of them.
    for manager in [one, three] {
        ensure!(manager.shoal(&["exec", "clock.1", "echo", "here"])? == "here\n");
        for args in [
            &["attach", "--no-stdin", "clock.1"][..],
            &["service", "logs", "--follow", "--raw", "--tail=0", "clock"],
        ] {
            let mut client = manager.shoal_command(args).stdout(Stdio::piped()).spawn()?;
            let mut line = String::new();
            let read = BufReader::new(client.stdout.take().context("no output")?).read_line(&mut line);
            client.kill()?;
            client.wait()?;
            ensure!(
                read.is_ok() && line == "tick\n",
                "{args:?} on {}: {line:?}",
                manager.name()
            );
        }
    }
    three.shoal(&["node", "update", "--role=worker", "three"])?;
    wait_manager(one, "three", &[""])?;
    finish(hosts)
}
