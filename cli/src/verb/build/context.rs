//! The files of a build's context as a tar archive, in chunks, without those that `.dockerignore` leaves out.
//!
//! Owners become root, as in Docker: who has the files here is nobody in the image. Links go along as links; nothing
//! outside the directory is read.

use super::job::read_bounded;
use crate::{
    failure::usage,
    verb::archive::{Chunks, Owners, add, mode},
};
use anyhow::{Context as _, Result};
use sha2::{Digest as _, Sha256};
use shoal_api::limits::STREAM_CHUNKS;
use shoal_dockerfile::{FileContent, FileEntry, IgnorePatterns, Key};
use std::{
    fs::{self, File, Metadata},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};
use tar::Builder;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};
use tokio_stream::wrappers::ReceiverStream;

/// What a build may copy.
#[derive(Debug)]
pub(super) enum Files {
    Directory(Context),
    /// Standard input, whose first bytes were read already.
    Archive(Vec<u8>),
    None,
}

#[derive(Debug)]
pub(super) struct Context {
    pub(super) root: PathBuf,
    pub(super) ignore: IgnorePatterns,
}

/// What standard input has where it stands in a context's place.
pub(super) enum Standard {
    Archive(Files),
    Dockerfile(Vec<u8>),
}

impl Standard {
    pub(super) fn read() -> Result<Self> {
        if crate::terminal::stdin_is_terminal() {
            return Err(usage(
                "a Dockerfile or an archive is not read from a terminal: redirect one, or name a directory",
            ));
        }
        let (mut input, mut head) = (io::stdin().lock(), Vec::new());
        let read = input.by_ref().take(HEADER_BYTES).read_to_end(&mut head);
        read.context("cannot read standard input")?;
        if is_archive(&head) {
            return Ok(Self::Archive(Files::Archive(head)));
        }
        let whole = read_bounded(head.as_slice().chain(input));
        Ok(Self::Dockerfile(whole.context("cannot read standard input")?))
    }
}

/// Of a file in a tar archive.
const HEADER_BYTES: u64 = 512;

/// A tar archive, or something compressed, which no Dockerfile is.
fn is_archive(head: &[u8]) -> bool {
    let compressed: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh", b"\xfd7zXZ\0"];
    compressed.iter().any(|magic| head.starts_with(magic)) || head.get(257..262) == Some(b"ustar")
}

/// The archive on its way.
#[derive(Debug)]
pub(super) struct Upload {
    reader: JoinHandle<Result<()>>,
    /// Whoever writes to standard input may never end.
    endless: bool,
}

impl Upload {
    /// Whether all files could be read. A daemon that stopped reading has said why itself.
    pub(super) async fn finish(self) -> Result<()> {
        if self.endless && !self.reader.is_finished() {
            return Ok(());
        }
        self.reader.await.context("reading the files of the build")?
    }
}

impl Files {
    /// What the node knows these files by if they are those of an earlier build; none for files that cannot be read twice.
    pub(super) fn key(&self) -> Result<Option<Key>> {
        match self {
            Self::Directory(context) => context.key().map(Some),
            Self::Archive(_) | Self::None => Ok(None),
        }
    }

    /// Begins to read; the first message goes ahead of the files, and they wait for being `wanted` if they are to.
    pub(super) fn send<T: Send + 'static>(
        self,
        first: T,
        wanted: Option<oneshot::Receiver<()>>,
        message: impl Fn(Vec<u8>) -> T + Send + 'static,
    ) -> (Upload, ReceiverStream<T>) {
        let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
        let endless = matches!(self, Self::Archive(_));
        let reader = tokio::task::spawn_blocking(move || {
            if sender.blocking_send(first).is_err()
                || wanted.is_some_and(|wanted| wanted.blocking_recv().is_err())
            {
                return Ok(());
            }
            let mut chunks = Chunks::new(sender, message);
            let written = self.write(&mut chunks);
            chunks.finish(written)
        });
        (Upload { reader, endless }, ReceiverStream::new(receiver))
    }

    fn write(self, to: &mut impl Write) -> Result<()> {
        match self {
            Self::Directory(context) => {
                let mut archive = Builder::new(to);
                context.walk("", &mut |path, place, metadata| {
                    add(&mut archive, (path.as_ref(), place), metadata, Owners::Root)
                })?;
                archive.finish()?;
            }
            Self::Archive(head) => {
                let copied = io::copy(&mut head.as_slice().chain(io::stdin().lock()), to);
                copied.context("cannot read standard input")?;
            }
            Self::None => Builder::new(to).finish()?,
        }
        Ok(())
    }
}

