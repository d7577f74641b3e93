//! Docker-style operations on a running container: pause, kill, top, stats and cp.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, cluster, finish, text, until};
use std::{fs, io::Write, process::Stdio};

/// Creates a single-task service without a network and returns the task id.
fn start(host: &Host, name: &str, flags: &[&str], command: &[&str]) -> Result<String> {
    host.create(name, flags, command)?;
    Ok(text(&host.wait_running(name, 1)?[0], "ID"))
}

fn status(host: &Host, task: &str) -> Result<String> {
    let filter = format!("task={task}");
    host.shoal(&[
        "ps",
        "-a",
        "--filter",
        &filter,
        "--format",
        "{{.State}}: {{.Status}}",
    ])
}

#[test]
fn paused_task_survives_checks_and_daemon_restart() -> Result<()> {
    let mut host = Host::with_busybox("pause")?;
    let check = [
        "--health-cmd",
        "true",
        "--health-interval",
        "200ms",
        "--health-timeout",
        "500ms",
        "--health-retries",
        "1",
    ];
    let task = start(&host, "web", &check, &SLEEP)?;
    ensure!(host.shoal(&["pause", "web.1"])? == "web.1\n");
    let printed = status(&host, &task)?;
    ensure!(
        printed.starts_with("paused: Up") && printed.ends_with("(Paused)\n"),
        "{printed}"
    );
    for (args, expect) in [
        (vec!["pause", "web.1"], "already paused"),
        (vec!["exec", "web.1", "true"], "shoal unpause"),
        (vec!["pause", "web.7"], "no container \"web.7\""),
    ] {
        let printed = host.shoal_fails(1, &args)?;
        ensure!(printed.contains(expect), "{printed}");
    }
    host.kill_daemon()?;
    host.start_daemon()?;
    // Wait until the container has been up for two seconds. If health checks ran while it is paused, several
    // would have failed by then.
    until("some time to pass", WAIT_TIMEOUT, || {
        let printed = status(&host, &task)?;
        ensure!(printed.starts_with("paused: "), "{printed}");
        ensure!(
            !printed.contains("Less than") && !printed.contains("Up 1 second "),
            "{printed}"
        );
        Ok(())
    })?;
    ensure!(text(&host.wait_running("web", 1)?[0], "ID") == task);
    host.shoal(&["unpause", &task])?;
    until("it to be healthy again", WAIT_TIMEOUT, || {
        let printed = status(&host, &task)?;
        ensure!(
            printed.starts_with("running: ") && printed.contains("(healthy)"),
            "{printed}"
        );
        Ok(())
    })?;
    let printed = host.shoal_fails(1, &["unpause", "web.1"])?;
    ensure!(printed.contains("not paused"), "{printed}");
    // A paused container can still be stopped.
    host.shoal(&["pause", "web.1"])?;
    host.shoal(&["service", "rm", "web"])?;
    host.finish()
}

#[test]
fn kill_replaces_task_and_other_signals_are_delivered() -> Result<()> {
    let host = Host::with_busybox("kill")?;
    let script = "trap 'echo heard' HUP; while :; do sleep 0.05; done";
    let task = start(&host, "web", &[], &["sh", "-c", script])?;
    host.shoal(&["kill", "-s", "SIGHUP", "web.1"])?;
    until("the signal to be handled", WAIT_TIMEOUT, || {
        let log = host.shoal(&["logs", "web.1"])?;
        ensure!(log == "heard\n", "{log}");
        Ok(())
    })?;
    let printed = host.shoal_fails(1, &["kill", "-s", "NOPE", "web.1"])?;
    ensure!(printed.contains("NOPE"), "{printed}");
    // Known containers are killed, and unknown ones are reported.
    let output = host.shoal_output(&["kill", "nobody.1", &task])?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && errors.contains("nobody.1"),
        "{output:?}"
    );
    ensure!(output.stdout == format!("{task}\n").as_bytes(), "{output:?}");
    until("another task to run", WAIT_TIMEOUT, || {
        let running = host.wait_running("web", 1)?;
        ensure!(text(&running[0], "ID") != task);
        Ok(())
    })?;
    let printed = host.shoal_fails(1, &["kill", &task])?;
    ensure!(printed.contains("not running"), "{printed}");
    host.finish()
}

