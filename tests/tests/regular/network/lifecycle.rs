//! When a task is added to and removed from DNS and load balancing, and how updates, scaling and killed
//! daemons affect clients.

use crate::network::{addresses, client, load_hello, socket_addr, v4, with_blue};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    ECHO, HOST_V4, Hammer, Host, Netns, Outside, SLEEP, WAIT_TIMEOUT, echo_over, text, until, until_precise,
};
use std::{
    fs,
    net::TcpStream,
    time::{Duration, Instant},
};

#[test]
fn a_task_is_found_once_it_is_healthy() -> Result<()> {
    let host = with_blue("healthy")?;
    let client_net = client(&host, "asker", &["blue"])?;
    host.create(
        "h",
        &[
            "-d",
            "--network",
            "blue",
            "--health-cmd",
            "test -e /tmp/well",
            "--health-interval",
            "100ms",
            "--health-retries",
            "3",
            "--health-start-period",
            "60s",
            "--health-start-interval",
            "100ms",
            "--restart-delay",
            "60s",
        ],
        &SLEEP,
    )?;
    let task = until("the container to be there", WAIT_TIMEOUT, || {
        let rows = host.containers()?;
        let row = rows.iter().find(|row| text(row, "Service") == "h");
        let task = text(row.context("not yet")?, "Task");
        host.shoal(&["exec", &task, "true"])?;
        Ok(task)
    })?;
    ensure!(
        client_net.lookup("tasks.h")?.is_empty(),
        "the task resolves before it is healthy"
    );
    // The service name resolves, although the VIP has no backend yet.
    ensure!(
        client_net.lookup("h")?.len() == 2,
        "{:?}",
        client_net.lookup("h")?
    );
    host.shoal(&["exec", &task, "touch", "/tmp/well"])?;
    addresses(&client_net, "tasks.h", 2)?;
    host.shoal(&["exec", &task, "rm", "/tmp/well"])?;
    addresses(&client_net, "tasks.h", 0)?;
    host.finish()
}

#[test]
fn task_leaves_tables_before_stop_signal() -> Result<()> {
    let host = with_blue("leave")?;
    let on_sigterm =
        "nslookup tasks.leaver > /kept/$(hostname) 2>&1; ip -o addr >> /kept/$(hostname); exit 0";
    let program = format!("trap '{on_sigterm}' TERM; while true; do sleep 0.05; done");
    let flags = [
        "--network",
        "blue",
        "--replicas",
        "2",
        "--stop-signal",
        "TERM",
        "--mount",
        "type=volume,source=kept,target=/kept",
    ];
    host.create("leaver", &flags, &["sh", "-c", &program])?;
    let client_net = client(&host, "asker", &["blue"])?;
    addresses(&client_net, "tasks.leaver", 4)?;
    let tasks = host.running("leaver", 2)?;
    let stays = host.task_net(&tasks[0])?.addresses()?;
    let leaves = host.task_net(&tasks[1])?.addresses()?;
    let page = host.page_of(&tasks[1])?;
    host.shoal(&["service", "scale", "leaver=1"])?;
    host.wait_running("leaver", 1)?;
    let output = until("the output of its SIGTERM handler", WAIT_TIMEOUT, || {
        host.shoal(&["exec", &tasks[0], "cat", &format!("/kept/{page}")])
    })?;
    let (resolved, interfaces) = output.split_once("inet").context("it has no address")?;
    ensure!(
        stays
            .iter()
            .any(|address| resolved.contains(&address.to_string())),
        "{output}"
    );
    for address in leaves {
        ensure!(
            interfaces.contains(&address.to_string()),
            "the task no longer had {address}: {output}"
        );
        ensure!(
            !resolved.contains(&address.to_string()),
            "{address} still resolved: {output}"
        );
    }
    host.finish()
}

#[test]
fn scaling_and_updates_drop_no_request() -> Result<()> {
    let host = with_blue("smooth")?;
    let outside = Outside::new(&host)?;
    host.create_web(
        "web",
        &[
            "--network",
            "blue",
            "--replicas",
            "3",
            "-p",
            "8080:80",
            "--update-monitor",
            "100ms",
            "--health-cmd",
            "wget -q -O /dev/null http://127.0.0.1/",
            "--health-interval",
            "100ms",
            "--health-start-interval",
            "100ms",
            "--health-start-period",
            "30s",
        ],
    )?;
    let client_net = client(&host, "asker", &["blue"])?;
    let vip = v4(&addresses(&client_net, "web", 2)?, 80)?;
    let hammers = [
        Hammer::start(&client_net, &vip)?,
        Hammer::start(&outside.net, &format!("{HOST_V4}:8080"))?,
        Hammer::start(&host.net()?, "127.0.0.1:8080")?,
    ];
    for replicas in [1, 4, 2] {
        host.shoal(&["service", "scale", &format!("web={replicas}")])?;
        host.wait_running("web", replicas)?;
    }
    host.shoal(&["service", "update", "-q", "--env-add", "COLOR=blue", "web"])?;
    let done = host.tasks("web")?.len();
    ensure!(done >= 4, "nothing was replaced: {done} tasks");
    for hammer in hammers {
        hammer.finish()?;
    }
    host.finish()
}

