//! Reads container logs, with support for tail, since, filters and follow.
//!
//! The shim writes and rotates the logs (see `shoal_run_dir::log` for the format) and never waits for a
//! reader. Memory use is bounded: files are read one chunk at a time, as the consumer polls the stream. A log
//! outlives its container until [`Logs::forget`] deletes it.

mod files;
mod filter;
mod reader;
mod record;
mod replay;
mod skip;
mod tail;
mod watch;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use thiserror::Error;

use crate::container::id::ContainerId;
use filter::LineFilter;
pub use filter::LogFilter;
use reader::{Progress, Reader};
use watch::DirWatch;

pub(crate) use replay::replay;

/// A request to read a log.
#[derive(Debug, Clone)]
pub struct LogQuery {
    /// The container whose log to read.
    pub container: ContainerId,
    /// Return only this many of the last lines that pass the filter. `None` returns all.
    pub tail: Option<u64>,
    /// Return only records written at or after this time.
    pub since: Option<SystemTime>,
    /// Whether to keep streaming until the container exits.
    pub follow: bool,
    /// Selects the lines to return.
    pub filter: LogFilter,
}

/// The stream that a log record came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    /// Standard output, or the terminal.
    Stdout,
    /// Standard error.
    Stderr,
}

/// A log record: one line, or part of a long or unterminated line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    /// The source stream.
    pub stream: LogStream,
    /// Time at which the shim read the text.
    pub time: SystemTime,
    /// The text, including its newline. Without a newline, the line continues in the stream's next record.
    pub text: Bytes,
}

impl LogRecord {
    /// Returns whether the line continues in the stream's next record.
    pub fn is_partial(&self) -> bool {
        self.text.last() != Some(&b'\n')
    }
}

/// Error from reading a log.
#[derive(Debug, Error)]
pub enum LogError {
    /// This node has no log for the container.
    #[error("no log of container {0} on this node")]
    NotFound(ContainerId),
    /// A file could not be read.
    #[error("reading log {}", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// The log was rotated faster than it was read. The stream continues with the oldest remaining record.
    #[error("part of the log was rotated away before it could be read")]
    Lost,
}

/// The logs of all containers on a node.
#[derive(Debug, Clone)]
pub struct Logs {
    directory: PathBuf,
}

impl Logs {
    /// Creates a handle to `directory`, which holds one subdirectory per container.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Returns the directory of a container's log.
    pub fn directory(&self, id: &ContainerId) -> PathBuf {
        self.directory.join(id.as_str())
    }

    /// Streams a log. With `follow`, the stream continues until `ended` resolves and everything written
    /// before that has been read. [`LogError::Lost`] does not end the stream, but any other error does.
    /// Dropping the stream cancels the read.
    pub async fn read(
        &self,
        query: LogQuery,
        ended: BoxFuture<'static, ()>,
    ) -> Result<impl Stream<Item = Result<LogRecord, LogError>> + Send + use<>, LogError> {
        let directory = self.directory(&query.container);
        let id = query.container.clone();
        if !tokio::fs::try_exists(&directory).await.unwrap_or(false) {
            return Err(LogError::NotFound(id));
        }
        let watch = if query.follow {
            Some(DirWatch::new(&directory).map_err(|source| LogError::Read {
                path: directory.clone(),
                source,
            })?)
        } else {
            None
        };
        let skipper = skip::Skipper::new(&query.filter);
        // Without a filter, find the tail by scanning backwards, so that the log's length does not matter.
        let (from_end, line_filter) = if query.filter.is_empty() {
            (query.tail, LineFilter::default())
        } else {
            (None, LineFilter::new(query.filter, query.tail))
        };
        let opened = blocking(&directory, move |directory| {
            let mut reader = Reader::open(directory, id.as_str(), from_end, query.since)?;
            reader.skipper = skipper;
            Ok(reader)
        });
        let state = StreamState {
            reader: Some(opened.await?),
            line_filter,
            directory,
            watch,
            ended,
            last_pass: false,
            pending: VecDeque::new(),
        };
        Ok(futures::stream::unfold(state, StreamState::next))
    }

