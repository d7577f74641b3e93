//! Everyday service operations and their effect on tasks.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Registry, SLEEP, WAIT_TIMEOUT, json_lines, until};
use std::io::{Read, Write};

/// Returns the events of the last hour.
fn events(host: &Host, flags: &[&str]) -> Result<Vec<serde_json::Value>> {
    let args = ["events", "--since", "1h", "--until", "0s", "--format", "json"];
    json_lines(&host.shoal(&[&args, flags].concat())?)
}

#[test]
fn scale_up_and_down_keeps_the_lowest_slots() -> Result<()> {
    let host = Host::with_busybox("scale")?;
    host.create("a", &["--replicas", "4"], &SLEEP)?;
    host.wait_running("a", 4)?;
    host.shoal(&["service", "scale", "a=1"])?;
    let left = host.wait_running("a", 1)?;
    ensure!(
        left[0]["Name"]
            .as_str()
            .is_some_and(|name| name.starts_with("a.1")),
        "{left:#?}"
    );
    host.shoal(&["service", "scale", "a=0"])?;
    host.wait_running("a", 0)?;
    host.finish()
}

#[test]
fn an_update_replaces_one_task_at_a_time() -> Result<()> {
    let host = Host::with_busybox("update")?;
    host.create(
        "a",
        &[
            "--replicas",
            "3",
            "--env",
            "COLOR=red",
            "--update-monitor",
            "100ms",
        ],
        &SLEEP,
    )?;
    host.wait_running("a", 3)?;
    let before: Vec<_> = host
        .wait_running("a", 3)?
        .iter()
        .map(|task| task["ID"].clone())
        .collect();
    host.shoal(&["service", "update", "-q", "--env-add", "COLOR=blue", "a"])?;
    let after = host.wait_running("a", 3)?;
    ensure!(
        after.iter().all(|task| !before.contains(&task["ID"])),
        "a task was kept: {after:#?}"
    );
    for task in &after {
        let id = task["ID"].as_str().context("no id")?;
        let color = host.shoal(&["exec", id, "sh", "-c", "echo $COLOR"])?;
        ensure!(color.trim() == "blue", "{color}");
    }
    // A change outside the task spec replaces no task.
    host.shoal(&["service", "update", "-q", "--label-add", "team=one", "a"])?;
    let labelled = host.wait_running("a", 3)?;
    ensure!(
        labelled
            .iter()
            .zip(&after)
            .all(|(now, then)| now["ID"] == then["ID"]),
        "a label replaced tasks"
    );
    host.finish()
}

#[test]
fn a_task_that_ends_is_restarted_by_its_policy() -> Result<()> {
    let host = Host::with_busybox("restart")?;
    host.create(
        "brief",
        &["-d", "--restart-delay", "50ms", "--restart-max-attempts", "2"],
        &["sh", "-c", "exit 3"],
    )?;
    until("the attempts to be used up", WAIT_TIMEOUT, || {
        let tasks = host.tasks("brief")?;
        let failed = tasks.iter().filter(|task| {
            task["CurrentState"]
                .as_str()
                .is_some_and(|s| s.starts_with("Failed"))
        });
        ensure!(failed.count() == 3, "{tasks:#?}");
        ensure!(
            tasks.iter().all(|task| task["Error"]
                .as_str()
                .is_some_and(|error| error.contains("exit") && error.contains('3'))),
            "{tasks:#?}"
        );
        Ok(())
    })?;
    let reported = events(&host, &["--filter", "service=brief", "--filter", "event=die"])?;
    ensure!(reported.len() == 3, "{reported:#?}");
    for event in &reported {
        let attributes = &event["Actor"]["Attributes"];
        let found = [&attributes["name"], &attributes["exitCode"], &attributes["state"]];
        ensure!(found == ["brief.1", "3", "failed"], "{event:#}");
    }
    host.create("once", &["-d", "--restart-condition", "none"], &["true"])?;
    until("the task to complete", WAIT_TIMEOUT, || {
        let tasks = host.tasks("once")?;
        ensure!(tasks.len() == 1, "{tasks:#?}");
        ensure!(
            tasks[0]["CurrentState"]
                .as_str()
                .is_some_and(|state| state.starts_with("Complete")),
            "{tasks:#?}"
        );
        Ok(())
    })?;
    host.finish()
}

