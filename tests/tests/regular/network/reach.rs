//! Reachability: VIPs, multiple networks, isolation, egress, and the `host` and `none` modes.

use crate::network::{addresses, client, socket_addr, v4, with_blue};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    HOST_V4, HOST_V6, Host, Netns, OUTSIDE_V4, OUTSIDE_V6, Outside, SLEEP, WAIT_TIMEOUT, WEB, until,
};
use std::net::IpAddr;

/// Creates a service without a network option and returns its namespace.
fn create_on_default_network(host: &Host, name: &str, command: &[&str]) -> Result<Netns> {
    let mut args = vec![
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--name",
        name,
        "--stop-signal",
        "KILL",
        "busybox:1",
    ];
    args.extend(command);
    host.shoal(&args)?;
    host.task_net(&host.running(name, 1)?[0])
}

#[test]
fn vip_is_reachable_from_containers_own_tasks_and_host() -> Result<()> {
    let host = with_blue("vip")?;
    host.create_web("web", &["--network", "blue", "--replicas", "2"])?;
    let client_net = client(&host, "asker", &["blue"])?;
    let vip = addresses(&client_net, "web", 2)?;
    addresses(&client_net, "tasks.web", 4)?;
    let own = host.task_net(&host.running("web", 2)?[0])?;
    for address in vip {
        for (source, net) in [
            ("a container", &client_net),
            ("its own service", &own),
            ("the host", &host.net()?),
        ] {
            let pages = Host::pages(net, &socket_addr(address, 80), 40)?;
            ensure!(pages.len() == 2, "{source} at {address}: {pages:?}");
        }
        // Other ports are closed.
        ensure!(
            client_net.get(&socket_addr(address, 81)).is_err(),
            "{address} answers on port 81"
        );
    }
    host.finish()
}

#[test]
fn networks_are_isolated_and_service_can_join_several() -> Result<()> {
    let host = with_blue("apart")?;
    host.shoal(&["network", "create", "--ipv6", "red"])?;
    host.create_web("web", &["--network", "blue"])?;
    host.create_web("both", &["--network", "blue", "--network", "red"])?;
    let blue = client(&host, "b", &["blue"])?;
    let red = client(&host, "r", &["red"])?;
    let web: Vec<IpAddr> = [addresses(&blue, "web", 2)?, addresses(&blue, "tasks.web", 2)?].concat();
    for address in &web {
        blue.get(&socket_addr(*address, 80))?;
        ensure!(
            red.get(&socket_addr(*address, 80)).is_err(),
            "{address} is reachable from another network"
        );
    }
    ensure!(
        red.lookup_code("web")? != 0,
        "the name resolves in another network"
    );
    let in_blue = addresses(&blue, "both", 2)?;
    let in_red = addresses(&red, "both", 2)?;
    for (net, reachable, elsewhere) in [(&blue, &in_blue, &in_red), (&red, &in_red, &in_blue)] {
        for address in reachable {
            net.get(&socket_addr(*address, 80))?;
        }
        for address in elsewhere {
            ensure!(
                net.get(&socket_addr(*address, 80)).is_err(),
                "{address} is reachable from another network"
            );
        }
    }
    // A task on both networks resolves names in either.
    let both = host.task_net(&host.running("both", 1)?[0])?;
    both.get(&v4(&addresses(&both, "web", 2)?, 80)?)?;
    host.finish()
}

#[test]
fn egress_uses_host_address_except_on_internal_networks() -> Result<()> {
    let host = with_blue("out")?;
    let outside = Outside::new(&host)?;
    outside.serve(8000)?;
    host.shoal(&["network", "create", "--ipv6", "--internal", "vault"])?;
    let open = client(&host, "open", &["blue"])?;
    let vault = client(&host, "vault", &["vault"])?;
    let no_network = create_on_default_network(&host, "plain", &SLEEP)?;
    for (target, address) in [
        (format!("{OUTSIDE_V4}:8000"), HOST_V4),
        (format!("[{OUTSIDE_V6}]:8000"), HOST_V6),
    ] {
        for (source, net) in [("blue", &open), ("ingress", &no_network)] {
            let seen = until(&format!("{source} to reach {target}"), WAIT_TIMEOUT, || {
                net.get(&target)
            })?;
            ensure!(seen == address, "{source} was seen as {seen}");
        }
        ensure!(
            vault.get(&target).is_err(),
            "an internal network reaches {target}"
        );
    }
    // Members of an internal network reach each other.
    host.create_web("web", &["--network", "vault"])?;
    vault.get(&v4(&addresses(&vault, "web", 2)?, 80)?)?;
    host.finish()
}

