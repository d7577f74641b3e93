//! Streams a build context as a tar archive, without the files that `.dockerignore` excludes.
//!
//! As in Docker, all files become owned by root, since local owners mean nothing in the image. Symlinks are
//! not followed, so nothing outside the directory is read.

use super::{entries::Entries, job::read_bounded};
use crate::{commands::archive::ChunkWriter, failure::usage};
use anyhow::{Context as _, Result};
use shoal_api::limits::STREAM_CHUNKS;
use shoal_dockerfile::{IgnorePatterns, Key};
use std::{
    fs::{self, Metadata},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};
use tar::Builder;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};
use tokio_stream::wrappers::ReceiverStream;

/// The source of a build context.
#[derive(Debug)]
pub(super) enum ContextSource {
    Directory(Context),
    /// An archive on standard input. Holds the first bytes, which were already read to detect the format.
    Archive(Vec<u8>),
    None,
}

#[derive(Debug)]
pub(super) struct Context {
    pub(super) root: PathBuf,
    pub(super) ignore: IgnorePatterns,
}

/// The contents of standard input when the context is `-`.
pub(super) enum StdinInput {
    Archive(ContextSource),
    Dockerfile(Vec<u8>),
}

impl StdinInput {
    pub(super) fn read() -> Result<Self> {
        if crate::terminal::stdin_is_terminal() {
            return Err(usage(
                "a Dockerfile or an archive is not read from a terminal: redirect one, or name a directory",
            ));
        }
        let mut input = io::stdin().lock();
        let mut head = Vec::new();
        let read = input.by_ref().take(HEADER_BYTES).read_to_end(&mut head);
        read.context("cannot read standard input")?;
        if is_archive(&head) {
            return Ok(Self::Archive(ContextSource::Archive(head)));
        }
        let dockerfile = read_bounded(head.as_slice().chain(input));
        Ok(Self::Dockerfile(
            dockerfile.context("cannot read standard input")?,
        ))
    }
}

/// Size of a tar header.
const HEADER_BYTES: u64 = 512;

/// Returns whether the data is a tar archive or compressed, and therefore not a Dockerfile.
fn is_archive(head: &[u8]) -> bool {
    let compressed: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh", b"\xfd7zXZ\0"];
    compressed.iter().any(|magic| head.starts_with(magic)) || head.get(257..262) == Some(b"ustar")
}

/// An upload in progress.
#[derive(Debug)]
pub(super) struct Upload {
    reader: JoinHandle<Result<()>>,
    /// Whether the source is standard input, which may never end.
    may_block: bool,
}

impl Upload {
    /// Waits for the reader and returns its error, if any. If the daemon stopped reading, the daemon reports
    /// the error.
    pub(super) async fn finish(self) -> Result<()> {
        if self.may_block && !self.reader.is_finished() {
            return Ok(());
        }
        self.reader.await.context("cannot read the build context")?
    }
}

impl ContextSource {
    /// Returns the key under which the node caches this context. Returns `None` unless it is a directory:
    /// standard input cannot be read twice.
    pub(super) fn key(&self) -> Result<Option<Key>> {
        match self {
            Self::Directory(context) => context.key().map(Some),
            Self::Archive(_) | Self::None => Ok(None),
        }
    }

    /// Starts the upload. Sends the message `first`, then the files. If `requested` is given, the files are
    /// sent only once it signals that the node needs them.
    pub(super) fn send<T: Send + 'static>(
        self,
        first: T,
        requested: Option<oneshot::Receiver<()>>,
        message: impl Fn(Vec<u8>) -> T + Send + 'static,
    ) -> (Upload, ReceiverStream<T>) {
        let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
        let may_block = matches!(self, Self::Archive(_));
        let reader = tokio::task::spawn_blocking(move || {
            if sender.blocking_send(first).is_err()
                || requested.is_some_and(|requested| requested.blocking_recv().is_err())
            {
                return Ok(());
            }
            let mut chunks = ChunkWriter::new(sender, message);
            let result = self.write(&mut chunks);
            chunks.finish(result)
        });
        (Upload { reader, may_block }, ReceiverStream::new(receiver))
    }

    fn write(self, output: &mut impl Write) -> Result<()> {
        match self {
            Self::Directory(context) => {
                let mut archive = Builder::new(output);
                let mut entries = Entries::default();
                context.walk("", &mut |path, full_path, metadata| {
                    entries.append(&mut archive, (path, full_path), metadata)
                })?;
                archive.finish()?;
            }
            Self::Archive(head) => {
                let copied = io::copy(&mut head.as_slice().chain(io::stdin().lock()), output);
                copied.context("cannot read standard input")?;
            }
            Self::None => Builder::new(output).finish()?,
        }
        Ok(())
    }
}

