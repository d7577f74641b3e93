//! Percent-encodes the bytes of a request's URL that Docker accepts as they are and `hyper` rejects.
//!
//! Scripts send `?filters={"health":["unhealthy"]}` unencoded. `hyper` has no hook before it parses a URL, so the
//! stream is rewritten. The scanner follows HTTP's framing and changes only request lines. If it cannot tell where
//! the next request starts, as after an upgrade, it leaves the rest of the connection alone.

use bytes::{Buf, BytesMut};
use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes of a line that are kept. Enough for a chunk's size and for the headers that determine the framing.
const MAX_LINE: usize = 128;

/// A client's connection whose request lines are escaped.
#[derive(Debug)]
pub(super) struct EscapingStream<S> {
    stream: S,
    scanner: Scanner,
    /// Escaped input that has not been read yet. At most three times the size of one read.
    pending: BytesMut,
}

#[derive(Debug, Default)]
struct Scanner {
    state: State,
    /// The start of the current line.
    line: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    RequestLine,
    Headers(Framing),
    /// The number of bytes that remain of a body.
    Body(u64),
    ChunkSize,
    /// The number of bytes that remain of a chunk and its line end.
    Chunk(u64),
    Opaque,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    Length(u64),
    Chunked,
}

impl<S> EscapingStream<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            scanner: Scanner::default(),
            pending: BytesMut::new(),
        }
    }
}

impl Scanner {
    /// Consumes `input` and returns the positions of the bytes to escape.
    fn scan(&mut self, input: &[u8]) -> Vec<usize> {
        let mut positions = Vec::new();
        let mut at = 0;
        while let Some(&byte) = input.get(at) {
            let mut skip = |left: u64| {
                let skipped = usize::try_from(left).unwrap_or(usize::MAX).min(input.len() - at);
                at += skipped;
                left - skipped as u64
            };
            self.state = match self.state {
                State::Opaque => break,
                State::Body(0) => State::RequestLine,
                State::Chunk(0) => State::ChunkSize,
                State::Body(left) => State::Body(skip(left)),
                State::Chunk(left) => State::Chunk(skip(left)),
                state @ (State::RequestLine | State::Headers(_) | State::ChunkSize) => {
                    if state == State::RequestLine && (b"\"#<>`".contains(&byte) || !byte.is_ascii()) {
                        positions.push(at);
                    }
                    at += 1;
                    self.push(byte).unwrap_or(State::Opaque)
                }
            };
        }
        positions
    }

    /// Adds a byte to the line and returns the next state, or `None` if the framing is lost.
    fn push(&mut self, byte: u8) -> Option<State> {
        if byte != b'\n' {
            if self.line.len() < MAX_LINE {
                self.line.push(byte.to_ascii_lowercase());
            }
            return Some(self.state);
        }
        let line = std::mem::take(&mut self.line);
        let text = String::from_utf8_lossy(&line);
        let whole = (line.len() < MAX_LINE).then(|| text.trim());
        match (self.state, text.split_once(':').map(|(name, _)| name)) {
            (State::RequestLine, _) if whole == Some("") => Some(State::RequestLine),
            (State::RequestLine, _) => Some(State::Headers(Framing::Length(0))),
            (State::Headers(Framing::Length(length)), _) if whole == Some("") => Some(State::Body(length)),
            (State::Headers(Framing::Chunked), _) if whole == Some("") => Some(State::ChunkSize),
            (State::Headers(_), Some("upgrade")) => None,
            (State::Headers(_), Some("transfer-encoding")) => Some(State::Headers(Framing::Chunked)),
            (State::Headers(Framing::Length(_)), Some("content-length")) => {
                let length = whole?.split_once(':')?.1.trim().parse().ok()?;
                Some(State::Headers(Framing::Length(length)))
            }
            (State::ChunkSize, _) => match u64::from_str_radix(whole?.split(';').next()?.trim(), 16).ok()? {
                // Trailers follow the last chunk.
                0 => Some(State::Headers(Framing::Length(0))),
                size => size.checked_add(2).map(State::Chunk),
            },
            (state, _) => Some(state),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            let input = buffer.filled().get(start..).unwrap_or_default();
            let positions = self.scanner.scan(input);
            if positions.is_empty() {
                return Poll::Ready(Ok(()));
            }
            for (at, byte) in input.iter().enumerate() {
                match positions.binary_search(&at) {
                    Ok(_) => self
                        .pending
                        .extend(percent_encoding::percent_encode_byte(*byte).bytes()),
                    Err(_) => self.pending.extend([*byte]),
                }
            }
            buffer.set_filled(start);
        }
        let length = self.pending.len().min(buffer.remaining());
        buffer.put_slice(&self.pending.copy_to_bytes(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for EscapingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn escapes_only_request_lines_however_the_input_is_split() {
        let requests = |query: &str| {
            [
                format!("GET /a?{query} HTTP/1.1\r\nEtag: \"x\"\r\n\r\n"),
                format!("POST /b?{query} HTTP/1.1\r\nContent-Length: 7\r\n\r\n\"\r\n\r\n\"\""),
                format!("PUT /c?{query} HTTP/1.1\nTransfer-Encoding: chunked\n\n"),
                "A;x=\"y\"\r\n\"\r\n0\r\n\r\n\"\"\r\n0\r\nSum: \"z\"\r\n\r\n".to_owned(),
                format!(
                    "\r\nPOST /d?{query} HTTP/1.1\r\nUpgrade: tcp\r\n\r\nGET /\"stdin\" HTTP/1.1\r\n\r\n"
                ),
            ]
            .concat()
        };
        let input = requests("f={\"ä\":[\"<#>\"]}&g=%22");
        let expect = requests("f={%22%C3%A4%22:[%22%3C%23%3E%22]}&g=%22");
        for size in (1..40).chain([4096]) {
            let mut stream = EscapingStream::new(input.as_bytes());
            let mut output = Vec::new();
            let mut buffer = vec![0; size];
            while let count @ 1.. = stream.read(&mut buffer).await.unwrap() {
                output.extend(&buffer[..count]);
            }
            assert_eq!(
                String::from_utf8(output).unwrap(),
                expect,
                "reads of {size} bytes"
            );
        }
    }
}
