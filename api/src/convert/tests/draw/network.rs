//! Generates networks, addresses and network tables.

use super::ValueGen;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rand::Rng;
use shoal_core::{
    model::{
        Addresses, Attachment, MacAddress, Network, NetworkDriver, NetworkId, NetworkSpec, NetworkStatus,
        PublicKey, QuarantinedRange, ResolvedNetworkUse, Slot,
    },
    plan::dispatcher::{
        TableEndpoint, TableNames, TableNetwork, TableNode, TablePlacement, TableService,
        TableServiceNetwork, TableUnderlay, TablesDiff,
    },
};
use std::{collections::BTreeMap, net::IpAddr};

impl ValueGen {
    pub(super) fn network_id(&mut self) -> NetworkId {
        NetworkId::mint(&mut self.ids)
    }

    pub(super) fn address(&mut self) -> IpAddr {
        if self.flag() {
            IpAddr::V4(self.number_u32().into())
        } else {
            IpAddr::V6(self.random.random::<u128>().into())
        }
    }

    pub(super) fn range_v4(&mut self) -> Ipv4Net {
        Ipv4Net::new(self.number_u32().into(), self.random.random_range(0..=32)).unwrap()
    }

    pub(super) fn range_v6(&mut self) -> Ipv6Net {
        let address = self.random.random::<u128>().into();
        Ipv6Net::new(address, self.random.random_range(0..=128)).unwrap()
    }

    pub(super) fn range(&mut self) -> IpNet {
        if self.flag() {
            self.range_v4().into()
        } else {
            self.range_v6().into()
        }
    }

    pub(super) fn addresses(&mut self) -> Addresses {
        Addresses {
            v4: self.maybe(|d| d.number_u32().into()),
            v6: self.maybe(|d| d.random.random::<u128>().into()),
        }
    }

    pub(super) fn mac_address(&mut self) -> MacAddress {
        let [a, b, c, d] = self.number_u32().to_be_bytes();
        let text = format!("02:01:{a:02x}:{b:02x}:{c:02x}:{d:02x}");
        text.parse().unwrap()
    }

    pub(super) fn attachment(&mut self) -> Attachment {
        Attachment {
            network: self.network_id(),
            number: self.number_u32(),
            addresses: self.addresses(),
        }
    }

    pub(super) fn resolved_use(&mut self) -> ResolvedNetworkUse {
        ResolvedNetworkUse {
            network: self.network_id(),
            aliases: self.list(Self::text),
            addresses: self.addresses(),
        }
    }

    fn network_driver(&mut self) -> NetworkDriver {
        self.pick(&[
            NetworkDriver::Overlay,
            NetworkDriver::Bridge,
            NetworkDriver::Macvlan,
            NetworkDriver::Ipvlan,
        ])
    }

    fn node_options(&mut self) -> BTreeMap<String, BTreeMap<String, String>> {
        let options = self.list(|d| (d.text(), d.labels()));
        options.into_iter().collect()
    }

    pub(super) fn network_spec(&mut self) -> NetworkSpec {
        NetworkSpec {
            name: self.text(),
            labels: self.labels(),
            driver: self.network_driver(),
            internal: self.flag(),
            attachable: self.flag(),
            ipv6: self.flag(),
            ipv6_names: self.maybe(Self::flag),
            without_ipv4: self.flag(),
            subnets: self.list(Self::range),
            ip_ranges: self.list(Self::range),
            gateways: self.list(Self::address),
            aux_addresses: self.list(|d| (d.address(), d.text())).into_iter().collect(),
            options: self.labels(),
            node_options: self.node_options(),
            config_only: self.flag(),
            config_from: self.maybe(Self::text),
            ingress: self.flag(),
            node: self.maybe(Self::node_id),
            host_gateways: self.flag(),
            created_with: self.text(),
        }
    }

    pub(super) fn network(&mut self) -> Network {
        Network {
            id: self.network_id(),
            meta: self.meta(),
            spec: self.network_spec(),
            stack: self.maybe(Self::stack_id),
            status: NetworkStatus {
                v4: self.maybe(Self::range_v4),
                v6: self.maybe(Self::range_v6),
                more: self.list(Self::range),
                last: self.number_u32(),
                resting: self.list(|d| QuarantinedRange {
                    first: d.number_u32(),
                    last: d.number_u32(),
                    until: d.timestamp(),
                }),
                removed: self.flag(),
            },
        }
    }

