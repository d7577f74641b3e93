//! Shared fixtures for this crate's tests.

use crate::tasks::assignment::{AssignedTask, TaskProgress};
use shoal_core::model::{
    ContainerSpec, DesiredState, IdGen, NetworkMode, ServiceId, Slot, TaskId, TaskSpec, TaskState,
};
use std::time::Duration;

/// Returns replica `number` of the service `web`, with desired state `running`, on the host network.
pub(crate) fn assigned(number: u32) -> AssignedTask {
    AssignedTask {
        id: TaskId::mint(&mut IdGen::from_number(u64::from(number))),
        service: ServiceId::mint(&mut IdGen::from_number(u64::MAX)),
        service_name: "web".to_owned(),
        stack_name: String::new(),
        service_labels: shoal_core::model::Labels::new(),
        slot: Slot::Replica(number),
        desired: DesiredState::Running,
        spec: TaskSpec {
            container: ContainerSpec {
                network: NetworkMode::Host,
                ..ContainerSpec::default()
            },
            ..TaskSpec::default()
        },
        ports: vec![],
        mac_addresses: Default::default(),
        attachments: vec![],
        network_container: None,
        own: false,
        revision: 1,
        data: Default::default(),
        writer_limits: Default::default(),
        depends_on: Default::default(),
        legacy_container_id: false,
        hold: Duration::ZERO,
        known: TaskProgress {
            attempt: 0,
            state: TaskState::Assigned,
        },
        service_lifecycle: Default::default(),
        keeps_anonymous_volumes: false,
        is_provisional: false,
        payloads: Vec::new(),
    }
}

/// Like `assigned`, but attached to one network, with addresses derived from the number.
pub(crate) fn linked(number: u32) -> AssignedTask {
    let mut task = assigned(number);
    task.spec.container.network = NetworkMode::Networks;
    task.attachments = vec![network::attachment(network::NET, number)];
    task
}

/// Concise builders for network tables.
pub(crate) mod network {
    use crate::tasks::assignment::Position;
    use shoal_core::model::{
        Addresses, Attachment, IdGen, NetworkId, NodeId, PortMode, Protocol, PublishedPort, ServiceId, Slot,
        TaskId,
    };
    use shoal_core::plan::dispatcher::{
        NetworkTables, TableEndpoint, TableNames, TableNetwork, TablePlacement, TableService,
        TableServiceNetwork, TablesDiff,
    };
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    /// The numbers of the two networks that every `TablesBuilder` has. `INGRESS` has the greater ID.
    pub(crate) const NET: u8 = 1;
    pub(crate) const INGRESS: u8 = 0;

    pub(crate) fn at(index: u64) -> Position {
        Position { epoch: 1, index }
    }

    pub(crate) fn node(number: u64) -> NodeId {
        NodeId::mint(&mut IdGen::from_number(number))
    }

    pub(crate) fn task(number: u32) -> TaskId {
        super::assigned(number).id
    }

    pub(crate) fn service(number: u32) -> ServiceId {
        ServiceId::mint(&mut IdGen::from_number(u64::from(number)))
    }

    pub(crate) fn network(number: u8) -> NetworkId {
        let digit = if number == INGRESS { "z" } else { "a" };
        digit.repeat(25).parse().unwrap()
    }

    /// Returns an attachment whose addresses are derived from `number`.
    pub(crate) fn attachment(net: u8, number: u32) -> Attachment {
        let low = u16::try_from(number).unwrap();
        let subnet = if net == INGRESS { 1 } else { 0 };
        Attachment {
            network: network(net),
            number,
            addresses: Addresses {
                v4: Some(Ipv4Addr::new(10, net, 0, u8::try_from(number).unwrap())),
                v6: Some(Ipv6Addr::new(0xfd00, 0, 0, subnet, 0, 0, 0, low)),
            },
        }
    }

    /// Network tables that a test changes step by step.
    #[derive(Clone, Debug)]
    pub(crate) struct TablesBuilder(NetworkTables);

    impl TablesBuilder {
        pub(crate) fn new() -> Self {
            let mut tables = NetworkTables {
                pools: vec!["10.0.0.0/12".parse().unwrap(), "fd00::/48".parse().unwrap()],
                data_path_port: Some(4789),
                ..NetworkTables::default()
            };
            for net in [NET, INGRESS] {
                let subnet = if net == INGRESS { 1 } else { 0 };
                let described = TableNetwork {
                    local: false,
                    isolated: false,
                    host_gateways: Vec::new(),
                    mtu: None,
                    name: format!("net{net}"),
                    v4: Some(format!("10.{net}.0.0/16").parse().unwrap()),
                    v6: Some(format!("fd00:0:0:{subnet}::/64").parse().unwrap()),
                    more: Vec::new(),
                    internal: false,
                    ingress: net == INGRESS,
                    ipv6_names: true,
                    encrypted: false,
                    wire: None,
                };
                tables.networks.insert(network(net), described);
            }
            Self(tables)
        }