#[test]
fn a_job_completes_and_runs_again_when_asked_to() -> Result<()> {
    let host = Host::with_busybox("job")?;
    let shared = host.dir().join("shared");
    std::fs::create_dir(&shared)?;
    let bind = format!("type=bind,source={},target=/shared", shared.display());
    // The job's task in slot 2 fails on its first run.
    let program = "echo $SLOT >> /shared/runs; [ $SLOT != 2 ] || mkdir /shared/failed 2> /dev/null || exit 0; [ $SLOT != 2 ]";
    let flags = [
        "--mode=replicated-job",
        "--replicas=3",
        "--max-concurrent=1",
        "--restart-delay=0s",
        "--env=SLOT={{.Task.Slot}}",
        "--mount",
        &bind,
    ];
    // `service create` returns once the job has completed.
    host.create("work", &flags, &["sh", "-c", program])?;
    let runs = || std::fs::read_to_string(shared.join("runs"));
    ensure!(runs()? == "1\n2\n2\n3\n", "{}", runs()?);
    let replicas = ["service", "ls", "--format", "{{.Mode}}: {{.Replicas}}"];
    let listed = host.shoal(&replicas)?;
    ensure!(listed == "replicated job: 0/1 (3/3 completed)\n", "{listed}");
    let states = host.tasks("work")?;
    let completed = states.iter().filter(|task| task["DesiredState"] == "Complete");
    ensure!(completed.count() == 3, "{states:#?}");
    host.shoal(&["service", "update", "-q", "--force", "work"])?;
    ensure!(runs()? == "1\n2\n2\n3\n1\n2\n3\n", "{}", runs()?);
    let never = ["--mode=global-job", "--restart-condition=none"];
    let output = host.try_create("never", &never, &["false"])?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && error.contains("is not restarted"),
        "{output:?}"
    );
    host.finish()
}

#[test]
fn a_container_that_is_killed_is_replaced() -> Result<()> {
    let host = Host::with_busybox("replace")?;
    host.create("a", &["--restart-delay", "0s"], &SLEEP)?;
    let first = host.wait_running("a", 1)?[0]["ID"].clone();
    let rows = json_lines(&host.shoal(&["ps", "--format", "json"])?)?;
    let pid = rows[0]["Pid"].to_string();
    ensure!(
        host.command("kill")
            .args(["-9", pid.trim_matches('"')])
            .status()?
            .success(),
        "cannot kill {pid}"
    );
    until("another task to run", WAIT_TIMEOUT, || {
        let running = host.wait_running("a", 1)?;
        ensure!(running[0]["ID"] != first, "the first task is still running");
        Ok(())
    })?;
    let ended = host
        .tasks("a")?
        .into_iter()
        .find(|task| task["ID"] == first)
        .context("no history")?;
    ensure!(
        ended["Error"].as_str().is_some_and(|error| error.contains("137")),
        "{ended:#?}"
    );
    host.finish()
}

#[test]
fn unschedulable_task_reports_reason() -> Result<()> {
    let host = Host::with_busybox("why")?;
    for (name, flags, code, detail) in [
        (
            "zone",
            ["--constraint", "node.labels.zone==moon"],
            "constraint-unmet",
            "node.labels.zone",
        ),
        (
            "large",
            ["--reserve-memory", "900g"],
            "insufficient-resources",
            "memory",
        ),
    ] {
        let flags: Vec<_> = ["-d"].into_iter().chain(flags).collect();
        host.create(name, &flags, &SLEEP)?;
        until("the reason", WAIT_TIMEOUT, || {
            let why = host.shoal(&["service", "why", name])?;
            ensure!(why.contains(code) && why.contains(detail), "{why}");
            Ok(())
        })?;
    }
    // Once the constraint is met, the task runs.
    let node = host.shoal(&["node", "ls", "-q"])?;
    host.shoal(&["node", "update", "--label-add", "zone=moon", node.trim()])?;
    host.wait_running("zone", 1)?;
    host.finish()
}

