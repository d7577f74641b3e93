//! CLI tests for operators: remote contexts, detached commands, waiting for removal, installation under a
//! prefix, and pruning.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Registry, SLEEP, WAIT_TIMEOUT, dist, hello_image, install, until};
use std::{
    fs,
    io::Write,
    os::unix::{fs::PermissionsExt, net::UnixListener},
    path::Path,
    process::{Command, Stdio},
};

/// Runs a shell script on the host, with the binaries in `PATH` and without `SHOAL_HOST`.
fn run_script(host: &Host, script: &str) -> Result<std::process::Output> {
    let path = std::env::var("PATH")?;
    host.command("sh")
        .args(["-c", script])
        .env_remove("SHOAL_HOST")
        .env("PATH", format!("{}:{path}", dist().join("dev").display()))
        .env("SHOAL_STATE_DIR", host.state_dir())
        .env("XDG_CONFIG_HOME", host.dir().join("config"))
        .output()
        .context("cannot run sh")
}

#[test]
fn remote_client_authenticates_with_certificate() -> Result<()> {
    let host = Host::with_cluster("remote")?;
    host.import_busybox("busybox:1")?;
    host.shoal(&[
        "service",
        "create",
        "--name",
        "web",
        "--network",
        "none",
        "busybox:1",
        "sleep",
        "1000",
    ])?;
    let file = host.dir().join("me.context");
    let shown = file.display().to_string();
    host.shoal(&["cluster", "client-cert", "--name", "me", "--output", &shown])?;
    let mode = fs::metadata(&file)?.permissions().mode() & 0o777;
    ensure!(mode == 0o600, "the key is readable by others: {mode:o}");
    // An existing file is never overwritten.
    host.shoal_fails(1, &["cluster", "client-cert", "--output", &shown])?;

    let client = |args: &str| -> Result<(Option<i32>, String)> {
        let output = run_script(&host, &format!("shoal {args}"))?;
        let text_output = [output.stdout, output.stderr].concat();
        Ok((output.status.code(), String::from_utf8(text_output)?))
    };
    let expect = |args: &str, code: i32, text: &str| -> Result<()> {
        let (found, text_output) = client(args)?;
        ensure!(
            found == Some(code) && text_output.contains(text),
            "{args}: {found:?}: {text_output}"
        );
        Ok(())
    };
    expect("--context prod node ls", 1, "context import prod")?;
    expect(&format!("context import prod {shown}"), 0, "prod")?;
    expect(&format!("context import prod {shown}"), 1, "already")?;
    expect("--context prod node ls", 0, "remote")?;
    expect("--context prod context ls", 0, "prod *")?;
    expect("context use another", 1, "no context")?;
    expect("context use prod", 0, "prod")?;
    expect("node ls", 0, "remote")?;
    expect("context use default", 0, "default")?;
    let (_, text_output) = client("context ls")?;
    ensure!(!text_output.contains('*'), "{text_output}");
    expect("context use prod", 0, "prod")?;
    expect(
        "--context prod exec web.1 sh -c 'echo inside; exit 7'",
        7,
        "inside",
    )?;
    // `--context` takes precedence over `SHOAL_HOST`.
    let output = run_script(
        &host,
        "SHOAL_HOST=unix:///nowhere shoal --context prod node ls -q",
    )?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    expect_foreign_certificate_rejected(&host, &shown)?;
    expect("context rm prod", 0, "prod")?;
    expect("context ls -q", 0, "")?;
    host.finish()
}

