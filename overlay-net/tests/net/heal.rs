//! Objects that another program deletes are repaired, and existing connections survive.
//!
//! The tests delete them through netlink sockets whose port ids differ from the engine's, so that the changes
//! look like another program's.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use hickory_proto::rr::RecordType;
use shoal_overlay_net::desired::{PortKey, Protocol};
use shoal_overlay_net::namespace::Namespace;
use shoal_overlay_net::netlink::{self, Batch, Socket};
use shoal_overlay_net::nft::{Family, NftSocket, Operation, TableName};
use shoal_overlay_net::plan::host_link;
use shoal_overlay_net::rtnl::{Request, RouteSocket};

use crate::dns::lookup_tcp;
use crate::world::{Container, HOST, TestConnection, World, request_tcp, request_udp, until, vip, with_host};

/// Maximum time until a repair.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// A client and a backend in one network, with open connections through the VIP and a published port.
struct Fixture {
    world: World,
    client: Container,
    backend: Container,
    open: Vec<TestConnection>,
}

impl Fixture {
    async fn new(mut world: World) -> Self {
        let client = world.container(10, &["blue"]).await;
        let backend = world.container(11, &["blue"]).await;
        backend.serve(80, "backend");
        world.group("blue", 100, &[&backend]).await;
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 8080,
        };
        world.publish(key, Some(100), &[(&backend, 80)]).await;
        let mut open = Vec::new();
        for (vip, host) in vip("blue", 100).into_iter().zip(HOST) {
            let host = SocketAddr::new(host.parse().unwrap(), 8080);
            open.push(
                TestConnection::open(&client.namespace, SocketAddr::new(vip, 80))
                    .await
                    .unwrap(),
            );
            open.push(
                TestConnection::open(&world.host, SocketAddr::new(vip, 80))
                    .await
                    .unwrap(),
            );
            open.push(TestConnection::open(&world.outside, host).await.unwrap());
        }
        Self {
            world,
            client,
            backend,
            open,
        }
    }

    /// Applies `damage`, waits for the repair, and checks that old and new connections work.
    async fn survives(&mut self, label: &str, damage: impl FnOnce(&Self)) {
        let before = self.world.net().status().borrow().healed;
        let start = Instant::now();
        damage(self);
        let mut status = self.world.net().status();
        let healed =
            tokio::time::timeout(REPAIR_TIMEOUT, status.wait_for(|status| status.healed > before)).await;
        healed
            .unwrap_or_else(|_elapsed| panic!("{label}: not repaired"))
            .unwrap();
        assert!(start.elapsed() < REPAIR_TIMEOUT, "{label}: {:?}", start.elapsed());
        for (number, conversation) in self.open.iter_mut().enumerate() {
            conversation
                .echo()
                .await
                .unwrap_or_else(|error| panic!("{label}: connection {number}: {error}"));
        }
        for (vip, host) in vip("blue", 100).into_iter().zip(HOST) {
            let host: IpAddr = host.parse().unwrap();
            let answers = [
                request_tcp(&self.client.namespace, vip, 80).await,
                request_tcp(&self.backend.namespace, vip, 80).await,
                request_udp(&self.client.namespace, vip, 80).await,
                request_tcp(&self.world.host, vip, 80).await,
                request_tcp(&self.world.outside, host, 8080).await,
            ];
            assert!(answers.iter().all(Result::is_ok), "{label}: {answers:?}");
        }
    }
}

/// Sends rtnetlink requests from a socket that the engine does not recognize as its own.
fn change_links(namespace: &Namespace, requests: impl FnOnce(&mut RouteSocket) -> Vec<Request<()>> + Send) {
    let failures = namespace.enter(|| {
        let _takes_our_id = RouteSocket::open().unwrap();
        let mut socket = RouteSocket::open().unwrap();
        let requests = requests(&mut socket);
        assert!(!requests.is_empty(), "nothing to damage");
        socket.send(&requests, |()| -1).unwrap()
    });
    assert_eq!(failures.unwrap(), []);
}

fn change_tables(world: &World, namespace: &Namespace, operations: &[Operation]) {
    let tables = Family::ALL.map(|family| TableName {
        family: family.into(),
        name: format!("shoal-{}", world.config.tag),
    });
    let both = tables
        .iter()
        .flat_map(|table| operations.iter().map(move |operation| (table, operation)));
    namespace
        .enter(|| {
            let _takes_our_id = NftSocket::open().unwrap();
            NftSocket::open().unwrap().commit(both)
        })
        .unwrap()
        .unwrap();
}