#[test]
fn host_port_conflict_blocks_second_service() -> Result<()> {
    let host = Host::with_busybox("ports")?;
    let publish = [
        "-d",
        "--network",
        "host",
        "--publish",
        "published=7070,target=7070,mode=host",
    ];
    for name in ["a", "b"] {
        host.create(name, &publish, &SLEEP)?;
    }
    host.wait_running("a", 1)?;
    until("the reason", WAIT_TIMEOUT, || {
        let why = host.shoal(&["service", "why", "b"])?;
        ensure!(why.contains("host-port-taken") && why.contains("7070"), "{why}");
        Ok(())
    })?;
    host.shoal(&["service", "rm", "a"])?;
    host.wait_running("b", 1)?;
    host.finish()
}

#[test]
fn a_global_service_runs_once_on_every_node_and_a_drained_node_runs_nothing() -> Result<()> {
    let host = Host::with_busybox("global")?;
    host.create("g", &["--mode", "global"], &SLEEP)?;
    host.wait_running("g", 1)?;
    let node = host.shoal(&["node", "ls", "-q"])?;
    host.shoal(&["node", "update", "--availability", "drain", node.trim()])?;
    host.wait_running("g", 0)?;
    host.shoal(&["node", "update", "--availability", "active", node.trim()])?;
    host.wait_running("g", 1)?;
    host.finish()
}

#[test]
fn health_gates_running_and_an_unhealthy_task_is_replaced() -> Result<()> {
    let host = Host::with_busybox("health")?;
    host.create(
        "h",
        &[
            "-d",
            "--restart-delay",
            "0s",
            "--health-cmd",
            "test -e /tmp/well",
            "--health-interval",
            "100ms",
            "--health-timeout",
            "5s",
            "--health-retries",
            "3",
            "--health-start-period",
            "60s",
            "--health-start-interval",
            "100ms",
        ],
        &SLEEP,
    )?;
    let task = until("the task to start", WAIT_TIMEOUT, || {
        let tasks = host.tasks("h")?;
        let starting = tasks.iter().find(|task| {
            task["CurrentState"]
                .as_str()
                .is_some_and(|s| s.starts_with("Starting"))
        });
        starting
            .and_then(|task| task["ID"].as_str())
            .map(str::to_owned)
            .with_context(|| format!("{tasks:#?}"))
    })?;
    until("the container to be there", WAIT_TIMEOUT, || {
        host.shoal(&["exec", &task, "touch", "/tmp/well"]).map(drop)
    })?;
    host.wait_running("h", 1)?;
    host.shoal(&["exec", &task, "rm", "/tmp/well"])?;
    until("the unhealthy task to fail", WAIT_TIMEOUT, || {
        let tasks = host.tasks("h")?;
        let ended = tasks
            .iter()
            .find(|row| row["ID"] == task.as_str())
            .context("no history")?;
        let state = ended["CurrentState"].as_str().unwrap_or_default();
        let error = ended["Error"].as_str().unwrap_or_default();
        ensure!(
            state.starts_with("Failed") && error.contains("unhealthy"),
            "{ended:#?}"
        );
        Ok(())
    })?;
    let reported = events(&host, &["--filter", &format!("task={task}")])?;
    let actions: Vec<&str> = reported
        .iter()
        .filter_map(|event| event["Action"].as_str())
        .collect();
    let expect = [
        "create",
        "start",
        "health_status: healthy",
        "health_status: unhealthy",
        "die",
    ];
    ensure!(actions == expect, "{reported:#?}");
    host.finish()
}

