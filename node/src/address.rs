//! The address by which others reach this node: what was said, else what the host's routes say.
//!
//! Used when a cluster is made and when one is joined. Nothing is sent: the kernel is asked which address it would use.

use crate::routes::way_out;
use shoal_core::model::host_of;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use tokio::net::lookup_host;

/// Any port: nothing is sent there.
const PORT: u16 = 9;

/// `host:port` of a manager: the port is the listener's where none is said.
pub(crate) fn of_manager(advertise: Option<&str>, bound: SocketAddr, otherwise: Option<IpAddr>) -> String {
    let Some(text) = advertise else {
        let ip = if bound.ip().is_unspecified() {
            otherwise
        } else {
            None
        };
        return ip
            .map_or_else(|| own(bound), |ip| SocketAddr::new(ip, bound.port()))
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

/// Where a node listens whose address, or else whose manager's, is `host`, if the configured `0.0.0.0` would not hear others.
pub(crate) fn ipv6_listener(configured: SocketAddr, host: Option<&str>) -> Option<SocketAddr> {
    let host = host?;
    let is_v6 = host.starts_with('[') || host.parse::<Ipv6Addr>().is_ok();
    (is_v6 && configured.ip() == Ipv4Addr::UNSPECIFIED)
        .then(|| (Ipv6Addr::UNSPECIFIED, configured.port()).into())
}

/// Where this machine reaches its own listener.
pub(crate) fn own(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

/// This host's address on the way to another.
pub(crate) fn toward(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to, PORT)).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

/// This host's address on its way to the first of these managers, else on its way out, if it has any.
pub(crate) fn found(managers: &[String]) -> Option<IpAddr> {
    let manager = managers
        .iter()
        .find_map(|address| address.parse::<SocketAddr>().ok());
    toward(manager.map(|manager| manager.ip()).or_else(way_out)?)
}

/// The IP address by which other nodes reach this one; empty where it listens on this machine alone.
pub(crate) fn of_node(
    advertised: Option<IpAddr>,
    listen: Option<SocketAddr>,
    found: Option<IpAddr>,
) -> String {
    let listen = listen.map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
    let ip = advertised.or(listen).or(found);
    let ip = ip.filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
    ip.map(|ip| ip.to_string()).unwrap_or_default()
}

/// The IP address of an advertised `host[:port]`, which tunnels need; of a name's addresses, one of IPv4 first.
/// Debian maps a machine's own name to 127.0.1.1, so a name's loopback addresses do not count.
pub(crate) async fn resolve(advertise: &str) -> Option<IpAddr> {
    let host = host_of(advertise);
    if let Ok(ip) = advertise.parse().or(host.parse()) {
        return Some(ip);
    }
    let found = lookup_host((host, PORT)).await.ok()?.map(|address| address.ip());
    found.filter(|ip| !ip.is_loopback()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_wins_over_what_is_found() {
        let found = Some("10.0.0.5".parse().unwrap());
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
            let address = of_manager(advertise, bound.parse().unwrap(), found);
            assert_eq!(address, expect, "{advertise:?} {bound}");
        }
        assert_eq!(
            of_manager(None, "0.0.0.0:1".parse().unwrap(), None),
            "127.0.0.1:1"
        );
    }

    #[test]
    fn a_node_that_listens_locally_has_no_address_for_others() {
        let found = Some("10.0.0.5".parse().unwrap());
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
                of_node(advertise, listen, found),
                expect,
                "{advertise:?} {listen:?}"
            );
        }
    }

    #[tokio::test]
    async fn an_advertised_host_is_an_ip_address_or_nothing() {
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
    fn the_way_to_this_machine_is_known() {
        assert_eq!(
            toward(Ipv4Addr::LOCALHOST.into()),
            Some(Ipv4Addr::LOCALHOST.into())
        );
    }
}