/// Sends the same batch as `nft flush ruleset`.
pub(crate) fn flush_ruleset(namespace: &Namespace) {
    let mut batch = Batch::new();
    batch.message(0x10, 0, &[0, 0, 0, 10], |_| {});
    batch.message(10 << 8 | 2, 0, &[0; 4], |_| {});
    batch.message(0x11, 0, &[0, 0, 0, 10], |_| {});
    namespace
        .enter(|| {
            let _takes_our_id = Socket::open(netlink::Protocol::Netfilter).unwrap();
            Socket::open(netlink::Protocol::Netfilter)
                .unwrap()
                .send_all(&batch)
        })
        .unwrap()
        .unwrap();
}

#[test]
fn repairs_tables() {
    with_host(|world| async move {
        let mut fixture = Fixture::new(world).await;
        fixture
            .survives("flush ruleset in the host", |fixture| {
                flush_ruleset(&fixture.world.host);
            })
            .await;
        fixture
            .survives("flush ruleset in the router", |fixture| {
                flush_ruleset(&fixture.world.router());
            })
            .await;
        fixture
            .survives("the host's tables", |fixture| {
                change_tables(&fixture.world, &fixture.world.host, &[Operation::RemoveTable]);
            })
            .await;
        fixture
            .survives("the router's rules", |fixture| {
                let chains = ["spoof", "spread", "forward", "itself", "n1", "p1", "net-blue"];
                let flush = chains.map(|chain| Operation::FlushChain {
                    chain: chain.to_owned(),
                });
                change_tables(&fixture.world, &fixture.world.router(), &flush);
            })
            .await;
        fixture
            .survives("an element", |fixture| {
                let router = fixture.world.router();
                let table = TableName {
                    family: Family::V4.into(),
                    name: format!("shoal-{}", fixture.world.config.tag),
                };
                let state = router
                    .enter(|| NftSocket::open().unwrap().table(&table))
                    .unwrap()
                    .unwrap()
                    .unwrap();
                let operations: Vec<_> = [
                    "vips",
                    "backends",
                    "doors",
                    "door-backends",
                    "networks",
                    "hairpins",
                ]
                .iter()
                .map(|set| Operation::RemoveElements {
                    set: (*set).to_owned(),
                    keys: state.sets[*set].elements.keys().copied().collect(),
                })
                .collect();
                let operations = operations.iter().map(|operation| (&table, operation));
                router
                    .enter(|| {
                        let _takes_our_id = NftSocket::open().unwrap();
                        NftSocket::open().unwrap().commit(operations)
                    })
                    .unwrap()
                    .unwrap();
            })
            .await;
    });
}

#[test]
fn repairs_links() {
    with_host(|world| async move {
        let mut fixture = Fixture::new(world).await;
        fixture
            .survives("the host's link", |fixture| {
                let name = host_link(&fixture.world.config.tag);
                change_links(&fixture.world.host, |socket| {
                    vec![Request::RemoveLink(socket.link(&name).unwrap().unwrap().index)]
                });
            })
            .await;
        fixture
            .survives("a container's link, in the router", |fixture| {
                change_links(&fixture.world.router(), |socket| {
                    let links = socket.links().unwrap().into_iter();
                    links
                        .filter(|link| link.name.starts_with('v'))
                        .map(|link| Request::RemoveLink(link.index))
                        .collect()
                });
            })
            .await;
        fixture
            .survives("a container's link, in the container", |fixture| {
                change_links(&fixture.backend.namespace, |socket| {
                    vec![Request::RemoveLink(socket.link("eth0").unwrap().unwrap().index)]
                });
            })
            .await;
    });
}

#[test]
fn repairs_addresses_routes_and_neighbours() {
    with_host(|world| async move {
        let mut fixture = Fixture::new(world).await;
        for side in ["router", "host", "container"] {
            let namespace = |fixture: &Fixture| match side {
                "router" => fixture.world.router(),
                "host" => fixture.world.host.clone(),
                _ => fixture.backend.namespace.clone(),
            };
            let own = format!("shoal-{}", fixture.world.config.tag);
            fixture
                .survives(&format!("routes of the {side}"), |fixture| {
                    change_links(&namespace(fixture), |socket| {
                        let routes = socket.routes().unwrap().into_iter().filter(|route| route.ours);
                        routes.map(|route| Request::RemoveRoute(route.route)).collect()
                    });
                })
                .await;
            fixture
                .survives(&format!("neighbours of the {side}"), |fixture| {
                    change_links(&namespace(fixture), |socket| {
                        socket
                            .neighbours()
                            .unwrap()
                            .into_iter()
                            .map(Request::RemoveNeighbour)
                            .collect()
                    });
                })
                .await;
            let label = format!("addresses of the {side}");
            fixture
                .survives(&label, |fixture| {
                    change_links(&namespace(fixture), |socket| remove_addresses(socket, &own));
                })
                .await;
        }
    });
}

