//! A stream that is encrypted and authenticated with a password, in the STREAM construction.
//!
//! The header is `MAGIC`, the format version and a salt. scrypt derives the key. Each chunk is encrypted with
//! ChaCha20-Poly1305, with the header as associated data. Its nonce is its number and a flag that marks the last
//! chunk, so no chunk can be removed, moved or appended. Chunk 0 is empty and verifies the password. The last chunk
//! is the only other one that is shorter than `CHUNK_BYTES`.

use super::archive::ArchiveError;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit as _, Nonce, aead::AeadInPlace as _};
use std::io::{self, Read, Write};
use zeroize::Zeroizing;

const MAGIC: &[u8; 15] = b"SHOAL-CLUSTER\r\n";

/// The version of the whole backup format. Later releases must keep reading every earlier version.
pub(super) const VERSION: u8 = 1;

const SALT_BYTES: usize = 16;
const HEADER_BYTES: usize = MAGIC.len() + 1 + SALT_BYTES;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;

/// scrypt's log2(N), r and p. They need 64 MiB and a fraction of a second.
const SCRYPT_COST: (u8, u32, u32) = (16, 8, 1);

/// Encrypts the data written to it. The stream is invalid until `finish` is called.
pub(super) struct SealedWriter<W> {
    output: W,
    cipher: ChunkCipher,
    chunk: Zeroizing<Vec<u8>>,
}

/// Decrypts a stream. It returns only authenticated data, and reports the end only after the last chunk.
pub(super) struct SealedReader<R> {
    input: R,
    cipher: ChunkCipher,
    chunk: Zeroizing<Vec<u8>>,
    position: usize,
    is_last: bool,
}

#[derive(Clone)]
struct ChunkCipher {
    aead: ChaCha20Poly1305,
    header: Vec<u8>,
    next: u64,
}

impl ChunkCipher {
    fn new(header: Vec<u8>, password: &str) -> io::Result<Self> {
        let (log_n, r, p) = SCRYPT_COST;
        let params = scrypt::Params::new(log_n, r, p).map_err(io::Error::other)?;
        let mut key = Zeroizing::new([0; 32]);
        let salt = &header[HEADER_BYTES - SALT_BYTES..];
        scrypt::scrypt(password.as_bytes(), salt, &params, &mut *key).map_err(io::Error::other)?;
        Ok(Self {
            aead: ChaCha20Poly1305::new((&*key).into()),
            header,
            next: 0,
        })
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.next.to_be_bytes());
        nonce[11] = u8::from(is_last);
        self.next += 1;
        nonce.into()
    }

    fn seal(&mut self, chunk: &mut Vec<u8>, is_last: bool) -> io::Result<()> {
        let nonce = self.next_nonce(is_last);
        let sealed = self.aead.encrypt_in_place(&nonce, &self.header, chunk);
        sealed.map_err(|error| io::Error::other(error.to_string()))
    }

    fn open(&mut self, chunk: &mut Vec<u8>, is_last: bool) -> bool {
        let nonce = self.next_nonce(is_last);
        self.aead.decrypt_in_place(&nonce, &self.header, chunk).is_ok()
    }
}

impl<W: Write> SealedWriter<W> {
    pub(super) fn new(output: W, password: &str) -> io::Result<Self> {
        let salt: [u8; SALT_BYTES] = rand::random();
        let header = [MAGIC.as_slice(), &[VERSION], &salt].concat();
        Self::with_cipher(output, ChunkCipher::new(header, password)?)
    }

    fn with_cipher(mut output: W, cipher: ChunkCipher) -> io::Result<Self> {
        output.write_all(&cipher.header)?;
        let mut writer = Self {
            output,
            cipher,
            chunk: Zeroizing::new(Vec::with_capacity(CHUNK_BYTES + TAG_BYTES)),
        };
        writer.write_chunk(false)?;
        Ok(writer)
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.write_chunk(true)?;
        self.output.flush()
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        self.cipher.seal(&mut self.chunk, is_last)?;
        self.output.write_all(&self.chunk)?;
        self.chunk.clear();
        Ok(())
    }
}

impl<W: Write> Write for SealedWriter<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let length = data.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&data[..length]);
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk(false)?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

impl<R: Read> SealedReader<R> {
    pub(super) fn new(mut input: R, password: &str) -> Result<Self, ArchiveError> {
        let header = read_header(&mut input)?;
        Self::with_cipher(input, ChunkCipher::new(header, password)?)
    }