    /// Returns the containers that have a log, in arbitrary order.
    pub async fn list(&self) -> std::io::Result<Vec<ContainerId>> {
        let mut directories = tokio::fs::read_dir(&self.directory).await?;
        let mut ids = Vec::new();
        while let Some(entry) = directories.next_entry().await? {
            // Ignore entries that are not named after a container ID.
            ids.extend(entry.file_name().to_str().and_then(|name| name.parse().ok()));
        }
        Ok(ids)
    }

    /// Deletes a container's log. Succeeds if there is none.
    pub async fn forget(&self, id: &ContainerId) -> std::io::Result<()> {
        match tokio::fs::remove_dir_all(self.directory(id)).await {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

/// State of one log stream.
struct StreamState {
    /// `None` after a fatal error.
    reader: Option<Reader>,
    line_filter: LineFilter,
    directory: PathBuf,
    watch: Option<DirWatch>,
    ended: BoxFuture<'static, ()>,
    /// Nothing more will be written, so the next EOF ends the stream.
    last_pass: bool,
    pending: VecDeque<Result<LogRecord, LogError>>,
}

impl StreamState {
    async fn next(mut self) -> Option<(Result<LogRecord, LogError>, Self)> {
        loop {
            if let Some(record) = self.pending.pop_front() {
                return Some((record, self));
            }
            if self.line_filter.is_done() {
                return None;
            }
            let mut reader = self.reader.take()?;
            let advanced = blocking(&self.directory, move |_| {
                let progress = reader.advance()?;
                Ok((reader, progress))
            });
            match advanced.await {
                Err(error) => return Some((Err(error), self)),
                Ok((reader, progress)) => {
                    self.reader = Some(reader);
                    if !self.handle_progress(progress).await {
                        return None;
                    }
                }
            }
        }
    }

    /// Handles one read result and returns whether the stream continues.
    async fn handle_progress(&mut self, progress: Progress) -> bool {
        match progress {
            Progress::Records(records) => {
                let mut passed = Vec::new();
                for record in records {
                    self.line_filter.push(record, &mut passed);
                }
                self.pending.extend(passed.into_iter().map(Ok));
                if self.line_filter.is_done() {
                    self.finish();
                }
            }
            Progress::Lost => self.pending.push_back(Err(LogError::Lost)),
            Progress::AtEnd => {
                let mut last = Vec::new();
                self.line_filter.reached_end(&mut last);
                self.pending.extend(last.into_iter().map(Ok));
                if self.pending.is_empty() {
                    return self.wait().await || self.finish();
                }
            }
        }
        true
    }

    /// Flushes the lines buffered by the filter. Returns whether any records are pending.
    fn finish(&mut self) -> bool {
        let mut last = Vec::new();
        self.line_filter.finish(&mut last);
        self.pending.extend(last.into_iter().map(Ok));
        !self.pending.is_empty()
    }

    /// Waits for more output and returns whether to read again. No wakeup is lost: the watch queues writes
    /// made since the last read.
    async fn wait(&mut self) -> bool {
        if self.last_pass {
            return false;
        }
        let Some(watch) = self.watch.as_mut() else {
            return false;
        };
        tokio::select! {
            () = &mut self.ended => self.last_pass = true,
            changed = watch.changed() => if let Err(source) = changed {
                let path = self.directory.clone();
                self.pending.push_back(Err(LogError::Read { path, source }));
                self.last_pass = true;
            }
        }
        true
    }
}

/// Runs file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    directory: &Path,
    work: impl FnOnce(&Path) -> Result<T, LogError> + Send + 'static,
) -> Result<T, LogError> {
    let path = directory.to_owned();
    let done = tokio::task::spawn_blocking(move || work(&path)).await;
    done.unwrap_or_else(|error| {
        Err(LogError::Read {
            path: directory.to_owned(),
            source: std::io::Error::other(error),
        })
    })
}

#[cfg(test)]
mod tests;
