//! DNS for containers: visibility of names, forwarding, and isolation between containers under load.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use hickory_proto::rr::RecordType;

use crate::dns::{
    NAMESERVER, Resolver, lookup, lookup_a, lookup_tcp, question, read_message, resolv_conf, socket,
    write_message,
};
use crate::world::{DEADLINE, World, request_tcp, request_udp, serve, until, with_host};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);

/// Adds records as the worker would: a service with a VIP and two slots, and an IPv4-only service.
async fn add_web_records(world: &mut World) {
    let one = ip("10.128.1.11");
    let two = ip("10.128.1.12");
    let vip = ip("10.128.1.100");
    let vip6 = ip("fd00:1:0:11::64");
    let records: &[(&str, &[IpAddr])] = &[
        ("web", &[vip, vip6]),
        ("www", &[vip, vip6]),
        ("tasks.web", &[one, two]),
        ("1.web", &[one]),
        ("web-1.web", &[one]),
        ("2.web", &[two]),
        ("my_db", &[ip("10.128.1.30")]),
        ("asleep", &[]),
    ];
    world.names("blue", records).await;
}

#[test]
fn resolves_all_name_forms() {
    with_host(|mut world| async move {
        add_web_records(&mut world).await;
        let container = world.container(11, &["blue"]).await;
        let from = &container.namespace;
        use RecordType as T;
        for (name, kind, expect) in [
            ("web", T::A, "NoError 10.128.1.100"),
            ("WEB.", T::A, "NoError 10.128.1.100"),
            ("web", T::AAAA, "NoError fd00:1:0:11::64"),
            ("www", T::A, "NoError 10.128.1.100"),
            ("tasks.web", T::A, "NoError 10.128.1.11 10.128.1.12"),
            ("1.web", T::A, "NoError 10.128.1.11"),
            ("web-1.web", T::A, "NoError 10.128.1.11"),
            ("my_db", T::A, "NoError 10.128.1.30"),
            ("my_db", T::AAAA, "NoError"),
            ("asleep", T::A, "NoError"),
            ("web", T::TXT, "NoError"),
            ("11.1.128.10.in-addr.arpa.", T::PTR, "NoError web-1.web."),
            ("99.1.128.10.in-addr.arpa.", T::PTR, "NXDomain"),
        ] {
            assert_eq!(lookup(from, name, kind).await, expect, "{name} {kind}");
            let streamed = lookup_tcp(from, name, kind).await.unwrap();
            assert_eq!(streamed, expect, "{name} {kind} over TCP");
        }
        // Changes take effect immediately.
        world.names("blue", &[("web", &[ip("10.128.1.101")])]).await;
        assert_eq!(lookup_a(from, "web").await, "NoError 10.128.1.101");
        let dead = [ip("10.128.1.101")].into();
        world.change(|tables| *tables = tables.without(&dead)).await;
        assert_eq!(lookup_a(from, "web").await, "NoError");
    });
}

#[test]
fn names_are_visible_only_to_members() {
    with_host(|mut world| async move {
        resolv_conf(world.dir(), "nameserver 127.0.0.53\n");
        Resolver::start(&world.host, Ipv4Addr::new(127, 0, 0, 53), OUTSIDE, false);
        world.names("blue", &[("web", &[ip("10.128.1.1")])]).await;
        world
            .names(
                "red",
                &[("web", &[ip("10.128.2.1")]), ("db", &[ip("10.128.2.2")])],
            )
            .await;
        world.names("inner", &[("web", &[ip("10.128.3.1")])]).await;
        let blue = world.container(11, &["blue"]).await;
        let red = world.container(12, &["red"]).await;
        let both = world.container(13, &["blue", "red"]).await;
        let reversed = world.container(15, &["red", "blue"]).await;
        let mut preferring = world.unattached(16, &["blue"]);
        preferring.endpoint.resolver.first = vec!["inner".parse().unwrap()];
        world.net().attach(preferring.endpoint.clone()).await.unwrap();
        let inner = world.container(14, &["inner"]).await;
        let outside = format!("NoError {OUTSIDE}");
        for (container, name, expect) in [
            (&blue, "web", "NoError 10.128.1.1"),
            (&red, "web", "NoError 10.128.2.1"),
            (&both, "web", "NoError 10.128.1.1"),
            (&both, "db", "NoError 10.128.2.2"),
            (&reversed, "web", "NoError 10.128.2.1"),
            (&preferring, "web", "NoError 10.128.3.1"),
            // Searching the internal network `inner` first does not disable forwarding.
            (&preferring, "db", &outside),
            (&inner, "web", "NoError 10.128.3.1"),
            (&red, "db", "NoError 10.128.2.2"),
            (&blue, "db", &outside),
            // An internal network's queries are not forwarded.
            (&inner, "db", "NXDomain"),
            (&inner, "secret.example.com.", "NXDomain"),
        ] {
            assert_eq!(
                lookup_a(&container.namespace, name).await,
                expect,
                "{} {name}",
                container.endpoint.id
            );
        }
    });
}

