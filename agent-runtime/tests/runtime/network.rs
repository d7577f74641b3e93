//! Tests of private networks, and of sharing another container's namespaces.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use shoal_agent_runtime::{ContainerState, NamespaceError, Network};

use crate::world::{DEADLINE, World, fresh_id};

/// Prints the container's network configuration.
const NETWORK_SCRIPT: &str = "cat /etc/resolv.conf; echo hosts; cat /etc/hosts; echo links; \
    for link in /sys/class/net/*; do echo ${link##*/} $(cat $link/flags); done; \
    cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/net/ipv4/ping_group_range \
    /proc/sys/net/ipv4/conf/later/forwarding";

fn namespace_inode(path: &Path) -> u64 {
    fs::metadata(path).unwrap().ino()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interfaces_can_be_added_before_start() {
    let world = World::new().await;
    let mut spec = world.spec(&["sh", "-c", NETWORK_SCRIPT]);
    let id = spec.id.clone();
    spec.network = Network::Private;
    spec.hostname = Some("web".to_owned());
    spec.addresses = vec![[10, 7, 0, 3].into(), "fd00::3".parse::<IpAddr>().unwrap()];
    spec.dns.search = vec!["app.example".to_owned()];
    spec.dns.options = vec!["timeout:1".to_owned()];
    spec.dns.extra_hosts = vec![("gateway".to_owned(), "10.7.0.1".to_owned())];
    spec.sysctls = [("net.ipv4.conf.default.forwarding".to_owned(), "1".to_owned())].into();
    world.runtime.create(spec).await.unwrap();

    let status = &world.runtime.list().await.unwrap()[0];
    assert_eq!(status.state, ContainerState::Created);
    let namespace = world.runtime.network_namespace(&id).await.unwrap();
    assert_eq!(
        namespace,
        Path::new("/proc")
            .join(status.pid.unwrap().to_string())
            .join("ns/net")
    );
    assert_ne!(
        namespace_inode(&namespace),
        namespace_inode(Path::new("/proc/self/ns/net"))
    );
    let added = Command::new("nsenter")
        .arg(format!("--net={}", namespace.display()))
        .args([
            "ip", "link", "add", "later", "type", "veth", "peer", "name", "other",
        ])
        .status()
        .unwrap();
    assert!(added.success());

    world.runtime.start(&id).await.unwrap();
    let exit = tokio::time::timeout(DEADLINE, world.runtime.wait(&id)).await;
    let log = world.log(&id);
    assert_eq!(exit.unwrap().unwrap().code, 0, "{log}");
    let (resolv_conf, rest) = log.split_once("hosts\n").unwrap();
    let (hosts, links) = rest.split_once("links\n").unwrap();
    assert_eq!(
        resolv_conf,
        "nameserver 127.0.0.11\nsearch app.example\noptions timeout:1 ndots:0\n"
    );
    assert!(
        hosts.starts_with("127.0.0.1\tlocalhost\n::1\tlocalhost"),
        "{hosts}"
    );
    assert!(
        hosts.ends_with("10.7.0.1\tgateway\n10.7.0.3\tweb\nfd00::3\tweb\n"),
        "{hosts}"
    );
    // In the flags, 0x9 means that loopback is up, and 0x1002 that the runtime left the added interfaces
    // down.
    assert_eq!(links, "later 0x1002\nlo 0x9\nother 0x1002\n0\n0\t2147483647\n1\n");

    let gone = world.runtime.network_namespace(&id).await.unwrap_err();
    assert!(matches!(gone, NamespaceError::NotRunning(_)), "{gone}");
    let unknown = world.runtime.network_namespace(&fresh_id()).await.unwrap_err();
    assert!(matches!(unknown, NamespaceError::NotFound(_)), "{unknown}");
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shares_network_of_another_container() {
    let world = World::new().await;
    let mut owner = world.spec(&["sh", "-c", "sleep 100"]);
    owner.network = Network::Private;
    owner.hostname = Some("vpn".to_owned());
    owner.addresses = vec![[10, 7, 0, 3].into()];
    let owner_id = owner.id.clone();
    world.runtime.create(owner).await.unwrap();

    let mut sharer = world.spec(&["sh", "-c", "cat /etc/hostname /etc/resolv.conf /etc/hosts"]);
    sharer.network_of = Some(owner_id.clone());
    let id = sharer.id.clone();
    world.runtime.create(sharer.clone()).await.unwrap();
    let shared = world.runtime.network_namespace(&id).await.unwrap();
    let own = world.runtime.network_namespace(&owner_id).await.unwrap();
    assert_eq!(namespace_inode(&shared), namespace_inode(&own));
    world.runtime.start(&id).await.unwrap();
    let exit = tokio::time::timeout(DEADLINE, world.runtime.wait(&id)).await;
    let log = world.log(&id);
    assert_eq!(exit.unwrap().unwrap().code, 0, "{log}");
    assert!(log.starts_with("vpn\n"), "{log}");
    assert!(log.contains("nameserver 127.0.0.11\n"), "{log}");
    assert!(log.ends_with("10.7.0.3\tvpn\n"), "{log}");
    world.runtime.remove(&id).await.unwrap();

    world.runtime.remove(&owner_id).await.unwrap();
    sharer.id = fresh_id();
    let error = world.runtime.create(sharer).await.unwrap_err();
    assert!(
        error.to_string().starts_with("network_of: no container"),
        "{error}"
    );
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shares_pid_and_ipc_of_another_container() {
    let world = World::new().await;
    let owner = world.spec(&["sh", "-c", "echo shared > /dev/shm/word; exec sleep 12345"]);
    let owner_id = owner.id.clone();
    world.runtime.create(owner).await.unwrap();
    world.runtime.start(&owner_id).await.unwrap();

    let script = "first() { tr '\\0' ' ' < /proc/1/cmdline; }; \
        until [ \"$(first)\" = 'sleep 12345 ' ]; do :; done; cat /dev/shm/word";
    let mut sharer = world.spec(&["sh", "-c", script]);
    sharer.pid_of = Some(owner_id.clone());
    sharer.ipc_of = Some(owner_id.clone());
    let (exit, log) = world.run(sharer.clone()).await;
    assert_eq!((exit.code, log.as_str()), (0, "shared\n"));

    // A container dies with the owner of its PID namespace.
    sharer.id = fresh_id();
    sharer.command = Some(["sleep", "54321"].map(str::to_owned).to_vec());
    world.runtime.create(sharer.clone()).await.unwrap();
    world.runtime.start(&sharer.id).await.unwrap();
    world.runtime.remove(&owner_id).await.unwrap();
    let exit = tokio::time::timeout(DEADLINE, world.runtime.wait(&sharer.id)).await;
    assert_eq!(exit.unwrap().unwrap().code, 137);
    world.runtime.remove(&sharer.id).await.unwrap();
    sharer.id = fresh_id();
    let error = world.runtime.create(sharer).await.unwrap_err();
    assert!(error.to_string().starts_with("pid_of: no container"), "{error}");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}