#[test]
fn top_and_stats() -> Result<()> {
    let host = Host::with_busybox("stats")?;
    let limit = ["--limit-memory", "64m"];
    let task = start(&host, "busy", &limit, &["sh", "-c", "while :; do :; done"])?;
    start(&host, "idle", &[], &SLEEP)?;
    let printed = host.shoal(&["top", "busy.1"])?;
    let mut lines = printed.lines();
    ensure!(
        lines
            .next()
            .is_some_and(|title| title.starts_with("UID") && title.ends_with("CMD"))
    );
    ensure!(
        lines
            .next()
            .is_some_and(|line| line.contains("while :; do :; done")),
        "{printed}"
    );
    let printed = host.shoal(&["top", "busy.1", "-o", "pid,comm"])?;
    ensure!(
        printed.lines().count() == 2 && printed.contains("sh"),
        "{printed}"
    );
    let format = "{{.Name}} {{.CPUPerc}} {{.MemUsage}} {{.PIDs}}";
    let printed = host.shoal(&["stats", "--no-stream", "--format", format])?;
    let lines: Vec<&str> = printed.lines().collect();
    ensure!(lines.len() == 2 && lines[1].starts_with("idle.1."), "{printed}");
    let args: Vec<&str> = lines[0].split(' ').collect();
    let percent: f64 = args[1].trim_end_matches('%').parse()?;
    ensure!(args[0] == format!("busy.1.{task}") && percent > 1.0, "{printed}");
    ensure!(args[4] == "64MiB" && args[5] == "1", "{printed}");
    let printed = host.shoal(&["stats", "--no-stream", "idle.1"])?;
    ensure!(
        printed.lines().count() == 2 && printed.contains("MEM USAGE / LIMIT"),
        "{printed}"
    );
    host.finish()
}

#[test]
fn manager_operates_on_containers_of_other_nodes() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let elsewhere = ["--constraint", "node.hostname==two"];
    let task = start(&hosts[0], "far", &elsewhere, &SLEEP).context("no task")?;
    let host = &hosts[0];
    ensure!(host.shoal(&["top", "far.1"])?.contains("sleep"));
    host.shoal(&["pause", &task])?;
    let listed = host.shoal(&["ps", "--node", "two", "--format", "{{.State}} {{.ID}}"])?;
    let container = listed.trim().strip_prefix("paused ").context(listed.clone())?;
    // A container on another node can be addressed by its ID from `ps`, or with `--node`.
    host.shoal(&["unpause", container])?;
    let printed = host.shoal(&["stats", "--no-stream", "--node", "two", "--format", "{{.Name}}"])?;
    ensure!(printed == format!("far.1.{task}\n"), "{printed}");
    // A worker can operate on its own containers.
    hosts[1].shoal(&["pause", "far.1"])?;
    hosts[1].shoal(&["kill", "far.1"])?;
    finish(hosts)
}

/// Returns a path in the host's directory as a command argument.
fn file(host: &Host, name: &str) -> String {
    host.dir().join(name).display().to_string()
}

