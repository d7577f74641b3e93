//! Copies local files into a container.
//!
//! The archive is built while it is streamed. The node rejects a truncated archive.

use super::{
    CpArgs,
    destination::{CopySource, CopyTarget, Existing, resolve_target},
    download::{S_IFDIR, S_IFMT, S_IFREG},
};
use crate::{
    commands::{
        archive::{ChunkWriter, Ownership, append_file},
        resolve::ContainerTarget,
    },
    failure::hinted,
    journal,
    output::note,
    response::rpc_error,
    terminal::stderr_is_terminal,
    units::human_size,
};
use anyhow::{Context, Result};
use shoal_api::{
    convert::error_details,
    limits::STREAM_CHUNKS,
    v1::{self, ErrorCode, container_path_write_request::Request},
};
use shoal_core::review::FindingCode;
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};
use tar::Builder;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The data to upload.
enum Source {
    /// Single entries, each with its absolute path in the container.
    Entries(Vec<(PathBuf, PathBuf)>),
    Archive,
    Files {
        path: PathBuf,
        name: String,
        owners: Ownership,
    },
}

pub(super) async fn run(container: &ContainerTarget, (from, to): (&str, &str), args: &CpArgs) -> Result<()> {
    let (to, existing) = stat_destination(container, to).await?;
    let (directory, source) = if from == "-" {
        if existing != Existing::Directory {
            return Err(hinted(
                format!("{to} is not a directory of the container"),
                "An archive can only be extracted into a directory.",
            ));
        }
        (to.clone(), Source::Archive)
    } else {
        let (path, copy_source) = resolve_source(from, args.follow_link)?;
        let CopyTarget { directory, name } = resolve_target(&copy_source, &to, existing)?;
        let owners = if args.archive {
            Ownership::Preserve
        } else {
            Ownership::Root
        };
        (directory, Source::Files { path, name, owners })
    };
    let written = match &source {
        Source::Files { name, .. } if name != "." => format!("{}/{name}", directory.trim_end_matches('/')),
        Source::Files { .. } | Source::Archive | Source::Entries(_) => directory.clone(),
    };
    let (bytes, response) = send(container, directory, source).await?;
    container.record(&format!("files at {written}"));
    if response.kept.is_some_and(|kept| !is_kept(&kept, &written)) {
        let message = format!(
            "{written} is in no volume, so it is gone when this replica restarts; put it into the image, a config or a volume"
        );
        journal::show(FindingCode::FilesTemporary.about(written, message).into());
    }
    if !args.quiet && stderr_is_terminal() {
        note(&format!("Copied {} to {to}", human_size(bytes)));
    }
    Ok(())
}

/// Returns whether the innermost mount that contains the path outlasts the container.
fn is_kept(kept: &v1::KeptPaths, path: &str) -> bool {
    let outer = kept
        .mounts
        .iter()
        .filter(|(target, _)| Path::new(path).starts_with(target));
    outer
        .max_by_key(|(target, _)| target.len())
        .is_some_and(|(_, is_kept)| *is_kept)
}

/// Replaces single files and directories, and gives them to the container's user.
pub(crate) async fn sync(container: &ContainerTarget, entries: Vec<(PathBuf, PathBuf)>) -> Result<()> {
    send(container, "/".to_owned(), Source::Entries(entries))
        .await
        .map(drop)
}

/// Returns whether the path is known to lead to a directory.
pub(crate) async fn is_directory(container: &ContainerTarget, path: &str) -> bool {
    matches!(
        stat_destination(container, path).await,
        Ok((_, Existing::Directory))
    )
}

/// Returns the destination path and what exists there, following a symlink.
async fn stat_destination(container: &ContainerTarget, path: &str) -> Result<(String, Existing)> {
    // A relative path is resolved against the container's root directory.
    let mut path = format!("/{}", path.trim_start_matches('/'));
    let mut stat = try_stat(container, &path).await?;
    if let Some(target) = stat.as_ref().map(|stat| stat.link_target.clone())
        && !target.is_empty()
    {
        path = target;
        stat = try_stat(container, &path).await?;
    }
    let existing = match stat.map(|stat| stat.mode & S_IFMT) {
        None => Existing::Nothing,
        Some(S_IFDIR) => Existing::Directory,
        Some(S_IFREG) => Existing::File,
        Some(_) => {
            return Err(hinted(
                format!("{path} is neither a file nor a directory of the container"),
                "Specify a directory or a regular file.",
            ));
        }
    };
    Ok((path, existing))
}

/// Returns the path's metadata, or `None` if it does not exist.
async fn try_stat(container: &ContainerTarget, path: &str) -> Result<Option<v1::ContainerPathStatResponse>> {
    let request = v1::ContainerPathStatRequest {
        container: container.container.clone(),
        path: path.to_owned(),
    };
    match container.connection.local().container_path_stat(request).await {
        Ok(stat) => Ok(Some(stat.into_inner())),
        Err(status)
            if error_details(&status).field == "path"
                && error_details(&status).code() == ErrorCode::NotFound =>
        {
            Ok(None)
        }
        Err(status) => Err(rpc_error(status)),
    }
}

