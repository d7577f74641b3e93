//! Published ports: both modes and protocols, ranges, specific host addresses, and conflicts.

use crate::network::{client, create_hello, load_hello, with_blue};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    HOST_V4, HOST_V6, Host, Netns, OUTSIDE_V4, OUTSIDE_V6, Outside, SLEEP, WAIT_TIMEOUT, text, until,
};
use std::{collections::BTreeSet, process::Stdio};

/// Creates a host with the network `blue` and the hello image, and an external machine.
fn setup(name: &str) -> Result<(Host, Outside)> {
    let host = with_blue(name)?;
    let outside = Outside::new(&host)?;
    load_hello(&host)?;
    Ok((host, outside))
}

fn host_addresses(port: u16) -> [String; 4] {
    [
        format!("127.0.0.1:{port}"),
        format!("[::1]:{port}"),
        format!("{HOST_V4}:{port}"),
        format!("[{HOST_V6}]:{port}"),
    ]
}

fn wait_get(from: &Netns, address: &str) -> Result<String> {
    until(&format!("a response at {address}"), WAIT_TIMEOUT, || {
        from.get(address)
    })
}

fn wait_udp(from: &Netns, address: &str) -> Result<String> {
    until(&format!("a datagram from {address}"), WAIT_TIMEOUT, || {
        from.request_udp(address)
    })
}

#[test]
fn published_port_works_on_all_addresses_and_balances() -> Result<()> {
    let (host, outside) = setup("published")?;
    create_hello(
        &host,
        "web",
        &[
            "--network",
            "blue",
            "--replicas",
            "2",
            "-p",
            "8080:80",
            "-p",
            "8080:80/udp",
        ],
    )?;
    let here = host.net()?;
    for address in host_addresses(8080) {
        wait_get(&here, &address).context("the host itself")?;
        wait_udp(&here, &address).context("the host itself")?;
    }
    // The server sees the client's own address.
    for (address, client) in [
        (format!("{HOST_V4}:8080"), OUTSIDE_V4),
        (format!("[{HOST_V6}]:8080"), OUTSIDE_V6),
    ] {
        let mut servers = BTreeSet::new();
        for _ in 0..40 {
            for response in [
                wait_get(&outside.net, &address)?,
                wait_udp(&outside.net, &address)?,
            ] {
                let (server, seen) = response.trim_end().split_once(" to ").context("no greeting")?;
                ensure!(seen == client, "{address}: {response}");
                servers.insert(server.to_owned());
            }
        }
        ensure!(servers.len() == 2, "{servers:?}");
    }
    // A container can connect to the host's published port too.
    let client_net = client(&host, "asker", &["blue"])?;
    for address in &host_addresses(8080)[2..] {
        wait_get(&client_net, address).context("a container")?;
    }
    ensure!(
        outside.net.get(&format!("{HOST_V4}:8081")).is_err(),
        "an unpublished port responded"
    );
    host.finish()
}

#[test]
fn mode_host_ranges_and_named_addresses() -> Result<()> {
    let (host, outside) = setup("modes-of-ports")?;
    let here = host.net()?;
    create_hello(&host, "one", &["-p", "published=8081,target=80,mode=host"])?;
    create_hello(
        &host,
        "range",
        &["-p", "8100-8102:80-82", "-p", "8100-8102:80-82/udp"],
    )?;
    create_hello(&host, "uplink", &["-p", &format!("{HOST_V4}:8082:80")])?;
    create_hello(
        &host,
        "local",
        &["-p", "127.0.0.1:8083:80", "-p", "[::1]:8083:80"],
    )?;
    for port in [8081, 8100] {
        for address in host_addresses(port) {
            wait_get(&here, &address)?;
        }
        wait_get(&outside.net, &format!("{HOST_V4}:{port}"))?;
        wait_get(&outside.net, &format!("[{HOST_V6}]:{port}"))?;
    }
    wait_udp(&outside.net, &format!("{HOST_V4}:8100"))?;
    // Only the first port of the range has a server behind it.
    ensure!(
        outside.net.get(&format!("{HOST_V4}:8101")).is_err(),
        "8101 answers"
    );
    // Each port of a range maps to the target port at the same offset.
    let pages = "for port in 80 81; do mkdir -p /www$port && echo $port > /www$port/index.html && \
                 httpd -p $port -h /www$port; done; exec sleep 100000";
    let flags = ["--network", "blue", "-p", "8110-8111:80-81"];
    host.create("pages", &flags, &["sh", "-c", pages])?;
    for (published, target) in [(8110, "80"), (8111, "81")] {
        for (net, address) in [
            (&outside.net, format!("{HOST_V4}:{published}")),
            (&outside.net, format!("[{HOST_V6}]:{published}")),
            (&here, format!("127.0.0.1:{published}")),
        ] {
            let page = wait_get(net, &address)?;
            ensure!(page == target, "{address} leads to {page}");
        }
    }
    wait_get(&outside.net, &format!("{HOST_V4}:8082"))?;
    ensure!(
        here.get("127.0.0.1:8082").is_err(),
        "8082 is reachable on another address"
    );
    ensure!(
        outside.net.get(&format!("[{HOST_V6}]:8082")).is_err(),
        "8082 is reachable on another address"
    );
    for address in &host_addresses(8083)[..2] {
        wait_get(&here, address)?;
    }
    for address in &host_addresses(8083)[2..] {
        ensure!(
            outside.net.get(address).is_err(),
            "a loopback port is reachable at {address}"
        );
    }
    host.finish()
}

