//! Checks that the network matches the store: addresses, DNS names, and the tasks behind each VIP and port.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use shoal_tests::{HOST_V4, Host, Netns, Outside, WAIT_TIMEOUT, text, until};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

/// Maximum number of requests until every task of a service has responded.
const MAX_REQUESTS: usize = 80;

/// The client container's networks, in attachment order.
pub(crate) const NETWORKS: [&str; 2] = ["blue", "red"];

/// Returns the published port of churn service `number`.
pub(crate) fn churn_port(number: usize) -> usize {
    9000 + number
}

/// The vantage points of the check: a container on every network, the host, and an external machine.
pub(crate) struct Checker<'a> {
    host: &'a Host,
    client: &'a Netns,
    outside: &'a Outside,
}

/// Observed address assignments. Each address has one holder.
#[derive(Default)]
struct Observed {
    holders: BTreeMap<IpAddr, String>,
    /// Task ids and container addresses by service.
    by_service: BTreeMap<String, (Vec<String>, BTreeSet<IpAddr>)>,
}

impl Observed {
    fn hold(&mut self, address: IpAddr, holder: &str) -> Result<()> {
        match self.holders.insert(address, holder.to_owned()) {
            None => Ok(()),
            Some(other) => bail!("{address} is assigned to both {holder} and {other}"),
        }
    }
}

impl<'a> Checker<'a> {
    pub(crate) fn new(host: &'a Host, client: &'a Netns, outside: &'a Outside) -> Self {
        Self {
            host,
            client,
            outside,
        }
    }

    /// Waits until container addresses, DNS names and VIPs match the services and tasks, no address is
    /// assigned twice, and each VIP and port reaches exactly the service's tasks.
    pub(crate) fn wait_consistent(&self) -> Result<()> {
        until("the network to match the store", WAIT_TIMEOUT, || {
            let mut observed = self.containers()?;
            let names = self.host.shoal(&["service", "ls", "--format", "{{.Name}}"])?;
            for name in names.lines() {
                self.service(name, &mut observed)?;
            }
            let left = observed.by_service.keys();
            ensure!(left.len() == 0, "containers of no service: {left:?}");
            Ok(())
        })
        .with_context(|| diagnostics(self.host))
    }

    fn containers(&self) -> Result<Observed> {
        let mut observed = Observed::default();
        for row in self.host.containers()? {
            ensure!(text(&row, "State") == "running", "not running: {row:#}");
            let addresses = Netns::from_pid(&text(&row, "Pid"))?.addresses()?;
            ensure!(!addresses.is_empty(), "{row:#}");
            let task = text(&row, "Task");
            for address in &addresses {
                observed.hold(*address, &task)?;
            }
            let entry = observed.by_service.entry(text(&row, "Service")).or_default();
            entry.0.push(task);
            entry.1.extend(addresses);
        }
        Ok(observed)
    }