#[test]
fn forwards_to_current_host_resolvers() {
    with_host(|world| async move {
        resolv_conf(world.dir(), "search example.com\nnameserver 127.0.0.53\n");
        let first = Resolver::start(&world.host, Ipv4Addr::new(127, 0, 0, 53), OUTSIDE, false);
        let other = Ipv4Addr::new(198, 51, 100, 7);
        let second = Resolver::start(&world.outside, Ipv4Addr::new(192, 0, 2, 9), other, false);
        let container = world.container(11, &["blue"]).await;
        let from = &container.namespace;
        assert_eq!(
            lookup_a(from, "www.example.com.").await,
            format!("NoError {OUTSIDE}")
        );
        assert_eq!(lookup_a(from, "unknown").await, format!("NoError {OUTSIDE}"));
        let streamed = lookup_tcp(from, "www.example.com.", RecordType::A).await.unwrap();
        assert_eq!((streamed, first.queries.get()), (format!("NoError {OUTSIDE}"), 3));
        resolv_conf(world.dir(), "nameserver 192.0.2.9\n");
        until("the new resolver is used", || async {
            lookup_a(from, "www.example.com.").await == format!("NoError {other}")
        })
        .await;
        let before = first.queries.get();
        assert_eq!(
            lookup_a(from, "www.example.com.").await,
            format!("NoError {other}")
        );
        assert_eq!((first.queries.get(), second.queries.get() >= 2), (before, true));
        // No resolver at all.
        resolv_conf(world.dir(), "");
        until("forwarding fails", || async {
            lookup_a(from, "www.example.com.").await == "ServFail"
        })
        .await;
    });
}

#[test]
fn container_can_override_resolvers() {
    with_host(|world| async move {
        resolv_conf(world.dir(), "nameserver 127.0.0.53\n");
        Resolver::start(&world.host, Ipv4Addr::new(127, 0, 0, 53), OUTSIDE, false);
        let own = Ipv4Addr::new(198, 51, 100, 7);
        Resolver::start(&world.outside, Ipv4Addr::new(192, 0, 2, 9), own, false);
        let mut container = world.unattached(11, &["blue"]);
        container.endpoint.resolver.servers = vec![ip("192.0.2.9")];
        world.net().attach(container.endpoint.clone()).await.unwrap();
        let other = world.container(12, &["blue"]).await;
        assert_eq!(
            lookup_a(&container.namespace, "example.com.").await,
            format!("NoError {own}")
        );
        assert_eq!(
            lookup_a(&other.namespace, "example.com.").await,
            format!("NoError {OUTSIDE}")
        );
        container.endpoint.resolver.servers.clear();
        world.net().attach(container.endpoint.clone()).await.unwrap();
        assert_eq!(
            lookup_a(&container.namespace, "example.com.").await,
            format!("NoError {OUTSIDE}")
        );
    });
}

#[test]
fn truncated_response_is_complete_over_tcp() {
    with_host(|mut world| async move {
        resolv_conf(world.dir(), "nameserver 127.0.0.53\n");
        Resolver::start(&world.host, Ipv4Addr::new(127, 0, 0, 53), OUTSIDE, true);
        let many: Vec<IpAddr> = (1..=200).map(|host| IpAddr::from([10, 128, 1, host])).collect();
        world.names("blue", &[("tasks.many", &many)]).await;
        let container = world.container(11, &["blue"]).await;
        let from = &container.namespace;
        assert_eq!(lookup_a(from, "tasks.many").await, "cut");
        let whole = lookup_tcp(from, "tasks.many", RecordType::A).await.unwrap();
        assert_eq!(whole.split(' ').count(), 201);
        assert_eq!(lookup_a(from, "example.com.").await, "cut");
        let whole = lookup_tcp(from, "example.com.", RecordType::A).await.unwrap();
        assert_eq!(whole, format!("NoError {OUTSIDE}"));
    });
}

