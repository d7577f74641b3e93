//! `shoal run` and `shoal attach`, as people know them from Docker: what is said, how it ends, what stays.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, PATIENCE, SLEEP, Typist, text, until};
use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, Stdio},
};

fn services(host: &Host) -> Result<Vec<String>> {
    let listed = host.shoal(&["service", "ls", "--format", "{{.Name}}"])?;
    Ok(listed.lines().map(str::to_owned).collect())
}

fn is_gone(host: &Host, name: &str) -> Result<()> {
    until(&format!("{name} to be removed"), PATIENCE, || {
        let there = services(host)?;
        ensure!(!there.iter().any(|service| service == name), "{there:?}");
        Ok(())
    })
}

/// `run` of the image, on no network.
fn run<'a>(flags: &[&'a str], command: &[&'a str]) -> Vec<&'a str> {
    let mut words = vec!["run", "--network", "none"];
    words.extend(flags);
    words.push("busybox:1");
    words.extend(command);
    words
}

#[test]
fn only_the_program_is_heard_and_its_code_is_the_commands() -> Result<()> {
    let host = Host::with_busybox("run")?;
    for _ in 0..2 {
        let script = ["sh", "-c", "echo out; echo err >&2; exit 7"];
        let output = host.shoal_output(&run(&["--rm"], &script))?;
        let said = (output.stdout.as_slice(), output.stderr.as_slice());
        ensure!(
            output.status.code() == Some(7) && said == (b"out\n", b"err\n"),
            "{output:?}"
        );
    }
    for (command, code) in [("nosuch", 127), ("/etc", 126)] {
        for flags in [["--rm"].as_slice(), &["-d", "--rm"]] {
            let said = host.shoal_fails(code, &run(flags, &[command]))?;
            ensure!(said.contains(command), "{said}");
        }
    }
    // An image that is nowhere: no program ran.
    host.shoal_fails(125, &["run", "--network", "none", "127.0.0.1:9/none:1"])?;
    until("all to be removed", PATIENCE, || {
        let left = services(&host)?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })?;
    host.finish()
}

#[test]
fn twenty_megabytes_of_short_lines_come_whole_and_in_order() -> Result<()> {
    let host = Host::with_busybox("lines")?;
    host.create("other", &[], &SLEEP)?;
    let task = host.running("other", 1)?.remove(0);
    let lines: String = (1..=2_700_000).map(|number| format!("{number}\n")).collect();
    let command = ["seq", "1", "2700000"];
    for words in [
        run(&["--rm"], &command),
        [&["exec", task.as_str()], &command[..]].concat(),
    ] {
        let said = host.shoal(&words)?;
        let first = said
            .lines()
            .zip(lines.lines())
            .find(|(found, expected)| found != expected);
        ensure!(
            said.len() == lines.len() && first.is_none(),
            "{words:?}: {} bytes, {first:?}",
            said.len()
        );
    }
    host.finish()
}

#[test]
fn what_is_left_to_itself_is_removed_at_its_end_if_it_was_so_said() -> Result<()> {
    let host = Host::with_busybox("left")?;
    host.shoal(&run(&["-d", "--rm", "--name", "short"], &["true"]))?;
    is_gone(&host, "short")?;
    host.shoal(&run(&["-d", "--rm", "--name", "long"], &SLEEP))?;
    host.shoal(&run(&["-d", "--name", "kept"], &["true"]))?;
    host.wait_ended("kept", "Complete")?;
    ensure!(services(&host)? == ["kept", "long"], "{:?}", services(&host)?);
    let pid = host.task_pid(&text(&host.wait_running("long", 1)?[0], "ID"))?;
    host.signal("-KILL", &pid)?;
    is_gone(&host, "long")?;

    let mut typist = at_a_terminal(&host)?;
    typist.begin("shoal run --rm -ti --network none --name box busybox:1 sh")?;
    typist.wait_for("~ #", 1)?;
    let (code, said) = typist.leave()?;
    ensure!(code == 0 && said.contains("shoal attach box`"), "{code} {said}");
    let pid = host.task_pid(&text(&host.wait_running("box", 1)?[0], "ID"))?;
    host.signal("-KILL", &pid)?;
    is_gone(&host, "box")?;
    drop(typist);
    host.finish()
}

/// Somebody who has the programs at hand.
fn at_a_terminal(host: &Host) -> Result<Typist> {
    let path = std::env::var("PATH").unwrap_or_default();
    let path = format!("{}:{path}", shoal_tests::dist().join("dev").display());
    Typist::new(host, "/", &[("PATH", path)])
}

#[test]
fn a_terminal_inside_has_the_size_of_the_one_outside_and_follows_it() -> Result<()> {
    let host = Host::with_busybox("sizes")?;
    host.create("box", &[], &SLEEP)?;
    let mut typist = at_a_terminal(&host)?;
    for line in [
        "shoal exec -it box.1 sh",
        "shoal run --rm -it --network none busybox:1 sh",
    ] {
        let (code, said) = typist.line("stty rows 21 cols 88")?;
        ensure!(code == 0, "{said}");
        typist.begin(line)?;
        // What is typed before the shell inside has its terminal would be lost.
        typist.wait_for("# ", 1)?;
        typist.begin("stty size")?;
        typist.wait_for("21 88", 1)?;
        // As the window's frame is drawn: whoever reads from it is told by a signal alone.
        let client = host.only_process("shoal")?;
        let terminal = fs::read_link(format!("/proc/{client}/fd/0"))?;
        let words = format!("-F {} rows 33 cols 77", terminal.display());
        host.run("stty", &words)?;
        typist.begin("until [ \"$(stty size)\" = '33 77' ]; do sleep 0.1; done; echo it-is-$((40 + 2))")?;
        typist.wait_for("it-is-42", 1).context(line)?;
        let (code, said) = typist.line("exit")?;
        ensure!(code == 0, "{line}: {code} {said}");
    }
    drop(typist);
    host.finish()
}

/// Sends the signal until the client has ended; its exit code.
fn insist(host: &Host, client: &mut Child, signal: &str) -> Result<Option<i32>> {
    let pid = client.id().to_string();
    let mut ended = None;
    until("the client to give up", PATIENCE, || {
        ended = client.try_wait()?;
        if ended.is_none() {
            host.signal(signal, &pid)?;
        }
        ended.map(|_| ()).context("it is still there")
    })?;
    Ok(ended.and_then(|ended| ended.code()))
}

#[test]
fn a_caller_who_insists_leaves_a_program_that_does_not_care() -> Result<()> {
    let host = Host::with_busybox("insist")?;
    let start = |words: &[&str]| {
        let mut command = host.shoal_command(words);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()
    };
    // A shell ends by SIGINT of itself.
    let script = "trap '' INT TERM; while :; do echo tick; sleep 0.1; done";
    let script = ["sh", "-c", script];
    for (words, signal, code) in [
        (run(&["--name", "kept"], &script), "-TERM", 143),
        (vec!["attach", "kept.1"], "-INT", 130),
    ] {
        let mut client = start(&words)?;
        let mut line = String::new();
        let mut heard = BufReader::new(client.stdout.take().context("no output")?);
        heard.read_line(&mut line)?;
        ensure!(line == "tick\n", "{line:?}");
        let ended = insist(&host, &mut client, signal)?;
        ensure!(ended == Some(code), "{words:?}: {ended:?}");
    }
    host.wait_running("kept", 1)?;
    let mut client = start(&run(&["--rm", "--name", "gone"], &SLEEP))?;
    host.wait_running("gone", 1)?;
    ensure!(insist(&host, &mut client, "-INT")? == Some(130));
    is_gone(&host, "gone")?;
    host.finish()
}

#[test]
fn a_signal_for_the_client_reaches_the_program() -> Result<()> {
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
    let file = |name: &str| host.folder().join(name).display().to_string();
    let (archive, conf) = (file("busybox.tar"), file("app.conf"));
    fs::write(&conf, "conf\n")?;
    let declared = "VOLUME /var/lib/app";
    host.shoal(&["image", "import", "-c", declared, &archive, "app:1"])?;
    let script = "cat /etc/app.conf; touch /var/lib/app/file && ls /var/lib/app";
    let bind = format!("{conf}:/etc/app.conf:ro");
    let words = ["run", "--rm", "--network", "none", "--read-only", "-v", &bind];
    let said = host.shoal(&[&words, ["app:1", "sh", "-c", script].as_slice()].concat())?;
    ensure!(said == "conf\nfile\n", "{said}");
    until("the image's volume to be removed", PATIENCE, || {
        let left = host.shoal(&["volume", "ls", "-q"])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;
    let stack = "services:\n  web:\n    image: busybox:1\n    command: [sleep, '100000']\n    stop_signal: KILL\n    \
                 volumes: ['./app.conf:/etc/app.conf']\n";
    fs::write(file("compose.yaml"), stack)?;
    host.shoal(&["stack", "deploy", "-c", &file("compose.yaml"), "app"])?;
    let said = host.shoal(&["exec", "app_web.1", "cat", "/etc/app.conf"])?;
    ensure!(said == "conf\n", "{said}");
    host.finish()
}

#[test]
fn a_task_is_known_by_its_service_and_slot() -> Result<()> {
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
    // It goes on without its client, and ends for one that stays.
    attached.kill()?;
    attached.wait()?;
    host.shoal(&["exec", "box.1", "true"])?;
    let said = host.shoal_fails(1, &["attach", "box.2"])?;
    ensure!(said.contains("no task"), "{said}");
    host.finish()
}

#[test]
fn a_program_that_starts_over_is_heard_in_order() -> Result<()> {
    let host = Host::with_busybox("again")?;
    let words = [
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
    host.shoal(&words)?;
    // Its first start and four more.
    until("it to have ended for good", PATIENCE, || {
        let said = host.shoal(&["service", "logs", "--raw", "again"])?;
        ensure!(said.lines().count() == 10, "{said}");
        Ok(())
    })?;
    for _ in 0..5 {
        let said = host.shoal(&["service", "logs", "--raw", "again"])?;
        let moments = said
            .lines()
            .map(|line| line.split(' ').next().unwrap_or_default().parse());
        let moments: Vec<f64> = moments.collect::<Result<_, _>>()?;
        ensure!(moments.is_sorted() && moments.len() == 10, "{said}");
    }
    host.finish()
}

#[test]
fn a_tmpfs_has_the_permissions_of_what_it_covers_and_a_volume_is_filled_late() -> Result<()> {
    let host = Host::with_busybox("filled")?;
    let file = |name: &str| host.folder().join(name).display().to_string();
    let site = file("site");
    fs::create_dir_all(host.folder().join("site/srv/site"))?;
    fs::create_dir_all(host.folder().join("site/bin"))?;
    fs::create_dir_all(host.folder().join("site/private"))?;
    fs::copy("/bin/busybox", host.folder().join("site/bin/busybox"))?;
    fs::write(host.folder().join("site/srv/site/index.html"), "hello\n")?;
    host.run("chmod", &format!("700 {site}/private"))?;
    host.run("tar", &format!("-C {site} -cf {} .", file("site.tar")))?;
    host.shoal(&["image", "import", &file("site.tar"), "site:1"])?;
    let on_volume = |image: &str, script: &str| {
        let words = [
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
        host.shoal(&[&words[..], &rest].concat())
    };
    // An image with nothing there sees the volume first.
    ensure!(on_volume("busybox:1", "busybox stat -c %a /private")? == "1777\n");
    let said = on_volume(
        "site:1",
        "busybox stat -c %a /private; busybox cat /srv/site/index.html",
    )?;
    ensure!(said == "700\nhello\n", "{said}");
    host.finish()
}

/// Services as people have them in compose files: the exporter of a node's metrics, one with devices, one with every power.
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
fn what_compose_files_ask_of_a_host_is_carried_out_or_said() -> Result<()> {
    let host = Host::with_busybox("powers")?;
    let folder = host.folder().join("folder");
    fs::create_dir(&folder)?;
    let file = host.folder().join("compose.yaml");
    fs::write(&file, STACK.replace("FOLDER", &folder.display().to_string()))?;
    let file = file.display().to_string();
    host.shoal(&["stack", "deploy", "--detach", "-c", &file, "app"])?;
    for (service, words) in [("exporter", "of the host"), ("power", "size=1024k")] {
        let service = format!("app_{service}");
        host.wait_running(&service, 1)?;
        until("it to speak", PATIENCE, || {
            let said = host.shoal(&["service", "logs", "--raw", &service])?;
            ensure!(said.contains(words), "{said}");
            Ok(())
        })?;
    }
    ensure!(fs::read_to_string(folder.join("file"))? == "kept\n");
    for (service, words) in [
        ("missing", "must be there on every node"),
        ("nowhere", "must be there on every node"),
    ] {
        let service = format!("app_{service}");
        until("the reason to be said", PATIENCE, || {
            let error = host
                .tasks(&service)?
                .iter()
                .map(|task| text(task, "Error"))
                .collect::<String>();
            ensure!(error.contains(words), "{error}");
            Ok(())
        })?;
    }
    host.shoal(&["stack", "rm", "app"])?;
    let mounted = host
        .state_dir()
        .join("volumes/app_folder/_data")
        .display()
        .to_string();
    until("the volumes to be unmounted", PATIENCE, || {
        let mounts = host.run("cat", "/proc/self/mountinfo")?;
        ensure!(!mounts.contains(&mounted), "{mounts}");
        Ok(())
    })?;
    ensure!(folder.join("file").exists());
    host.finish()
}

#[test]
fn dockers_default_network_and_log_options_are_accepted() -> Result<()> {
    let host = Host::with_busybox("bridge")?;
    let flags = ["--network", "bridge", "--log-opt", "tag=web"];
    let words = [
        &["run", "--rm"][..],
        &flags,
        &["busybox:1", "ls", "/sys/class/net"],
    ]
    .concat();
    let ran = host.shoal_output(&words)?;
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
