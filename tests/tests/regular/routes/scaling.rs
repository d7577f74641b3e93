//! No request is lost while a routed service is scaled or rebalanced.

use super::{address, create_web, curl, fails, load, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Lan, cluster, finish};

#[test]
fn a_service_sleeps_wakes_and_grows_with_its_requests() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let manager = &hosts[0];
    create_web(
        manager,
        "--route shop.test:8000 --autoscale-min 0 --autoscale-max 2 --autoscale-requests 1 --autoscale-down-after 1s",
    )?;
    wait_for("Replicas: 0,", || shoal(manager, "service why web"))?;
    ensure!(curl(&lan.net, &address(1), "-k https://shop.test/cgi-bin/page")? == "v1\n");
    let pages = load::during(&lan.net, 2, || manager.wait_running("web", 2).map(drop))?;
    ensure!(pages == ["v1"], "{pages:?}");
    fails(manager, "service scale web=1", "--no-autoscale")?;
    wait_for("requests in flight, target 1 each", || {
        shoal(manager, "events --since 10m --until 0s --filter event=autoscale")
    })?;
    finish(hosts)
}

#[test]
fn a_rebalance_loses_no_request_in_either_order() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let manager = &hosts[0];
    shoal(manager, "node update --availability pause two")?;
    shoal(manager, "node update --availability pause three")?;
    create_web(
        manager,
        "--route shop.test:8000 --replicas 6 --update-parallelism 2",
    )?;
    let pages = load::during(&lan.net, 3, || {
        for (node, order, moves) in [("two", "stop-first", 3), ("three", "start-first", 2)] {
            shoal(
                manager,
                &format!("service update --detach --update-order {order} web"),
            )?;
            shoal(manager, &format!("node update --availability active {node}"))?;
            ensure!(
                shoal(manager, "service rebalance --plan web")?
                    .matches(&format!("-> {node}"))
                    .count()
                    == moves
            );
            ensure!(shoal(manager, "service rebalance web")? == format!("web: balanced, {moves} moved\n"));
        }
        Ok(())
    })?;
    ensure!(pages == ["v1"], "{pages:?}");
    wait_for("2 on one, 2 on three, 2 on two", || {
        shoal(manager, "service why web")
    })?;
    wait_for("replicas: 6 on one, 0 on two", || {
        shoal(manager, "events --since 10m --until 0s --filter event=move")
    })?;
    finish(hosts)
}
