//! Reads and writes restic's packs: encrypted blobs, an encrypted header that lists them, and the header's length.

use crate::cipher::{self, Cipher};
use rustic_core::{
    Id,
    repofile::{BlobType, IndexBlob, IndexPack},
};
use serde_json::json;

/// The bits of the first byte of a header entry.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;

/// Returns the index entry of a pack, or `None` if any part of it is corrupt.
pub(crate) fn parse(cipher: &Cipher, id: Id, bytes: &[u8]) -> Option<IndexPack> {
    let (rest, length) = bytes.split_last_chunk::<4>()?;
    let header = cipher.decrypt(&rest[rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?..])?;
    let mut header = &header[..];
    let mut blobs = Vec::new();
    let mut offset = 0_u32;
    while let Some([flags]) = take(&mut header) {
        let length = u32::from_le_bytes(take(&mut header)?);
        let plain_length = match flags & COMPRESSED {
            0 => None,
            _ => Some(u32::from_le_bytes(take(&mut header)?)),
        };
        let kind = if flags & TREE == 0 {
            BlobType::Data
        } else {
            BlobType::Tree
        };
        let id = Id::new(take(&mut header)?);
        // rustic does not export the type of a blob's location, so it can only be deserialised.
        let blob = json!({
            "id": id, "type": kind, "offset": offset, "length": length, "uncompressed_length": plain_length,
        });
        let blob = serde_json::from_value(blob).ok()?;
        // Pruning copies blobs unread, so a pack that matches its id may still have a corrupt one.
        intact_blob(cipher, &blob, bytes)?;
        blobs.push(blob);
        offset = offset.checked_add(length)?;
    }
    (cipher::file_id(bytes) == id).then(|| entry(id, blobs))
}

/// Returns a new pack with the intact blobs of a damaged one, or `None` if there are none.
pub(crate) fn salvage(cipher: &Cipher, damaged: &IndexPack, bytes: &[u8]) -> Option<(IndexPack, Vec<u8>)> {
    let mut content = Vec::new();
    let mut header = Vec::new();
    let mut blobs = Vec::new();
    for mut blob in damaged.blobs.iter().copied() {
        let Some(stored) = intact_blob(cipher, &blob, bytes) else {
            continue;
        };
        blob.location.offset = content.len().try_into().ok()?;
        content.extend_from_slice(stored);
        let plain_length = blob.location.uncompressed_length;
        let kind = if blob.tpe == BlobType::Tree { TREE } else { 0 };
        header.push(kind | plain_length.map_or(0, |_| COMPRESSED));
        header.extend(blob.location.length.to_le_bytes());
        header.extend(plain_length.iter().flat_map(|length| length.get().to_le_bytes()));
        header.extend(hex::decode(blob.id.to_hex().as_str()).ok()?);
        blobs.push(blob);
    }
    let header = cipher.encrypt(&header);
    content.extend_from_slice(&header);
    content.extend(u32::try_from(header.len()).ok()?.to_le_bytes());
    (!blobs.is_empty()).then(|| (entry(cipher::file_id(&content), blobs), content))
}

fn entry(id: Id, blobs: Vec<IndexBlob>) -> IndexPack {
    IndexPack {
        id: id.into(),
        blobs,
        ..IndexPack::default()
    }
}

/// Returns a blob's encrypted bytes if its MAC is correct.
fn intact_blob<'a>(cipher: &Cipher, blob: &IndexBlob, pack: &'a [u8]) -> Option<&'a [u8]> {
    let stored = pack
        .get(blob.location.offset as usize..)?
        .get(..blob.location.length as usize)?;
    cipher.decrypt(stored).map(|_| stored)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
