//! DNS and published ports while `shoal-net` dies, is replaced, or runs without `shoald`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use shoal_overlay_net::NamesState;
use shoal_overlay_net::desired::{PortKey, Protocol};

use crate::dns::lookup_a;
use crate::world::{
    Container, DEADLINE, HOST, RESPONSE_TIMEOUT, TestConnection, World, request_tcp, until, with_host,
};

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Creates a container with a DNS name and a published port.
pub(crate) async fn web_container(world: &mut World) -> Container {
    let container = world.container(11, &["blue"]).await;
    container.serve(80, "here");
    world.names("blue", &[("web", &[container.v4()])]).await;
    let key = PortKey {
        protocol: Protocol::Tcp,
        address: None,
        port: 8080,
    };
    world.publish(key, Some(100), &[(&container, 80)]).await;
    container
}

/// Copies a program with `cp`. If this process opened the copy for writing, a child forked by another test
/// could inherit the descriptor, and executing the copy would fail with `ETXTBSY`.
pub(crate) fn copy_program(from: &Path, to: &Path) -> PathBuf {
    std::fs::create_dir(to.parent().unwrap()).unwrap();
    let copied = std::process::Command::new("cp")
        .args([from, to])
        .status()
        .unwrap();
    assert!(copied.success());
    to.to_owned()
}

fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

#[test]
fn restarts_within_a_second_after_crash() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        for _ in 0..3 {
            let pid = world.process().await;
            let start = Instant::now();
            signal(pid, Signal::KILL);
            // Kernel forwarding continues without the process.
            let host: IpAddr = HOST[0].parse().unwrap();
            assert!(request_tcp(&world.outside, host, 8080).await.is_ok());
            let mut status = world.net().status();
            let other = |names: &NamesState| matches!(names, NamesState::Serving { pid: new } if *new != pid);
            let back = status.wait_for(|status| other(&status.names));
            drop(tokio::time::timeout(DEADLINE, back).await.unwrap().unwrap());
            assert_eq!(
                lookup_a(&container.namespace, "web").await,
                format!("NoError {}", container.v4())
            );
            assert!(
                request_tcp(&world.host, LOCALHOST, 8080)
                    .await
                    .unwrap()
                    .starts_with("here ")
            );
            assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
        }
    });
}

/// Maximum time until a hung process is replaced.
const HANG_TIMEOUT: Duration = Duration::from_secs(3);

#[test]
fn replaces_hung_process_during_request() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let pid = world.process().await;
        signal(pid, Signal::STOP);
        let start = Instant::now();
        world.names("blue", &[("other", &[container.v4()])]).await;
        assert!(start.elapsed() < HANG_TIMEOUT, "{:?}", start.elapsed());
        assert_eq!(
            lookup_a(&container.namespace, "other").await,
            format!("NoError {}", container.v4())
        );
        assert_ne!(world.process().await, pid);
    });
}

#[test]
fn replaces_hung_process_while_idle() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        for _ in 0..2 {
            let pid = world.process().await;
            let start = Instant::now();
            signal(pid, Signal::STOP);
            let mut status = world.net().status();
            let other = status
                .wait_for(|status| !matches!(status.names, NamesState::Serving { pid: old } if old == pid));
            drop(tokio::time::timeout(DEADLINE, other).await.unwrap().unwrap());
            assert!(start.elapsed() < HANG_TIMEOUT, "{:?}", start.elapsed());
            world.process().await;
            assert_eq!(
                lookup_a(&container.namespace, "web").await,
                format!("NoError {}", container.v4())
            );
            assert!(
                request_tcp(&world.host, LOCALHOST, 8080)
                    .await
                    .unwrap()
                    .starts_with("here ")
            );
        }
    });
}

#[test]
fn keeps_live_process_after_supervisor_stall() {
    with_host(|mut world| async move {
        web_container(&mut world).await;
        let pid = world.process().await;
        // Block the supervisor task for longer than its response timeout.
        let start = Instant::now();
        let busy = rustix::event::Timespec {
            tv_sec: 3,
            tv_nsec: 0,
        };
        rustix::event::poll(&mut [], Some(&busy)).unwrap();
        assert!(start.elapsed() >= Duration::from_secs(3));
        // Then allow time for two pings.
        let changed = tokio::time::timeout(Duration::from_millis(2500), async {
            let mut status = world.net().status();
            status.changed().await
        });
        assert!(changed.await.is_err(), "nothing has changed");
        assert_eq!(world.process().await, pid);
    });
}

#[test]
fn keeps_serving_without_shoald() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let pid = world.process().await;
        let mut open = TestConnection::open(&world.host, SocketAddr::new(LOCALHOST, 8080))
            .await
            .unwrap();
        world.close();
        assert_eq!(
            lookup_a(&container.namespace, "web").await,
            format!("NoError {}", container.v4())
        );
        assert!(
            request_tcp(&world.host, LOCALHOST, 8080)
                .await
                .unwrap()
                .starts_with("here ")
        );
        world.reopen(&[&container]).await;
        assert_eq!(world.process().await, pid, "the process is adopted");
        open.echo().await.unwrap();
        assert_eq!(
            lookup_a(&container.namespace, "web").await,
            format!("NoError {}", container.v4())
        );
        // Reopen the network without the container. `shoal-net` must stop answering its DNS queries.
        world.reopen(&[]).await;
        let asked = crate::dns::socket(&container.namespace);
        let question = crate::dns::question("web", hickory_proto::rr::RecordType::A);
        asked.connect(crate::dns::NAMESERVER).await.unwrap();
        until("queries get no response", || async {
            let sent = asked.send(&question).await;
            let answered = tokio::time::timeout(RESPONSE_TIMEOUT, asked.recv(&mut [0; 100])).await;
            sent.is_err() || !matches!(answered, Ok(Ok(_)))
        })
        .await;
    });
}