    fn with_cipher(mut input: R, mut cipher: ChunkCipher) -> Result<Self, ArchiveError> {
        let mut chunk = Zeroizing::new(Vec::with_capacity(CHUNK_BYTES + TAG_BYTES));
        if read_up_to(&mut input, TAG_BYTES, &mut chunk)? < TAG_BYTES {
            return Err(ArchiveError::Damaged);
        }
        if !cipher.open(&mut chunk, false) {
            return Err(ArchiveError::WrongPassword);
        }
        Ok(Self {
            input,
            cipher,
            chunk,
            position: 0,
            is_last: false,
        })
    }
}

impl<R: Read> Read for SealedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position == self.chunk.len() && !self.is_last {
            let mut chunk = std::mem::take(&mut self.chunk);
            let full = CHUNK_BYTES + TAG_BYTES;
            self.position = 0;
            let is_last = read_up_to(&mut self.input, full, &mut chunk)? < full;
            if !self.cipher.open(&mut chunk, is_last) {
                return Err(io::Error::other(ArchiveError::Damaged));
            }
            (self.chunk, self.is_last) = (chunk, is_last);
        }
        let length = (&self.chunk[self.position..]).read(buffer)?;
        self.position += length;
        Ok(length)
    }
}

fn read_header(input: &mut impl Read) -> Result<Vec<u8>, ArchiveError> {
    let mut header = Vec::new();
    read_up_to(input, HEADER_BYTES, &mut header)?;
    match header.strip_prefix(MAGIC) {
        None => Err(ArchiveError::NotABackup),
        Some([VERSION, salt @ ..]) if salt.len() == SALT_BYTES => Ok(header),
        Some([found, ..]) if *found > VERSION => Err(ArchiveError::TooNew { found: *found }),
        Some(_) => Err(ArchiveError::Damaged),
    }
}

/// Replaces the content of `buffer` with the next `length` bytes, or fewer at the end of the input.
fn read_up_to(input: &mut impl Read, length: usize, buffer: &mut Vec<u8>) -> io::Result<usize> {
    buffer.clear();
    input.take(length as u64).read_to_end(buffer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, sample::Index};

    /// Returns a cipher with a fixed key, since deriving one for each case would be slow.
    fn cipher(header: Vec<u8>) -> ChunkCipher {
        ChunkCipher {
            aead: ChaCha20Poly1305::new((&[7; 32]).into()),
            header,
            next: 0,
        }
    }

    fn seal(plain: &[u8]) -> Vec<u8> {
        let header = [MAGIC.as_slice(), &[VERSION], &[9; SALT_BYTES]].concat();
        let mut sealed = Vec::new();
        let mut writer = SealedWriter::with_cipher(&mut sealed, cipher(header)).unwrap();
        writer.write_all(plain).unwrap();
        writer.finish().unwrap();
        sealed
    }

    fn open(mut sealed: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let header = read_header(&mut sealed)?;
        let mut plain = Vec::new();
        SealedReader::with_cipher(sealed, cipher(header))?.read_to_end(&mut plain)?;
        Ok(plain)
    }

    #[test]
    fn detects_changes_at_chunk_boundaries() {
        let plain = vec![1; 2 * CHUNK_BYTES];
        let sealed = seal(&plain);
        assert_eq!(open(&sealed).unwrap(), plain);
        let (start, rest) = sealed.split_at(HEADER_BYTES + TAG_BYTES);
        let chunks: Vec<&[u8]> = rest.chunks(CHUNK_BYTES + TAG_BYTES).collect();
        for order in [&[0, 1][..], &[0, 2], &[1, 0, 2], &[2], &[0, 1, 2, 2], &[]] {
            let body = order.iter().flat_map(|index| chunks[*index]);
            let changed: Vec<u8> = start.iter().chain(body).copied().collect();
            assert!(matches!(open(&changed), Err(ArchiveError::Damaged)), "{order:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn opens_only_the_unchanged_stream(length in 0..CHUNK_BYTES + 99, at: Index, bit in 0..8_u8) {
            let plain = vec![5; length];
            let mut sealed = seal(&plain);
            prop_assert_eq!(open(&sealed).unwrap(), plain);
            let at = at.index(sealed.len());
            prop_assert!(open(&sealed[..at]).is_err());
            sealed[at] ^= 1_u8 << bit;
            prop_assert!(open(&sealed).is_err());
        }

        #[test]
        fn rejects_arbitrary_input(tail: Vec<u8>) {
            prop_assert!(open(&tail).is_err());
            prop_assert!(open(&[MAGIC.as_slice(), &[VERSION], &tail].concat()).is_err());
        }
    }
}
