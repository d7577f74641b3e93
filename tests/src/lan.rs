//! A virtual switch that connects hosts: a bridge in its own network namespace, whose address is their
//! default gateway.
//!
//! Hosts on it can reach only each other.

use crate::{Host, HostOptions, Netns, holder::NamespaceHolder};
use anyhow::{Context, Result};
use std::cell::Cell;

/// The /24 prefix of all hosts, and the switch's own address.
const PREFIX: &str = "198.51.100";
pub(crate) const GATEWAY: &str = "198.51.100.1";

#[derive(Debug)]
pub struct Lan {
    holder: NamespaceHolder,
    /// The switch's namespace, from which an external client reaches all hosts.
    pub net: Netns,
    hosts: Cell<u8>,
}

impl Lan {
    pub fn new() -> Result<Self> {
        let holder = NamespaceHolder::start()?;
        let net = holder.net()?;
        for args in [
            "link add lan type bridge".to_owned(),
            format!("addr add {GATEWAY}/24 dev lan"),
            "link set lan up".to_owned(),
        ] {
            net.run("ip", &args)?;
        }
        Ok(Self {
            holder,
            net,
            hosts: Cell::new(10),
        })
    }

    /// Creates a host on the switch, with a running daemon that is not yet in a cluster.
    pub fn host(&self, name: &str) -> Result<Host> {
        self.host_with(name, HostOptions::default())
    }

    pub fn host_with(&self, name: &str, options: HostOptions) -> Result<Host> {
        let mut host = Host::new(
            name,
            HostOptions {
                dev: false,
                ..options
            },
        )?;
        self.join(&host)?;
        host.start_daemon()?;
        Ok(host)
    }

    /// Creates a host on the switch that runs no daemon, such as a user's laptop. End it with `finish_bare`.
    pub fn client(&self, name: &str) -> Result<Host> {
        let host = Host::new(name, HostOptions::default())?;
        self.join(&host)?;
        Ok(host)
    }

    /// Returns the name of a host's port on the switch.
    pub(crate) fn port(host: &Host) -> Result<String> {
        let addresses = host.run("ip", "-brief -4 addr show lan")?;
        // A floating address is listed after the host's own.
        let mut words = addresses.split_whitespace();
        let number = words.find_map(|word| word.strip_prefix(PREFIX)?.strip_prefix('.')?.strip_suffix("/24"));
        Ok(format!("host{}", number.context("the host is not on a switch")?))
    }

    /// Drops all frames between a host and one address while `during` runs. The host's link keeps its carrier.
    pub fn with_cut<T>(&self, host: &Host, peer: &str, during: impl FnOnce() -> Result<T>) -> Result<T> {
        let port = Self::port(host)?;
        let chains = [("ingress", "daddr"), ("egress", "saddr")].map(|(hook, field)| {
            format!(
                "chain cut_{hook} {{ type filter hook {hook} device {port} priority 0 ; \
                 ip {field} {peer} drop ; arp {field} ip {peer} drop ; }} ;"
            )
        });
        self.net
            .run("nft", &format!("add table netdev cut {{ {} }}", chains.join(" ")))?;
        let result = during();
        self.net.run("nft", "delete table netdev cut")?;
        result
    }

    /// Takes the host's link down while `during` runs.
    pub fn with_link_down<T>(&self, host: &Host, during: impl FnOnce() -> Result<T>) -> Result<T> {
        let port = Self::port(host)?;
        self.net.run("ip", &format!("link set {port} down"))?;
        let result = during();
        self.net.run("ip", &format!("link set {port} up"))?;
        result
    }

    /// Separates a host from the gateway, and thus from its visitors, while `during` runs. Other hosts still reach it.
    pub fn with_dead_public_link<T>(&self, host: &Host, during: impl FnOnce() -> Result<T>) -> Result<T> {
        self.with_cut(host, GATEWAY, during)
    }

    /// Connects a host to the switch.
    pub fn join(&self, host: &Host) -> Result<()> {
        self.hosts.set(self.hosts.get() + 1);
        let number = self.hosts.get();
        let pid = self.holder.id();
        let port = format!("host{number}");
        host.run(
            "ip",
            &format!("link add lan type veth peer name {port} netns {pid}"),
        )?;
        self.net.run("ip", &format!("link set {port} master lan up"))?;
        let setup = vec![
            format!("addr add {PREFIX}.{number}/24 dev lan"),
            "link set lan up".to_owned(),
            format!("route add default via {GATEWAY}"),
        ];
        host.add_uplink("lan", setup)
    }
}
