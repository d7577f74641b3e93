//! The way from a rootless node's containers to the machine and beyond it, through pasta or slirp4netns.

use shoal_core::model::{NodeProblem, NodeProblemKind};
use shoal_overlay_net::namespace::{Namespace, substitute_host};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;

/// The file beside the node's network namespace that explains why the uplink programs last exited.
pub const FAILURE_FILE: &str = "uplink-failure";

/// An address that only a default route covers (RFC 5737). No packet is sent to it.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// Returns whether the network namespace at `path` has a default route.
pub fn is_up(path: &Path) -> bool {
    let read = || fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    let routes = Namespace::open(path)
        .and_then(|namespace| namespace.visit(read))
        .unwrap_or_default();
    routes
        .lines()
        .any(|line| line.split_whitespace().nth(1) == Some("00000000"))
}

/// Returns the problem of a rootless node that has no uplink.
pub(crate) fn problem() -> Option<NodeProblem> {
    let namespace = substitute_host().filter(|path| !is_up(path))?;
    let failure = fs::read_to_string(namespace.with_file_name(FAILURE_FILE));
    let failure = failure.unwrap_or_else(|_| "neither pasta nor slirp4netns runs".to_owned());
    Some(NodeProblem {
        what: format!("containers cannot reach other machines: {failure:.300}"),
        remedy: "connect this machine to a network, or install slirp4netns, or run `shoal dev down` and `shoal dev up`".to_owned(),
        kind: Some(NodeProblemKind::DegradedTraffic),
        ..NodeProblem::default()
    })
}

/// Returns the address that `host-gateway` resolves to now, given that of the host's link to the router.
///
/// On a rootless node, that link ends in a namespace of the daemon, which has only the published ports. The machine is
/// reached like any other, at the address of its default route.
pub(crate) fn host_gateway(link_address: IpAddr) -> IpAddr {
    let routed = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        socket.connect((ELSEWHERE, 1)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let is_rootless = substitute_host().is_some();
    is_rootless.then(routed).flatten().unwrap_or(link_address)
}