#[test]
fn exec_carries_input_output_exit_code_and_user() -> Result<()> {
    let host = Host::with_busybox("exec")?;
    host.create("a", &["--user", "1000:2000"], &SLEEP)?;
    let task = host.wait_running("a", 1)?[0]["ID"]
        .as_str()
        .context("no id")?
        .to_owned();
    let output = host.shoal_output(&["exec", &task, "sh", "-c", "id -u; echo oops >&2; exit 7"])?;
    ensure!(output.status.code() == Some(7), "{}", output.status);
    ensure!(
        output.stdout == b"1000\n" && output.stderr == b"oops\n",
        "{output:?}"
    );
    let mut cat = host.shoal_command(&["exec", "-i", &task, "cat"]);
    let mut child = cat
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()?;
    // The input exceeds the pipes' buffers, so the output must be read while it is written.
    let mut input = child.stdin.take().context("no stdin")?;
    let writer = std::thread::spawn(move || input.write_all(&[b'x'; 300_000]));
    let echoed = child.wait_with_output()?;
    writer.join().ok().context("the writer has panicked")??;
    ensure!(
        echoed.stdout.len() == 300_000,
        "{} bytes came back",
        echoed.stdout.len()
    );
    let missing = host.shoal_output(&["exec", &task, "/no/such"])?;
    ensure!(missing.status.code() == Some(127), "{missing:?}");
    host.finish()
}

#[test]
fn volumes_are_made_shown_and_pruned() -> Result<()> {
    let host = Host::with_busybox("made")?;
    let args = [
        "volume",
        "create",
        "--label",
        "team=a",
        "-o",
        "type=tmpfs",
        "-o",
        "device=tmpfs",
        "data",
    ];
    ensure!(host.shoal(&args)? == "data\n", "another name is printed");
    host.shoal(&["volume", "create", "spare"])?;
    host.create("a", &["--mount", "source=data,target=/data"], &SLEEP)?;
    let format = "{{.Labels.team}} {{.Options.type}} {{len .Tasks}}";
    let shown = host.shoal(&["volume", "inspect", "--format", format, "data"])?;
    ensure!(shown == "a tmpfs 1\n", "{shown}");
    host.shoal_fails(1, &["volume", "inspect", "nosuch"])?;
    // Named volumes are pruned only with `-a`, and volumes in use never.
    for (flags, left) in [("-f", "data\nspare\n"), ("-af", "data\n")] {
        host.shoal(&["volume", "prune", flags])?;
        let found = host.shoal(&["volume", "ls", "-q"])?;
        ensure!(found == left, "{flags}: {found}");
    }
    host.finish()
}

#[test]
fn volumes_outlive_tasks_and_are_removed_by_name() -> Result<()> {
    let host = Host::with_busybox("volume")?;
    host.create("a", &["--mount", "type=volume,source=data,target=/data"], &SLEEP)?;
    let task = host.wait_running("a", 1)?[0]["ID"]
        .as_str()
        .context("no id")?
        .to_owned();
    host.shoal(&["exec", &task, "sh", "-c", "echo kept > /data/file"])?;
    let rejected = host.shoal_fails(1, &["volume", "rm", "data"])?;
    ensure!(rejected.contains("in use"), "{rejected}");
    host.shoal(&["service", "rm", "a"])?;
    host.create("b", &["--mount", "type=volume,source=data,target=/data"], &SLEEP)?;
    let task = host.wait_running("b", 1)?[0]["ID"]
        .as_str()
        .context("no id")?
        .to_owned();
    ensure!(
        host.shoal(&["exec", &task, "cat", "/data/file"])? == "kept\n",
        "the data is gone"
    );
    host.shoal(&["service", "rm", "b"])?;
    until("the volume to be free", WAIT_TIMEOUT, || {
        host.shoal(&["volume", "rm", "data"]).map(drop)
    })?;
    ensure!(
        !host.shoal(&["volume", "ls"])?.contains("data"),
        "the volume is listed"
    );
    host.finish()
}

#[test]
fn moved_tag_is_resolved_only_with_image_flag() -> Result<()> {
    let host = Host::with_busybox("moved")?;
    let archive = host.dir().join("busybox.tar").display().to_string();
    let import = |version: &str| {
        let change = format!("ENV VERSION={version}");
        host.shoal(&["image", "import", "-c", &change, &archive, "app:latest"])
    };
    let version = |service: &str| -> Result<String> {
        host.wait_running(service, 1)?;
        let script = ["sh", "-c", "echo $VERSION"];
        let reported = host.shoal(&[["exec", &format!("{service}.1")].as_slice(), &script].concat())?;
        Ok(reported.trim().to_owned())
    };
    import("one")?;
    let create = [
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--network",
        "none",
        "--stop-signal",
        "KILL",
    ];
    host.shoal(&[&create, ["--name", "a", "app:latest"].as_slice(), &SLEEP].concat())?;
    import("two")?;
    host.shoal(&["service", "update", "-q", "--force", "a"])?;
    ensure!(
        version("a")? == "one",
        "an update without --image changed the image"
    );
    host.shoal(&["service", "update", "-q", "--image", "app:latest", "a"])?;
    ensure!(version("a")? == "two", "the old image was kept");
    let unresolved = ["--name", "b", "--no-resolve-image", "app:latest"];
    host.shoal(&[&create, unresolved.as_slice(), &SLEEP].concat())?;
    ensure!(version("b")? == "two", "the node's current image was not used");
    host.finish()
}

