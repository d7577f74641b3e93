//! Determines the address at which other nodes reach this one: the configured address, or else one derived
//! from the host's routes.
//!
//! Used when bootstrapping or joining a cluster. No packets are sent: connecting a UDP socket makes the
//! kernel pick a source address.

use crate::routes::egress_next_hop;
use shoal_core::model::host_of;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use tokio::net::lookup_host;

/// An arbitrary port for route and name lookups. Nothing is sent to it.
const PORT: u16 = 9;

/// A documentation address, which only the default IPv6 route leads to.
const REMOTE_V6: Ipv6Addr = Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1);

/// Returns the `host:port` that a manager advertises. The port defaults to the listener's.
pub(crate) fn manager_address(
    advertise: Option<&str>,
    bound: SocketAddr,
    fallback: Option<IpAddr>,
) -> String {
    let Some(text) = advertise else {
        let ip = if bound.ip().is_unspecified() {
            fallback
        } else {
            None
        };
        return ip
            .map_or_else(|| local_address(bound), |ip| SocketAddr::new(ip, bound.port()))
            .to_string();
    };
    if text.parse::<SocketAddr>().is_ok() {
        return text.to_owned();
    }
    match text.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, bound.port()).to_string(),
        Err(_name) if text.contains(':') => text.to_owned(),
        Err(_name) => format!("{text}:{}", bound.port()),
    }
}

/// Returns `[::]:PORT` if the configured address is `0.0.0.0` but `host` is IPv6. `host` is the node's own
/// address, or else its manager's.
pub(crate) fn ipv6_listener(configured: SocketAddr, host: Option<&str>) -> Option<SocketAddr> {
    let host = host?;
    let is_v6 = host.starts_with('[') || host.parse::<Ipv6Addr>().is_ok();
    (is_v6 && configured.ip() == Ipv4Addr::UNSPECIFIED)
        .then(|| (Ipv6Addr::UNSPECIFIED, configured.port()).into())
}

/// Like `ipv6_listener`, for the first manager of a cluster, whose address may have to be detected.
pub(crate) fn first_listener(configured: SocketAddr, advertise: Option<&str>) -> Option<SocketAddr> {
    let detected = detect(&[]).map(|ip| ip.to_string());
    ipv6_listener(configured, advertise.or(detected.as_deref()))
}

/// Returns the address at which this host can connect to its own listener.
pub(crate) fn local_address(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

/// Returns whether a failed bind is worth retrying. Any user can occupy a port, and a VPN may add its address late.
pub(crate) fn may_become_bindable(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        std::io::ErrorKind::AddrInUse | std::io::ErrorKind::AddrNotAvailable
    )
}

/// Returns the source address that this host would use to reach `to`.
pub(crate) fn source_for(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to, PORT)).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

/// Returns this host's source address for the first manager that is given by IP address, or else for the
/// default route. IPv4 takes precedence.
pub(crate) fn detect(managers: &[String]) -> Option<IpAddr> {
    let manager = managers
        .iter()
        .find_map(|address| address.parse::<SocketAddr>().ok());
    source_for(
        manager
            .map(|manager| manager.ip())
            .or_else(egress_next_hop)
            .unwrap_or(REMOTE_V6.into()),
    )
}

/// Returns the IP address at which other nodes reach this one, or an empty string if it only listens on
/// loopback.
pub(crate) fn node_address(
    advertised: Option<IpAddr>,
    listen: Option<SocketAddr>,
    detected: Option<IpAddr>,
) -> String {
    let listen = listen.map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
    let ip = advertised.or(listen).or(detected);
    let ip = ip.filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
    ip.map(|ip| ip.to_string()).unwrap_or_default()
}

/// Resolves an advertised `host[:port]` to the IP address that tunnels need, preferring IPv4. A name's
/// loopback addresses are ignored, because Debian maps the host's own name to 127.0.1.1.
pub(crate) async fn resolve(advertise: &str) -> Option<IpAddr> {
    let host = host_of(advertise);
    if let Ok(ip) = advertise.parse().or(host.parse()) {
        return Some(ip);
    }
    let addresses = lookup_host((host, PORT)).await.ok()?.map(|address| address.ip());
    addresses.filter(|ip| !ip.is_loopback()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_address_overrides_detected() {
        let detected = Some("10.0.0.5".parse().unwrap());
        for (advertise, bound, expect) in [
            (None, "0.0.0.0:2377", "10.0.0.5:2377"),
            (None, "10.0.0.9:2377", "10.0.0.9:2377"),
            (None, "127.0.0.1:33", "127.0.0.1:33"),
            (Some("192.0.2.1"), "0.0.0.0:2377", "192.0.2.1:2377"),
            (Some("192.0.2.1:99"), "0.0.0.0:2377", "192.0.2.1:99"),
            (Some("one.example"), "0.0.0.0:2377", "one.example:2377"),
            (Some("one.example:99"), "0.0.0.0:2377", "one.example:99"),
            (Some("fd00::1"), "[::]:2377", "[fd00::1]:2377"),
        ] {
            let address = manager_address(advertise, bound.parse().unwrap(), detected);
            assert_eq!(address, expect, "{advertise:?} {bound}");
        }
        assert_eq!(
            manager_address(None, "0.0.0.0:1".parse().unwrap(), None),
            "127.0.0.1:1"
        );
    }

    #[test]
    fn loopback_node_has_no_address() {
        let detected = Some("10.0.0.5".parse().unwrap());
        for (advertise, listen, expect) in [
            (None, None, "10.0.0.5"),
            (None, Some("0.0.0.0:2377"), "10.0.0.5"),
            (None, Some("10.0.0.9:2377"), "10.0.0.9"),
            (None, Some("127.0.0.1:2377"), ""),
            (Some("192.0.2.1"), Some("10.0.0.9:2377"), "192.0.2.1"),
            (Some("127.0.0.1"), None, ""),
        ] {
            let advertise = advertise.map(|ip| ip.parse().unwrap());
            let listen = listen.map(|listen| listen.parse().unwrap());
            assert_eq!(
                node_address(advertise, listen, detected),
                expect,
                "{advertise:?} {listen:?}"
            );
        }
    }

    #[tokio::test]
    async fn resolves_advertised_host() {
        for (advertise, expect) in [
            ("192.0.2.1:99", Some("192.0.2.1")),
            ("fd00::1", Some("fd00::1")),
            ("[fd00::1]:99", Some("fd00::1")),
            ("localhost:99", None),
        ] {
            assert_eq!(resolve(advertise).await, expect.map(|ip| ip.parse().unwrap()));
        }
    }

    #[test]
    fn source_for_localhost_is_localhost() {
        assert_eq!(
            source_for(Ipv4Addr::LOCALHOST.into()),
            Some(Ipv4Addr::LOCALHOST.into())
        );
    }
}
