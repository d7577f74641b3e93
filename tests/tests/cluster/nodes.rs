//! What is said of single nodes and done to them, from any manager and from outside.

use super::{cluster, finish, join, managers::wait_manager, nodes, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, PATIENCE, SLEEP, busybox_root, dist, json_lines, text, until};
use std::{
    fs::File,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
};

/// `shoal` as somebody on the switch runs it, who has a folder for contexts and no daemon.
fn outside_command(home: &Host, words: &[&str]) -> Command {
    let mut command = Command::new(dist().join("dev/shoal"));
    command
        .args(words)
        .env("XDG_CONFIG_HOME", home.folder())
        .env_remove("SHOAL_HOST");
    command
}

/// The networks whose creation `events` has told of until now; nothing else may be in its output.
fn told(file: &Path) -> Result<Vec<String>> {
    let rows = json_lines(&std::fs::read_to_string(file)?)?;
    let created = rows.iter().map(|row| {
        ensure!(row["Type"] == "network" && row["Action"] == "create", "{row:#}");
        Ok(text(&row["Actor"]["Attributes"], "name"))
    });
    created.collect()
}

fn from_outside(lan: &Lan, home: &Host, words: &[&str]) -> Result<String> {
    let mut command = outside_command(home, words);
    let output = lan.net.inside(|| command.output())??;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{words:?}: {said}");
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn images_and_containers_of_any_node_are_reached_through_any_manager() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let (one, two) = (&hosts[0], &hosts[1]);
    one.create("web", &["--mode", "global"], &SLEEP)?;
    one.running("web", 2)?;
    let own = two.shoal(&["ps", "-q"])?;
    let said = one.shoal(&["ps", "-q", "--node", "two"])?;
    ensure!(said == own && !said.trim().is_empty(), "{said:?} is not {own:?}");
    // An archive of some megabytes passes through.
    let archive = one.folder().join("root.tar");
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
        [two.shoal(&["image", "ls"])?, one.shoal(&["image", "ls"])?].map(|said| said.contains("other"));
    ensure!(there == [true, false], "{there:?}");
    let said = one.shoal_fails(1, &["image", "ls", "--node", "nobody"])?;
    ensure!(said.contains("nobody"), "{said}");
    let said = one.shoal(&["node", "ps", "two"])?;
    ensure!(said.contains("web.") && said.contains("two"), "{said}");
    one.shoal(&["service", "update", "-q", "--label-add", "tier=front", "web"])?;
    for (filter, listed) in [("label=tier", true), ("label=tier=back", false)] {
        let said = one.shoal(&["node", "ps", "--filter", filter, "two"])?;
        ensure!(said.contains("web.") == listed, "{filter}: {said}");
    }
    finish(hosts)
}

#[test]
fn a_context_follows_the_managers() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let text_of = hosts[0].shoal(&["cluster", "client-cert"])?;
    let home = lan.host("home")?;
    let file = home.folder().join("context.toml");
    std::fs::write(&file, text_of)?;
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
    until("the context to know all managers", PATIENCE, || {
        from_outside(&lan, &home, &["--context", "demo", "node", "ls"])?;
        let kept = std::fs::read_to_string(home.folder().join("shoal/contexts/demo.toml"))?;
        ensure!(kept.matches(":2377\"").count() == 4, "{kept}");
        Ok(())
    })?;
    for name in ["two", "three"] {
        wait_manager(&hosts[0], name, &["Reachable"])?;
    }
    let output = home.folder().join("events");
    let words = "--context demo events --since 1h --format json --filter type=network --filter network=red --filter network=blue";
    let mut events = outside_command(&home, &words.split(' ').collect::<Vec<_>>());
    events.stdout(File::create(&output)?);
    let mut events = lan.net.inside(|| events.spawn())??;
    from_outside(&lan, &home, &["--context", "demo", "network", "create", "red"])?;
    let wait_told = |expect: &[&str]| {
        until(&format!("events to tell of {expect:?}"), PATIENCE, || {
            let told = told(&output)?;
            ensure!(told == expect, "{told:?}");
            Ok(())
        })
    };
    wait_told(&["red"])?;
    // The one that it was made for is gone: another answers, and writes are accepted.
    hosts[0].kill_daemon()?;
    from_outside(&lan, &home, &["--context", "demo", "network", "create", "blue"])?;
    // Whoever was listening goes on with another one too: nothing is missing, nothing comes twice.
    wait_told(&["red", "blue"])?;
    events.kill()?;
    events.wait()?;
    let said = from_outside(&lan, &home, &["--context", "demo", "network", "ls"])?;
    ensure!(said.contains("blue"), "{said}");
    home.finish()?;
    finish(hosts)
}

#[test]
fn a_removed_node_ends_its_tasks_and_stays_out() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].create("web", &["--replicas", "2"], &SLEEP)?;
    let said = hosts[0].shoal_fails(1, &["node", "rm", "two"])?;
    ensure!(
        said.contains("not down") && said.contains("cluster leave"),
        "{said}"
    );
    hosts[0].shoal(&["node", "rm", "--force", "two"])?;
    until("its tasks to end", PATIENCE, || {
        let left = hosts[1].containers()?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .with_context(|| hosts[1].daemon_log())?;
    let said = hosts[1].shoal(&["cluster", "info"])?;
    ensure!(
        said.contains("removed") && said.contains("cluster leave"),
        "{said}"
    );
    // A restart does not bring it back.
    hosts[1].kill_daemon()?;
    hosts[1].start_daemon()?;
    until("it to hear that it is removed", PATIENCE, || {
        let said = hosts[1].shoal(&["cluster", "info"])?;
        ensure!(said.contains("removed"), "{said}");
        Ok(())
    })?;
    ensure!(nodes(&hosts[0])?.len() == 1, "it is a node again");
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
    let (one, three) = (&hosts[0], &hosts[2]);
    let token = one.shoal(&["cluster", "join-token", "-q", "manager"])?;
    let words = [
        "cluster",
        "join",
        "--availability=drain",
        "--token",
        token.trim(),
        "198.51.100.11",
    ];
    three.shoal(&words)?;
    // No waiting: a manager has its vote when `join` returns.
    let row = &nodes(three)?["three"];
    ensure!(
        row["ManagerStatus"] == "Reachable" && row["Availability"] == "Drain",
        "{row:#}"
    );
    let ticks = ["sh", "-c", "while :; do echo tick; sleep 0.1; done"];
    three.create("clock", &["--constraint=node.role==worker"], &ticks)?;
    // The worker has a session with one of them.
    for manager in [one, three] {
        ensure!(manager.shoal(&["exec", "clock.1", "echo", "here"])? == "here\n");
        for words in [
            &["attach", "--no-stdin", "clock.1"][..],
            &["service", "logs", "--follow", "--raw", "--tail=0", "clock"],
        ] {
            let mut client = manager.shoal_command(words).stdout(Stdio::piped()).spawn()?;
            let mut line = String::new();
            let read = BufReader::new(client.stdout.take().context("no output")?).read_line(&mut line);
            client.kill()?;
            client.wait()?;
            ensure!(
                read.is_ok() && line == "tick\n",
                "{words:?} on {}: {line:?}",
                manager.name()
            );
        }
    }
    three.shoal(&["node", "update", "--role=worker", "three"])?;
    wait_manager(one, "three", &[""])?;
    finish(hosts)
}
