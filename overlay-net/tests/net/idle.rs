//! Idle connections between containers stay in the routers' conntrack tables, in any TCP state.
//!
//! The kernel's default timeouts are set to zero, so an entry that depends on them expires at once.

use std::fs;
use std::net::SocketAddr;

use crate::cluster::with_cluster;
use crate::world::{TestConnection, vip};

#[test]
fn idle_connections_survive_short_timeouts() {
    with_cluster(2, 0, |mut cluster| async move {
        let client = cluster.container(0, 10, &["blue"]).await;
        let near = cluster.container(0, 11, &["blue"]).await;
        let far = cluster.container(1, 12, &["blue"]).await;
        for node in &cluster.nodes {
            for state in ["unacknowledged", "max_retrans", "fin_wait", "close_wait"] {
                let path = format!("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_{state}");
                node.router().enter(|| fs::write(path, "0")).unwrap().unwrap();
            }
        }
        for (number, server) in [(100, &near), (101, &far)] {
            cluster.group("blue", number, &[server]).await;
            let listener = server.namespace.enter(|| std::net::TcpListener::bind("[::]:80"));
            let listener = listener.unwrap().unwrap();
            listener.set_nonblocking(true).unwrap();
            tokio::spawn(answer_after_end(
                tokio::net::TcpListener::from_std(listener).unwrap(),
            ));
            for address in vip("blue", number) {
                let to = SocketAddr::new(address, 80);
                let connection = TestConnection::open(&client.namespace, to).await.unwrap();
                assert_eq!(connection.finish().await.unwrap(), "done", "{address}");
            }
        }
    });
}

/// Greets each client, and responds once the client has half-closed.
async fn answer_after_end(listener: tokio::net::TcpListener) -> std::io::Result<()> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    loop {
        let (mut stream, _) = listener.accept().await?;
        stream.write_all(b"hello\n").await?;
        stream.read_to_end(&mut Vec::new()).await?;
        stream.write_all(b"done").await?;
    }
}
