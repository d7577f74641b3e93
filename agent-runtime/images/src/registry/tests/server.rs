//! A mock HTTP server on loopback whose responses come from a test's closure.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// A request that the server received.
#[derive(Debug, Clone)]
pub(super) struct MockRequest {
    pub(super) method: String,
    /// Path and query.
    pub(super) path: String,
    pub(super) authorization: Option<String>,
    /// The value of `Content-Length`.
    pub(super) length: Option<usize>,
    pub(super) body: String,
    /// Number of requests for this path so far, including this one.
    pub(super) count: usize,
}

/// Status, additional header lines and body.
pub(super) struct MockResponse(pub(super) u16, pub(super) Vec<String>, pub(super) Vec<u8>);

type RequestLog = Arc<Mutex<Vec<MockRequest>>>;

pub(super) struct MockServer {
    pub(super) address: String,
    seen: RequestLog,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for MockServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl MockServer {
    /// Starts a server. `handler` receives the server's address and each request.
    pub(super) async fn start(
        handler: impl Fn(&str, &MockRequest) -> MockResponse + Send + Sync + 'static,
    ) -> Self {
        Self::start_as(None, handler).await
    }

    /// Starts a TLS server.
    pub(super) async fn start_tls(
        tls: rustls::ServerConfig,
        handler: impl Fn(&str, &MockRequest) -> MockResponse + Send + Sync + 'static,
    ) -> Self {
        Self::start_as(Some(TlsAcceptor::from(Arc::new(tls))), handler).await
    }

    async fn start_as(
        tls: Option<TlsAcceptor>,
        handler: impl Fn(&str, &MockRequest) -> MockResponse + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address").to_string();
        let seen: RequestLog = Arc::default();
        let handler = Arc::new(handler);
        let requests = Arc::clone(&seen);
        let own_address = address.clone();
        let task = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let requests = Arc::clone(&requests);
                let handler = Arc::clone(&handler);
                let own_address = own_address.clone();
                let tls = tls.clone();
                tokio::spawn(async move {
                    accept(socket, tls, &requests, |request| handler(&own_address, request)).await;
                });
            }
        });
        Self { address, seen, task }
    }

    pub(super) fn requests(&self) -> Vec<MockRequest> {
        self.seen.lock().expect("lock").clone()
    }
}

async fn accept(
    socket: TcpStream,
    tls: Option<TlsAcceptor>,
    seen: &RequestLog,
    handler: impl Fn(&MockRequest) -> MockResponse,
) {
    let Some(tls) = tls else {
        // Ignore errors from a client that disconnects.
        return drop(serve(socket, seen, handler).await);
    };
    match tls.accept(socket).into_fallible().await {
        Ok(socket) => drop(serve(socket, seen, handler).await),
        Err((_, socket)) => hang_up(socket).await,
    }
}

/// Closes a connection gracefully so that the client can read the TLS alert. With unread data, the kernel
/// would send a reset.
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
    seen: &RequestLog,
    handler: impl Fn(&MockRequest) -> MockResponse,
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
    let mut tokens = head.split(' ').map(str::to_owned);
    let mut request = MockRequest {
        method: tokens.next().expect("method"),
        path: tokens.next().expect("path"),
        authorization: header("authorization"),
        length,
        body: String::from_utf8_lossy(&body).into_owned(),
        count: 1,
    };
    {
        let mut seen = seen.lock().expect("lock");
        request.count += seen.iter().filter(|earlier| earlier.path == request.path).count();
        seen.push(request.clone());
    }
    let MockResponse(status, headers, body) = handler(&request);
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