#[test]
fn silent_resolver_delays_only_its_clients() {
    with_host(|mut world| async move {
        resolv_conf(world.dir(), "nameserver 127.0.0.54\nnameserver 127.0.0.53\n");
        let _silent = Resolver::silent(&world.host, Ipv4Addr::new(127, 0, 0, 54));
        Resolver::start(&world.host, Ipv4Addr::new(127, 0, 0, 53), OUTSIDE, false);
        add_web_records(&mut world).await;
        let flooding = world.container(11, &["blue"]).await;
        let other = world.container(12, &["blue"]).await;
        // The first resolver is silent, so the second answers: within libc's timeout the first time, and
        // immediately after that.
        let start = Instant::now();
        assert_eq!(
            lookup_a(&other.namespace, "example.com.").await,
            format!("NoError {OUTSIDE}")
        );
        assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
        let start = Instant::now();
        assert_eq!(
            lookup_a(&other.namespace, "example.com.").await,
            format!("NoError {OUTSIDE}")
        );
        assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
        // A container floods a silent resolver. Its excess queries fail, while other containers still resolve
        // names.
        let mut endpoint = flooding.endpoint.clone();
        endpoint.resolver.servers = vec![ip("127.0.0.54")];
        world.net().attach(endpoint).await.unwrap();
        let client = socket(&flooding.namespace);
        let query = question("example.com.", RecordType::A);
        until("queries over the limit fail", || async {
            for _ in 0..1000 {
                client.send_to(&query, NAMESERVER).await.unwrap();
            }
            let mut answer = [0; 512];
            let answered = tokio::time::timeout(Duration::from_millis(100), client.recv(&mut answer)).await;
            answered.is_ok_and(|received| crate::dns::describe(&answer[..received.unwrap()]) == "ServFail")
        })
        .await;
        let start = Instant::now();
        assert_eq!(lookup_a(&other.namespace, "web").await, "NoError 10.128.1.100");
        assert!(
            start.elapsed() < Duration::from_millis(500),
            "{:?}",
            start.elapsed()
        );
    });
}

/// The resolver responds only when it has all queries, so the forwarder must have them in flight at once.
#[test]
fn a_thousand_queries_are_forwarded_at_once() {
    const QUERIES: usize = 1000;
    with_host(|world| async move {
        resolv_conf(world.dir(), "nameserver 127.0.0.53\n");
        let container = world.container(11, &["blue"]).await;
        let expected = format!("NoError {OUTSIDE}");
        Resolver::batching(&world.host, Ipv4Addr::new(127, 0, 0, 53), OUTSIDE, QUERIES);
        let client = socket(&container.namespace);
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&client, 4 << 20).unwrap();
        for number in 0..QUERIES {
            let query = question(&format!("n{number}.test."), RecordType::A);
            client.send_to(&query, NAMESERVER).await.unwrap();
        }
        let mut answer = [0; 512];
        for _ in 0..QUERIES {
            let length = tokio::time::timeout(DEADLINE, client.recv(&mut answer)).await;
            assert_eq!(
                crate::dns::describe(&answer[..length.unwrap().unwrap()]),
                expected
            );
        }
    });
}

#[test]
fn tcp_queries_run_concurrently_on_one_connection_and_on_many() {
    const CONNECTIONS: usize = 100;
    with_host(|world| async move {
        resolv_conf(world.dir(), "nameserver 127.0.0.53\n");
        let container = world.container(11, &["blue"]).await;
        Resolver::batching(
            &world.host,
            Ipv4Addr::new(127, 0, 0, 53),
            OUTSIDE,
            CONNECTIONS * 2,
        );
        let query = question("example.test.", RecordType::A);
        let mut streams = Vec::new();
        for _ in 0..CONNECTIONS {
            let socket = container.namespace.enter(tokio::net::TcpSocket::new_v4).unwrap();
            let mut stream = socket.unwrap().connect(NAMESERVER).await.unwrap();
            for _ in 0..2 {
                write_message(&mut stream, &query).await.unwrap();
            }
            streams.push(stream);
        }
        for mut stream in streams {
            for _ in 0..2 {
                let answer = tokio::time::timeout(DEADLINE, read_message(&mut stream)).await;
                assert_eq!(
                    crate::dns::describe(&answer.unwrap().unwrap()),
                    format!("NoError {OUTSIDE}")
                );
            }
        }
    });
}

