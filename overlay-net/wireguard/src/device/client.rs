//! A non-blocking UAPI connection, so that a slow client cannot stall the device.

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;

use crate::uapi::{MAX_REQUEST_LEN, Request};

/// Size of one read.
const READ_LEN: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Client {
    stream: UnixStream,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Whether the client has closed its sending side.
    ended: bool,
}

impl Client {
    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            input: Vec::new(),
            output: Vec::new(),
            ended: false,
        })
    }

    /// Returns the descriptor and events to poll for.
    pub(super) fn poll(&self) -> PollFd<'_> {
        let flags = if self.output.is_empty() {
            PollFlags::IN
        } else {
            PollFlags::OUT
        };
        PollFd::from_borrowed_fd(self.stream.as_fd(), flags)
    }

    /// Reads requests and writes responses. Returns false when the connection is finished. Reads more only
    /// after the pending responses are written.
    pub(super) fn serve(&mut self, mut answer: impl FnMut(Request) -> io::Result<String>) -> bool {
        if !self.write() {
            return false;
        }
        while self.output.is_empty() && !self.ended {
            let mut part = [0; READ_LEN];
            match self.stream.read(&mut part) {
                Ok(0) => self.ended = true,
                Ok(length) => self.input.extend_from_slice(&part[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_gone) => return false,
            }
            while let Some(end) = self.input.windows(2).position(|pair| pair == b"\n\n") {
                let request: Vec<u8> = self.input.drain(..end + 2).collect();
                let text = String::from_utf8_lossy(&request[..end]);
                let answered = match Request::parse(&text) {
                    Ok(request) => answer(request),
                    Err(error) => Err(io::Error::new(io::ErrorKind::InvalidInput, error)),
                };
                self.output.extend(reply(answered).into_bytes());
            }
            if self.input.len() > MAX_REQUEST_LEN || !self.write() {
                return false;
            }
        }
        !(self.ended && self.output.is_empty())
    }

    /// Writes as much pending output as possible. Returns false if the client is gone.
    fn write(&mut self) -> bool {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(length) => drop(self.output.drain(..length)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(_gone) => return false,
            }
        }
        true
    }
}

/// Appends the `errno` line to a response. Errors are negative, as in wireguard-go and as `wg` expects.
fn reply(answered: io::Result<String>) -> String {
    match answered {
        Ok(text) => format!("{text}errno=0\n\n"),
        Err(error) => {
            tracing::warn!(%error, "rejected a UAPI request");
            let errno = Errno::from_io_error(&error).unwrap_or(Errno::INVAL);
            format!("errno={}\n\n", -errno.raw_os_error())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Client;
    use crate::uapi::{MAX_REQUEST_LEN, Request};
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;

    fn answer(request: Request) -> std::io::Result<String> {
        match request {
            Request::Get => Ok("listen_port=7\n".to_owned()),
            Request::Set(settings) => Ok(format!("peers={}\n", settings.peers.len())),
        }
    }

    #[test]
    fn handles_fragmented_requests_in_order() {
        let (mut here, there) = UnixStream::pair().unwrap();
        let mut client = Client::new(there).unwrap();
        for byte in b"get=1\n\nset=1\nnonsense=1\n\nget=1\n\nget" {
            here.write_all(&[*byte]).unwrap();
            assert!(client.serve(answer));
        }
        here.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(!client.serve(answer));
        drop(client);
        let mut text = String::new();
        here.read_to_string(&mut text).unwrap();
        let one = "listen_port=7\nerrno=0\n\n";
        assert_eq!(text, format!("{one}errno=-22\n\n{one}"));
    }

    #[test]
    fn drops_oversized_request_and_does_not_block_on_slow_reader() {
        let (mut here, there) = UnixStream::pair().unwrap();
        let mut client = Client::new(there).unwrap();
        let part = [b'a'; 4096];
        let mut sent = 0;
        while client.serve(answer) {
            here.write_all(&part).unwrap();
            sent += part.len();
            assert!(sent <= MAX_REQUEST_LEN + 2 * part.len());
        }
        let (mut here, there) = UnixStream::pair().unwrap();
        here.set_nonblocking(true).unwrap();
        let mut client = Client::new(there).unwrap();
        // Fill the buffers in both directions.
        while here.write_all(&b"get=1\n\n".repeat(100)).is_ok() {
            assert!(client.serve(answer));
        }
        assert!(client.serve(answer) && !client.output.is_empty());
    }
}
