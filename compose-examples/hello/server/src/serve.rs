//! The example server: HTTP/1.1 with keep-alive, and UDP, on the same port.
//!
//! On shutdown it drains connections, as a server behind a load balancer should: the next request on each
//! connection gets a response with `Connection: close`.

use crate::{fetch, hostname, print_error, print_line};
use std::{
    error::Error,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc::Receiver,
    },
    thread,
    time::Duration,
};

/// Maximum size in bytes of the request line and headers. A larger request closes the connection.
const MAX_REQUEST: u64 = 8 * 1024;

/// Connections that are idle for this long are closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long shutdown waits for open connections. Well below a container's stop grace period.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks the number of open connections.
#[derive(Default)]
struct Clients {
    count: Mutex<usize>,
    closed: Condvar,
    is_draining: AtomicBool,
}

/// An open connection, counted in `Clients` until dropped.
struct Client(Arc<Clients>);

/// The parts of an HTTP request that the server uses.
struct Request {
    line: String,
    keep_alive: bool,
}

/// Responds to every request with a greeting that names this host and the client, until shutdown.
pub(crate) fn serve(address: &str, shutdown: &Receiver<()>) -> Result<(), Box<dyn Error>> {
    let failed = |error| format!("cannot listen on {address}: {error}");
    let listener = listen(address).map_err(failed)?;
    let local_addr = listener.local_addr()?;
    let datagrams = UdpSocket::bind(local_addr).map_err(failed)?;
    thread::Builder::new().spawn(move || serve_udp(&datagrams))?;
    let clients = Arc::<Clients>::default();
    let accepting = Arc::clone(&clients);
    thread::Builder::new().spawn(move || accept(&listener, &accepting))?;
    print_line(&format!("serving on {local_addr}"));
    shutdown.recv()?;
    clients.is_draining.store(true, Ordering::SeqCst);
    // Send a request to this server itself. Connections are accepted in order, so once it completes, all
    // earlier connections have been counted.
    fetch(&local_addr.to_string(), "")?;
    clients.wait_until_drained();
    print_line("ended");
    Ok(())
}

/// Binds a TCP listener. A bare `:PORT` binds a dual-stack socket, or IPv4 only if IPv6 is unavailable.
fn listen(address: &str) -> io::Result<TcpListener> {
    if !address.starts_with(':') {
        return TcpListener::bind(address);
    }
    TcpListener::bind(format!("[::]{address}")).or_else(|_| TcpListener::bind(format!("0.0.0.0{address}")))
}

fn accept(listener: &TcpListener, clients: &Arc<Clients>) {
    for stream in listener.incoming() {
        let client = Client::new(clients);
        let served = stream.and_then(|stream| thread::Builder::new().spawn(move || client.serve(&stream)));
        if let Err(error) = served {
            print_error(&format!("cannot serve a connection: {error}"));
        }
    }
}

impl Clients {
    fn count(&self) -> MutexGuard<'_, usize> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_until_drained(&self) {
        drop(
            self.closed
                .wait_timeout_while(self.count(), DRAIN_TIMEOUT, |count| *count > 0),
        );
    }
}

impl Client {
    fn new(clients: &Arc<Clients>) -> Self {
        *clients.count() += 1;
        Self(Arc::clone(clients))
    }

    fn serve(&self, stream: &TcpStream) {
        if let Err(error) = self.serve_requests(stream) {
            print_error(&format!("request failed: {error}"));
        }
    }

    fn serve_requests(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let body = greeting(stream.peer_addr()?);
        let mut reader = BufReader::new(stream);
        while let Some(request) = Request::read(&mut reader)? {
            let keep_alive = request.keep_alive && !self.0.is_draining.load(Ordering::SeqCst);
            let connection = if keep_alive { "keep-alive" } else { "close" };
            let response = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: {connection}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes())?;
            print_line(&request.line);
            if !keep_alive {
                break;
            }
        }
        Ok(())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        *self.0.count() -= 1;
        self.0.closed.notify_all();
    }
}

impl Request {
    /// Reads the next request. Returns `None` if the client has closed the connection.
    fn read(reader: &mut impl BufRead) -> io::Result<Option<Self>> {
        let mut lines = reader.take(MAX_REQUEST).lines();
        let Some(line) = lines.next().transpose()? else {
            return Ok(None);
        };
        let mut keep_alive = line.ends_with("HTTP/1.1");
        loop {
            let header = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
            if header.is_empty() {
                break;
            }
            let header = header.to_ascii_lowercase();
            // Bodies are not parsed, so a connection cannot be reused after a request that has one.
            let has_body = header.starts_with("content-length:") || header.starts_with("transfer-encoding:");
            keep_alive &= !has_body && header != "connection: close";
        }
        Ok(Some(Self { line, keep_alive }))
    }
}

/// Replies to every datagram with a greeting, ignoring its content.
fn serve_udp(socket: &UdpSocket) {
    let mut ignored = [0; 16];
    loop {
        let result = socket
            .recv_from(&mut ignored)
            .and_then(|(_, peer)| socket.send_to(greeting(peer).as_bytes(), peer));
        if let Err(error) = result {
            print_error(&format!("datagram failed: {error}"));
        }
    }
}

fn greeting(peer: SocketAddr) -> String {
    format!("hello from {} to {}\n", hostname(), peer.ip().to_canonical())
}