#[test]
fn pulls_from_configured_insecure_registry() -> Result<()> {
    let options = HostOptions {
        daemon_args: Registry::daemon_args(),
        ..Default::default()
    };
    let mut host = Host::new("registry", options)?;
    host.start_daemon()?;
    let registry = Registry::start(&host)?;
    host.shoal(&["image", "pull", "127.0.0.1:5000/hello:1"])?;
    ensure!(
        host.shoal(&["image", "ls"])?.contains("127.0.0.1:5000/hello"),
        "not listed"
    );
    let missing = host.shoal_fails(1, &["image", "pull", "127.0.0.1:5000/none:1"])?;
    ensure!(missing.contains("127.0.0.1:5000/none:1"), "{missing}");
    // A service pulls the image itself.
    host.shoal(&["image", "rm", "127.0.0.1:5000/hello:1"])?;
    host.shoal(&[
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--name",
        "a",
        "--network",
        "none",
        "--stop-signal",
        "KILL",
        "127.0.0.1:5000/hello:1",
        "stamp",
    ])?;
    host.wait_running("a", 1)?;
    drop(registry);
    host.finish()
}

/// Fetches and parses the metrics page, as Prometheus does.
fn metrics(host: &Host, address: &str) -> Result<prometheus_parse::Scrape> {
    let mut stream = host.net()?.connect(address)?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: test\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no answer")?;
    ensure!(
        head.starts_with("HTTP/1.1 200 ") && head.contains("version=0.0.4"),
        "{head}"
    );
    let lines = body.lines().map(|line| Ok(line.to_owned()));
    Ok(prometheus_parse::Scrape::parse(lines)?)
}

/// Returns the value of a metric, optionally selected by one label.
fn value(page: &prometheus_parse::Scrape, name: &str, label: Option<(&str, &str)>) -> Result<f64> {
    let is_match = |sample: &&prometheus_parse::Sample| {
        sample.metric == name && label.is_none_or(|(key, value)| sample.labels.get(key) == Some(value))
    };
    let sample = page.samples.iter().find(is_match);
    match sample.with_context(|| format!("no {name} {label:?}"))?.value {
        prometheus_parse::Value::Gauge(value)
        | prometheus_parse::Value::Counter(value)
        | prometheus_parse::Value::Untyped(value) => Ok(value),
        ref other => anyhow::bail!("{name} is {other:?}"),
    }
}

