//! The clients that a published port serves: limits to subnets, and IPv6 clients of IPv4 programs.

use super::load_hello;
use anyhow::{Result, ensure};
use shoal_tests::{HOST_V4, HOST_V6, Host, OUTSIDE_V4, Outside, WAIT_TIMEOUT, until};

#[test]
fn a_limited_port_serves_only_its_subnets_and_the_host() -> Result<()> {
    let host = Host::with_busybox("sources")?;
    let outside = Outside::new(&host)?;
    let bound = format!("{HOST_V4}:8081:80");
    host.create_web(
        "web",
        &[
            "-p",
            "8080:80",
            "-p",
            &bound,
            "--network=bridge",
            "--publish-from=80=2001:db8::/64",
        ],
    )?;
    let addresses = [
        format!("{HOST_V4}:8080"),
        format!("{HOST_V4}:8081"),
        format!("[{HOST_V6}]:8080"),
    ];
    let served = || addresses.each_ref().map(|it| outside.net.get(it).is_ok());
    ensure!(served() == [false, false, true]);
    host.net()?.get(&addresses[0])?;

    let tasks = host.running("web", 1)?;
    let add = format!("--publish-from-add={OUTSIDE_V4}");
    let remove = format!("--publish-from-rm={OUTSIDE_V4}");
    for (flags, expected) in [
        (
            &[&add, "--publish-from-rm=80=2001:db8::/64"][..],
            [true, true, false],
        ),
        (&[remove.as_str()], [true; 3]),
    ] {
        host.shoal(&[&["service", "update", "web"], flags].concat())?;
        until("the new limit", WAIT_TIMEOUT, || {
            ensure!(served() == expected);
            Ok(())
        })?;
    }
    ensure!(host.running("web", 1)? == tasks);
    host.shoal(&["service", "update", &add, "web"])?;
    host.shoal(&["service", "update", "--publish-rm=80", &remove, "web"])?;
    host.shoal(&["service", "rollback", "web"])?;
    ensure!(served() == [true, true, false]);
    let refusal = host.shoal_fails(
        1,
        &["service", "update", "--publish-from-add=8080=10.0.0.0/8", "web"],
    )?;
    ensure!(refusal.contains("matches no published port"), "{refusal}");
    host.finish()
}

#[test]
fn ipv6_clients_reach_an_ipv4_program_through_the_firewall() -> Result<()> {
    let host = Host::with_cluster("relay")?;
    let outside = Outside::new(&host)?;
    load_hello(&host)?;
    let create =
        "service create --name web --stop-signal KILL -p 8080:80 -p 8080:80/udp hello:1 serve 0.0.0.0:80";
    host.shoal(&Vec::from_iter(create.split(' ')))?;
    let address = format!("[{HOST_V6}]:8080");
    let wait_served = || {
        until("TCP and UDP over IPv6", WAIT_TIMEOUT, || {
            outside.net.get(&address)?;
            outside.net.request_udp(&address)
        })
    };
    wait_served()?;
    host.signal("-KILL", &host.only_process("shoal-net")?.to_string())?;
    wait_served()?;
    host.run(
        "ip6tables-nft",
        "-I FORWARD -p tcp -j REJECT --reject-with tcp-reset",
    )?;
    ensure!(outside.net.get(&address).is_err());
    host.finish()
}

#[test]
fn ufw_decides_about_the_clients_that_its_input_rules_deny() -> Result<()> {
    let host = Host::with_busybox("deny")?;
    let outside = Outside::new(&host)?;
    host.create_web("web", &["--network=bridge", "-p", "8080:80"])?;
    host.run("iptables-nft", "-N ufw-user-input")?;
    for (change, is_served) in [
        ("-A INPUT -j ufw-user-input", true),
        ("-A ufw-user-input -p tcp --dport 8080 -j REJECT", false),
        ("-I ufw-user-input -s 192.0.2.9 -j ACCEPT", true),
        ("-F ufw-user-input", true),
        ("-A ufw-user-input -s 192.0.2.0/27 -j DROP", false),
    ] {
        host.run("iptables-nft", change)?;
        until(change, WAIT_TIMEOUT, || {
            ensure!(outside.net.get(&format!("{HOST_V4}:8080")).is_ok() == is_served);
            Ok(())
        })?;
    }
    host.finish()
}