/// Returns a script that serves its port number on that port.
fn web_on(port: u16) -> String {
    format!(
        "mkdir -p /www && echo {port} > /www/index.html && httpd -f -p {port} -h /www & \
         trap 'sleep 0.3; exit 0' TERM; wait"
    )
}

#[test]
fn published_port_reaches_old_and_new_target_during_update() -> Result<()> {
    let host = with_blue("target")?;
    let outside = Outside::new(&host)?;
    let healthy = "wget -q -O /dev/null http://127.0.0.1:80/ || wget -q -O /dev/null http://127.0.0.1:81/";
    let mut flags = vec![
        "--stop-signal",
        "TERM",
        "--network",
        "blue",
        "--replicas",
        "3",
        "-p",
        "8080:80",
    ];
    flags.extend([
        "--update-monitor",
        "100ms",
        "--health-cmd",
        healthy,
        "--health-interval",
        "100ms",
    ]);
    flags.extend(["--health-start-interval", "100ms", "--health-start-period", "30s"]);
    host.create("web", &flags, &["sh", "-c", &web_on(80)])?;
    let port = format!("{HOST_V4}:8080");
    let hammers = [
        Hammer::start(&outside.net, &port)?,
        Hammer::start(&host.net()?, "127.0.0.1:8080")?,
    ];
    let both = std::thread::scope(|scope| {
        let update = scope.spawn(|| {
            let args = format!("sh -c \"{}\"", web_on(81));
            let ports = ["--publish-rm", "80", "--publish-add", "8080:81"];
            host.shoal(
                &[
                    &["service", "update", "-q", "--args", &args],
                    &ports[..],
                    &["web"],
                ]
                .concat(),
            )
        });
        let mut both = false;
        while !update.is_finished() {
            let pages = Host::pages(&outside.net, &port, 20)?;
            both |= pages.iter().map(|page| page.trim()).eq(["80", "81"]);
        }
        update
            .join()
            .map_err(|_panic| anyhow::anyhow!("the update panicked"))??;
        Ok::<_, anyhow::Error>(both)
    })?;
    ensure!(both, "old and new tasks were never seen together");
    let pages = Host::pages(&outside.net, &port, 20)?;
    ensure!(pages.iter().map(|page| page.trim()).eq(["81"]), "{pages:?}");
    for hammer in hammers {
        hammer.finish()?;
    }
    host.finish()
}

/// Open connections that must survive, and the targets for new ones.
struct Connections {
    live: Vec<(String, TcpStream)>,
    targets: Vec<(String, Netns, String)>,
    client_net: Netns,
}

impl Connections {
    /// Creates the service `echo` on `blue` with port 7007, and connects to it.
    fn new(host: &Host, outside: &Outside) -> Result<Self> {
        host.create(
            "echo",
            &["--network", "blue", "--replicas", "2", "-p", "7007:7"],
            &ECHO,
        )?;
        let client_net = client(host, "asker", &["blue"])?;
        let vip = addresses(&client_net, "echo", 2)?;
        addresses(&client_net, "tasks.echo", 4)?;
        let mut targets = vec![
            (
                "outside".to_owned(),
                outside.net.try_clone()?,
                format!("{HOST_V4}:7007"),
            ),
            ("the host".to_owned(), host.net()?, "127.0.0.1:7007".to_owned()),
            ("the host, IPv6".to_owned(), host.net()?, "[::1]:7007".to_owned()),
        ];
        for address in vip {
            targets.push((
                format!("VIP {address}"),
                client_net.try_clone()?,
                socket_addr(address, 7),
            ));
        }
        let mut live = Vec::new();
        for (source, net, target) in &targets {
            let mut stream = until(source, WAIT_TIMEOUT, || net.connect(target))?;
            echo_over(&mut stream, "first").with_context(|| source.clone())?;
            live.push((source.clone(), stream));
        }
        Ok(Self {
            live,
            targets,
            client_net,
        })
    }

    fn check_open(&mut self, except: &str) -> Result<()> {
        let live = self
            .live
            .iter_mut()
            .filter(|(source, _)| except.is_empty() || !source.starts_with(except));
        for (source, stream) in live {
            echo_over(stream, "still here?").with_context(|| format!("the connection of {source}"))?;
        }
        Ok(())
    }

    /// Checks that new connections and DNS work.
    fn check_new(&self) -> Result<()> {
        for (source, net, target) in &self.targets {
            echo_over(&mut net.connect(target)?, "new")
                .with_context(|| format!("a new connection of {source}"))?;
        }
        ensure!(
            self.client_net.lookup("tasks.echo")?.len() == 4,
            "{:?}",
            self.client_net.lookup("tasks.echo")?
        );
        Ok(())
    }
}

