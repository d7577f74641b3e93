//! Two Shoal instances on one machine never touch each other's resources.
//!
//! The second has its own state and run directories on the same host, or the same paths on another host. Its
//! cleanups, crashes and misconfigured directories must not affect any process of the first.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    ECHO, Host, HostOptions, Netns, WAIT_TIMEOUT, busybox_root, dist, echo_over, read_tag, until,
};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

const CGROUPS: &str = "/sys/fs/cgroup";

/// A second `shoald` in a host's namespaces.
struct SecondDaemon<'a> {
    host: &'a Host,
    state: PathBuf,
    run: PathBuf,
    daemon: Option<Child>,
}

impl<'a> SecondDaemon<'a> {
    fn new(host: &'a Host) -> Self {
        Self {
            host,
            state: host.dir().join("second"),
            run: PathBuf::from("/run/second"),
            daemon: None,
        }
    }

    fn shoald(&self, state: &Path, run: &Path) -> Command {
        let mut command = self.host.command(dist().join("dev/shoald"));
        command.arg("--dev").arg("--state-dir").arg(state);
        command.arg("--run-dir").arg(run).stdin(Stdio::null());
        command
    }

    fn shoal(&self, args: &[&str]) -> Result<String> {
        let mut command = self.host.shoal_command(args);
        command.env("SHOAL_HOST", format!("unix://{}/shoal.sock", self.run.display()));
        expect_success(command.output()?).with_context(|| format!("{args:?}"))
    }

    fn start(&mut self) -> Result<()> {
        let log = File::create(self.host.dir().join("second.log"))?;
        let mut command = self.shoald(&self.state, &self.run);
        self.daemon = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        until("the second daemon to serve", WAIT_TIMEOUT, || {
            self.shoal(&["node", "ls"]).map(drop)
        })
    }

    fn kill(&mut self) -> Result<()> {
        let mut daemon = self.daemon.take().context("the daemon is not running")?;
        daemon.kill()?;
        daemon.wait()?;
        Ok(())
    }

    fn down(&mut self, extra: &[&str]) -> Result<()> {
        let state = self.state.display().to_string();
        let run = self.run.display().to_string();
        let mut args = vec!["dev", "down", "--state-dir", &state, "--run-dir", &run];
        args.extend(extra);
        self.shoal(&args)?;
        if let Some(mut daemon) = self.daemon.take() {
            daemon.wait()?;
        }
        Ok(())
    }
}

impl Drop for SecondDaemon<'_> {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            drop(daemon.kill());
            drop(daemon.wait());
        }
        // After a failed test, stop its containers too.
        drop(self.shoald(&self.state, &self.run).arg("down").output());
    }
}

fn expect_success(output: Output) -> Result<String> {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{}: {stderr}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the arguments for a service of two echo servers, on a network and with a published port.
fn echo_service_args<'a>(name: &'a str, publish: &'a str) -> Vec<&'a str> {
    let mut args = vec![
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--name",
        name,
        "--replicas",
        "2",
        "--network",
        "blue",
        "--publish",
        publish,
        "--stop-signal",
        "KILL",
        "--mount",
        "type=volume,source=kept,target=/kept",
        "busybox:1",
    ];
    args.extend(ECHO);
    args
}

/// Returns each container's id, pid and process start time.
fn containers(host: &Host) -> Result<BTreeSet<String>> {
    let listed = host.shoal(&["ps", "--no-trunc", "--format", "{{.ID}} {{.Pid}}"])?;
    listed
        .lines()
        .map(|line| {
            let pid = line.split_whitespace().nth(1).context("no pid")?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).with_context(|| line.to_owned())?;
            let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
            let started = rest.split_whitespace().nth(19).context("no start time")?;
            Ok(format!("{line} {started}"))
        })
        .collect()
}