/// Asserts that a certificate of another cluster is rejected.
fn expect_foreign_certificate_rejected(host: &Host, ours: &str) -> Result<()> {
    let other = Host::with_cluster("stranger")?;
    let theirs = other.shoal(&["cluster", "client-cert"])?;
    other.finish()?;
    let address = fs::read_to_string(ours)?;
    let address = address
        .lines()
        .find(|line| line.starts_with("host"))
        .context("no host")?;
    let forged: Vec<_> = theirs
        .lines()
        .map(|line| if line.starts_with("host") { address } else { line })
        .collect();
    let path = host.dir().join("forged");
    fs::write(&path, forged.join("\n"))?;
    let script = format!(
        "shoal context import forged {} && shoal --context forged node ls; code=$?; shoal context rm forged; exit $code",
        path.display()
    );
    let output = run_script(host, &script)?;
    ensure!(
        output.status.code() == Some(1),
        "a foreign certificate was accepted: {output:?}"
    );
    Ok(())
}

#[test]
fn detached_exec_runs_and_unknown_user_is_reported() -> Result<()> {
    let host = Host::with_cluster("detached")?;
    host.import_busybox("busybox:1")?;
    host.shoal(&[
        "service",
        "create",
        "--name",
        "web",
        "--network",
        "none",
        "busybox:1",
        "sleep",
        "1000",
    ])?;
    let script = "dd if=/dev/zero bs=64k count=64 2>/dev/null; sleep 1; echo yes > /done";
    let printed = host.shoal(&["exec", "-d", "web.1", "sh", "-c", script])?;
    ensure!(printed.is_empty(), "{printed}");
    host.shoal_fails(1, &["exec", "web.1", "test", "-e", "/done"])?;
    until("the command to finish", WAIT_TIMEOUT, || {
        host.shoal(&["exec", "web.1", "cat", "/done"]).map(drop)
    })?;
    host.shoal_fails(127, &["exec", "-d", "web.1", "nosuch"])?;
    let printed = host.shoal_fails(126, &["exec", "-u", "nobody-here", "web.1", "id"])?;
    ensure!(
        printed.contains("nobody-here") && !printed.contains("manager is unavailable"),
        "{printed}"
    );
    host.finish()
}