    fn table_network(&mut self) -> TableNetwork {
        TableNetwork {
            local: self.flag(),
            isolated: self.flag(),
            host_gateways: self.list(Self::address),
            mtu: self.maybe(Self::number_u32),
            name: self.text(),
            v4: self.maybe(Self::range_v4),
            v6: self.maybe(Self::range_v6),
            more: self.list(Self::range),
            internal: self.flag(),
            ingress: self.flag(),
            ipv6_names: self.flag(),
            encrypted: self.flag(),
            wire: self.maybe(|d| TableUnderlay {
                driver: d.network_driver(),
                subnets: d.list(Self::range),
                gateways: d.list(Self::address),
                options: d.labels(),
                node_options: d.node_options(),
            }),
        }
    }

    fn table_service(&mut self) -> TableService {
        let network = |d: &mut Self| TableServiceNetwork {
            vip: d.maybe(Self::addresses),
            aliases: d.list(Self::text),
        };
        TableService {
            name: self.text(),
            networks: self.list(|d| (d.network_id(), network(d))).into_iter().collect(),
            ports: self.ports(),
            stack: self.maybe(Self::stack_id),
            routes: self.list(Self::route),
            canary: self.maybe(Self::table_canary),
            single: self.flag(),
            publish_from: self.routing().publish_from,
        }
    }

    fn table_endpoint(&mut self) -> TableEndpoint {
        TableEndpoint {
            moved_ports: self.list(|d| shoal_core::routing::routes::MovedPort {
                port: 81,
                old_port: 80,
                old_protocol: d.route().protocol,
            }),
            service: self.service_id(),
            slot: Slot::Replica(self.number_u32()),
            node: self.node_id(),
            attachments: self.list(Self::attachment),
            on_wire: self.list(Self::attachment),
            draining: self.flag(),
            ports: self.maybe(Self::ports),
        }
    }

    pub(in super::super) fn public_key(&mut self) -> PublicKey {
        PublicKey(std::array::from_fn(|_| self.random.random()))
    }

    fn table_node(&mut self) -> TableNode {
        TableNode {
            address: self.address(),
            key: self.maybe(Self::public_key),
            next_key: self.maybe(Self::public_key),
            down: self.pick(&[false, true]),
        }
    }

    fn table_place(&mut self) -> TablePlacement {
        TablePlacement {
            node: self.node_id(),
            addresses: self.list(Self::addresses),
            encrypted: self.list(Self::addresses),
            names: self.maybe(|d| TableNames {
                service: d.service_id(),
                slot: Slot::Replica(d.number_u32()),
                attachments: d.list(Self::attachment),
                short_id: d.text(),
                hostnames: d.list(Self::text),
                stopping: d.flag(),
                awaits_health: d.flag(),
            }),
        }
    }

    pub(in super::super) fn tables(&mut self) -> TablesDiff {
        let pools = self.maybe(|d| d.list(Self::range));
        let port = self.maybe(|_| 4789);
        TablesDiff {
            data_path_port: if pools.is_some() { port } else { None },
            pools,
            networks: self
                .list(|d| (d.network_id(), d.maybe(Self::table_network)))
                .into_iter()
                .collect(),
            services: self
                .list(|d| (d.service_id(), d.maybe(Self::table_service)))
                .into_iter()
                .collect(),
            endpoints: self
                .list(|d| (d.task_id(), d.maybe(Self::table_endpoint)))
                .into_iter()
                .collect(),
            nodes: self
                .list(|d| (d.node_id(), d.maybe(Self::table_node)))
                .into_iter()
                .collect(),
            places: self
                .list(|d| (d.task_id(), d.maybe(Self::table_place)))
                .into_iter()
                .collect(),
        }
    }

    /// Generates the network tables of a cluster with 20,000 tasks, which exceed one message.
    pub(in super::super) fn large_tables(&mut self) -> TablesDiff {
        let endpoints: BTreeMap<_, _> = (0..20_000)
            .map(|_| (self.task_id(), Some(self.table_endpoint())))
            .collect();
        let services = (0..2000).map(|_| (self.service_id(), Some(self.table_service())));
        let services = services.collect();
        let networks = (0..500).map(|_| (self.network_id(), Some(self.table_network())));
        let networks = networks.collect();
        let nodes = (0..500)
            .map(|_| (self.node_id(), Some(self.table_node())))
            .collect();
        let places = (0..20_000).map(|_| (self.task_id(), Some(self.table_place())));
        TablesDiff {
            networks,
            nodes,
            places: places.collect(),
            services,
            endpoints,
            pools: Some(vec![self.range()]),
            data_path_port: Some(4789),
        }
    }
}
