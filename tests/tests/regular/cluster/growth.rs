//! Networks that get further subnets while their containers run.

use super::{encrypted::task_on_each, finish, join, text, until, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Netns, SLEEP, WAIT_TIMEOUT};
use std::net::{IpAddr, SocketAddr};

/// The address of the LAN's switch, which is outside the cluster.
const OUTSIDE: &str = "198.51.100.1";

fn shoal(host: &Host, args: &str) -> Result<String> {
    host.shoal(&args.split(' ').collect::<Vec<_>>())
}

fn web(address: IpAddr) -> String {
    SocketAddr::new(address, 80).to_string()
}

/// Waits until `name` has `count` addresses and `from` gets a page from each. Returns the addresses.
fn reach(from: &Netns, name: &str, count: usize) -> Result<Vec<IpAddr>> {
    until(&format!("{count} pages of {name}"), WAIT_TIMEOUT, || {
        let found = from.lookup(name)?;
        ensure!(found.len() == count, "{found:?}");
        found
            .iter()
            .try_for_each(|address| from.get(&web(*address)).map(drop))?;
        Ok(found)
    })
}

#[test]
fn running_containers_reach_tasks_in_added_subnets() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = vec![lan.host("one")?, lan.host("two")?];
    let one = &hosts[0];
    hosts.iter().try_for_each(Host::load_busybox)?;
    shoal(
        one,
        "cluster init --default-addr-pool=10.77.0.0/24 --default-addr-pool-mask-length=29",
    )?;
    join(&hosts[1], one, "worker")?;
    wait_nodes(one, 2)?;
    shoal(one, "network create front")?;
    shoal(one, "network create back")?;
    // `back` is the second network of these tasks, so their default route does not lead into it.
    one.create_web("old", &["--mode=global", "--network=front", "--network=back"])?;
    let before = one.running("old", 2)?;
    let old = task_on_each(&hosts, "old")?;
    // These tasks and the VIPs take the rest of the first subnet.
    one.create("filler", &["--mode=global", "--network=back"], &SLEEP)?;
    one.create_web("new", &["--mode=global", "--network=back", "--publish=8080:80"])?;
    let new = task_on_each(&hosts, "new")?;

    let configs = one.inspect("network", "back")?["IPAM"]["Config"].clone();
    let subnets = configs.as_array().context("no subnets")?.iter();
    let subnets = subnets.map(|config| text(config, "Subnet"));
    let subnets: Vec<String> = subnets.filter(|subnet| !subnet.contains(':')).collect();
    ensure!(subnets == ["10.77.0.40/29", "10.77.0.48/29"], "{subnets:?}");
    let added = reach(&old[0], "tasks.new", 2)?;
    ensure!(
        added
            .iter()
            .all(|address| *address > IpAddr::from([10, 77, 0, 48])),
        "{added:?}"
    );

    lan.net.serve_client_address(9000)?;
    for (number, host) in hosts.iter().enumerate() {
        reach(&old[number], "tasks.new", 2)?;
        reach(&old[number], "new", 1)?;
        reach(&new[number], "tasks.old", 2)?;
        let client: IpAddr = new[number].get(&format!("{OUTSIDE}:9000"))?.parse()?;
        ensure!(
            host.net()?.addresses()?.contains(&client),
            "not masqueraded: {client}"
        );
        let local = new[number]
            .addresses()?
            .into_iter()
            .find(|address| added.contains(address));
        host.net()?
            .get(&web(local.context("no address in the added subnet")?))?;
    }
    until("the published port to reach both tasks", WAIT_TIMEOUT, || {
        let pages = Host::pages(&lan.net, "198.51.100.11:8080", 20)?;
        ensure!(pages.len() == 2, "{pages:?}");
        Ok(())
    })?;
    one.create(
        "stranger",
        &["--network=front", "--constraint=node.hostname==one"],
        &SLEEP,
    )?;
    let stranger = one.task_net(&one.running("stranger", 1)?[0])?;
    reach(&stranger, "tasks.old", 2)?;
    for address in added {
        ensure!(
            stranger.get(&web(address)).is_err(),
            "another network reaches {address}"
        );
    }
    ensure!(one.running("old", 2)? == before, "a task was replaced");
    finish(hosts)
}