/// Returns the local path to read and the name of the copy.
fn resolve_source(from: &str, follow_link: bool) -> Result<(PathBuf, CopySource)> {
    let read_error = || format!("cannot read {from}");
    let is_contents = from == "." || from.ends_with("/.");
    let mut path = PathBuf::from(from);
    if follow_link || from.ends_with('/') || is_contents {
        path = fs::canonicalize(&path).with_context(read_error)?;
    }
    let metadata = fs::symlink_metadata(&path).with_context(read_error)?;
    let named = match Path::new(from).file_name() {
        Some(name) => name.to_owned(),
        // The path ends in `..`; use the name of the directory that it resolves to.
        None => fs::canonicalize(&path)
            .with_context(read_error)?
            .file_name()
            .unwrap_or(".".as_ref())
            .to_owned(),
    };
    let name = if is_contents {
        ".".to_owned()
    } else {
        named
            .into_string()
            .ok()
            .with_context(|| format!("the name of {from} is not valid UTF-8"))?
    };
    if is_contents && !metadata.is_dir() {
        return Err(hinted(format!("{from} is not a directory"), ""));
    }
    Ok((
        path,
        CopySource {
            name,
            is_directory: metadata.is_dir(),
        },
    ))
}

async fn send(
    container: &ContainerTarget,
    path: String,
    source: Source,
) -> Result<(u64, v1::ContainerPathWriteResponse)> {
    let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
    let message = |request| v1::ContainerPathWriteRequest {
        request: Some(request),
    };
    let options = v1::ContainerPathWriteOptions {
        container: container.container.clone(),
        path,
        keep_kinds: !matches!(source, Source::Entries(_)),
        own: matches!(source, Source::Entries(_)),
    };
    sender.send(message(Request::Options(options))).await?;
    let may_block = matches!(source, Source::Archive);
    let reading = tokio::task::spawn_blocking(move || {
        let mut counting = CountingWriter {
            inner: ChunkWriter::new(sender, move |data| message(Request::Data(data))),
            bytes: 0,
        };
        let written = source.write(&mut counting);
        let CountingWriter { inner, bytes } = counting;
        inner.finish(written).map(|()| bytes)
    });
    let response = container
        .connection
        .local()
        .container_path_write(ReceiverStream::new(receiver))
        .await;
    if may_block && response.is_err() && !reading.is_finished() {
        // Do not wait for the reader: standard input may never end.
        return Err(response.map_or_else(rpc_error, |_| anyhow::anyhow!("the copy was interrupted")));
    }
    // A local read error is more informative than the node's error about a truncated archive.
    let bytes = reading.await.context("cannot read the files")??;
    Ok((bytes, response.map_err(rpc_error)?.into_inner()))
}

impl Source {
    fn write(self, to: &mut impl Write) -> Result<()> {
        match self {
            Self::Entries(entries) => {
                let mut archive = Builder::new(to);
                for (path, target) in entries {
                    let name = target.strip_prefix("/")?;
                    fs::symlink_metadata(&path)
                        .and_then(|it| append_file(&mut archive, (name, &path), &it, Ownership::Root))
                        .with_context(|| format!("cannot read {}", path.display()))?;
                }
                archive.finish()?;
            }
            Self::Archive => {
                io::copy(&mut io::stdin().lock(), to).context("cannot read standard input")?;
            }
            Self::Files { path, name, owners } => {
                let mut archive = Builder::new(to);
                walk(&mut archive, Path::new(&name), &path, owners)?;
                archive.finish()?;
            }
        }
        Ok(())
    }
}

fn walk(archive: &mut Builder<impl Write>, name: &Path, source_path: &Path, owners: Ownership) -> Result<()> {
    let read_error = || format!("cannot read {}", source_path.display());
    let metadata = fs::symlink_metadata(source_path).with_context(read_error)?;
    append_file(archive, (name, source_path), &metadata, owners).with_context(read_error)?;
    if metadata.is_dir() {
        let entries = fs::read_dir(source_path).with_context(read_error)?;
        let names: io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.file_name())).collect();
        let mut names = names.with_context(read_error)?;
        names.sort();
        for child in names {
            walk(archive, &name.join(&child), &source_path.join(&child), owners)?;
        }
    }
    Ok(())
}

struct CountingWriter<W> {
    inner: W,
    bytes: u64,
}

impl<W: Write> Write for CountingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_keeps_the_given_name() {
        let directory = tempfile::tempdir().unwrap();
        let path_of = |name: &str| directory.path().join(name).display().to_string();
        fs::create_dir(path_of("dir")).unwrap();
        fs::write(path_of("dir/file"), "x").unwrap();
        let describe = |from: String, follow: bool| match resolve_source(&from, follow) {
            Ok((path, copy_source)) => {
                let path = path
                    .strip_prefix(fs::canonicalize(directory.path()).unwrap())
                    .map(Path::to_owned);
                format!(
                    "{} {} {}",
                    copy_source.name,
                    copy_source.is_directory,
                    path.unwrap_or_default().display()
                )
            }
            Err(error) => format!("{error:#}"),
        };
        assert_eq!(describe(path_of("dir/."), false), ". true dir");
        assert_eq!(describe(path_of("dir/"), false), "dir true dir");
        assert!(describe(path_of("dir/.."), false).ends_with(" true dir/.."));
        assert!(describe(path_of("dir/file/."), false).contains("cannot read"));
        assert!(describe(path_of("none"), false).contains("cannot read"));
        #[cfg(unix)]
        {
            std::os::unix::fs::symlink("dir/file", path_of("link")).unwrap();
            assert!(describe(path_of("link"), false).starts_with("link false"));
            assert_eq!(describe(path_of("link"), true), "link false dir/file");
        }
    }
}
