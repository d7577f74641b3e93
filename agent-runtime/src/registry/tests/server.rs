//! An HTTP server on loopback whose answers a test decides, one request at a time.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// A request as it came.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) method: String,
    /// Path and query.
    pub(super) path: String,
    pub(super) authorization: Option<String>,
    /// The value of `Content-Length`.
    pub(super) length: Option<usize>,
    pub(super) body: String,
    /// How often the path was asked for, this time included.
    pub(super) count: usize,
}

/// Status, further header lines, and body.
pub(super) struct Answer(pub(super) u16, pub(super) Vec<String>, pub(super) Vec<u8>);

type Seen = Arc<Mutex<Vec<Request>>>;

pub(super) struct Server {
    pub(super) address: String,
    seen: Seen,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    /// `answer` gets the server's own address with each request.
    pub(super) async fn start(answer: impl Fn(&str, &Request) -> Answer + Send + Sync + 'static) -> Self {
        Self::start_as(None, answer).await
    }

    /// One that speaks TLS.
    pub(super) async fn start_secure(
        tls: rustls::ServerConfig,
        answer: impl Fn(&str, &Request) -> Answer + Send + Sync + 'static,
    ) -> Self {
        Self::start_as(Some(TlsAcceptor::from(Arc::new(tls))), answer).await
    }

    async fn start_as(
        tls: Option<TlsAcceptor>,
        answer: impl Fn(&str, &Request) -> Answer + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address").to_string();
        let (seen, answer): (Seen, _) = (Arc::default(), Arc::new(answer));
        let (requests, own) = (Arc::clone(&seen), address.clone());
        let task = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (requests, answer, own) = (Arc::clone(&requests), Arc::clone(&answer), own.clone());
                let tls = tls.clone();
                tokio::spawn(async move {
                    accept(socket, tls, &requests, |request| answer(&own, request)).await;
                });
            }
        });
        Self { address, seen, task }
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.seen.lock().expect("lock").clone()
    }
}

async fn accept(
    socket: TcpStream,
    tls: Option<TlsAcceptor>,
    seen: &Seen,
    answer: impl Fn(&Request) -> Answer,
) {
    let Some(tls) = tls else {
        // A client that hangs up is its own business.
        return drop(serve(socket, seen, answer).await);
    };
    match tls.accept(socket).into_fallible().await {
        Ok(socket) => drop(serve(socket, seen, answer).await),
        Err((_, socket)) => hang_up(socket).await,
    }
}

/// Ends a connection so that the other side reads why: with bytes left unread the kernel would reset it.
async fn hang_up(mut socket: TcpStream) {
    drop(socket.shutdown().await);
    drop(tokio::io::copy(&mut socket, &mut tokio::io::sink()).await);
}

/// Reads a request up to its body. Like real servers, fails at once on a TLS handshake.
pub(super) async fn read_head(socket: &mut (impl AsyncRead + Unpin)) -> std::io::Result<String> {
    let mut head = vec![socket.read_u8().await?];
    if !head[0].is_ascii_alphabetic() {
        return Err(std::io::ErrorKind::InvalidData.into());
    }
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

async fn serve(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    seen: &Seen,
    answer: impl Fn(&Request) -> Answer,
) -> std::io::Result<()> {
    let head = read_head(&mut socket).await?;
    let header = |name: &str| {
        let mut lines = head.lines().filter_map(|line| line.split_once(": "));
        lines
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.to_owned())
    };
    let length = header("content-length").map(|length| length.parse().expect("length"));
    let mut body = vec![0; length.unwrap_or(0)];
    socket.read_exact(&mut body).await?;
    let mut words = head.split(' ').map(str::to_owned);
    let mut request = Request {
        method: words.next().expect("method"),
        path: words.next().expect("path"),
        authorization: header("authorization"),
        length,
        body: String::from_utf8_lossy(&body).into_owned(),
        count: 1,
    };
    {
        let mut seen = seen.lock().expect("lock");
        request.count += seen.iter().filter(|known| known.path == request.path).count();
        seen.push(request.clone());
    }
    let Answer(status, headers, body) = answer(&request);
    let headers: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
    let length = body.len();
    let start =
        format!("HTTP/1.1 {status} x\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n");
    socket.write_all(start.as_bytes()).await?;
    if request.method != "HEAD" {
        socket.write_all(&body).await?;
    }
    socket.shutdown().await
}