#[test]
fn custom_subnet_has_ingress_and_egress() -> Result<()> {
    let host = with_blue("far")?;
    let outside = Outside::new(&host)?;
    outside.serve(8000)?;
    let ranges = ["--subnet", "172.31.77.0/24", "--subnet", "fd77:1::/64"];
    host.shoal(&[&["network", "create"], &ranges[..], &["far"]].concat())?;
    host.create_web("web", &["--network", "far", "-p", "8080:80"])?;
    let member = client(&host, "member", &["far"])?;
    let own = member.addresses()?;
    for range in ["172.31.77.", "fd77:1:"] {
        let inside = own.iter().any(|address| address.to_string().starts_with(range));
        ensure!(inside, "nothing of {range} in {own:?}");
    }
    for (target, address) in [
        (format!("{OUTSIDE_V4}:8000"), HOST_V4),
        (format!("[{OUTSIDE_V6}]:8000"), HOST_V6),
    ] {
        let seen = until(&format!("a member to reach {target}"), WAIT_TIMEOUT, || {
            member.get(&target)
        })?;
        ensure!(seen == address, "it was seen as {seen}");
    }
    for address in [addresses(&member, "web", 2)?, addresses(&member, "tasks.web", 2)?].concat() {
        for (source, net) in [("a member", &member), ("the host", &host.net()?)] {
            net.get(&socket_addr(address, 80))
                .with_context(|| format!("{source} at {address}"))?;
        }
    }
    for published in [format!("{HOST_V4}:8080"), format!("[{HOST_V6}]:8080")] {
        until(&format!("a response at {published}"), WAIT_TIMEOUT, || {
            outside.net.get(&published)
        })?;
    }
    // It is isolated from other networks.
    let blue = client(&host, "blue", &["blue"])?;
    for address in addresses(&member, "web", 2)? {
        ensure!(
            blue.get(&socket_addr(address, 80)).is_err(),
            "{address} is reachable from another network"
        );
    }
    host.finish()
}

#[test]
fn egress_and_source_address_with_several_networks() -> Result<()> {
    let host = with_blue("mixed")?;
    let outside = Outside::new(&host)?;
    outside.serve(8000)?;
    host.shoal(&["network", "create", "--ipv6", "--internal", "vault"])?;
    let flags = ["--network", "vault", "--network", "blue", "-p", "8080:80"];
    host.create_web("web", &flags)?;
    let web = host.task_net(&host.running("web", 1)?[0])?;
    for (target, address) in [
        (format!("{OUTSIDE_V4}:8000"), HOST_V4),
        (format!("[{OUTSIDE_V6}]:8000"), HOST_V6),
    ] {
        let seen = until(&format!("web to reach {target}"), WAIT_TIMEOUT, || {
            web.get(&target)
        })?;
        ensure!(seen == address, "it was seen as {seen}");
    }
    for published in [format!("{HOST_V4}:8080"), format!("[{HOST_V6}]:8080")] {
        until(&format!("a response at {published}"), WAIT_TIMEOUT, || {
            outside.net.get(&published)
        })?;
    }
    for network in ["vault", "blue"] {
        let member = client(&host, network, &[network])?;
        for address in [addresses(&member, "web", 2)?, addresses(&member, "tasks.web", 2)?].concat() {
            member
                .get(&socket_addr(address, 80))
                .with_context(|| network.to_owned())?;
        }
        // On each network, the task uses its address in that network as the source.
        member.serve_client_address(8001)?;
        let own = addresses(&member, "tasks.web", 2)?;
        for address in addresses(&web, &format!("tasks.{network}"), 2)? {
            let seen: IpAddr = web.get(&socket_addr(address, 8001))?.parse()?;
            ensure!(own.contains(&seen), "in {network} it was seen as {seen}");
        }
    }
    host.finish()
}

#[test]
fn containers_cannot_reach_host_listeners() -> Result<()> {
    let host = with_blue("closed")?;
    let outside = Outside::new(&host)?;
    host.net()?.listen("[::]:9999", drop)?;
    outside.net.connect(&format!("{HOST_V4}:9999"))?;
    let open = client(&host, "open", &["blue"])?;
    for address in [format!("{HOST_V4}:9999"), format!("[{HOST_V6}]:9999")] {
        ensure!(open.connect(&address).is_err(), "a container reaches {address}");
    }
    host.finish()
}

#[test]
fn ingress_members_are_isolated() -> Result<()> {
    let host = Host::with_busybox("ingress")?;
    let own = create_on_default_network(&host, "web", &WEB)?;
    let client_net = create_on_default_network(&host, "asker", &SLEEP)?;
    ensure!(client_net.lookup_code("web")? != 0, "the name resolves");
    let mine = own.addresses()?;
    ensure!(!mine.is_empty(), "it has no address");
    for address in mine {
        ensure!(
            client_net.get(&socket_addr(address, 80)).is_err(),
            "{address} is reachable"
        );
    }
    host.finish()
}

#[test]
fn host_and_none_network_modes() -> Result<()> {
    let host = Host::with_busybox("modes")?;
    let shared = client(&host, "shared", &["host"])?;
    host.net()?.listen("127.0.0.1:9999", drop)?;
    shared.connect("127.0.0.1:9999")?;
    let alone = host.task_net(&{
        host.create("alone", &["--network", "none"], &SLEEP)?;
        host.running("alone", 1)?.remove(0)
    })?;
    ensure!(alone.addresses()?.is_empty(), "it has an address");
    ensure!(alone.connect("127.0.0.1:9999").is_err(), "it reaches the host");
    host.finish()
}
