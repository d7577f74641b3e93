//! Streams a task's log, batching the records that are ready.
//!
//! It never reads ahead of a slow client.

use super::{Disconnected, OpenStream, TaskStreams};
use crate::clock;
use futures::{FutureExt, Stream, StreamExt};
use shoal_agent_runtime::{LogError, LogFilter, LogQuery, LogRecord, LogStream};
use shoal_api::limits::CHUNK_BYTES;
use shoal_api::v1::{self, stream_down::Down, stream_up::Up};
use shoal_core::error_chain;
use shoal_core::{PatternError, log_pattern};
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

impl TaskStreams {
    pub(super) async fn logs(
        &self,
        stream: &mut OpenStream,
        request: v1::LogStreamRequest,
    ) -> Result<(), Disconnected> {
        let options = request.options.unwrap_or_default();
        let Some(container) = self.log_container(&request.task) else {
            let message = format!("{:?} is not a task id", request.task);
            return stream.fail(message, "").await;
        };
        let filter = match filter(&options) {
            Ok(filter) => filter,
            Err(error) => return stream.fail(error.to_string(), "").await,
        };
        let query = LogQuery {
            container,
            tail: options.tail,
            since: options.since.map(to_system_time),
            follow: options.follow,
            filter,
        };
        match self.runtime.logs(query).await {
            Ok(records) => send_all(stream, records).await,
            // A task that never produced output has an empty log.
            Err(LogError::NotFound(_)) if self.posted(&request.task).is_some() => Ok(()),
            Err(error) => stream.fail(error_chain(&error), "").await,
        }
    }
}

fn filter(options: &v1::LogOptions) -> Result<LogFilter, PatternError> {
    Ok(LogFilter {
        pattern: options.grep.as_deref().map(log_pattern).transpose()?,
        context: options.context.min(shoal_core::MAX_LOG_CONTEXT) as usize,
        until: options.until.map(to_system_time),
        stream: match (options.stdout, options.stderr) {
            (true, false) => Some(LogStream::Stdout),
            (false, true) => Some(LogStream::Stderr),
            (true, true) | (false, false) => None,
        },
    })
}

async fn send_all(
    stream: &mut OpenStream,
    records: impl Stream<Item = Result<LogRecord, LogError>>,
) -> Result<(), Disconnected> {
    // Fused, because the loop may poll it after it has ended.
    let mut records = pin!(records.fuse());
    loop {
        let next = tokio::select! {
            next = records.next() => next,
            disconnected = cancelled(stream) => return Err(disconnected),
        };
        let Some(first) = next else {
            return Ok(());
        };
        let mut batch = Batch::default();
        let mut next = Some(first);
        while let Some(record) = next {
            match record {
                Ok(record) => batch.push(record),
                Err(LogError::Lost) => tracing::debug!("a log was rotated away while it was read"),
                Err(error) => {
                    stream.send(Up::LogLines(batch.take())).await?;
                    return stream.fail(error_chain(&error), "").await;
                }
            }
            next = if batch.is_full() {
                None
            } else {
                records.next().now_or_never().flatten()
            };
        }
        if !batch.lines.is_empty() {
            stream.send(Up::LogLines(batch.take())).await?;
        }
    }
}

/// Waits until the client disconnects or cancels.
async fn cancelled(stream: &mut OpenStream) -> Disconnected {
    loop {
        match stream.down.message().await {
            Ok(Some(v1::StreamDown {
                down: Some(Down::Cancel(_)),
            }))
            | Ok(None)
            | Err(_) => return Disconnected,
            Ok(Some(_)) => {}
        }
    }
}

#[derive(Default)]
struct Batch {
    lines: Vec<v1::LogLine>,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, record: LogRecord) {
        let stdio = match record.stream {
            LogStream::Stdout => v1::Stdio::Stdout,
            LogStream::Stderr => v1::Stdio::Stderr,
        };
        self.bytes += record.text.len();
        self.lines.push(v1::LogLine {
            wall: clock::to_wall(record.time).0,
            stdio: stdio.into(),
            data: record.text.into(),
        });
    }

    fn is_full(&self) -> bool {
        self.bytes >= CHUNK_BYTES
    }

    fn take(&mut self) -> v1::LogLines {
        self.bytes = 0;
        v1::LogLines {
            lines: std::mem::take(&mut self.lines),
        }
    }
}

fn to_system_time(wall: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(u64::try_from(wall).unwrap_or(0))
}
