//! Handover to a successor: with unread replies pending, and when the successor fails.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Command, Stdio};

use shoal_overlay_net::desired::{PortKey, Protocol};
use shoal_overlay_net::message::{Reply, Request, VERSION, encode_frame};

use crate::dns::lookup_a;
use crate::process::{assert_seamless_upgrade, copy_program, has_exited, web_container};
use crate::world::{
    Container, DEADLINE, RESPONSE_TIMEOUT, TestConnection, World, request_tcp, until, with_host,
};

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn key(protocol: Protocol, port: u16) -> PortKey {
    PortKey {
        protocol,
        address: None,
        port,
    }
}

#[test]
fn upgrade_loses_no_queries_with_ports_in_use() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        // Occupy two ports, so that the `Taken` reply that lists them is longer than the buffer for the hello
        // reply.
        let theirs = [9001, 9002].map(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap());
        for port in [9001, 9002] {
            world
                .publish(key(Protocol::Tcp, port), Some(101), &[(&container, 80)])
                .await;
        }
        let mut status = world.net().status();
        let reported = status.wait_for(|status| status.ports_taken.len() == 2);
        drop(tokio::time::timeout(DEADLINE, reported).await.unwrap().unwrap());
        assert_seamless_upgrade(world, container).await;
        drop(theirs);
    });
}

/// Installs a fake `shoal-net` that runs the shell command `instead` and exits when asked to take over.
/// Otherwise it runs the real program.
fn install_broken_successor(world: &mut World, instead: &str) {
    let program = world.dir().join("broken-shoal-net");
    let text = world.dir().join("script");
    let real = world.config.program.display();
    // Make the connection blocking. Otherwise `cat` and similar tools exit at once if there is no data yet.
    let block = "perl -MFcntl -e 'fcntl(STDIN, F_SETFL, 0)'";
    let script = format!(
        "#!/bin/sh\nif [ \"$3\" = take-over ]; then {block}; {instead}; exit 1; fi\nexec {real} \"$@\"\n"
    );
    std::fs::write(&text, script).unwrap();
    // Write it from another process; see `copy_program`.
    let installed = Command::new("install")
        .args(["-m", "700"])
        .args([&text, &program])
        .status();
    assert!(installed.unwrap().success());
    world.config.program = program;
}

async fn assert_serves(world: &World, container: &Container) {
    let expect = format!("NoError {}", container.v4());
    assert_eq!(lookup_a(&container.namespace, "web").await, expect);
    let answer = request_tcp(&world.host, LOCALHOST, 8080).await.unwrap();
    assert!(answer.starts_with("here "), "{answer}");
}

#[test]
fn predecessor_continues_if_successor_exits_early() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let old = world.process().await;
        let mut open = TestConnection::open(&world.host, SocketAddr::new(LOCALHOST, 8080))
            .await
            .unwrap();
        let program = world.config.program.clone();
        // One successor reads nothing. The other reads seven bytes: the empty `Taken` reply (six) and the
        // first byte of the handover.
        for instead in ["true", "head -c 7 > /dev/null"] {
            world.config.program.clone_from(&program);
            install_broken_successor(&mut world, instead);
            world.reopen(&[&container]).await;
            assert_eq!(world.process().await, old, "{instead}");
            assert_serves(&world, &container).await;
            open.echo().await.unwrap();
        }
    });
}

#[test]
fn predecessor_keeps_connections_if_successor_exits_late() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let old = world.process().await;
        let mut open = TestConnection::open(&world.host, SocketAddr::new(LOCALHOST, 8080))
            .await
            .unwrap();
        install_broken_successor(&mut world, "cat > /dev/null");
        world.reopen(&[&container]).await;
        assert_ne!(world.process().await, old);
        assert_serves(&world, &container).await;
        open.echo().await.unwrap();
        let name = std::fs::read_to_string(format!("/proc/{old}/comm")).unwrap();
        assert_eq!(name.trim(), "shoal-net-old");
        drop(open);
        until("the old process has exited", || async { has_exited(old) }).await;
    });
}

fn install_new_build(world: &mut World) {
    let new = world.dir().join("new/shoal-net");
    world.config.program = copy_program(&world.config.program, &new);
}

#[test]
fn draining_process_holds_no_port() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let other = key(Protocol::Tcp, 8081);
        world.publish(other, Some(101), &[(&container, 80)]).await;
        let old = world.process().await;
        let mut open = TestConnection::open(&world.host, SocketAddr::new(LOCALHOST, 8080))
            .await
            .unwrap();
        install_new_build(&mut world);
        world.reopen(&[&container]).await;
        assert_ne!(world.process().await, old);
        world.change(|tables| drop(tables.ports.remove(&other))).await;
        until("the port is free", || async {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8081)).is_ok()
        })
        .await;
        open.echo().await.unwrap();
        assert!(!has_exited(old));
    });
}

#[test]
fn old_process_relays_pending_udp_replies() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let backend = container
            .namespace
            .enter(|| std::net::UdpSocket::bind("0.0.0.0:90"))
            .unwrap()
            .unwrap();
        backend.set_nonblocking(true).unwrap();
        let backend = tokio::net::UdpSocket::from_std(backend).unwrap();
        world
            .publish(key(Protocol::Udp, 8090), Some(101), &[(&container, 90)])
            .await;
        let client = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .unwrap();
        client.connect((Ipv4Addr::LOCALHOST, 8090)).await.unwrap();
        client.send(b"who?").await.unwrap();
        let mut buffer = [0; 100];
        let received = tokio::time::timeout(DEADLINE, backend.recv_from(&mut buffer)).await;
        let (_, by) = received.unwrap().unwrap();
        let old = world.process().await;
        install_new_build(&mut world);
        world.reopen(&[&container]).await;
        assert_ne!(world.process().await, old);
        backend.send_to(b"late", by).await.unwrap();
        let answered = tokio::time::timeout(RESPONSE_TIMEOUT, client.recv(&mut buffer)).await;
        let length = answered.unwrap().unwrap();
        assert_eq!(&buffer[..length], b"late");
        // New datagrams go through the new process.
        client.send(b"again").await.unwrap();
        let received = tokio::time::timeout(DEADLINE, backend.recv_from(&mut buffer)).await;
        assert_eq!(received.unwrap().unwrap().0, 5);
    });
}

#[test]
fn survives_unwritable_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    let full = || std::fs::File::create(Path::new("/dev/full")).unwrap();
    let mut process = Command::new(env!("CARGO_BIN_EXE_shoal-net"))
        .args(["00000000", "no-router"])
        .stdin(Stdio::from(std::os::fd::OwnedFd::from(listener)))
        .stdout(full())
        .stderr(full())
        .spawn()
        .unwrap();
    let mut stream = UnixStream::connect(&path).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    // The process logs the connection before it responds.
    let hello = Request::Hello { version: VERSION };
    stream.write_all(&encode_frame(&hello).unwrap()).unwrap();
    let pid = process.id();
    let expect = encode_frame(&Reply::Hello {
        version: VERSION,
        pid,
    });
    let expect = expect.unwrap();
    let mut answer = vec![0; expect.len()];
    let answered = stream.read_exact(&mut answer);
    stream.write_all(&encode_frame(&Request::End).unwrap()).unwrap();
    let status = process.wait().unwrap();
    answered.unwrap();
    assert_eq!(answer, expect);
    assert!(status.success(), "{status}");
}
