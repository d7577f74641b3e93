//! Parses sparse file maps in the old GNU format and the three PAX formats.

use std::io::Read;

use super::pax::PaxRecords;

/// Maximum size of a PAX 1.0 sparse map, which precedes the data. Each segment takes at most 42 bytes.
const MAX_MAP_BYTES: usize = 8 << 20;

/// The offset and length of a data region.
pub(crate) type Segment = (u64, u64);

/// The data regions of a sparse file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SparseMap {
    /// Ascending, non-overlapping and within `real_size`.
    pub(crate) segments: Vec<Segment>,
    pub(crate) real_size: u64,
}

impl SparseMap {
    /// Validates the segments against `real_size` and the `data` bytes that follow.
    pub(crate) fn checked(segments: Vec<Segment>, real_size: u64, data: u64) -> Result<Self, &'static str> {
        let mut end = 0_u64;
        let mut sum = 0_u64;
        for (offset, length) in &segments {
            if *offset < end {
                return Err("sparse segments overlap or are out of order");
            }
            end = offset
                .checked_add(*length)
                .ok_or("a sparse segment whose end overflows")?;
            // Cannot overflow: the segments do not overlap.
            sum += length;
        }
        if end > real_size {
            return Err("a sparse segment lies beyond the end of its file");
        }
        if sum != data {
            return Err("the sparse segments do not match the data");
        }
        Ok(Self { segments, real_size })
    }
}

/// Returns the sparse map of a PAX entry, if it has one. Format 1.0 reads it from the start of `data`.
pub(crate) fn pax_sparse(
    pax: &PaxRecords,
    size: u64,
    data: &mut impl Read,
) -> Result<Option<SparseMap>, &'static str> {
    if pax.get(b"GNU.sparse.major").is_some() {
        return match (pax.number(b"GNU.sparse.major")?, pax.number(b"GNU.sparse.minor")?) {
            (Some(1), Some(0)) => {
                let real_size = pax
                    .number(b"GNU.sparse.realsize")?
                    .ok_or("a sparse file without its size")?;
                let (segments, used) = read_map(data)?;
                let rest = size
                    .checked_sub(used)
                    .ok_or("a sparse map longer than its entry")?;
                SparseMap::checked(segments, real_size, rest).map(Some)
            }
            (Some(0), _) => map_from_records(pax, size),
            _ => Err("a sparse file of an unknown version"),
        };
    }
    map_from_records(pax, size)
}

/// Parses PAX formats 0.0 and 0.1, whose map is in the records.
fn map_from_records(pax: &PaxRecords, size: u64) -> Result<Option<SparseMap>, &'static str> {
    let Some(real_size) = pax.number(b"GNU.sparse.size")? else {
        return Ok(None);
    };
    let segments = match pax.get(b"GNU.sparse.map") {
        None => pax.sparse_pairs.clone(),
        Some(map) => {
            let numbers: Vec<u64> = map
                .split(|byte| *byte == b',')
                .map(parse_number)
                .collect::<Result<_, _>>()?;
            if !numbers.len().is_multiple_of(2) {
                return Err("a sparse map with half a segment");
            }
            numbers.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect()
        }
    };
    SparseMap::checked(segments, real_size, size).map(Some)
}

/// Reads a PAX 1.0 map: newline-terminated decimal numbers, padded to whole blocks. Also returns its size in
/// bytes.
fn read_map(data: &mut impl Read) -> Result<(Vec<Segment>, u64), &'static str> {
    let mut text = Vec::new();
    let mut position = 0;
    let count = next_number(data, &mut text, &mut position)?;
    let mut segments = Vec::new();
    for _ in 0..count {
        let offset = next_number(data, &mut text, &mut position)?;
        segments.push((offset, next_number(data, &mut text, &mut position)?));
    }
    Ok((segments, text.len() as u64))
}

fn next_number(data: &mut impl Read, text: &mut Vec<u8>, position: &mut usize) -> Result<u64, &'static str> {
    loop {
        if let Some(length) = text[*position..].iter().take(24).position(|byte| *byte == b'\n') {
            let number = parse_number(&text[*position..*position + length]);
            *position += length + 1;
            return number;
        }
        if text.len() - *position > 24 || text.len() >= MAX_MAP_BYTES {
            return Err("a sparse map that is not a list of numbers");
        }
        let mut block = [0; 512];
        if data.read_exact(&mut block).is_err() {
            return Err("a sparse map that is cut off");
        }
        text.extend_from_slice(&block);
    }
}

/// Parses an unsigned decimal number.
pub(crate) fn parse_number(text: &[u8]) -> Result<u64, &'static str> {
    const BAD: &str = "an invalid number";
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return Err(BAD);
    }
    let text = std::str::from_utf8(text).ok();
    text.and_then(|text| text.parse().ok()).ok_or(BAD)
}