/// Returns the container cgroups of the instance that owns this state directory.
fn cgroups(state: &Path) -> BTreeSet<PathBuf> {
    let Some(tag) = read_tag(state) else {
        return BTreeSet::new();
    };
    let name = format!("shoal-{tag}");
    let hierarchies = fs::read_dir(CGROUPS).into_iter().flatten().flatten();
    let roots = hierarchies
        .map(|entry| entry.path())
        .chain([PathBuf::from(CGROUPS)]);
    roots
        .map(|root| root.join(&name))
        .filter(|dir| dir.exists())
        .flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten())
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// Returns the pids of the `shoal-net` processes of the instance that owns this state directory.
fn helpers(state: &Path) -> Result<BTreeSet<u32>> {
    let tag = read_tag(state).context("no tag")?;
    let numbers = fs::read_dir("/proc")?.flatten();
    let numbers = numbers.filter_map(|process| process.file_name().to_str()?.parse().ok());
    let read = |pid: &u32, name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let is_ours = |pid: &u32| {
        read(pid, "comm").trim() == "shoal-net"
            && read(pid, "cmdline").split('\0').nth(1) == Some(tag.as_str())
    };
    Ok(numbers.filter(is_ours).collect())
}

/// Checks that an echo server responds on the published port.
fn check_port(host: &Netns, port: u16) -> Result<()> {
    echo_over(&mut host.connect(&format!("127.0.0.1:{port}"))?, "port").with_context(|| port.to_string())
}

/// Containers, cgroups and `shoal-net` processes.
type Snapshot = (BTreeSet<String>, BTreeSet<PathBuf>, BTreeSet<u32>);

/// Checks that the host's instance works, and returns the state that a second instance must not change.
fn snapshot(host: &Host) -> Result<Snapshot> {
    let state = host.external_path(&host.state_dir());
    let containers = containers(host)?;
    let cgroups = cgroups(&state);
    let helpers = helpers(&state)?;
    ensure!(containers.len() == 2, "{containers:?}");
    ensure!(
        !cgroups.is_empty() && helpers.len() == 1,
        "{cgroups:?} {helpers:?}"
    );
    check_port(&host.net()?, 7001)?;
    let pids = containers.iter().filter_map(|line| line.split(' ').nth(1));
    for pid in pids {
        let net = Netns::from_pid(pid)?;
        let found = net.lookup("tasks.a")?;
        ensure!(
            found.len() == 4 && net.addresses()?.iter().all(|own| found.contains(own)),
            "{found:?}"
        );
        for vip in net.lookup("a")? {
            echo_over(&mut net.connect(&SocketAddr::new(vip, 7).to_string())?, "VIP")?;
        }
    }
    Ok((containers, cgroups, helpers))
}

#[test]
fn instances_do_not_affect_each_other() -> Result<()> {
    let host = Host::with_cluster("side-by-side")?;
    host.import_busybox("busybox:1")?;
    host.shoal(&["network", "create", "--ipv6", "blue"])?;
    host.shoal(&echo_service_args("a", "7001:7"))?;
    until("its port", WAIT_TIMEOUT, || check_port(&host.net()?, 7001))?;
    let before = snapshot(&host)?;
    let expect_unchanged = |step: &str| -> Result<()> {
        let now = snapshot(&host).with_context(|| step.to_owned())?;
        ensure!(now == before, "{step}: {before:?} became {now:?}");
        Ok(())
    };

    let mut second = SecondDaemon::new(&host);
    second.start()?;
    let archive = host.dir().join("second.tar");
    fs::write(&archive, busybox_root()?)?;
    // Use the same names as the first instance: images, volumes and services are per instance.
    second.shoal(&["image", "import", &archive.display().to_string(), "busybox:1"])?;
    second.shoal(&["network", "create", "--ipv6", "blue"])?;
    second.shoal(&echo_service_args("a", "7002:7"))?;
    until("the second's port", WAIT_TIMEOUT, || {
        check_port(&host.net()?, 7002)
    })?;
    ensure!(!cgroups(&second.state).is_empty(), "no cgroups of the second");
    expect_unchanged("a second cluster")?;

    second.kill()?;
    second.start()?;
    until("its tasks again", WAIT_TIMEOUT, || {
        let running = second.shoal(&["ps", "-q"])?;
        ensure!(running.lines().count() == 2, "{running}");
        Ok(())
    })?;
    until("the second's port again", WAIT_TIMEOUT, || {
        check_port(&host.net()?, 7002)
    })?;
    expect_unchanged("the second's crash and startup cleanup")?;

    second.shoal(&["service", "rm", "a"])?;
    until("its containers to go", WAIT_TIMEOUT, || {
        let left = second.shoal(&["ps", "-q"])?;
        ensure!(left.trim().is_empty(), "{left}");
        Ok(())
    })?;
    expect_unchanged("the second's service removed")?;
    second.shoal(&echo_service_args("b", "7002:7"))?;
    second.down(&[])?;
    ensure!(cgroups(&second.state).is_empty(), "{:?}", cgroups(&second.state));
    expect_unchanged("the second's shutdown")?;
    second.start()?;
    second.down(&["--purge"])?;
    ensure!(
        !second.state.exists() && !second.run.exists(),
        "the second left data"
    );
    expect_unchanged("the second's purge")?;

    let task = host.shoal(&["service", "ps", "-q", "--filter", "desired-state=running", "a"])?;
    let task = task.lines().next().context("no task")?;
    host.shoal(&["exec", task, "ls", "/kept"])?;
    drop(second);
    host.finish()
}