#[test]
fn unspecified_port_is_allocated_and_shown() -> Result<()> {
    let (host, outside) = setup("chosen")?;
    create_hello(&host, "web", &["-p", "80"])?;
    let shown = host.inspect("service", "web")?;
    let port = shown["Endpoint"]["Ports"][0]["PublishedPort"].as_u64();
    let port = port.with_context(|| format!("{shown:#}"))?;
    ensure!((30000..=32767).contains(&port), "{port}");
    wait_get(&outside.net, &format!("{HOST_V4}:{port}"))?;
    let listed = host.shoal(&["service", "ls"])?;
    ensure!(listed.contains(&format!("{port}->80/tcp")), "{listed}");
    host.finish()
}

#[test]
fn port_in_use_is_reported_and_bound_once_free() -> Result<()> {
    let (host, outside) = setup("taken")?;
    let mut other = host.command("busybox");
    other
        .args(["nc", "-ll", "-p", "8090", "-e", "cat"])
        .stdin(Stdio::null());
    let mut other = other.spawn()?;
    let taken = (|| -> Result<()> {
        until("the other program to listen", WAIT_TIMEOUT, || {
            host.net()?.connect("127.0.0.1:8090").map(drop)
        })?;
        create_hello(&host, "web", &["-d", "-p", "8090:80"])?;
        until("the reason", WAIT_TIMEOUT, || {
            let why = host.shoal(&["service", "why", "web"])?;
            let tasks = host.tasks("web")?;
            ensure!(
                why.contains("8090") || tasks.iter().any(|task| text(task, "Error").contains("8090")),
                "{why} {tasks:#?}"
            );
            Ok(())
        })
    })();
    other.kill()?;
    other.wait()?;
    taken?;
    let response = wait_get(&outside.net, &format!("{HOST_V4}:8090"))?;
    ensure!(response.starts_with("hello"), "{response}");
    wait_get(&host.net()?, "127.0.0.1:8090")?;
    // While the port is published, other programs cannot bind it.
    let stolen = host
        .net()?
        .inside(|| std::net::TcpListener::bind("0.0.0.0:8090"))?;
    ensure!(stolen.is_err(), "another program could bind the port");
    host.finish()
}

#[test]
fn a_container_whose_port_is_in_use_fails_its_start() -> Result<()> {
    let host = with_blue("taken-run")?;
    host.net()?.listen("0.0.0.0:8090", drop)?;
    let run = [
        "run",
        "-d",
        "--name",
        "web",
        "--init",
        "-p",
        "8090:80",
        "busybox:1",
        "sleep",
        "999",
    ];
    let stderr = host.shoal_fails(125, &run)?;
    ensure!(stderr.contains("8090/tcp is taken"), "{stderr}");
    let socket = host.run_dir().join("docker.sock").display().to_string();
    let answer = host.run(
        "curl",
        &format!("-si -XPOST --unix-socket {socket} http://docker/containers/web/restart"),
    )?;
    ensure!(
        answer.contains(" 500 ") && answer.contains("8090/tcp is taken"),
        "{answer}"
    );
    let attached = [&["run", "--rm"], &run[4..]].concat();
    host.shoal(&["rm", "web"])?;
    let stderr = host.shoal_fails(125, &attached)?;
    ensure!(stderr.contains("8090/tcp is taken"), "{stderr}");
    ensure!(host.shoal(&["ps", "-aq"])?.trim().is_empty(), "it still exists");
    host.finish()
}

#[test]
fn port_of_another_service_is_rejected() -> Result<()> {
    let host = with_blue("twice")?;
    host.create("first", &["--network", "blue", "-p", "8080:80"], &SLEEP)?;
    let output = host.try_create("second", &["--network", "blue", "-p", "8080:81"], &SLEEP)?;
    let stderr = String::from_utf8(output.stderr)?;
    ensure!(!output.status.success(), "it was accepted");
    ensure!(stderr.contains("8080") && stderr.contains("first"), "{stderr}");
    // The same number with another protocol does not conflict.
    host.create("third", &["--network", "blue", "-p", "8080:80/udp"], &SLEEP)?;
    host.shoal(&["service", "rm", "first"])?;
    host.create("second", &["--network", "blue", "-p", "8080:81"], &SLEEP)?;
    host.finish()
}
