//! Neither the caller's umask nor an unprivileged user can affect the daemon.
//!
//! Also tests that containers that mount the host's `/run` find Shoal's socket there.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, cluster, finish, read_tag, until, wait_nodes,
};
use std::{
    collections::BTreeSet,
    net::TcpListener,
    os::fd::OwnedFd,
    process::{Command, Stdio},
};

const STACK: &str = "
services:
  app:
    image: busybox:1
    command: [sleep, '100000']
    stop_signal: KILL
    user: '1000'
    working_dir: /work/dir
    volumes: ['data:/new/volume', '/srv/made/here:/new/bind']
    secrets: [token]
    configs: [{ source: site, target: /new/site/site.conf }]
volumes: { data: {} }
secrets: { token: { file: token } }
configs: { site: { file: token } }
";

/// Runs `dev up` under a umask and returns the file modes inside a container and of the daemon's files.
fn modes(umask: &str) -> Result<(String, BTreeSet<String>)> {
    let host = Host::new("umask", HostOptions::default())?;
    let state = host.state_dir().display().to_string();
    let run = host.run_dir();
    let shoal = shoal_tests::dist().join("dev/shoal").display().to_string();
    let up = format!(
        "umask {umask}; {shoal} dev up --detach --state-dir {state} --run-dir {}",
        run.display()
    );
    let output = host.command("sh").args(["-c", &up]).output()?;
    ensure!(output.status.success(), "{output:?}");
    host.load_busybox()?;
    host.write_file("/srv/compose.yaml", STACK)?;
    host.write_file("/srv/token", "secret")?;
    host.shoal(&["stack", "deploy", "-q", "-c", "/srv/compose.yaml", "a"])?;
    let script = "umask; stat -c '%a %n' / /etc/* /work /work/dir /new /new/* /new/*/* /run /run/secrets /run/secrets/*";
    let inside = host.shoal(&["exec", "a_app.1", "sh", "-c", script])?;
    let find = format!("{state} {} /srv/made -maxdepth 1 -printf %m:%f\\n", run.display());
    let outside = host.run("find", &find)?.lines().map(str::to_owned).collect();
    host.finish()?;
    Ok((inside, outside))
}

#[test]
fn no_mode_depends_on_the_umask() -> Result<()> {
    let open = modes("000")?;
    let strict = modes("077")?;
    ensure!(open == strict, "{open:#?}\n{strict:#?}");
    for line in [
        "0022",
        "644 /etc/resolv.conf",
        "644 /etc/hosts",
        "755 /new/volume",
        "755 /new/bind",
    ] {
        ensure!(
            strict.0.lines().any(|found| found == line),
            "{line}: {}",
            strict.0
        );
    }
    Ok(())
}

fn as_nobody(host: &Host) -> Command {
    let mut command = host.command("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups", "--"]);
    command
}

#[test]
fn unprivileged_user_cannot_read_run_directory() -> Result<()> {
    let host = Host::with_busybox("locks")?;
    host.create("app", &[], &SLEEP)?;
    // A user who can read a file can also lock it. `router` is exempt: it is a namespace file, which the
    // daemon never locks.
    let find = "find /run/shoal -type f -readable ! -name router";
    let found = as_nobody(&host).args(find.split(' ')).output()?;
    ensure!(found.stdout.is_empty(), "{found:?}");
    host.finish()
}

#[test]
fn daemon_starts_with_ports_in_use_and_binds_them_later() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    let host = &mut hosts[0];
    host.create("app", &[], &SLEEP)?;
    let tasks = host.running("app", 1)?;
    host.kill_daemon()?;
    let net = host.net()?;
    let occupy = |address| {
        until("the port", WAIT_TIMEOUT, || {
            Ok(net.inside(|| TcpListener::bind(address))??)
        })
    };
    let occupied = [occupy("0.0.0.0:2377")?, occupy("127.0.0.1:9323")?];
    host.set_daemon_args(&["--metrics-address", "127.0.0.1:9323"]);
    host.start_daemon()?;
    until("the reason in `cluster info`", WAIT_TIMEOUT, || {
        let info = host.shoal(&["cluster", "info"])?;
        ensure!(info.contains("2377") && info.contains("in use"), "{info}");
        Ok(())
    })?;
    drop(occupied);
    wait_nodes(host, 1)?;
    until("the metrics", WAIT_TIMEOUT, || {
        host.run("curl", "-sf --max-time 2 http://127.0.0.1:9323/metrics")
    })?;
    ensure!(host.running("app", 1)? == tasks, "the task was replaced");
    finish(hosts)
}