#[test]
fn removal_waits_without_detach() -> Result<()> {
    let host = Host::with_cluster("gone")?;
    host.import_busybox("busybox:1")?;
    // As PID 1, `sleep` ignores SIGTERM, so it runs until the grace period ends.
    let ignores_sigterm = ["busybox:1", "sleep", "1000"];
    let create = [
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--network",
        "none",
        "--stop-grace-period",
        "1s",
        "--replicas",
        "2",
    ];
    host.shoal(&[&create[..], &["--name", "web"], &ignores_sigterm].concat())?;
    host.shoal(&["service", "rm", "--detach=false", "web"])?;
    ensure!(
        host.shoal(&["ps", "-q"])?.is_empty(),
        "containers are still running"
    );
    host.shoal_fails(1, &["service", "rm", "--detach=false", "web"])?;

    let file = host.dir().join("compose.yaml");
    fs::write(
        &file,
        "services: {web: {image: busybox:1, command: sleep 1000, network_mode: none, stop_grace_period: 1s}}\n",
    )?;
    host.shoal(&["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    host.shoal(&["stack", "rm", "--detach=false", "app"])?;
    ensure!(
        host.shoal(&["ps", "-q"])?.is_empty(),
        "containers are still running"
    );
    host.finish()
}

#[test]
fn missing_executable_is_retried() -> Result<()> {
    let host = Host::with_cluster("nosuch")?;
    host.import_busybox("busybox:1")?;
    let create = [
        "service",
        "create",
        "-d",
        "--network",
        "none",
        "--restart-delay",
        "100ms",
    ];
    let names = ["a", "b", "c", "d"];
    for name in names {
        host.shoal(&[&create[..], &["--name", name, "busybox:1", "/nosuch"]].concat())?;
    }
    for name in names {
        until("three rejected tasks", WAIT_TIMEOUT, || {
            let tasks = host.tasks(name)?;
            let rejected = tasks.iter().filter(|task| {
                task["CurrentState"]
                    .as_str()
                    .is_some_and(|state| state.starts_with("Rejected"))
            });
            ensure!(rejected.count() >= 3, "{tasks:#?}");
            Ok(())
        })?;
    }
    let script = format!("shoal service rm {}", names.join(" "));
    ensure!(
        run_script(
            &host,
            &format!(
                "SHOAL_HOST=unix://{}/shoal.sock {script}",
                host.run_dir().display()
            )
        )?
        .status
        .success()
    );
    host.finish()
}

#[test]
fn binaries_find_each_other_under_a_prefix() -> Result<()> {
    let host = Host::new("installed", HostOptions::default())?;
    let prefix = host.dir().join("usr");
    for (program, dir) in [
        ("shoal", "bin"),
        ("shoald", "bin"),
        ("shoal-shim", "libexec/shoal"),
        ("shoal-spawn", "libexec/shoal"),
        ("shoal-net", "libexec/shoal"),
        ("shoal-docker", "libexec/shoal"),
        ("shoal-data", "libexec/shoal"),
        ("shoal-http", "libexec/shoal"),
    ] {
        fs::create_dir_all(prefix.join(dir))?;
        install(&dist().join("dev").join(program), &prefix.join(dir).join(program))?;
    }
    let run = |program: &Path, args: &[&str]| -> Result<()> {
        let mut command: Command = host.command(program);
        let output = command
            .args(args)
            .env_remove("SHOAL_HOST")
            .env("SHOAL_STATE_DIR", host.state_dir())
            .output()?;
        ensure!(
            output.status.success(),
            "{args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    };
    let shoal = prefix.join("bin/shoal");
    run(&shoal, &["dev", "up", "--detach"])?;
    run(
        &shoal,
        &[
            "image",
            "load",
            "--input",
            &hello_image(&dist())?.display().to_string(),
        ],
    )?;
    run(
        &shoal,
        &[
            "service",
            "create",
            "--network",
            "none",
            "hello:1",
            "serve",
            "127.0.0.1:1",
        ],
    )?;
    run(&shoal, &["dev", "down", "--purge"])?;
    host.finish_bare()
}

#[test]
fn dev_up_waits_for_exiting_daemon() -> Result<()> {
    let host = Host::new("leaving", HostOptions::default())?;
    // A stand-in process named like the daemon, which runs until it is killed.
    let program = host.dir().join("shoald");
    install(Path::new("/bin/sleep"), &program)?;
    let mut leaving = host.command(&program).arg("1000").spawn()?;
    let comm = format!("/proc/{}/comm", leaving.id());
    until("the process to be named shoald", WAIT_TIMEOUT, || {
        ensure!(fs::read_to_string(&comm)?.trim() == "shoald");
        Ok(())
    })?;
    let run_dir = host.external_path(&host.run_dir());
    fs::create_dir_all(&run_dir)?;
    fs::write(run_dir.join("shoald.pid"), leaving.id().to_string())?;
    let socket = UnixListener::bind(run_dir.join("shoal.sock"))?;
    socket.set_nonblocking(true)?;
    let shoal = |args: &[&str]| {
        let mut command = host.command(dist().join("dev/shoal"));
        command.args(args).env_remove("SHOAL_HOST");
        command.env("SHOAL_STATE_DIR", host.state_dir());
        command.env("SHOAL_RUN_DIR", host.run_dir());
        command
    };
    let up = shoal(&["dev", "up", "--detach"]).stderr(Stdio::piped()).spawn()?;
    // Once `dev up` has connected to the socket, it is waiting for the old daemon to exit.
    let probed = until("`dev up` to probe the socket", WAIT_TIMEOUT, || {
        Ok(socket.accept().map(drop)?)
    });
    drop(socket);
    leaving.kill()?;
    leaving.wait()?;
    let output = up.wait_with_output()?;
    probed?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{printed}");
    ensure!(printed.contains("The cluster is up"), "{printed}");
    let down = shoal(&["dev", "down", "--purge"]).output()?;
    ensure!(down.status.success(), "{}", String::from_utf8_lossy(&down.stderr));
    host.finish_bare()
}

#[test]
fn secret_and_config_lifecycle() -> Result<()> {
    let host = Host::with_busybox("keep")?;
    let file = host.dir().join("token");
    let path = file.display().to_string();
    fs::write(&file, "one")?;
    let id = host.shoal(&["secret", "create", "-l", "team=a", "token", &path])?;
    ensure!(host.shoal(&["secret", "ls", "-q"])? == id, "another id is listed");
    host.shoal(&["config", "create", "app.yaml", &path])?;
    let spare = host
        .shoal_command(&["secret", "create", "--env", "TOKEN", "spare"])
        .env("TOKEN", "two")
        .output()?;
    ensure!(spare.status.success(), "{spare:?}");
    let shown = |args: &[&str]| host.shoal(&[args, &["--format", "{{json .Spec}}"]].concat());
    ensure!(
        shown(&["config", "inspect", "app.yaml"])?.contains("\"Data\":\"b25l\""),
        "the config's content is not shown"
    );
    ensure!(
        !shown(&["secret", "inspect", "token"])?.contains("Data"),
        "the secret's content is shown"
    );

    let flags = [
        "--secret",
        "token",
        "--config",
        "source=app.yaml,target=/etc/app.yaml",
    ];
    host.create("web", &flags, &SLEEP)?;
    fs::write(&file, "three")?;
    for (kind, name) in [("secret", "token"), ("config", "app.yaml")] {
        let update = host.shoal_output(&[kind, "update", name, &path])?;
        let printed = String::from_utf8(update.stderr)?;
        ensure!(update.status.success() && printed.contains("web"), "{printed}");
        let used = host.shoal_fails(1, &[kind, "rm", name])?;
        ensure!(used.contains("web"), "{used}");
        host.shoal(&[kind, "prune", "-f"])?;
        let left = host.shoal(&[kind, "ls", "--format", "{{.Name}} {{.Version}}"])?;
        ensure!(left == format!("{name} 2\n"), "{left}");
    }
    host.shoal(&[
        "service",
        "update",
        "-d",
        "--secret-rm",
        "token",
        "--config-rm",
        "app.yaml",
        "web",
    ])?;
    host.shoal(&["secret", "rm", "token"])?;
    host.shoal(&["config", "rm", "app.yaml"])?;
    host.finish()
}

const HELLO: &str = "127.0.0.1:5000/hello:1";

/// Creates a host whose image garbage collection starts at 50 % disk usage.
fn with_a_small_disk() -> Result<Host> {
    let flags = ["--image-gc-high-threshold", "50", "--image-gc-min-age", "0"];
    let mut host = Host::new(
        "tidy",
        HostOptions {
            disk: Some("256m"),
            daemon_args: [Registry::daemon_args(), flags.map(str::to_owned).to_vec()].concat(),
            ..HostOptions::default()
        },
    )?;
    host.start_daemon()?;
    host.load_busybox()?;
    Ok(host)
}

#[test]
fn saved_images_load_elsewhere_and_prune_keeps_used_ones() -> Result<()> {
    let host = with_a_small_disk()?;
    check_image_save(&host)?;
    host.create("web", &[], &SLEEP)?;
    host.shoal(&[
        "run",
        "--name",
        "job",
        "--network",
        "none",
        "busybox:1",
        "echo",
        "said",
    ])?;
    let registry = Registry::start(&host)?;
    host.shoal(&["image", "pull", "-q", HELLO])?;

    let pruned = host.shoal(&["image", "prune", "-f"])?;
    ensure!(pruned == "Total reclaimed space: 0B\n", "{pruned}");
    let prompt = run_with_answer(&host, &["system", "prune", "-a"], "no\n")?;
    ensure!(
        prompt.contains("and their writable layers") && prompt.ends_with("[y/N] "),
        "{prompt}"
    );
    let images = || {
        host.shoal(&[
            "system",
            "df",
            "--format",
            "{{.Type}} {{.TotalCount}} {{.Active}}",
        ])
    };
    ensure!(images()?.starts_with("Images 2 1\n"), "{}", images()?);
    let pruned = run_with_answer(&host, &["system", "prune", "-a"], "y\n")?;
    for expect in [
        "Deleted Containers:\n",
        &format!("untagged: {HELLO}\n"),
        "Total reclaimed space: ",
    ] {
        ensure!(pruned.contains(expect), "{pruned}");
    }
    ensure!(images()?.starts_with("Images 1 1\n"), "{}", images()?);
    let verbose = host.shoal(&["system", "df", "-v"])?;
    ensure!(
        verbose.contains("web.1.") && !verbose.contains("job.1."),
        "{verbose}"
    );

    host.shoal(&["image", "pull", "-q", HELLO])?;
    drop(registry);
    check_image_gc(&host)?;
    host.wait_running("web", 1)?;
    host.finish()
}

/// Runs `shoal` with `answer` on stdin and returns its stdout.
fn run_with_answer(host: &Host, args: &[&str], answer: &str) -> Result<String> {
    let mut command = host.shoal_command(args);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut input = child.stdin.take().context("no input")?;
    input.write_all(answer.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{args:?}: {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

fn check_image_save(host: &Host) -> Result<()> {
    host.shoal(&["image", "tag", "busybox:1", "r.example/box:2"])?;
    let path = host.dir().join("saved.tar");
    let path = path.display().to_string();
    host.shoal(&["image", "save", "-o", &path, "busybox:1", "r.example/box"])?;
    let stdout = host
        .shoal_output(&["image", "save", "busybox:1", "r.example/box"])?
        .stdout;
    ensure!(stdout == fs::read(&path)?, "a file and standard output differ");
    host.shoal_fails(1, &["image", "save", "-o", &path, "nosuch:1"])?;
    for archive in [format!("docker-archive:{path}"), format!("oci-archive:{path}:2")] {
        let inspected = host.run("skopeo", &format!("inspect {archive}"))?;
        ensure!(inspected.contains("sha256:"), "{archive}: {inspected}");
    }
    let other = Host::with_cluster("there")?;
    other.write_file(&path, stdout)?;
    let loaded = other.shoal(&["image", "load", "-q", "-i", &path])?;
    ensure!(
        loaded.contains("busybox:1") && loaded.contains("r.example/box:2"),
        "{loaded}"
    );
    let printed = other.shoal(&[
        "run",
        "--rm",
        "--network",
        "none",
        "r.example/box:2",
        "echo",
        "here",
    ])?;
    ensure!(printed == "here\n", "{printed}");
    let history = other.shoal(&["image", "history", "-q", "--no-trunc", "busybox:1"])?;
    let id = host.shoal(&["image", "inspect", "-f", "{{.Id}}", "busybox:1"])?;
    ensure!(history.starts_with(&id), "{history}");
    other.finish()
}

/// Fills more than half of the disk. Images available from a registry are collected, and the node reports the
/// remaining shortage.
fn check_image_gc(host: &Host) -> Result<()> {
    let filler = host.state_dir().with_file_name("filler");
    host.run("fallocate", &format!("-l 140m {}", filler.display()))?;
    until("the unused image to be collected", WAIT_TIMEOUT, || {
        let images = host.shoal(&["image", "ls"])?;
        ensure!(
            !images.contains("hello") && images.contains("busybox"),
            "{images}"
        );
        Ok(())
    })?;
    until("the node to report a full disk", WAIT_TIMEOUT, || {
        let node = host.shoal(&[
            "node",
            "inspect",
            "--format",
            "{{json .Description.Problems}}",
            "self",
        ])?;
        ensure!(
            node.contains("50 % full") && node.contains("system prune"),
            "{node}"
        );
        Ok(())
    })
    .with_context(|| host.daemon_log())?;
    host.run("rm", &filler.display().to_string())?;
    Ok(())
}
