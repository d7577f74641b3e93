//! Connections on the fast path lose no data, and few of their packets take the router's normal path.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};

use shoal_overlay_net::namespace::Namespace;

use crate::cluster::with_cluster;
use crate::world::{TestConnection, vip};

/// Enough for hundreds of packets, even with segmentation offload.
const TRANSFER_LEN: usize = 8 << 20;

#[test]
fn long_connection_takes_fast_path() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["blue"]).await;
        let routers = [cluster.nodes[0].router(), cluster.nodes[1].router()];
        for server in [&near, &far] {
            server.serve(80, "server");
            let to = SocketAddr::new(server.v4(), 80);
            let mut connection = TestConnection::open(&client.namespace, to).await.unwrap();
            let mut fewest = u64::MAX;
            while fewest > 20 {
                let before = routers.each_ref().map(forwarded_packets);
                connection.echo_bytes(TRANSFER_LEN).await.unwrap();
                let after = routers.each_ref().map(forwarded_packets);
                fewest = fewest.min(after[0] - before[0] + after[1] - before[1]);
            }
        }
    });
}

#[test]
fn vip_connection_takes_fast_path_on_both_nodes() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["blue"]).await;
        let routers = [cluster.nodes[0].router(), cluster.nodes[1].router()];
        for (number, server) in [(100, &near), (101, &far)] {
            server.serve(80, "server");
            cluster.group("blue", number, &[server]).await;
            let [address, _]: [IpAddr; 2] = vip("blue", number);
            let to = SocketAddr::new(address, 80);
            let mut connection = TestConnection::open(&client.namespace, to).await.unwrap();
            let mut fewest = u64::MAX;
            while fewest > 20 {
                let before = routers.each_ref().map(forwarded_packets);
                connection.echo_bytes(TRANSFER_LEN).await.unwrap();
                let after = routers.each_ref().map(forwarded_packets);
                fewest = fewest.min(after[0] - before[0] + after[1] - before[1]);
            }
        }
    });
}

#[test]
fn backend_node_uses_fast_path_until_backend_is_removed() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let near = cluster.container(1, 11, &["blue"]).await;
        let server = cluster.container(1, 12, &["blue"]).await;
        server.serve(80, "server");
        near.serve(80, "near");
        cluster.group("blue", 100, &[&server]).await;
        let [address, _]: [IpAddr; 2] = vip("blue", 100);
        let mut connection = TestConnection::open(&client.namespace, SocketAddr::new(address, 80))
            .await
            .unwrap();
        let router = cluster.nodes[1].router();
        let mut fewest = u64::MAX;
        while fewest > 20 {
            let before = forwarded_packets(&router);
            connection.echo_bytes(TRANSFER_LEN).await.unwrap();
            fewest = fewest.min(forwarded_packets(&router) - before);
        }
        // Removing the backend invalidates the cached connection, and the client gets an error.
        cluster.group("blue", 100, &[&near]).await;
        let ended = connection.echo_bytes(TRANSFER_LEN).await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::ConnectionAborted);
        let mut other = TestConnection::open(&client.namespace, SocketAddr::new(address, 80))
            .await
            .unwrap();
        assert_eq!(other.greeting.split(' ').next(), Some("near"));
        other.echo_bytes(TRANSFER_LEN).await.unwrap();
    });
}

/// Returns the number of packets that a router has forwarded on the normal path.
fn forwarded_packets(router: &Namespace) -> u64 {
    let text = router.enter(|| fs::read_to_string("/proc/thread-self/net/snmp"));
    let text = text.unwrap().unwrap();
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("Ip: "));
    let names = lines.next().unwrap().split(' ');
    let mut fields = names.zip(lines.next().unwrap().split(' '));
    let (_, value) = fields.find(|(name, _)| *name == "ForwDatagrams").unwrap();
    value.parse().unwrap()
}
