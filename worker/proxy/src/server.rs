//! Accepts connections, and serves HTTP/1 and HTTP/2 on them.

use crate::{
    client::{Client, FIRST_REQUEST_TIMEOUT},
    control::Proxy,
    handler,
    peer::Peer,
    proxy_protocol, tls,
};
use hyper::{
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::{net::sockopt, stdio};
use std::{fs::File, io, os::fd::BorrowedFd, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

/// Maximum size of the headers of a request or a response, and of a connection's buffer.
pub(crate) const MAX_HEADER_BYTES: u32 = 64 << 10;

/// The pause after a failure to accept, which usually means that no file descriptor is free.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Further connections wait in the kernel.
const MAX_CONNECTIONS: u32 = 20_000;

/// Concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 128;

/// HTTP/2's receive windows. A task that does not read an upload blocks only a part of the connection's.
pub(crate) const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;

/// How long a retired proxy waits for its last connections.
const MAX_RETIREMENT: Duration = Duration::from_secs(3600);

/// The time for the last words on a connection that has timed out.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The silence after which TCP probes a client, so that the WebSockets of vanished clients end.
const KEEPALIVE: Duration = Duration::from_secs(60);

const REQUEST_TIMEOUT: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// Serves until the proxy has retired and its connections have ended.
pub(crate) async fn run(proxy: Arc<Proxy>) -> io::Result<()> {
    let http = listener(stdio::stdin())?;
    let https = listener(stdio::stdout())?;
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS as usize));
    let acceptor = tls::acceptor(Arc::clone(&proxy)).map_err(io::Error::other)?;
    let serving = async {
        proxy.configured.cancelled().await;
        tokio::join!(
            accept(&proxy, http, None, &permits),
            accept(&proxy, https, Some(acceptor), &permits)
        )
    };
    proxy.retiring.run_until_cancelled(serving).await;
    let null = File::open("/dev/null")?;
    stdio::dup2_stdin(&null)?;
    stdio::dup2_stdout(&null)?;
    drop(timeout(MAX_RETIREMENT, permits.acquire_many(MAX_CONNECTIONS)).await);
    Ok(())
}

fn listener(socket: BorrowedFd<'_>) -> io::Result<TcpListener> {
    // Accepted connections inherit these options.
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE)?;
    let listener = std::net::TcpListener::from(socket.try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn accept(
    proxy: &Arc<Proxy>,
    listener: TcpListener,
    acceptor: Option<TlsAcceptor>,
    permits: &Arc<Semaphore>,
) {
    while let Ok(permit) = Arc::clone(permits).acquire_owned().await {
        match listener.accept().await {
            Ok((mut stream, peer)) => {
                let proxy = Arc::clone(proxy);
                let acceptor = acceptor.clone();
                tokio::spawn(async move {
                    let mut address = peer.ip().to_canonical();
                    let mut had_tls = false;
                    if proxy
                        .table()
                        .config
                        .settings
                        .options
                        .proxy_protocol
                        .iter()
                        .any(|it| it.contains(&address))
                    {
                        (address, had_tls) =
                            timeout(FIRST_REQUEST_TIMEOUT, proxy_protocol::read(&mut stream, address))
                                .await
                                .ok()??;
                    }
                    let peer = Peer::new(peer.ip(), stream.local_addr().ok().map(|own| own.ip()));
                    negotiate(
                        Arc::new(Client::new(
                            proxy,
                            (peer, address),
                            had_tls || acceptor.is_some(),
                            permit,
                        )),
                        stream,
                        acceptor,
                    )
                    .await
                });
            }
            Err(_exhausted) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Selects the protocol and serves the connection. The futures are boxed so that only one of them takes memory.
async fn negotiate(client: Arc<Client>, stream: TcpStream, acceptor: Option<TlsAcceptor>) -> Option<()> {
    if let Some(acceptor) = acceptor {
        let stream = client
            .unless_silent(Box::pin(
                tls::LOCAL_ADDRESS.scope(stream.local_addr().ok()?.ip(), acceptor.accept(stream)),
            ))
            .await?
            .ok()?;
        return match stream.get_ref().1.alpn_protocol() {
            Some(b"h2") => Box::pin(serve_http2(&client, Box::new(stream))).await,
            _ => Box::pin(serve_http1(&client, Box::new(stream))).await,
        };
    }
    let mut start = [0; 4];
    client.unless_silent(stream.peek(&mut start)).await?.ok()?;
    match &start {
        b"PRI " => Box::pin(serve_http2(&client, stream)).await,
        _ => Box::pin(serve_http1(&client, stream)).await,
    }
}

/// Serves HTTP/1. A retiring proxy does not close an idle connection, since a request may be on its way. It asks
/// the client to close it in the next response.
async fn serve_http1(
    client: &Arc<Client>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Option<()> {
    let service = service_fn(|request| handler::handle(Arc::clone(client), request));
    let mut connection = http1::Builder::new()
        .max_buf_size(MAX_HEADER_BYTES as usize)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    if client.unless_silent(&mut connection).await.is_some() || !client.is_idle() {
        return None;
    }
    let parts = connection.into_parts()?;
    let mut stream = parts.io.into_inner();
    let response = if parts.read_buf.is_empty() {
        &[]
    } else {
        REQUEST_TIMEOUT
    };
    let close = async {
        stream.write_all(response).await?;
        stream.shutdown().await
    };
    timeout(CLOSE_TIMEOUT, close).await.ok()?.ok()
}

async fn serve_http2(
    client: &Arc<Client>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Option<()> {
    let service = service_fn(|request| handler::handle(Arc::clone(client), request));
    let mut connection = pin!(
        http2::Builder::new(TokioExecutor::new())
            .max_header_list_size(MAX_HEADER_BYTES)
            .max_concurrent_streams(MAX_STREAMS)
            .max_send_buf_size(MAX_HEADER_BYTES as usize)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .serve_connection(TokioIo::new(stream), service)
    );
    if let Some(Some(result)) = client
        .closing
        .run_until_cancelled(client.unless_silent(connection.as_mut()))
        .await
    {
        return result.ok();
    }
    connection.as_mut().graceful_shutdown();
    client.deadline.extend(CLOSE_TIMEOUT);
    client.unless_silent(connection).await?.ok()
}
