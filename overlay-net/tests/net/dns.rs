//! DNS test helpers: a client, and mock upstream resolvers.

use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::str::FromStr as _;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use shoal_overlay_net::namespace::Namespace;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use crate::world::DEADLINE;

/// The resolver address that containers use.
pub(crate) const NAMESERVER: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);

/// Encodes a query as libc would.
pub(crate) fn question(name: &str, kind: RecordType) -> Vec<u8> {
    let mut message = Message::new(4711, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_str(name).unwrap(), kind));
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    message.set_edns(edns);
    message.to_vec().unwrap()
}

/// Formats a response's code and records, or returns `cut` if it is truncated.
pub(crate) fn describe(answer: &[u8]) -> String {
    let message = Message::from_vec(answer).unwrap();
    assert_eq!(message.metadata.id, 4711);
    if message.metadata.truncation {
        return "cut".to_owned();
    }
    let data = message.answers.iter().map(|record| match &record.data {
        RData::A(a) => a.to_string(),
        RData::AAAA(a) => a.to_string(),
        RData::PTR(name) => name.to_string(),
        other => format!("{other:?}"),
    });
    let mut words: Vec<String> = data.collect();
    words.sort();
    words.insert(0, format!("{:?}", message.metadata.response_code));
    words.join(" ")
}

/// Resolves a name over UDP.
pub(crate) async fn lookup(from: &Namespace, name: &str, kind: RecordType) -> String {
    let socket = socket(from);
    socket.send_to(&question(name, kind), NAMESERVER).await.unwrap();
    let mut answer = [0; 4096];
    let answered = tokio::time::timeout(DEADLINE, socket.recv_from(&mut answer)).await;
    let (length, by) = answered
        .unwrap_or_else(|_elapsed| panic!("no answer for {name}"))
        .unwrap();
    assert_eq!(by, NAMESERVER);
    describe(&answer[..length])
}

pub(crate) async fn lookup_a(from: &Namespace, name: &str) -> String {
    lookup(from, name, RecordType::A).await
}

/// Opens a UDP socket in a namespace.
pub(crate) fn socket(from: &Namespace) -> UdpSocket {
    let socket = from
        .enter(|| std::net::UdpSocket::bind("0.0.0.0:0"))
        .unwrap()
        .unwrap();
    socket.set_nonblocking(true).unwrap();
    UdpSocket::from_std(socket).unwrap()
}

/// Resolves a name over TCP.
pub(crate) async fn lookup_tcp(from: &Namespace, name: &str, kind: RecordType) -> io::Result<String> {
    let socket = from.enter(TcpSocket::new_v4).unwrap()?;
    let mut stream = socket.connect(NAMESERVER).await?;
    let answer = tokio::time::timeout(DEADLINE, exchange(&mut stream, &question(name, kind))).await??;
    Ok(describe(&answer))
}

async fn exchange(stream: &mut TcpStream, question: &[u8]) -> io::Result<Vec<u8>> {
    write_message(stream, question).await?;
    read_message(stream).await
}

pub(crate) async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_u16(u16::try_from(message.len()).unwrap()).await?;
    stream.write_all(message).await
}

pub(crate) async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// A mock upstream resolver that counts queries and returns one address for all names.
#[derive(Clone, Default)]
pub(crate) struct Resolver {
    pub(crate) queries: Rc<Cell<usize>>,
}

impl Resolver {
    /// Starts a resolver that returns `answer`. If `long` is set, its UDP responses are truncated.
    pub(crate) fn start(namespace: &Namespace, address: Ipv4Addr, answer: Ipv4Addr, long: bool) -> Self {
        let resolver = Self::default();
        let (udp, tcp) = listen(namespace, address);
        let queries = Rc::clone(&resolver.queries);
        tokio::task::spawn_local(async move {
            let mut question = [0; 4096];
            while let Ok((length, from)) = udp.recv_from(&mut question).await {
                queries.set(queries.get() + 1);
                let reply = reply(&question[..length], answer, long);
                let _sent = udp.send_to(&reply, from).await;
            }
        });
        let queries = Rc::clone(&resolver.queries);
        tokio::task::spawn_local(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                queries.set(queries.get() + 1);
                let mut question = vec![0; usize::from(stream.read_u16().await.unwrap())];
                stream.read_exact(&mut question).await.unwrap();
                let reply = reply(&question, answer, false);
                stream
                    .write_u16(u16::try_from(reply.len()).unwrap())
                    .await
                    .unwrap();
                stream.write_all(&reply).await.unwrap();
            }
        });
        resolver
    }

    /// Starts a resolver that responds only once it has received `count` queries over UDP, or that many over
    /// TCP.
    pub(crate) fn batching(namespace: &Namespace, address: Ipv4Addr, answer: Ipv4Addr, count: usize) {
        let (udp, tcp) = listen(namespace, address);
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&udp, 4 << 20).unwrap();
        rustix::net::listen(&tcp, 1024).unwrap();
        tokio::task::spawn_local(async move {
            let mut replies = std::collections::BTreeMap::new();
            let mut query = [0; 512];
            while replies.len() < count {
                let (length, from) = udp.recv_from(&mut query).await.unwrap();
                replies.insert(from, reply(&query[..length], answer, false));
            }
            for (to, reply) in replies {
                udp.send_to(&reply, to).await.unwrap();
            }
        });
        tokio::task::spawn_local(async move {
            let mut streams = Vec::new();
            while streams.len() < count {
                streams.push(tcp.accept().await.unwrap().0);
            }
            for mut stream in streams {
                let query = read_message(&mut stream).await.unwrap();
                write_message(&mut stream, &reply(&query, answer, false))
                    .await
                    .unwrap();
            }
        });
    }

    /// Binds a resolver that never responds.
    pub(crate) fn silent(namespace: &Namespace, address: Ipv4Addr) -> std::net::UdpSocket {
        namespace
            .enter(|| std::net::UdpSocket::bind((address, 53)).unwrap())
            .unwrap()
    }
}

fn listen(namespace: &Namespace, address: Ipv4Addr) -> (UdpSocket, TcpListener) {
    let at = SocketAddr::from((address, 53));
    let udp = namespace
        .enter(|| std::net::UdpSocket::bind(at))
        .unwrap()
        .unwrap();
    let tcp = namespace
        .enter(|| std::net::TcpListener::bind(at))
        .unwrap()
        .unwrap();
    udp.set_nonblocking(true).unwrap();
    tcp.set_nonblocking(true).unwrap();
    (
        UdpSocket::from_std(udp).unwrap(),
        TcpListener::from_std(tcp).unwrap(),
    )
}

fn reply(question: &[u8], answer: Ipv4Addr, cut: bool) -> Vec<u8> {
    let mut reply = Message::from_vec(question).unwrap().into_response();
    if cut {
        reply.metadata.truncation = true;
    } else {
        let name = reply.queries[0].name.clone();
        reply.add_answer(Record::from_rdata(name, 60, RData::A(A(answer))));
    }
    reply.to_vec().unwrap()
}

/// Bind-mounts a file over `/etc/resolv.conf` in the test's mount namespace.
pub(crate) fn resolv_conf(dir: &Path, text: &str) {
    let file = dir.join("resolv.conf");
    let mounted = file.exists();
    std::fs::write(&file, text).unwrap();
    if !mounted {
        rustix::mount::mount_bind(&file, "/etc/resolv.conf").unwrap();
    }
}
