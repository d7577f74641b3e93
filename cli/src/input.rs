//! Reads user-written text files in the encodings that editors and PowerShell produce.
//!
//! Compose files and Dockerfiles are decoded by their own crates, with the same functions.

use shoal_core::model::syntax::{CommentStyle, decode, decode_with_comments};
use std::{
    fs::File,
    io::{self, BufRead, Read},
    path::Path,
};

/// Far larger than any context, certificate, env file or `config.json`.
const MAX_BYTES: u64 = 16 << 20;

/// Reads a file whose format has no comments.
pub(crate) fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    read_text_from(File::open(path)?)
}

pub(crate) fn read_text_from(source: impl Read) -> io::Result<String> {
    decode(&read_bytes(source)?).map_err(invalid)
}

/// Reads a file whose comments may be in any encoding.
pub(crate) fn read_commented(path: impl AsRef<Path>, comments: CommentStyle) -> io::Result<String> {
    read_commented_from(File::open(path)?, comments)
}

pub(crate) fn read_commented_from(source: impl Read, comments: CommentStyle) -> io::Result<String> {
    decode_with_comments(&read_bytes(source)?, comments).map_err(invalid)
}

/// Reads the first line without waiting for the end of the input, and strips the line ending.
pub(crate) fn read_line_from(source: impl BufRead, max_bytes: u64) -> io::Result<String> {
    let mut line = Vec::new();
    source.take(max_bytes).read_until(b'\n', &mut line)?;
    // In little-endian UTF-16, a line feed is followed by a zero byte.
    if line.starts_with(&[0xff, 0xfe]) && line.ends_with(b"\n") {
        line.push(0);
    }
    Ok(decode(&line)
        .map_err(invalid)?
        .trim_end_matches(['\r', '\n'])
        .to_owned())
}

fn read_bytes(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(invalid(format!("it is larger than {} MiB", MAX_BYTES >> 20)));
    }
    Ok(bytes)
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_utf8_and_utf16_with_bom() {
        let units = || "\u{feff}key\r\nmore".encode_utf16();
        for bytes in [
            b"key".to_vec(),
            b"\xef\xbb\xbfkey\r\nmore".to_vec(),
            units().flat_map(u16::to_le_bytes).collect(),
            units().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(read_line_from(bytes.as_slice(), 100).unwrap(), "key", "{bytes:?}");
            assert!(read_text_from(bytes.as_slice()).unwrap().starts_with("key"));
        }
    }

    #[test]
    fn rejects_endless_file() {
        let error = read_text("/dev/zero").unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 16 MiB");
    }
}
