//! The receiving side of a transfer. The stream is untrusted: it can change nothing outside the new directories.

use super::{
    BUFFER_BYTES, MAGIC, Operation, Reply, Request, cut, data_socket, read_frame, read_frame_bytes,
    write_frame,
};
use crate::control::Control;
use crate::{
    error::{Error, FileContext as _, Result},
    progress,
    tree::{BLOCK_BYTES, Change, Writer},
};
use std::{
    collections::HashMap,
    io::{BufReader, Read, Write},
    path::{Path, PathBuf},
};

/// Creates the directories. After a failure, they do not exist.
pub(crate) fn receive(dirs: &[PathBuf], control: &Control) -> Result<()> {
    let socket = data_socket()?;
    receive_from(
        dirs,
        &mut BufReader::with_capacity(BUFFER_BYTES, &socket),
        &mut &socket,
        &|dir, bytes| control.claim_room(dir, bytes),
    )
}

/// Fails unless that many bytes fit on the disk of a directory.
type ClaimRoom<'a> = &'a dyn Fn(&Path, u64) -> Result<()>;

fn receive_from(
    dirs: &[PathBuf],
    input: &mut impl Read,
    output: &mut impl Write,
    claim: ClaimRoom<'_>,
) -> Result<()> {
    let mut writers = Vec::new();
    let created = dirs
        .iter()
        .try_for_each(|dir| Writer::new(dir).map(|writer| writers.push(writer)));
    created
        .and_then(|()| serve(&writers, input, output, claim))
        .inspect_err(|error| {
            // The stream may be the cause of the failure.
            drop(write_frame(output, &Reply::Failed(error.to_string())));
            writers.into_iter().for_each(Writer::discard);
        })
}

fn serve(
    writers: &[Writer],
    input: &mut impl Read,
    output: &mut impl Write,
    claim: ClaimRoom<'_>,
) -> Result<()> {
    let invalid = |detail: &str| Error::InvalidStream(detail.to_owned());
    let mut magic = [0; MAGIC.len()];
    input.read_exact(&mut magic).map_err(cut)?;
    if magic != *MAGIC {
        return Err(invalid(
            "unknown format: run the same release of Shoal on both nodes",
        ));
    }
    match postcard::take_from_bytes(&read_frame_bytes(input)?) {
        Ok((Request::Start { dirs }, rest)) if dirs == writers.len() => {
            require_room(writers, postcard::from_bytes(rest).unwrap_or_default(), claim)?;
        }
        _ => return Err(invalid(&format!("expected {} directories", writers.len()))),
    }
    let mut buffer = vec![0; BLOCK_BYTES];
    loop {
        match read_frame(input)? {
            Request::Start { .. } => return Err(invalid("a second start")),
            Request::Apply { dir, path, operation } => {
                let writer = writers.get(dir).ok_or_else(|| invalid("an unknown directory"))?;
                apply(writer, Path::new(&path), operation, input, &mut buffer)?;
            }
            Request::Sync { is_last } => {
                writers.iter().try_for_each(Writer::sync)?;
                write_frame(output, &Reply::Synced { is_last }).map_err(cut)?;
                if is_last {
                    return Ok(());
                }
            }
        }
    }
}

/// Fails unless each disk has room for all the directories that go to it.
fn require_room(writers: &[Writer], sizes: Vec<u64>, claim: ClaimRoom<'_>) -> Result<()> {
    let mut totals: HashMap<u64, u64> = HashMap::new();
    for (writer, size) in writers.iter().zip(sizes) {
        let dir = writer.root.join(Path::new(""));
        let total = totals
            .entry(rustix::fs::stat(&dir).context("read", &dir)?.st_dev)
            .or_default();
        *total = total.saturating_add(size);
        claim(&dir, *total)?;
    }
    Ok(())
}

fn apply(
    writer: &Writer,
    path: &Path,
    operation: Operation,
    input: &mut impl Read,
    buffer: &mut [u8],
) -> Result<()> {
    progress::advance(0);
    let change = match operation {
        Operation::Create(kind) => return writer.create(path, &kind),
        Operation::LinkTo(existing) => return writer.link(Path::new(&existing), path),
        Operation::RenameFrom(old) => return writer.rename(Path::new(&old), path),
        Operation::Remove => return writer.remove(path),
        Operation::SetAttributes(attributes) => return writer.set_attributes(path, &attributes),
        Operation::Write { length, .. } | Operation::PunchHole { length, .. } if length > BLOCK_BYTES => {
            let detail = format!("expected a block of at most {BLOCK_BYTES} bytes, found {length}");
            return Err(Error::InvalidStream(detail));
        }
        Operation::Resize(size) => Change::Resize(size),
        Operation::PunchHole { offset, length } => Change::Hole { offset, length },
        Operation::Write { offset, length } => {
            let bytes = &mut buffer[..length];
            input.read_exact(bytes).map_err(cut)?;
            writer.claim_space(length as u64)?;
            progress::advance(length as u64);
            Change::Data { offset, bytes }
        }
    };
    writer.write(path, |file| change.apply_to(file))
}

#[cfg(test)]
mod tests;
