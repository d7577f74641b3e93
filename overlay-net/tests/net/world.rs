//! The test host: its own network and mount namespace, an outside machine, containers, and simple servers and
//! clients.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use shoal_overlay_net::address::{Addresses, Mac, Prefix};
use shoal_overlay_net::desired::{
    Attachment, Desired, Endpoint, EndpointId, Group, Network, NodeNet, PortKey, Published, ResolverSpec,
    Tables, Tag,
};
use shoal_overlay_net::namespace::{self, Namespace};
use shoal_overlay_net::rtnl::{LinkAddress, Request, Route, RouteSocket, VethEnd, Via};
use shoal_overlay_net::{NamesState, Net, NetConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::task::LocalSet;

/// Timeout for anything that should succeed.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
/// How long to wait before concluding that no response will come. Everything runs on one machine.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(900);

/// The addresses of the outside machine, and of the host on the link to it.
pub(crate) const OUTSIDE: [&str; 2] = ["192.0.2.9", "2001:db8::9"];
pub(crate) const HOST: [&str; 2] = ["192.0.2.2", "2001:db8::2"];

/// A test host.
pub(crate) struct World {
    net: Option<Net>,
    pub(crate) config: NetConfig,
    pub(crate) host: Namespace,
    pub(crate) outside: Namespace,
    /// A snapshot of the host before the network was opened.
    pub(crate) before: Vec<String>,
    tables: Tables,
    /// Removed after everything in it is unmounted.
    directory: Rc<tempfile::TempDir>,
}

/// A test container: a network namespace and its endpoint.
pub(crate) struct Container {
    pub(crate) namespace: Namespace,
    pub(crate) endpoint: Endpoint,
    pub(crate) addresses: Vec<Addresses>,
}

/// Moves the calling thread into new network and mount namespaces.
pub(crate) fn isolate() {
    assert!(
        rustix::process::geteuid().is_root(),
        "these tests change networks and need root"
    );
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
    // Keep the test's mounts from propagating.
    let private = rustix::mount::MountPropagationFlags::PRIVATE | rustix::mount::MountPropagationFlags::REC;
    rustix::mount::mount_change("/", private).unwrap();
}

/// Runs a test in a new host.
pub(crate) fn with_host<F: Future<Output = ()>>(test: impl FnOnce(World) -> F) {
    isolate();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let world = runtime.block_on(World::new());
    let config = world.config.clone();
    let directory = Rc::clone(&world.directory);
    let run = || {
        LocalSet::new().block_on(&runtime, async {
            tokio::time::timeout(DEADLINE * 6, test(world))
                .await
                .expect("the test timed out");
        });
    };
    let result = std::panic::catch_unwind(AssertUnwindSafe(run));
    // `shoal-net` outlives its parent, so stop it even if the test failed.
    runtime.block_on(shoal_overlay_net::purge(config)).unwrap();
    clean_up(result, [directory]);
}

/// Removes the test's directories, which fails if anything is still mounted, and re-raises the test's panic.
pub(crate) fn clean_up(
    result: std::thread::Result<()>,
    dirs: impl IntoIterator<Item = Rc<tempfile::TempDir>>,
) {
    let removed: Vec<_> = dirs
        .into_iter()
        .map(|dir| Rc::into_inner(dir).map(tempfile::TempDir::close))
        .collect();
    if let Err(panic) = result {
        std::panic::resume_unwind(panic);
    }
    assert!(
        removed.iter().all(|removed| matches!(removed, Some(Ok(())))),
        "{removed:?}"
    );
}

/// Returns a tag that no other test uses.
pub(crate) fn unused_tag() -> Tag {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let number = std::process::id().wrapping_mul(256).wrapping_add(number);
    format!("{number:08x}").parse().unwrap()
}

/// Returns the initial network state: five networks, without backends or published ports.
pub(crate) fn tables() -> Tables {
    let mut tables = Tables {
        node: NodeNet {
            pools: vec!["10.128.0.0/12".parse().unwrap(), "fd00:1::/48".parse().unwrap()],
            host: dual_stack("169.254.200.1", "fd00:1::1"),
            router: dual_stack("169.254.200.2", "fd00:1::2"),
            mtu: None,
            ..NodeNet::default()
        },
        ..Tables::default()
    };
    for (name, number, internal) in [("blue", 1, false), ("red", 2, false), ("inner", 3, true)] {
        tables
            .networks
            .insert(name.parse().unwrap(), Arc::new(network(number, internal, true)));
    }
    let sealed = Network {
        encrypted: true,
        ..network(4, false, true)
    };
    tables
        .networks
        .insert("sealed".parse().unwrap(), Arc::new(sealed));
    tables
        .networks
        .insert("ingress".parse().unwrap(), Arc::new(network(0, false, false)));
    tables
}

impl World {
    async fn new() -> Self {
        let host = Namespace::current().unwrap();
        let outside = Namespace::unnamed().unwrap();
        uplink(&host, &outside, 2, [HOST, OUTSIDE]);
        let before = snapshot(&host);
        let directory = Rc::new(tempfile::tempdir().unwrap());
        let config = NetConfig {
            tag: unused_tag(),
            run_dir: directory.path().join("net"),
            program: env!("CARGO_BIN_EXE_shoal-net").into(),
            keys: None,
            devices: BTreeMap::new(),
        };
        let tables = tables();
        let desired = Desired {
            tables: Arc::new(tables.clone()),
            endpoints: BTreeMap::new(),
        };
        let net = Net::open(config.clone(), desired).await.unwrap();
        Self {
            net: Some(net),
            config,
            host,
            outside,
            before,
            tables,
            directory,
        }
    }

    /// Returns the last applied tables.
    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Changes the tables and applies them.
    pub(crate) async fn change(&mut self, change: impl FnOnce(&mut Tables)) {
        change(&mut self.tables);
        self.tables.revision.index += 1;
        self.net().apply(Arc::new(self.tables.clone())).await.unwrap();
    }

    /// Creates and attaches a container with an address in each of these networks.
    pub(crate) async fn container(&self, host: u8, networks: &[&str]) -> Container {
        let container = self.unattached(host, networks);
        self.net().attach(container.endpoint.clone()).await.unwrap();
        container
    }

    pub(crate) fn unattached(&self, host: u8, networks: &[&str]) -> Container {
        Container::new(self.directory.path(), host, networks)
    }

    /// Opens the router's namespace.
    pub(crate) fn router(&self) -> Namespace {
        Namespace::open(&self.config.router()).unwrap()
    }

    /// Returns the network's handle.
    pub(crate) fn net(&self) -> &Net {
        self.net.as_ref().unwrap()
    }

    /// Drops the `Net` handle, as a stopped daemon would. The kernel state and `shoal-net` stay.
    pub(crate) fn close(&mut self) {
        self.net = None;
    }

    /// Drops the handle and opens the network again with these containers.
    pub(crate) async fn reopen(&mut self, containers: &[&Container]) {
        self.net = None;
        let endpoints = containers
            .iter()
            .map(|c| (c.endpoint.id.clone(), Arc::new(c.endpoint.clone())));
        let desired = Desired {
            tables: Arc::new(self.tables.clone()),
            endpoints: endpoints.collect(),
        };
        self.net = Some(Net::open(self.config.clone(), desired).await.unwrap());
    }

    /// Adds a group of backends with a VIP.
    pub(crate) async fn group(&mut self, network: &str, vip: u8, backends: &[&Container]) {
        let index = |c: &Container| {
            c.endpoint
                .attachments
                .iter()
                .position(|a| a.network.as_str() == network)
                .unwrap()
        };
        let backends = backends
            .iter()
            .flat_map(|c| c.addresses[index(c)].iter())
            .collect();
        let group = Group {
            network: network.parse().unwrap(),
            vip: address_in(network, vip),
            backends,
            draining: Default::default(),
            records: Default::default(),
        };
        let id = format!("group-{vip}/{network}").parse().unwrap();
        self.change(|tables| {
            tables.groups.insert(id, Arc::new(group));
        })
        .await;
    }

    /// Sets the DNS records of a network.
    pub(crate) async fn names(&mut self, network: &str, records: &[(&str, &[IpAddr])]) {
        let records = records
            .iter()
            .map(|(name, addresses)| (name.parse().unwrap(), addresses.to_vec()));
        let group = Group {
            network: network.parse().unwrap(),
            vip: Addresses::default(),
            backends: Default::default(),
            draining: Default::default(),
            records: records.collect(),
        };
        let id = format!("names/{network}").parse().unwrap();
        self.change(|tables| {
            tables.groups.insert(id, Arc::new(group));
        })
        .await;
    }

    /// Waits until `shoal-net` is serving and returns its PID.
    pub(crate) async fn process(&self) -> u32 {
        let mut status = self.net().status();
        let serving = status.wait_for(|status| matches!(status.names, NamesState::Serving { .. }));
        let status = tokio::time::timeout(DEADLINE, serving).await.unwrap().unwrap();
        match status.names {
            NamesState::Serving { pid } => pid,
            NamesState::Starting | NamesState::Down { .. } => unreachable!(),
        }
    }

    /// Returns the test's temporary directory.
    pub(crate) fn dir(&self) -> &Path {
        self.directory.path()
    }

    /// Publishes a port.
    pub(crate) async fn publish(&mut self, key: PortKey, vip: Option<u8>, backends: &[(&Container, u16)]) {
        let backends = backends.iter().flat_map(|(c, port)| {
            c.addresses[0]
                .iter()
                .map(|address| SocketAddr::new(address, *port))
        });
        let published = Published {
            sources: Vec::new(),
            vip: vip.map(|host| address_in("ingress", host)).unwrap_or_default(),
            backends: backends.collect(),
            draining: Default::default(),
        };
        self.change(|tables| {
            tables.ports.insert(key, Arc::new(published));
        })
        .await;
    }
}

/// Unpins the namespace, as if the container had exited.
impl Drop for Container {
    fn drop(&mut self) {
        namespace::unpin(&self.endpoint.namespace).unwrap();
    }
}

impl Container {
    /// Creates an unattached container whose namespace is pinned in `dir`.
    pub(crate) fn new(dir: &Path, host: u8, networks: &[&str]) -> Self {
        let path = dir.join(format!("container-{host}"));
        let namespace = Namespace::create(&path).unwrap();
        let attachments: Vec<Attachment> = networks
            .iter()
            .map(|name| Attachment {
                network: name.parse().unwrap(),
                addresses: address_in(name, host),
                mac: None,
                wire: None,
            })
            .collect();
        let id: EndpointId = format!("container-{host}").parse().unwrap();
        Self {
            addresses: attachments
                .iter()
                .map(|attachment| attachment.addresses)
                .collect(),
            namespace,
            endpoint: Endpoint {
                id,
                namespace: path,
                attachments,
                resolver: ResolverSpec::default(),
                peer_network: None,
            },
        }
    }

    /// Returns the IPv4 address in the first network.
    pub(crate) fn v4(&self) -> IpAddr {
        self.addresses[0].v4.unwrap().into()
    }

    pub(crate) fn v6(&self) -> IpAddr {
        self.addresses[0].v6.unwrap().into()
    }

    /// Serves TCP and UDP on a port. Responds with `name` and the client's address, then echoes TCP input.
    pub(crate) fn serve(&self, port: u16, name: &str) {
        serve(&self.namespace, port, name);
    }
}

pub(crate) fn dual_stack(v4: &str, v6: &str) -> Addresses {
    Addresses {
        v4: v4.parse().ok(),
        v6: v6.parse().ok(),
    }
}

fn network(number: u8, internal: bool, meet: bool) -> Network {
    let v4: Prefix = format!("10.128.{number}.0/24").parse().unwrap();
    let v6: Prefix = format!("fd00:1:0:{}::/64", number + 16).parse().unwrap();
    Network {
        subnets: vec![v4, v6],
        internal,
        icc: meet,
        local: false,
        encrypted: false,
        host_gateways: Vec::new(),
        mtu: None,
    }
}

/// Returns the addresses with this host number in a network.
pub(crate) fn address_in(network: &str, host: u8) -> Addresses {
    let number = ["ingress", "blue", "red", "inner", "sealed"]
        .iter()
        .position(|n| *n == network)
        .unwrap();
    dual_stack(
        &format!("10.128.{number}.{host}"),
        &format!("fd00:1:0:{}::{host:x}", number + 16),
    )
}

pub(crate) fn vip(network: &str, host: u8) -> [IpAddr; 2] {
    let addresses = address_in(network, host);
    [addresses.v4.unwrap().into(), addresses.v6.unwrap().into()]
}

/// Lists the links, routes and chains of a namespace.
pub(crate) fn snapshot(namespace: &Namespace) -> Vec<String> {
    let read = || {
        let mut links = RouteSocket::open().unwrap();
        let mut tables = shoal_overlay_net::nft::NftSocket::open().unwrap();
        let mut found: Vec<String> = links.links().unwrap().into_iter().map(|link| link.name).collect();
        // Skip the kernel's own routes, which appear shortly after their link.
        let routes = links.routes().unwrap().into_iter().filter(|route| route.ours);
        found.extend(routes.map(|route| format!("{:?}", route.route)));
        for chain in tables.foreign_chains("nobody's").unwrap() {
            let rules: Vec<_> = chain.rules.iter().map(|rule| rule.rule.comment.clone()).collect();
            found.push(format!(
                "{} {} {}: {}",
                chain.family,
                chain.table,
                chain.chain,
                rules.join(", ")
            ));
        }
        found
    };
    namespace.enter(read).unwrap()
}

/// Connects the host to the outside machine, where the link has index `number`. Adds both ends' addresses and
/// the host's default routes.
pub(crate) fn uplink(host: &Namespace, outside: &Namespace, number: u32, [own, others]: [[&str; 2]; 2]) {
    let end = |index, name: &str, last| VethEnd {
        index,
        name: name.to_owned(),
        mac: Mac([2, 0, 0, 0, 0, last]),
    };
    let pair = Request::AddVeth {
        here: end(2, "uplink", 1),
        there: end(number, &format!("uplink{number}"), 2),
        namespace: (),
        mtu: 1500,
    };
    let make = || {
        let outside = outside.as_fd().as_raw_fd();
        RouteSocket::open().unwrap().send(&[pair], |()| outside)
    };
    assert_eq!(host.enter(make).unwrap().unwrap(), []);
    let configure = |link, addresses: [&str; 2], gateway: Option<[&str; 2]>| {
        let mut socket = RouteSocket::open().unwrap();
        let mut requests = vec![Request::Up(1), Request::Up(link)];
        for (address, length) in addresses.into_iter().zip([24, 64]) {
            let address = address.parse().unwrap();
            requests.push(Request::AddAddress(LinkAddress {
                link,
                address,
                length,
            }));
        }
        for gateway in gateway.into_iter().flatten() {
            let gateway: IpAddr = gateway.parse().unwrap();
            let to = Prefix::containing(gateway, 0);
            let via = Via::Gateway(link, gateway);
            requests.push(Request::SetRoute(Route {
                to,
                via,
                source: None,
            }));
        }
        let failures = socket.send::<()>(&requests, |()| -1).unwrap();
        assert!(failures.is_empty(), "{failures:?}");
    };
    outside.enter(|| configure(number, others, None)).unwrap();
    host.enter(|| configure(2, own, Some(others))).unwrap();
}

/// Runs the test server in a namespace until the test ends.
pub(crate) fn serve(namespace: &Namespace, port: u16, name: &str) {
    let (tcp, udp) = namespace
        .enter(|| {
            let address = SocketAddr::from(([0_u16; 8], port));
            let tcp = std::net::TcpListener::bind(address).unwrap();
            let udp = std::net::UdpSocket::bind(address).unwrap();
            tcp.set_nonblocking(true).unwrap();
            udp.set_nonblocking(true).unwrap();
            (tcp, udp)
        })
        .unwrap();
    let tcp = TcpListener::from_std(tcp).unwrap();
    let udp = UdpSocket::from_std(udp).unwrap();
    let name = name.to_owned();
    let udp_name = name.clone();
    tokio::spawn(async move {
        while let Ok((stream, from)) = tcp.accept().await {
            tokio::spawn(greet_and_echo(
                stream,
                format!("{name} {}\n", from.ip().to_canonical()),
            ));
        }
    });
    tokio::spawn(async move {
        let mut question = [0; 1500];
        while let Ok((_, from)) = udp.recv_from(&mut question).await {
            let answer = format!("{udp_name} {}\n", from.ip().to_canonical());
            // The client may be gone.
            let _sent = udp.send_to(answer.as_bytes(), from).await;
        }
    });
}

async fn greet_and_echo(mut stream: TcpStream, greeting: String) -> io::Result<()> {
    stream.write_all(greeting.as_bytes()).await?;
    let (mut read, mut write) = stream.split();
    tokio::io::copy(&mut read, &mut write).await.map(|_bytes| ())
}

/// A TCP connection to the test server, with its greeting.
pub(crate) struct TestConnection {
    stream: tokio::io::BufReader<TcpStream>,
    pub(crate) greeting: String,
}

impl TestConnection {
    pub(crate) async fn open(from: &Namespace, to: SocketAddr) -> io::Result<Self> {
        Self::connect(Self::socket(from, to)?, to).await
    }

    /// Like `open`, from a given address and port, which other connections may share.
    pub(crate) async fn open_from(from: &Namespace, own: SocketAddr, to: SocketAddr) -> io::Result<Self> {
        let socket = Self::socket(from, to)?;
        socket.set_reuseaddr(true)?;
        socket.bind(own)?;
        Self::connect(socket, to).await
    }

    fn socket(namespace: &Namespace, to: SocketAddr) -> io::Result<TcpSocket> {
        let new = if to.is_ipv4() {
            TcpSocket::new_v4
        } else {
            TcpSocket::new_v6
        };
        namespace.enter(new).unwrap()
    }

    async fn connect(socket: TcpSocket, to: SocketAddr) -> io::Result<Self> {
        let opened = tokio::time::timeout(RESPONSE_TIMEOUT, async {
            let stream = socket.connect(to).await?;
            stream.set_nodelay(true)?;
            let mut stream = tokio::io::BufReader::new(stream);
            let mut greeting = String::new();
            tokio::io::AsyncBufReadExt::read_line(&mut stream, &mut greeting).await?;
            let greeting = greeting.trim_end().to_owned();
            Ok(Self { stream, greeting })
        });
        opened
            .await
            .unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Waits for one byte without sending anything.
    pub(crate) async fn wait(&mut self) -> io::Result<()> {
        let received = tokio::time::timeout(DEADLINE, self.stream.read_u8()).await;
        received
            .unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
            .map(|_byte| ())
    }

    /// Sends a line and checks the echo.
    pub(crate) async fn echo(&mut self) -> io::Result<()> {
        let exchange = async {
            self.stream.get_mut().write_all(b"still here?\n").await?;
            let mut answer = [0; 12];
            self.stream.read_exact(&mut answer).await?;
            assert_eq!(&answer, b"still here?\n");
            Ok(())
        };
        let timed = tokio::time::timeout(DEADLINE, exchange);
        timed
            .await
            .unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl TestConnection {
    /// Half-closes the connection and returns the remaining response.
    pub(crate) async fn finish(mut self) -> io::Result<String> {
        self.stream.get_mut().shutdown().await?;
        let mut rest = String::new();
        tokio::time::timeout(DEADLINE, self.stream.read_to_string(&mut rest)).await??;
        Ok(rest)
    }

    /// Sends `bytes` bytes and checks the echo.
    pub(crate) async fn echo_bytes(&mut self, bytes: usize) -> io::Result<()> {
        let sent: Vec<u8> = (0..bytes).map(|n| u8::try_from(n % 251).unwrap()).collect();
        let (read, mut write) = tokio::io::split(&mut self.stream);
        let mut read = read.take(u64::try_from(bytes).unwrap());
        let mut received = Vec::with_capacity(bytes);
        let exchange = async { tokio::try_join!(write.write_all(&sent), read.read_to_end(&mut received)) };
        let timed = tokio::time::timeout(DEADLINE, exchange).await;
        timed.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))?;
        assert!(
            received == sent,
            "the echo differs: {} of {bytes} bytes",
            received.len()
        );
        Ok(())
    }
}

/// Connects over TCP and returns the server's greeting.
pub(crate) async fn request_tcp(from: &Namespace, to: impl Into<IpAddr>, port: u16) -> io::Result<String> {
    let opened = TestConnection::open(from, SocketAddr::new(to.into(), port)).await?;
    Ok(opened.greeting)
}

/// Sends a datagram and returns the server's response.
pub(crate) async fn request_udp(from: &Namespace, to: impl Into<IpAddr>, port: u16) -> io::Result<String> {
    let to = SocketAddr::new(to.into(), port);
    let local = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = from.enter(|| std::net::UdpSocket::bind(local)).unwrap()?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    socket.connect(to).await?;
    socket.send(b"who?").await?;
    let mut answer = [0; 100];
    let length = tokio::time::timeout(RESPONSE_TIMEOUT, socket.recv(&mut answer))
        .await
        .unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))?;
    Ok(String::from_utf8_lossy(&answer[..length]).trim_end().to_owned())
}

/// Waits for a condition.
pub(crate) async fn until<F: Future<Output = bool>>(description: &str, mut condition: impl FnMut() -> F) {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while !condition().await {
        assert!(
            tokio::time::Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