        pub(crate) fn tables(&self) -> NetworkTables {
            self.0.clone()
        }

        /// Applies a change and returns the diff that managers would send.
        pub(crate) fn change(&mut self, change: impl FnOnce(&mut Self)) -> TablesDiff {
            let before = self.0.clone();
            change(self);
            let all = crate::network::full_diff(&self.0);
            crate::network::difference(&before, &all)
        }

        pub(crate) fn service(&mut self, number: u32, name: &str, networks: &[u8], aliases: &[&str]) {
            let use_of = |net: u8| TableServiceNetwork {
                vip: Some(attachment(net, 100 + number).addresses),
                aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            };
            let described = TableService {
                name: name.to_owned(),
                networks: networks.iter().map(|net| (network(*net), use_of(*net))).collect(),
                ports: Vec::new(),
                stack: None,
                routes: Vec::new(),
                publish_from: Vec::new(),
                canary: None,
                single: false,
            };
            self.0.services.insert(service(number), described);
        }

        pub(crate) fn without_vip(&mut self, number: u32, net: u8) {
            let service = self.0.services.get_mut(&service(number)).unwrap();
            service.networks.get_mut(&network(net)).unwrap().vip = None;
        }

        pub(crate) fn port(
            &mut self,
            number: u32,
            target: u16,
            published: u16,
            mode: PortMode,
            host_ip: Option<IpAddr>,
        ) {
            let port = PublishedPort {
                published_last: 0,
                target,
                published,
                protocol: Protocol::Tcp,
                mode,
                host_ip,
            };
            self.0
                .services
                .get_mut(&service(number))
                .unwrap()
                .ports
                .push(port);
        }

        /// Adds an endpoint in `NET`, with addresses derived from `number`.
        pub(crate) fn endpoint(
            &mut self,
            number: u32,
            service_number: u32,
            slot: Slot,
            node: NodeId,
            draining: bool,
        ) {
            let endpoint = TableEndpoint {
                moved_ports: Vec::new(),
                service: service(service_number),
                slot,
                node,
                attachments: vec![attachment(NET, number)],
                on_wire: Vec::new(),
                draining,
                ports: None,
            };
            self.0.endpoints.insert(task(number), endpoint);
        }

        /// Places a task on `node` and gives it DNS names in `NET`. Its short ID is `id<number>`.
        pub(crate) fn named(
            &mut self,
            number: u32,
            service_number: u32,
            slot: u32,
            node: NodeId,
            hostname: &str,
        ) -> &mut TableNames {
            let placement = TablePlacement {
                node,
                addresses: vec![attachment(NET, number).addresses],
                encrypted: Vec::new(),
                names: None,
            };
            let placement = self.0.places.entry(task(number)).or_insert(placement);
            placement.names.insert(TableNames {
                service: service(service_number),
                slot: Slot::Replica(slot),
                attachments: vec![attachment(NET, number)],
                short_id: format!("id{number}"),
                hostnames: vec![hostname.to_owned()],
                stopping: false,
                awaits_health: false,
            })
        }

        pub(crate) fn remove_endpoint(&mut self, number: u32) {
            self.0.endpoints.remove(&task(number));
        }

        pub(crate) fn remove_service(&mut self, number: u32) {
            self.0.services.remove(&service(number));
        }

        pub(crate) fn remove_network(&mut self, net: u8) {
            self.0.networks.remove(&network(net));
        }
    }
}

/// A fake overlay that records calls.
pub(crate) mod overlay {
    use super::network::{at, node};
    use crate::network::{HubConfig, NetworkHub, NodeNetConfig, Overlay};
    use futures::future::BoxFuture;
    use shoal_core::model::TaskId;
    use shoal_core::plan::dispatcher::NetworkTables;
    use shoal_overlay_net::desired::{Desired, Endpoint, EndpointId, Tables};
    use shoal_overlay_net::wireguard::{Kind, PublicKey};
    use shoal_overlay_net::{ApplyError, AttachError, Findings, KernelError, MeshStatus, NetStatus};
    use std::collections::{BTreeMap, BTreeSet};
    use std::net::IpAddr;
    use std::sync::{Arc, Mutex, MutexGuard};
    use tokio::sync::{Notify, watch};