impl Context {
    /// Depends on what the files are, and never on their time.
    fn key(&self) -> Result<Key> {
        let mut found = Vec::new();
        self.walk("", &mut |path, place, metadata| {
            found.extend(entry(path, place, metadata)?);
            Ok(())
        })?;
        Ok(Key::context(found))
    }

    /// Everything below a directory, given from the root without a slash in front.
    fn walk(
        &self,
        path: &str,
        visit: &mut impl FnMut(&str, &Path, &Metadata) -> io::Result<()>,
    ) -> Result<()> {
        let place = self.root.join(path);
        let failed = || format!("cannot list {}", place.display());
        let listed = fs::read_dir(&place).with_context(failed)?;
        let mut names: Vec<_> = listed
            .map(|entry| Ok(entry?.file_name()))
            .collect::<io::Result<_>>()
            .with_context(failed)?;
        names.sort();
        for name in names {
            let Some(name) = name.to_str() else {
                let place = place.join(&name);
                anyhow::bail!(
                    "the name of {} is no text; rename it, or leave it out by .dockerignore",
                    place.display()
                );
            };
            let path = if path.is_empty() {
                name.to_owned()
            } else {
                format!("{path}/{name}")
            };
            let place = self.root.join(&path);
            let metadata = place
                .symlink_metadata()
                .with_context(|| format!("cannot read {}", place.display()))?;
            let ignored = self.ignore.ignores(&path);
            if !ignored {
                visit(&path, &place, &metadata).with_context(|| {
                    format!("cannot read {}; .dockerignore can leave it out", place.display())
                })?;
            }
            // Something in a directory that is left out may be taken back in.
            if metadata.is_dir() && (!ignored || self.ignore.has_exceptions()) {
                self.walk(&path, visit)?;
            }
        }
        Ok(())
    }
}

/// A file as the node will have it; none for what a build does not copy.
fn entry(path: &str, place: &Path, metadata: &Metadata) -> io::Result<Option<FileEntry>> {
    let content = if metadata.is_dir() {
        FileContent::Directory
    } else if metadata.is_symlink() {
        FileContent::Link(fs::read_link(place)?.into_os_string().into_encoded_bytes())
    } else if metadata.is_file() {
        let mut hasher = Sha256::new();
        io::copy(&mut File::open(place)?, &mut hasher)?;
        FileContent::File(hasher.finalize().into())
    } else {
        return Ok(None);
    };
    let mode = match content {
        // Linux knows no other.
        FileContent::Link(_) => 0o777,
        FileContent::Directory | FileContent::File(_) => mode(metadata),
    };
    Ok(Some(FileEntry {
        path: path.into(),
        mode,
        owner: (0, 0),
        content,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::limits::CHUNK_BYTES;
    use tokio_stream::StreamExt;

    #[test]
    fn archives_are_told_from_dockerfiles() {
        let mut plain = Vec::new();
        Files::None.write(&mut plain).unwrap();
        assert!(!is_archive(&plain), "nothing is in it");
        let mut archive = Builder::new(Vec::new());
        archive.append_dir("x", ".").unwrap();
        assert!(is_archive(&archive.into_inner().unwrap()) && is_archive(b"\x1f\x8b\x08"));
        assert!(!is_archive(b"FROM scratch\n") && !is_archive(b""));
    }

    #[tokio::test]
    async fn sends_what_is_not_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let place = |name: &str| directory.path().join(name);
        fs::create_dir_all(place("out/deep")).unwrap();
        for name in ["a", "b.log", "out/c", "out/deep/keep"] {
            fs::write(place(name), vec![b'x'; 70_000]).unwrap();
        }
        let context = Context {
            root: directory.path().to_owned(),
            ignore: IgnorePatterns::parse("x", b"*.log\nout\n!out/deep/keep").unwrap(),
        };
        let (upload, stream) = Files::Directory(context).send(Vec::new(), None, |data| data);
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