    fn service(&self, name: &str, observed: &mut Observed) -> Result<()> {
        let mut vips = vips(&self.host.inspect("service", name)?)?;
        for (vip, _) in &vips {
            observed.hold(*vip, name)?;
        }
        // The ingress VIP is not published in DNS.
        let ingress = text(&self.host.inspect("network", "ingress")?, "Id");
        vips.retain(|(_, network)| *network != ingress);
        // The name resolves in the first of the client's networks that has it.
        let mut expected_vips = BTreeSet::new();
        for network in NETWORKS {
            let id = text(&self.host.inspect("network", network)?, "Id");
            if expected_vips.is_empty() {
                expected_vips.extend(vips.iter().filter(|(_, of)| *of == id).map(|(vip, _)| *vip));
            }
        }
        let vips: BTreeSet<_> = vips.into_iter().map(|(vip, _)| vip).collect();
        let (tasks, addresses) = observed.by_service.remove(name).unwrap_or_default();
        let lookup =
            |name: &str| -> Result<BTreeSet<_>> { Ok(self.client.lookup(name)?.into_iter().collect()) };
        let found = lookup(&format!("tasks.{name}"))?;
        let in_vip_subnet = |address: &IpAddr| expected_vips.iter().any(|vip| in_one_subnet(*vip, *address));
        let addresses: BTreeSet<_> = addresses.into_iter().filter(in_vip_subnet).collect();
        ensure!(
            found == addresses,
            "{name}: resolved {found:?}, expected {addresses:?}"
        );
        let found = lookup(name)?;
        ensure!(
            found == expected_vips,
            "{name}: resolved {found:?}, expected {expected_vips:?}"
        );
        let Some(port) = published(name)? else {
            return Ok(());
        };
        let pages = tasks.iter().map(|task| self.host.page_of(task));
        let pages: BTreeSet<_> = pages.collect::<Result<_>>()?;
        ensure!(pages.len() == tasks.len(), "{name}: {tasks:?} have {pages:?}");
        for vip in vips {
            expect_responders(self.client, &SocketAddr::new(vip, 80).to_string(), &pages)
                .with_context(|| format!("the VIP of {name}"))?;
        }
        for (net, address) in [(&self.host.net()?, "127.0.0.1"), (&self.outside.net, HOST_V4)] {
            expect_responders(net, &format!("{address}:{port}"), &pages)
                .with_context(|| format!("the port of {name}"))?;
        }
        Ok(())
    }
}

/// Returns whether two addresses share a network's subnet, a /22 or a /64.
fn in_one_subnet(one: IpAddr, other: IpAddr) -> bool {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()) >> 10 == 0,
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()) >> 64 == 0,
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
    }
}

/// Returns a service's published port. The client service has none.
fn published(name: &str) -> Result<Option<usize>> {
    match name {
        "web" => Ok(Some(8080)),
        "asker" => Ok(None),
        _ => {
            let number = name.strip_prefix('s').with_context(|| name.to_owned())?;
            Ok(Some(churn_port(number.parse()?)))
        }
    }
}

/// Asserts that exactly the tasks in `pages` respond at `address`, or none if it is empty.
fn expect_responders(from: &Netns, address: &str, pages: &BTreeSet<String>) -> Result<()> {
    let mut responded = BTreeSet::new();
    for _ in 0..MAX_REQUESTS {
        if pages.is_empty() {
            let response = from.get(address);
            ensure!(
                response.is_err(),
                "no task is left, but {address} returned {response:?}"
            );
            return Ok(());
        }
        let page = from.get(address)?;
        ensure!(
            pages.contains(&page),
            "{page} responded at {address}, expected {pages:?}"
        );
        responded.insert(page);
        if responded == *pages {
            return Ok(());
        }
    }
    bail!("{responded:?} responded at {address}, expected {pages:?}")
}

/// Returns the task lists and last log lines of the churn services, and the daemon's log.
fn diagnostics(host: &Host) -> String {
    let run = |args: &[&str]| host.shoal(args).unwrap_or_else(|error| format!("{error:#}"));
    let services = run(&["service", "ls", "--format", "{{.Name}}"]);
    let reports = services.lines().filter(|name| name.starts_with('s')).map(|name| {
        let logs = run(&["service", "logs", "--tail", "2", name]);
        format!("{}{logs}", run(&["service", "ps", "--no-trunc", name]))
    });
    let log = host.daemon_log();
    reports.chain([log]).collect::<Vec<_>>().join("\n")
}

/// Returns a service's VIPs with their network ids.
fn vips(service: &Value) -> Result<Vec<(IpAddr, String)>> {
    let listed = service["Endpoint"]["VirtualIPs"].as_array();
    let listed = listed.with_context(|| format!("{service:#}"))?;
    let vip = |vip: &Value| Ok((text(vip, "Addr").parse()?, text(vip, "NetworkID")));
    listed.iter().map(vip).collect()
}
