//! `shoal run` and `shoal attach` behave as in Docker: output, exit codes and cleanup.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, InteractiveShell, SLEEP, WAIT_TIMEOUT, text, until};
use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, Stdio},
};

fn services(host: &Host) -> Result<Vec<String>> {
    let listed = host.shoal(&["service", "ls", "--format", "{{.Name}}"])?;
    Ok(listed.lines().map(str::to_owned).collect())
}

fn wait_removed(host: &Host, name: &str) -> Result<()> {
    until(&format!("{name} to be removed"), WAIT_TIMEOUT, || {
        let listed = services(host)?;
        ensure!(!listed.iter().any(|service| service == name), "{listed:?}");
        Ok(())
    })
}

/// Returns the arguments to `run` busybox without a network.
fn run<'a>(flags: &[&'a str], command: &[&'a str]) -> Vec<&'a str> {
    let mut args = vec!["run", "--network", "none"];
    args.extend(flags);
    args.push("busybox:1");
    args.extend(command);
    args
}

#[test]
fn run_passes_through_output_and_exit_code() -> Result<()> {
    let host = Host::with_busybox("run")?;
    for _ in 0..2 {
        let script = ["sh", "-c", "echo out; echo err >&2; exit 7"];
        let output = host.shoal_output(&run(&["--rm"], &script))?;
        let printed = (output.stdout.as_slice(), output.stderr.as_slice());
        ensure!(
            output.status.code() == Some(7) && printed == (b"out\n", b"err\n"),
            "{output:?}"
        );
    }
    for (command, code) in [("nosuch", 127), ("/etc", 126)] {
        for flags in [["--rm"].as_slice(), &["-d", "--rm"]] {
            let printed = host.shoal_fails(code, &run(flags, &[command]))?;
            ensure!(printed.contains(command), "{printed}");
        }
    }
    // A missing image exits with 125, since no program ran.
    host.shoal_fails(125, &["run", "--network", "none", "127.0.0.1:9/none:1"])?;
    until("all to be removed", WAIT_TIMEOUT, || {
        let left = services(&host)?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })?;
    host.finish()
}

#[test]
fn large_output_arrives_complete_and_in_order() -> Result<()> {
    let host = Host::with_busybox("lines")?;
    host.create("other", &[], &SLEEP)?;
    let task = host.running("other", 1)?.remove(0);
    let lines: String = (1..=2_700_000).map(|number| format!("{number}\n")).collect();
    let command = ["seq", "1", "2700000"];
    for args in [
        run(&["--rm"], &command),
        [&["exec", task.as_str()], &command[..]].concat(),
    ] {
        let printed = host.shoal(&args)?;
        let first = printed
            .lines()
            .zip(lines.lines())
            .find(|(found, expected)| found != expected);
        ensure!(
            printed.len() == lines.len() && first.is_none(),
            "{args:?}: {} bytes, {first:?}",
            printed.len()
        );
    }
    host.finish()
}

#[test]
fn detached_container_with_rm_is_removed_on_exit() -> Result<()> {
    let host = Host::with_busybox("left")?;
    host.shoal(&run(&["-d", "--rm", "--name", "short"], &["true"]))?;
    wait_removed(&host, "short")?;
    host.shoal(&run(&["-d", "--rm", "--name", "long"], &SLEEP))?;
    host.shoal(&run(&["-d", "--name", "kept"], &["true"]))?;
    host.wait_ended("kept", "Complete")?;
    ensure!(services(&host)? == ["kept", "long"], "{:?}", services(&host)?);
    let pid = host.task_pid(&text(&host.wait_running("long", 1)?[0], "ID"))?;
    host.signal("-KILL", &pid)?;
    wait_removed(&host, "long")?;

    let mut shell = open_shell(&host)?;
    shell.send_line("shoal run --rm -ti --network none --name box busybox:1 sh")?;
    shell.wait_for("~ #", 1)?;
    let (code, printed) = shell.detach()?;
    ensure!(
        code == 0 && printed.contains("shoal attach box`"),
        "{code} {printed}"
    );
    let pid = host.task_pid(&text(&host.wait_running("box", 1)?[0], "ID"))?;
    host.signal("-KILL", &pid)?;
    wait_removed(&host, "box")?;
    drop(shell);
    host.finish()
}

/// Opens a shell with the binaries in `PATH`.
fn open_shell(host: &Host) -> Result<InteractiveShell> {
    let path = std::env::var("PATH").unwrap_or_default();
    let path = format!("{}:{path}", shoal_tests::dist().join("dev").display());
    InteractiveShell::new(host, "/", &[("PATH", path)])
}

#[test]
fn tty_size_follows_outer_terminal() -> Result<()> {
    let host = Host::with_busybox("sizes")?;
    host.create("box", &[], &SLEEP)?;
    let mut shell = open_shell(&host)?;
    for line in [
        "shoal exec -it box.1 sh",
        "shoal run --rm -it --network none busybox:1 sh",
    ] {
        let (code, printed) = shell.line("stty rows 21 cols 88")?;
        ensure!(code == 0, "{printed}");
        shell.send_line(line)?;
        // Input typed before the inner shell has its terminal would be lost.
        shell.wait_for("# ", 1)?;
        shell.send_line("stty size")?;
        shell.wait_for("21 88", 1)?;
        // Resize the outer terminal as a window would. The client learns of it only through SIGWINCH.
        let client = host.only_process("shoal")?;
        let terminal = fs::read_link(format!("/proc/{client}/fd/0"))?;
        let args = format!("-F {} rows 33 cols 77", terminal.display());
        host.run("stty", &args)?;
        shell
            .send_line("until [ \"$(stty size)\" = '33 77' ]; do sleep 0.1; done; echo it-is-$((40 + 2))")?;
        shell.wait_for("it-is-42", 1).context(line)?;
        let (code, printed) = shell.line("exit")?;
        ensure!(code == 0, "{line}: {code} {printed}");
    }
    drop(shell);
    host.finish()
}

/// Sends the signal repeatedly until the client exits, and returns its exit code.
fn signal_until_exit(host: &Host, client: &mut Child, signal: &str) -> Result<Option<i32>> {
    let pid = client.id().to_string();
    let mut ended = None;
    until("the client to give up", WAIT_TIMEOUT, || {
        ended = client.try_wait()?;
        if ended.is_none() {
            host.signal(signal, &pid)?;
        }
        ended.map(|_| ()).context("still running")
    })?;
    Ok(ended.and_then(|ended| ended.code()))
}

#[test]
fn repeated_signals_detach_from_unresponsive_program() -> Result<()> {
    let host = Host::with_busybox("insist")?;
    let start = |args: &[&str]| {
        let mut command = host.shoal_command(args);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()
    };
    // Ignore both signals explicitly, since a shell exits on SIGINT by default.
    let script = "trap '' INT TERM; while :; do echo tick; sleep 0.1; done";
    let script = ["sh", "-c", script];
    for (args, signal, code) in [
        (run(&["--name", "kept"], &script), "-TERM", 143),
        (vec!["attach", "kept.1"], "-INT", 130),
    ] {
        let mut client = start(&args)?;
        let mut line = String::new();
        let mut reader = BufReader::new(client.stdout.take().context("no output")?);
        reader.read_line(&mut line)?;
        ensure!(line == "tick\n", "{line:?}");
        let ended = signal_until_exit(&host, &mut client, signal)?;
        ensure!(ended == Some(code), "{args:?}: {ended:?}");
    }
    host.wait_running("kept", 1)?;
    let mut client = start(&run(&["--rm", "--name", "gone"], &SLEEP))?;
    host.wait_running("gone", 1)?;
    ensure!(signal_until_exit(&host, &mut client, "-INT")? == Some(130));
    wait_removed(&host, "gone")?;
    host.finish()
}

#[test]
fn signals_are_forwarded_to_the_program() -> Result<()> {
    let host = Host::with_busybox("signals")?;
    let script = "trap 'echo heard; exit 9' USR1; echo up; while :; do sleep 0.1; done";
    let mut command = host.shoal_command(&run(&["--rm"], &["sh", "-c", script]));
    let mut client = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(client.stdout.take().context("no output")?).lines();
    ensure!(lines.next().transpose()?.as_deref() == Some("up"));
    host.signal("-USR1", &client.id().to_string())?;
    ensure!(lines.next().transpose()?.as_deref() == Some("heard"));
    let ended = client.wait()?;
    ensure!(ended.code() == Some(9), "{ended}");
    host.finish()
}

#[test]
fn files_of_the_host_and_volumes_of_the_image_are_mounted() -> Result<()> {
    let host = Host::with_busybox("mounted")?;
    let file = |name: &str| host.dir().join(name).display().to_string();
    let archive = file("busybox.tar");
    let conf = file("app.conf");
    fs::write(&conf, "conf\n")?;
    let declared = "VOLUME /var/lib/app";
    host.shoal(&["image", "import", "-c", declared, &archive, "app:1"])?;
    let script = "cat /etc/app.conf; touch /var/lib/app/file && ls /var/lib/app";
    let bind = format!("{conf}:/etc/app.conf:ro");
    let args = ["run", "--rm", "--network", "none", "--read-only", "-v", &bind];
    let printed = host.shoal(&[&args, ["app:1", "sh", "-c", script].as_slice()].concat())?;
    ensure!(printed == "conf\nfile\n", "{printed}");
    until("the image's volume to be removed", WAIT_TIMEOUT, || {
        let left = host.shoal(&["volume", "ls", "-q"])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;
    let stack = "services:\n  web:\n    image: busybox:1\n    command: [sleep, '100000']\n    stop_signal: KILL\n    \
                 volumes: ['./app.conf:/etc/app.conf']\n";
    fs::write(file("compose.yaml"), stack)?;
    host.shoal(&["stack", "deploy", "-c", &file("compose.yaml"), "app"])?;
    let printed = host.shoal(&["exec", "app_web.1", "cat", "/etc/app.conf"])?;
    ensure!(printed == "conf\n", "{printed}");
    host.finish()
}

#[test]
fn task_is_addressable_by_service_and_slot() -> Result<()> {
    let host = Host::with_busybox("named")?;
    let script = "while :; do echo tick; sleep 0.1; done";
    host.shoal(&run(&["-d", "--name", "box"], &["sh", "-c", script]))?;
    let id = text(&host.wait_running("box", 1)?[0], "ID");
    let named = host.shoal(&["inspect", "--format", "{{.ID}}", "box.1"])?;
    ensure!(named.starts_with(&id), "{named} {id}");
    let mut attached = host.shoal_command(&["attach", "--no-stdin", "box.1"]);
    let mut attached = attached.stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(attached.stdout.take().context("no output")?).read_line(&mut line)?;
    ensure!(line == "tick\n", "{line:?}");
    // The container keeps running after the client is killed.
    attached.kill()?;
    attached.wait()?;
    host.shoal(&["exec", "box.1", "true"])?;
    let printed = host.shoal_fails(1, &["attach", "box.2"])?;
    ensure!(printed.contains("no task"), "{printed}");
    host.finish()
}

#[test]
fn logs_of_restarted_tasks_are_in_order() -> Result<()> {
    let host = Host::with_busybox("again")?;
    let args = [
        "service",
        "create",
        "--name",
        "again",
        "--network",
        "none",
        "--detach",
        "--restart-delay",
        "0s",
        "--restart-max-attempts",
        "4",
        "--restart-condition",
        "any",
        "busybox:1",
        "sh",
        "-c",
        "cat /proc/uptime; sleep 0.02; cat /proc/uptime",
    ];
    host.shoal(&args)?;
    // The first start and four restarts.
    until("the last restart to finish", WAIT_TIMEOUT, || {
        let printed = host.shoal(&["service", "logs", "--raw", "again"])?;
        ensure!(printed.lines().count() == 10, "{printed}");
        Ok(())
    })?;
    for _ in 0..5 {
        let printed = host.shoal(&["service", "logs", "--raw", "again"])?;
        let moments = printed
            .lines()
            .map(|line| line.split(' ').next().unwrap_or_default().parse());
        let moments: Vec<f64> = moments.collect::<Result<_, _>>()?;
        ensure!(moments.is_sorted() && moments.len() == 10, "{printed}");
    }
    host.finish()
}

#[test]
fn tmpfs_inherits_mode_and_empty_volume_is_populated_later() -> Result<()> {
    let host = Host::with_busybox("filled")?;
    let file = |name: &str| host.dir().join(name).display().to_string();
    let site = file("site");
    fs::create_dir_all(host.dir().join("site/srv/site"))?;
    fs::create_dir_all(host.dir().join("site/bin"))?;
    fs::create_dir_all(host.dir().join("site/private"))?;
    fs::copy("/bin/busybox", host.dir().join("site/bin/busybox"))?;
    fs::write(host.dir().join("site/srv/site/index.html"), "hello\n")?;
    host.run("chmod", &format!("700 {site}/private"))?;
    host.run("tar", &format!("-C {site} -cf {} .", file("site.tar")))?;
    host.shoal(&["image", "import", &file("site.tar"), "site:1"])?;
    let on_volume = |image: &str, script: &str| {
        let args = [
            "run",
            "--rm",
            "--network",
            "none",
            "-v",
            "static:/srv/site",
            "--mount",
        ];
        let rest = [
            "type=tmpfs,target=/private",
            image,
            "/bin/busybox",
            "sh",
            "-c",
            script,
        ];
        host.shoal(&[&args[..], &rest].concat())
    };
    // The volume is first used with an image that has nothing at that path.
    ensure!(on_volume("busybox:1", "busybox stat -c %a /private")? == "1777\n");
    let printed = on_volume(
        "site:1",
        "busybox stat -c %a /private; busybox cat /srv/site/index.html",
    )?;
    ensure!(printed == "700\nhello\n", "{printed}");
    host.finish()
}

/// Typical Compose services: a node metrics exporter, one with devices, and a privileged one.
const STACK: &str = r#"
services:
  exporter:
    image: busybox:1
    pid: host
    network_mode: none
    volumes: ["/:/host:ro,rslave"]
    command: ["sh", "-c", "ls -d /host/sys/fs/cgroup/* | head -n 1; [ $$$$ != 1 ] && echo of the host; exec sleep 1000"]
  power:
    image: busybox:1
    privileged: true
    ipc: host
    network_mode: none
    volumes: ["folder:/data", "memory:/cache"]
    command: ["sh", "-c", "echo kept > /data/file; grep -o 'size=1024k' /proc/mounts; mount -t tmpfs none /tmp && exec sleep 1000"]
  missing:
    image: busybox:1
    network_mode: none
    devices: ["/dev/none-such"]
    deploy: {restart_policy: {condition: none}}
  nowhere:
    image: busybox:1
    network_mode: none
    volumes: ["nowhere:/data"]
    deploy: {restart_policy: {condition: none}}
volumes:
  folder: {driver_opts: {type: none, o: bind, device: FOLDER}}
  memory: {driver_opts: {type: tmpfs, device: tmpfs, o: size=1m}}
  nowhere: {driver_opts: {type: none, o: bind, device: /none/such}}
"#;

#[test]
fn compose_host_options_are_applied_or_reported() -> Result<()> {
    let host = Host::with_busybox("powers")?;
    let dir = host.dir().join("folder");
    fs::create_dir(&dir)?;
    let file = host.dir().join("compose.yaml");
    fs::write(&file, STACK.replace("FOLDER", &dir.display().to_string()))?;
    let file = file.display().to_string();
    host.shoal(&["stack", "deploy", "--detach", "-c", &file, "app"])?;
    for (service, expected) in [("exporter", "of the host"), ("power", "size=1024k")] {
        let service = format!("app_{service}");
        host.wait_running(&service, 1)?;
        until("its output", WAIT_TIMEOUT, || {
            let printed = host.shoal(&["service", "logs", "--raw", &service])?;
            ensure!(printed.contains(expected), "{printed}");
            Ok(())
        })?;
    }
    ensure!(fs::read_to_string(dir.join("file"))? == "kept\n");
    for (service, expected) in [
        ("missing", "must be there on every node"),
        ("nowhere", "must be there on every node"),
    ] {
        let service = format!("app_{service}");
        until("the error to be reported", WAIT_TIMEOUT, || {
            let error = host
                .tasks(&service)?
                .iter()
                .map(|task| text(task, "Error"))
                .collect::<String>();
            ensure!(error.contains(expected), "{error}");
            Ok(())
        })?;
    }
    host.shoal(&["stack", "rm", "app"])?;
    let mounted = host
        .state_dir()
        .join("volumes/app_folder/_data")
        .display()
        .to_string();
    until("the volumes to be unmounted", WAIT_TIMEOUT, || {
        let mounts = host.run("cat", "/proc/self/mountinfo")?;
        ensure!(!mounts.contains(&mounted), "{mounts}");
        Ok(())
    })?;
    ensure!(dir.join("file").exists());
    host.finish()
}

#[test]
fn dockers_default_network_and_log_options_are_accepted() -> Result<()> {
    let host = Host::with_busybox("bridge")?;
    let flags = ["--network", "bridge", "--log-opt", "tag=web"];
    let args = [
        &["run", "--rm"][..],
        &flags,
        &["busybox:1", "ls", "/sys/class/net"],
    ]
    .concat();
    let ran = host.shoal_output(&args)?;
    ensure!(String::from_utf8_lossy(&ran.stdout).contains("eth0"), "{ran:?}");
    let created = host.try_create("web", &flags, &SLEEP)?;
    let updated = host.shoal_output(&["service", "update", "-q", "--log-opt", "tag=other", "web"])?;
    for output in [ran, created, updated] {
        let notes = String::from_utf8_lossy(&output.stderr)
            .matches("note: --log-opt tag: no effect")
            .count();
        ensure!(output.status.success() && notes == 1, "{output:?}");
    }
    host.shoal(&["exec", "web.1", "test", "-e", "/sys/class/net/eth0"])?;
    host.finish()
}