#[test]
fn upgrade_loses_no_queries() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        assert_seamless_upgrade(world, container).await;
    });
}

pub(crate) async fn assert_seamless_upgrade(mut world: World, container: Container) {
    let pid = world.process().await;
    let mut open = TestConnection::open(&world.host, SocketAddr::new(LOCALHOST, 8080))
        .await
        .unwrap();
    // A client sends requests continuously and expects prompt responses.
    let asking = {
        let namespace = container.namespace.clone();
        let host = world.host.clone();
        tokio::task::spawn_local(async move {
            let mut answered = 0;
            loop {
                let start = Instant::now();
                assert_eq!(lookup_a(&namespace, "web").await, "NoError 10.128.1.11");
                assert!(
                    request_tcp(&host, LOCALHOST, 8080)
                        .await
                        .unwrap()
                        .starts_with("here ")
                );
                assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
                answered += 1;
                let _shown = ANSWERED.with(|count| count.replace(answered));
            }
        })
    };
    world.config.program = copy_program(&world.config.program, &world.dir().join("new/shoal-net"));
    until("the client is running", || async {
        ANSWERED.with(std::cell::Cell::get) > 2
    })
    .await;
    world.reopen(&[&container]).await;
    let new = world.process().await;
    assert_ne!(new, pid, "a new process serves");
    let before = ANSWERED.with(std::cell::Cell::get);
    until("the new process responds", || async {
        ANSWERED.with(std::cell::Cell::get) > before + 2
    })
    .await;
    assert!(!asking.is_finished(), "{:?}", asking.await);
    asking.abort();
    // The open connection still belongs to the old process, which exits when it closes.
    open.echo().await.unwrap();
    let old = format!("/proc/{pid}/comm");
    assert_eq!(std::fs::read_to_string(&old).unwrap().trim(), "shoal-net-old");
    drop(open);
    until("the old process has exited", || async { has_exited(pid) }).await;
    assert_eq!(world.process().await, new);
    assert!(request_tcp(&world.host, LOCALHOST, 8080).await.is_ok());
}

thread_local! {
    static ANSWERED: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// Returns whether a process is gone or a zombie.
pub(crate) fn has_exited(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline")).map_or(true, |command| command.is_empty())
}

#[test]
fn purge_stops_process_and_predecessor() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let old = world.process().await;
        let _open = TestConnection::open(&world.host, SocketAddr::new(LOCALHOST, 8080))
            .await
            .unwrap();
        world.config.program = copy_program(&world.config.program, &world.dir().join("new/shoal-net"));
        world.reopen(&[&container]).await;
        let new = world.process().await;
        assert!(new != old && !has_exited(old) && !has_exited(new));
        world.close();
        shoal_overlay_net::purge(world.config.clone()).await.unwrap();
        assert!(has_exited(old) && has_exited(new));
    });
}

#[test]
fn reports_and_retries_failed_start() {
    with_host(|mut world| async move {
        let container = web_container(&mut world).await;
        let pid = world.process().await;
        world.close();
        let program = world.dir().join("later/shoal-net");
        let there = std::mem::replace(&mut world.config.program, program.clone());
        signal(pid, Signal::KILL);
        until("the process has exited", || async { has_exited(pid) }).await;
        world.reopen(&[&container]).await;
        let status = world.net().status().borrow().clone();
        assert!(
            matches!(&status.names, NamesState::Down { reason } if reason.contains("later/shoal-net")),
            "{status:?}"
        );
        assert!(
            status
                .problems
                .iter()
                .any(|problem| problem.description.contains("DNS for containers")),
            "{status:?}"
        );
        // The kernel is configured without waiting for the process.
        let host: IpAddr = HOST[0].parse().unwrap();
        assert!(request_tcp(&world.outside, host, 8080).await.is_ok());
        copy_program(&there, &program);
        world.process().await;
        assert_eq!(
            lookup_a(&container.namespace, "web").await,
            format!("NoError {}", container.v4())
        );
        assert!(world.net().status().borrow().problems.is_empty());
    });
}

#[test]
fn container_churn_leaks_no_descriptors() {
    with_host(|mut world| async move {
        let stays = web_container(&mut world).await;
        let pid = world.process().await;
        let open = || std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        let before = open();
        let ports = world.tables().ports.clone();
        for round in 0..40_u8 {
            let container = world.container(20 + round, &["blue"]).await;
            world
                .names("blue", &[("web", &[stays.v4()]), ("other", &[container.v4()])])
                .await;
            for protocol in Protocol::PROXIED {
                let key = PortKey {
                    protocol,
                    address: None,
                    port: 9000 + u16::from(round),
                };
                world.publish(key, Some(110), &[(&container, 80)]).await;
            }
            assert_eq!(
                lookup_a(&container.namespace, "other").await,
                format!("NoError {}", container.v4())
            );
            let id = container.endpoint.id.clone();
            drop(container);
            world.net().detach(&id).await.unwrap();
            world.change(|tables| tables.ports.clone_from(&ports)).await;
        }
        until("all descriptors are closed", || async { open() == before }).await;
        assert_eq!(world.process().await, pid);
        assert_eq!(
            lookup_a(&stays.namespace, "web").await,
            format!("NoError {}", stays.v4())
        );
        assert!(
            request_tcp(&world.host, LOCALHOST, 8080)
                .await
                .unwrap()
                .starts_with("here ")
        );
    });
}
