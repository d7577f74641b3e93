//! Streams a layer through decompression, hashing and unpacking, without holding it in memory.

use std::io::{self, Cursor, Read};
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::read_ahead::{ReadAhead, read_ahead};
use super::{TarError, UnpackError, UnpackLimits, UnpackSummary, unpack};
use crate::image::Digest;

/// An unpacked layer.
#[derive(Debug)]
pub(crate) struct Layer {
    /// Digest of the archive after decompression.
    pub(crate) diff_id: Digest,
    pub(crate) unpacked: UnpackSummary,
}

/// Reads a layer, optionally compressed, to its end and unpacks it into the empty directory `dest`.
pub(crate) fn unpack_layer(
    reader: impl Read + Send,
    dest: &Path,
    limits: UnpackLimits,
) -> Result<Layer, UnpackError> {
    read_ahead(reader, |archive| unpack_archive(archive, dest, limits))
}

fn unpack_archive(archive: &mut ReadAhead, dest: &Path, limits: UnpackLimits) -> Result<Layer, UnpackError> {
    let mut hashing = HashingReader {
        reader: archive,
        hasher: Sha256::new(),
        remaining: limits.bytes,
        limit_exceeded: false,
    };
    let result = unpack(&mut hashing, dest, limits);
    if hashing.limit_exceeded {
        return Err(UnpackError::TooLarge { limit: limits.bytes });
    }
    let unpacked = result?;
    // The digest includes any padding after the end-of-archive marker.
    let drained = io::copy(&mut hashing, &mut io::sink());
    if hashing.limit_exceeded {
        return Err(UnpackError::TooLarge { limit: limits.bytes });
    }
    drained.map_err(|source| TarError::Read {
        offset: limits.bytes - hashing.remaining,
        source,
    })?;
    Ok(Layer {
        diff_id: Digest::from_hasher(hashing.hasher),
        unpacked,
    })
}

/// Memory limit of the xz decoder in KiB, twice what the highest preset needs.
const MAX_XZ_KIB: u32 = 128 << 10;

/// Wraps `reader` in a decoder. The compression is detected from the magic bytes because media types are
/// unreliable.
pub(crate) fn decompressed<'a>(mut reader: impl Read + 'a) -> Result<Box<dyn Read + 'a>, UnpackError> {
    let mut magic = [0; 6];
    let mut filled = 0;
    while filled < magic.len() {
        match reader.read(&mut magic[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(source) => {
                return Err(TarError::Read {
                    offset: filled as u64,
                    source,
                }
                .into());
            }
        }
    }
    let whole = Cursor::new(magic).take(filled as u64).chain(reader);
    Ok(match &magic[..filled] {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(whole)),
        // pzstd starts with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            let decoder = zstd::stream::read::Decoder::new(whole);
            Box::new(decoder.map_err(|source| TarError::Read { offset: 0, source })?)
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0] => {
            Box::new(lzma_rust2::XzReader::new_mem_limit(whole, true, MAX_XZ_KIB))
        }
        [b'B', b'Z', b'h', ..] => Box::new(bzip2::read::MultiBzDecoder::new(whole)),
        [b'P', b'K', 3, 4, ..] => return Err(UnpackError::Compression("zip")),
        _ => Box::new(whole),
    })
}

/// A reader that hashes its data and fails past a size limit.
struct HashingReader<R> {
    reader: R,
    hasher: Sha256,
    remaining: u64,
    limit_exceeded: bool,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        match self.remaining.checked_sub(read as u64) {
            Some(remaining) => self.remaining = remaining,
            None => {
                self.limit_exceeded = true;
                return Err(io::Error::other("the archive is too large"));
            }
        }
        self.hasher.update(&buffer[..read]);
        Ok(read)
    }
}
