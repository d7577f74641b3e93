//! Decompresses on a separate thread, ahead of the thread that writes the files.
//!
//! Most images have one layer that is larger than all others together, which would otherwise be limited to
//! one core.

use std::io::{self, Read};
use std::panic::resume_unwind;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use super::layer::decompressed;
use super::{TarError, UnpackError};

/// Chunk size, large enough to amortise the channel overhead.
const CHUNK_BYTES: usize = 256 << 10;

/// Number of queued chunks: 2 MiB per layer, enough to cover a run of small files.
const QUEUED_CHUNKS: usize = 8;

type Chunk = io::Result<Vec<u8>>;

/// A reader of the decompressed data.
pub(super) struct ReadAhead {
    chunks: Receiver<Chunk>,
    current: Vec<u8>,
    position: usize,
}

/// Decompresses `reader` on another thread while `work` reads the output. `reader` is left where
/// decompression stopped.
pub(super) fn read_ahead<T>(
    reader: impl Read + Send,
    work: impl FnOnce(&mut ReadAhead) -> Result<T, UnpackError>,
) -> Result<T, UnpackError> {
    let (sender, chunks) = sync_channel(QUEUED_CHUNKS);
    thread::scope(|scope| {
        let thread = thread::Builder::new()
            .name("decompress".to_owned())
            .spawn_scoped(scope, move || decompress(reader, &sender))
            .map_err(|source| TarError::Read { offset: 0, source })?;
        let mut ahead = ReadAhead {
            chunks,
            current: Vec::new(),
            position: 0,
        };
        let result = work(&mut ahead);
        // Dropping the receiver unblocks the thread if it is still sending.
        drop(ahead);
        // Prefer the decompression thread's error. If that thread fails before producing data, `work` only
        // sees an empty archive.
        match thread.join() {
            Ok(decompressed) => decompressed.and(result),
            Err(panic) => resume_unwind(panic),
        }
    })
}

/// Sends decompressed chunks until EOF, an error, or the receiver is dropped.
fn decompress(reader: impl Read, sender: &SyncSender<Chunk>) -> Result<(), UnpackError> {
    let mut reader = decompressed(reader)?;
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let read = (&mut reader).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
        let is_last = chunk.len() < CHUNK_BYTES;
        let mut receiver_alive = chunk.is_empty() || sender.send(Ok(chunk)).is_ok();
        if let Err(error) = read {
            receiver_alive &= sender.send(Err(error)).is_ok();
        }
        if is_last || !receiver_alive {
            return Ok(());
        }
    }
}

impl Read for ReadAhead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.current.len() {
            match self.chunks.recv() {
                Ok(chunk) => (self.current, self.position) = (chunk?, 0),
                Err(_ended) => return Ok(0),
            }
        }
        let left = &self.current[self.position..];
        let length = left.len().min(buffer.len());
        buffer[..length].copy_from_slice(&left[..length]);
        self.position += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that fails after the given number of bytes.
    struct Broken(usize);

    impl Read for Broken {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let length = buffer.len().min(self.0);
            buffer[..length].fill(b'x');
            self.0 -= length;
            match length {
                0 => Err(io::Error::other("broken")),
                length => Ok(length),
            }
        }
    }

    #[test]
    fn delivers_data_in_order_and_then_error() {
        let long: Vec<u8> = (0..251).cycle().take(3 * CHUNK_BYTES + 17).collect();
        let read = read_ahead(&long[..], |ahead| {
            let mut read = Vec::new();
            ahead.read_to_end(&mut read).expect("no error");
            Ok(read)
        });
        assert!(read.expect("read") == long);
        let length = CHUNK_BYTES + 5;
        let read = read_ahead(Broken(length), |ahead| {
            let mut read = Vec::new();
            let error = ahead.read_to_end(&mut read).expect_err("it is broken");
            Ok((read.len(), error.to_string()))
        });
        assert_eq!(read.expect("read"), (length, "broken".to_owned()));
    }

    #[test]
    fn returns_when_consumer_stops_early() {
        let endless = io::repeat(b'x');
        let result = read_ahead(endless, |ahead| {
            ahead.read_exact(&mut [0; 10]).expect("bytes");
            Err::<(), _>(UnpackError::TooLarge { limit: 10 })
        });
        assert!(matches!(result, Err(UnpackError::TooLarge { limit: 10 })));
    }
}