// The cases from the documentation of `docker cp`, in both directions.
#[test]
fn cp_matches_docker() -> Result<()> {
    let host = Host::with_busybox("cp")?;
    let script =
        "mkdir -p /srv/dir /to && echo one > /srv/dir/one && ln -s dir/one /srv/link && exec sleep 100000";
    let task = start(&host, "web", &[], &["sh", "-c", script])?;
    let local_path = |name: &str| file(&host, name);
    until("the files to be there", WAIT_TIMEOUT, || {
        host.shoal(&["exec", "web.1", "ls", "/srv/link"]).map(drop)
    })?;
    fs::create_dir(host.dir().join("old"))?;
    let from = "web.1:/srv/dir";
    let old = local_path("old");
    for (source, destination, expect) in [
        (from, local_path("new"), "new/one"),
        (from, old.clone(), "old/dir/one"),
        ("web.1:/srv/dir/.", old.clone(), "old/one"),
        ("web.1:srv/dir/one", local_path("file"), "file"),
        ("web.1:/srv/link/", local_path("none"), ""),
    ] {
        let args = ["cp", source, &destination];
        if expect.is_empty() {
            let printed = host.shoal_fails(1, &args)?;
            ensure!(printed.contains("not a directory"), "{printed}");
            continue;
        }
        host.shoal(&args)?;
        let text = fs::read_to_string(host.dir().join(expect))?;
        ensure!(text == "one\n", "{source}: {text}");
    }
    host.shoal(&["cp", "web.1:/srv/link", &local_path("link")])?;
    ensure!(fs::read_link(host.dir().join("link"))?.to_str() == Some("dir/one"));
    host.shoal(&["cp", "-L", "web.1:/srv/link", &old])?;
    ensure!(fs::read_to_string(host.dir().join("old/link"))? == "one\n");

    let inside = |path: &str| host.shoal(&["exec", "web.1", "cat", path]);
    fs::write(host.dir().join("new/two"), "two\n")?;
    for (source, destination, expect) in [
        (local_path("new"), "web.1:/to", "/to/new/two"),
        (local_path("new/."), "web.1:/to", "/to/two"),
        (local_path("new"), "web.1:/made", "/made/two"),
        (local_path("new/two"), "web.1:/to/three", "/to/three"),
        (local_path("new/two"), "web.1:/srv/link", "/srv/dir/one"),
    ] {
        host.shoal(&["cp", &source, destination])?;
        ensure!(inside(expect)? == "two\n", "{source} to {destination}");
    }
    for (source, destination, expect) in [
        (local_path("new"), "web.1:/to/three", "cannot be copied over it"),
        (local_path("new/two"), "web.1:/none/", "no directory /none/"),
        (local_path("new/two"), "web.1:/none/file", "there is no /none"),
        (local_path("none"), "web.1:/to", "cannot read"),
        (local_path("new/two"), "web.7:/to", "no container"),
    ] {
        let printed = host.shoal_fails(1, &["cp", &source, destination])?;
        ensure!(printed.contains(expect), "{source} to {destination}: {printed}");
    }
    host.shoal_fails(2, &["cp", &local_path("new"), &local_path("old")])?;
    // `-a` preserves ownership.
    std::os::unix::fs::chown(host.dir().join("new/two"), Some(1234), Some(55))?;
    for (flags, expect) in [(&["cp"][..], "0 0\n"), (&["cp", "-a"], "1234 55\n")] {
        host.shoal(&[flags, &[&local_path("new/two"), "web.1:/owned"]].concat())?;
        let printed = host.shoal(&["exec", "web.1", "stat", "-c", "%u %g", "/owned"])?;
        ensure!(printed == expect, "{printed}");
    }
    check_piped_archives(&host, &task)?;
    host.finish()
}

fn check_piped_archives(host: &Host, task: &str) -> Result<()> {
    let source = format!("{task}:/srv/dir");
    let archive = host.shoal_output(&["cp", &source, "-"])?;
    ensure!(archive.status.success(), "{archive:?}");
    let send = |bytes: &[u8]| -> Result<std::process::Output> {
        let mut command = host.shoal_command(&["cp", "-", "web.1:/to"]);
        let command = command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut client = command.spawn()?;
        let mut input = client.stdin.take().context("no input")?;
        // Ignore write errors: the daemon may already have rejected the archive.
        drop(input.write_all(bytes));
        drop(input);
        Ok(client.wait_with_output()?)
    };
    let sent = send(&archive.stdout)?;
    ensure!(sent.status.success(), "{sent:?}");
    ensure!(host.shoal(&["exec", "web.1", "cat", "/to/dir/one"])? == "two\n");
    for bytes in [&archive.stdout[..512], &archive.stdout[..1100], b"no archive"] {
        let sent = send(bytes)?;
        ensure!(sent.status.code() == Some(1), "{} bytes: {sent:?}", bytes.len());
    }
    Ok(())
}

