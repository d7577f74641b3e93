//! Reports whether a running task listens on the ports to which its routes and published ports lead.
//!
//! The container's sockets are listed, so the program sees no connection.

use crate::network::{NetworkHub, RoutedServices, has_links};
use crate::session::board::Board;
use crate::tasks::assignment::AssignedTask;
use shoal_agent_runtime::ContainerId;
use shoal_core::model::Protocol;
use shoal_core::plan::dispatcher::MAX_PORTS;
use shoal_overlay_net::namespace::{self, Namespace};
use shoal_overlay_net::reachable_ports;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// A closed port is examined again after a tenth of the time since the first examination, within these bounds.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_secs(1);

/// After this time, and while all ports are open, they are examined at `IDLE_INTERVAL`.
const START_PERIOD: Duration = Duration::from_secs(120);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// A port that was open counts as closed only if it still is after this time. A server may reopen it when it reloads.
const REOPEN_TIME: Duration = Duration::from_secs(1);

const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

/// The examination of one container.
pub(super) struct Listeners {
    task: Arc<AssignedTask>,
    namespace: PathBuf,
    routed: watch::Receiver<RoutedServices>,
    /// Whether each port is open. A port is absent if the container could not be examined.
    pub(super) ports: BTreeMap<u16, bool>,
}

impl Listeners {
    /// Examines a container for the first time. Returns `None` if no route or forwarded port can lead to it.
    pub(super) async fn of(
        task: &Arc<AssignedTask>,
        namespace: impl Future<Output = Option<PathBuf>>,
        network: &NetworkHub,
    ) -> Option<Self> {
        if task.own || !has_links(task) {
            return None;
        }
        let mut listeners = Self {
            task: Arc::clone(task),
            namespace: namespace.await?,
            routed: network.routed_services(),
            ports: BTreeMap::new(),
        };
        listeners.ports = listeners.list().await;
        Some(listeners)
    }

    /// Keeps the task's report up to date until the handle is dropped.
    pub(super) fn follow(mut self, board: Arc<Board>, container: ContainerId) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(async move {
            let start = Instant::now();
            loop {
                self.wait(start.elapsed()).await;
                let mut ports = self.examine(start.elapsed()).await;
                if ports
                    .iter()
                    .any(|(port, is_open)| !is_open && self.ports.get(port) == Some(&true))
                {
                    sleep(REOPEN_TIME).await;
                    ports = self.examine(start.elapsed()).await;
                }
                board.set_listening(&self.task.id, &container, &ports);
                self.ports = ports;
            }
        }))
    }

    /// Waits until the next examination is due, or the ports of the routes change.
    async fn wait(&mut self, uptime: Duration) {
        let routes = route_ports(&self.routed.borrow_and_update(), &self.task);
        let is_open = self.ports.values().all(|is_open| *is_open);
        let is_settled = is_open
            && routes
                .iter()
                .take(MAX_PORTS)
                .all(|port| self.ports.contains_key(port));
        let interval = if is_settled && routes.is_empty() {
            Duration::MAX
        } else if is_settled || uptime > START_PERIOD {
            IDLE_INTERVAL
        } else {
            (uptime / 10).clamp(MIN_INTERVAL, MAX_INTERVAL)
        };
        let changed = async {
            let has_changed = |routed: &RoutedServices| route_ports(routed, &self.task) != routes;
            if self.routed.wait_for(has_changed).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        drop(timeout(interval, changed).await);
    }

    /// Lists the ports, and connects to those of routes that seem closed. The container's own firewall may redirect them.
    async fn examine(&self, uptime: Duration) -> BTreeMap<u16, bool> {
        let mut ports = self.list().await;
        let routes = route_ports(&self.routed.borrow(), &self.task);
        let mut addresses = self
            .task
            .attachments
            .iter()
            .flat_map(|attachment| attachment.addresses.iter());
        if let Some(address) = addresses.next()
            && uptime > IDLE_INTERVAL
        {
            for (port, is_open) in ports
                .iter_mut()
                .filter(|(port, is_open)| !**is_open && routes.contains(port))
            {
                *is_open = accepts(SocketAddr::new(address, *port)).await;
            }
        }
        ports
    }

    async fn list(&self) -> BTreeMap<u16, bool> {
        let published = self
            .task
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp);
        let routes = route_ports(&self.routed.borrow(), &self.task);
        let wanted = Vec::from_iter(
            routes
                .into_iter()
                .chain(published.map(|port| port.target))
                .take(MAX_PORTS),
        );
        if wanted.is_empty() {
            return BTreeMap::new();
        }
        let path = self.namespace.clone();
        let list = move || Namespace::open(&path).ok()?.enter(reachable_ports).ok()?.ok();
        let Ok(Some(open)) = tokio::task::spawn_blocking(list).await else {
            return self.ports.clone();
        };
        wanted
            .into_iter()
            .map(|port| (port, open.contains(&port)))
            .collect()
    }
}

fn route_ports(routed: &RoutedServices, task: &AssignedTask) -> BTreeSet<u16> {
    let routes = routed
        .get(&task.service)
        .into_iter()
        .flat_map(|service| &service.routes);
    routes.map(|route| route.port).filter(|port| *port != 0).collect()
}

/// Returns whether the address accepts a connection from where the proxy makes its own.
async fn accepts(address: SocketAddr) -> bool {
    let create = if address.is_ipv4() {
        TcpSocket::new_v4
    } else {
        TcpSocket::new_v6
    };
    let Ok(Ok(socket)) = namespace::in_host(create) else {
        return false;
    };
    matches!(timeout(CONNECT_TIMEOUT, socket.connect(address)).await, Ok(Ok(_)))
}