#[test]
fn container_can_bind_port_53() {
    with_host(|mut world| async move {
        add_web_records(&mut world).await;
        let container = world.container(11, &["blue"]).await;
        let other = world.container(12, &["blue"]).await;
        serve(&container.namespace, 53, "own");
        assert_eq!(
            request_tcp(&other.namespace, container.v4(), 53).await.unwrap(),
            format!("own {}", other.v4())
        );
        assert!(
            request_udp(&other.namespace, container.v4(), 53)
                .await
                .unwrap()
                .starts_with("own ")
        );
        let home = Ipv4Addr::LOCALHOST;
        assert!(
            request_tcp(&container.namespace, home, 53)
                .await
                .unwrap()
                .starts_with("own ")
        );
        assert!(
            request_udp(&container.namespace, home, 53)
                .await
                .unwrap()
                .starts_with("own ")
        );
        let from = &container.namespace;
        assert_eq!(lookup_a(from, "web").await, "NoError 10.128.1.100");
        let streamed = lookup_tcp(from, "web", RecordType::A).await.unwrap();
        assert_eq!(streamed, "NoError 10.128.1.100");
    });
}

#[test]
fn query_flood_starves_no_container_and_leaks_no_memory() {
    with_host(|mut world| async move {
        add_web_records(&mut world).await;
        let flooding = world.container(11, &["blue"]).await;
        let other = world.container(12, &["blue"]).await;
        let pid = world.process().await;
        assert_eq!(lookup_a(&other.namespace, "web").await, "NoError 10.128.1.100");
        let before = memory(pid);
        // Send more queries than the server can handle, from a separate thread and changing ports.
        let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let namespace = flooding.namespace.clone();
        let stopped = std::sync::Arc::clone(&stop);
        let flood = std::thread::spawn(move || {
            let asked = question("web", RecordType::A);
            let mut sent = 0_u64;
            while !stopped.load(std::sync::atomic::Ordering::Relaxed) {
                let socket = namespace
                    .enter(|| std::net::UdpSocket::bind("0.0.0.0:0").unwrap())
                    .unwrap();
                for _ in 0..50 {
                    // The send queue may be full.
                    sent += u64::from(socket.send_to(&asked, NAMESERVER).is_ok());
                }
            }
            sent
        });
        let start = Instant::now();
        let mut times = Vec::new();
        while start.elapsed() < Duration::from_secs(2) {
            let asked = Instant::now();
            let waited = run_queue_delay(pid);
            assert_eq!(lookup_a(&other.namespace, "web").await, "NoError 10.128.1.100");
            let others = run_queue_delay(pid).saturating_sub(waited);
            times.push(asked.elapsed().saturating_sub(others));
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        let sent = flood.join().unwrap();
        times.sort();
        let slow = times[times.len() * 99 / 100];
        // Check that the flood was much heavier than the test's own queries. A ratio does not depend on the
        // machine's speed.
        let asked = u64::try_from(times.len()).unwrap();
        assert!(
            sent > 10 * asked,
            "{sent} queries against {asked} are not a flood"
        );
        assert!(slow < Duration::from_millis(100), "{slow:?}");
        let after = memory(pid);
        assert!(after < before + 1024, "{before} KiB, {after} KiB after the flood");
    });
}

/// Returns the total run queue delay of a process and this thread.
fn run_queue_delay(pid: u32) -> Duration {
    let of = |process: &str| -> u64 {
        let text = std::fs::read_to_string(format!("/proc/{process}/schedstat")).unwrap();
        text.split(' ').nth(1).unwrap().parse().unwrap()
    };
    Duration::from_nanos(of(&pid.to_string()) + of("thread-self"))
}

/// Returns a process's anonymous memory in KiB.
fn memory(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let anonymous = text
        .lines()
        .find_map(|line| line.strip_prefix("Anonymous:"))
        .unwrap();
    anonymous.trim().trim_end_matches(" kB").parse().unwrap()
}

#[test]
fn exited_container_namespace_is_released() {
    with_host(|mut world| async move {
        add_web_records(&mut world).await;
        let links = || {
            let read = || {
                shoal_overlay_net::rtnl::RouteSocket::open()
                    .unwrap()
                    .links()
                    .unwrap()
                    .len()
            };
            world.router().enter(read).unwrap()
        };
        let before = links();
        let detached = world.container(11, &["blue"]).await;
        let unreported = world.container(12, &["blue"]).await;
        // Keep a DNS connection open until the container exits.
        let stream = detached
            .namespace
            .enter(tokio::net::TcpSocket::new_v4)
            .unwrap()
            .unwrap();
        let stream = stream.connect(NAMESERVER).await.unwrap();
        assert_eq!(links(), before + 2);
        let id = detached.endpoint.id.clone();
        drop(stream);
        drop(detached);
        world.net().detach(&id).await.unwrap();
        until("the link of one is gone", || async { links() == before + 1 }).await;
        drop(unreported);
        until("the link of the other is gone", || async { links() == before }).await;
    });
}
