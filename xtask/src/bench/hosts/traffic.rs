//! Benchmarks traffic between containers on two hosts: throughput relative to the bare link, and connections
//! through a VIP.
//!
//! Sender and receiver are threads of this program, alternately in the containers' and in the hosts'
//! namespaces.

use super::{Cluster, swarm::Swarm};
use crate::bench::{
    network::{Pair, vips},
    report::{Better, Figure, Report, counted},
};
use anyhow::{Context, Result};
use shoal_tests::{Host, Netns};
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    thread,
    time::{Duration, Instant},
};

const PORT: u16 = 9100;

const ROUNDS: usize = 9;

/// Duration of each stream, long enough that TCP slow start is a small part of it.
const SEND_DURATION: Duration = Duration::from_secs(1);

const CHUNK_BYTES: usize = 128 << 10;

/// Numbers of parallel streams.
const STREAMS: [usize; 2] = [1, 4];

pub(super) fn measure(cluster: &Cluster, swarm: Option<&Swarm>, report: &mut Report) -> Result<()> {
    let one = &cluster.hosts[0];
    let two = &cluster.hosts[1];
    one.shoal(&["network", "create", "--opt", "encrypted=false", "bench"])?;
    let (client, target, address) = start_pair(cluster, "bench")?;
    let overlay = TcpPath::new(&client, &target, &address)?;
    let bare = TcpPath::new(&one.net()?, &two.net()?, "198.51.100.12")?;
    let tunnel = tunnel(one, two)?;
    let theirs = swarm.map(Swarm::start_pair).transpose()?;
    let theirs = theirs.map(|(from, to, address)| TcpPath::new(&from, &to, &address));
    let theirs = theirs.transpose()?;
    for streams in STREAMS {
        let mut samples = Vec::new();
        let mut plain = Vec::new();
        let mut peer = Vec::new();
        let mut alone = Vec::new();
        for _ in 0..ROUNDS {
            let through = overlay.rate(streams)?;
            let straight = bare.rate(streams)?;
            samples.push(through / straight);
            plain.push(straight);
            alone.push(tunnel.rate(streams)? / straight);
            if let Some(theirs) = &theirs {
                peer.push(theirs.rate(streams)? / straight);
            }
        }
        plain.sort_by(f64::total_cmp);
        alone.sort_by(f64::total_cmp);
        peer.sort_by(f64::total_cmp);
        let peer = peer.get(ROUNDS / 2);
        let peer = peer.map_or("not measured".to_owned(), |ratio| format!("{ratio:.2} ×"));
        report.add(Figure {
            name: &format!("Throughput between containers, {}, relative to the bare link", counted(streams, "stream")),
            unit: "×",
            better: Better::More,
            samples,
            remark: format!(
                "unencrypted; bare link: {:.1} Gbit/s; VXLAN without containers: {:.2} ×; Docker Swarm: {peer}",
                plain[ROUNDS / 2] * 8e-9,
                alone[ROUNDS / 2]
            ),
        })?;
    }
    if let Some(swarm) = swarm {
        swarm.remove_pair()?;
    }
    vips::measure(&Pair::from_namespaces(client, target), " to another host", report).context("VIPs")?;
    one.shoal(&["service", "rm", "asker", "target"])?;
    Ok(())
}

/// Starts the services `asker` and `target` on two hosts. Returns their tasks' namespaces and the target's
/// address.
pub(super) fn start_pair(cluster: &Cluster, network: &str) -> Result<(Netns, Netns, String)> {
    let on = |name: &str, host: &Host| {
        let constraint = format!("node.hostname=={}", host.name());
        let tasks = cluster.create_sleepers(name, 1, &["--network", network, "--constraint", &constraint])?;
        host.task_net(tasks.first().context("no task")?)
    };
    let client = on("asker", &cluster.hosts[0])?;
    let target = on("target", &cluster.hosts[1])?;
    let address = target.addresses()?.into_iter().find(std::net::IpAddr::is_ipv4);
    let address = address.context("no address")?.to_string();
    Ok((client, target, address))
}

/// Creates a plain VXLAN link between the hosts, as the lower bound on the cost of a VXLAN network.
fn tunnel(one: &Host, two: &Host) -> Result<TcpPath> {
    for (host, own, other) in [(one, 11, 12), (two, 12, 11)] {
        host.run(
            "ip",
            &format!(
                "link add plain type vxlan id 7 local 198.51.100.{own} remote 198.51.100.{other} dstport 4790"
            ),
        )?;
        host.run("ip", &format!("address add 203.0.113.{own}/24 dev plain"))?;
        host.run("ip", "link set plain up")?;
    }
    TcpPath::new(&one.net()?, &two.net()?, "203.0.113.12")
}

/// A path from one namespace to a listener in another.
pub(super) struct TcpPath {
    from: Netns,
    to: String,
}

impl TcpPath {
    pub(super) fn new(from: &Netns, listener: &Netns, address: &str) -> Result<Self> {
        let to = format!("{address}:{PORT}");
        listener.listen(&to, |stream| {
            // The sender reports any failure.
            thread::spawn(move || drop(sink(stream)));
        })?;
        Ok(Self {
            from: from.try_clone()?,
            to,
        })
    }

    /// Returns the bytes per second received over all streams.
    pub(super) fn rate(&self, streams: usize) -> Result<f64> {
        let senders = (0..streams)
            .map(|_| {
                let stream = self.from.connect(&self.to)?;
                Ok(thread::spawn(move || send(stream)))
            })
            .collect::<Result<Vec<_>>>()?;
        let mut sum = 0.0;
        for sender in senders {
            let sent = sender.join().ok().context("a sender panicked")?;
            sum += sent?;
        }
        Ok(sum)
    }
}

/// Reads to the end and replies with the number of bytes read.
fn sink(mut stream: TcpStream) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut count = 0_u64;
    loop {
        match stream.read(&mut buffer)? {
            0 => break,
            length => count += length as u64,
        }
    }
    stream.write_all(&count.to_be_bytes())?;
    Ok(())
}

fn send(mut stream: TcpStream) -> Result<f64> {
    let chunk = vec![0x5a; CHUNK_BYTES];
    let start = Instant::now();
    while start.elapsed() < SEND_DURATION {
        stream.write_all(&chunk)?;
    }
    stream.shutdown(Shutdown::Write)?;
    let mut count = [0; 8];
    stream.read_exact(&mut count)?;
    let count = u32::try_from(u64::from_be_bytes(count) / 1000)?;
    Ok(f64::from(count) * 1000.0 / start.elapsed().as_secs_f64())
}