    #[derive(Debug)]
    pub(crate) struct FakeOverlay {
        seen: Mutex<FakeOverlayState>,
        /// Unblocks a stuck `apply`.
        pub(crate) unblock: Notify,
        pub(crate) status: watch::Sender<NetStatus>,
    }

    #[derive(Debug, Default)]
    pub(crate) struct FakeOverlayState {
        pub(crate) tables: Vec<Arc<Tables>>,
        pub(crate) endpoints: BTreeMap<EndpointId, Endpoint>,
        pub(crate) detached: Vec<EndpointId>,
        /// The addresses that other nodes were asked to remove from load balancing.
        pub(crate) left: Vec<IpAddr>,
        /// Makes `apply` and `attach` block until `unblock` is notified.
        pub(crate) stuck: bool,
        /// The number of upcoming attachments that fail, as if `shoal-net` were down.
        pub(crate) unready: u32,
    }

    impl Default for FakeOverlay {
        fn default() -> Self {
            Self {
                seen: Mutex::default(),
                unblock: Notify::new(),
                status: watch::Sender::new(NetStatus::default()),
            }
        }
    }

    impl FakeOverlay {
        pub(crate) fn seen(&self) -> MutexGuard<'_, FakeOverlayState> {
            self.seen.lock().unwrap()
        }
    }

    impl Overlay for FakeOverlay {
        fn apply(&self, tables: Arc<Tables>) -> BoxFuture<'_, Result<(), ApplyError>> {
            let mut seen = self.seen();
            let revision = tables.revision;
            let stuck = seen.stuck;
            seen.tables.push(tables);
            Box::pin(async move {
                if stuck {
                    self.unblock.notified().await;
                }
                self.status.send_modify(|status| status.revision = revision);
                Ok(())
            })
        }

        fn attach(&self, endpoint: Endpoint) -> BoxFuture<'_, Result<(), AttachError>> {
            let mut seen = self.seen();
            let result = if seen.unready > 0 {
                seen.unready -= 1;
                Err(AttachError::Names {
                    id: endpoint.id,
                    reason: "shoal-net is being started".to_owned(),
                })
            } else {
                seen.endpoints.insert(endpoint.id.clone(), endpoint);
                Ok(())
            };
            let stuck = seen.stuck;
            Box::pin(async move {
                if stuck {
                    self.unblock.notified().await;
                }
                result
            })
        }

        fn detach(&self, id: EndpointId) -> BoxFuture<'_, Result<(), KernelError>> {
            let mut seen = self.seen();
            seen.endpoints.remove(&id);
            seen.detached.push(id);
            Box::pin(std::future::ready(Ok(())))
        }

        fn leave(&self, addresses: Vec<IpAddr>) -> BoxFuture<'_, ()> {
            self.seen().left.extend(addresses);
            Box::pin(std::future::ready(()))
        }

        fn verify(&self) -> BoxFuture<'_, Result<Findings, KernelError>> {
            Box::pin(std::future::ready(Ok(Findings::default())))
        }

        /// Switches to the new key immediately.
        fn change_key(&self) -> BoxFuture<'_, Result<PublicKey, KernelError>> {
            let key = PublicKey([9; 32]);
            self.status.send_modify(|status| {
                status.mesh = Some(MeshStatus {
                    key,
                    next_key: None,
                    kind: Kind::Userspace,
                    handshakes: BTreeMap::new(),
                });
            });
            Box::pin(std::future::ready(Ok(key)))
        }

        fn delay(&self) -> String {
            "shoal-net has not answered for 3s".to_owned()
        }

        fn status(&self) -> watch::Receiver<NetStatus> {
            self.status.subscribe()
        }
    }

    /// Opens a hub on an empty fake network.
    pub(crate) async fn hub(fake: &Arc<FakeOverlay>, tables: &NetworkTables) -> NetworkHub {
        hub_with_failing(fake, tables, Vec::new()).await
    }

    /// Like `hub`, as after a restart while the `failing` tasks were being stopped.
    pub(crate) async fn hub_with_failing(
        fake: &Arc<FakeOverlay>,
        tables: &NetworkTables,
        failing: Vec<TaskId>,
    ) -> NetworkHub {
        let config = HubConfig {
            node: node(1),
            side: NodeNetConfig {
                tag: "0123abcd".parse().unwrap(),
                open_host_ports: BTreeSet::new(),
            },
            tables,
            at: at(1),
            failing,
            attached: Vec::new(),
        };
        let fake = Arc::clone(fake);
        let open = |desired: Desired| -> BoxFuture<'static, _> {
            fake.seen().tables.push(desired.tables);
            Box::pin(std::future::ready(Ok(fake as Arc<dyn Overlay>)))
        };
        NetworkHub::open(config, open).await.unwrap()
    }
}
