//! Forwards one task's log from its node to a client.
//!
//! While following, a stream that breaks is reopened at its cursor once the node is back. Failures become notices.

use super::{
    LogSender,
    cursor::{ALL_LINES, CursorTracker},
    source::{LogSource, LogStream, StreamError},
};
use crate::driver::{DriverHandle, wall_now};
use shoal_api::v1::{
    LogCursor, LogNotice, LogOptions, LogStreamRequest, LogsResponse, TaskLines, logs_response::Response,
};
use shoal_core::model::{NodeId, NodeState, TaskId};
use std::{sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::sleep};

/// The initial retry delay, about the time a node takes to report a task's exit. It doubles up to the
/// maximum.
const INITIAL_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

pub(super) struct TaskLog {
    pub(super) handle: DriverHandle,
    pub(super) source: Arc<LogSource>,
    pub(super) node: NodeId,
    /// `None` if the store has forgotten the task.
    pub(super) task: Option<TaskId>,
    /// The fields that precede every batch of lines.
    pub(super) head: TaskLines,
    pub(super) options: LogOptions,
    pub(super) cursor: Option<LogCursor>,
    pub(super) output: LogSender,
    /// The log of the slot's next task is not forwarded until this sender is dropped.
    pub(super) end: Option<oneshot::Sender<()>>,
}

impl TaskLog {
    pub(super) async fn forward(mut self) {
        let node = self.node.clone();
        let mut backoff = INITIAL_BACKOFF;
        let mut is_reported = false;
        loop {
            let before = self.cursor;
            let result = self.read(&node).await;
            if self.cursor != before {
                (backoff, is_reported) = (INITIAL_BACKOFF, false);
            }
            let is_complete = result.is_ok();
            match result {
                Ok(()) => {}
                Err(StreamError::ClientGone) => return,
                Err(StreamError::Failed(message)) => return self.notify(message).await,
                Err(StreamError::Interrupted(message)) => {
                    self.end = None;
                    if !std::mem::replace(&mut is_reported, true) {
                        self.notify(message).await;
                    }
                }
            }
            if !self.await_retry(&node, is_complete, &mut backoff).await {
                return;
            }
        }
    }

    /// Waits until the log should be read again. Returns false if no more lines can come.
    ///
    /// A stream also ends normally when the node's daemon stops, so only the task's state shows that a log is complete.
    async fn await_retry(&self, node: &NodeId, is_complete: bool, backoff: &mut Duration) -> bool {
        let mut has_paused = false;
        while self.options.follow && self.options.until.is_none_or(|until| wall_now().0 < until) {
            let view = self.handle.view();
            let (Some(task), Some(node)) = (self.task.as_ref().and_then(|id| view.task(id)), view.node(node))
            else {
                break;
            };
            let has_ended = task.status.state.is_terminal() || view.service(&task.service).is_none();
            let is_down = node.status.state == NodeState::Down;
            if has_ended && (is_complete || is_down) {
                break;
            }
            if has_paused && !is_down {
                return true;
            }
            drop(view);
            sleep(*backoff).await;
            *backoff = MAX_BACKOFF.min(*backoff * 2);
            has_paused = true;
        }
        false
    }

    /// Forwards the lines of one stream.
    async fn read(&mut self, node: &NodeId) -> Result<(), StreamError> {
        let mut options = self.options.clone();
        if let Some(cursor) = self.cursor {
            options.tail = None;
            options.since = options.since.max(Some(cursor.wall));
        } else if options.follow && options.tail == Some(0) {
            self.cursor = Some(self.find_end(node).await?);
            self.send_lines(self.head.clone()).await?;
        }
        let mut tracker = CursorTracker::new(self.cursor, options.tail.is_some());
        let mut stream = self.open(node, options).await?;
        // Apply `tail` to the first stream only. If that has no lines, the log is empty, and all lines of a
        // later stream are new.
        self.options.tail = None;
        while let Some(mut lines) = stream.next_lines().await? {
            if self.options.follow || self.cursor.is_some() {
                lines.retain(|line| tracker.accept(line));
                self.cursor = tracker.cursor();
            }
            if !lines.is_empty() {
                self.send_lines(TaskLines {
                    lines,
                    ..self.head.clone()
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Returns a cursor after the log's last line. It uses that line's timestamp rather than the current
    /// time, because the node's clock may differ from this one.
    async fn find_end(&self, node: &NodeId) -> Result<LogCursor, StreamError> {
        let options = LogOptions {
            tail: Some(1),
            ..LogOptions::default()
        };
        let mut stream = self.open(node, options).await?;
        let mut wall = 0;
        while let Some(lines) = stream.next_lines().await? {
            wall = lines.last().map_or(wall, |line| line.wall);
        }
        Ok(LogCursor {
            wall,
            count: ALL_LINES,
        })
    }

    async fn open(&self, node: &NodeId, options: LogOptions) -> Result<LogStream, StreamError> {
        let request = LogStreamRequest {
            task: self.head.task.clone(),
            options: Some(options),
        };
        self.source.open(node, request).await
    }

    async fn send_lines(&self, mut lines: TaskLines) -> Result<(), StreamError> {
        lines.cursor = self.cursor;
        self.send(Response::Lines(lines)).await
    }

    async fn notify(&self, message: String) {
        let notice = LogNotice {
            task: self.head.task.clone(),
            node: self.head.node_name.clone(),
            message,
        };
        // If the client has disconnected, this reader is about to be aborted.
        drop(self.send(Response::Notice(notice)).await);
    }

    async fn send(&self, response: Response) -> Result<(), StreamError> {
        let response = LogsResponse {
            response: Some(response),
        };
        self.output
            .send(Ok(response))
            .await
            .or(Err(StreamError::ClientGone))
    }
}
