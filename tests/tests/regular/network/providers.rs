//! What containers and visitors meet on rented servers: a low hop limit, no IPv6, and a firewall that refuses all other ports.

use super::{client, with_blue};
use anyhow::{Result, ensure};
use shoal_tests::{HOST_V4, OUTSIDE_V4, Outside, WAIT_TIMEOUT, curl, until, wait_for};
use std::io::{ErrorKind, Read, Write};

#[test]
fn a_reply_with_a_hop_limit_of_two_arrives_and_missing_ipv6_is_refused() -> Result<()> {
    let host = with_blue("hops")?;
    let outside = Outside::new(&host)?;
    outside.net.listen(&format!("{OUTSIDE_V4}:8000"), |mut stream| {
        drop(stream.set_ttl(2).and_then(|()| stream.write_all(b"token")));
    })?;
    let task = client(&host, "client", &["blue"])?;
    let mut reply = String::new();
    task.connect(&format!("{OUTSIDE_V4}:8000"))?
        .read_to_string(&mut reply)?;
    ensure!(reply == "token");

    host.run("ip", "-6 route del default")?;
    // The kernel reports a reset at once, but ignores the first ICMP error of a handshake.
    let attempt = task.connect("[2001:db8:7::1]:80").map(drop);
    let kind = attempt
        .as_ref()
        .err()
        .and_then(|error| error.downcast_ref::<std::io::Error>())
        .map(std::io::Error::kind);
    ensure!(kind == Some(ErrorKind::ConnectionRefused), "{attempt:?}");
    host.finish()
}

#[test]
fn a_firewall_that_hides_routes_is_a_problem_until_it_is_opened() -> Result<()> {
    let host = with_blue("hidden")?;
    let outside = Outside::new(&host)?;
    for rule in [
        "-i lo -j ACCEPT",
        "-m state --state RELATED,ESTABLISHED -j ACCEPT",
        "-j REJECT",
    ] {
        host.run("iptables-nft", &format!("-A INPUT {rule}"))?;
    }
    host.create_web("web", &["--network", "blue", "--route", "shop.test:80,tls=off"])?;
    let status = || Ok(String::from_utf8(host.shoal_output(&["status"])?.stdout)?);
    wait_for("firewall", status)?;
    let page = || curl(&outside.net, HOST_V4, "-f http://shop.test/");
    ensure!(page().is_err());

    host.run(
        "iptables-nft",
        "-I INPUT -p tcp -m multiport --dports 80,443 -j ACCEPT",
    )?;
    until("the problem to end", WAIT_TIMEOUT, || {
        let report = status()?;
        ensure!(!report.contains("firewall"), "{report}");
        page()
    })?;
    host.finish()
}
