//! A backup store in a folder. A file is written under a temporary name, synced, and then renamed.

use super::{Storage, transfer_time};
use crate::{
    error::{Error, FileContext as _, Result},
    progress,
};
use bytes::Bytes;
use rustic_core::Id;
use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, Metadata},
    io::{self, BufWriter, ErrorKind, Write as _},
    ops::Range,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::mpsc::channel,
    thread,
    time::Duration,
};

/// Part of the name of a file that is being written. restic ignores such files.
const TEMPORARY: &str = "-tmp-";

/// No running job has a temporary file of this age.
const ABANDONED_AFTER: Duration = Duration::from_secs(23 * 3600);

/// How long an operation may take, apart from its content. It outlasts the grace period of a restarted NFS server.
const TIMEOUT: Duration = Duration::from_secs(120);

const WRITE_BUFFER_BYTES: usize = 256 << 10;

pub(super) struct Folder {
    root: PathBuf,
}

impl Folder {
    pub(super) fn new(path: &str) -> Result<Self> {
        if !path.starts_with('/') {
            let message = format!("expected an absolute path for the backup store, found {path:?}");
            return Err(Error::Invalid(message));
        }
        Ok(Self { root: path.into() })
    }

    fn files(&self, dir: &str) -> Result<Vec<(PathBuf, Metadata)>> {
        let mut files = Vec::new();
        let mut pending = vec![self.root.join(dir)];
        while let Some(dir) = pending.pop() {
            for (path, metadata) in children(&dir)? {
                if metadata.is_dir() {
                    pending.push(path);
                } else {
                    files.push((path, metadata));
                }
            }
        }
        Ok(files)
    }
}

impl Storage for Folder {
    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>> {
        let files = self.files(dir)?.into_iter();
        Ok(files
            .map(|(path, metadata)| (name(&path), metadata.len()))
            .collect())
    }

    fn directories(&self, dir: &str) -> Result<BTreeSet<String>> {
        let children = children(&self.root.join(dir))?.into_iter();
        Ok(children
            .filter(|(_, metadata)| !metadata.is_file())
            .map(|(path, _)| name(&path))
            .collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let path = self.root.join(path);
        let content = within(TIMEOUT, &path, |path| match range {
            Some(range) => read_range(path, range),
            None => fs::read(path),
        });
        Ok(optional(content).context("read", &path)?.map(Bytes::from))
    }

    fn write(&self, path: &str, content: Vec<Bytes>) -> Result<()> {
        let temporary = self
            .root
            .join(format!("{path}{TEMPORARY}{:x}", Id::random().as_u32()));
        let path = self.root.join(path);
        let limit = TIMEOUT + transfer_time(content.iter().map(|bytes| bytes.len() as u64).sum());
        let written = within(limit, &path, move |path| {
            make_dir(parent(path))
                .and_then(|()| write_new(&temporary, &content))
                .and_then(|()| fs::rename(&temporary, path))
                .and_then(|()| sync_parent(path))
                .inspect_err(|_| drop(fs::remove_file(&temporary)))
        });
        written.context("write", &path)
    }

    fn remove(&self, path: &str) -> Result<()> {
        let path = self.root.join(path);
        let removed = within(TIMEOUT, &path, |path| {
            fs::remove_file(path).and_then(|()| sync_parent(path))
        });
        optional(removed).map(drop).context("remove", &path)
    }

    fn create_store(&self) -> Result<()> {
        match within(TIMEOUT, &self.root, make_dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::Invalid(format!(
                "cannot create the backup store {:?}: the folder {:?} does not exist: create or mount it first",
                self.root,
                parent(&self.root)
            ))),
            result => result.context("create the backup store", &self.root),
        }
    }

    fn create_dir(&self, path: &str) -> Result<()> {
        let mut dir = self.root.clone();
        for component in path.split('/') {
            dir.push(component);
            within(TIMEOUT, &dir, make_dir).context("create the directory", &dir)?;
        }
        Ok(())
    }

    fn remove_abandoned(&self, dir: &str) -> Result<()> {
        for (path, metadata) in self.files(dir)? {
            let age = metadata.modified().ok().and_then(|time| time.elapsed().ok());
            if name(&path).contains(TEMPORARY) && age.is_some_and(|age| age > ABANDONED_AFTER) {
                optional(within(TIMEOUT, &path, |path| fs::remove_file(path))).context("remove", &path)?;
            }
        }
        Ok(())
    }
}

/// Runs an operation on its own thread, because a system call on a lost network share may never return.
fn within<T: Send + 'static>(
    limit: Duration,
    path: &Path,
    operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = channel();
    let path = path.to_owned();
    thread::Builder::new().spawn(move || drop(sender.send(operation(&path))))?;
    let result = receiver.recv_timeout(limit).map_err(|_elapsed| {
        io::Error::other(format!(
            "no response in {} s: check the store's disk or file server",
            limit.as_secs()
        ))
    })?;
    progress::advance(0);
    result
}

/// Returns the entries of a directory, or none if it does not exist.
fn children(dir: &Path) -> Result<Vec<(PathBuf, Metadata)>> {
    let children = within(TIMEOUT, dir, |dir| {
        let mut children = Vec::new();
        for entry in optional(fs::read_dir(dir))?.into_iter().flatten() {
            let entry = entry?;
            children.extend(optional(entry.metadata())?.map(|metadata| (entry.path(), metadata)));
        }
        Ok(children)
    });
    children.context("list", dir)
}

fn read_range(path: &Path, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
    File::open(path)?.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

fn write_new(path: &Path, content: &[Bytes]) -> io::Result<()> {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, &file);
    content.iter().try_for_each(|bytes| writer.write_all(bytes))?;
    writer.flush()?;
    file.sync_all()
}

/// Creates a directory unless it exists. It never creates the parents, which are missing if the store has vanished.
fn make_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => sync_parent(path),
        Err(_) if path.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(parent(path))?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(None),
        result => result.map(Some),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_that_hangs_fails() {
        let (_sender, never) = channel::<()>();
        let result = within(
            Duration::from_millis(1),
            Path::new("/"),
            move |_| Ok(never.recv()),
        );
        assert!(result.unwrap_err().to_string().starts_with("no response"));
    }
}
