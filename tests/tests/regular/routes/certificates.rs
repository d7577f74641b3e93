//! Orders certificates from Pebble, which runs on the switch.

use super::{address, create_web, curl, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Lan, Pebble, WAIT_TIMEOUT, cluster, finish, leader, named, until};

#[test]
fn one_certificate_is_issued_although_the_leader_dies_during_the_order() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let pebble = Pebble::start(&lan, &address(2), 86_400)?;
    create_web(&hosts[0], "--route shop.test:8000 --route shop.test/a:8000")?;
    wait_for("up", || curl(&lan.net, &address(2), "-k https://shop.test/"))?;
    let name = leader(&hosts[0])?;
    pebble.enable(&hosts[0])?;
    wait_for("Pulled a task", || pebble.log())?;
    named(&mut hosts, &name)?.kill_daemon()?;
    wait_for("Issued certificate", || pebble.log())?;
    named(&mut hosts, &name)?.start_daemon()?;
    for host in 0..3 {
        pebble.wait_trusted(&lan, host)?;
    }
    let log = pebble.log()?;
    ensure!(
        log.matches("Added order").count() == 1 && log.matches("Issued certificate").count() == 1,
        "{log}"
    );
    wait_for("renews in 16 hours", || shoal(&hosts[1], "route ls"))?;
    finish(hosts)
}

#[test]
fn a_failure_shows_its_cause_and_a_certificate_is_renewed() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let manager = &hosts[0];
    let pebble = Pebble::start(&lan, &address(0), 12)?;
    shoal(manager, "cluster update --http-port 81")?;
    pebble.enable(manager)?;
    create_web(manager, "--route shop.test:8000 --route refused.test:8000")?;
    for part in [
        "connection refused",
        "forbidden by policy",
        "order failed, next attempt in",
    ] {
        wait_for(part, || shoal(manager, "route ls"))?;
    }
    shoal(manager, "cluster update --http-port 80")?;
    wait_for("301", || curl(&lan.net, &address(0), "http://shop.test/"))?;
    shoal(manager, "route retry shop.test")?;
    let first = pebble.wait_trusted(&lan, 0)?;
    until("the renewal", WAIT_TIMEOUT, || {
        ensure!(pebble.wait_trusted(&lan, 0)? != first);
        Ok(())
    })?;
    let events = shoal(manager, "events --since 1h --until 0s --filter type=certificate")?;
    ensure!(
        events.contains("order_failed") && events.contains("certificate issue"),
        "{events}"
    );
    finish(hosts)
}