#[test]
fn run_directory_of_another_instance_is_rejected() -> Result<()> {
    let mut host = Host::with_cluster("mistaken")?;
    host.import_busybox("busybox:1")?;
    host.shoal(&["network", "create", "--ipv6", "blue"])?;
    host.shoal(&echo_service_args("a", "7001:7"))?;
    until("its port", WAIT_TIMEOUT, || check_port(&host.net()?, 7001))?;
    let before = snapshot(&host)?;
    let expect_rejected = |host: &Host, daemon: &str| -> Result<()> {
        let second = SecondDaemon::new(host);
        for subcommand in [None, Some("down")] {
            let mut command = second.shoald(&second.state, &host.run_dir());
            let output = command.args(subcommand).output()?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(
                !output.status.success(),
                "{subcommand:?} with a {daemon} daemon: {stderr}"
            );
            for part in [host.run_dir(), host.state_dir()] {
                let part = part.display().to_string();
                ensure!(stderr.contains(&part), "{part:?} is not in {stderr:?}");
            }
            ensure!(!second.state.exists(), "a rejected start left a directory");
        }
        Ok(())
    };
    expect_rejected(&host, "living")?;
    ensure!(snapshot(&host)? == before, "the first lost something");
    // Without the daemon its containers keep running, and the directory is still protected.
    host.kill_daemon()?;
    expect_rejected(&host, "dead")?;
    host.start_daemon()?;
    ensure!(snapshot(&host)? == before, "the first lost something");
    host.finish()
}

/// A script that mounts a new sysfs over `/sys`, as a host in a network namespace does to see its own
/// interfaces.
const SYS_OVER_SYS: &str = "mkdir /run/groups && mount --rbind /sys/fs/cgroup /run/groups \
    && mount -t sysfs sysfs /sys && mount --rbind /run/groups /sys/fs/cgroup \
    && umount -l /run/groups && rmdir /run/groups";

#[test]
fn hosts_with_the_same_paths_leave_each_other_alone() -> Result<()> {
    let host = |name: &str| {
        let options = HostOptions {
            state_dir: Some("/run/state"),
            ..HostOptions::default()
        };
        Host::new(name, options)
    };
    let start = |host: &mut Host| -> Result<Snapshot> {
        host.start_daemon()?;
        host.import_busybox("busybox:1")?;
        host.shoal(&["network", "create", "--ipv6", "blue"])?;
        host.shoal(&echo_service_args("a", "7001:7"))?;
        until("its port", WAIT_TIMEOUT, || check_port(&host.net()?, 7001))?;
        snapshot(host)
    };
    let mut first = host("first")?;
    let before = start(&mut first)?;
    let expect_unchanged = |step: &str| -> Result<()> {
        let now = snapshot(&first).with_context(|| step.to_owned())?;
        ensure!(now == before, "{step}: {before:?} became {now:?}");
        Ok(())
    };
    let mut second = host("second")?;
    let mounted = second.command("sh").args(["-c", SYS_OVER_SYS]).output()?;
    expect_success(mounted).context("/sys over /sys")?;
    let theirs = start(&mut second)?;
    expect_unchanged("a second host")?;
    second.kill_daemon()?;
    second.start_daemon()?;
    ensure!(snapshot(&second)? == theirs, "the second lost something");
    expect_unchanged("the second's crash and startup cleanup")?;
    second.finish()?;
    expect_unchanged("the second's shutdown")?;
    first.finish()
}
