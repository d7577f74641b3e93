//! The server side of a WebSocket (RFC 6455), as a plain byte stream for attach sessions.
//!
//! Message boundaries have no meaning here: the payloads of all data frames form the input, and each chunk of
//! output becomes one binary frame.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use shoal_api::limits::CHUNK_BYTES;
use std::io;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split},
    sync::Mutex,
};

/// The constant that RFC 6455 appends to the client's key.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const BINARY: u8 = 0x2;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xa;
/// The payload of a close frame with the status 1000, a normal closure.
const NORMAL_CLOSURE: [u8; 2] = 1000_u16.to_be_bytes();

/// Returns the value of `Sec-WebSocket-Accept` for a client's key.
pub(super) fn accept_key(key: &[u8]) -> String {
    STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX].concat()))
}

/// Returns the byte stream that `socket` carries. Either end closes both directions.
pub(super) fn unwrap(socket: impl AsyncRead + AsyncWrite + Send + 'static) -> DuplexStream {
    let (ours, theirs) = duplex(CHUNK_BYTES);
    tokio::spawn(async move {
        let (from_client, to_client) = split(socket);
        let (output, input) = split(ours);
        let to_client = Mutex::new(to_client);
        tokio::select! {
            _closed = receive(from_client, input, &to_client) => {}
            _ended = send(output, &to_client) => {}
        }
        // The client may have disconnected.
        drop(write_frame(&to_client, CLOSE, &NORMAL_CLOSURE).await);
    });
    theirs
}

async fn receive(
    mut socket: impl AsyncRead + Unpin,
    mut input: impl AsyncWrite + Unpin,
    replies: &Mutex<impl AsyncWrite + Unpin>,
) -> io::Result<()> {
    loop {
        let [first, second] = socket.read_u16().await?.to_be_bytes();
        let mut remaining = match second & 0x7f {
            126 => u64::from(socket.read_u16().await?),
            127 => socket.read_u64().await?,
            length => u64::from(length),
        };
        let mask = if second & 0x80 == 0 {
            0
        } else {
            socket.read_u32().await?
        };
        loop {
            // Chunks are a multiple of the mask's length, so each starts at its first byte.
            let mut chunk =
                vec![0; usize::try_from(remaining).map_or(CHUNK_BYTES, |all| all.min(CHUNK_BYTES))];
            remaining -= socket.read_exact(&mut chunk).await? as u64;
            for (byte, key) in chunk.iter_mut().zip(mask.to_be_bytes().into_iter().cycle()) {
                *byte ^= key;
            }
            match first & 0x0f {
                CLOSE => return Ok(()),
                PING => write_frame(replies, PONG, &chunk).await?,
                PONG => {}
                _data => input.write_all(&chunk).await?,
            }
            if remaining == 0 {
                break;
            }
        }
    }
}

async fn send(mut output: impl AsyncRead + Unpin, socket: &Mutex<impl AsyncWrite + Unpin>) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let length @ 1.. = output.read(&mut chunk).await? {
        write_frame(socket, BINARY, &chunk[..length]).await?;
    }
    Ok(())
}

async fn write_frame(socket: &Mutex<impl AsyncWrite + Unpin>, opcode: u8, payload: &[u8]) -> io::Result<()> {
    let mut frame = vec![0x80 | opcode];
    match (u8::try_from(payload.len()), u16::try_from(payload.len())) {
        (Ok(length @ ..126), _) => frame.push(length),
        (_, Ok(length)) => frame.extend([126].into_iter().chain(length.to_be_bytes())),
        _ => frame.extend([127].into_iter().chain((payload.len() as u64).to_be_bytes())),
    }
    frame.extend(payload);
    let mut socket = socket.lock().await;
    socket.write_all(&frame).await?;
    socket.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_the_key_of_the_rfc() {
        assert_eq!(
            accept_key(b"dGhlIHNhbXBsZSBub25jZQ=="),
            "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        );
    }

    #[tokio::test]
    async fn unmasks_input_answers_pings_and_frames_output() {
        let (mut client, socket) = duplex(1024);
        let mut stream = unwrap(socket);
        client
            .write_all(b"\x89\x01p\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58")
            .await
            .unwrap();
        let mut input = [0; 5];
        stream.read_exact(&mut input).await.unwrap();
        assert_eq!(&input, b"Hello");
        stream.write_all(&[7; 200]).await.unwrap();
        drop(stream);
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(
            received,
            [&b"\x8a\x01p\x82\x7e\0\xc8"[..], &[7; 200], b"\x88\x02\x03\xe8"].concat()
        );
    }
}
