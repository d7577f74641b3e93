//! The sending side of a transfer: rounds while the directories are in use, and a last one when they are quiesced.

mod mirror;

use super::{
    BUFFER_BYTES, MAGIC, MAX_FRAME_BYTES, Operation, Reply, Request, cut, data_socket, read_frame,
    write_frame,
};
use crate::{
    control::Control,
    error::{Error, Result},
    tree::{self, Phase},
};
use mirror::Mirror;
use std::{
    io::{BufWriter, Write as _},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::{
        Mutex, PoisonError,
        mpsc::{Receiver, channel},
    },
    thread,
    time::Duration,
};

/// After a write has failed, the receiver's explanation may still be on its way for this long.
const EXPLANATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Succeeds once the receiver has confirmed that its copies are complete and synced.
pub(crate) fn send(dirs: &[PathBuf], control: &Control) -> Result<()> {
    let mirrors = dirs.iter().map(|dir| Mirror::open(dir));
    let mut mirrors = mirrors.collect::<Result<Vec<_>>>()?;
    let sizes = mirrors
        .iter()
        .map(Mirror::disk_space)
        .collect::<Result<Vec<_>>>()?;
    let socket = data_socket()?;
    let replies = watch_replies(socket.try_clone().map_err(cut)?, control);
    let stream = Stream(Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, socket)));
    let mut round = |phase| {
        let mut bytes = 0;
        for (dir, mirror) in mirrors.iter_mut().enumerate() {
            bytes += mirror.update(phase, &|path, operation, data| {
                stream.apply(dir, path, operation, data)
            })?;
        }
        stream.sync(phase == Phase::Quiesced, &replies).map(|()| bytes)
    };
    let result = stream
        .start(&sizes)
        .and_then(|()| tree::converge(|| round(Phase::Live)))
        .and_then(|remaining| control.quiesce(remaining))
        .and_then(|()| round(Phase::Quiesced));
    if let Err(Error::StreamCut(_)) = result {
        // If an explanation arrives, the other thread reports it before this one continues.
        replies.recv_timeout(EXPLANATION_TIMEOUT).unwrap_or_default();
    }
    result.map(drop)
}

/// Returns the receiver's confirmations. Its failure or a cut stream ends the job at once, even while the job is
/// blocked or waits for `Quiesced`.
fn watch_replies(mut socket: UnixStream, control: &Control) -> Receiver<bool> {
    let (confirm, confirmations) = channel();
    let abort = control.abort_handle();
    thread::spawn(move || {
        let error = loop {
            match read_frame(&mut socket) {
                Ok(Reply::Synced { is_last }) if confirm.send(is_last).is_err() || is_last => return,
                Ok(Reply::Synced { .. }) => {}
                Ok(Reply::Failed(message)) => break Error::Receiver(message),
                Err(error) => break error,
            }
        };
        abort(error);
    });
    confirmations
}

/// The stream to the receiver, which the hashing threads share.
struct Stream(Mutex<BufWriter<UnixStream>>);

impl Stream {
    fn start(&self, sizes: &[u64]) -> Result<()> {
        self.write(|stream| {
            stream.write_all(MAGIC)?;
            write_frame(stream, &(Request::Start { dirs: sizes.len() }, sizes))
        })
    }

    fn apply(&self, dir: usize, path: &Path, operation: Operation, data: &[u8]) -> Result<()> {
        let mut frame = Vec::new();
        let request = Request::Apply {
            dir,
            path: path.into(),
            operation,
        };
        write_frame(&mut frame, &request).map_err(cut)?;
        if frame.len() > MAX_FRAME_BYTES {
            let limit = format!("expected at most {MAX_FRAME_BYTES} bytes of extended attributes");
            return Err(Error::Invalid(format!(
                "cannot send {path:?}: {limit}, found {}",
                frame.len()
            )));
        }
        self.write(|stream| stream.write_all(&frame).and_then(|()| stream.write_all(data)))
    }

    fn sync(&self, is_last: bool, replies: &Receiver<bool>) -> Result<()> {
        self.write(|stream| write_frame(stream, &Request::Sync { is_last }).and_then(|()| stream.flush()))?;
        match replies.recv() {
            Ok(confirmed) if confirmed == is_last => Ok(()),
            _ => Err(Error::InvalidStream(
                "expected the confirmation of a round".to_owned(),
            )),
        }
    }

    fn write(&self, write: impl FnOnce(&mut BufWriter<UnixStream>) -> std::io::Result<()>) -> Result<()> {
        write(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner)).map_err(cut)
    }
}
