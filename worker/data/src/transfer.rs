//! The stream with which a `Send` job copies directories to a `Receive` job.
//!
//! It starts with [`MAGIC`] and the number of directories. Each round is a series of operations and ends with a sync,
//! whose reply is the only round trip. A frame is a 32-bit length and a message in postcard's encoding. The data
//! of a write follows its frame.

mod receive;
mod send;

pub(crate) use receive::receive;
pub(crate) use send::send;

use crate::{
    error::{Error, Result},
    tree::{Attributes, Kind},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    ffi::OsString,
    io::{self, Read, Write},
    os::{fd::AsFd as _, unix::net::UnixStream},
};

/// The two nodes may run different releases. Any change to the messages needs a new version here.
const MAGIC: &[u8; 16] = b"shoal-transfer/1";

/// Limits a frame, whose largest part is the extended attributes of one entry.
const MAX_FRAME_BYTES: usize = 1 << 20;

const BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Request {
    /// Its frame continues with the disk space of each directory.
    Start { dirs: usize },
    /// Changes an entry of the directory with this index.
    Apply {
        dir: usize,
        path: OsString,
        operation: Operation,
    },
    /// Asks for [`Reply::Synced`]. After the last one, the copies are complete.
    Sync { is_last: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Operation {
    Create(Kind),
    LinkTo(OsString),
    RenameFrom(OsString),
    Remove,
    Resize(u64),
    Write { offset: u64, length: usize },
    PunchHole { offset: u64, length: usize },
    SetAttributes(Attributes),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Reply {
    Synced { is_last: bool },
    Failed(String),
}

/// Returns the socket to the other job.
fn data_socket() -> Result<UnixStream> {
    Ok(io::stdout().as_fd().try_clone_to_owned().map_err(cut)?.into())
}

fn write_frame(stream: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_stdvec(message).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&length.to_be_bytes())?;
    stream.write_all(&bytes)
}

fn read_frame<T: DeserializeOwned>(stream: &mut impl Read) -> Result<T> {
    postcard::from_bytes(&read_frame_bytes(stream)?).map_err(|error| Error::InvalidStream(error.to_string()))
}

fn read_frame_bytes(stream: &mut impl Read) -> Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).map_err(cut)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_FRAME_BYTES {
        let detail = format!("expected a frame of at most {MAX_FRAME_BYTES} bytes, found {length}");
        return Err(Error::InvalidStream(detail));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).map_err(cut)?;
    Ok(bytes)
}

fn cut(error: io::Error) -> Error {
    Error::StreamCut(error.kind().to_string())
}
