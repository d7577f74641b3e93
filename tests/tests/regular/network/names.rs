//! DNS: names of services, tasks, slots and aliases, and forwarding of other names to the host's resolvers.

use crate::network::{addresses, client, lock_flood, socket_addr, v4, with_blue};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, OUTSIDE_V4, Outside, SLEEP, WAIT_TIMEOUT, until};
use std::{
    collections::BTreeSet,
    net::IpAddr,
    time::{Duration, Instant},
};

/// The SERVFAIL response code (RFC 1035, section 4.1.1).
const SERVER_FAILURE: u8 = 2;

/// Duration of the query flood.
const FLOOD_TIME: Duration = Duration::from_secs(3);

/// The flooder must send this many times more queries than the normal client for the test to count. A ratio
/// does not depend on the machine's speed.
const MIN_FLOOD_RATIO: u32 = 10;

#[test]
fn services_are_found_by_every_form_of_their_names() -> Result<()> {
    let host = with_blue("names")?;
    host.create_web(
        "web",
        &["--network", "name=blue,alias=site,alias=www", "--replicas", "3"],
    )?;
    let client_net = client(&host, "asker", &["blue"])?;
    let vip = addresses(&client_net, "web", 2)?;
    for name in ["site", "www", "WEB"] {
        ensure!(
            client_net.lookup(name)? == vip,
            "{name}: {:?}",
            client_net.lookup(name)?
        );
    }
    let tasks: BTreeSet<IpAddr> = addresses(&client_net, "tasks.web", 6)?.into_iter().collect();
    ensure!(
        vip.iter().all(|address| !tasks.contains(address)),
        "{vip:?} {tasks:?}"
    );
    let mut pages = BTreeSet::new();
    for (slot, task) in (1..).zip(host.running("web", 3)?) {
        let page = host.page_of(&task)?;
        for name in [format!("{slot}.web"), format!("web-{slot}.web")] {
            let found = client_net.lookup(&name)?;
            ensure!(found.len() == 2, "{name}: {found:?}");
            for address in found {
                ensure!(
                    tasks.contains(&address),
                    "{name}: {address} is not a task's address"
                );
                let response = client_net.get(&socket_addr(address, 80))?;
                ensure!(response == page, "{name}: {response}, expected {page}");
            }
        }
        pages.insert(page);
    }
    for address in &vip {
        let responses = Host::pages(&client_net, &socket_addr(*address, 80), 60)?;
        ensure!(responses == pages, "{address}: {responses:?}, expected {pages:?}");
    }
    ensure!(client_net.lookup_code("4.web")? != 0, "a missing slot resolves");

    // Resolve from inside the container too.
    let task = host.running("asker", 1)?.remove(0);
    let page = host.shoal(&["exec", &task, "wget", "-q", "-O-", "http://www/"])?;
    ensure!(pages.contains(page.trim_end()), "{page}");
    host.finish()
}

#[test]
fn a_service_joins_256_networks_and_no_more() -> Result<()> {
    let host = Host::with_busybox("many")?;
    let names: Vec<String> = (0..256).map(|number| format!("n{number}")).collect();
    let deploy = |extra: &str| -> Result<String> {
        let all = format!("{}{extra}", names.join(", "));
        let web = "image: 'busybox:1', stop_signal: SIGKILL, command: [httpd, -f, -h, /etc]";
        let services = format!("proxy: {{{web}, networks: [{all}]}}, app: {{{web}, networks: [n99]}}");
        let file = host.dir().join("compose.yaml");
        std::fs::write(&file, format!("services: {{{services}}}\nnetworks: {{{all}}}\n"))?;
        host.shoal(&["stack", "deploy", "-q", "-c", &file.display().to_string(), "s"])
    };
    let error = format!(
        "{:#}",
        deploy(", n256").err().context("257 networks were accepted")?
    );
    ensure!(error.contains("at most 256"), "{error}");
    deploy("")?;
    let links = host.shoal(&["exec", "s_proxy.1", "ls", "/sys/class/net"])?;
    ensure!(
        links.lines().filter(|link| link.starts_with("eth")).count() == 256,
        "{links}"
    );
    for (from, to) in [("s_proxy.1", "app"), ("s_app.1", "proxy")] {
        let url = format!("http://{to}/hostname");
        until(&url, WAIT_TIMEOUT, || {
            host.shoal(&["exec", from, "wget", "-qO-", &url])
        })?;
    }
    host.finish()
}

