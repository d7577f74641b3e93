//! A test cluster: each node is a network namespace with a link to an outside machine, which routes between
//! them.
//!
//! All nodes use the same host addresses towards containers, as nodes with the same data directory do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;

use nix::sched::{CloneFlags, setns};
use shoal_overlay_net::desired::{Desired, Group, Mesh, PortKey, Published, Tables, Tunnel};
use shoal_overlay_net::namespace::Namespace;
use shoal_overlay_net::wireguard::{Keys, PublicKey};
use shoal_overlay_net::{Net, NetConfig};
use tokio::runtime::Runtime;
use tokio::task::LocalSet;

use crate::world::{Container, DEADLINE, address_in, clean_up, isolate, tables, unused_tag, uplink};

/// For each node, its addresses and those of the outside machine on its link.
const LINKS: [[[&str; 2]; 2]; 3] = [
    [["192.0.2.2", "2001:db8::2"], ["192.0.2.9", "2001:db8::9"]],
    [
        ["198.51.100.2", "2001:db8:1::2"],
        ["198.51.100.9", "2001:db8:1::9"],
    ],
    [["203.0.113.2", "2001:db8:2::2"], ["203.0.113.9", "2001:db8:2::9"]],
];
pub(crate) const TUNNEL_PORT: u16 = 7789;
pub(crate) const MESH_PORT: u16 = 7790;

/// The nodes and their shared tables.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) outside: Namespace,
    pub(crate) tables: Tables,
    /// Whether the nodes know each other's keys.
    keys: bool,
}

/// One node.
pub(crate) struct Node {
    pub(crate) net: Net,
    pub(crate) host: Namespace,
    /// The node's IPv4 and IPv6 address.
    pub(crate) addresses: [IpAddr; 2],
    /// The advertised address.
    pub(crate) underlay: IpAddr,
    /// The addresses of the node's containers.
    pub(crate) container_addresses: BTreeSet<IpAddr>,
    pub(crate) tunnel: Option<Tunnel>,
    /// A key to give the other nodes instead of the real one.
    pub(crate) listed_key: Option<PublicKey>,
    config: NetConfig,
    /// A runtime whose threads are in the node's namespace.
    runtime: Runtime,
    directory: Rc<tempfile::TempDir>,
}

/// Runs a test with `nodes` nodes that communicate over IPv4 (`family` 0) or IPv6 (1).
pub(crate) fn with_cluster<F: Future<Output = ()>>(
    nodes: usize,
    family: usize,
    test: impl FnOnce(Cluster) -> F,
) {
    isolate();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let outside = Namespace::unnamed().unwrap();
    let forward = || {
        for setting in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
            std::fs::write(format!("/proc/sys/net/{setting}"), "1").unwrap();
        }
    };
    outside.enter(forward).unwrap();
    let mut all: Vec<Node> = Vec::new();
    for (number, addresses) in (2..).zip(&LINKS[..nodes]) {
        let host = Namespace::unnamed().unwrap();
        uplink(&host, &outside, number, *addresses);
        let directory = Rc::new(tempfile::tempdir().unwrap());
        let config = NetConfig {
            tag: unused_tag(),
            run_dir: directory.path().join("net"),
            program: env!("CARGO_BIN_EXE_shoal-net").into(),
            keys: Some(Keys::open(&directory.path().join("wireguard.key")).unwrap()),
            devices: BTreeMap::new(),
        };
        all.push(Node::open(host, directory, config, addresses[0]));
    }
    let ends: Vec<_> = all
        .iter()
        .map(|node| (node.host.clone(), node.config.clone(), Rc::clone(&node.directory)))
        .collect();
    let run = || {
        LocalSet::new().block_on(&runtime, async {
            let mut cluster = Cluster {
                nodes: all,
                outside,
                tables: tables(),
                keys: false,
            };
            cluster.join(family).await;
            tokio::time::timeout(DEADLINE * 6, test(cluster))
                .await
                .expect("the test timed out");
        });
    };
    let result = std::panic::catch_unwind(AssertUnwindSafe(run));
    let dirs: Vec<_> = ends
        .into_iter()
        .map(|(host, config, dir)| {
            runtime_in(&host)
                .block_on(shoal_overlay_net::purge(config))
                .unwrap();
            dir
        })
        .collect();
    clean_up(result, dirs);
}

/// Creates a runtime whose threads are in a namespace.
fn runtime_in(namespace: &Namespace) -> Runtime {
    let namespace = namespace.clone();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .on_thread_start(move || setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET).unwrap())
        .build()
        .unwrap()
}

