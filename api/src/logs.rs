//! Reads a log stream and, while following, reopens it when the manager restarts.
//!
//! Managers send a cursor with each batch. The next request carries these cursors, so no line is lost or
//! repeated.

use crate::{
    convert::error_details,
    v1::{ErrorCode, LogsRequest, LogsResponse, logs_response::Response},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

/// How long to keep reconnecting. Allows for a reboot of the only manager.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(120);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

/// The responses to one logs request. `open` sends a request to a manager.
#[derive(Debug)]
pub struct LogReader<Open> {
    open: Open,
    request: LogsRequest,
    stream: Streaming<LogsResponse>,
    can_resume: bool,
}

impl<Open, Opening> LogReader<Open>
where
    Open: FnMut(LogsRequest) -> Opening,
    Opening: Future<Output = Result<tonic::Response<Streaming<LogsResponse>>, Status>>,
{
    /// Sends the first request, which is not retried.
    pub async fn open(mut request: LogsRequest, mut open: Open) -> Result<Self, Status> {
        let stream = open(request.clone()).await?.into_inner();
        let options = request.options.get_or_insert_default();
        // Drop `tail` from the request used for reconnecting. A task without a cursor has sent no lines yet,
        // so its log must then be read from the start.
        options.tail = None;
        Ok(Self {
            can_resume: options.follow,
            open,
            request,
            stream,
        })
    }

    /// Returns the next response, or `None` at the end of the logs.
    pub async fn next(&mut self) -> Result<Option<LogsResponse>, Status> {
        loop {
            match self.stream.message().await {
                Ok(response) => {
                    if let Some(Response::Lines(lines)) =
                        response.as_ref().and_then(|it| it.response.as_ref())
                        && let Some(cursor) = lines.cursor
                    {
                        self.request.cursors.insert(lines.task.clone(), cursor);
                    }
                    return Ok(response);
                }
                Err(status) if self.can_resume => self.reconnect(status).await?,
                Err(status) => return Err(status),
            }
        }
    }

    async fn reconnect(&mut self, mut status: Status) -> Result<(), Status> {
        let deadline = Instant::now() + RECONNECT_TIMEOUT;
        while is_transient(&status) && Instant::now() < deadline {
            sleep(RECONNECT_INTERVAL).await;
            match (self.open)(self.request.clone()).await {
                Ok(stream) => {
                    self.stream = stream.into_inner();
                    return Ok(());
                }
                Err(next) => status = next,
            }
        }
        Err(status)
    }
}

/// Returns whether the connection broke, or the manager cannot serve requests yet.
fn is_transient(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
        || matches!(
            error_details(status).code(),
            ErrorCode::NotLeader | ErrorCode::Unavailable
        )
}
