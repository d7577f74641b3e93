//! Binds a published port in the host's namespace, or finds the process that owns it.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::io::Errno;
use rustix::net::sockopt::{set_ipv6_v6only, set_socket_reuseaddr};
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto};

use crate::desired::{PortKey, Protocol};
use crate::engine::sanitize_line;
use crate::namespace::substitute_host;

/// The listen backlog: the kernel's default maximum.
const BACKLOG: i32 = 4096;
/// Maximum number of processes searched for a port's owner.
const MAX_PROCESSES: usize = 10_000;
/// The kernel keeps fifteen bytes of a process name. Replacing invalid bytes can triple that.
const MAX_NAME_LEN: usize = 45;
/// `TCP_LISTEN` as shown in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

const WITHOUT_SCTP: &str =
    "the kernel has no SCTP (modprobe sctp loads it): the port serves programs that bring their own";

/// Binds a port on its address, or on the wildcard address of each family.
pub(super) fn bind_port(key: &PortKey) -> io::Result<Vec<OwnedFd>> {
    let addresses = match key.address {
        Some(address) => vec![address],
        None => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
    };
    let mut held = Vec::new();
    for address in addresses {
        match bind(key.protocol, SocketAddr::new(address, key.port), false) {
            Ok(socket) => held.push(socket),
            // The host has no IPv6.
            Err(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL)
                if address.is_unspecified() && address.is_ipv6() => {}
            // The kernel has no SCTP. That is not an error: no other process can bind the port either, and
            // DNAT to containers still works.
            Err(Errno::PROTONOSUPPORT) if key.protocol == Protocol::Sctp => {
                tracing::warn!(port = %key, "{WITHOUT_SCTP}");
                return Ok(held);
            }
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(held)
}

pub(super) fn bind(protocol: Protocol, address: SocketAddr, may_be_absent: bool) -> Result<OwnedFd, Errno> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let (kind, number) = match protocol {
        Protocol::Tcp => (SocketType::STREAM, None),
        Protocol::Udp => (SocketType::DGRAM, None),
        Protocol::Sctp => (SocketType::STREAM, Some(ipproto::SCTP)),
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, kind, flags, number)?;
    if family == AddressFamily::INET6 {
        set_ipv6_v6only(&socket, true)?;
    }
    if protocol == Protocol::Tcp {
        // Do not wait for old connections in TIME_WAIT.
        set_socket_reuseaddr(&socket, true)?;
    }
    if may_be_absent {
        rustix::net::sockopt::set_ip_freebind(&socket, true)?;
    }
    rustix::net::bind(&socket, &address)?;
    if protocol == Protocol::Tcp {
        rustix::net::listen(&socket, BACKLOG)?;
    }
    Ok(socket)
}

/// Explains to a user why a port could not be bound.
pub(super) fn describe_error(key: &PortKey, error: &io::Error) -> String {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    match (errno, key.address) {
        (Some(Errno::ADDRINUSE), _) => match owner(key) {
            Some(owner) => format!("{key} is taken by {owner}"),
            None => format!("{key} is taken by another process"),
        },
        (Some(Errno::ADDRNOTAVAIL), Some(address)) => {
            format!("{key}: this host does not have the address {address}")
        }
        (Some(Errno::ACCESS), _) if substitute_host().is_some() => format!(
            "{key} needs root, and this cluster runs without it: publish a port from 1024, or run `sudo sysctl \
             net.ipv4.ip_unprivileged_port_start={}`",
            key.port
        ),
        _ => format!("{key} cannot be listened on: {error}"),
    }
}

/// Returns the PID and name of the process that has bound a port.
fn owner(key: &PortKey) -> Option<String> {
    let table = match key.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        // The SCTP table has a different format.
        Protocol::Sctp => return None,
    };
    let text = |name: &str| fs::read_to_string(format!("/proc/self/net/{name}")).unwrap_or_default();
    let lines = [text(table), text(&format!("{table}6"))];
    let sockets = lines.iter().flat_map(|text| text.lines());
    let sockets: Vec<String> = sockets
        .filter_map(|line| parse_inode(line, key))
        .map(|inode| format!("socket:[{inode}]"))
        .collect();
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let numbered = processes.filter(|process| process.file_name().as_encoded_bytes()[0].is_ascii_digit());
    let mut owners = numbered
        .take(MAX_PROCESSES)
        .filter(|process| has_any_socket(&process.path(), &sockets));
    let process = owners.next()?;
    let name = fs::read(process.path().join("comm")).ok()?;
    let name = String::from_utf8_lossy(&name);
    Some(format!(
        "process {} ({})",
        process.file_name().to_string_lossy(),
        // A process name can contain anything.
        sanitize_line(name.trim(), MAX_NAME_LEN)
    ))
}

/// Returns the socket's inode from a line of `/proc/net/{tcp,udp}`, if it is bound to the port.
fn parse_inode<'a>(line: &'a str, key: &PortKey) -> Option<&'a str> {
    let mut words = line.split_ascii_whitespace().skip(1);
    let (_, port) = words.next()?.rsplit_once(':')?;
    let state = words.nth(1)?;
    let fits = u16::from_str_radix(port, 16) == Ok(key.port);
    let listens = key.protocol == Protocol::Udp || state == TCP_LISTEN;
    (fits && listens).then(|| words.nth(5)).flatten()
}

fn has_any_socket(process: &Path, sockets: &[String]) -> bool {
    let files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let mut links = files.filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| sockets.iter().any(|socket| link.as_os_str() == socket.as_str()))
}

/// Returns the wildcard address of the same family as `address`.
pub(super) fn wildcard_for(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, 0, 0, 0).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::{bind_port, describe_error, parse_inode};
    use crate::desired::{PortKey, Protocol};
    use std::net::{Ipv4Addr, TcpListener};

    #[test]
    fn parses_proc_net_lines() {
        let key = |protocol| PortKey {
            protocol,
            address: None,
            port: 8080,
        };
        let line = |state: &str| {
            format!(
                "  0: 00000000:1F90 00000000:0000 {state} 00000000:00000000 00:00000000 00000000  0 0 4711 1 x"
            )
        };
        for (protocol, state, expect) in [
            (Protocol::Tcp, "0A", Some("4711")),
            (Protocol::Tcp, "01", None),
            (Protocol::Udp, "07", Some("4711")),
        ] {
            assert_eq!(
                parse_inode(&line(state), &key(protocol)),
                expect,
                "{protocol:?} {state}"
            );
        }
        let other = PortKey {
            port: 8081,
            ..key(Protocol::Tcp)
        };
        assert_eq!(parse_inode(&line("0A"), &other), None);
        assert_eq!(parse_inode("sl local_address", &other), None);
    }

    #[test]
    fn names_the_owner_of_a_port() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut key = PortKey {
            protocol: Protocol::Tcp,
            address: Some(Ipv4Addr::LOCALHOST.into()),
            port: taken.local_addr().unwrap().port(),
        };
        let error = bind_port(&key).unwrap_err();
        let expect = format!("{key} is taken by process {} (", std::process::id());
        assert!(
            describe_error(&key, &error).starts_with(&expect),
            "{}",
            describe_error(&key, &error)
        );
        key.address = Some("192.0.2.77".parse().unwrap());
        let error = bind_port(&key).unwrap_err();
        assert!(describe_error(&key, &error).contains("does not have the address"));
        drop(taken);
        key.address = Some(Ipv4Addr::LOCALHOST.into());
        assert_eq!(bind_port(&key).unwrap().len(), 1);
    }
}