#[test]
fn a_users_process_is_not_mistaken_for_a_helper() -> Result<()> {
    let mut host = Host::with_cluster("namesake")?;
    let tag = read_tag(&host.state_dir()).context("no tag")?;
    host.power_off()?;
    // Start shells that imitate `shoal-net` and `shoal-docker`: the same name, the node's tag (its ID on this
    // machine) as first argument, and a listening socket as stdin.
    host.write_file(format!("/srv/{tag}"), "sleep 1000 <&- & wait")?;
    let mut impostors = Vec::new();
    for name in ["shoal-net", "shoal-docker"] {
        host.run("cp", &format!("/bin/sh /srv/{name}"))?;
        let listener = host.net()?.inside(|| TcpListener::bind("127.0.0.1:0"))??;
        let mut command = as_nobody(&host);
        command.args(["env", "--chdir=/srv", &format!("/srv/{name}"), &tag]);
        impostors.push(
            command
                .stdin(OwnedFd::from(listener))
                .stdout(Stdio::null())
                .spawn()?,
        );
        until("the user's process", WAIT_TIMEOUT, || host.only_process(name))?;
    }
    host.start_daemon()?;
    host.restart_daemon()?;
    host.run(
        "curl",
        "-sf --max-time 30 --unix-socket /run/shoal/docker.sock http://docker/_ping",
    )?;
    for impostor in &mut impostors {
        ensure!(
            impostor.try_wait()?.is_none(),
            "the daemon signalled a user's process"
        );
    }
    host.power_off()?;
    impostors
        .iter_mut()
        .try_for_each(|impostor| impostor.wait().map(drop))?;
    host.finish_bare()
}

#[test]
fn a_bind_of_run_contains_the_docker_socket() -> Result<()> {
    let host = Host::with_busybox("monitor")?;
    for (mounts, socket) in [
        (
            "-v /var/run:/var/run:ro -v /var/run/docker.sock:/var/run/docker.sock:ro",
            "/var/run/docker.sock",
        ),
        ("-v /run:/host/run:ro", "/host/run/docker.sock"),
        ("-v /var/run:/var/run", "/var/run/docker.sock"),
    ] {
        let args = format!("run --rm --network none {mounts} busybox:1 test -S {socket}");
        host.shoal(&args.split(' ').collect::<Vec<_>>())?;
    }
    let args = "run -d --name monitor --network none -v /run:/host/run busybox:1 sleep 1000";
    host.shoal(&args.split(' ').collect::<Vec<_>>())?;
    host.shoal(&["run", "--rm", "--network", "none", "busybox:1", "true"])?;
    host.shoal(&["exec", "monitor", "test", "-S", "/host/run/docker.sock"])?;
    host.shoal(&["rm", "--force", "monitor"])?;
    until("the mount point to go with its last user", WAIT_TIMEOUT, || {
        ensure!(host.read_file("/run/docker.sock").is_err(), "it exists");
        Ok(())
    })?;
    let args = "run --rm --network none -v /etc:/site:ro -v data:/site/missing busybox:1 true";
    let output = host.shoal_output(&args.split(' ').collect::<Vec<_>>())?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(
        error.contains("/site/missing does not exist, and /site is mounted read-only"),
        "{error}"
    );
    let state = host.state_dir().display().to_string();
    host.shoal(&["dev", "down", "--state-dir", &state, "--run-dir", "/run/shoal"])?;
    ensure!(
        host.read_file("/run/docker.sock").is_err(),
        "the mount point was left behind"
    );
    host.finish_bare()
}