impl Node {
    fn open(
        host: Namespace,
        directory: Rc<tempfile::TempDir>,
        config: NetConfig,
        addresses: [&str; 2],
    ) -> Self {
        let runtime = runtime_in(&host);
        let desired = Desired {
            tables: Arc::new(tables()),
            ..Desired::default()
        };
        let opening = runtime.spawn(Net::open(config.clone(), desired));
        let net = runtime.block_on(opening).unwrap().unwrap();
        let addresses = addresses.map(|address| address.parse().unwrap());
        Self {
            net,
            host,
            addresses,
            underlay: addresses[0],
            container_addresses: BTreeSet::new(),
            tunnel: None,
            listed_key: None,
            config,
            runtime,
            directory,
        }
    }

    pub(crate) fn router(&self) -> Namespace {
        Namespace::open(&self.config.router()).unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.nodes.drain(..) {
            let Node {
                net,
                runtime,
                directory,
                ..
            } = node;
            drop((net, directory));
            // A runtime cannot block on shutdown inside another runtime.
            runtime.shutdown_background();
        }
    }
}

impl Cluster {
    /// Configures the tunnel between all nodes.
    async fn join(&mut self, family: usize) {
        for node in &mut self.nodes {
            node.underlay = node.addresses[family];
            node.tunnel = Some(Tunnel {
                address: node.underlay,
                port: TUNNEL_PORT,
                id: 7,
            });
        }
        self.change(|_| {}).await;
    }

    /// Enables the encrypted mesh.
    pub(crate) async fn enable_mesh(&mut self) {
        self.keys = true;
        self.change(|_| {}).await;
    }

    /// Changes the shared tables and applies them on every node.
    pub(crate) async fn change(&mut self, change: impl FnOnce(&mut Tables)) {
        change(&mut self.tables);
        self.tables.revision.index += 1;
        let sealed = self.tables.networks["sealed"].subnets.clone();
        for (number, node) in self.nodes.iter().enumerate() {
            let mut tables = self.tables.clone();
            tables.others.tunnel = node.tunnel;
            let others = self
                .nodes
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != number);
            for (_, other) in others {
                let is_sealed = |address: &&IpAddr| sealed.iter().any(|subnet| subnet.contains(**address));
                let (within, plain): (Vec<_>, Vec<_>) = other.container_addresses.iter().partition(is_sealed);
                let there = |addresses: Vec<&IpAddr>| addresses.into_iter().copied().collect::<Vec<_>>();
                tables.others.nodes.insert(other.underlay, there(plain));
                tables.others.encrypted.insert(other.underlay, there(within));
                if self.keys {
                    let status = node.net.status();
                    let next_key = status.borrow().mesh.as_ref().and_then(|mesh| mesh.next_key);
                    tables.others.mesh = Some(Mesh {
                        port: MESH_PORT,
                        next_key,
                    });
                    let theirs = other.net.status().borrow().mesh.clone().unwrap();
                    tables
                        .others
                        .next_keys
                        .extend(theirs.next_key.map(|key| (other.underlay, key)));
                    tables
                        .others
                        .keys
                        .insert(other.underlay, other.listed_key.unwrap_or(theirs.key));
                }
            }
            node.net.apply(Arc::new(tables)).await.unwrap();
        }
    }

    /// Creates a container on a node. The other nodes learn its address before it is attached.
    pub(crate) async fn container(&mut self, node: usize, host: u8, networks: &[&str]) -> Container {
        let container = Container::new(self.nodes[node].directory.path(), host, networks);
        let addresses = container.addresses.iter().flat_map(|both| both.iter());
        self.nodes[node].container_addresses.extend(addresses);
        self.change(|_| {}).await;
        let attached = self.nodes[node].net.attach(container.endpoint.clone());
        attached.await.unwrap();
        container
    }

    /// Adds a group of backends with a VIP.
    pub(crate) async fn group(&mut self, network: &str, vip: u8, backends: &[&Container]) {
        let group = Group {
            network: network.parse().unwrap(),
            vip: address_in(network, vip),
            backends: backends.iter().flat_map(|c| c.addresses[0].iter()).collect(),
            draining: Default::default(),
            records: Default::default(),
        };
        let id = format!("group-{vip}/{network}").parse().unwrap();
        self.change(|tables| drop(tables.groups.insert(id, Arc::new(group))))
            .await;
    }

    /// Publishes a port on every node.
    pub(crate) async fn publish(&mut self, key: PortKey, vip: u8, backends: &[&Container], port: u16) {
        let backends = backends.iter().flat_map(|c| c.addresses[0].iter());
        let published = Published {
            sources: Vec::new(),
            vip: address_in("ingress", vip),
            backends: backends
                .map(|address| std::net::SocketAddr::new(address, port))
                .collect(),
            draining: Default::default(),
        };
        self.change(|tables| drop(tables.ports.insert(key, Arc::new(published))))
            .await;
    }
}