#[test]
fn metrics_match_cli_and_logs_can_be_filtered() -> Result<()> {
    let address = "127.0.0.1:9323";
    let options = HostOptions {
        daemon_args: vec!["--metrics-address".to_owned(), address.to_owned()],
        ..HostOptions::default()
    };
    let mut host = Host::new("metrics", options)?;
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;
    let script = "echo one error; echo fine; echo last error >&2; exec sleep 1000";
    let flags = ["--replicas", "2", "--container-label", "team=blue"];
    host.create("web", &flags, &["sh", "-c", script])?;
    let tasks = host.wait_running("web", 2)?;

    let page = metrics(&host, address)?;
    let lines =
        |args: &[&str]| -> Result<f64> { Ok(f64::from(u32::try_from(host.shoal(args)?.lines().count())?)) };
    for (name, label, expect) in [
        ("shoal_tasks", Some(("state", "running")), 2.0),
        ("shoal_tasks", Some(("state", "failed")), 0.0),
        (
            "shoal_containers",
            Some(("state", "running")),
            lines(&["ps", "-q"])?,
        ),
        (
            "shoal_nodes",
            Some(("state", "ready")),
            lines(&["node", "ls", "-q"])?,
        ),
        ("shoal_services", None, lines(&["service", "ls", "-q"])?),
        ("shoal_images", None, lines(&["image", "ls", "-q"])?),
        ("shoal_manager_leader", None, 1.0),
        ("shoal_raft_members", None, 1.0),
        ("shoal_tunnel_silent_nodes", None, 0.0),
    ] {
        let found = value(&page, name, label)?;
        ensure!(
            (found - expect).abs() < 0.5,
            "{name} {label:?}: {found}, not {expect}"
        );
    }
    for task in &tasks {
        let id = task["ID"].as_str().context("no id")?;
        let used = value(&page, "shoal_task_memory_bytes", Some(("task", id)))?;
        ensure!(used > 0.0, "{id} uses {used} bytes");
    }
    let more = [
        "shoal_image_store_bytes",
        "shoal_raft_applied_index",
        "shoal_raft_term",
        "shoal_raft_applied_entries_total",
        "process_open_fds",
        "process_resident_memory_bytes",
    ];
    for name in more {
        ensure!(value(&page, name, None)? > 0.0, "{name} is 0");
    }
    let is_histogram =
        |value: &prometheus_parse::Value| matches!(value, prometheus_parse::Value::Histogram(_));
    let mut syncs = page.samples.iter();
    let found = syncs.any(|s| s.metric == "shoal_raft_disk_sync_seconds" && is_histogram(&s.value));
    ensure!(found, "the disk sync histogram is missing");
    check_log_filters(&host)?;
    host.finish()
}

fn check_log_filters(host: &Host) -> Result<()> {
    let logs = |flags: &[&str]| host.shoal(&[&["service", "logs", "--raw"], flags, &["web"]].concat());
    ensure!(
        logs(&["--stdout", "--grep", "err.r$"])? == "one error\none error\n",
        "unexpected matches"
    );
    let reported = logs(&["--stdout", "--grep", "error|fine", "--tail", "1", "--details"])?;
    ensure!(reported == "team=blue fine\nteam=blue fine\n", "{reported}");
    ensure!(logs(&["--until", "1h"])?.is_empty(), "lines after that time");
    ensure!(logs(&["--since", "0s"])?.is_empty(), "lines before that time");
    ensure!(!logs(&["--since", "1h"])?.is_empty(), "no lines of the last hour");
    host.shoal_fails(2, &["service", "logs", "--grep", "(open", "web"])?;
    Ok(())
}

/// A CDI spec, as generated by vendor tools.
const CDI: &str = r#"
cdiVersion: 0.6.0
kind: vendor.com/gpu
containerEdits:
  env: [VENDOR=yes]
devices:
  - name: "0"
    containerEdits:
      deviceNodes: [{path: /dev/vendor0, hostPath: /dev/null}]
"#;

/// Checks that `systempaths=unconfined` leaves /proc unmasked. `b` is a service without the option.
fn check_unconfined_system_paths(host: &Host) -> Result<()> {
    host.create("open", &["--security-opt", "systempaths=unconfined"], &SLEEP)?;
    for (service, expect) in [("b", false), ("open", true)] {
        let task = host.running(service, 1)?.remove(0);
        let mounts = host.shoal(&["exec", &task, "cat", "/proc/mounts"])?;
        let is_open = !mounts.contains(" /proc/");
        ensure!(is_open == expect, "{service}: {mounts}");
    }
    Ok(())
}