impl Context {
    /// Returns the cache key, which depends on contents and modes but not on timestamps.
    fn key(&self) -> Result<Key> {
        let mut entries = Entries::default();
        let mut listed = Vec::new();
        self.walk("", &mut |path, full_path, metadata| {
            listed.extend(entries.describe((path, full_path), metadata)?);
            Ok(())
        })?;
        Ok(Key::context(listed))
    }

    /// Visits all entries under `path`, which is relative to the root and has no leading slash.
    fn walk(
        &self,
        path: &str,
        visit: &mut impl FnMut(&str, &Path, &Metadata) -> io::Result<()>,
    ) -> Result<()> {
        let full_path = self.root.join(path);
        let failed = || format!("cannot list {}", full_path.display());
        let entries = fs::read_dir(&full_path).with_context(failed)?;
        let mut names: Vec<_> = entries
            .map(|entry| Ok(entry?.file_name()))
            .collect::<io::Result<_>>()
            .with_context(failed)?;
        names.sort();
        for name in names {
            let Some(name) = name.to_str() else {
                let full_path = full_path.join(&name);
                anyhow::bail!(
                    "the name of {} is not valid UTF-8; rename it, or exclude it in .dockerignore",
                    full_path.display()
                );
            };
            let path = if path.is_empty() {
                name.to_owned()
            } else {
                format!("{path}/{name}")
            };
            let full_path = self.root.join(&path);
            let metadata = full_path
                .symlink_metadata()
                .with_context(|| format!("cannot read {}", full_path.display()))?;
            let ignored = self.ignore.ignores(&path);
            if !ignored {
                visit(&path, &full_path, &metadata).with_context(|| {
                    format!(
                        "cannot read {}; you can exclude it in .dockerignore",
                        full_path.display()
                    )
                })?;
            }
            // A negated pattern may re-include something in an excluded directory.
            if metadata.is_dir() && (!ignored || self.ignore.has_exceptions()) {
                self.walk(&path, visit)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::limits::CHUNK_BYTES;
    use tokio_stream::StreamExt;

    #[test]
    fn distinguishes_archives_from_dockerfiles() {
        let mut plain = Vec::new();
        ContextSource::None.write(&mut plain).unwrap();
        assert!(!is_archive(&plain), "an empty archive has no header");
        let mut archive = Builder::new(Vec::new());
        archive.append_dir("x", ".").unwrap();
        assert!(is_archive(&archive.into_inner().unwrap()) && is_archive(b"\x1f\x8b\x08"));
        assert!(!is_archive(b"FROM scratch\n") && !is_archive(b""));
    }

    #[tokio::test]
    async fn skips_ignored_files() {
        let directory = tempfile::tempdir().unwrap();
        let path_of = |name: &str| directory.path().join(name);
        fs::create_dir_all(path_of("out/deep")).unwrap();
        for name in ["a", "b.log", "out/c", "out/deep/keep"] {
            fs::write(path_of(name), vec![b'x'; 70_000]).unwrap();
        }
        let context = Context {
            root: directory.path().to_owned(),
            ignore: IgnorePatterns::parse("x", b"*.log\nout\n!out/deep/keep").unwrap(),
        };
        let (upload, stream) = ContextSource::Directory(context).send(Vec::new(), None, |data| data);
        let chunks: Vec<Vec<u8>> = stream.collect().await;
        upload.finish().await.unwrap();
        assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK_BYTES));
        let bytes = chunks.concat();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entries = archive.entries().unwrap().map(|entry| {
            let entry = entry.unwrap();
            assert_eq!(entry.header().uid().unwrap(), 0);
            (entry.path().unwrap().display().to_string(), entry.size())
        });
        let found: Vec<_> = entries.collect();
        assert_eq!(
            found,
            [("a".to_owned(), 70_000), ("out/deep/keep".to_owned(), 70_000)]
        );
    }
}