#[test]
fn killed_daemon_does_not_disrupt_traffic() -> Result<()> {
    let mut host = with_blue("absent")?;
    let outside = Outside::new(&host)?;
    let mut all = Connections::new(&host, &outside)?;
    let before = host.running("echo", 2)?;
    host.kill_daemon()?;
    all.check_open("")?;
    all.check_new()?;
    host.start_daemon()?;
    ensure!(host.running("echo", 2)? == before, "tasks were replaced");
    all.check_open("")?;
    all.check_new()?;
    // The new daemon can change the network again.
    host.shoal(&["service", "scale", "echo=3"])?;
    addresses(&all.client_net, "tasks.echo", 6)?;
    host.shoal(&["service", "scale", "echo=2"])?;
    addresses(&all.client_net, "tasks.echo", 4)?;
    all.check_new()?;
    drop(all);
    host.finish()
}

#[test]
fn upgrade_does_not_disrupt_traffic() -> Result<()> {
    let mut host = with_blue("upgrade")?;
    let outside = Outside::new(&host)?;
    let mut all = Connections::new(&host, &outside)?;
    let before = host.running("echo", 2)?;
    let dir = host.reinstall()?;
    host.kill_daemon()?;
    all.check_new()?;
    host.start_daemon()?;
    all.check_new()?;
    until("the new shoal-net to have taken over", WAIT_TIMEOUT, || {
        all.check_new()?;
        for pid in host.processes("shoal-net")? {
            let program = fs::read_link(format!("/proc/{pid}/exe"))?;
            ensure!(program.starts_with(&dir), "{}", program.display());
        }
        Ok(())
    })?;
    ensure!(host.running("echo", 2)? == before, "tasks were replaced");
    all.check_open("")?;
    all.check_new()?;
    // New tasks come from the new binaries and run next to the old ones.
    host.shoal(&["service", "scale", "echo=3"])?;
    addresses(&all.client_net, "tasks.echo", 6)?;
    host.shoal(&["service", "scale", "echo=2"])?;
    addresses(&all.client_net, "tasks.echo", 4)?;
    all.check_open("")?;
    all.check_new()?;
    drop(all);
    host.finish()
}

#[test]
fn a_killed_shoal_net_is_back_within_a_second() -> Result<()> {
    let host = with_blue("helper")?;
    let outside = Outside::new(&host)?;
    let mut all = Connections::new(&host, &outside)?;
    host.create_web("web", &["--network", "blue", "--replicas", "2", "-p", "8080:80"])?;
    addresses(&all.client_net, "tasks.web", 4)?;
    let vip = v4(&addresses(&all.client_net, "web", 2)?, 80)?;
    let port = format!("{HOST_V4}:8080");
    until("both tasks to respond", WAIT_TIMEOUT, || {
        ensure!(Host::pages(&outside.net, &port, 20)?.len() == 2);
        Ok(())
    })?;
    // Forwarding in the kernel is unaffected: no connection fails during the three kills.
    let hammers = [
        Hammer::start(&outside.net, &port)?,
        Hammer::start(&all.client_net, &vip)?,
    ];
    for _ in 0..3 {
        let helper = host.only_process("shoal-net")?;
        host.signal("-KILL", &helper.to_string())?;
        let killed = Instant::now();
        // Open connections survive, except those from the host, which `shoal-net` proxies itself.
        all.check_open("the host")?;
        until_precise("names and ports again", WAIT_TIMEOUT, || all.check_new())?;
        let took = killed.elapsed();
        ensure!(took < Duration::from_secs(1), "back after {took:?}");
    }
    for hammer in hammers {
        hammer.finish()?;
    }
    drop(all);
    host.finish()
}

#[test]
fn connection_to_dead_backend_fails_promptly() -> Result<()> {
    let host = with_blue("gone")?;
    load_hello(&host)?;
    host.create("echo", &["--network", "blue", "--restart-delay", "0s"], &ECHO)?;
    let client_net = client(&host, "asker", &["blue"])?;
    let vip = v4(&addresses(&client_net, "echo", 2)?, 7)?;
    addresses(&client_net, "tasks.echo", 2)?;
    let mut stream = client_net.connect(&vip)?;
    echo_over(&mut stream, "here")?;
    let task = host.running("echo", 1)?.remove(0);
    host.signal("-KILL", &host.task_pid(&task)?)?;
    host.wait_replaced("echo", &task)?;
    // The old connection must fail rather than hang.
    let ended = until("the old connection to end", WAIT_TIMEOUT, || {
        let error = echo_over(&mut stream, "here").err().context("it still works")?;
        Ok(format!("{error:#}"))
    })?;
    ensure!(
        !ended.contains("timed out") && !ended.contains("os error 11"),
        "{ended}"
    );
    until("a new connection", WAIT_TIMEOUT, || {
        echo_over(&mut client_net.connect(&vip)?, "new")
    })?;
    host.finish()
}