/// Returns requests that remove the addresses of Shoal's links.
fn remove_addresses(socket: &mut RouteSocket, mark: &str) -> Vec<Request<()>> {
    let links = socket.links().unwrap();
    let ours = |index: u32| {
        links
            .iter()
            .any(|link| link.index == index && link.alias.starts_with(mark))
    };
    let addresses = socket
        .addresses()
        .unwrap()
        .into_iter()
        .filter(|address| ours(address.link));
    addresses.map(Request::RemoveAddress).collect()
}

/// A process in a container may have the same PID as the daemon, and so the same default netlink port id. Its
/// changes must still be repaired.
#[test]
fn repairs_changes_by_process_with_same_pid() {
    with_host(|world| async move {
        let mut fixture = Fixture::new(world).await;
        // Trigger one repair first, so that the change below is not the first notification about the
        // container.
        fixture
            .survives("routes in the router", |fixture| {
                change_links(&fixture.world.router(), |socket| {
                    let routes = socket.routes().unwrap().into_iter().filter(|route| route.ours);
                    routes.map(|route| Request::RemoveRoute(route.route)).collect()
                });
            })
            .await;
        fixture
            .survives("routes in a container", |fixture| {
                let failures = fixture.backend.namespace.enter(|| {
                    let mut socket = RouteSocket::open().unwrap();
                    assert_eq!(socket.port_id().unwrap(), std::process::id());
                    let routes = socket.routes().unwrap().into_iter().filter(|route| route.ours);
                    let requests: Vec<_> = routes.map(|route| Request::RemoveRoute(route.route)).collect();
                    socket.send::<()>(&requests, |()| -1).unwrap()
                });
                assert_eq!(failures.unwrap(), []);
            })
            .await;
    });
}

#[test]
fn repairs_forwarding_sysctls() {
    with_host(|world| async move {
        let mut fixture = Fixture::new(world).await;
        for (side, file) in [
            ("host", "ipv4/ip_forward"),
            ("router", "ipv4/ip_forward"),
            ("router", "ipv6/conf/all/forwarding"),
        ] {
            fixture
                .survives(file, |fixture| {
                    let namespace = if side == "host" {
                        fixture.world.host.clone()
                    } else {
                        fixture.world.router()
                    };
                    namespace
                        .enter(|| std::fs::write(format!("/proc/sys/net/{file}"), "0"))
                        .unwrap()
                        .unwrap();
                })
                .await;
        }
    });
}

#[test]
fn connections_survive_reopening() {
    with_host(|world| async move {
        let mut fixture = Fixture::new(world).await;
        let gone = fixture.world.container(12, &["blue"]).await;
        let router = fixture.world.router();
        let before = router
            .enter(|| RouteSocket::open().unwrap().links())
            .unwrap()
            .unwrap();
        fixture.world.reopen(&[&fixture.client, &fixture.backend]).await;
        for conversation in &mut fixture.open {
            conversation.echo().await.unwrap();
        }
        let after = router
            .enter(|| RouteSocket::open().unwrap().links())
            .unwrap()
            .unwrap();
        assert_eq!(after.len() + 1, before.len(), "the unwanted link is removed");
        assert!(
            after.iter().all(|link| before.contains(link)),
            "the others were not touched"
        );
        drop(gone);
    });
}

#[test]
fn restores_dns_redirect_in_container() {
    with_host(|mut world| async move {
        let all = [
            world.container(10, &["blue"]).await,
            world.container(11, &["red"]).await,
            world.container(12, &["blue"]).await,
            world.container(13, &["blue"]).await,
        ];
        world.names("blue", &[("web", &[all[0].v4()])]).await;
        world.names("red", &[("web", &[all[1].v4()])]).await;
        let pid = world.process().await;
        for container in &all {
            let start = Instant::now();
            flush_ruleset(&container.namespace);
            let expect = if container.v4() == all[1].v4() {
                &all[1]
            } else {
                &all[0]
            };
            let expect = format!("NoError {}", expect.v4());
            until("DNS works again", || async {
                let answer = lookup_tcp(&container.namespace, "web", RecordType::A).await;
                answer.is_ok_and(|answer| answer == expect)
            })
            .await;
            assert!(start.elapsed() < REPAIR_TIMEOUT, "{:?}", start.elapsed());
        }
        assert_eq!(world.process().await, pid);
    });
}

