//! One connection to `shoal-net`: a hello exchange, then requests and replies.
//!
//! Handles framing and hang detection, not the meaning of messages.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::timeout::with_hang_timeout;
use crate::message::{FrameDecoder, Reply, Request, VERSION, encode_frame};

/// Upper bound for the hello reply, whose format is fixed and takes at most eleven bytes.
const MAX_HELLO_LEN: usize = 64;

#[derive(Debug)]
pub(super) struct ProcessConnection {
    stream: UnixStream,
    frames: FrameDecoder,
    pid: u32,
    version: u32,
}

impl ProcessConnection {
    /// Connects and exchanges hellos. The timeout is extended while one of the processes in `pids` is busy.
    pub(super) async fn open(socket: &Path, pids: &[u32]) -> io::Result<Self> {
        let greeting = async {
            let stream = UnixStream::connect(socket).await?;
            let mut link = Self {
                stream,
                frames: FrameDecoder::default(),
                pid: 0,
                version: 0,
            };
            let hello = encode_frame(&Request::Hello { version: VERSION })?;
            link.stream.write_all(&hello).await?;
            match link.read_hello().await? {
                Reply::Hello { version, pid } => Ok(Self { pid, version, ..link }),
                other => Err(io::Error::other(format!("expected a hello, found {other:?}"))),
            }
        };
        with_hang_timeout(pids, greeting).await
    }

    /// Returns the PID of the process.
    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the protocol version of the process.
    pub(super) fn version(&self) -> u32 {
        self.version
    }

    /// Reads the hello reply and no byte more. During a handover, the bytes that follow are for the
    /// successor, which shares this socket.
    async fn read_hello(&mut self) -> io::Result<Reply> {
        let mut header = [0; 4];
        self.stream.read_exact(&mut header).await?;
        let length = usize::try_from(u32::from_le_bytes(header)).unwrap_or(usize::MAX);
        if length > MAX_HELLO_LEN {
            return Err(io::Error::other(format!(
                "expected a hello, found a frame of {length} bytes"
            )));
        }
        let mut reply = [0; MAX_HELLO_LEN];
        self.stream.read_exact(&mut reply[..length]).await?;
        let input = self.frames.input();
        input.extend_from_slice(&header);
        input.extend_from_slice(&reply[..length]);
        let reply = self.frames.take()?;
        reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Receives the next reply. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.frames.take()? {
                return Ok(reply);
            }
            if self.stream.read_buf(self.frames.input()).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed"));
            }
        }
    }

    /// Receives the next reply, or fails if the process hangs.
    pub(super) async fn next_with_timeout(&mut self) -> io::Result<Reply> {
        with_hang_timeout(&[self.pid], self.next()).await
    }

    /// Sends a request, or fails if the process hangs. After an error the connection is unusable.
    pub(super) async fn send(&mut self, request: &Request) -> io::Result<()> {
        let bytes = encode_frame(request)?;
        let sent = async { self.stream.write_all(&bytes).await };
        with_hang_timeout(&[self.pid], sent).await
    }

    /// Duplicates the socket, for a successor to read from.
    pub(super) fn descriptor(&self) -> io::Result<OwnedFd> {
        self.stream.as_fd().try_clone_to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::ProcessConnection;
    use crate::message::{Reply, VERSION, encode_frame};
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::{UnixListener, UnixStream};

    #[tokio::test]
    async fn reads_only_the_hello() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let opened = tokio::spawn(async move { ProcessConnection::open(&path, &[]).await });
        let (mut server, _) = tokio::task::spawn_blocking(move || listener.accept())
            .await
            .unwrap()
            .unwrap();
        let hello = Reply::Hello {
            version: VERSION,
            pid: 7,
        };
        let after = encode_frame(&Reply::Taken(Vec::new())).unwrap();
        let both = [encode_frame(&hello).unwrap(), after.clone()].concat();
        server.write_all(&both).unwrap();
        let link = opened.await.unwrap().unwrap();
        assert_eq!((link.pid(), link.version()), (7, VERSION));
        let mut rest = UnixStream::from(link.descriptor().unwrap());
        rest.set_nonblocking(true).unwrap();
        let mut found = vec![0; 100];
        let length = rest.read(&mut found).unwrap();
        assert_eq!(found[..length], after);
    }
}