#[test]
fn cp_diff_and_commit_work_on_stopped_container() -> Result<()> {
    let host = Host::with_busybox("stopped")?;
    let script = "cat /new /conf; echo mine >> /new";
    let create = [
        "create",
        "--name",
        "box",
        "--network",
        "none",
        "--env",
        "WHO=me",
        "busybox:1",
    ];
    let id = host.shoal(&[&create[..], &["sh", "-c", script]].concat())?;
    host.shoal(&["start", "box"])?;
    host.shoal(&["wait", "box"])?;
    let conf = file(&host, "conf");
    let back = file(&host, "back");
    fs::write(&conf, "conf\n")?;
    until("the container to be stopped", WAIT_TIMEOUT, || {
        host.shoal(&["cp", &conf, "box:/conf"]).map(drop)
    })?;
    host.shoal(&["cp", &format!("{}:/new", id.trim()), &back])?;
    ensure!(fs::read_to_string(&back)? == "mine\n");
    let printed = host.shoal(&["diff", "box"])?;
    ensure!(printed == "A /conf\nA /new\n", "{printed}");
    host.shoal(&["commit", "box", "kept:1"])?;
    let run = [
        "run",
        "--rm",
        "--network",
        "none",
        "kept:1",
        "sh",
        "-c",
        "cat /conf; echo $WHO",
    ];
    ensure!(host.shoal(&run)? == "conf\nme\n");
    ensure!(host.shoal(&["start", "-a", "box"])? == "mine\nconf\n");
    host.shoal(&["rm", "box"])?;
    host.finish()
}

/// Returns a process's peak resident memory, in KiB.
fn peak_rss_kib(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let number = line.and_then(|line| line.trim().strip_suffix(" kB"));
    Ok(number.context("no VmHWM")?.trim().parse()?)
}

#[test]
fn cp_streams_large_files() -> Result<()> {
    const MIB: u64 = 256;
    let host = Host::with_busybox("large")?;
    start(&host, "web", &[], &SLEEP)?;
    let large = file(&host, "large");
    let back = file(&host, "back");
    fs::File::create(&large)?.set_len(MIB << 20)?;
    // Warm up, so that one-time allocations are not counted.
    host.shoal(&["cp", "/etc/hosts", "web.1:/small"])?;
    let before = peak_rss_kib(host.daemon_pid()?)?;
    host.shoal(&["cp", &large, "web.1:/large"])?;
    host.shoal(&["cp", "web.1:/large", &back])?;
    ensure!(fs::metadata(&back)?.len() == MIB << 20);
    let after = peak_rss_kib(host.daemon_pid()?)?;
    ensure!(after - before < MIB << 10 >> 2, "from {before} to {after} KiB");
    host.finish()
}

#[test]
fn commit_and_export() -> Result<()> {
    let host = Host::with_busybox("commit")?;
    let script = "echo new > /etc/new && rm /etc/group; exec sleep 100000";
    start(&host, "web", &["--env", "WHO=me"], &["sh", "-c", script])?;
    until("the changes to be there", WAIT_TIMEOUT, || {
        let printed = host.shoal(&["diff", "web.1"])?;
        ensure!(printed == "C /etc\nD /etc/group\nA /etc/new\n", "{printed}");
        Ok(())
    })?;
    let args = [
        "commit",
        "-m",
        "as it was",
        "-a",
        "Ada",
        "-c",
        "CMD [\"cat\", \"/etc/new\"]",
        "web.1",
        "kept:1",
    ];
    let id = host.shoal(&args)?;
    ensure!(id.starts_with("sha256:"), "{id}");
    ensure!(status(&host, "")?.contains("running: Up"), "still paused");
    let run = ["run", "--rm", "--network", "none", "kept:1"];
    ensure!(host.shoal(&run)? == "new\n");
    ensure!(host.shoal(&[&run[..], &["sh", "-c", "echo $WHO"]].concat())? == "me\n");
    let history = host.shoal(&["image", "history", "--no-trunc", "kept:1"])?;
    ensure!(history.contains("as it was"), "{history}");
    let printed = host.shoal_fails(1, &["commit", "-c", "RUN true", "web.1"])?;
    ensure!(printed.contains("RUN"), "{printed}");

    let archive = file(&host, "root.tar");
    host.shoal(&["export", "-o", &archive, "web.1"])?;
    host.shoal(&["image", "import", &archive, "again:1"])?;
    let run = ["run", "--rm", "--network", "none", "again:1", "cat", "/etc/new"];
    ensure!(host.shoal(&run)? == "new\n");
    host.finish()
}
