//! A switch that joins hosts: a bridge in a network namespace of its own, with an address that is their way out.
//!
//! Hosts on it reach each other and nothing else.

use crate::{Host, HostOptions, Netns, keeper::Keeper};
use anyhow::Result;
use std::cell::Cell;

/// Of every host on the switch, and the switch's own.
const RANGE: &str = "198.51.100";
const GATEWAY: &str = "198.51.100.1";

#[derive(Debug)]
pub struct Lan {
    keeper: Keeper,
    /// Where a client from elsewhere is: it reaches all hosts.
    pub net: Netns,
    hosts: Cell<u8>,
}

impl Lan {
    pub fn new() -> Result<Self> {
        let keeper = Keeper::start()?;
        let net = keeper.net()?;
        for words in [
            "link add lan type bridge".to_owned(),
            format!("addr add {GATEWAY}/24 dev lan"),
            "link set lan up".to_owned(),
        ] {
            net.run("ip", &words)?;
        }
        Ok(Self {
            keeper,
            net,
            hosts: Cell::new(10),
        })
    }

    /// A new host on the switch, with a daemon that is in no cluster yet.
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

    /// Wires a host to the switch.
    pub fn join(&self, host: &Host) -> Result<()> {
        self.hosts.set(self.hosts.get() + 1);
        let (number, pid) = (self.hosts.get(), self.keeper.id());
        let port = format!("host{number}");
        host.run(
            "ip",
            &format!("link add lan type veth peer name {port} netns {pid}"),
        )?;
        self.net.run("ip", &format!("link set {port} master lan up"))?;
        let setup = vec![
            format!("addr add {RANGE}.{number}/24 dev lan"),
            "link set lan up".to_owned(),
            format!("route add default via {GATEWAY}"),
        ];
        host.add_uplink("lan", setup)
    }
}
