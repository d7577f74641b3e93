//! Recovery from damage inside a container that requires reopening its DNS sockets.

use std::net::Ipv4Addr;

use rustix::process::{Pid, Signal, kill_process};
use shoal_overlay_net::namespace::Namespace;
use shoal_overlay_net::netlink::{Batch, Protocol, Socket};
use shoal_overlay_net::rtnl::{LinkAddress, Request, RouteSocket};

use crate::dns::{NAMESERVER, describe, lookup_tcp, question, socket};
use crate::world::{Container, DEADLINE, RESPONSE_TIMEOUT, until, with_host};
use hickory_proto::rr::RecordType;

/// Resolves `web` over UDP. Returns an empty string if there is no response.
async fn try_lookup(from: &Namespace) -> String {
    let socket = socket(from);
    let question = question("web", RecordType::A);
    // This fails if no socket is listening.
    let _sent = socket.send_to(&question, NAMESERVER).await;
    let mut answer = [0; 4096];
    match tokio::time::timeout(RESPONSE_TIMEOUT, socket.recv_from(&mut answer)).await {
        Ok(Ok((length, _))) => describe(&answer[..length]),
        _ => String::new(),
    }
}

/// Returns the ports bound on 127.0.0.11 in a container.
fn ports(container: &Container, table: &str) -> Vec<u16> {
    let path = format!("/proc/thread-self/net/{table}");
    let text = container.namespace.enter(|| std::fs::read_to_string(path));
    let text = text.unwrap().unwrap();
    let address = format!(
        "{:08X}:",
        u32::from_ne_bytes(Ipv4Addr::new(127, 0, 0, 11).octets())
    );
    let local = |line: &str| {
        let port = line
            .split_ascii_whitespace()
            .nth(1)?
            .strip_prefix(&address)?
            .to_owned();
        u16::from_str_radix(&port, 16).ok()
    };
    text.lines().filter_map(local).collect()
}

/// Closes a socket on 127.0.0.11 as `ss -K` does.
fn close_by_force(container: &Container, protocol: u8, port: u16) {
    // struct inet_diag_req_v2, for a socket in any state with this local address.
    let mut request = vec![2, protocol, 0, 0];
    request.extend_from_slice(&u32::MAX.to_ne_bytes());
    request.extend_from_slice(&port.to_be_bytes());
    request.extend_from_slice(&[0; 2]);
    request.extend_from_slice(&[127, 0, 0, 11]);
    request.extend_from_slice(&[0; 28 + 4]);
    request.extend_from_slice(&[0xff; 8]);
    let mut batch = Batch::new();
    batch.message(21, 0, &request, |_| {});
    let closed = container
        .namespace
        .enter(|| Socket::open(Protocol::SocketDiag).unwrap().send_all(&batch));
    closed.unwrap().unwrap();
}

#[test]
fn reopens_forcibly_closed_sockets() {
    with_host(|mut world| async move {
        let container = world.container(11, &["blue"]).await;
        world.names("blue", &[("web", &[container.v4()])]).await;
        let expect = format!("NoError {}", container.v4());
        let pid = world.process().await;
        for (protocol, table) in [(17, "udp"), (6, "tcp")] {
            assert_eq!(try_lookup(&container.namespace).await, expect);
            let [port] = ports(&container, table)[..] else {
                panic!("{:?}", ports(&container, table));
            };
            close_by_force(&container, protocol, port);
            until("DNS works again", || async {
                let streamed = lookup_tcp(&container.namespace, "web", RecordType::A).await;
                try_lookup(&container.namespace).await == expect
                    && streamed.is_ok_and(|answer| answer == expect)
            })
            .await;
        }
        assert_eq!(world.process().await, pid);
        // DNS keeps working on the new port after the network is reopened.
        world.close();
        world.reopen(&[&container]).await;
        assert_eq!(try_lookup(&container.namespace).await, expect);
    });
}

#[test]
fn reports_and_retries_dns_failure() {
    with_host(|mut world| async move {
        let container = world.container(11, &["blue"]).await;
        let whole = world.container(12, &["blue"]).await;
        world.names("blue", &[("web", &[container.v4()])]).await;
        let expect = format!("NoError {}", container.v4());
        let own = LinkAddress {
            link: 1,
            address: Ipv4Addr::LOCALHOST.into(),
            length: 8,
        };
        let change = |request: Request<()>| {
            let sent = container
                .namespace
                .enter(|| RouteSocket::open().unwrap().send(&[request], |()| -1));
            assert_eq!(sent.unwrap().unwrap(), []);
        };
        // Without this address, nothing can bind 127.0.0.11.
        change(Request::RemoveAddress(own));
        let pid = world.process().await;
        let process = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
        kill_process(process, Signal::KILL).unwrap();
        let mut status = world.net().status();
        let reported = status.wait_for(|status| status.dns_failures.contains_key(&container.endpoint.id));
        let status = tokio::time::timeout(DEADLINE, reported)
            .await
            .unwrap()
            .unwrap()
            .clone();
        assert_eq!(status.dns_failures.len(), 1, "{status:?}");
        let names = |text: &str| text.contains("container-11 has no DNS") && text.contains("127.0.0.11");
        assert!(
            status.problems.iter().any(|problem| names(&problem.description)),
            "{status:?}"
        );
        assert_eq!(try_lookup(&whole.namespace).await, expect);
        let new = world.process().await;
        assert_ne!(new, pid);
        change(Request::AddAddress(own));
        until("DNS works", || async {
            try_lookup(&container.namespace).await == expect
        })
        .await;
        until("the problem is cleared", || async {
            let status = world.net().status().borrow().clone();
            status.dns_failures.is_empty() && status.problems.is_empty()
        })
        .await;
        assert_eq!(world.process().await, new, "the process was not restarted");
    });
}