#[test]
fn custom_seccomp_profile_denies_syscalls() -> Result<()> {
    let host = Host::with_busybox("seccomp")?;
    let option = |name: &str, json: &str| -> Result<String> {
        let path = host.dir().join(name);
        std::fs::write(&path, json)?;
        Ok(format!("seccomp={}", path.display()))
    };
    let rules = r#""syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]"#;
    let good = option(
        "good.json",
        &format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", {rules}}}"#),
    )?;
    let mkdir = ["busybox", "mkdir", "/new"];
    let is_denied = |args: &[&str]| -> Result<bool> {
        let output = host.shoal_output(&[args, &mkdir].concat())?;
        let reported = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.success() || reported.contains("Operation not permitted"),
            "{reported}"
        );
        Ok(!output.status.success())
    };
    ensure!(is_denied(&[
        "run",
        "--rm",
        "--network=none",
        "--security-opt",
        &good,
        "busybox:1"
    ])?);
    host.create("a", &["--security-opt", &good], &SLEEP)?;
    ensure!(is_denied(&["exec", &host.running("a", 1)?[0]])?);
    let shown = host.shoal(&["service", "inspect", "a"])?;
    ensure!(shown.contains("\"custom\""), "{shown}");
    host.shoal(&["service", "update", "-q", "--security-opt-rm", "seccomp", "a"])?;
    ensure!(!is_denied(&["exec", &host.running("a", 1)?[0]])?);

    host.shoal(&["cluster", "update", "--allow-privileged=false"])?;
    for (option, expect) in [
        (option("bad.json", "{}")?, "defaultAction"),
        (good, "allow-privileged"),
    ] {
        let rejected = host.try_create("b", &["--security-opt", &option], &SLEEP)?;
        let rejected = String::from_utf8(rejected.stderr)?;
        ensure!(rejected.contains(expect), "{rejected}");
    }
    host.finish()
}

#[test]
fn devices_generic_resources_and_privilege_policy() -> Result<()> {
    let options = HostOptions {
        daemon_args: vec!["--generic-resource=gpu=UUID1,gpu=UUID2,gpu=UUID3".to_owned()],
        ..HostOptions::default()
    };
    let mut host = Host::new("devices", options)?;
    let script = "mkdir -p /run/cdi && printf %s \"$0\" > /run/cdi/vendor.yaml";
    let written = host.command("sh").args(["-c", script, CDI]).status()?;
    ensure!(written.success(), "{written}");
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;
    host.create("a", &["--gpus", "all", "--generic-resource", "gpu=2"], &SLEEP)?;
    let task = host.wait_running("a", 1)?[0]["ID"]
        .as_str()
        .context("no id")?
        .to_owned();
    let script = "echo $VENDOR $DOCKER_RESOURCE_GPU; echo x > /dev/vendor0 && ls /dev/vendor0";
    let reported = host.shoal(&["exec", &task, "sh", "-c", script])?;
    ensure!(reported == "yes UUID1,UUID2\n/dev/vendor0\n", "{reported}");
    // A task that requests an unavailable resource or device waits, and `service why` gives the reason.
    for (name, flags, reasons) in [
        (
            "b",
            ["--generic-resource", "gpu=2"],
            ["insufficient-resources", "2 gpu"],
        ),
        ("c", ["--gpus", "2"], ["constraint-unmet", "2 GPUs"]),
        (
            "d",
            ["--device", "vendor.com/gpu=7"],
            ["constraint-unmet", "vendor.com/gpu=7"],
        ),
    ] {
        host.try_create(name, &[&["-d"], &flags[..]].concat(), &SLEEP)?;
        until("the reason to be reported", WAIT_TIMEOUT, || {
            let why = host.shoal(&["service", "why", name])?;
            ensure!(reasons.iter().all(|reason| why.contains(reason)), "{why}");
            Ok(())
        })?;
    }
    host.shoal(&["service", "rm", "a"])?;
    host.wait_running("b", 1)?;
    // A task with an AppArmor profile that the kernel lacks is rejected, and the error names the profile.
    let profile = [
        "-d",
        "--restart-condition",
        "none",
        "--security-opt",
        "apparmor=none-such",
    ];
    host.try_create("e", &profile, &SLEEP)?;
    let ended = host.wait_ended("e", "Rejected")?;
    ensure!(
        ended["Error"]
            .as_str()
            .is_some_and(|error| error.contains("none-such")),
        "{ended}"
    );
    check_unconfined_system_paths(&host)?;
    host.create("old", &["--privileged"], &SLEEP)?;
    host.shoal(&["cluster", "update", "--allow-privileged=false"])?;
    let rejected = host.try_create("new", &["--privileged"], &SLEEP)?;
    let rejected = String::from_utf8(rejected.stderr)?;
    ensure!(rejected.contains("allow-privileged"), "{rejected}");
    host.wait_running("old", 1)?;
    host.finish()
}
