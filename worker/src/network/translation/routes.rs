//! Translates routed services for the HTTP proxy, and lets the host reach their tasks.

use super::{Translation, build::backend_addresses};
use shoal_core::model::{ServiceId, TaskId};
use shoal_http_protocol::{RoutedService, RoutedTask};
use shoal_overlay_net::desired::{GroupId, OrdMap, Published};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) type RoutedServices = OrdMap<ServiceId, Arc<RoutedService>>;

impl Translation {
    pub(crate) fn routed_services(&self) -> RoutedServices {
        self.routed.clone()
    }

    /// Returns the ports of a task to which proxies connect.
    pub(crate) fn routed_ports(&self, task: &TaskId) -> BTreeSet<u16> {
        let service = self.service_of(task).and_then(|id| self.routed.get(id));
        let moved = self
            .member(task)
            .into_iter()
            .flat_map(|it| &it.endpoint.moved_ports)
            .map(|it| it.old_port);
        service
            .into_iter()
            .flat_map(|service| ports(service))
            .chain(moved)
            .collect()
    }

    /// Opens the proxy's ports to this node's containers, which may call a route by its public name. Returns
    /// whether the overlay's tables have changed.
    pub(crate) fn set_proxy_ports(&mut self, ports: Option<[u16; 2]>) -> bool {
        let changed = std::mem::replace(&mut self.proxy_ports, ports) != ports;
        if changed {
            self.tables.node = self.node_net();
        }
        changed
    }

    /// Returns whether the ports have changed.
    pub(crate) fn set_visited_ports(&mut self, ports: BTreeSet<u16>) -> bool {
        std::mem::replace(&mut self.tables.node.visited_ports, ports) != self.tables.node.visited_ports
    }

    /// Returns whether the address's state has changed.
    pub(crate) fn set_moving(&mut self, address: IpAddr, is_moving: bool) -> bool {
        let addresses = &mut self.tables.node.moving_addresses;
        if is_moving {
            addresses.insert(address)
        } else {
            addresses.remove(&address)
        }
    }

    pub(super) fn update_routes(&mut self, id: &ServiceId) {
        let Ok(group) = id.as_str().parse::<GroupId>() else {
            return;
        };
        let Some(service) = self.routed_service(id) else {
            if self.routed.contains_key(id) {
                self.routed.remove(id);
                self.tables.routed.remove(&group);
            }
            return;
        };
        let mut targets = Published::default();
        for port in ports(&service) {
            for task in &service.tasks {
                let set = if task.draining {
                    &mut targets.draining
                } else {
                    &mut targets.backends
                };
                set.insert(task.target(port, Default::default()).0);
            }
        }
        self.tables.routed.insert(group, Arc::new(targets));
        self.routed.insert(id.clone(), Arc::new(service));
    }

    fn routed_service(&self, id: &ServiceId) -> Option<RoutedService> {
        let service = self
            .source
            .services
            .get(id)
            .filter(|service| !service.routes.is_empty())?;
        let tasks = self.members.get(id).into_iter().flatten().filter_map(|task| {
            let member = self.member(task)?;
            // A proxy repeats or refuses a request, which serves a visitor better than waiting for a node that is down.
            let node = self.source.nodes.get(&member.endpoint.node);
            if member.draining && !member.is_local && node.is_some_and(|node| node.down) {
                return None;
            }
            let address = backend_addresses(member.endpoint).next()?;
            Some(RoutedTask {
                address,
                slot: member.endpoint.slot.clone(),
                draining: member.draining,
                moved_ports: member.endpoint.moved_ports.clone(),
            })
        });
        Some(RoutedService {
            id: id.clone(),
            name: service.name.clone(),
            routes: service.routes.clone(),
            canary: service.canary,
            tasks: tasks.collect(),
        })
    }
}

fn ports(service: &RoutedService) -> BTreeSet<u16> {
    service
        .routes
        .iter()
        .map(|route| route.port)
        .filter(|port| *port != 0)
        .collect()
}