#[test]
fn dnsrr_resolves_to_task_addresses() -> Result<()> {
    let host = with_blue("dnsrr")?;
    host.create_web(
        "web",
        &["--network", "blue", "--endpoint-mode", "dnsrr", "--replicas", "2"],
    )?;
    let client_net = client(&host, "asker", &["blue"])?;
    let found = addresses(&client_net, "web", 4)?;
    ensure!(found == client_net.lookup("tasks.web")?, "{found:?}");
    for address in found {
        client_net.get(&socket_addr(address, 80))?;
    }
    // A host-mode port needs no VIP.
    let flags = [
        "--network",
        "blue",
        "--endpoint-mode",
        "dnsrr",
        "-p",
        "mode=host,published=8080,target=80",
    ];
    host.create_web("own", &flags)?;
    let here = host.net()?;
    until("the host-mode port", WAIT_TIMEOUT, || here.get("127.0.0.1:8080"))?;
    host.finish()
}

#[test]
fn external_names_follow_host_resolver_changes() -> Result<()> {
    let mut host = Host::new("forward", HostOptions::default())?;
    let outside = Outside::new(&host)?;
    host.use_private_etc()?;
    host.set_resolvers(&format!("nameserver {OUTSIDE_V4}\n"))?;
    outside
        .net
        .serve_dns(&format!("{OUTSIDE_V4}:53"), &[("shop.example", "203.0.113.1")])?;
    outside.run("ip", "addr add 192.0.2.10/24 dev uplink")?;
    outside
        .net
        .serve_dns("192.0.2.10:53", &[("shop.example", "203.0.113.2")])?;
    host.net()?
        .serve_dns("127.0.0.53:53", &[("shop.example", "203.0.113.3")])?;
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;
    host.shoal(&["network", "create", "--ipv6", "blue"])?;
    let client_net = client(&host, "asker", &["blue"])?;
    let wait_resolves_to = |address: &str| -> Result<()> {
        let expected: IpAddr = address.parse()?;
        until(&format!("the name to resolve to {address}"), WAIT_TIMEOUT, || {
            let found = client_net.lookup("shop.example")?;
            ensure!(found == [expected], "{found:?}");
            Ok(())
        })
    };
    wait_resolves_to("203.0.113.1")?;
    ensure!(
        client_net.lookup_code("nothing.example")? == 3,
        "expected NXDOMAIN"
    );
    host.set_resolvers("nameserver 192.0.2.10\n")?;
    wait_resolves_to("203.0.113.2")?;
    // A resolver on the host's loopback, which containers cannot reach directly.
    host.set_resolvers("nameserver 127.0.0.53\noptions edns0 trust-ad\n")?;
    wait_resolves_to("203.0.113.3")?;
    // A resolver for one service only.
    host.create("own", &["--network", "blue", "--dns", OUTSIDE_V4], &SLEEP)?;
    let own = host.task_net(&host.running("own", 1)?[0])?;
    let found = own.lookup("shop.example")?;
    ensure!(found == ["203.0.113.1".parse::<IpAddr>()?], "{found:?}");

    // An unresponsive resolver yields SERVFAIL and does not delay other queries.
    host.set_resolvers("nameserver 192.0.2.77\n")?;
    until("a failure", WAIT_TIMEOUT, || {
        let code = client_net.lookup_code("shop.example")?;
        ensure!(code == SERVER_FAILURE, "{code}");
        Ok(())
    })?;
    let slow = client_net.try_clone()?;
    let waiting = std::thread::spawn(move || {
        for _ in 0..20 {
            drop(slow.lookup_code("other.example"));
        }
    });
    for _ in 0..50 {
        let started = Instant::now();
        let found = client_net.lookup("own")?;
        ensure!(found.len() == 2, "{found:?}");
        ensure!(
            started.elapsed() < Duration::from_millis(500),
            "{:?}",
            started.elapsed()
        );
    }
    drop(waiting);
    host.finish()
}

