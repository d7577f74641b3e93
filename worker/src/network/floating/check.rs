//! Answers the leader's questions about a floating address: whether this node can hold it, how well it would serve the
//! visitors, and whether the address can move now.

use crate::{local::WorkerView, network::NetworkHub};
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use shoal_api::v1;
use shoal_http_protocol::RoutedService;
use shoal_overlay_net::floating::{self, GatewayResponse, Lease};
use std::{io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{
    net::TcpStream,
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

/// A service counts as served if one of this many tasks accepts a connection in time.
const MAX_TRIED_TASKS: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(800);

/// How long new connections wait for the open requests to end. A client repeats its first packet after a second.
const MAX_HOLD: Duration = Duration::from_millis(900);

/// How long the proxy must have had no request. It covers a handshake that began before the hold.
const QUIET_TIME: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How long new connections wait for the leader to move the address.
const MOVE_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn check(
    worker: Option<WorkerView>,
    request: v1::CheckAddressRequest,
) -> v1::CheckAddressResponse {
    let result = async {
        let (worker, lease) = worker
            .zip(request.address.as_ref().and_then(super::lease))
            .ok_or(io::ErrorKind::InvalidInput)?;
        examine(&worker, lease, &request).await
    };
    result.await.unwrap_or_else(|error| v1::CheckAddressResponse {
        obstacle: error.to_string(),
        ..v1::CheckAddressResponse::default()
    })
}

async fn examine(
    worker: &WorkerView,
    lease: Lease,
    request: &v1::CheckAddressRequest,
) -> io::Result<v1::CheckAddressResponse> {
    let network = worker.network_hub.upgrade().ok_or(io::ErrorKind::NotConnected)?;
    let mut response = v1::CheckAddressResponse::default();
    if request.needs_proxy && !worker.proxy_metrics.status(false).await.is_serving {
        return Err(io::Error::other("the proxy for routes is not running"));
    }
    if request.prepare_move {
        // A task of its own lifts the hold even if the leader has gone.
        response.is_busy = !tokio::spawn(prepare_move(worker.clone(), network, lease.address)).await?;
        return Ok(response);
    }
    let probe = request.probe;
    let link = spawn_blocking(move || {
        let owner = floating::check(&lease, probe)?;
        io::Result::Ok((owner, (!probe).then(|| floating::probe_gateway(&lease)).flatten()))
    });
    let unserved = unserved(&network, &request.services).await;
    let (owner, gateway) = link.await??;
    let gateway = match gateway {
        None => v1::GatewayResponse::Unspecified,
        Some(GatewayResponse::None) => v1::GatewayResponse::None,
        Some(GatewayResponse::Neighbour) => v1::GatewayResponse::Neighbour,
        Some(GatewayResponse::Echo) => v1::GatewayResponse::Echo,
    };
    response.owner = owner.unwrap_or_default();
    response.reach = Some(v1::AddressReach {
        gateway: gateway.into(),
        firewalled: !worker.network.borrow().closed_ports.is_empty(),
        unserved,
    });
    Ok(response)
}

/// Returns those of the services of which no task accepts a connection from this host.
async fn unserved(network: &NetworkHub, services: &[String]) -> Vec<String> {
    let routed = network.routed_services().borrow().clone();
    let checks = services.iter().map(async |id| {
        let service = id
            .parse()
            .ok()
            .and_then(|id: shoal_core::model::ServiceId| routed.get(&id).cloned());
        let is_served = match service {
            Some(service) => timeout(CONNECT_TIMEOUT, reaches(&service)).await.unwrap_or(false),
            None => false,
        };
        (!is_served).then(|| id.clone())
    });
    join_all(checks).await.into_iter().flatten().collect()
}

async fn reaches(service: &RoutedService) -> bool {
    let Some(route) = service.routes.iter().find(|route| route.port != 0) else {
        return true;
    };
    let tasks = service
        .tasks
        .iter()
        .filter(|task| !task.draining)
        .take(MAX_TRIED_TASKS);
    let attempts = tasks.map(|task| TcpStream::connect(task.target(route.port, route.protocol).0));
    FuturesUnordered::from_iter(attempts)
        .any(|result| std::future::ready(result.is_ok()))
        .await
}

/// Holds back new connections, and returns whether the proxy became idle. If so, the hold lasts until the address has moved.
async fn prepare_move(worker: WorkerView, network: Arc<NetworkHub>, address: IpAddr) -> bool {
    network.set_moving(address, true).await;
    worker.proxy_metrics.close_connections().await;
    let start = Instant::now();
    let mut busy_at = Instant::now();
    while start.elapsed() < MAX_HOLD {
        if worker.proxy_metrics.status(false).await.open_requests > 0 {
            busy_at = Instant::now();
        } else if busy_at.elapsed() >= QUIET_TIME {
            let network = Arc::downgrade(&network);
            tokio::spawn(async move {
                sleep(MOVE_TIME).await;
                if let Some(network) = network.upgrade() {
                    network.set_moving(address, false).await;
                }
            });
            return true;
        }
        sleep(POLL_INTERVAL).await;
    }
    network.set_moving(address, false).await;
    false
}
