//! A handle to a network namespace, for opening sockets and sending requests from it.
//!
//! A socket stays in the namespace where it was created, so a thread enters only to create one.

use crate::dns;
use anyhow::{Context, Result, bail, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::{
    fs::File,
    io::{BufRead, BufReader, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsFd,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// Timeout for a response. All traffic is local, so one that takes longer is lost.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Upper bound on the size of any response in a test.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;

/// Longer than the DNS forwarder's own timeout.
const SLOW_DNS_TIMEOUT: Duration = Duration::from_secs(15);

/// Address of a container's DNS resolver.
pub const RESOLVER: &str = "127.0.0.11:53";

#[derive(Debug)]
pub struct Netns {
    file: File,
}

impl Netns {
    /// Opens the network namespace of a process.
    pub fn from_pid(pid: &str) -> Result<Self> {
        let path = format!("/proc/{pid}/ns/net");
        let file = File::open(&path).with_context(|| path.clone())?;
        Ok(Self { file })
    }

    /// Opens the network namespace that is bind-mounted at `path`.
    pub fn mounted(path: &Path) -> Result<Self> {
        let file = File::open(path).with_context(|| path.display().to_string())?;
        Ok(Self { file })
    }

    /// Returns another handle to the same namespace.
    pub fn try_clone(&self) -> Result<Self> {
        let file = self.file.try_clone()?;
        Ok(Self { file })
    }

    /// Runs `work` on a new thread in the namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        thread::scope(|scope| {
            let entered = scope.spawn(|| {
                move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))?;
                Ok(work())
            });
            entered.join().unwrap_or_else(|_| bail!("the thread panicked"))
        })
    }

    /// Opens a TCP connection with connect, read and write timeouts.
    pub fn connect(&self, to: &str) -> Result<TcpStream> {
        let address: SocketAddr = to.parse().with_context(|| to.to_owned())?;
        let stream = self
            .inside(|| TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT))?
            .with_context(|| format!("no connection to {to}"))?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(stream)
    }

    /// Returns the body of `GET /`.
    pub fn get(&self, to: &str) -> Result<String> {
        get_over(self.connect(to)?).with_context(|| format!("GET from {to}"))
    }

    /// Sends a datagram and returns the reply.
    pub fn request_udp(&self, to: &str) -> Result<String> {
        let response = self.datagram(to, b"who are you?", RESPONSE_TIMEOUT)?;
        Ok(String::from_utf8(response)?)
    }

    fn datagram(&self, to: &str, query: &[u8], timeout: Duration) -> Result<Vec<u8>> {
        let address: SocketAddr = to.parse().with_context(|| to.to_owned())?;
        let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = self.inside(|| UdpSocket::bind(any))??;
        socket.set_read_timeout(Some(timeout))?;
        // Accept replies only from the queried address.
        socket.connect(address)?;
        socket.send(query)?;
        let mut response = vec![0; usize::try_from(MAX_RESPONSE_BYTES)?];
        let length = socket
            .recv(&mut response)
            .with_context(|| format!("no response from {to}"))?;
        response.truncate(length);
        Ok(response)
    }

    /// Runs a program in the namespace, which must succeed.
    pub fn run(&self, program: &str, args: &str) -> Result<String> {
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).stdin(Stdio::null());
        let output = self.inside(|| command.output())??;
        ensure!(
            output.status.success(),
            "{program} {args}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Returns the namespace's global addresses.
    pub fn addresses(&self) -> Result<Vec<IpAddr>> {
        let listed = self.run("ip", "-o addr show scope global")?;
        let prefixes = listed.lines().filter_map(|line| line.split_whitespace().nth(3));
        prefixes
            .map(|prefix| Ok(prefix.split('/').next().unwrap_or(prefix).parse()?))
            .collect()
    }

    /// Floods the resolver with queries for `time`, discarding the responses. Returns the number sent.
    pub fn flood_dns(&self, name: &str, time: Duration) -> Result<u32> {
        let query = dns::dns_query(name, dns::A)?;
        let socket = self.inside(|| UdpSocket::bind("0.0.0.0:0"))??;
        socket.connect(RESOLVER)?;
        socket.set_nonblocking(true)?;
        let started = Instant::now();
        let mut sent = 0;
        while started.elapsed() < time {
            // Sends are expected to fail when the queue is full.
            sent += u32::from(socket.send(&query).is_ok());
            while socket.recv(&mut [0; 512]).is_ok() {}
        }
        Ok(sent)
    }

    /// Resolves a name through the container's resolver. An unknown name yields an empty list.
    pub fn lookup(&self, name: &str) -> Result<Vec<IpAddr>> {
        let mut found = Vec::new();
        for kind in [dns::A, dns::AAAA] {
            let response = self.datagram(RESOLVER, &dns::dns_query(name, kind)?, RESPONSE_TIMEOUT)?;
            let response = dns::parse_response(&response)?;
            ensure!(
                [dns::NO_ERROR, dns::NXDOMAIN].contains(&response.code),
                "{name}: code {}",
                response.code
            );
            found.extend(response.addresses);
        }
        found.sort();
        Ok(found)
    }

    /// Returns the response code of one query. Waits longer than the forwarder does.
    pub fn lookup_code(&self, name: &str) -> Result<u8> {
        let response = self.datagram(RESOLVER, &dns::dns_query(name, dns::A)?, SLOW_DNS_TIMEOUT)?;
        Ok(dns::parse_response(&response)?.code)
    }

    /// Starts an HTTP server that responds with the client's IP address.
    pub fn serve_client_address(&self, port: u16) -> Result<()> {
        self.listen(&format!("[::]:{port}"), |stream| {
            // Ignore clients that disconnect.
            drop(respond_with_client_address(&stream));
        })
    }

    /// Passes every connection to `serve`, until the test process exits.
    pub fn listen(&self, on: &str, serve: impl Fn(TcpStream) + Send + 'static) -> Result<()> {
        let address: SocketAddr = on.parse()?;
        let listener = self
            .inside(|| TcpListener::bind(address))?
            .with_context(|| on.to_owned())?;
        thread::spawn(move || listener.incoming().flatten().for_each(serve));
        Ok(())
    }

    /// Starts a DNS server with only these records.
    pub fn serve_dns(&self, on: &str, names: &[(&str, &str)]) -> Result<()> {
        let address: SocketAddr = on.parse()?;
        let socket = self
            .inside(|| UdpSocket::bind(address))?
            .with_context(|| on.to_owned())?;
        let names = names
            .iter()
            .map(|(name, address)| Ok(((*name).to_owned(), address.parse()?)))
            .collect::<Result<Vec<(String, IpAddr)>>>()?;
        thread::spawn(move || {
            let mut query = [0; 1500];
            while let Ok((length, from)) = socket.recv_from(&mut query) {
                if let Ok(response) = dns::serve(&query[..length], &names) {
                    // The client may be gone.
                    drop(socket.send_to(&response, from));
                }
            }
        });
        Ok(())
    }
}

fn respond_with_client_address(mut stream: &TcpStream) -> Result<()> {
    let peer = stream.peer_addr()?.ip().to_canonical().to_string();
    let mut lines = BufReader::new(stream).lines();
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let length = peer.len();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{peer}"
    )?;
    Ok(())
}

/// Sends `GET /` over an open connection.
pub fn get_over(mut stream: TcpStream) -> Result<String> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    ensure!(
        head.split(' ').nth(1) == Some("200"),
        "unexpected response {head:?}"
    );
    Ok(body.trim_end().to_owned())
}

/// Checks that a connection to an echo server is still alive.
pub fn echo_over(stream: &mut TcpStream, message: &str) -> Result<()> {
    stream.write_all(message.as_bytes())?;
    let mut received = vec![0; message.len()];
    stream.read_exact(&mut received).context("no echo")?;
    ensure!(received == message.as_bytes(), "{received:?}");
    Ok(())
}