#[test]
fn extra_hosts_and_search_domains_apply() -> Result<()> {
    let host = with_blue("hosts")?;
    host.create(
        "a",
        &[
            "--network",
            "blue",
            "--host",
            "printer:203.0.113.9",
            "--dns-search",
            "corp.example",
            "--dns-option",
            "ndots:2",
        ],
        &SLEEP,
    )?;
    let task = host.running("a", 1)?.remove(0);
    let hosts = host.shoal(&["exec", &task, "cat", "/etc/hosts"])?;
    let line = hosts
        .lines()
        .find(|line| line.ends_with("printer"))
        .context("no line")?;
    ensure!(line.starts_with("203.0.113.9"), "{hosts}");
    let conf = host.shoal(&["exec", &task, "cat", "/etc/resolv.conf"])?;
    for line in ["nameserver 127.0.0.11", "search corp.example", "options ndots:2"] {
        ensure!(
            conf.lines().any(|entry| entry == line),
            "{line:?} is not in {conf}"
        );
    }
    // The container's hostname maps to its own address.
    let own = host.page_of(&task)?;
    let line = hosts
        .lines()
        .find(|line| line.split_whitespace().any(|word| word == own));
    let address: IpAddr = line
        .and_then(|line| line.split_whitespace().next())
        .context("its own name is missing")?
        .parse()?;
    let net = host.task_net(&task)?;
    ensure!(net.lookup("tasks.a")?.contains(&address), "{hosts}");
    host.finish()
}

#[test]
fn a_container_that_listens_on_port_53_still_finds_names() -> Result<()> {
    let host = with_blue("port53")?;
    host.create_web("web", &["--network", "blue"])?;
    host.create(
        "dns",
        &["--network", "blue"],
        &["nc", "-ll", "-p", "53", "-e", "cat"],
    )?;
    let net = host.task_net(&host.running("dns", 1)?[0])?;
    net.serve_dns("0.0.0.0:53", &[("own.example", "203.0.113.7")])?;
    addresses(&net, "web", 2)?;
    // The container's own port 53 is reachable too.
    let client_net = client(&host, "asker", &["blue"])?;
    let target = v4(&addresses(&client_net, "tasks.dns", 2)?, 53)?;
    shoal_tests::echo_over(&mut client_net.connect(&target)?, "its own")?;
    host.finish()
}

#[test]
fn dns_flood_does_not_starve_other_containers() -> Result<()> {
    let host = with_blue("flood")?;
    host.create_web("web", &["--network", "blue"])?;
    let flooder = client(&host, "flooder", &["blue"])?;
    let client_net = client(&host, "asker", &["blue"])?;
    addresses(&client_net, "web", 2)?;
    let _guard = lock_flood();
    let flood = std::thread::spawn(move || flooder.flood_dns("web", FLOOD_TIME));
    let mut slowest = Duration::ZERO;
    let mut queries = 0;
    while !flood.is_finished() {
        let started = Instant::now();
        let found = client_net.lookup("web")?;
        slowest = slowest.max(started.elapsed());
        // One query per address family.
        queries += 2;
        ensure!(found.len() == 2, "{found:?}");
    }
    let flooded = flood
        .join()
        .map_err(|_panic| anyhow::anyhow!("the flood panicked"))??;
    ensure!(
        flooded > MIN_FLOOD_RATIO * queries,
        "{flooded} queries against {queries} are not a flood"
    );
    ensure!(slowest < Duration::from_secs(1), "{slowest:?}");
    host.finish()
}
