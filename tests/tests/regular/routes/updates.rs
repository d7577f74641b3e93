//! No request is lost in an update, a drain, an upgrade or a promotion.

use super::{address, create_web, curl, load, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Lan, WAIT_TIMEOUT, cluster, dist, finish, text, until};

#[test]
fn a_single_replica_loses_no_request_in_an_update_a_drain_or_an_upgrade() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    create_web(&hosts[0], "--route shop.test:8000 --update-order stop-first")?;
    let pages = load::during(&lan.net, 2, || {
        shoal(&hosts[0], "service update --env-add VERSION=v2 web")?;
        let task = hosts[0].wait_running("web", 1)?.remove(0);
        shoal(
            &hosts[0],
            &format!("node update --availability drain {}", text(&task, "Node")),
        )?;
        hosts[0].wait_replaced("web", &text(&task, "ID"))?;
        for host in &mut hosts {
            let old = host.only_process("shoal-http")?;
            host.install_programs(&dist().join("dev"))?;
            host.restart_daemon()?;
            until("the proxy to be replaced", WAIT_TIMEOUT, || {
                ensure!(host.only_process("shoal-http")? != old);
                Ok(())
            })?;
        }
        Ok(())
    })?;
    ensure!(
        pages.ends_with(&["v2".to_owned()]) && pages.iter().all(|page| page.starts_with('v')),
        "{pages:?}"
    );

    // A daemon of the same build adopts the proxy, which keeps its configuration without a manager.
    let proxy = hosts[1].only_process("shoal-http")?;
    hosts[0].kill_daemon()?;
    hosts[1].kill_daemon()?;
    hosts[1].spawn_daemon()?;
    ensure!(curl(&lan.net, &address(1), "-kL http://shop.test/cgi-bin/page")? == "v2\n");
    hosts[0].start_daemon()?;
    wait_for("web", || {
        shoal(&hosts[0], "service update --detach --route-add new.test:8000 web")
    })?;
    wait_for("up", || curl(&lan.net, &address(1), "-k https://new.test/"))?;
    ensure!(hosts[1].only_process("shoal-http")? == proxy);
    finish(hosts)
}

#[test]
fn canaries_are_promoted_by_hand_and_rolled_back_on_errors() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let manager = &hosts[0];
    create_web(
        manager,
        "--route shop.test:8000 --health-http 8000 --canary-weight 50 --canary-max-errors 10 --update-failure-action rollback",
    )?;
    let page = || curl(&lan.net, &address(1), "-k https://shop.test/cgi-bin/page");
    let pages = load::during(&lan.net, 2, || {
        shoal(manager, "service update --env-add VERSION=v2 web")?;
        wait_for("v2", page)?;
        wait_for("v1", page)?;
        wait_for("wait for their promotion", || shoal(manager, "service why web"))?;
        shoal(manager, "service promote web").map(drop)
    })?;
    ensure!(pages == ["v1", "v2"], "{pages:?}");
    let replica = manager.running("web", 1)?;
    load::during(&lan.net, 2, || {
        shoal(
            manager,
            "service update --detach --env-add VERSION=v3 --env-add STATUS=500 web",
        )?;
        wait_for("rollback completed: update rolled back due to errors", || {
            shoal(manager, "service inspect web")
        })
        .map(drop)
    })?;
    ensure!(manager.running("web", 1)? == replica && page()? == "v2\n");
    finish(hosts)
}

#[test]
fn a_way_around_an_allow_list_is_reported() -> Result<()> {
    let host = shoal_tests::Host::with_busybox("one")?;
    shoal(&host, "network create --driver overlay front")?;
    create_web(
        &host,
        "--network front --route shop.test:8000 --route shop.test/admin:8000,allow=192.0.2.1",
    )?;
    for (flag, part) in [
        (
            "--route-add=a.test:80,response_headers=A:1,response_headers=a:2",
            "is set twice",
        ),
        ("--route-add=a.test:80,response_headers=A:1\r\nB:2", "line break"),
        (
            "--publish-add=8080:8000",
            "bypasses the protection of shop.test/admin",
        ),
        (
            "--route-rm=shop.test/admin",
            "shop.test/admin loses its allow list",
        ),
    ] {
        let text = String::from_utf8(
            host.shoal_output(&["service", "update", "-d", flag, "web"])?
                .stderr,
        )?;
        ensure!(text.contains(part), "{flag}: {text}");
    }
    host.finish()
}