#[test]
fn opens_known_firewalls_and_reports_others() {
    with_host(|world| async move {
        let mut fixture = Fixture::new(world).await;
        let docker = Firewall {
            family: 2,
            table: "filter",
            chain: "FORWARD",
        };
        fixture
            .survives("a FORWARD that drops", |fixture| {
                docker.install(&fixture.world.host);
            })
            .await;
        let rules = |fixture: &Fixture| {
            let ours = format!("shoal-{}", fixture.world.config.tag);
            let chains = fixture
                .world
                .host
                .enter(|| NftSocket::open().unwrap().foreign_chains(&ours))
                .unwrap()
                .unwrap();
            chains.iter().map(|chain| chain.rules.len()).sum::<usize>()
        };
        assert_eq!(rules(&fixture), 2, "in and out");
        // An unknown tool's chain is reported, not changed.
        let unknown = Firewall {
            family: 1,
            table: "mine",
            chain: "pass",
        };
        unknown.install(&fixture.world.host);
        let status = fixture.world.net().status();
        until("the problem is reported", || async {
            !status.borrow().problems.is_empty()
        })
        .await;
        let problem = status.borrow().problems[0].clone();
        let link = host_link(&fixture.world.config.tag);
        assert!(
            problem.description.contains("chain pass of the table inet mine"),
            "{problem:?}"
        );
        assert!(
            problem
                .remedy
                .contains(&format!("nft insert rule inet mine pass iifname {link} accept"))
        );
        assert_eq!(rules(&fixture), 2);
        // The suggested remedy works and clears the problem.
        let host: IpAddr = HOST[0].parse().unwrap();
        assert!(request_tcp(&fixture.world.outside, host, 8080).await.is_err());
        let done = std::process::Command::new("sh")
            .args(["-ec", &problem.remedy])
            .output()
            .unwrap();
        assert!(done.status.success(), "{done:?}");
        until("the problem is cleared", || async {
            status.borrow().problems.is_empty()
        })
        .await;
        assert!(request_tcp(&fixture.world.outside, host, 8080).await.is_ok());
    });
}

#[test]
fn purge_leaves_nothing() {
    with_host(|world| async move {
        let before = world.before.clone();
        let mut fixture = Fixture::new(world).await;
        let docker = Firewall {
            family: 2,
            table: "filter",
            chain: "FORWARD",
        };
        fixture
            .survives("a FORWARD that drops", |fixture| {
                docker.install(&fixture.world.host);
            })
            .await;
        let Fixture {
            mut world,
            client,
            backend,
            ..
        } = fixture;
        world.close();
        shoal_overlay_net::purge(world.config.clone()).await.unwrap();
        drop((client, backend));
        assert!(!world.config.router().exists());
        let firewall = vec!["2 filter FORWARD: ".to_owned()];
        until("the host is as before", || async {
            crate::world::snapshot(&world.host) == [before.clone(), firewall.clone()].concat()
        })
        .await;
        // A second purge has nothing to do.
        shoal_overlay_net::purge(world.config.clone()).await.unwrap();
    });
}

/// A forward chain with policy drop.
struct Firewall {
    family: u8,
    table: &'static str,
    chain: &'static str,
}

impl Firewall {
    fn install(&self, namespace: &Namespace) {
        let header = [self.family, 0, 0, 0];
        let mut batch = Batch::new();
        batch.message(0x10, 0, &[0, 0, 0, 10], |_| {});
        batch.message(10 << 8, 0x400, &header, |m| {
            m.text(1, self.table);
        });
        batch.message(10 << 8 | 3, 0x400, &header, |m| {
            m.text(1, self.table)
                .text(3, self.chain)
                .text(7, "filter")
                .u32_be(5, 0);
            m.nest(4, |hook| {
                hook.u32_be(1, 2).u32_be(2, 0);
            });
        });
        batch.message(0x11, 0, &[0, 0, 0, 10], |_| {});
        namespace
            .enter(|| {
                let _takes_our_id = Socket::open(netlink::Protocol::Netfilter).unwrap();
                Socket::open(netlink::Protocol::Netfilter)
                    .unwrap()
                    .send_all(&batch)
            })
            .unwrap()
            .unwrap();
    }
}
