//! What an operator types: a client elsewhere, commands left running, removals that are waited for, an
//! installation below a prefix.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, PATIENCE, Registry, SLEEP, dist, hello_image, install, until};
use std::{
    fs,
    io::Write,
    os::unix::{fs::PermissionsExt, net::UnixListener},
    path::Path,
    process::{Command, Stdio},
};

/// A shell in the host that finds the programs, with no daemon named.
fn at_home(host: &Host, script: &str) -> Result<std::process::Output> {
    let path = std::env::var("PATH")?;
    host.command("sh")
        .args(["-c", script])
        .env_remove("SHOAL_HOST")
        .env("PATH", format!("{}:{path}", dist().join("dev").display()))
        .env("SHOAL_STATE_DIR", host.state_dir())
        .env("XDG_CONFIG_HOME", host.folder().join("config"))
        .output()
        .context("cannot run sh")
}

#[test]
fn a_client_elsewhere_gets_in_by_its_certificate() -> Result<()> {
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
    let file = host.folder().join("me.context");
    let shown = file.display().to_string();
    host.shoal(&["cluster", "client-cert", "--name", "me", "--output", &shown])?;
    let mode = fs::metadata(&file)?.permissions().mode() & 0o777;
    ensure!(mode == 0o600, "the key may be read by others: {mode:o}");
    // It is never written over.
    host.shoal_fails(1, &["cluster", "client-cert", "--output", &shown])?;

    let client = |words: &str| -> Result<(Option<i32>, String)> {
        let output = at_home(&host, &format!("shoal {words}"))?;
        let said = [output.stdout, output.stderr].concat();
        Ok((output.status.code(), String::from_utf8(said)?))
    };
    let expect = |words: &str, code: i32, text: &str| -> Result<()> {
        let (found, said) = client(words)?;
        ensure!(
            found == Some(code) && said.contains(text),
            "{words}: {found:?}: {said}"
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
    let (_, said) = client("context ls")?;
    ensure!(!said.contains('*'), "{said}");
    expect("context use prod", 0, "prod")?;
    expect(
        "--context prod exec web.1 sh -c 'echo inside; exit 7'",
        7,
        "inside",
    )?;
    // The line's context wins over the environment's daemon.
    let output = at_home(
        &host,
        "SHOAL_HOST=unix:///nowhere shoal --context prod node ls -q",
    )?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    refuses_a_stranger(&host, &shown)?;
    expect("context rm prod", 0, "prod")?;
    expect("context ls -q", 0, "")?;
    host.finish()
}

/// A certificate of another cluster is turned away, whatever address it comes to.
fn refuses_a_stranger(host: &Host, ours: &str) -> Result<()> {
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
    let path = host.folder().join("forged");
    fs::write(&path, forged.join("\n"))?;
    let script = format!(
        "shoal context import forged {} && shoal --context forged node ls; code=$?; shoal context rm forged; exit $code",
        path.display()
    );
    let output = at_home(host, &script)?;
    ensure!(output.status.code() == Some(1), "a stranger got in: {output:?}");
    Ok(())
}

#[test]
fn a_detached_command_runs_on_and_an_unknown_user_is_named() -> Result<()> {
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
    let said = host.shoal(&["exec", "-d", "web.1", "sh", "-c", script])?;
    ensure!(said.is_empty(), "{said}");
    host.shoal_fails(1, &["exec", "web.1", "test", "-e", "/done"])?;
    until("the command to end", PATIENCE, || {
        host.shoal(&["exec", "web.1", "cat", "/done"]).map(drop)
    })?;
    host.shoal_fails(127, &["exec", "-d", "web.1", "nosuch"])?;
    let said = host.shoal_fails(126, &["exec", "-u", "nobody-here", "web.1", "id"])?;
    ensure!(
        said.contains("nobody-here") && !said.contains("manager went away"),
        "{said}"
    );
    host.finish()
}

#[test]
fn removals_are_waited_for_when_asked() -> Result<()> {
    let host = Host::with_cluster("gone")?;
    host.import_busybox("busybox:1")?;
    // Deaf to its stop signal: it is there until its grace has passed.
    let deaf = ["busybox:1", "sleep", "1000"];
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
    host.shoal(&[&create[..], &["--name", "web"], &deaf].concat())?;
    host.shoal(&["service", "rm", "--detach=false", "web"])?;
    ensure!(host.shoal(&["ps", "-q"])?.is_empty(), "containers run on");
    host.shoal_fails(1, &["service", "rm", "--detach=false", "web"])?;

    let file = host.folder().join("compose.yaml");
    fs::write(
        &file,
        "services: {web: {image: busybox:1, command: sleep 1000, network_mode: none, stop_grace_period: 1s}}\n",
    )?;
    host.shoal(&["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    host.shoal(&["stack", "rm", "--detach=false", "app"])?;
    ensure!(host.shoal(&["ps", "-q"])?.is_empty(), "containers run on");
    host.finish()
}

#[test]
fn a_program_that_is_not_there_is_tried_again_and_again() -> Result<()> {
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
        until("three rejected tasks", PATIENCE, || {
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
        at_home(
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
fn installed_below_a_prefix_the_programs_find_each_other() -> Result<()> {
    let host = Host::new("installed", HostOptions::default())?;
    let prefix = host.folder().join("usr");
    for (program, folder) in [
        ("shoal", "bin"),
        ("shoald", "bin"),
        ("shoal-shim", "libexec/shoal"),
        ("shoal-spawn", "libexec/shoal"),
        ("shoal-net", "libexec/shoal"),
        ("shoal-docker", "libexec/shoal"),
    ] {
        fs::create_dir_all(prefix.join(folder))?;
        install(
            &dist().join("dev").join(program),
            &prefix.join(folder).join(program),
        )?;
    }
    let run = |program: &Path, words: &[&str]| -> Result<()> {
        let mut command: Command = host.command(program);
        let output = command
            .args(words)
            .env_remove("SHOAL_HOST")
            .env("SHOAL_STATE_DIR", host.state_dir())
            .output()?;
        ensure!(
            output.status.success(),
            "{words:?}: {}",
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
fn a_daemon_on_its_way_out_is_followed_by_another() -> Result<()> {
    let host = Host::new("leaving", HostOptions::default())?;
    // What goes by the daemon's name, and stays until it is told to go.
    let program = host.folder().join("shoald");
    install(Path::new("/bin/sleep"), &program)?;
    let mut leaving = host.command(&program).arg("1000").spawn()?;
    let comm = format!("/proc/{}/comm", leaving.id());
    until("it to have its name", PATIENCE, || {
        ensure!(fs::read_to_string(&comm)?.trim() == "shoald");
        Ok(())
    })?;
    let run_dir = host.outside(&host.run_dir());
    fs::create_dir_all(&run_dir)?;
    fs::write(run_dir.join("shoald.pid"), leaving.id().to_string())?;
    let socket = UnixListener::bind(run_dir.join("shoal.sock"))?;
    socket.set_nonblocking(true)?;
    let shoal = |words: &[&str]| {
        let mut command = host.command(dist().join("dev/shoal"));
        command.args(words).env_remove("SHOAL_HOST");
        command.env("SHOAL_STATE_DIR", host.state_dir());
        command.env("SHOAL_RUN_DIR", host.run_dir());
        command
    };
    let up = shoal(&["dev", "up", "--detach"]).stderr(Stdio::piped()).spawn()?;
    // From its first question on it waits for that one.
    let asked = until("it to be asked whether it serves", PATIENCE, || {
        Ok(socket.accept().map(drop)?)
    });
    drop(socket);
    leaving.kill()?;
    leaving.wait()?;
    let output = up.wait_with_output()?;
    asked?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{said}");
    ensure!(said.contains("The cluster is up"), "{said}");
    let down = shoal(&["dev", "down", "--purge"]).output()?;
    ensure!(down.status.success(), "{}", String::from_utf8_lossy(&down.stderr));
    host.finish_bare()
}

#[test]
fn secrets_and_configs_are_kept_updated_and_removed() -> Result<()> {
    let host = Host::with_busybox("keep")?;
    let file = host.folder().join("token");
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
    let shown = |words: &[&str]| host.shoal(&[words, &["--format", "{{json .Spec}}"]].concat());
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
    for (noun, name) in [("secret", "token"), ("config", "app.yaml")] {
        let update = host.shoal_output(&[noun, "update", name, &path])?;
        let said = String::from_utf8(update.stderr)?;
        ensure!(update.status.success() && said.contains("web"), "{said}");
        let used = host.shoal_fails(1, &[noun, "rm", name])?;
        ensure!(used.contains("web"), "{used}");
        host.shoal(&[noun, "prune", "-f"])?;
        let left = host.shoal(&[noun, "ls", "--format", "{{.Name}} {{.Version}}"])?;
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

/// A host whose disk counts as full when half of it is.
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
fn what_was_saved_runs_elsewhere_and_what_is_used_is_never_tidied_away() -> Result<()> {
    let host = with_a_small_disk()?;
    saves_for_others(&host)?;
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
    let asked = answered(&host, &["system", "prune", "-a"], "no\n")?;
    ensure!(
        asked.contains("with what they wrote") && asked.ends_with("[y/N] "),
        "{asked}"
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
    let pruned = answered(&host, &["system", "prune", "-a"], "y\n")?;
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
    makes_room(&host)?;
    host.wait_running("web", 1)?;
    host.finish()
}

/// What a command says that reads this answer.
fn answered(host: &Host, words: &[&str], answer: &str) -> Result<String> {
    let mut command = host.shoal_command(words);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut input = child.stdin.take().context("no input")?;
    input.write_all(answer.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{words:?}: {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

fn saves_for_others(host: &Host) -> Result<()> {
    host.shoal(&["image", "tag", "busybox:1", "r.example/box:2"])?;
    let path = host.folder().join("saved.tar");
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
    let there = Host::with_cluster("there")?;
    there.write_file(&path, stdout)?;
    let loaded = there.shoal(&["image", "load", "-q", "-i", &path])?;
    ensure!(
        loaded.contains("busybox:1") && loaded.contains("r.example/box:2"),
        "{loaded}"
    );
    let said = there.shoal(&[
        "run",
        "--rm",
        "--network",
        "none",
        "r.example/box:2",
        "echo",
        "here",
    ])?;
    ensure!(said == "here\n", "{said}");
    let history = there.shoal(&["image", "history", "-q", "--no-trunc", "busybox:1"])?;
    let id = host.shoal(&["image", "inspect", "-f", "{{.Id}}", "busybox:1"])?;
    ensure!(history.starts_with(&id), "{history}");
    there.finish()
}

/// More than half of the disk is taken: what a registry has goes, and the rest is said.
fn makes_room(host: &Host) -> Result<()> {
    let filler = host.state_dir().with_file_name("filler");
    host.run("fallocate", &format!("-l 140m {}", filler.display()))?;
    until("the unused image to go", PATIENCE, || {
        let there = host.shoal(&["image", "ls"])?;
        ensure!(!there.contains("hello") && there.contains("busybox"), "{there}");
        Ok(())
    })?;
    until("the node to say that its disk is full", PATIENCE, || {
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
